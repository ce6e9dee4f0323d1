"""Observation scaling for RLlib, by running mean and standard deviation.

This project's own trainer, which does not use RLlib's algorithms, scales observations in the same way.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from functools import partial
from typing import Any

import numpy as np
import torch
from ray.rllib.algorithms.impala import IMPALAConfig
from ray.rllib.callbacks.callbacks import RLlibCallback
from ray.rllib.core.columns import Columns
from ray.rllib.core.rl_module.multi_rl_module import MultiRLModule
from ray.rllib.utils import force_list
from ray.rllib.utils.metrics import ENV_RUNNER_RESULTS, LEARNER_RESULTS, NUM_MODULE_STEPS_TRAINED

from camac_dra.models.actor import Actor
from camac_dra.models.kind_scaling import KindColumns
from camac_dra.models.observation_moments import ObservationMoments
from camac_dra.models.robust_moments import RobustMoments
from camac_dra.models.scaling import EntityScaler, ObservationScaler, RunningMoments
from camac_dra.rllib.auction_episodes import AuctionEpisodes
from camac_dra.rllib.episodes import ArrayEpisodes, without_mask
from camac_dra.rllib.failures import on_learners
from camac_dra.rllib.sampling_learners import on_env_runners
from camac_dra.utils.errors import CapabilityError, TrainingDivergedError

_MOMENTS = "observation_moments"  # key of the env runners' metrics
_NO_LIMIT = 1e9  # finite, because target networks track it by Polyak averaging


class _FromRaw(ObservationScaler):
    """Observation scaler that neither scales nor clips until `set_moments` is called."""

    limit: torch.Tensor

    def __init__(self, size: int, kinds: KindColumns | None = None) -> None:
        super().__init__(size)
        self.separate_kinds(kinds)
        self.register_buffer("limit", torch.tensor(_NO_LIMIT))
        self._sampled: ObservationMoments | TrainingDivergedError = ObservationMoments.empty(self)

    @property
    def scales(self) -> bool:
        """Whether the scaler is active, which is the case once its moments are set."""
        return bool(self.limit < _NO_LIMIT)

    def features(self, x: torch.Tensor) -> torch.Tensor:
        """Return the features (..., F), standardised and clipped."""
        return self.standardized(x).clamp_min_(-self.limit).clamp_max_(self.limit)

    def set_moments(self, moments: RunningMoments, by_kind: Sequence[RunningMoments] = ()) -> None:
        """Set the moments used to scale observations, replacing any previous moments."""
        super().set_moments(moments, by_kind)
        self.limit.fill_(self.clip)

    def record(self, observations: torch.Tensor) -> None:
        """Add a batch of observations (rows, *shape) to the statistics that `pop_moments` will return.

        This does not change the current scaling. If adding the batch fails with `TrainingDivergedError`, the
        error is stored, and `pop_moments` returns it instead of the statistics.
        """
        if isinstance(self._sampled, ObservationMoments):
            try:
                self._sampled = self._sampled.add(self, observations)
            except TrainingDivergedError as error:
                self._sampled = error  # RLlib would restart a remote env runner that raises

    def pop_moments(self) -> ObservationMoments | TrainingDivergedError:
        """Return the moments recorded since the last call, or the error that occurred while recording."""
        sampled = self._sampled
        self._sampled = ObservationMoments.empty(self)
        return sampled


class _EntitiesFromRaw(_FromRaw, EntityScaler):
    """Variant of `_FromRaw` for observations with one row per entity."""


def make_scaler(shape: tuple[int, ...], kinds: KindColumns | None) -> _FromRaw:
    """Return the scaler for observations (F,), or (E, F + 1) for E entities with a mask column."""
    return _EntitiesFromRaw(shape[1] - 1, kinds) if len(shape) == 2 else _FromRaw(shape[0], kinds)


def weights_with_scaling(actor: Actor) -> dict[str, torch.Tensor]:
    """Return the weights with which an RLlib network scales, clips and acts as a trained ``actor`` does."""
    weights = actor.inference_weights()
    if actor.observation_scaler is not None:
        weights["observation_scaler.limit"] = torch.tensor(actor.observation_scaler.clip)
    return weights


class ObservationScaling(RLlibCallback):
    """RLlib callback that standardises the observations of networks built with `network_spec`.

    ::

        config.callbacks([partial(ConflictResolution, "max_min"), ObservationScaling])

    Each policy has its own running mean and standard deviation. They cover all observations that the
    policy's agents have made so far, except outliers. The networks receive the new statistics after each
    ``train()`` call, so the scaling stays fixed during that call. A policy outside ``policies_to_train``
    keeps its scaling. One whose weights were replaced continues from the statistics in those weights.
    """

    _only_clipped = False

    def __init__(self) -> None:
        """Start with empty statistics."""
        self._moments: dict[str, ObservationMoments] = {}  # by module
        self._applied: dict[str, RunningMoments] = {}  # as the networks last reported them

    def on_algorithm_init(self, *, algorithm: Any, **kwargs: Any) -> None:
        """Raise `CapabilityError` if no network supports observation scaling."""
        if algorithm.env_runner is not None:
            _get_actors(algorithm.env_runner.module)

    def on_sample_end(self, *, env_runner: Any, samples: list[Any], **kwargs: Any) -> None:
        """Record the moments of the sampled observations."""
        actors = _get_actors(env_runner.module)
        by_module = defaultdict(list)
        for name, observations in _iter_observations(samples, actors):
            by_module[name].append(observations)
        for name, parts in by_module.items():
            stacked = torch.from_numpy(np.concatenate(parts))
            actors[name].observation_scaler.record(stacked.reshape(-1, *actors[name].input_shape))
        if _samples_during_learning(env_runner.config):
            env_runner.metrics.log_value(_MOMENTS, _pop_moments(env_runner), reduce="item_series")

    def on_train_result(self, *, algorithm: Any, result: Any = None, **kwargs: Any) -> None:
        """Merge the moments from all env runners and apply them to the networks that are being trained.

        Raises:
            TrainingDivergedError: an observation was not finite; the scaling is left unchanged.
        """
        result = result or {}
        results = result.get(LEARNER_RESULTS, {})
        updated = {name for name, metrics in results.items() if metrics.get(NUM_MODULE_STEPS_TRAINED, 0) > 0}
        trained = on_learners(algorithm, lambda learner: _trained_moments(learner, updated))[0]
        for name, current in trained.items():
            self._adopt(name, current)
        changed = set()
        groups = [algorithm.eval_env_runner_group]
        if _samples_during_learning(algorithm.config):
            reports = force_list(result.get(ENV_RUNNER_RESULTS, {}).pop(_MOMENTS, None))
        else:
            reports = on_env_runners(algorithm, _pop_moments)
            groups.append(algorithm.env_runner_group)
        for runner_moments in reports:
            for name, sampled in runner_moments.items():
                if isinstance(sampled, TrainingDivergedError):
                    raise TrainingDivergedError(f"policy {name!r}: {sampled}")
                if name in trained and sampled.pooled.count:
                    self._moments[name] = self._moments[name].merge(sampled)
                    changed.add(name)
        if changed:
            moments = {name: self._moments[name] for name in changed}
            apply = partial(_apply_moments, moments=moments, only_clipped=self._only_clipped)
            self._applied |= on_learners(algorithm, lambda learner: apply(learner.module))[0]
            for group in filter(None, groups):
                group.foreach_env_runner(lambda runner: apply(runner.module))

    def _adopt(self, name: str, current: RunningMoments) -> None:
        """Continue from a network's ``current`` moments, if they are not the ones that this callback set."""
        if not _are_equal(current, self._applied.get(name)):
            self._moments[name] = ObservationMoments(RobustMoments.from_running_moments(current))


