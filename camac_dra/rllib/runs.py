"""The trainer selected by ``training.trainer: rllib``.

It trains one of RLlib's algorithms, and writes the same kind of run folder as the project's own trainer.
"""

import logging
import time
from collections.abc import Callable, Mapping
from dataclasses import asdict
from typing import Any

import numpy as np
import torch
from ray.rllib.algorithms.algorithm import Algorithm
from ray.rllib.utils.metrics import ENV_RUNNER_SAMPLING_TIMER, LEARNER_UPDATE_TIMER, TIMERS
from ray.rllib.utils.replay_buffers.multi_agent_episode_buffer import MultiAgentEpisodeReplayBuffer

from camac_dra.cluster.nodes import OpenRequest, learner_bundle
from camac_dra.cluster.work_time import WAITING_SHARE, waiting_share
from camac_dra.config.requirements import sampled
from camac_dra.config.schema import Config
from camac_dra.models.acting import JointPolicy
from camac_dra.models.actor import Actor
from camac_dra.models.files import tensors_to_arrays, to_plain
from camac_dra.models.policy_loading import joint_policy
from camac_dra.models.team import PolicyMapping
from camac_dra.rllib.auction_episodes import NUM_BIDS
from camac_dra.rllib.internals import healthy_actors
from camac_dra.rllib.learners import LOG_TEMPERATURES
from camac_dra.rllib.processes import AlgorithmProcesses, processes_that_fit
from camac_dra.rllib.sampling_learners import learners_sample
from camac_dra.rllib.scaling import weights_with_scaling
from camac_dra.rllib.strict import EnvRunnersDownError, raise_learner_failure
from camac_dra.training.distributed.workers import MAX_FAILURES
from camac_dra.training.initial_agents import InitialAgents
from camac_dra.training.metrics import CONFLICTS, Counters
from camac_dra.training.rollout.outage import OutageTimer
from camac_dra.training.training_loop import GRACE_SECONDS, IDLE_SECONDS
from camac_dra.utils.errors import ClusterError
from camac_dra.utils.logger import warn_once
from camac_dra.utils.signals import Interrupter

MAX_RESTART_SHARE = 0.25  # of the time, for restarts that take returning machines back
ADVICE_SECONDS = 20.0  # of training, before its times are judged
# The project's metric names, mapped to RLlib's
_METRIC_KEYS = {
    "loss": "total_loss",
    "policy_loss": "policy_loss",
    "value_loss": "vf_loss",
    "entropy": "entropy",
    "explained_variance": "vf_explained_var",
    "gradient_norm": "gradients_default_optimizer_global_norm",
    "learning_rate": "default_optimizer_learning_rate",
    "q_value": "qf_mean",
    "td_error": "td_error_mean",
    "temperature": "alpha_value",
}

logger = logging.getLogger(__name__)


