"""Observations scaled by their running mean and deviation, as in the project's own training."""

from __future__ import annotations

from collections.abc import Iterator
from functools import reduce
from typing import Any

import numpy as np
import torch
from ray.rllib.callbacks.callbacks import RLlibCallback
from ray.rllib.core.rl_module.multi_rl_module import MultiRLModule

from camac_dra.models.scaling import EntityScaler, ObservationScaler, RunningMoments
from camac_dra.rllib.episodes import ArrayEpisodes, unmasked
from camac_dra.utils.errors import CapabilityError

_NO_LIMIT = 1e9  # finite, since target networks follow it by weighted means


class _FromRaw(ObservationScaler):
    """Leaves observations as they are, unclipped, until moments are set."""

    limit: torch.Tensor

    def __init__(self, size: int) -> None:
        super().__init__(size)
        self.register_buffer("limit", torch.tensor(_NO_LIMIT))
        self.sampled = RunningMoments.empty(size)  # since they were last put together

    @property
    def scales(self) -> bool:
        """Whether moments were set."""
        return bool(self.limit < _NO_LIMIT)

    def features(self, x: torch.Tensor) -> torch.Tensor:
        """Map features (..., F) to scaled ones."""
        return (x - self.mean).mul_(self.scale).clamp_min_(-self.limit).clamp_max_(self.limit)

    def set_moments(self, moments: RunningMoments) -> None:
        """Freeze these moments until the next call."""
        super().set_moments(moments)
        self.limit.fill_(self.clip)


class _EntitiesFromRaw(_FromRaw, EntityScaler):
    """The same for rows of entities."""


def scaler_for(shape: tuple[int, ...]) -> _FromRaw:
    """Return what `ObservationScaling` sets, for inputs (F,) or rows (E, F + 1) with a mask at their end."""
    return _EntitiesFromRaw(shape[1] - 1) if len(shape) == 2 else _FromRaw(shape[0])


class ObservationScaling(RLlibCallback):
    """Scales what networks of `network_spec` see by the mean and deviation of all that was sampled so far.

    ::

        config.callbacks([partial(ConflictResolution, "max_min"), ObservationScaling])

    All policies scale alike. The scaling changes after each ``train()`` and holds still while networks learn.
    """

    def __init__(self) -> None:
        """Begin without any observation."""
        self._moments: RunningMoments | None = None

    def on_algorithm_init(self, *, algorithm: Any, **kwargs: Any) -> None:
        """Refuse networks that cannot scale what they see, with `CapabilityError`."""
        _first(algorithm.env_runner.module)

    def on_sample_end(self, *, env_runner: Any, samples: list[Any], **kwargs: Any) -> None:
        """Take down the moments of what was seen."""
        actor = _first(env_runner.module).actor
        scaler = actor.observation_scaler
        for seen in _observations(samples):
            rows = scaler.rows(torch.from_numpy(seen).reshape(-1, *actor.input_shape))
            scaler.sampled = scaler.sampled.merge(RunningMoments.of(rows))

    def on_train_result(self, *, algorithm: Any, **kwargs: Any) -> None:
        """Put the moments of all env runners together, and have all networks scale by them."""
        if self._moments is None:  # those of a training that was restored, or none
            self._moments = _first(algorithm.env_runner.module).actor.observation_scaler.moments()
        found = algorithm.env_runner_group.foreach_env_runner(_take)
        self._moments = moments = reduce(RunningMoments.merge, found, self._moments)
        if moments.count:
            algorithm.learner_group.foreach_learner(lambda learner: _set(learner.module, moments))
            algorithm.env_runner_group.foreach_env_runner(lambda runner: _set(runner.module, moments))


def _first(module: MultiRLModule) -> Any:
    """Return one of the networks, which all scale alike."""
    first = next(iter(module.values())).unwrapped()
    if not hasattr(first, "actor"):
        raise CapabilityError(
            f"callbacks: ObservationScaling needs networks of network_spec, got a {type(first).__name__}"
        )
    return first


def _take(env_runner: Any) -> RunningMoments:
    """Return what an env runner has taken down, and have it begin anew."""
    scaler = _first(env_runner.module).actor.observation_scaler
    sampled, scaler.sampled = scaler.sampled, RunningMoments.empty(len(scaler.mean))
    return sampled


def _set(module: MultiRLModule, moments: RunningMoments) -> None:
    for network in module.values():
        for part in network.unwrapped().modules():
            if isinstance(part, _FromRaw):
                part.set_moments(moments)


def _observations(samples: list[Any]) -> Iterator[np.ndarray]:
    """Yield what agents saw (rows, *shape)."""
    for episode in samples:
        if isinstance(episode, ArrayEpisodes):
            yield episode.seen()
            continue
        for single in episode.agent_episodes.values():
            yield np.asarray(unmasked(single.get_observations()), np.float32)