class ClippedScaling(ObservationScaling):
    """RLlib callback that keeps the scaling of trained weights, except for features that it mostly clips."""

    _only_clipped = True

    def _adopt(self, name: str, current: RunningMoments) -> None:
        self._moments.setdefault(name, ObservationMoments(RobustMoments.empty(len(current.mean))))


def _samples_during_learning(config: Any) -> bool:
    """Return whether the env runners are APPO's or IMPALA's, which are always in the middle of a fragment.

    Nothing may wait for them, so their moments travel with their metrics, and return with their weights.
    """
    return isinstance(config, IMPALAConfig) and config.num_env_runners > 0 and not config.in_evaluation


def _trained_moments(learner: Any, updated: set[str]) -> dict[str, RunningMoments]:
    """Return the moments in the networks that a learner trains.

    If ``policies_to_train`` is a function that needs a batch, these are the ones that were just ``updated``.
    """

    def is_trained(name: str) -> bool:
        try:
            return bool(learner.should_module_be_updated(name, None))
        except AttributeError, TypeError:
            return name in updated

    actors = _get_actors(learner.module)
    return {name: actor.observation_scaler.moments() for name, actor in actors.items() if is_trained(name)}


def _are_equal(moments: RunningMoments, other: RunningMoments | None) -> bool:
    return other is not None and np.array_equal([moments.mean, moments.squares], [other.mean, other.squares])


def _get_actors(module: MultiRLModule) -> dict[str, Any]:
    """Return the actor network of each policy that was built with `network_spec`, keyed by module id.

    Other policies are skipped, as are those with convolutions, which scale pictures themselves. Raise
    `CapabilityError` if no policy was built with `network_spec`.
    """
    networks = {name: network.unwrapped() for name, network in module.items()}
    found = {name: getattr(network, "actor", None) for name, network in networks.items()}
    actors = {name: actor for name, actor in found.items() if isinstance(actor, Actor)}
    if not actors:
        first = next(iter(networks.values()))
        raise CapabilityError(
            "callbacks: ObservationScaling requires networks built with network_spec, got a "
            f"{type(first).__name__}"
        )
    return {name: actor for name, actor in actors.items() if actor.observation_scaler is not None}


def _pop_moments(env_runner: Any) -> dict[str, ObservationMoments | TrainingDivergedError]:
    """Return an env runner's observation moments by module, and reset them."""
    return {
        name: actor.observation_scaler.pop_moments() for name, actor in _get_actors(env_runner.module).items()
    }


def _apply_moments(
    module: MultiRLModule, moments: dict[str, ObservationMoments], *, only_clipped: bool
) -> dict[str, RunningMoments]:
    """Set the moments of the policies that ``module`` has, and return them as the networks store them."""
    actors = {name: actor for name, actor in _get_actors(module).items() if name in moments}
    for name in actors:
        for part in module[name].unwrapped().modules():
            if isinstance(part, _FromRaw):
                moments[name].fit(part, only_clipped=only_clipped)
    return {name: actor.observation_scaler.moments() for name, actor in actors.items()}


def _iter_observations(samples: list[Any], names: Collection[str]) -> Iterator[tuple[str, np.ndarray]]:
    """Yield the modules among ``names`` with the observations (rows, *shape) of their agents."""
    for episode in samples:
        for single in episode.agent_episodes.values():
            name = single.module_id
            if name not in names:
                continue
            if isinstance(episode, AuctionEpisodes):
                yield name, episode.columns[Columns.OBS]
            elif isinstance(episode, ArrayEpisodes):
                agents, active = episode.agents_of(name)
                yield name, episode.columns[Columns.OBS][:-1, :, agents][active]
            else:
                yield name, np.asarray(without_mask(single.get_observations()), np.float32)
