"""The base class of all learning algorithms, which use plain torch to train on fragments of experience.

An algorithm is a `Learner` that builds a policy's networks (`make_policy`) and learns from fragments
(`learn`). If it minimises a loss over minibatches, it also defines `loss` and calls `update`. Built-in
algorithms have a row in ``config/schema/algorithms.py``, and ``model.type`` names any other by its dotted
path. The fragments come from ``training/rollout/``.
"""

import warnings
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from functools import reduce
from pkgutil import resolve_name
from typing import Any, ClassVar, Literal

import numpy as np
import torch
from torch import nn

from camac_dra.cluster.work_time import WorkTime
from camac_dra.config.config_loader import import_callable
from camac_dra.config.requirements import sampled
from camac_dra.config.schema import Config
from camac_dra.config.schema.algorithms import ALGORITHM_SPECS, bidding_spec, spec_for
from camac_dra.models.actor import Actor
from camac_dra.models.base import find_model_class
from camac_dra.models.devices import move_to
from camac_dra.models.files import tensors_to_arrays, to_plain
from camac_dra.models.observation_moments import ObservationMoments
from camac_dra.models.robust_moments import RobustMoments
from camac_dra.models.scaling import ObservationScaler, ReturnScaler, RunningMoments
from camac_dra.models.seeds import policy_generators
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.optimization import LearningScheduler, Optimizer
from camac_dra.training.algorithms.peers import Columns, Peers
from camac_dra.utils.errors import ConfigurationError, TrainingDivergedError
from camac_dra.utils.machine import gpu_problem

Batch = dict[str, torch.Tensor]  # columns (rows, ...)
UpdateMetrics = dict[str, Any]  # numbers or scalar tensors, by name

RETURN_WINDOW = 20  # iterations of returns that the return scaler averages over
TINY_REWARD = 0.1  # smaller rewards would be drowned out by the outputs of an untrained critic
FINAL_RATE_FRACTION = 0.01  # fraction of the initial learning rate at which exponential decay ends


@dataclass(slots=True)
class Fragment:
    """A rollout of T steps in B environments with N agents, including the data needed for bootstrapping.

    ``actions``, ``log_probs``, ``rewards``, ``terminated`` and ``active`` start with the axes (T, B, N), and
    only rows that are ``active`` are samples. ``observations`` and ``masks`` (of valid actions) start with
    (T + 1, B, N). Where ``done`` (T, B) is set, the next observation belongs to a new episode, and the last
    one of the old episode is in ``final_observations``. Both hold only `Learner.stored_features`.

    In a third-party environment, an agent's rows may come from earlier fragments; see `RewardCredit`. The
    first ``held_steps`` of the T steps hold only such rows.
    """

    observations: np.ndarray  # (T + 1, B, N, *shape) float32 or uint8; the last row follows the last step
    actions: np.ndarray  # (T, B, N, *action_shape) int64 or float32, before scaling to the bounds
    log_probs: np.ndarray  # (T, B, N) float32, or (T, B, N, C) with factored credit
    rewards: np.ndarray  # same shape as log_probs
    terminated: np.ndarray  # (T, B, N) bool
    active: np.ndarray  # (T, B, N) bool, whether the row is used for training
    done: np.ndarray  # (T, B) bool, whether the environment was reset after the step
    final_observations: np.ndarray  # (D, N, *shape) of the D finished episodes, ordered by (t, env)
    episodes: list[dict[str, float]]  # metrics of the finished episodes
    masks: np.ndarray | None = None  # (T + 1, B, N, O) bool, the valid actions; None if all are valid
    final_masks: np.ndarray | None = None  # (D, N, O) bool, action masks of the final observations
    memory: np.ndarray | None = None  # (B, N, M) hidden state before the first step, if recurrent
    seen: tuple[Any, ...] = ()  # (T,) the results of `Learner.watch`; None in the ``held_steps``
    returns: np.ndarray | None = None  # (D, N) per-agent returns of the finished episodes
    worker_index: int = 0
    weights_version: int = 0  # number of updates applied to the sampling weights
    seconds: float = 0.0  # sampling time
    # (T, B, N) bool, whether the hidden state was reset after the step
    hidden_resets: np.ndarray | None = None
    present: np.ndarray | None = None  # (B, N) bool, the agents that act after the last step
    global_states: np.ndarray | None = None  # (T + 1, B, S), if `Learner.uses_global_state` and there is one
    final_global_states: np.ndarray | None = None  # (D, S)
    discounts: np.ndarray | None = None  # (T, B, N) until the agent's next action; None if all are gamma
    # (held_steps + 2, B, N, N, *shape) all agents' observations at the time of each agent's rows in the
    # `moved_steps`. Set for a centralised critic if an agent was absent, so that rows may have moved.
    team_observations: np.ndarray | None = None
    warnings: tuple[str, ...] = ()  # about the environment, for the main process to log
    work_time: WorkTime = field(default_factory=WorkTime)  # of a worker, since its previous fragment
    # (T, B, N) bool, whether the next observation is the last of an agent that was truncated before its
    # episode ended. The agent's latest action bootstraps from it. None if there is no such agent.
    truncated: np.ndarray | None = None
    held_steps: int = 0

    @property
    def env_steps(self) -> int:
        """The number of environment steps that were played."""
        return int(self.done[self.held_steps :].size)

    @property
    def agent_steps(self) -> int:
        """The number of steps taken by active agents, summed over agents and environments."""
        return int(np.count_nonzero(self.active))

    def observed_by(self, agents: slice | np.ndarray) -> np.ndarray:
        """Return the observations (rows, *shape) of ``agents``, omitting the steps of inactive agents."""
        observations = self.observations[:-1, :, agents]
        active = self.active[:, :, agents]
        return observations.reshape(-1, *observations.shape[3:]) if active.all() else observations[active]


