"""Observation scaling for RLlib, by running mean and standard deviation.

This project's own trainer, which does not use RLlib's algorithms, scales observations in the same way.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import numpy as np
import torch
from ray.rllib.callbacks.callbacks import RLlibCallback
from ray.rllib.core.columns import Columns
from ray.rllib.core.rl_module.multi_rl_module import MultiRLModule

from camac_dra.models.actor import Actor
from camac_dra.models.robust_moments import RobustMoments
from camac_dra.models.scaling import EntityScaler, ObservationScaler, RunningMoments
from camac_dra.rllib.auction_episodes import AuctionEpisodes
from camac_dra.rllib.episodes import ACTIVE, ArrayEpisodes, agents_by_module, without_mask
from camac_dra.utils.errors import CapabilityError, TrainingDivergedError

_NO_LIMIT = 1e9  # finite, because target networks track it by Polyak averaging


class _FromRaw(ObservationScaler):
    """Observation scaler that starts out inactive.

    Until `set_moments` provides a mean and a variance, observations are neither scaled nor clipped.
    """

    limit: torch.Tensor

    def __init__(self, size: int) -> None:
        super().__init__(size)
        self.register_buffer("limit", torch.tensor(_NO_LIMIT))
        self._sampled: RobustMoments | TrainingDivergedError = RobustMoments.empty(size)

    @property
    def scales(self) -> bool:
        """Whether the scaler is active, which is the case once its moments are set."""
        return bool(self.limit < _NO_LIMIT)

    def features(self, x: torch.Tensor) -> torch.Tensor:
        """Return the features (..., F), standardised and clipped."""
        return (x - self.mean).mul_(self.scale).clamp_min_(-self.limit).clamp_max_(self.limit)

    def set_moments(self, moments: RunningMoments) -> None:
        """Set the moments used to scale observations, replacing any previous moments."""
        super().set_moments(moments)
        self.limit.fill_(self.clip)

    def record(self, observations: torch.Tensor) -> None:
        """Add a batch of observations (rows, *shape) to the statistics that `pop_moments` will return.

        This does not change the current scaling. If adding the batch fails with `TrainingDivergedError`, the
        error is stored, and `pop_moments` returns it instead of the statistics.
        """
        if isinstance(self._sampled, RobustMoments):
            try:
                self._sampled = self._sampled.add(self.rows(observations))
            except TrainingDivergedError as error:
                self._sampled = error  # RLlib would restart a remote env runner that raises

    def pop_moments(self) -> RobustMoments | TrainingDivergedError:
        """Return the moments recorded since the last call, or the error that occurred while recording."""
        sampled = self._sampled
        self._sampled = RobustMoments.empty(len(self.mean))
        return sampled


class _EntitiesFromRaw(_FromRaw, EntityScaler):
    """Variant of `_FromRaw` for observations with one row per entity."""


def make_scaler(shape: tuple[int, ...]) -> _FromRaw:
    """Return the scaler that `ObservationScaling` uses for observations of the given shape.

    The shape is (F,) for F features. It is (E, F + 1) for E entities, each with F features and a mask value.
    """
    return _EntitiesFromRaw(shape[1] - 1) if len(shape) == 2 else _FromRaw(shape[0])


class ObservationScaling(RLlibCallback):
    """RLlib callback that standardises the observations of networks built with `network_spec`.

    ::

        config.callbacks([partial(ConflictResolution, "max_min"), ObservationScaling])

    Each policy has its own running mean and standard deviation. They cover all observations that the
    policy's agents have made so far, except outliers. The networks receive the new statistics after each
    ``train()`` call, so the scaling stays fixed during that call.
    """

    def __init__(self) -> None:
        """Start with empty statistics."""
        self._moments: dict[str, RobustMoments] = {}  # by module

    def on_algorithm_init(self, *, algorithm: Any, **kwargs: Any) -> None:
        """Raise `CapabilityError` if no network supports observation scaling."""
        _get_actors(algorithm.env_runner.module)

    def on_sample_end(self, *, env_runner: Any, samples: list[Any], **kwargs: Any) -> None:
        """Record the moments of the sampled observations."""
        by_module = defaultdict(list)
        for name, observations in _iter_observations(samples):
            by_module[name].append(observations)
        for name, actor in _get_actors(env_runner.module).items():
            if name in by_module:
                stacked = torch.from_numpy(np.concatenate(by_module[name]))
                actor.observation_scaler.record(stacked.reshape(-1, *actor.input_shape))

    def on_train_result(self, *, algorithm: Any, **kwargs: Any) -> None:
        """Merge the moments from all env runners and apply them to all networks.

        Raises:
            TrainingDivergedError: an observation was not finite; the scaling is left unchanged.
        """
        for name, actor in _get_actors(algorithm.env_runner.module).items():
            if name not in self._moments:  # continue from restored moments, if any
                self._moments[name] = RobustMoments.from_running_moments(actor.observation_scaler.moments())
        for runner_moments in algorithm.env_runner_group.foreach_env_runner(_pop_moments):
            for name, sampled in runner_moments.items():
                if isinstance(sampled, TrainingDivergedError):
                    raise TrainingDivergedError(f"policy {name!r}: {sampled}")
                self._moments[name] = self._moments[name].merge(sampled)
        if any(statistics.count for statistics in self._moments.values()):
            moments = {name: statistics.without_outliers() for name, statistics in self._moments.items()}
            algorithm.learner_group.foreach_learner(lambda learner: _apply_moments(learner.module, moments))
            algorithm.env_runner_group.foreach_env_runner(
                lambda runner: _apply_moments(runner.module, moments)
            )


def _get_actors(module: MultiRLModule) -> dict[str, Any]:
    """Return the actor network of each policy that was built with `network_spec`, keyed by module id.

    Other policies are skipped. Raise `CapabilityError` if no policy was built with `network_spec`.
    """
    networks = {name: network.unwrapped() for name, network in module.items()}
    actors = {name: network.actor for name, network in networks.items() if _has_scaler(network)}
    if not actors:
        first = next(iter(networks.values()))
        raise CapabilityError(
            "callbacks: ObservationScaling requires networks built with network_spec, got a "
            f"{type(first).__name__}"
        )
    return actors


def _has_scaler(network: Any) -> bool:
    return isinstance(getattr(network, "actor", None), Actor)


def _pop_moments(env_runner: Any) -> dict[str, RobustMoments | TrainingDivergedError]:
    """Return an env runner's observation moments by module, and reset them."""
    return {
        name: actor.observation_scaler.pop_moments() for name, actor in _get_actors(env_runner.module).items()
    }


def _apply_moments(module: MultiRLModule, moments: dict[str, RunningMoments]) -> None:
    for name, network in module.items():
        for part in network.unwrapped().modules():
            if isinstance(part, _FromRaw):
                part.set_moments(moments[name])


def _iter_observations(samples: list[Any]) -> Iterator[tuple[str, np.ndarray]]:
    """Yield each module id with the observations (rows, *shape) of its agents."""
    for episode in samples:
        if isinstance(episode, AuctionEpisodes):
            yield episode.module, episode.columns[Columns.OBS]
        elif isinstance(episode, ArrayEpisodes):
            observations = episode.columns[Columns.OBS][:-1]  # (T, B, N, *shape)
            for name, agents in agents_by_module(episode.modules):
                yield name, observations[:, :, agents][episode.columns[ACTIVE][:, :, agents]]
        else:
            for single in episode.agent_episodes.values():
                yield single.module_id, np.asarray(without_mask(single.get_observations()), np.float32)
