"""What all algorithms have in common: from fragments of experience to new weights, in plain torch.

An algorithm is a `Learner`: it makes the networks of a policy (`make_policy`), and learns from fragments
(`learn`). One whose loss is lowered minibatch by minibatch also has a `loss`, and calls `update`. Its name
stands in ``ALGORITHMS`` of ``utils/schema/model.py``. ``rllib/`` brings the fragments.
"""

from __future__ import annotations

import warnings
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from importlib import import_module
from typing import Any, ClassVar

import numpy as np
import torch
from torch import nn

from camac_dra.models.actor import Actor
from camac_dra.models.devices import move_to
from camac_dra.models.files import arrays_of, plain
from camac_dra.models.robust_moments import RobustMoments
from camac_dra.models.scaling import RunningMoments
from camac_dra.models.team import Team
from camac_dra.training.algorithms.optimization import LearningScheduler, Optimizer
from camac_dra.utils.config.requirements import sampled
from camac_dra.utils.errors import ConfigurationError, TrainingDivergedError
from camac_dra.utils.schema import Config
from camac_dra.utils.schema.model import ALGORITHMS, SLACK_MARKET
from camac_dra.utils.time_limit import seconds_left

Batch = dict[str, torch.Tensor]  # columns (rows, ...)
UpdateMetrics = dict[str, Any]  # by name: numbers, or tensors ()

RETURN_WINDOW = 20  # iterations after which returns are forgotten by the units of values
TINY_REWARD = 0.1  # rewards below it would drown in the outputs of an untrained critic
FINAL_SHARE = 0.01  # of the learning rate, where an exponential decay ends


@dataclass(slots=True)
class Fragment:
    """T steps of B copies and N agents, and what is needed to bootstrap at every cut."""

    observations: np.ndarray  # (T + 1, B, N, *shape) float32; the last ones are of the next decision
    actions: np.ndarray  # (T, B, N, *action_shape) int64 or float32, before scaling to the bounds
    log_probs: np.ndarray  # (T, B, N) float32, or (T, B, N, C) where action components are credited each
    rewards: np.ndarray  # the same
    terminated: np.ndarray  # (T, B, N) bool
    active: np.ndarray  # (T, B, N) bool, whether the row belongs into a batch
    done: np.ndarray  # (T, B) bool, whether the copy was reset after the step
    final_observations: np.ndarray  # (D, N, *shape), last ones of the episodes that ended, by (t, copy)
    episodes: list[dict[str, float]]  # measures of these
    masks: np.ndarray | None = None  # (T + 1, B, N, O) bool, which actions were possible; None: all
    final_masks: np.ndarray | None = None  # (D, N, O) bool, the same after the last observations of episodes
    memory: np.ndarray | None = None  # (B, N, M) what was remembered before the first step, where networks do
    seen: tuple[Any, ...] = ()  # (T,) what `Learner.watch` returned
    returns: np.ndarray | None = None  # (D, N) what each agent was rewarded in the episodes that ended
    worker_index: int = 0
    weights_version: int = 0  # updates that the weights had seen which acted
    seconds: float = 0.0  # that sampling took
    forgotten: np.ndarray | None = None  # (T, B, N) bool, whose hidden state was cleared after the step

    @property
    def env_steps(self) -> int:
        """T * B."""
        return int(self.done.size)

    @property
    def agent_steps(self) -> int:
        """Rows that belong into a batch."""
        return int(np.count_nonzero(self.active))

    def observed_by(self, agents: slice | np.ndarray) -> np.ndarray:
        """Return the observations (rows, *shape) of these agents' decisions."""
        observations = self.observations[:-1, :, agents]
        active = self.active[:, :, agents]
        return observations.reshape(-1, *observations.shape[3:]) if active.all() else observations[active]


