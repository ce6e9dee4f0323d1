"""One training iteration (sample, learn, send weights), and the functions that build algorithms."""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any, Protocol

import numpy as np
import torch

from camac_dra.cluster.work_time import WAITING_SHARE, waiting_share
from camac_dra.config.requirements import sampled
from camac_dra.config.schema import Config
from camac_dra.environment.third_party.training_view import TrainingView
from camac_dra.models.acting import JointPolicy
from camac_dra.models.actor import Actor
from camac_dra.models.devices import copy_to_cpu
from camac_dra.models.files import to_plain
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.learner import Fragment, Learner, learner_class_for
from camac_dra.training.environments import new_team, vector_factory
from camac_dra.training.initial_agents import InitialAgents, load_initial_agents
from camac_dra.training.metrics import LAG, Counters
from camac_dra.training.rollout.interface import LocalRollout, Rollout
from camac_dra.training.rollout.outage import OutageTimer
from camac_dra.training.rollout.sampling import EnvironmentFactory, EnvRunner
from camac_dra.utils.entry_points import load_entry_point
from camac_dra.utils.errors import ConfigurationError, TrainingDivergedError
from camac_dra.utils.machine import keep_freed_memory
from camac_dra.utils.time_limit import seconds_left

if TYPE_CHECKING:
    from camac_dra.training.distributed.worker import FragmentSummary

MAX_SILENT_GROWTH = 1.25  # factor by which workers may enlarge an iteration without a warning

logger = logging.getLogger(__name__)


class TrainingAlgorithm(Protocol):
    """The interface that `TrainingLoop` drives, implemented by `ArrayAlgorithm` and by the RLlib adapter.

    Attributes:
        counters: the training progress.
        episodes: metrics of the episodes that ended in the last iteration.
        returns: (episodes, N) per-agent returns of those episodes.
        stopping: set when the process is about to shut down.
    """

    counters: Counters
    episodes: list[dict[str, float]]
    returns: np.ndarray
    stopping: bool

    @property
    def team(self) -> PolicyMapping:
        """The mapping from agents to policies."""
        ...

    @property
    def num_envs(self) -> int:
        """The number of environments per worker."""
        ...

    def train(self) -> dict[str, Any]:
        """Run one iteration, and return the per-policy metrics under the key ``learners``."""
        ...

    def joint_policy(self) -> JointPolicy:
        """Return a copy of the current policies, for inference."""
        ...

    def workers(self) -> list[Any]:
        """Return the Ray actors that sample and are up now. Between iterations, they can run other calls."""
        ...

    def get_training_state(self) -> dict[str, Any]:
        """Return the state needed to resume training, as a dict.

        The dict's ``learner`` entry is itself a dict, with the keys ``weights`` and ``optimizers``.
        """
        ...

    def set_training_state(self, state: dict[str, Any]) -> None:
        """Restore a state from `get_training_state`. An incompatible state may raise any exception."""
        ...

    def lost_on_resume(self) -> str | None:
        """Return a warning that names any training state that could not be restored from the checkpoint.

        Return None if the run resumed exactly where it had stopped.
        """
        ...

    def stop(self) -> None:
        """Stop all of the algorithm's processes."""
        ...


