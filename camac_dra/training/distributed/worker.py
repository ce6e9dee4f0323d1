"""The Ray actor that samples from its share of the environments, and learns together with its peers."""

import logging
import time
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import ray
import torch

from camac_dra.cluster.work_time import WORK_CLOCK, WorkTime
from camac_dra.config.schema import Config
from camac_dra.models.devices import copy_to_cpu
from camac_dra.models.files import tensors_to_arrays, to_plain
from camac_dra.training.algorithms.learner import Batch, Fragment, Learner, UpdateMetrics
from camac_dra.training.algorithms.peers import Peers
from camac_dra.training.distributed.connections import Address, listening_address, open_listener
from camac_dra.training.distributed.group import ExchangeCost, Group, Membership
from camac_dra.training.distributed.sharing import has_owners, make_peers
from camac_dra.training.global_generators import seed_global_generators
from camac_dra.training.metrics import Counters
from camac_dra.training.rollout.sampling import EnvironmentFactory, EnvRunner
from camac_dra.utils.errors import PeerLostError
from camac_dra.utils.logger import LogCollector
from camac_dra.utils.time_limit import time_limit

State = dict[str, Any]  # plain data with arrays, which Ray serialises much faster than tensors
NEW_EPISODES = "new_episodes_at"  # key of the run's progress in environment steps, which seeds the episodes


@dataclass(frozen=True)
class Update:
    """The state that a worker lacks at the start of an iteration."""

    learner: State | None  # from `Learner.get_state`, possibly without the optimisers
    sampling: State | None  # from `EnvRunner.get_sampling_state`, or with the single key `NEW_EPISODES`


@dataclass(frozen=True)
class FragmentSummary:
    """The parts of a `Fragment` that the main process needs. The rows stay with the worker."""

    done: np.ndarray
    env_steps: int
    agent_steps: int
    episodes: list[dict[str, float]]
    returns: np.ndarray | None
    weights_version: int
    warnings: tuple[str, ...]
    sampling: State  # after the fragment
    log_records: list[logging.LogRecord]
    seconds: float
    work_time: WorkTime
    address: Address  # at which the worker awaits its peers, in case they form a new group


@dataclass(frozen=True)
class LearningResult:
    """The outcome of one worker's part of an update."""

    metrics: dict[str, UpdateMetrics]
    state: State | None  # of the policies that this worker reports
    checksum: int  # of the weights, to compare replicas
    log_records: list[logging.LogRecord]
    seconds: float  # after a failure, only the CPU time, which leaves out the wait for the lost peer
    failure: str | None = None  # the reason why an exchange failed, if one did
    exchanges: ExchangeCost = field(default_factory=ExchangeCost)