class RLlibTraining:
    """Adapter that lets `TrainingLoop` train an RLlib algorithm.

    A resumed run starts new episodes, and DQN and SAC start with an empty replay buffer.

    This process keeps a copy of the learner's state after every iteration. If a learner is lost, training
    continues from that copy, with as many processes as the remaining machines have room for. It
    keeps asking the cluster for the missing learners, and takes them back between two iterations.

    Attributes:
        team: the agents and their policy mapping.
        counters: training progress.
        episodes: metrics of the episodes that ended in the last iteration.
        returns: (1, N) mean return of each agent over recent episodes; (0, N) if none has just ended.
        rllib: the algorithm, which is another one after a loss.
    """

    rllib: Algorithm

    def __init__(self, config: Config, team: PolicyMapping, initial: InitialAgents | None = None) -> None:
        """Build the algorithm, with the weights of the ``initial`` agents if given. Ray must be running."""
        torch.set_num_threads(config.training.torch_threads)
        self._run = config
        self.team = team
        self.counters = Counters()
        self.episodes = list[dict[str, float]]()
        self.returns = np.zeros((0, len(team.agent_ids)))
        self._stopping = False
        self._interrupter = Interrupter()
        self._latest: dict[str, Any] | None = None  # the learner's state after the last complete iteration
        self._replay_buffer: Any = None  # in this process, so it survives a loss
        self._processes: AlgorithmProcesses | None = None
        self._loss: str | None = None  # what was lost last
        self._failures = 0  # losses since the last complete iteration
        self._outage = OutageTimer(config.training)
        self._request = OpenRequest()  # for the processes that have had no room
        self._missing_learners = 0
        self._earliest_restart = 0.0  # that takes them back
        self._wait_for_start()
        if initial is not None:
            self._load_agents(initial)

    @property
    def stopping(self) -> bool:
        """Whether the process is about to exit. An iteration is then abandoned after `GRACE_SECONDS`."""
        return self._stopping

    @stopping.setter
    def stopping(self, stopping: bool) -> None:
        self._stopping = stopping
        if stopping:
            self._interrupter.interrupt_after(GRACE_SECONDS)

    @property
    def num_envs(self) -> int:
        """Number of environments per sampling process."""
        return int(self.rllib.config.num_envs_per_env_runner)

    def train(self) -> dict[str, Any]:
        """Run one RLlib iteration and return its result, using the project's metric names.

        Environment and network errors from any process are raised here. If the iteration lost a process,
        found all workers down or was abandoned, the result is ``{}``, and the state is unchanged.

        Raises:
            ClusterError: all workers stayed down past the deadline of `OutageTimer`, or processes were lost
                in several attempts in a row.
            TrainingDivergedError: a loss, gradients or weights are not finite.
            WorkerStartError: a process that joined late or was restarted has raised in its constructor.
        """
        self._learner_state()
        if self._processes is not None:
            self._processes.check_latecomers()
            if time.monotonic() > self._earliest_restart and self._request.has_grant():
                logger.warning("There is room for more learners. Restarting RLlib's processes with them")
                self.stop()
        outcome = self._interrupter.call(lambda: self._attempt(self._iterate))
        if outcome is None:
            return {}
        result, self._latest = outcome
        self._failures = 0
        self._outage.reset()
        runner_results = result["env_runners"]
        for warning in _logged_items(runner_results, "warnings"):
            logger.warning("%s", warning)
        self.episodes = _logged_items(runner_results, "measures")
        returns = _logged_items(runner_results, "returns")
        if self.episodes and not returns:  # an auction's runner logs only the means
            means = runner_results["agent_episode_returns_mean"]
            returns = [[means.get(agent, 0.0) for agent in self.team.agent_ids]]
        self.returns = np.reshape(returns, (-1, len(self.team.agent_ids)))
        self.counters.iterations += 1
        self.counters.env_steps += int(runner_results.get("num_env_steps_sampled", 0))
        self.counters.agent_steps += _agent_steps(runner_results)
        self.counters.episodes += len(self.episodes)
        self._advise_learners(result)
        learners = {
            policy: {
                name: learner_results[key] for name, key in _METRIC_KEYS.items() if key in learner_results
            }
            for policy, learner_results in result.get("learners", {}).items()
            if policy in self.team.policies
        }
        return {
            **result,
            "learners": learners,
            CONFLICTS: runner_results.get(CONFLICTS, {}) if self.episodes else {},
            WAITING_SHARE: waiting_share(_logged_items(runner_results, "work_time")),
        }

    def joint_policy(self) -> JointPolicy:
        """Return a snapshot of the current policies for inference."""
        return joint_policy(self._run, self.team, self._learner_state()["weights"])

    def workers(self) -> list[Any]:
        """Return the Ray actors that sample: the healthy env runners, or else any learners that do."""
        if learners_sample(self.rllib.config):
            return [] if self._processes is None else healthy_actors(self.rllib.learner_group)
        return healthy_actors(self.rllib.env_runner_group)

    def get_training_state(self) -> dict[str, Any]:
        """Return weights, optimisers and counters."""
        return {"learner": dict(self._learner_state()), "counters": asdict(self.counters)}

    def set_training_state(self, state: dict[str, Any]) -> None:
        """Restore a state from ``get_training_state``. An incompatible state may raise any exception."""
        self.stop()  # RLlib restarts its step count at 0, so the schedules must be shifted
        self.counters = Counters(**state["counters"])
        self._latest = to_plain(state["learner"])
        self._replay_buffer = None
        self._wait_for_start()

    def lost_on_resume(self) -> str | None:
        """Return a message on the training state that resuming loses; None before the first iteration."""
        if not self.counters.iterations:
            return None
        replays = self._run.training.algorithm in ("DQN", "SAC")
        return "RLlib resumes with new episodes" + " and an empty replay buffer" * replays

    def stop(self) -> None:
        """Stop all of the algorithm's processes."""
        self._request.withdraw()
        processes, self._processes = self._processes, None
        if processes is not None:
            processes.stop()

    def _advise_learners(self, result: Mapping[str, Any]) -> None:
        """Name ``training.num_learners`` once, if PPO's workers mostly wait for the update."""
        training = self._run.training
        alternative = training.model_copy(update={"num_workers": 0, "num_learners": training.num_workers})
        if not alternative.learners_sample or training.num_gpus or result["time_total_s"] < ADVICE_SECONDS:
            return
        if result[TIMERS][LEARNER_UPDATE_TIMER] > result[TIMERS][ENV_RUNNER_SAMPLING_TIMER]:
            warn_once(
                "The workers mostly wait for the update, which they cannot divide. Learners that sample "
                f"divide both: use --num_workers 0 --training.num_learners {training.num_workers}"
            )

    # The learner's state

    def _iterate(self) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return RLlib's result of an iteration, and the learner's state after it."""
        return self.rllib.train(), self._fetch_state()

    def _learner_state(self) -> dict[str, Any]:
        while self._latest is None:
            self._wait_for_start()
            self._latest = self._attempt(self._fetch_state)
        return self._latest

    def _load_agents(self, initial: InitialAgents) -> None:
        """Replace the weights and SAC's temperatures in every process, and in those that start later."""
        state = self._learner_state()
        temperatures = initial.learner_state.get(LOG_TEMPERATURES, {})
        for (policy, source), actor in zip(initial.sources.items(), initial.policy.actors, strict=True):
            weights = state["weights"][policy]
            weights.update(initial.weights(policy, weights, Actor.INFERENCE_PREFIXES))
            weights.update(weights_with_scaling(actor))
            if source in temperatures:
                state[LOG_TEMPERATURES][policy] = temperatures[source]
        self._attempt(lambda: self._send_state(state))

    def _fetch_state(self) -> dict[str, Any]:
        """Return a copy of the learner's weights and optimisers, or raise the error that spoiled them."""
        raise_learner_failure(self.rllib)
        state = self.rllib.learner_group.get_state(["learner/rl_module", "learner/optimizer"])["learner"]
        weights = {  # RLlib gives scalars as plain numbers
            policy: {name.removeprefix("actor."): torch.tensor(value) for name, value in arrays.items()}
            for policy, arrays in state["rl_module"].items()
        }
        learned = {LOG_TEMPERATURES: state[LOG_TEMPERATURES]} if LOG_TEMPERATURES in state else {}
        return {"weights": weights, "optimizers": to_plain(state["optimizer"]), **learned}

    def _send_state(self, learner: dict[str, Any]) -> None:
        weights = {
            policy: {
                f"actor.{name}" if name.startswith(Actor.INFERENCE_PREFIXES) else name: value
                for name, value in arrays.items()
            }
            for policy, arrays in tensors_to_arrays(learner["weights"]).items()
        }
        state = {
            "rl_module": weights,
            "optimizer": to_plain(learner["optimizers"]),  # torch would update these very tensors
            LOG_TEMPERATURES: learner.get(LOG_TEMPERATURES, {}),
        }
        group = self.rllib.learner_group
        group.set_state({"learner": state})
        self.rllib.env_runner_group.sync_weights(from_worker_or_learner_group=group, inference_only=True)

    # Lost processes

    def _wait_for_start(self) -> None:
        while not self._attempt(lambda: True):
            time.sleep(IDLE_SECONDS)

    def _attempt[Result](self, work: Callable[[], Result]) -> Result | None:
        """Return ``work()``, after starting the algorithm if necessary; None if processes are missing."""
        if self._processes is not None and self._processes.lost:
            self._give_up(self._processes.lost)
        starting = self._processes is None
        processes = self._processes = self._processes or self._prepare()
        if processes is None:
            self._outage.check(f"The run lost {self._loss}, and no core is free")
            return None
        try:
            if starting:
                self._start(processes)
                starting = False
            processes.report_restarts()
            return work()
        except EnvRunnersDownError as error:
            workers = processes.loss_behind(error) or "its workers"
            if self.rllib.config.num_learners:  # they may hold all the cores that are left
                self._give_up(workers)
            else:
                self._outage.check(f"The run lost {workers}")
        except Exception as error:
            if (loss := processes.loss_behind(error)) is not None:
                logger.debug("A lost process has caused an error", exc_info=True)
                self._give_up(loss)
                return None
            if not starting:
                self._latest = None
                raise_learner_failure(self.rllib)  # non-finite weights make sampling fail too
            raise
        finally:
            if starting:
                self.stop()
        return None

    def _prepare(self) -> AlgorithmProcesses | None:
        if self._request.groups and not self._request.has_grant():
            return None
        self._request.withdraw()
        sizes = processes_that_fit(
            self._run.training, sampled(self._run)[0], after_loss=self._loss is not None
        )
        if sizes is None:
            self._request = OpenRequest([{"CPU": 1.0}])  # for a worker
            return None
        self._missing_learners = self._run.training.num_learners - sizes[1]
        return AlgorithmProcesses(self._run, self.team, self.counters.env_steps, *sizes)

    def _start(self, processes: AlgorithmProcesses) -> None:
        started = time.monotonic()
        self.rllib = processes.build()
        self._earliest_restart = started + (time.monotonic() - started) / MAX_RESTART_SHARE
        if self._latest is not None:
            self._send_state(self._latest)
        if self._replay_buffer is None and self.rllib.local_replay_buffer is not None:
            self._replay_buffer = _SeededBuffer(self.rllib.config)  # SAC accepts only its own buffers' names
        self.rllib.local_replay_buffer = self._replay_buffer
        learners, wanted = self.rllib.config.num_learners, self._run.training.num_learners
        if learners < wanted:
            where = f"with {learners} of {wanted} learners" if learners else "in the main process"
            logger.warning("There is no room for all learners, so learning continues %s", where)
        self._request = OpenRequest([learner_bundle(self._run.training)] * self._missing_learners)

    def _give_up(self, loss: str) -> None:
        """End the processes that are left, so that the next attempt starts new ones."""
        self._loss = loss
        self._failures += 1
        if self._failures < MAX_FAILURES:
            logger.warning(
                "Lost %s. Restarting RLlib's processes from iteration %d", loss, self.counters.iterations
            )
        self.stop()
        if self._failures >= MAX_FAILURES:
            raise ClusterError(
                f"{self._failures} attempts in a row have lost a process, and the last one lost {loss}. "
                "Check that it has enough memory"
            )


class _SeededBuffer(MultiAgentEpisodeReplayBuffer):
    """A buffer whose samples repeat. RLlib's has no seed, and samples the policies in a set's order."""

    def __init__(self, config: Any) -> None:
        super().__init__(
            **{key: value for key, value in config.replay_buffer_config.items() if key != "type"}
        )
        self.rng = np.random.default_rng(config.seed)

    def sample(self, *args: Any, **options: Any) -> Any:
        return super().sample(*args, **{"modules_to_sample": sorted(self.get_module_ids()), **options})


def _agent_steps(results: Mapping[str, Any]) -> int:
    """Return the actions that agents took. In auctions, RLlib's own count is only nominal."""
    return int(results.get(NUM_BIDS, sum(results.get("num_agent_steps_sampled", {}).values())))


def _logged_items(results: Mapping[str, Any], key: str) -> list[Any]:
    """Return an ``item_series`` as a list. RLlib's `MetricsLogger.compile` unwraps a series of one item."""
    items = results.get(key, [])
    return items if isinstance(items, list) else [items]
