"""Reuse of a simulator's instances between validations, and between the rows of a comparison."""

from __future__ import annotations

import operator
import zlib
from collections.abc import Hashable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field

import numpy as np

from camac_dra.environment.foreign import ForeignFactory, ThirdPartyEnvironment
from camac_dra.environment.foreign.pool import InstancePool
from camac_dra.environment.foreign.processes import spare_processes
from camac_dra.training.evaluation.random_play import RandomPolicy
from camac_dra.training.global_generators import preserved_global_generators
from camac_dra.utils.config.requirements import MAX_EVALUATION_ENVS

_PROBE_SEED = 0


@dataclass(frozen=True)
class Repeatability:
    """Where an episode of random play was replayed exactly.

    Attributes:
        in_new_instance: in a new instance, alone instead of beside another one.
        in_used_instance: also in the instance that had played it, after another one was closed.
    """

    in_new_instance: bool
    in_used_instance: bool


@dataclass
class _Scope:
    """The pool of the latest set of episodes. One pool at a time bounds the number of idle instances."""

    probes: dict[Hashable, Repeatability] = field(default_factory=dict)
    episodes: Hashable = None
    pool: InstancePool | None = None

    def close(self) -> None:
        if self.pool is not None:
            self.pool.close()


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


def evaluation_environment(
    factory: ForeignFactory, num_envs: int, seed: int, *, isolated: bool
) -> ThirdPartyEnvironment:
    """Return an environment without autoreset, with the instances that last played these episodes if safe."""
    if not _scopes or factory.batched:
        return factory(num_envs, seed, autoreset=False, isolated=isolated)
    scope = _scopes[0]
    episodes = factory.key, seed, isolated
    if scope.episodes != episodes:
        scope.close()
        capacity = MAX_EVALUATION_ENVS + 1  # the last one has supplied the spaces
        reusable = repeatability(factory).in_used_instance
        scope.episodes, scope.pool = episodes, factory.make_pool(isolated, capacity if reusable else 0)
    return factory(num_envs, seed, autoreset=False, pool=scope.pool)


def repeatability(factory: ForeignFactory) -> Repeatability:
    """Probe an environment with four episodes, at most once in a `reused_instances` block."""
    probes = _scopes[0].probes if _scopes else {}
    if factory.key not in probes:
        probes[factory.key] = _probe(factory)
    return probes[factory.key]


@preserved_global_generators()
def _probe(factory: ForeignFactory) -> Repeatability:
    policy = RandomPolicy()
    actions: list[np.ndarray] = []

    def replays(pool: InstancePool | None = None) -> bool:
        with closing(factory(1, _PROBE_SEED, autoreset=False, isolated=True, pool=pool)) as env:
            start = _checksum(env.reset())
            results = (env.step(batch[:1]) for batch in actions)
            replayed = (_checksum(result.observations, result.rewards, result.present) for result in results)
            return start == checksums[0] and all(map(operator.eq, replayed, checksums[1:]))

    with closing(factory.make_pool(True, 3)) as pool:
        with closing(factory(2, _PROBE_SEED, autoreset=False, pool=pool)) as env:
            checksums = [_checksum(env.reset())]
            while env.present[0].any():
                actions.append(policy.actions_in(env))
                result = env.step(actions[-1])
                checksums.append(_checksum(result.observations, result.rewards, result.present))
        in_new_instance = replays()
        return Repeatability(in_new_instance, in_new_instance and replays(pool) and pool.keeps_instances)


def _checksum(*batches: np.ndarray) -> int:
    """Return a checksum of the first environment's entries in arrays (B, ...)."""
    return zlib.crc32(b"".join(batch[0].tobytes() for batch in batches))