class Worker:
    """An env runner and a learner. The main process can restore the state of both at any iteration.

    Attributes:
        learner: this worker's copy of the learner.
        runner: its env runner.
    """

    def __init__(
        self, config: Config, factory: EnvironmentFactory, learner: Learner, worker_index: int
    ) -> None:
        self._log = LogCollector()
        self._host = listening_address(ray.util.get_node_ip_address())
        self.learner = learner
        actors = [copy_to_cpu(policy) for policy in learner.policies.values()]
        self.runner = EnvRunner(config, factory, type(learner), learner.team, actors, worker_index)
        self._membership: Membership | None = None
        self._group: Group | None = None
        self._fragments: list[Fragment] = []
        self._generator = torch.Generator()
        self._iteration = -1
        self._batches_before: dict[str, list[Batch]] = {}  # the recent batches before that iteration

    def sample(self, update: Update, counters: Counters, seconds: float) -> FragmentSummary:
        """Apply ``update``, and sample a fragment for at most ``seconds``."""
        started = time.monotonic()
        self._restore(update, counters)
        self._seed_generators()
        self._fragments = []  # frees the previous fragment's memory
        with time_limit(seconds):
            fragment = self.runner.sample()
        self._fragments = [fragment]
        self._listener = open_listener(self._host)
        return FragmentSummary(
            done=fragment.done,
            env_steps=fragment.env_steps,
            agent_steps=fragment.agent_steps,
            episodes=fragment.episodes,
            returns=fragment.returns,
            weights_version=fragment.weights_version,
            warnings=fragment.warnings,
            sampling=tensors_to_arrays(self.runner.get_sampling_state()),
            log_records=self._log.take(),
            seconds=time.monotonic() - started,
            work_time=fragment.work_time,
            address=self._listener.getsockname()[:2],
        )

    def _restore(self, update: Update, counters: Counters) -> None:
        """Return to the state in which the iteration starts, which may be the start of the previous call."""
        learner = self.learner
        if update.learner is not None:
            learner.set_state(to_plain(update.learner), counters.env_steps)
        learner.set_schedules(counters.env_steps)
        self.runner.set_weights(learner.inference_weights(), counters)
        if update.sampling is not None and NEW_EPISODES in update.sampling:
            self.runner.reset_episodes(update.sampling[NEW_EPISODES])
        elif update.sampling is not None:
            self.runner.set_sampling_state(to_plain(update.sampling))
        self._rewind_recent_batches(counters.iterations)

    def _rewind_recent_batches(self, iteration: int) -> None:
        """Drop the batches of an abandoned attempt at ``iteration``, or all of them if the run went back."""
        recent = self.learner.recent_batches
        if iteration <= self._iteration:
            for name, batches in recent.items():
                batches.clear()
                batches.extend(self._batches_before[name] if iteration == self._iteration else ())
        self._iteration = iteration
        self._batches_before = {name: list(batches) for name, batches in recent.items()}

    def _seed_generators(self) -> None:
        """Derive this worker's random streams from the learner's generator, so that they need no state."""
        shared_seed = int(torch.randint(2**62, (), generator=self.learner.generator))
        seeds = np.random.SeedSequence([shared_seed, self.runner.worker_index]).generate_state(2)
        self._generator.manual_seed(int(seeds[0]))
        seed_global_generators(int(seeds[1]))

    def learn(
        self, membership: Membership, optimizers: State, env_steps: int | None, seconds: float
    ) -> LearningResult:
        """Train on the last fragment together with the other members.

        Args:
            membership: the workers that have sampled in this iteration.
            optimizers: the optimiser states of the policies whose owner this worker becomes, by name.
            env_steps: the run's progress, including this iteration. If None, the fragment is only stored
                with `Learner.remember`.
            seconds: the time limit.
        """
        started = time.monotonic()
        cpu_started = time.process_time()
        learner = self.learner
        for name, optimizer_state in optimizers.items():
            learner.optimizers[name].load_state_dict(optimizer_state)
        learner.set_schedules(learner.env_steps)  # an optimiser's state includes its learning rate
        metrics = {}
        try:
            with time_limit(seconds), self._joined(membership) as group, self._own_generator():
                if env_steps is None:
                    learner.remember(*self._fragments)
                else:
                    metrics = learner.learn(self._fragments, env_steps)
                    learner.check_weights_finite()
        except PeerLostError as error:
            return LearningResult({}, None, 0, [], time.process_time() - cpu_started, str(error))
        owned = [name for name in learner.policies if learner.peers.owns(name)]
        reports = has_owners(learner) or self.runner.worker_index == membership.workers[0]
        state = tensors_to_arrays(learner.get_state(owned)) if reports else None
        checksum = 0 if has_owners(learner) else weights_checksum(learner)
        elapsed = time.monotonic() - started
        exchanges = group.take_cost()
        WORK_CLOCK.add(elapsed - exchanges.seconds)
        return LearningResult(metrics, state, checksum, self._log.take(), elapsed, exchanges=exchanges)

    @contextmanager
    def _joined(self, membership: Membership) -> Iterator[Group]:
        """Run the block as a member of a group. After any error, leave it, so that no peer waits in vain."""
        try:
            if self._group is None or membership != self._membership:
                self._leave()
                with self._listener:
                    self._group = Group(membership, self.runner.worker_index, self._listener)
                self._membership = membership
                self.learner.peers = make_peers(self.learner, self._group)
                for name, batches in self.learner.recent_batches.items():
                    if not self.learner.peers.owns(name):
                        batches.clear()
            self._listener.close()  # unused, if the group has stayed the same
            yield self._group
        except BaseException:
            self._leave()
            raise

    def _leave(self) -> None:
        if self._group is not None:
            self._group.close()
        self._group = None
        self._membership = None
        self.learner.peers = Peers()

    @contextmanager
    def _own_generator(self) -> Iterator[None]:
        """Let a learner that has its own rows draw its own random numbers, and keep the shared generator."""
        shared = self.learner.generator
        if self.learner.sharing == "experience":
            self.learner.generator = self._generator
        try:
            yield
        finally:
            self.learner.generator = shared

    def stop(self) -> None:
        """Close the connections and the environment."""
        self._leave()
        self.runner.stop()


def weights_checksum(learner: Learner) -> int:
    """Return a checksum of all of a learner's parameters and buffers."""
    checksum = 0
    for policy in learner.policies.values():
        for tensor in (*policy.parameters(), *policy.buffers()):
            checksum = zlib.crc32(tensor.detach().reshape(-1).view(torch.uint8).numpy(), checksum)
    return checksum