class ArrayAlgorithm:
    """A `Learner` and its env runners. Experience stays in arrays from the environment to the minibatch.

    An iteration (`train`) samples one fragment from each env runner, and trains on the fragments. With
    ``training.num_workers``, the runners are in Ray actors, which also do the training; this process's
    learner then holds a copy of their state. If the learner is on a GPU or has no `Learner.sharing`, the
    actors only sample, with the previous weights, while this process trains.

    An iteration that reaches the time limit ends early and keeps its progress. However, if ``stopping`` is
    set, the unfinished iteration is rolled back, including the counters. A resumed run then repeats that
    iteration in full.

    Attributes:
        counters: the training progress.
        episodes: metrics of the episodes that ended in the last iteration.
        returns: (episodes, N) per-agent returns of those episodes.
        off_policy_lag: how outdated the env runners' weights were when they sampled the latest fragments.
            It is the mean number of learner updates that those weights lacked; at most 1.
        stopping: set when the process is about to shut down.
        num_envs: the number of environments per worker.
    """

    def __init__(
        self, config: Config, factory: EnvironmentFactory, learner: Learner, *, central: bool = False
    ) -> None:
        """Start the env runners, and set this process's torch thread count.

        With ``central``, this process learns even if the workers could. ``config`` and ``factory`` are
        described in `build_algorithm`.
        """
        config = learner.configure(config)
        self._learner = learner
        torch.set_num_threads(config.training.torch_threads)
        keep_freed_memory()
        self.counters = Counters()
        self.episodes: list[dict[str, float]] = []
        self.returns = np.zeros((0, len(self.team.agent_ids)))
        self.off_policy_lag = 0.0
        self.stopping = False
        self.num_envs = learner.sampled(config)[0]
        _warn_of_larger_iterations(config, learner.sampled)
        self._rollout = self._start_rollout(config, factory, central)
        self.send_weights()
        self._outage = OutageTimer(config.training)
        self._episodes_were_reset = False  # whether resuming had to start new episodes
        # The starting state of each recent iteration whose fragments the learner reuses.
        self._iteration_starts: deque[dict[str, Any]] = deque(maxlen=learner.reused_iterations)
        self._experience_was_restored = False  # whether resuming sampled those fragments again

    def _start_rollout(self, config: Config, factory: EnvironmentFactory, central: bool) -> Rollout:
        learner = self.learner
        workers = config.training.num_workers
        runner_args = config, factory, type(learner), self.team, self._actors()
        if not workers:
            return LocalRollout(learner, EnvRunner(*runner_args))
        if central or learner.sharing is None or learner.device != "cpu":
            from camac_dra.training.rollout.sampling_processes import SamplingProcesses  # loads Ray

            return SamplingProcesses(learner, workers, *runner_args)
        from camac_dra.training.distributed.workers import LearningWorkers  # loads Ray

        return LearningWorkers(config, factory, learner, self._interrupted)

    @property
    def learner(self) -> Learner:
        """The learner. To train with another one, pass it to `build_algorithm`."""
        return self._learner

    @property
    def team(self) -> PolicyMapping:
        """The mapping from agents to policies."""
        return self.learner.team

    @property
    def env_runner(self) -> EnvRunner | None:
        """The local env runner, or None if there are workers."""
        return self._rollout.env_runner if isinstance(self._rollout, LocalRollout) else None

    @property
    def processes(self) -> Rollout | None:
        """The workers, or None if there are none."""
        return None if isinstance(self._rollout, LocalRollout) else self._rollout

    def _actors(self) -> list[Actor]:
        return [copy_to_cpu(policy) for policy in self.learner.policies.values()]

    def joint_policy(self) -> JointPolicy:
        """Return a copy of the current policies, for inference."""
        return JointPolicy(self._actors(), self.team, self.learner.config)

    def workers(self) -> list[Any]:
        """Return the Ray actors of the workers that are up."""
        return self._rollout.workers()

    def stop(self) -> None:
        """Close the environments, and stop all workers."""
        self._rollout.stop()

    # One iteration

    def train(self) -> dict[str, Any]:
        """Run one iteration, and return its metrics.

        The key ``learners`` holds the per-policy metrics, `LAG` the off-policy lag, and `WAITING_SHARE` the
        workers' waiting time. If the iteration was rolled back, lost a worker or found all workers down, the
        result is empty and the counters are unchanged.

        Raises:
            TrainingDivergedError: a loss, gradient, reward or observation is not finite. The weights,
                optimisers and normalisers are restored to their state after the last complete iteration.
            ClusterError: no worker has responded for two minutes, or for ``--wait`` seconds on an autoscaling
                cluster. Also raised if the workers cannot reach each other.
        """
        last_good = self.learner.get_state()
        before = self.counters.env_steps
        sampling = self._rollout.get_sampling_state()
        fragments = self._sample(self.counters, last_good)
        if not fragments or self._roll_back_if_interrupted(last_good, sampling):
            return {}
        for warning in (warning for fragment in fragments for warning in fragment.warnings):
            logger.warning("%s", warning)
        try:
            metrics = self._rollout.learn(before + sum(fragment.env_steps for fragment in fragments))
        except TrainingDivergedError:
            self.learner.set_state(last_good, before)
            raise
        if metrics is None or self._roll_back_if_interrupted(last_good, sampling, learned=True):
            return {}
        if sampling is not None and all(fragment.done[-1].all() for fragment in fragments):
            start = {name: last_good[name] for name in ("weights", "generator")}
            self._iteration_starts.append({"learner": start, "env_runner": sampling})
        self._count(fragments)
        if not self._rollout.workers_learn:
            self.send_weights()
        waiting = waiting_share(fragment.work_time for fragment in fragments)
        return {"learners": metrics, LAG: self.off_policy_lag, WAITING_SHARE: waiting}

    def _interrupted(self) -> bool:
        return self.stopping and seconds_left() <= 0.0

    def _roll_back_if_interrupted(
        self, learner: dict[str, Any], sampling: dict[str, Any] | None, learned: bool = False
    ) -> bool:
        """Undo an iteration that a shutdown cut short, so that a resumed run can repeat it in full.

        ``learner`` and ``sampling`` are the states of the learner and the env runner from before the
        iteration. Return whether they were restored.

        ``learned`` is true if the learner has already trained on this iteration's samples. If that learner
        also saves a replay buffer in its checkpoints, the iteration is not undone, because the buffer already
        contains the new samples.
        """
        if not self._interrupted() or sampling is None:
            return False
        if learned and self.learner.get_memory() is not None:
            return False
        self.learner.set_state(learner, self.counters.env_steps)
        self._rollout.set_sampling_state(sampling)
        self.send_weights()
        return True

    def _sample(self, counters: Counters, learner_state: dict[str, Any]) -> list[Any]:
        """Return the result of `Rollout.sample`, after a pause if it is empty. A long outage is an error."""
        fragments = self._rollout.sample(counters, learner_state)
        if fragments or self._interrupted():
            self._outage.reset()
            return fragments
        self._outage.check()
        time.sleep(1.0)
        return []

    def _count(self, fragments: Sequence[Fragment | FragmentSummary]) -> None:
        lags = [self.counters.iterations - fragment.weights_version for fragment in fragments]
        self.off_policy_lag = float(np.mean(lags))
        self.episodes = [episode for fragment in fragments for episode in fragment.episodes]
        returns = [fragment.returns for fragment in fragments if fragment.returns is not None]
        self.returns = np.concatenate([self.returns[:0], *returns])
        self.counters.iterations += 1
        self.counters.env_steps += sum(fragment.env_steps for fragment in fragments)
        self.counters.agent_steps += sum(fragment.agent_steps for fragment in fragments)
        self.counters.episodes += len(self.episodes)

    def send_weights(self) -> None:
        """Send the current weights to the env runners, for their next fragments."""
        self._rollout.send_weights(self.counters)

    # State

    def get_training_state(self) -> dict[str, Any]:
        """Return the state needed to resume: weights, optimisers, normalisers and counters.

        The state also includes each env runner's environment, unfinished episodes and random generator,
        unless workers sample for a central learner. Resuming with the same ``num_workers`` is then bit-exact,
        unless `lost_on_resume` reports missing state.

        The state is a copy made of plain values and tensors, so ``torch.load(weights_only=True)`` reads it.
        """
        return {
            "learner": self.learner.get_state(),
            "memory": self.learner.get_memory(),
            "env_runner": to_plain(self._rollout.get_sampling_state()),
            "counters": asdict(self.counters),
            "begun": to_plain(list(self._iteration_starts)),
        }

    def set_training_state(self, state: dict[str, Any]) -> None:
        """Restore a state from `get_training_state`. An incompatible state may raise any exception."""
        self.counters = Counters(**state["counters"])
        env_steps = self.counters.env_steps
        self.learner.set_state(state["learner"], env_steps)
        self.learner.set_memory(state["memory"])
        self._resample_reused_iterations([s for s in state.get("begun", ()) if self._fits(s["env_runner"])])
        self.send_weights()
        self._episodes_were_reset = not self._fits(state["env_runner"])
        if self._episodes_were_reset:
            self._rollout.reset_episodes(env_steps)
        else:
            self._rollout.set_sampling_state(state["env_runner"])

    def _fits(self, sampling: dict[str, Any] | None) -> bool:
        """Return whether a saved sampling state can be restored, which needs the same number of workers."""
        if sampling is None or not self._rollout.resumable:
            return False
        return count_workers(sampling) == self.learner.config.training.num_workers

    def _resample_reused_iterations(self, starts: Sequence[dict[str, Any]]) -> None:
        """On resume, regenerate the experience that the learner reuses from recent iterations.

        Storing that experience would make a checkpoint hundreds of times larger. The checkpoint instead
        stores ``starts``, which holds the weights and the env runner's state at the start of each of those
        iterations. Sampling again from each of these states reproduces the same experience.
        """
        self._iteration_starts.clear()
        self._experience_was_restored = bool(starts)
        if not starts:
            return
        current = self.learner.get_state()
        workers = self.learner.config.training.num_workers
        for iteration, start in enumerate(starts, self.counters.iterations - len(starts)):
            learner_state = {**current, **start["learner"]}
            self.learner.set_state(learner_state, self.counters.env_steps)
            self.send_weights()
            self._rollout.set_sampling_state(start["env_runner"])
            fragments = self._sample(replace(self.counters, iterations=iteration), learner_state)
            if not fragments or self._rollout.learn(None) is None or len(fragments) < workers:
                self._experience_was_restored = False
            self._iteration_starts.append(start)
        self.learner.set_state(current, self.counters.env_steps)

    def lost_on_resume(self) -> str | None:
        """Return a warning about training state that was not restored; None if the run resumed exactly."""
        if not self.counters.iterations:
            return None  # there was nothing to lose yet
        lost = None if self._experience_was_restored else self.learner.lost_on_resume()
        if not self._episodes_were_reset:
            return lost
        cause = "training.num_workers has changed, or the checkpoint lacks the episodes in progress"
        if not self._rollout.resumable:
            cause = "the episodes of workers that sample for a central learner are not saved"
        warning = f"Sampling begins new episodes, because {cause}"
        return warning if lost is None else f"{warning}. {lost}"