class Learner(ABC):
    """Learns policies from fragments of experience, with an optimiser each.

    A loss or gradient that is not finite raises ``TrainingDivergedError`` before the optimiser steps.

    Attributes:
        config: the whole configuration, which says how is learned.
        team: who acts, what they see and do, and which policy decides for whom.
        policies: the networks by the policy's name.
        generator: what orders minibatches, and draws whatever a loss draws.
    """

    max_lag: ClassVar[int] = 1  # updates between the weights that sample and those that learn from it first
    on_gpu: ClassVar[bool] = True  # whether it can learn on one
    whole_episodes: ClassVar[bool] = False  # whether fragments begin with episodes, and end with them
    reused_iterations: ClassVar[int] = 0  # iterations before the present one whose fragments are learned from too
    default_num_epochs: ClassVar[int] = 1  # what ``training.num_epochs`` is where the configuration leaves it open

    def __init__(self, config: Config, team: Team, policies: Mapping[str, Any] | None = None) -> None:
        """Take over the networks; None: make them, with weights drawn from ``training.seed``.

        Raises:
            ConfigurationError: there is no GPU for ``training.num_gpus``.
        """
        wants_gpu = self.on_gpu and config.training.num_gpus > 0
        if wants_gpu and not torch.cuda.device_count():
            raise ConfigurationError(
                "training.num_gpus: a GPU is needed, but torch sees none; use 0 instead of "
                f"{config.training.num_gpus:g} to learn on the CPU"
            )
        self.config = config
        self.team = team
        self.device = "cuda" if wants_gpu else "cpu"
        seeds = np.random.SeedSequence([config.training.seed, 2**31 + 1]).generate_state(len(team.policies))
        made = policies or {
            name: self.make_policy(torch.Generator().manual_seed(int(seed)))
            for name, seed in zip(team.policies, seeds, strict=True)
        }
        self.policies: dict[str, Any] = {name: move_to(policy, self.device) for name, policy in made.items()}
        self.optimizers = {
            name: Optimizer(
                policy,
                config.training.optimizer,
                config.model.learning_rate,
                config.training.grad_clip,
                parts=self.parts(policy),
            )
            for name, policy in self.policies.items()
        }
        seed = np.random.SeedSequence([config.training.seed, 2**31]).generate_state(1)
        self.generator = torch.Generator().manual_seed(int(seed[0]))
        self._observation_moments = {
            name: RobustMoments.continuing(policy.observation_scaler.moments())
            for name, policy in self.policies.items()
            if policy.observation_scaler is not None
        }
        scalers = {name: getattr(policy, "return_scaler", None) for name, policy in self.policies.items()}
        self._return_moments = {
            name: RunningMoments.empty(1) if scaler is None else scaler.moments()
            for name, scaler in scalers.items()
        }
        self.set_schedules(0)

    # What an algorithm says

    @abstractmethod
    def make_policy(self, generator: torch.Generator) -> Actor:
        """Return the networks of one policy, with weights drawn from ``generator``."""

    @abstractmethod
    def learn(self, fragments: list[Fragment], env_steps: int) -> dict[str, UpdateMetrics]:
        """Learn from new fragments; return figures worth a curve by policy.

        ``env_steps`` are those of the training with these fragments. Call `scale_observations` where networks
        scale what they see, and `set_schedules` or `update`.
        """

    def remember(self, fragment: Fragment) -> None:
        """Keep what later iterations learn from, where there are some that are ``learned_again``."""
        raise NotImplementedError

    def loss(self, name: str, batch: Batch) -> tuple[torch.Tensor, UpdateMetrics]:
        """Return the loss () of a policy on a minibatch, and figures worth a curve."""
        raise NotImplementedError

    @staticmethod
    def watch(env: Any) -> Any:
        """Return what else of the environment fragments are to hold, in ``seen``, before every step."""
        return None

    @classmethod
    def sampled(cls, config: Config) -> tuple[int, int]:
        """Return the copies of the environment in a sampling process, and the steps of each in a fragment."""
        return sampled(config)

    def parts(self, policy: Any) -> Sequence[nn.Module | nn.Parameter]:
        """Return the parts of a policy whose gradients are clipped by themselves."""
        return (policy,)

    def after_step(self) -> None:  # noqa: B027 (not all have more to do)
        """Do what follows every minibatch."""

    # What they share

    @property
    def num_epochs(self) -> int:
        """How often a row is learned from."""
        return self.config.training.num_epochs or self.default_num_epochs

    def set_schedules(self, env_steps: int) -> None:
        """Bring what changes while training goes on to where it is after so many steps."""
        self.env_steps = env_steps
        kind = self.config.training.learning_rate_schedule
        start = self.config.model.learning_rate
        end = FINAL_SHARE * start if kind == "exponential" else 0.0
        rate = LearningScheduler(kind, start, end, duration=total_env_steps(self.config)).value(env_steps)
        for optimizer in self.optimizers.values():
            optimizer.learning_rate = rate

    def update(self, minibatches: Iterable[dict[str, Batch]], env_steps: int) -> dict[str, UpdateMetrics]:
        """Make a step on the `loss` of every minibatch; return the means of all figures by policy.

        ``env_steps`` are those of the training after this update. It ends early where the time is over.
        """
        seen: dict[str, list[UpdateMetrics]] = {name: [] for name in self.policies}
        for policy in self.policies.values():
            policy.train()
        for minibatch in minibatches:
            for name, batch in minibatch.items():
                with name_policy_in_errors(name):
                    loss, metrics = self.loss(name, batch)
                    norm = self.optimizers[name].step(loss)
                metrics = {"loss": loss, "gradient_norm": norm, **metrics}
                seen[name].append({k: v.detach() if torch.is_tensor(v) else v for k, v in metrics.items()})
            self.after_step()
            if seconds_left() <= 0.0:
                break
        means = {
            name: {
                **{key: sum(float(row[key]) for row in rows) / len(rows) for key in rows[0]},
                "learning_rate": self.optimizers[name].learning_rate,
            }
            for name, rows in seen.items()
            if rows
        }
        self.set_schedules(env_steps)
        return means

    def check_weights_finite(self) -> None:
        """Raise where the optimiser's last step led out of the finite numbers, which no loss has seen yet."""
        for name, policy in self.policies.items():
            for parameter, value in policy.named_parameters():
                if not torch.isfinite(value).all():
                    raise TrainingDivergedError(
                        f"weights of policy {name!r} must be finite: {parameter} is not; try a lower "
                        "model.learning_rate"
                    )

    def scale_observations(self, fragments: list[Fragment]) -> None:
        """Scale each policy's observations by all that its agents have seen so far, until the next call.

        Raises:
            TrainingDivergedError: an observation is not finite.
        """
        for name, moments in self._observation_moments.items():
            policy = self.policies[name]
            with name_policy_in_errors(name):
                for fragment in fragments:
                    seen = as_tensor(fragment.observed_by(self.team.members(name)))
                    moments = moments.add(
                        policy.observation_scaler.rows(seen.reshape(-1, *policy.input_shape))
                    )
                policy.observation_scaler.set_moments(moments.without_outliers())
            self._observation_moments[name] = moments

    def reward_unit(self, name: str, fragments: list[Fragment]) -> float:
        """Return the size of a policy's largest reward if that is tiny but not 0, else 1."""
        agents = self.team.members(name)
        largest = max(float(np.abs(fragment.rewards[:, :, agents]).max(initial=0.0)) for fragment in fragments)
        return largest if 0.0 < largest < TINY_REWARD else 1.0

    def initialize_return_scale(self, name: str, fragments: list[Fragment]) -> None:
        """Have a policy's untrained critic predict in the `reward_unit`; call it before values are used.

        Returns are bootstrapped from the critic, so tiny rewards would take hundreds of iterations to show.
        """
        scaler = self.policies[name].return_scaler
        if scaler is not None and not self._return_moments[name].count:
            scaler.std.fill_(self.reward_unit(name, fragments))

    def scale_returns(self, name: str, returns: torch.Tensor, layers: Iterable[Sequence[nn.Linear]]) -> None:
        """Have the units of a policy's values follow such returns, see `ReturnScaler.set_moments`."""
        new = RunningMoments.of(returns.reshape(-1, 1))
        most = RETURN_WINDOW * returns.numel()
        self._return_moments[name] = self._return_moments[name].merge(new, max_count=most)
        self.policies[name].return_scaler.set_moments(self._return_moments[name], layers)

    # State

    def acting_weights(self) -> dict[str, Any]:
        """Return what acting needs of the weights, by policy."""
        return {name: policy.acting_weights() for name, policy in self.policies.items()}

    def get_state(self) -> dict[str, Any]:
        """Return weights, optimisers, normalisers and generator: copies, plain values and tensors only."""
        return {
            "weights": {name: plain(policy.state_dict()) for name, policy in self.policies.items()},
            "optimizers": {name: optimizer.state_dict() for name, optimizer in self.optimizers.items()},
            "observation_sums": {
                name: plain(asdict(each)) for name, each in self._observation_moments.items()
            },
            "return_moments": {name: plain(asdict(each)) for name, each in self._return_moments.items()},
            "generator": self.generator.get_state(),
        }

    def set_state(self, state: dict[str, Any], env_steps: int) -> None:
        """Continue exactly from what ``get_state`` returned, at ``env_steps`` of the schedules.

        Raises ``KeyError`` where a policy is missing and ``RuntimeError`` where its network is another one.
        """
        for name, policy in self.policies.items():
            policy.load_state_dict(state["weights"][name])
            self.optimizers[name].load_state_dict(state["optimizers"][name])
        self._observation_moments = {name: _stored_moments(state, name) for name in self._observation_moments}
        moments = state["return_moments"]
        self._return_moments = {name: RunningMoments(**arrays_of(moments[name])) for name in self.policies}
        self.generator.set_state(state["generator"])
        self.set_schedules(env_steps)

    def get_memory(self) -> dict[str, Any] | None:
        """Return what is remembered to be learned from again, where that belongs into checkpoints."""
        return None

    def set_memory(self, memory: dict[str, Any] | None) -> None:  # noqa: B027 (not all remember)
        """Remember what `get_memory` returned; raise ``CheckpointError`` where it does not fit."""

    def lost_on_resume(self) -> str | None:
        """Say what a training that was just resumed begins without, None where nothing is missing."""
        return None


