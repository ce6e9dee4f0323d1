"""Variants of RLlib's PPO, APPO and IMPALA whose env runners and learners work on arrays.

RLlib normally stores an episode as one list per agent, and its connectors loop over those lists. In these
variants, a single connector in each learner converts `ArrayEpisodes` into the train batch. The rest of RLlib
is unchanged.

Axes: T steps, B environments, N agents, n agents of a module, D finished episodes.
"""

from collections.abc import Callable, Iterator, Mapping
from types import MappingProxyType
from typing import Any, ClassVar, Self

import numpy as np
import torch
from ray.rllib.algorithms.algorithm_config import AlgorithmConfig
from ray.rllib.algorithms.appo import APPO, APPOConfig
from ray.rllib.algorithms.impala import IMPALA, IMPALAConfig
from ray.rllib.algorithms.ppo import PPO, PPOConfig
from ray.rllib.connectors.connector_v2 import ConnectorV2
from ray.rllib.connectors.learner import LearnerConnectorPipeline
from ray.rllib.core.columns import Columns
from ray.rllib.env import INPUT_ENV_SINGLE_SPACES
from ray.rllib.evaluation.postprocessing import Postprocessing

from camac_dra.cluster.ray_settings import ensure_ray
from camac_dra.rllib.critics import Inputs, critic_inputs
from camac_dra.rllib.env_runner import ArrayEnvRunner
from camac_dra.rllib.episodes import ACTIVE, DISCOUNTS, MASK, TEAM, TRUNCATED, ArrayEpisodes
from camac_dra.rllib.failures import raise_reported_errors
from camac_dra.rllib.internals import LazyLogFolder, lock_metrics
from camac_dra.rllib.learners import with_synchronization
from camac_dra.rllib.module_parts import NUM_AGENTS
from camac_dra.rllib.modules import is_centralized, is_fully_connected, is_recurrent
from camac_dra.rllib.refusals import RECURRENT_UNSUPPORTED, unsupported_settings
from camac_dra.rllib.sampling_learners import SamplesInLearners, learners_sample
from camac_dra.rllib.third_party import is_vectorized, script_problem, settle_sides
from camac_dra.training.algorithms.learner import as_tensor
from camac_dra.training.algorithms.ppo import generalized_advantages
from camac_dra.utils.errors import CapabilityError, ConfigurationError, TrainingDivergedError
from camac_dra.utils.imports import portable_path

# Fill values for the row after an episode's last step. V-trace does not mask that row's TD error and would
# propagate it backwards, so a huge behaviour log-probability sets its importance weight to 0.
_FILL_VALUES = {MASK: True, Columns.ACTION_LOGP: 50.0}
VALUE_BATCH_SIZE = 2048  # rows per value pass: keeps activations in the cache and bounds memory use


