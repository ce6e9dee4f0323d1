"""PPO (Schulman et al. 2017) and plain policy gradients (Williams 1992), from fragments to losses.

Axes: T steps, B copies, n agents of a policy out of N, D episodes that ended. Where the components of an
action are credited each, rewards, values, advantages and log-probabilities have a last axis for them.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

import numpy as np
import torch

from camac_dra.models.actor import Actor
from camac_dra.models.distributions import IMPOSSIBLE, ActionDistribution, factored_head
from camac_dra.models.factory import make_actor, make_critic
from camac_dra.models.scaling import ObservationScaler, ReturnScaler, stacked
from camac_dra.training.algorithms.learner import (
    Batch,
    UpdateMetrics,
    Fragment,
    Learner,
    as_tensor,
    name_policy_in_errors,
    total_env_steps,
)
from camac_dra.training.algorithms.optimization import LearningScheduler
from camac_dra.utils.errors import TrainingDivergedError

VALUE_WEIGHT = 0.5  # of the value loss beside that of the policy
MIN_ADVANTAGE_STD = 1e-4  # reward units: advantages that vary less are noise, and are not blown up


class ActorCritic(Actor):
    """An `Actor` and its critic.

    Attributes:
        value: the critic; its attribute ``output`` is the last, linear layer.
        return_scaler: the units of its values, which are returns without one.
        sees_everybody: whether it sees the own rows of all agents besides.
        reads_features: whether it goes on from what the policy remembers.
    """

    def __init__(
        self,
        actor: Actor,
        value: Any,
        return_scaler: ReturnScaler | None = None,
        centralized_critic: bool = False,
    ) -> None:
        super().__init__(actor.head, actor.input_shape, actor.torso, actor.output, actor.observation_scaler)
        self.log_std = actor.log_std
        self.value = value
        self.return_scaler = return_scaler
        self.centralized_critic = centralized_critic
        self.critic_uses_hidden_state = self.memory_size > 0 and not centralized_critic

    def evaluate(self, batch: Batch) -> tuple[ActionDistribution, torch.Tensor]:
        """Return the distributions of actions, and the values (rows,) or, where action components are
        credited each, (rows, D).

        Columns are (rows, ...), ``observations`` scaled. Where the network has memory they are sequences,
        (S, T, ...), with what was remembered before them, ``memory`` (S, M), and where episodes begin,
        ``starts`` (S, T); results are of the steps that count, ``active`` (S, T).
        """
        x = batch["observations"]
        masks = batch.get("masks")
        joint = batch.get("joint")
        if "memory" in batch:
            memories = self.torso.sequence(x.transpose(0, 1), batch["memory"], batch["starts"].t())
            active = batch["active"]
            features = memories.transpose(0, 1)[active]
            x = x[active]
            masks, joint = (None if c is None else c[active] for c in (masks, joint))
        else:
            features = self.torso(x)
        inputs = self.from_features(features)  # (O, rows)
        if masks is not None:
            inputs = inputs.masked_fill(~masks.t(), IMPOSSIBLE)
        values = self.values(features if self.critic_uses_hidden_state else x, joint)
        return self.head.distribution(inputs), values

    def values(self, x: torch.Tensor, joint: torch.Tensor | None = None) -> torch.Tensor:
        """Return the values (rows,) or (rows, D) of scaled observations, or of features where it reads those.

        ``joint`` is (rows, N * F), everybody's own scaled row, for a critic that sees them.
        """
        if joint is not None:
            x = torch.cat([self_features(x, self.input_shape), joint], dim=1)
        outputs = self.value(x)
        return outputs if self.head.by_component else outputs[:, 0]


def self_features(x: torch.Tensor, input_shape: tuple[int, ...]) -> torch.Tensor:
    """Return what agents see of themselves (..., F) in scaled observations (..., *input_shape)."""
    return x[..., 0, :-1] if len(input_shape) == 2 else x


class PPO(Learner):
    """Estimates values and advantages of new fragments, and makes several epochs of minibatches of them."""

    default_num_epochs = 4
    clips = True  # the surrogate; else it is the plain policy gradient
    entropy_coeff: float

    def make_policy(self, generator: torch.Generator) -> ActorCritic:
        """Return policy and critic."""
        training = self.config.training
        actor = make_actor(self.config, self.team, generator)
        if training.factored_credit:
            actor.head = factored_head(self.team.action_space)
        values = math.prod(actor.head.action_shape) if actor.head.by_component else 1
        critic = make_critic(self.config, self.team, values, generator)
        scaler = ReturnScaler() if training.normalize_returns else None
        return ActorCritic(actor, critic, scaler, training.critic == "centralized")

    def learn(self, fragments: list[Fragment], env_steps: int) -> dict[str, UpdateMetrics]:
        """Turn fragments into a batch, make epochs of minibatches of it, and renew the normalisers."""
        batches = {}
        for name in self.policies:
            with name_policy_in_errors(name):
                batches[name] = self.batch_of(name, fragments)
        batches = {name: batch for name, batch in batches.items() if len(counted(batch, "actions")) > 1}
        metrics = {}
        if batches:
            size = self.config.training.batch_size
            if "memory" in next(iter(batches.values())):
                size = max(1, size // len(fragments[0].rewards))  # sequences
            metrics = self.update(minibatches(batches, self.num_epochs, size, self.generator), env_steps)
        self.scale_observations(fragments)
        return metrics

    def batch_of(self, name: str, fragments: list[Fragment]) -> Batch:
        """Return the columns of one policy: what its agents saw (scaled) and did, with advantages and value
        targets; see `ActorCritic.evaluate`.

        Advantages are standardised. Where action components are credited each, the mean is that of each
        component and the scale that of all: a component that matters little keeps its small advantages.
        Targets are in the critic's own units, which follow the returns (PopArt).
        """
        policy: ActorCritic = self.policies[name]
        agents = self.team.members(name)
        model = self.config.model
        training = self.config.training
        self.initialize_return_scale(name, fragments)
        scaler = self._team_scaler() if policy.centralized_critic else None
        parts = [columns_of(f, policy, agents, model.gamma, training.gae_lambda, scaler) for f in fragments]
        batch = {column: torch.cat([part[column] for part in parts]) for column in parts[0]}
        advantages = counted(batch, "advantages")
        returns = counted(batch, "targets")
        if len(advantages) < 2:
            return batch
        mean = advantages.mean(0)  # () or (C,)
        spread = float((advantages - mean).double().square().mean().sqrt())
        min_spread = MIN_ADVANTAGE_STD * self.reward_unit(name, fragments)
        batch["advantages"] = (batch["advantages"] - mean) / max(min_spread, spread)
        if policy.return_scaler is not None:
            self.scale_returns(name, returns, [[policy.value.output]])
            batch["targets"] = policy.return_scaler.from_returns(batch["targets"])
        return batch

    def _team_scaler(self) -> ObservationScaler | None:
        """Return the scaler of all agents' observations, each by its own policy's moments, if they scale."""
        policies = [self.policies[self.team.policies[number]] for number in self.team.assignment]
        scalers = [policy.observation_scaler for policy in policies]
        return None if scalers[0] is None else stacked(scalers)

    def loss(self, name: str, batch: Batch) -> tuple[torch.Tensor, UpdateMetrics]:
        """Return the loss () of a policy and its critic on a minibatch, and figures worth a curve.

        Where each of C action components is credited by itself, log-probabilities, values, advantages and
        targets are (rows, C): the surrogate, clipped for each, is summed over components, the value error
        averaged. That is the gradient with an action-dependent factored baseline (Wu et al. 2018): what a
        component has no part in is taken out of its credit (factored policy gradients, Spooner et al. 2021).
        """
        training = self.config.training
        distribution, values = self.policies[name].evaluate(batch)
        actions, log_probs, advantages, targets = (
            counted(batch, column) for column in ("actions", "log_probs", "advantages", "targets")
        )
        log_prob = distribution.log_prob(actions)
        log_ratio = log_prob - log_probs
        ratio = log_ratio.exp()
        surrogate = advantages * log_prob
        if self.clips:
            clipped = ratio.clamp(1.0 - training.clip_param, 1.0 + training.clip_param)
            surrogate = torch.minimum(advantages * ratio, advantages * clipped)
        policy_loss = -surrogate.sum() / len(actions)
        error = values - targets
        value_loss = error.square().mean()
        entropy = distribution.entropy().mean()
        loss = policy_loss + VALUE_WEIGHT * value_loss - self.entropy_coeff * entropy
        with torch.no_grad():
            unexplained, spread = torch.stack([error, targets]).flatten(1).var(1)
            metrics = {
                "policy_loss": policy_loss,
                "value_loss": value_loss,
                "entropy": entropy,
                # Schulman's estimate of KL(sampling policy || current one)
                "kl_from_sampling": (ratio - 1.0 - log_ratio).sum() / len(actions),
                "explained_variance": 1.0 - unexplained / spread.clamp(min=1e-8),
            }
        return loss, metrics

    def set_schedules(self, env_steps: int) -> None:
        """Bring learning rate and entropy bonus to where they are after so many steps."""
        super().set_schedules(env_steps)
        start = self.config.training.entropy_coeff
        end = self.config.training.entropy_coeff_end
        bonus = LearningScheduler("linear", start, end, duration=total_env_steps(self.config))
        self.entropy_coeff = bonus.value(env_steps)


class PolicyGradient(PPO):
    """The plain gradient, one epoch: with ``training.gae_lambda`` 1 it is REINFORCE with a baseline."""

    default_num_epochs = 1
    clips = False


# From a fragment to rows with advantages and value targets


def columns_of(
    fragment: Fragment,
    policy: ActorCritic,
    agents: slice | np.ndarray,
    gamma: float,
    gae_lambda: float,
    team_scaler: ObservationScaler | None = None,
) -> Batch:
    """Return the columns of a fragment for the policy of the agents ``who``, with plain advantages, and
    targets in real units.

    Rows of inactive agents are left out; rows are ordered by time, copy, agent. Where the network has memory,
    columns are sequences (B * n, T, ...) instead. ``team_scaler`` scales the observations of all agents for
    a critic that sees them; None: the policy's own scaler does.

    Raises:
        TrainingDivergedError: rewards, observations or values are not finite.
    """
    active = fragment.active[:, :, agents]  # (T, B, n)
    x, joint = _seen(policy, fragment.observations, agents, team_scaler)  # (T + 1, B, n, ...)
    finals, final_joint = _seen(policy, fragment.final_observations[None], agents, team_scaler)  # (1, D, n, ...)
    after, ended = _hidden_states(policy, fragment, x, finals, agents) if policy.critic_uses_hidden_state else (x, finals)
    values = _returns(policy, after, joint)
    final_values = _returns(policy, ended, final_joint)[0]
    advantages = generalized_advantages(
        fragment.rewards[:, :, agents],
        values,
        final_values,
        fragment.terminated[:, :, agents],
        fragment.done,
        active,
        gamma=gamma,
        gae_lambda=gae_lambda,
    )
    if not np.isfinite(advantages[active]).all():
        raise TrainingDivergedError(
            "advantages must be finite, got NaN or infinity from rewards, observations or values; weights "
            "were not changed"
        )
    arrays = {
        "actions": fragment.actions[:, :, agents],
        "log_probs": fragment.log_probs[:, :, agents],
        "advantages": advantages,
        "targets": advantages + values[:-1],
    }
    if fragment.masks is not None:
        arrays["masks"] = fragment.masks[:-1, :, agents]
    if policy.memory_size:
        arrays |= {"starts": _starts(fragment, agents)[:-1], "active": active}
    columns = {name: as_tensor(array, policy.device) for name, array in arrays.items()}
    columns["observations"] = x[:-1]
    if joint is not None:
        columns["joint"] = joint[:-1]
    if fragment.memory is not None:
        sequences = {name: column.flatten(1, 2).transpose(0, 1) for name, column in columns.items()}
        return {**sequences, "memory": as_tensor(fragment.memory[:, agents], policy.device).flatten(0, 1)}
    rows = slice(None) if active.all() else np.flatnonzero(active)
    return {name: column.flatten(0, 2)[rows] for name, column in columns.items()}


def counted(batch: Batch, name: str) -> torch.Tensor:
    """Return a column by row: of sequences, the steps that count."""
    return batch[name][batch["active"]] if "memory" in batch else batch[name]


def _seen(
    policy: ActorCritic,
    observations: np.ndarray,
    agents: slice | np.ndarray,
    team_scaler: ObservationScaler | None,
) -> tuple[torch.Tensor, torch.Tensor | None]:
    """Return scaled observations (T, B, n, ...) and, for a critic that sees everybody, all own rows
    (T, B, n, N * F).
    """
    given = as_tensor(observations, policy.device)
    if not policy.centralized_critic:
        given = given[:, :, agents]
    if team_scaler is None:
        x = policy.scaled(given.flatten(0, 2)).unflatten(0, given.shape[:3])
    else:
        x = team_scaler(given.reshape(*given.shape[:3], *policy.input_shape))
    if not policy.centralized_critic:
        return x, None
    joint = self_features(x, policy.input_shape).flatten(2)
    x = x[:, :, agents]
    return x, joint[:, :, None].expand(-1, -1, x.shape[2], -1)


@torch.no_grad()
def _returns(policy: ActorCritic, x: torch.Tensor, joint: torch.Tensor | None) -> np.ndarray:
    """Return the returns (T, B, n, ...) that are expected after what the critic reads (T, B, n, ...)."""
    values = policy.values(x.flatten(0, 2), None if joint is None else joint.flatten(0, 2))
    returns = values if policy.return_scaler is None else policy.return_scaler.to_returns(values)
    return returns.unflatten(0, x.shape[:3]).cpu().numpy()


def _starts(fragment: Fragment, agents: slice | np.ndarray) -> np.ndarray:
    """Return where the hidden state starts anew (T + 1, B, n); before the first step it is the fragment's."""
    assert fragment.forgotten is not None
    forgotten = fragment.forgotten[:, :, agents]
    return np.concatenate([np.zeros_like(forgotten[:1]), forgotten])


