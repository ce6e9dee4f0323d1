"""One training iteration (sample, learn, send weights), and the functions that build algorithms."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Sequence
from contextlib import closing
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Protocol

import numpy as np
import torch

from camac_dra.models.acting import JointPolicy
from camac_dra.models.actor import Actor
from camac_dra.models.devices import copy_to_cpu
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.learner import Fragment, Learner, learner_class_for
from camac_dra.training.environments import vector_factory
from camac_dra.training.metrics import LAG, Counters
from camac_dra.training.rollout.outage import OutageTimer
from camac_dra.training.rollout.sampling import EnvironmentFactory, EnvRunner
from camac_dra.utils.errors import TrainingDivergedError
from camac_dra.utils.machine import keep_freed_memory
from camac_dra.utils.schema import Config
from camac_dra.utils.time_limit import seconds_left

if TYPE_CHECKING:
    from camac_dra.training.rollout.sampling_processes import SamplingProcesses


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
        """The number of environments per sampling process."""
        ...

    def train(self) -> dict[str, Any]:
        """Run one iteration, and return the per-policy metrics under the key ``learners``."""
        ...

    def joint_policy(self) -> JointPolicy:
        """Return a copy of the current policies, for inference."""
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

    An iteration (`train`) samples one fragment from each env runner, trains on the fragments, and sends the
    new weights to the runners. With ``training.num_workers``, the runners are separate processes that sample
    the next fragments with the previous weights while this process trains.

    An iteration that reaches the time limit ends early and keeps its progress. However, if ``stopping`` is
    set, the unfinished iteration is rolled back, including the counters. A resumed run then repeats that
    iteration in full.

    Attributes:
        learner: the learner.
        counters: the training progress.
        episodes: metrics of the episodes that ended in the last iteration.
        returns: (episodes, N) per-agent returns of those episodes.
        off_policy_lag: how outdated the env runners' weights were when they sampled the latest fragments.
            It is the mean number of learner updates that those weights lacked; at most `Learner.max_lag`.
        stopping: set when the process is about to shut down.
        num_envs: the number of environments per sampling process.
        env_runner: the local env runner, or None if there are sampling processes.
        processes: the sampling processes, or None if sampling is local.
    """

    def __init__(self, config: Config, factory: EnvironmentFactory, learner: Learner) -> None:
        """Start the env runners, and set this process's torch thread count.

        The arguments are described in `build_algorithm`.
        """
        workers = config.training.num_workers
        self.learner = learner
        torch.set_num_threads(config.training.torch_threads)
        keep_freed_memory()
        self.counters = Counters()
        self.episodes: list[dict[str, float]] = []
        self.returns = np.zeros((0, len(self.team.agent_ids)))
        self.off_policy_lag = 0.0
        self.stopping = False
        self.num_envs = learner.sampled(config)[0]
        runner_args = config, factory, type(learner), self.team, self._actors()
        self.env_runner: EnvRunner | None = None
        self.processes: SamplingProcesses | None = None
        self._sampler: EnvRunner | SamplingProcesses
        if workers:
            from camac_dra.training.rollout import sampling_processes  # loads Ray

            self.processes = sampling_processes.SamplingProcesses(workers, learner.max_lag, *runner_args)
            self._sampler = self.processes
        else:
            self._sampler = self.env_runner = EnvRunner(*runner_args)
        self.send_weights()
        self._outage = OutageTimer(config.training)
        self._episodes_were_reset = False  # whether resuming had to start new episodes
        # The starting state of each recent iteration whose fragments the learner reuses.
        self._iteration_starts: deque[dict[str, Any]] = deque(
            maxlen=0 if workers else learner.reused_iterations
        )

    @property
    def team(self) -> PolicyMapping:
        """The mapping from agents to policies."""
        return self.learner.team

    def _actors(self) -> list[Actor]:
        return [copy_to_cpu(policy) for policy in self.learner.policies.values()]

    def joint_policy(self) -> JointPolicy:
        """Return a copy of the current policies, for inference."""
        return JointPolicy(self._actors(), self.team, self.learner.config)

    def stop(self) -> None:
        """Close the environments, and stop all sampling processes."""
        self._sampler.stop()

    # One iteration

    def train(self) -> dict[str, Any]:
        """Run one iteration, and return its metrics.

        The key ``learners`` holds the per-policy metrics, and the key `LAG` holds the off-policy lag. If the
        iteration was rolled back or all sampling processes were down, the result is empty and the counters
        are unchanged.

        Raises:
            TrainingDivergedError: a loss, gradient, reward or observation is not finite. The weights,
                optimisers and normalisers are restored to their state after the last complete iteration.
            ClusterError: no sampling process has responded for two minutes. On an autoscaling cluster, the
                timeout is the value of ``--wait`` instead.
        """
        last_good = self.learner.get_state()
        before = self.counters.env_steps
        sampling = None if self.env_runner is None else self.env_runner.get_sampling_state()
        fragments = self._sample()
        if not fragments or self._roll_back_if_interrupted(last_good, sampling):
            return {}
        try:
            env_steps = before + sum(fragment.env_steps for fragment in fragments)
            metrics = self.learner.learn(fragments, env_steps)
            self.learner.check_weights_finite()
        except TrainingDivergedError:
            self.learner.set_state(last_good, before)
            raise
        if self._roll_back_if_interrupted(last_good, sampling, learned=True):
            return {}
        if fragments[0].done[-1].all():
            start = {name: last_good[name] for name in ("weights", "generator")}
            self._iteration_starts.append({"learner": start, "env_runner": sampling})
        self._count(fragments)
        self.send_weights()
        return {"learners": metrics, LAG: self.off_policy_lag}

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
        if not self.stopping or self.env_runner is None or sampling is None or seconds_left() > 0.0:
            return False
        if learned and self.learner.get_memory() is not None:
            return False
        self.learner.set_state(learner, self.counters.env_steps)
        self.env_runner.set_sampling_state(sampling)
        return True

    def _sample(self) -> list[Fragment]:
        """Return one fragment from each responsive env runner.

        If none responds, wait a second and return no fragments. A long outage raises ``ClusterError``.
        """
        if isinstance(self._sampler, EnvRunner):
            return [self._sampler.sample()]
        if fragments := self._sampler.sample():
            self._outage.reset()
            return fragments
        self._outage.check()
        time.sleep(1.0)
        return []

    def _count(self, fragments: list[Fragment]) -> None:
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
        self._sampler.set_weights(self.learner.inference_weights(), self.counters)

    # State

    def get_training_state(self) -> dict[str, Any]:
        """Return the state needed to resume: weights, optimisers, normalisers and counters.

        If ``num_workers`` is 0, the state also includes the env runner's environment, unfinished episodes and
        random generator. Resuming is then bit-exact, unless `lost_on_resume` reports missing state. If
        ``num_workers`` is positive, the sampling processes start new episodes when the run resumes.

        The state is a copy made of plain values and tensors, so ``torch.load(weights_only=True)`` reads it.
        """
        return {
            "learner": self.learner.get_state(),
            "memory": self.learner.get_memory(),
            "env_runner": None if self.env_runner is None else self.env_runner.get_sampling_state(),
            "counters": asdict(self.counters),
            "begun": list(self._iteration_starts),
        }

    def set_training_state(self, state: dict[str, Any]) -> None:
        """Restore a state from `get_training_state`. An incompatible state may raise any exception."""
        self.counters = Counters(**state["counters"])
        env_steps = self.counters.env_steps
        self.learner.set_state(state["learner"], env_steps)
        self.learner.set_memory(state["memory"])
        self._resample_reused_iterations(state.get("begun", ()))
        self.send_weights()
        sampling = state["env_runner"]
        self._episodes_were_reset = self.env_runner is None or sampling is None
        if self.env_runner is not None and sampling is not None:
            self.env_runner.set_sampling_state(sampling)
        else:
            self._sampler.reset_episodes(env_steps)

    def _resample_reused_iterations(self, starts: Sequence[dict[str, Any]]) -> None:
        """On resume, regenerate the experience that the learner reuses from recent iterations.

        Storing that experience would make a checkpoint hundreds of times larger. The checkpoint instead
        stores ``starts``, which holds the weights and the env runner's state at the start of each of those
        iterations. Sampling again from each of these states reproduces the same experience.
        """
        self._iteration_starts.clear()
        if self.env_runner is None or not self._iteration_starts.maxlen:
            return
        current = self.learner.get_state()
        for start in starts:
            self.learner.set_state({**current, **start["learner"]}, self.counters.env_steps)
            self.send_weights()
            self.env_runner.set_sampling_state(start["env_runner"])
            self.learner.remember(self.env_runner.sample())
            self._iteration_starts.append(start)
        self.learner.set_state(current, self.counters.env_steps)

    def lost_on_resume(self) -> str | None:
        """Return a warning that names any training state that could not be restored from the checkpoint.

        Return None if the run resumed exactly where it had stopped.
        """
        if not self.counters.iterations:
            return None  # there was nothing to lose yet
        lost = self.learner.lost_on_resume()
        if not self._episodes_were_reset:
            return lost
        warning = (
            "Sampling begins new episodes, because episodes in progress can be resumed only if "
            "training.num_workers is 0"
        )
        return warning if lost is None else f"{warning}. {lost}"