class _Arrays(AlgorithmConfig):
    """Mixin that makes an RLlib configuration pass arrays from env runners to learners."""

    algorithm: ClassVar[type]  # must have this class as its default configuration, which Tune starts from
    topology_settings: Mapping[str, Any] = MappingProxyType({})  # a stored configuration may have none
    claim_settings: Mapping[str, Any] = MappingProxyType({})

    def __init__(self, algo_class: Any = None) -> None:
        super().__init__(algo_class or self.algorithm)
        self.env_runner_cls = ArrayEnvRunner
        self.add_default_connectors_to_learner_pipeline = False
        self.disable_env_checking = True  # the check expects a dict-based environment
        self.topology_settings = {}
        self.claim_settings = {}

    def topology(
        self,
        topology: str | Callable[..., Any],
        *,
        topology_options: dict[str, Any] | None = None,
        max_neighbors: int | None = None,
        message_loss: float = 0.0,
        message_delay: float = 0.0,
        competitive: bool | None = None,
    ) -> Self:
        """Let the agents of your own ``MultiAgentEnv`` hear their neighbours.

        The arguments are the ``environment`` settings of those names. ``topology`` may also be a function
        ``(env, agent)`` that returns the ids of the agent's neighbours.

        Raises:
            ConfigurationError: a setting is invalid.
        """
        settings = {
            "topology": portable_path(topology) if callable(topology) else topology,
            "topology_options": topology_options or {},
            "max_neighbors": max_neighbors,
            "message_loss": message_loss,
            "message_delay": message_delay,
            "competitive": competitive,
        }
        script_problem(settings)
        self.topology_settings = settings
        return self

    def claims(
        self,
        claims: str | Callable[..., Any],
        *,
        yield_action: Any = None,
        resource_limits: dict[str, float] | None = None,
        weights: list[float] | dict[str, float] | None = None,
    ) -> Self:
        """Settle the conflicts between the actions in your own environment.

        The arguments are the ``environment`` settings of those names. ``claims`` may also be the function
        ``(env, agent, action)`` itself. The callback `ConflictResolution` sets the resolver.

        Raises:
            ConfigurationError: a setting is invalid.
        """
        settings = {
            "claims": portable_path(claims) if callable(claims) else claims,
            "yield_action": yield_action,
            "resource_limits": resource_limits or None,
            "weights": weights,
        }
        script_problem(settings)
        self.claim_settings = settings
        return self

    def multi_agent(self, **settings: Any) -> Self:
        """Set RLlib's options. A set of policies is sorted, so that a seed repeats in another process."""
        if isinstance(settings.get("policies"), set):
            settings["policies"] = sorted(settings["policies"])
        return super().multi_agent(**settings)

    def build_learner_connector(self, *spaces: Any, **kwargs: Any) -> LearnerConnectorPipeline:
        """Return the pipeline that converts `ArrayEpisodes` into train batches."""
        return LearnerConnectorPipeline(connectors=[self._to_batch()])

    def _to_batch(self) -> ConnectorV2:
        return ArraysToSequences(self.gamma)

    @property
    def learner_class(self) -> Any:
        """Return the configured learner class, extended so that parallel learners stay synchronised."""
        return with_synchronization(super().learner_class)

    @property
    def model_config(self) -> dict[str, Any]:
        """Return RLlib's model settings, and whether a two-dimensional observation lists entities."""
        rows = (
            is_vectorized(self.env) or bool(self.topology_settings) or getattr(self.env, "shows_rows", False)
        )
        return {"shows_rows": rows, **super().model_config}

    def get_multi_rl_module_spec(self, *, spaces: Any = None, **kwargs: Any) -> Any:
        """Return the modules' specs, with the number of agents that a centralised critic reads."""
        spec = super().get_multi_rl_module_spec(spaces=spaces, **kwargs)
        if INPUT_ENV_SINGLE_SPACES in (spaces or {}):
            for part in filter(is_centralized, spec.rl_module_specs.values()):
                part.model_config[NUM_AGENTS] = len(spaces[INPUT_ENV_SINGLE_SPACES][0])
        return spec

    def validate(self) -> None:
        """Reject settings that would have no effect or would leave a learner without data.

        Raises:
            ConfigurationError: a setting is incompatible with the array env runner.
        """
        for problem in self._unsupported_settings():  # first: RLlib's advice on these would be in vain
            raise ConfigurationError(problem)
        super().validate()
        for problem in self._sharding_errors():
            raise ConfigurationError(problem)
        if is_recurrent(self.rl_module_spec):  # checked here because RLlib hides remote env runner errors
            raise CapabilityError(RECURRENT_UNSUPPORTED)

    def _unsupported_settings(self) -> Iterator[str]:
        yield from unsupported_settings(self)
        if self.topology_settings and is_vectorized(self.env):
            yield "topology: is for your own MultiAgentEnv. For a built-in problem, set it in env_config"
        if self.claim_settings and is_vectorized(self.env):
            yield "claims: is for your own environment. A built-in problem's actions are requests already"
        if self.topology_settings and is_fully_connected(self.rl_module_spec):
            yield "topology: needs network_spec with the type attention, gnn, communication or your own class"
        runner = self.env_runner_cls
        if not (isinstance(runner, type) and issubclass(runner, ArrayEnvRunner)):
            yield f"env_runner_cls: {type(self).__name__} needs a subclass of ArrayEnvRunner, got {runner!r}"

    def _sharding_errors(self) -> Iterator[str]:
        """Yield an error message if the samples cannot be divided so that every learner receives some.

        Samples are divided in whole blocks. In PPO, a block is all the samples of one environment. In APPO
        and IMPALA, it is one rollout fragment.
        """
        learners = 0 if self.in_evaluation else self.num_learners
        num_envs = self.num_envs_per_env_runner * max(1, self.num_env_runners)
        if learners > num_envs and not learners_sample(self):
            yield (
                f"num_learners: must be at most the number of environments, {num_envs} (num_env_runners * "
                f"num_envs_per_env_runner), got {learners}"
            )
        elif learners > 1 and isinstance(self, PPOConfig):
            if self.minibatch_size is None:
                yield f"minibatch_size: cannot be None with {learners} learners. Set it to a number"
        elif learners > 1 and not self.num_aggregator_actors_per_learner:
            fragment = self.num_envs_per_env_runner * self.get_rollout_fragment_length()
            if self.total_train_batch_size <= (learners - 1) * fragment:
                yield (
                    f"train_batch_size_per_learner: must be at least {fragment} (num_envs_per_env_runner * "
                    f"rollout_fragment_length) with {learners} learners, "
                    f"got {self.train_batch_size_per_learner}"
                )