def moved_steps(held_steps: int) -> list[int]:
    """Return the steps that may hold rows of other steps: the held ones, the first played, and the last."""
    return [*range(held_steps + 1), -1]


class Learner[PolicyT: Actor](ABC):
    """Trains policies on fragments of experience, with one optimiser per policy.

    A non-finite loss or gradient raises ``TrainingDivergedError`` before the optimiser step.

    Attributes:
        config: the full configuration, as `configure` returns it.
        team: the agents, their spaces, and the mapping from agents to policies.
        policies: the networks, by policy name.
        generator: the random generator for minibatch order and for any sampling inside a loss.
        peers: the other workers that learn together with this one, if any.
        recent_batches: the training data of the last ``reused_iterations`` iterations, by policy.
    """

    # How workers divide learning: "experience" (each learns from some of the rows), "scores" (each computes
    # the whole update from shared statistics), or None (they only sample, and the main process learns).
    sharing: ClassVar[Literal["experience", "scores"] | None] = None
    on_gpu: ClassVar[bool] = True  # whether the algorithm can train on a GPU
    whole_episodes: ClassVar[bool] = False  # whether fragments must consist of complete episodes
    reused_iterations: ClassVar[int] = 0  # number of earlier iterations whose fragments are reused
    default_num_epochs: ClassVar[int] = 1  # used if ``training.num_epochs`` is not set
    uses_global_state: ClassVar[bool] = False  # whether fragments include the environment's ``state()``
    reads_rewards: ClassVar[bool] = True  # False if it learns from observations alone
    sums_rewards: ClassVar[bool] = False  # whether it adds up all agents' rewards, in the step that paid them

    def __init__(
        self, config: Config, team: PolicyMapping, policies: Mapping[str, PolicyT] | None = None
    ) -> None:
        """Use the networks in ``policies``, or create new ones seeded from ``training.seed``.

        Raises:
            ConfigurationError: ``training.num_gpus`` is set, but there is no GPU.
        """
        wants_gpu = self.on_gpu and config.training.num_gpus > 0
        if wants_gpu and (problem := gpu_problem()):
            raise ConfigurationError(
                f"training.num_gpus: is {config.training.num_gpus:g}, but {problem}. Set it to 0 to train "
                "on the CPU"
            )
        self.config = self.configure(config)
        self.team = team
        self.peers = Peers()
        self.recent_batches: dict[str, deque[Batch]] = {
            name: deque(maxlen=self.reused_iterations + 1) for name in team.policies
        }
        self.device = "cuda" if wants_gpu else "cpu"
        generators = policy_generators(config.training.seed, len(team.policies))
        networks = policies or dict(zip(team.policies, map(self.make_policy, generators), strict=True))
        for policy in networks.values():
            if policy.observation_scaler is not None:
                policy.observation_scaler.separate_kinds(team.kind_columns)
        self.policies: dict[str, PolicyT] = {
            name: move_to(policy, self.device) for name, policy in networks.items()
        }
        # For RLlib's trainer, which has its own optimisers, a learner only checks the settings.
        optimizer = config.training.optimizer if config.training.trainer == "own" else "adam"
        self.optimizers = {
            name: Optimizer(
                policy,
                optimizer,
                config.model.learning_rate,
                config.training.grad_clip,
                parts=self.parts(policy),
            )
            for name, policy in self.policies.items()
        }
        seed = np.random.SeedSequence([config.training.seed, 2**31]).generate_state(1)
        self.generator = torch.Generator().manual_seed(int(seed[0]))
        self._observation_moments = {
            name: ObservationMoments.continuing(policy.observation_scaler)
            for name, policy in self.policies.items()
            if policy.observation_scaler is not None
        }
        self._return_moments = self._scaler_moments()
        self.set_schedules(0)

    def _scaler_moments(self) -> dict[str, RunningMoments]:
        scalers = {name: _return_scaler(policy) for name, policy in self.policies.items()}
        return {
            name: RunningMoments.empty(1) if scaler is None else scaler.moments()
            for name, scaler in scalers.items()
        }

    # Methods for subclasses to override

    @abstractmethod
    def make_policy(self, generator: torch.Generator) -> PolicyT:
        """Return the networks of one policy, initialised from ``generator``."""

    @abstractmethod
    def learn(self, fragments: list[Fragment], env_steps: int) -> dict[str, UpdateMetrics]:
        """Train on new fragments, and return the per-policy metrics.

        ``env_steps`` is the number of environment steps in the run so far, including these fragments.
        Implementations must call either `update` or `set_schedules`. If their networks normalise
        observations, they must also call `scale_observations`.
        """

    def remember(self, fragment: Fragment) -> None:
        """Add a fragment's training data to ``recent_batches``, for later iterations.

        Subclasses must implement this method if their ``reused_iterations`` is positive.
        """
        raise NotImplementedError

    def loss(self, name: str, batch: Batch) -> tuple[torch.Tensor, UpdateMetrics]:
        """Return a policy's scalar loss on a minibatch, and the metrics to log."""
        raise NotImplementedError

    def count_rows(self, batch: Batch) -> int:
        """Return the number of rows over which `loss` averages in a minibatch."""
        return len(next(iter(batch.values())))

    @staticmethod
    def watch(env: Any) -> Any:
        """Return any extra data that this learner needs from the environment, or None by default.

        During sampling, the env runner calls this method before every environment step. It stores the results
        in `Fragment.seen`.
        """
        return None

    @classmethod
    def watched_bytes(cls, config: Config) -> float:
        """Return the approximate bytes of `watch`'s results per agent and step, for the memory check."""
        return 0.0

    @classmethod
    def stored_features(cls, config: Config) -> slice | np.ndarray:
        """Return the indices, along an observation's last axis, that fragments hold; by default all."""
        return slice(None)

    @classmethod
    def sampled(cls, config: Config) -> tuple[int, int]:
        """Return the number of environments per worker, and the steps per rollout fragment."""
        return sampled(config)

    def parts(self, policy: PolicyT) -> Sequence[nn.Module | nn.Parameter]:
        """Split a policy into groups of parameters, so that each group's gradient is clipped separately."""
        return (policy,)

    def after_step(self) -> None:  # noqa: B027 (optional)
        """Do extra work after each minibatch, once every policy has taken its optimiser step.

        Subclasses may override this hook. By default, it does nothing.
        """

    # Shared machinery

    @classmethod
    def configure(cls, config: Config) -> Config:
        """Return the configuration from which this learner builds its networks.

        If ``model.type`` is the dotted path of a learner, it is replaced with the name of the built-in
        algorithm that this class extends, or with ``actor_critic`` if there is none.

        Raises:
            ConfigurationError: a setting contradicts that algorithm, or the algorithm is not extensible.
        """
        if _own_learner(config.model.type) is None:
            return config
        names = {spec.learner: name for name, spec in ALGORITHM_SPECS.items()}
        paths = (f"{base.__module__}.{base.__qualname__}" for base in cls.__mro__)
        kind = next((names[path] for path in paths if path in names), "actor_critic")
        if not spec_for(kind).extensible:
            raise ConfigurationError(
                f"model.type: {config.model.type} extends {kind}, whose settings apply only under that name. "
                "Extend Learner, PPO, DQN, SAC, VDN or QMIX instead"
            )
        configured = config.with_value("model.type", kind)
        if problems := [f"{path}: {rule}" for path, rule in configured.unmet_requirements()]:
            raise ConfigurationError(f"model.type: {config.model.type} extends {kind}. {'; '.join(problems)}")
        return configured

    @property
    def num_epochs(self) -> int:
        """The number of times each sample is used for training."""
        return self.config.training.num_epochs or self.default_num_epochs

    def set_schedules(self, env_steps: int) -> None:
        """Set each scheduled hyperparameter to the value it should have after ``env_steps`` steps."""
        self.env_steps = env_steps
        kind = self.config.training.learning_rate_schedule
        start = self.config.model.learning_rate
        end = FINAL_RATE_FRACTION * start if kind == "exponential" else 0.0
        rate = LearningScheduler(kind, start, end, duration=total_env_steps(self.config)).value(env_steps)
        for optimizer in self.optimizers.values():
            optimizer.learning_rate = rate

    def update(self, minibatches: Iterable[dict[str, Batch]], env_steps: int) -> dict[str, UpdateMetrics]:
        """Take an optimiser step on the `loss` of each minibatch, and return each policy's mean metrics.

        ``env_steps`` is the number of environment steps in the run so far. After the update, the schedules
        are advanced to that step. If the run reaches its time limit, the remaining minibatches are skipped.

        Replicas must pass equally many minibatches, but a minibatch may lack a policy or have no rows.
        """
        history: dict[str, list[UpdateMetrics]] = {name: [] for name in self.policies}
        owned = [name for name in self.policies if self.peers.owns(name)]
        for name in owned:
            self.policies[name].train()
        for minibatch in minibatches:
            for name, metrics in self._step_policies(owned, minibatch):
                history[name].append(metrics)
            self.after_step()
            if self.peers.out_of_time():
                break
        means = {
            name: {
                **{key: sum(float(row[key]) for row in rows) / len(rows) for key in rows[0]},
                "learning_rate": self.optimizers[name].learning_rate,
            }
            for name, rows in history.items()
            if rows
        }
        self.set_schedules(env_steps)
        return means

    def _step_policies(
        self, names: Sequence[str], minibatch: dict[str, Batch]
    ) -> Iterator[tuple[str, UpdateMetrics]]:
        """Take one optimiser step for each policy, and yield the metrics of those that have any rows."""
        for name in names:
            with name_policy_in_errors(name):
                yield from ((name, metrics) for metrics in self._step(name, minibatch.get(name)))

    def _step(self, name: str, batch: Batch | None) -> list[UpdateMetrics]:
        """Take one optimiser step for a policy, and return its metrics if ``batch`` has any rows."""
        rows = 0 if batch is None else self.count_rows(batch)
        loss, metrics = self.loss(name, batch) if batch is not None and rows else (None, {})
        optimizer = self.optimizers[name]
        optimizer.compute_gradients(loss)
        if not self.peers.average_gradients(optimizer.parameters, rows):
            return []
        metrics = {"loss": loss, "gradient_norm": optimizer.apply_gradients(), **metrics}
        return [{k: v.detach() if torch.is_tensor(v) else v for k, v in metrics.items()}] if rows else []

    def complete_fragments(self, fragments: list[Fragment]) -> list[Fragment]:
        """Return the fragments whose episodes the time limit did not cut off, or none if a peer has none."""
        complete = [fragment for fragment in fragments if fragment.done[-1].all()]
        return complete if self.peers.gather(len(complete)).all() else []

    def check_weights_finite(self) -> None:
        """Raise ``TrainingDivergedError`` if a weight is not finite.

        A non-finite weight is normally detected when the next loss is computed. After the last optimiser step
        of an update, however, no further loss is computed. This method covers that case.
        """
        for name, policy in self.policies.items():
            for parameter, value in policy.named_parameters():
                if not value.isfinite().all():
                    raise TrainingDivergedError(
                        f"policy {name!r} has NaN or infinite weights in {parameter}. Try a lower "
                        "model.learning_rate"
                    )

    def scale_observations(self, fragments: list[Fragment]) -> None:
        """Update each policy's observation scaler with the observations of that policy's agents.

        The observations in ``fragments`` are added to running statistics that cover the whole run so far. The
        scaler then uses these statistics unchanged until the next call.

        Raises:
            TrainingDivergedError: an observation is not finite.
        """
        if self.peers.workers > 1:
            updated = self._pool_observations(fragments)
        else:
            updated = {
                name: self._add_observations(moments, name, fragments)
                for name, moments in self._observation_moments.items()
            }
        only_clipped = self.config.training.rescaled_features != "all"
        for name, moments in updated.items():
            with name_policy_in_errors(name):
                moments.fit(self._observation_scaler(name), only_clipped=only_clipped)
            self._observation_moments[name] = moments

    def _observation_scaler(self, name: str) -> ObservationScaler:
        scaler = self.policies[name].observation_scaler
        assert scaler is not None
        return scaler

    def _add_observations(
        self, moments: ObservationMoments, name: str, fragments: list[Fragment]
    ) -> ObservationMoments:
        """Return ``moments`` with the observations of a policy's agents in ``fragments`` added."""
        shape = self.policies[name].input_shape
        with name_policy_in_errors(name):
            for fragment in fragments:
                observed = as_tensor(fragment.observed_by(self.team.members(name)))
                moments = moments.add(self._observation_scaler(name), observed.reshape(-1, *shape))
        return moments

    def _pool_observations(self, fragments: list[Fragment]) -> dict[str, ObservationMoments]:
        """Return the moments of this worker's policies, with all workers' new observations added."""
        additions = {}
        for name in self._observation_moments:
            empty = ObservationMoments.empty(self._observation_scaler(name))
            additions[name] = _as_columns(self._add_observations(empty, name, fragments))
        return {
            name: reduce(
                ObservationMoments.merge,
                map(ObservationMoments.from_arrays, tensors_to_arrays(parts)),
                self._observation_moments[name],
            )
            for name, parts in self.peers.pool_statistics(additions).items()
        }

    def reward_units(self, fragments: list[Fragment]) -> dict[str, float]:
        """Return the reward magnitude to use when scaling each policy's value estimates and advantages.

        It is normally 1. The exception is when all of a policy's rewards in this iteration are tiny, meaning
        that the largest absolute reward is above 0 and below ``TINY_REWARD``. That largest absolute reward is
        then returned instead.
        """
        own = [
            max(np.abs(f.rewards[:, :, self.team.members(name)]).max(initial=0.0) for f in fragments)
            for name in self.policies
        ]
        return {
            name: float(largest) if 0.0 < largest < TINY_REWARD else 1.0
            for name, largest in zip(self.policies, self.peers.gather(own).max(0), strict=True)
        }

    def initialize_return_scales(self, reward_units: Mapping[str, float]) -> None:
        """Scale the outputs of each untrained critic to match the size of the rewards (`reward_units`).

        Call this method before the critics are used to estimate values. Bootstrapping adds a critic's
        estimates to the rewards. If the rewards are tiny, the estimates of an unscaled critic would drown
        them out for hundreds of iterations.
        """
        for name, unit in reward_units.items():
            scaler = _return_scaler(self.policies[name])
            if scaler is not None and not self._return_moments[name].count:
                scaler.std.fill_(unit)

    def scale_returns(self, name: str, returns: torch.Tensor, layers: Iterable[Sequence[nn.Linear]]) -> None:
        """Update the running statistics of a policy's returns, and pass them to its return scaler.

        ``layers`` are the critic's output layers, which `ReturnScaler.set_moments` adjusts to the new scale.
        """
        own = RunningMoments.of(returns.reshape(-1, 1))
        gathered = self.peers.gather_replicas(np.stack([[own.count], own.mean, own.squares]))  # (K, 3, 1)
        parts = [RunningMoments(count.item(), mean, squares) for count, mean, squares in gathered]
        new = reduce(RunningMoments.merge, parts)
        max_count = RETURN_WINDOW * new.count
        self._return_moments[name] = self._return_moments[name].merge(new, max_count=max_count)
        scaler = _return_scaler(self.policies[name])
        assert scaler is not None
        scaler.set_moments(self._return_moments[name], layers)

    # State

    def inference_weights(self) -> dict[str, Any]:
        """Return the weights needed for inference, by policy."""
        return {name: policy.inference_weights() for name, policy in self.policies.items()}

    def start_from(self, weights: Mapping[str, Mapping[str, torch.Tensor]]) -> None:
        """Load the weights of ``training.initial_checkpoint`` by policy. Critics may be absent from them."""
        for name, policy in self.policies.items():
            policy.load_state_dict(weights[name], strict=False)
        self._return_moments = self._scaler_moments()

    def get_state(self, policies: Sequence[str] | None = None) -> dict[str, Any]:
        """Return a copy of the weights, optimisers, normalisers and generator as plain data.

        By default, the state covers all policies.
        """
        names = self.policies if policies is None else policies
        observed = self._observation_moments
        return {
            "weights": {name: to_plain(self.policies[name].state_dict()) for name in names},
            "optimizers": {name: self.optimizers[name].state_dict() for name in names},
            "observation_sums": {
                name: to_plain(observed[name].to_arrays()) for name in names if name in observed
            },
            "return_moments": {name: to_plain(asdict(self._return_moments[name])) for name in names},
            "generator": self.generator.get_state(),
        }

    def set_state(self, state: dict[str, Any], env_steps: int) -> None:
        """Restore a state from `get_state` exactly, and set the schedules to ``env_steps``.

        If the entry ``optimizers`` is None, the optimisers keep their state.

        Raises ``KeyError`` if a policy is missing, and ``RuntimeError`` if its network does not match.
        """
        for name, policy in self.policies.items():
            policy.load_state_dict(state["weights"][name])
            if state["optimizers"] is not None:
                self.optimizers[name].load_state_dict(state["optimizers"][name])
        self._observation_moments = {name: _stored_moments(state, name) for name in self._observation_moments}
        moments = state["return_moments"]
        self._return_moments = {
            name: RunningMoments(**tensors_to_arrays(moments[name])) for name in self.policies
        }
        self.generator.set_state(state["generator"])
        self.set_schedules(env_steps)

    def get_memory(self) -> dict[str, Any] | None:
        """Return the replay data to save in a checkpoint, or None if there is none to save."""
        return None

    def set_memory(self, memory: dict[str, Any] | None) -> None:  # noqa: B027 (optional)
        """Restore replay data from `get_memory`. Raises ``CheckpointError`` if it is incompatible."""

    def lost_on_resume(self) -> str | None:
        """Return a warning if some learner state could not be restored on resume, and None otherwise."""
        return None


