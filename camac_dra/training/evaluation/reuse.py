"""Reuse of a simulator's instances between validations, and between the rows of a comparison."""

from __future__ import annotations

import operator
import zlib
from collections.abc import Hashable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain

import numpy as np

from camac_dra.environment.foreign import ForeignFactory, ThirdPartyEnvironment
from camac_dra.environment.foreign.pool import InstancePool
from camac_dra.environment.foreign.processes import spare_processes
from camac_dra.environment.vector_api import StepResult
from camac_dra.training.evaluation.random_play import RandomPolicy
from camac_dra.training.global_generators import preserved_global_generators
from camac_dra.utils.config.requirements import MAX_EVALUATION_ENVS
from camac_dra.utils.errors import ConfigurationError


@dataclass(frozen=True)
class _Recording:
    """An episode of random play in the first of several environments."""

    actions: list[np.ndarray]  # (1, N, ...) for each step
    checksums: list[int]  # of the start and of each step


@dataclass
class _Scope:
    """The pool of the latest set of episodes. One pool at a time bounds the number of idle instances."""

    episodes: Hashable = None
    pool: InstancePool | None = None
    recording: _Recording | None = None  # of the pool's first instance, when it was new

    def close(self) -> None:
        if self.pool is not None:
            self.pool.close()
        self.episodes = self.pool = self.recording = None


_scopes: list[_Scope] = []  # at most one


@contextmanager
def reused_instances() -> Iterator[None]:
    """Let the evaluations in this block reuse instances and processes. The outermost block closes them."""
    if _scopes:
        yield
        return
    with spare_processes(), closing(_Scope()) as scope:
        _scopes.append(scope)
        try:
            yield
        finally:
            _scopes.pop()


def close_kept_instances() -> None:
    """Close the instances that earlier evaluations have left for reuse."""
    for scope in _scopes:
        scope.close()


@preserved_global_generators()
def _reusable_pool(scope: _Scope, factory: ForeignFactory, seed: int, isolated: bool) -> InstancePool:
    """Return the pool for these episodes, emptied for good if its first instance no longer acts like new."""
    episodes = factory.key, seed, isolated
    if scope.pool is None or scope.episodes != episodes:
        scope.close()
        capacity = MAX_EVALUATION_ENVS + 1  # the last one has supplied the spaces
        scope.episodes, scope.pool = episodes, factory.make_pool(isolated, capacity)
    first = partial(factory, 1, seed, autoreset=False, pool=scope.pool)
    if scope.pool.keeps_instances:
        scope.recording = scope.recording or _record(first())
        with suppress(ConfigurationError):  # a used instance may fail where a new one does not
            if _replays(first(), scope.recording):
                return scope.pool
        scope.pool.close()
    return scope.pool


def evaluation_environment(
    factory: ForeignFactory, num_envs: int, seed: int, *, isolated: bool
) -> ThirdPartyEnvironment:
    """Return an environment without autoreset, with the instances that last played these episodes if safe."""
    pool = _reusable_pool(_scopes[0], factory, seed, isolated) if _scopes and not factory.batched else None
    return factory(num_envs, seed, autoreset=False, isolated=isolated, pool=pool)


@preserved_global_generators()
def is_repeatable(factory: ForeignFactory, seed: int) -> bool:
    """Return whether an episode of random play beside another one can be replayed on its own."""
    create = partial(replace(factory, metrics={}), seed=seed, autoreset=False, isolated=True)
    recording = _record(create(2))
    return _replays(create(1), recording)


def _record(env: ThirdPartyEnvironment) -> _Recording:
    policy = RandomPolicy()
    with closing(env):
        recording = _Recording([], [zlib.crc32(env.reset()[0].tobytes())])
        while env.present[0].any():
            actions = policy.actions_in(env)
            recording.actions.append(actions[:1])
            recording.checksums.append(_checksum(env.step(actions)))
    return recording


def _replays(env: ThirdPartyEnvironment, recording: _Recording) -> bool:
    with closing(env):
        start = zlib.crc32(env.reset()[0].tobytes())
        steps = (_checksum(env.step(actions)) for actions in recording.actions)
        return all(map(operator.eq, chain([start], steps), recording.checksums))


def _checksum(result: StepResult) -> int:
    """Return a checksum of the first environment's results, with the metrics of a finished episode."""
    metrics = np.array([*result.episodes[0].values()] if result.done[0] else [])
    arrays = result.observations[0], result.rewards[0], result.present[0], metrics
    return zlib.crc32(b"".join(array.tobytes() for array in arrays))