class _StopsOnErrors(LazyLogFolder):
    """An algorithm that re-raises a remote env runner's error, rather than restarting the runner."""

    def setup(self, config: AlgorithmConfig) -> None:
        ensure_ray()  # RLlib would start one that listens on the network
        settle_sides(self.config)  # once, for all env runners
        super().setup(config)
        lock_metrics(self)
        raise_reported_errors(algorithm=self)
        try:
            self._check_runners(lambda runner: runner.check())
        except CapabilityError:
            self.cleanup()
            raise

    def add_module(self, module_id: str, module_spec: Any, **kwargs: Any) -> Any:
        """Add a policy as RLlib does, or raise `CapabilityError` and change nothing."""
        if kwargs.get("add_to_env_runners", True):
            self._check_runners(lambda runner: runner.check({module_id: module_spec.build()}))
        return super().add_module(module_id, module_spec, **kwargs)

    def _check_runners(self, check: Callable[[ArrayEnvRunner], None]) -> None:
        for group in filter(None, (self.env_runner_group, self.eval_env_runner_group)):
            if issubclass(group.env_runner_cls, ArrayEnvRunner):
                group.foreach_env_runner(check, remote_worker_ids=group.healthy_env_runner_ids()[:1])


class ArrayPPO(_StopsOnErrors, SamplesInLearners, PPO):
    """The algorithm built by `PPOArrays`."""

    @classmethod
    def get_default_config(cls) -> AlgorithmConfig:
        """Return `PPOArrays`."""
        return PPOArrays()


class PPOArrays(_Arrays, PPOConfig):
    """Configuration for a variant of RLlib's PPO that stores its samples in arrays.

    Batch sizes count agent steps: one environment step with three active agents counts as 3.
    ``vf_clip_param`` defaults to infinity, since a critic learns nothing from the errors that it clips.
    """

    algorithm = ArrayPPO

    def __init__(self, algo_class: Any = None) -> None:
        super().__init__(algo_class)
        self.count_steps_by = "agent_steps"  # the same unit as minibatch_size
        self.vf_clip_param = float("inf")

    def _to_batch(self) -> ConnectorV2:
        return ArraysToBatch(self.gamma, self.lambda_)


class ArrayAPPO(_StopsOnErrors, APPO):
    """The algorithm built by `APPOArrays`."""

    @classmethod
    def get_default_config(cls) -> AlgorithmConfig:
        """Return `APPOArrays`."""
        return APPOArrays()


class APPOArrays(_Arrays, APPOConfig):
    """Configuration for a variant of RLlib's APPO that stores its samples in arrays.

    Learning runs concurrently with sampling.
    """

    algorithm = ArrayAPPO