def _return_scaler(policy: Actor) -> ReturnScaler | None:
    """Return a policy's return scaler, or None if it has no critic or does not normalise returns."""
    return getattr(policy, "return_scaler", None)


def _as_columns(moments: ObservationMoments) -> Columns:
    return {name: torch.from_numpy(np.array(value)) for name, value in moments.to_arrays().items()}


def _stored_moments(state: Mapping[str, Any], name: str) -> ObservationMoments:
    """Read the statistics that normalise the observations of policy ``name`` from a learner state."""
    if "observation_moments" in state:  # checkpoints up to version 3 have plain moments, for all policies
        moments = RunningMoments(**tensors_to_arrays(state["observation_moments"]))
        return ObservationMoments(RobustMoments.from_running_moments(moments))
    return ObservationMoments.from_arrays(tensors_to_arrays(state["observation_sums"][name]))


@contextmanager
def name_policy_in_errors(name: str) -> Iterator[None]:
    """Prefix any ``TrainingDivergedError`` raised in the block with the policy's name."""
    try:
        yield
    except TrainingDivergedError as error:
        raise TrainingDivergedError(f"policy {name!r}: {error}") from None


def total_env_steps(config: Config) -> int:
    """Return the run's total number of environment steps, over which hyperparameter schedules run."""
    return config.training.num_episodes * config.environment.max_episode_length


