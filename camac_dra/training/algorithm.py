"""Around a learner: sampling, counting, sending weights, going back to where an iteration began."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Sequence
from contextlib import closing
from dataclasses import asdict
from typing import Any, Protocol

import numpy as np
import torch

from camac_dra.models.acting import JointPolicy
from camac_dra.models.devices import copy_to_cpu
from camac_dra.models.team import Team
from camac_dra.training.algorithms.learner import Fragment, Learner, learner_of
from camac_dra.training.environments import vector_factory
from camac_dra.training.metrics import LAG, Counters
from camac_dra.training.rollout.outage import OutageTimer
from camac_dra.training.rollout.sampling import EnvironmentFactory, EnvRunner
from camac_dra.utils.errors import TrainingDivergedError
from camac_dra.utils.machine import keep_freed_memory
from camac_dra.utils.schema import Config
from camac_dra.utils.time_limit import seconds_left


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
    def team(self) -> Team:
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
        """Return the state needed to resume. Its ``learner`` entry holds ``weights`` and ``optimizers``."""
        ...

    def set_training_state(self, state: dict[str, Any]) -> None:
        """Restore a state from `get_training_state`. An incompatible state may raise any exception."""
        ...

    def lost_on_resume(self) -> str | None:
        """Return a warning about state that was not restored, or None if the resume was exact."""
        ...

    def stop(self) -> None:
        """Stop all of the algorithm's processes."""
        ...