class ArrayIMPALA(_StopsOnErrors, IMPALA):
    """The algorithm built by `IMPALAArrays`."""

    @classmethod
    def get_default_config(cls) -> AlgorithmConfig:
        """Return `IMPALAArrays`."""
        return IMPALAArrays()


class IMPALAArrays(_Arrays, IMPALAConfig):
    """Configuration for a variant of RLlib's IMPALA that stores its samples in arrays.

    Learning runs concurrently with sampling.
    """

    algorithm = ArrayIMPALA


def standardize(advantages: torch.Tensor, policy: str) -> None:
    """Scale a policy's advantages in place to mean 0 and variance 1, or raise `TrainingDivergedError`."""
    if not advantages.isfinite().all():
        raise TrainingDivergedError(
            f"policy {policy!r}: advantages must be finite, got NaN or infinity. Check the rewards, "
            "observations and value estimates"
        )
    advantages -= advantages.mean()
    advantages /= advantages.std(correction=0).clamp(min=1e-4)


def _samples_of(module: str, episodes: list[ArrayEpisodes]) -> list[ArrayEpisodes]:
    """Return the samples in which a module acted, or else any one: `InStep` needs rows for every module."""
    return [each for each in episodes if each.agent_episodes.get(module)] or [max(episodes, key=len)]


def _common_keys(parts: list[dict[str, Any]]) -> list[str]:
    """Return the columns of all parts. The others hold outputs of other modules."""
    return [key for key in parts[0] if all(key in part for part in parts)]


def _other_columns(episodes: ArrayEpisodes, agents: Any) -> dict[str, np.ndarray]:
    """Return the columns (T, B, n, ...) of some agents that go into a train batch as they are."""
    left_out = (ACTIVE, Columns.OBS, TEAM, DISCOUNTS, TRUNCATED)
    return {name: column[:, :, agents] for name, column in episodes.columns.items() if name not in left_out}


def _optional_column(episodes: ArrayEpisodes, name: str, agents: Any, default: Any) -> Any:
    return episodes.columns[name][:, :, agents] if name in episodes.columns else default


class ArraysToBatch(ConnectorV2):
    """Connector that builds PPO's train batch, computing advantages with the learner's networks."""

    def __init__(self, gamma: float, lambda_: float) -> None:
        super().__init__()
        self._gamma = gamma
        self._lambda = lambda_

    def __call__(
        self, *, rl_module: Any, batch: dict[str, Any], episodes: list[ArrayEpisodes], **kwargs: Any
    ) -> dict[str, Any]:
        """Return the train batch of each RLModule, keeping only the rows of active agents.

        If a module has no active agent, all of its rows are kept, but they are masked out of the loss.
        """
        for name in rl_module.keys():  # noqa: SIM118 (not a dict)
            parts = [self._columns(rl_module, each, name) for each in _samples_of(name, episodes)]
            columns = {key: torch.cat([part[key] for part in parts]) for key in _common_keys(parts)}
            present = columns.pop(Columns.LOSS_MASK)  # (rows,)
            if not present.any():
                batch[name] = columns | {Columns.LOSS_MASK: present}
                continue
            if not present.all():
                columns = {key: column[present] for key, column in columns.items()}
            batch[name] = columns
            if Postprocessing.ADVANTAGES in columns:
                standardize(columns[Postprocessing.ADVANTAGES], name)
        return batch

    @torch.no_grad()
    def _columns(self, rl_module: Any, episodes: ArrayEpisodes, module_id: str) -> dict[str, torch.Tensor]:
        module = rl_module[module_id].unwrapped()
        agents, active = episodes.agents_of(module_id)
        weights = module.parameters() if isinstance(module, torch.nn.Module) else iter(())
        device = next(weights, torch.empty(0)).device
        arrays = _other_columns(episodes, agents)
        steps, finals = critic_inputs(rl_module, module_id, episodes, agents)

        def values(inputs: Inputs, axes: int) -> np.ndarray:
            batch_shape = inputs[Columns.OBS].shape[:axes]
            if not batch_shape[0]:
                return np.zeros(batch_shape, np.float32)
            rows = (as_tensor(column, device).flatten(0, axes - 1) for column in inputs.values())
            parts = zip(*(column.split(VALUE_BATCH_SIZE) for column in rows), strict=True)
            estimates = torch.cat([module.compute_values(dict(zip(inputs, p, strict=True))) for p in parts])
            return estimates.reshape(batch_shape).cpu().numpy()

        if hasattr(module, "compute_values"):  # a heuristic has no critic
            estimated = values(steps, 3)
            advantages = generalized_advantages(
                arrays[Columns.REWARDS],
                estimated,
                values(finals, 2),
                arrays[Columns.TERMINATEDS],
                episodes.done,
                active,
                gamma=_optional_column(episodes, DISCOUNTS, agents, self._gamma),
                gae_lambda=self._lambda,
                truncated=_optional_column(episodes, TRUNCATED, agents, None),
            )
            arrays[Postprocessing.ADVANTAGES] = advantages
            arrays[Postprocessing.VALUE_TARGETS] = advantages + estimated[:-1]
        arrays[Columns.LOSS_MASK] = active
        arrays |= {name: column[:-1] for name, column in steps.items()}
        return {name: as_tensor(column, device).flatten(0, 2) for name, column in arrays.items()}