def build_algorithm(
    config: Config,
    factory: EnvironmentFactory,
    *,
    learner: Learner | None = None,
) -> ArrayAlgorithm:
    """Return the algorithm for ``model.type``, ready to train. With ``num_workers``, Ray must be running.

    Args:
        config: the full configuration.
        factory: ``factory(num_envs, seed)`` returns a vector environment. With ``num_workers``, it must be
            picklable.
        learner: the learner to use. By default, a new one is built for the factory's agents and spaces.

    Raises:
        ConfigurationError: no sampling process started.
    """
    if learner is None:
        learner = learner_class_for(config)(config, _probe_team(config, factory))
    return ArrayAlgorithm(config, factory, learner)


def make_algorithm(config: Config, team: PolicyMapping | None = None) -> TrainingAlgorithm:
    """Return the algorithm that ``training.trainer`` selects, ready to train.

    ``team`` maps agents to policies. When resuming a run, pass the mapping stored in its checkpoint.

    Raises:
        ConfigurationError: no sampling process started.
    """
    factory = vector_factory(config)
    if team is None:
        team = _probe_team(config, factory)
    if config.training.trainer == "own":
        return ArrayAlgorithm(config, factory, learner_class_for(config)(config, team))
    # An upward import, exempted in the layers contract: camac_dra.rllib is also used without runs.
    from camac_dra.rllib.runs import RLlibTraining

    return RLlibTraining(config, team)


def _probe_team(config: Config, factory: EnvironmentFactory) -> PolicyMapping:
    """Build the mapping from agents to policies, using a temporary environment's agents and spaces."""
    with closing(factory(1, config.training.seed)) as env:
        return PolicyMapping.of(env, config.training.policies)


def count_extra_processes(config: Config) -> int:
    """Return the number of processes that training needs besides the main process.

    For RLlib, the result is at least 1, because RLlib always needs Ray.
    """
    training = config.training
    return training.num_workers + (training.num_learners or 1) * (training.trainer == "rllib")