def _warn_of_larger_iterations(config: Config, sampled: Callable[[Config], tuple[int, int]]) -> None:
    """Warn if rounding up each process's share of the environments enlarges an iteration noticeably."""
    count, kind = config.training.num_samplers, config.training.sampler_kind
    if count < 2 or config.training.num_envs is not None:
        return
    undivided = sampled(config.with_value("training.num_workers", 1))[0]
    total = count * sampled(config)[0]
    if total > MAX_SILENT_GROWTH * undivided:
        logger.warning(
            "%s",
            f"{count} {kind}s run {total} environments instead of {undivided}, because each one's share is "
            f"rounded up. The run therefore makes fewer updates. Use fewer {kind}s, or raise "
            f"training.num_episodes by a factor of {total / undivided:.1f}",
        )


def count_workers(sampling_state: dict[str, Any]) -> int:
    """Return the number of workers in the ``env_runner`` entry of a training state."""
    return len(sampling_state.get("workers", ()))


def build_algorithm(
    config: Config,
    factory: EnvironmentFactory,
    *,
    learner: Learner | None = None,
) -> ArrayAlgorithm:
    """Return the algorithm for ``model.type``, ready to train. Workers start Ray if necessary.

    Args:
        config: the full configuration.
        factory: ``factory(num_envs, seed)`` returns a vector environment. With ``num_workers``, it must be
            picklable.
        learner: the learner to use. It learns in this process, and any workers only sample. By default, a
            new one is built for the factory's agents and spaces.

    Raises:
        ConfigurationError: no worker started.
    """
    central = learner is not None
    learner = learner or learner_class_for(config)(config, _probe_team(config, factory))
    _load_into(learner, load_initial_agents(config, learner.team))
    return ArrayAlgorithm(config, factory, learner, central=central)