def _stored_moments(state: Mapping[str, Any], name: str) -> RobustMoments:
    """Return the moments of a policy's observations in a learner's state."""
    if "observation_moments" in state:  # checkpoints up to version 3 have plain moments, for all policies
        return RobustMoments.continuing(RunningMoments(**arrays_of(state["observation_moments"])))
    return RobustMoments(**arrays_of(state["observation_sums"][name]))


@contextmanager
def name_policy_in_errors(name: str) -> Iterator[None]:
    """Say of a divergence in the block which policy it is about."""
    try:
        yield
    except TrainingDivergedError as error:
        raise TrainingDivergedError(f"policy {name!r}: {error}") from None


def total_env_steps(config: Config) -> int:
    """Return the steps of the whole training, counted over all copies, which schedules refer to."""
    return config.training.num_episodes * config.environment.max_episode_length


def learner_class(kind: str, bidding: str | None = None) -> type[Learner]:
    """Return the algorithm of a ``model.type``: networks that are no algorithm's own are trained by PPO."""
    path = SLACK_MARKET if bidding == "slack" else ALGORITHMS.get(kind, ALGORITHMS["actor_critic"])
    module, _, name = path.rpartition(".")
    return getattr(import_module(module), name)


def learner_of(config: Config) -> type[Learner]:
    """Return the algorithm that trains a configuration's model."""
    return learner_class(config.model.type, config.model.bidding)


def as_tensor(array: np.ndarray, device: Any = "cpu") -> torch.Tensor:
    """Return a tensor on the array's memory; nobody writes to it, so Ray's read-only memory will do."""
    with warnings.catch_warnings():
        if not array.flags.writeable:
            warnings.filterwarnings("ignore", message="The given NumPy array is not writable")
        return torch.from_numpy(array).to(device)