class ArraysToSequences(ConnectorV2):
    """Connector that builds the V-trace train batch for APPO and IMPALA.

    Each agent's steps occupy consecutive rows of the batch. Every episode, rollout fragment or truncation of
    the agent is followed by an extra row that holds its final observation.

    RLlib's losses discount a row by ``gamma * (1 - terminated)``. For any other discount across an absence,
    ``terminated`` therefore holds the number that gives it.
    """

    def __init__(self, gamma: float = 1.0) -> None:
        super().__init__()
        self._gamma = gamma

    def __call__(
        self, *, batch: dict[str, Any], episodes: list[ArrayEpisodes], rl_module: Any = None, **kwargs: Any
    ) -> dict[str, Any]:
        """Convert the episodes into a train batch for each RLModule."""
        names = [name for each in episodes for name in each.modules]  # aggregators miss added modules
        for name in dict.fromkeys([*names, *(rl_module.keys() if rl_module is not None else ())]):
            parts = [self._columns(rl_module, each, name) for each in _samples_of(name, episodes)]
            batch[name] = {
                key: torch.from_numpy(np.concatenate([part[key] for part in parts]))
                for key in _common_keys(parts)
            }
        return batch

    def _columns(self, rl_module: Any, episodes: ArrayEpisodes, module_id: str) -> dict[str, np.ndarray]:
        agents, active = episodes.agents_of(module_id)
        ends = episodes.done.copy()  # (T, B)
        ends[-1] = True
        columns = _other_columns(episodes, agents) | {Columns.LOSS_MASK: np.ones_like(active)}
        if DISCOUNTS in episodes.columns and self._gamma:
            continuing = ~columns[Columns.TERMINATEDS] * episodes.columns[DISCOUNTS][:, :, agents]
            columns[Columns.TERMINATEDS] = (1.0 - continuing / self._gamma).astype(np.float32)
        is_last = ends[..., None] | _optional_column(episodes, TRUNCATED, agents, np.zeros_like(active))
        kept = np.stack([active, is_last], axis=-1)  # (T, B, n, 2)
        rows = kept.transpose(1, 2, 0, 3)  # (B, n, T, 2): a step and its optional extra row

        def interleave(steps: np.ndarray, following: np.ndarray) -> np.ndarray:
            pairs = np.stack([steps, following], axis=3)  # (T, B, n, 2, ...)
            return pairs.transpose(1, 2, 0, *range(3, pairs.ndim))[rows]

        flat = {
            name: interleave(column, np.full_like(column, _FILL_VALUES.get(name, 0)))
            for name, column in columns.items()
        }
        inputs, finals = critic_inputs(rl_module, module_id, episodes, agents)
        for name, column in inputs.items():
            following = column[1:].copy()
            following[episodes.done] = finals[name]
            flat[name] = interleave(column[:-1], following)
        return flat