@torch.no_grad()
def _hidden_states(
    policy: ActorCritic, fragment: Fragment, x: torch.Tensor, finals: torch.Tensor, agents: slice | np.ndarray
) -> tuple[torch.Tensor, torch.Tensor]:
    """Return what is remembered after observations (T + 1, B, n, M), and after the last ones of episodes
    (1, D, n, M).
    """
    assert fragment.memory is not None
    memory = as_tensor(fragment.memory[:, agents], policy.device).flatten(0, 1)  # (B * n, M)
    starts = as_tensor(_starts(fragment, agents), policy.device)
    memories = policy.torso.sequence(x.flatten(1, 2), memory, starts.flatten(1, 2)).unflatten(1, x.shape[1:3])
    before = memories[:-1][as_tensor(fragment.done, policy.device)]  # (D, n, M)
    _, ended = policy.torso.remember(finals.flatten(0, 2), before.flatten(0, 1))
    return memories, ended.unflatten(0, finals.shape[:3])


def generalized_advantages(
    rewards: np.ndarray,
    values: np.ndarray,
    final_values: np.ndarray,
    terminated: np.ndarray,
    done: np.ndarray,
    active: np.ndarray,
    *,
    gamma: float,
    gae_lambda: float,
) -> np.ndarray:
    """Return advantages (T, B, N) float32 (Schulman et al. 2016); value targets are ``advantages + values``.

    ``rewards``, ``terminated`` and ``active`` are (T, B, N); ``done`` is (T, B); ``values`` is (T + 1, B, N),
    the last row being those of the next decision; ``final_values`` is (D, N): of the last observations of the
    D episodes with ``done``, in order of (t, copy).

    An agent that terminated is not bootstrapped; one whose episode was only cut off is, from the episode's
    last observation, and nothing flows across the cut. Steps in which an agent took no part are passed over:
    the successor of its row is its next active row, as if no time had gone by. Where the fragment or the
    episode ends while it is away, the bootstrap is the value of what it would have seen. Entries of inactive
    rows have no meaning.
    """
    if rewards.ndim == 4:
        terminated = terminated[..., None]
        active = active[..., None]
    first = np.cumsum([0, *done.sum(1)])  # (T + 1,) episodes that ended before each step
    advantages = np.zeros(rewards.shape, np.float32)
    value, advantage = values[-1].copy(), np.zeros_like(values[-1])  # (B, N) of each successor
    for t in range(len(rewards) - 1, -1, -1):
        value[done[t]] = final_values[first[t] : first[t + 1]]
        advantage[done[t]] = 0.0
        goes_on = ~terminated[t]
        own = rewards[t] + gamma * goes_on * (value + gae_lambda * advantage) - values[t]
        advantages[t] = own
        value = np.where(active[t], values[t], value)
        advantage = np.where(active[t], own, advantage)
    return advantages


def minibatches(
    batches: dict[str, Batch], num_epochs: int, size: int, generator: torch.Generator
) -> Iterator[dict[str, Batch]]:
    """Yield minibatches by policy: epochs over the batches, each in a new order from ``generator``.

    Each policy's rows are dealt into equally many minibatches (fewer where it has few rows), of nearly equal
    sizes of at most ``size`` rows for the largest policy, so that every row is used once per epoch.
    """
    lengths = {name: len(batch["actions"]) for name, batch in batches.items()}
    per_epoch = max(-(-length // size) for length in lengths.values())
    for _ in range(num_epochs):
        dealt = {}
        for name, length in lengths.items():
            count = min(per_epoch, max(1, length // 2))  # two rows each at least: a variance is taken of them
            dealt[name] = torch.randperm(length, generator=generator).tensor_split(count)
        for k in range(per_epoch):
            yield {
                name: {key: c.index_select(0, parts[k].to(c.device)) for key, c in batches[name].items()}
                for name, parts in dealt.items()
                if k < len(parts)
            }