class ArrayAlgorithm:
    """A `Learner`, and who samples for it: experience is arrays from the environment to the minibatch.

    An iteration (`train`) samples a fragment from every env runner, learns from them and sends the new
    weights to the env runners. With ``training.num_workers`` these are processes that sample the next
    fragments while this one learns, with the weights before this update.

    An iteration for which time runs out ends early with what it has. Where ``stopping`` is set it is undone
    instead, and leaves the counters as they were: who goes on from there makes it whole.

    Attributes:
        learner: what learns.
        counters: how far the training has come.
        episodes: measures of the episodes that ended in the last iteration.
        returns: (episodes, N) what each agent was rewarded in these.
        off_policy_lag: mean number of updates between the weights that sampled the last fragments and those
            that learned from them, at most `Learner.max_lag`.
        stopping: set where the process is to end soon.
        num_envs: copies of the environment in each process that samples.
        env_runner: what samples in this process, None where others do.
        processes: those that sample, None where there are none.
    """

    def __init__(self, config: Config, factory: EnvironmentFactory, learner: Learner) -> None:
        """Start what samples, and set torch's threads in this process; see `build_algorithm`."""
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
        given = config, factory, type(learner), self.team, self._actors()
        self.env_runner: Any = None if workers else EnvRunner(*given)
        self.processes: Any = None
        if workers:
            from camac_dra.training.rollout.sampling_processes import SamplingProcesses  # loads Ray

            self.processes = SamplingProcesses(workers, learner.max_lag, *given)
        self._sampling: Any = self.env_runner or self.processes
        self.send_weights()
        self._outage = OutageTimer(config.training)
        self._episodes_were_reset = False  # whether sampling began new episodes when the training was resumed
        # From which state each of the last iterations began that are learned from again.
        self._iteration_starts: deque[dict[str, Any]] = deque(maxlen=0 if workers else learner.reused_iterations)

    @property
    def team(self) -> Team:
        """Who acts, and which policy decides for whom."""
        return self.learner.team

    def _actors(self) -> list[Any]:
        return [copy_to_cpu(policy) for policy in self.learner.policies.values()]

    def joint_policy(self) -> JointPolicy:
        """Return a copy of the policies as they are now, to act with."""
        return JointPolicy(self._actors(), self.team, self.learner.config)

    def stop(self) -> None:
        """Close the environments, and end all processes that sample."""
        self._sampling.stop()

    # One iteration

    def train(self) -> dict[str, Any]:
        """Sample, learn, send weights; return each policy's figures as ``learners``, and `LAG`.

        Nothing is returned, and the counters stay, where the iteration was undone or every process was down.

        Raises:
            TrainingDivergedError: a loss, gradient, reward or observation is not finite; weights, optimisers
                and normalisers are then those after the last whole iteration.
            ClusterError: no process has answered for two minutes; on a cluster that can grow, for ``--wait``.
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
            own = {name: last_good[name] for name in ("weights", "generator")}
            self._iteration_starts.append({"learner": own, "env_runner": sampling})
        self._count(fragments)
        self.send_weights()
        return {"learners": metrics, LAG: self.off_policy_lag}

    def _roll_back_if_interrupted(
        self, learner: dict[str, Any], sampling: dict[str, Any] | None, learned: bool = False
    ) -> bool:
        """Go back to where the iteration began, if it was cut short and another session is to make it whole.

        What a checkpoint keeps of replayed experience cannot be undone once it is ``learned`` from.
        """
        if not self.stopping or self.env_runner is None or seconds_left() > 0.0:
            return False
        if learned and self.learner.get_memory() is not None:
            return False
        self.learner.set_state(learner, self.counters.env_steps)
        self.env_runner.set_sampling_state(sampling)
        return True

    def _sample(self) -> list[Fragment]:
        """Return a fragment of every env runner that answers.

        Waits a moment where none does, and raises ``ClusterError`` once that lasts for long.
        """
        if self.processes is None:
            return [self._sampling.sample()]
        if fragments := self.processes.sample():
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
        """Have the next fragments sampled with the weights of this time."""
        self._sampling.set_weights(self.learner.acting_weights(), self.counters)

    # State

    def get_training_state(self) -> dict[str, Any]:
        """Return all that the rest of the training depends on: weights, optimisers, normalisers, counters
        and, with ``num_workers`` 0, the env runner (environment, running episodes, generator).

        Copies made of plain values and tensors, which ``torch.load(weights_only=True)`` reads. With
        ``num_workers`` 0, continuing from it is bit-identical to not having stopped, unless `lost_on_resume`
        says what is missing; sampling processes begin new episodes.
        """
        return {
            "learner": self.learner.get_state(),
            "memory": self.learner.get_memory(),
            "env_runner": None if self.env_runner is None else self.env_runner.get_sampling_state(),
            "counters": asdict(self.counters),
            "begun": list(self._iteration_starts),
        }

    def set_training_state(self, state: dict[str, Any]) -> None:
        """Continue from what ``get_training_state`` returned; raise whatever comes where it does not fit."""
        self.counters = Counters(**state["counters"])
        env_steps = self.counters.env_steps
        self.learner.set_state(state["learner"], env_steps)
        self.learner.set_memory(state["memory"])
        self._resample_reused_iterations(state.get("begun", ()))
        self.send_weights()
        sampling = state["env_runner"]
        self._episodes_were_reset = self.env_runner is None or sampling is None
        if self._episodes_were_reset:
            self._sampling.reset_episodes(env_steps)
        else:
            self.env_runner.set_sampling_state(sampling)

    def _resample_reused_iterations(self, begun: Sequence[dict[str, Any]]) -> None:
        """Sample the last iterations once more for a learner that still learns from them.

        What it remembers of them would make checkpoints hundreds of times larger than what they began from.
        """
        self._iteration_starts.clear()
        if not self._iteration_starts.maxlen:
            return
        now = self.learner.get_state()
        for each in begun:
            self.learner.set_state({**now, **each["learner"]}, self.counters.env_steps)
            self.send_weights()
            self.env_runner.set_sampling_state(each["env_runner"])
            self.learner.remember(self.env_runner.sample())
            self._iteration_starts.append(each)
        self.learner.set_state(now, self.counters.env_steps)

    def lost_on_resume(self) -> str | None:
        """Say what a training that was just resumed begins without, None where it is exact."""
        if not self.counters.iterations:
            return None  # there was nothing yet
        lost = self.learner.lost_on_resume()
        if not self._episodes_were_reset:
            return lost
        own = "Sampling begins new episodes; only training.num_workers 0 continues the running ones"
        return own if lost is None else f"{own}. {lost}"


def build_algorithm(
    config: Config,
    factory: EnvironmentFactory,
    *,
    learner: Learner | None = None,
) -> ArrayAlgorithm:
    """Return the algorithm that ``model.type`` means, ready to train; Ray must run for ``num_workers``.

    Args:
        config: the whole configuration.
        factory: ``factory(num_envs, seed)`` makes a vector environment; must pickle for ``num_workers``.
        learner: what learns; None: a new one, for the agents and spaces of an environment that is made once
            for that.

    Raises:
        ConfigurationError: no sampling process started.
    """
    if learner is None:
        learner = learner_of(config)(config, _probe_team(config, factory))
    return ArrayAlgorithm(config, factory, learner)


def make_algorithm(config: Config, team: Team | None = None) -> TrainingAlgorithm:
    """Return the algorithm that ``training.trainer`` selects, ready to train.

    When resuming, pass the checkpoint's ``team``.

    Raises:
        ConfigurationError: no sampling process started.
    """
    factory = vector_factory(config)
    if team is None:
        team = _probe_team(config, factory)
    if config.training.trainer == "own":
        return ArrayAlgorithm(config, factory, learner_of(config)(config, team))
    # An upward import, exempted in the layers contract: camac_dra.rllib is also used without runs.
    from camac_dra.rllib.runs import RLlibTraining

    return RLlibTraining(config, team)


def _probe_team(config: Config, factory: EnvironmentFactory) -> Team:
    """Read the agents and spaces from a temporary environment."""
    with closing(factory(1, config.training.seed)) as env:
        return Team.of(env, config.training.policies)


def other_processes(config: Config) -> int:
    """Return the number of processes besides the main one; at least 1 for RLlib, which always needs Ray."""
    training = config.training
    return training.num_workers + (training.num_learners or 1) * (training.trainer == "rllib")