def learner_class(kind: str, bidding: str | None = None) -> type[Learner]:
    """Return the learner class for a ``model.type``, which is PPO if the type names a network."""
    if (own := _own_learner(kind)) is not None:
        return own
    return resolve_name(bidding_spec(bidding).learner if kind == "market" else spec_for(kind).learner)


def _own_learner(kind: str) -> type[Learner] | None:
    """Import and return the learner that a ``model.type`` names by its dotted path; None for other types."""
    if "." not in kind or find_model_class(kind) is not None:
        return None
    named = import_callable(kind, "model.type")
    if not isinstance(named, type) or not issubclass(named, Learner):
        return None
    if missing := sorted(named.__abstractmethods__):
        raise ConfigurationError(f"model.type: the learner {kind} must define {' and '.join(missing)}")
    return named


def learner_class_for(config: Config) -> type[Learner]:
    """Return the learner class that trains a configuration's model."""
    return learner_class(config.model.type, config.model.bidding)


def as_tensor(array: np.ndarray, device: Any = "cpu") -> torch.Tensor:
    """Return an array as a tensor that shares its memory on the CPU.

    Callers never write to the tensor, so read-only arrays from Ray's object store are accepted.
    """
    with warnings.catch_warnings():
        if not array.flags.writeable:
            warnings.filterwarnings("ignore", message="The given NumPy array is not writable")
        return torch.from_numpy(array).to(device)