def make_algorithm(
    config: Config, team: PolicyMapping | None = None, initial: InitialAgents | None = None
) -> TrainingAlgorithm:
    """Return the algorithm that ``training.trainer`` selects, ready to train.

    ``team`` maps agents to policies. When resuming a run, pass the mapping stored in its checkpoint.
    ``initial`` holds the agents of a new run's ``training.initial_checkpoint``, if they are loaded already.

    Raises:
        ConfigurationError: no worker started.
    """
    if team is None:
        team = new_team(config)
        initial = initial or load_initial_agents(config, team)
    if config.training.trainer == "own":
        learner = learner_class_for(config)(config, team)
        _load_into(learner, initial)
        return ArrayAlgorithm(config, vector_factory(config, team), learner)
    if config.training.learners_sample:
        _warn_of_larger_iterations(config, sampled)
    return load_entry_point("RLlibTraining")(config, team, initial)


def _load_into(learner: Learner, initial: InitialAgents | None) -> None:
    if initial is not None:
        learner.start_from(
            {
                name: initial.weights(name, policy.state_dict(), policy.INFERENCE_PREFIXES)
                for name, policy in learner.policies.items()
            }
        )


def _probe_team(config: Config, factory: EnvironmentFactory) -> PolicyMapping:
    """Build the mapping from agents to policies, using a temporary environment's agents and spaces."""
    with closing(factory(1, config.training.seed)) as env:
        if (config.training.agent_ids or config.training.team_reward) and not isinstance(env, TrainingView):
            raise ConfigurationError(
                "training.agent_ids and training.team_reward need the factory from vector_factory(config)"
            )
        return PolicyMapping.of(env, config.training.policies)


def count_extra_processes(config: Config) -> int:
    """Return the number of processes besides the main one; at least 1 for RLlib, which always needs Ray."""
    training = config.training
    return training.num_workers + (training.num_learners or 1) * (training.trainer == "rllib")
