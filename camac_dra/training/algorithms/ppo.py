"""PPO (Schulman et al. 2017) and the vanilla policy gradient (Williams 1992). The loss is `PPO.loss`.

Axes: T steps, B environments, N agents of which n belong to one policy, D finished episodes, P
policies in a stack (``models/stacking.py``).

With ``factored_credit``, each component of an action gets its own reward. The arrays of rewards, values,
advantages and log-probabilities then have an extra last axis for the components.
"""

import math
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

import numpy as np
import torch

from camac_dra.models.actor import Actor
from camac_dra.models.distributions import ActionDistribution, factored_head
from camac_dra.models.factory import make_actor, make_critic
from camac_dra.models.scaling import ObservationScaler, ReturnScaler, stack_scalers
from camac_dra.models.stacking import ACTING_PARTS, can_stack, from_rows, plan_stacks, stack_actors, to_rows
from camac_dra.training.algorithms.batches import (
    PADDING_WEIGHTS,
    concatenate,
    masked_column,
    minibatches,
    split_batch,
    stack_batches,
)
from camac_dra.training.algorithms.learner import (
    Batch,
    Fragment,
    Learner,
    UpdateMetrics,
    as_tensor,
    moved_steps,
    name_policy_in_errors,
    total_env_steps,
)
from camac_dra.training.algorithms.optimization import LearningScheduler, check_loss
from camac_dra.utils.errors import TrainingDivergedError

_MAX_CRITIC_ROWS = 2**12  # in one pass, so that its activations stay in the processor's cache
VALUE_WEIGHT = 0.5  # weight of the value loss relative to the policy loss
MIN_ADVANTAGE_STD = 1e-4  # in reward units; smaller variation is noise, and must not be amplified
_TRAINED_PARTS = (*ACTING_PARTS, "value", "return_scaler")


class ActorCritic(Actor):
    """An `Actor` and its critic.

    Attributes:
        value: the critic. Its ``output`` attribute is its final linear layer.
        return_scaler: converts the critic's outputs to returns; None if they are not normalised.
        centralized_critic: whether the critic sees the whole team. If so, its input includes the part of
            each agent's observation that describes that agent.
        critic_uses_hidden_state: whether the critic's input is the policy's hidden state.
        skips_inactive_steps: whether a hidden state stands still in the inactive steps of a sequence.
    """

    skips_inactive_steps = True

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
        """Return the action distribution and the critic's values for a batch.

        The values have the shape (rows,), or (rows, D) if each of D action components has its own reward.
        Each tensor in ``batch`` has the shape (rows, ...), and the observations must already be scaled.

        For a recurrent network, the tensors hold S sequences and have the shape (S, T, ...). The batch then
        also has ``memory`` (S, M), the initial hidden state, and ``starts`` (S, T), which marks the starts of
        episodes. The results cover only the steps in which the batch's mask ``active`` (S, T) is true.
        """
        x = batch["observations"]
        masks = batch.get("masks")
        joint = batch.get("joint")
        if "memory" in batch:
            active = batch["active"]
            hidden = self.hidden_states(x.transpose(0, 1), batch["memory"], batch["starts"].t(), active.t())
            features = hidden.transpose(0, 1)[active]
            x = x[active]
            masks, joint = (None if c is None else c[active] for c in (masks, joint))
        else:
            features = self.torso(x)
        inputs = self.from_features(features)  # (O, rows)
        values = self.values(features if self.critic_uses_hidden_state else x, joint)
        if masks is None:
            return self.head.distribution(inputs), values
        return self.head.masked_distribution(inputs, masks.t()), values

    def hidden_states(
        self, x: torch.Tensor, memory: torch.Tensor, starts: torch.Tensor, active: torch.Tensor
    ) -> torch.Tensor:
        """Return `RecurrentTorso.sequence` as it was in sampling, given the ``active`` (T, rows) steps."""
        if self.skips_inactive_steps and not active.all():
            return self.torso.sequence(x, memory, starts, ~active)
        return self.torso.sequence(x, memory, starts)

    def values(self, x: torch.Tensor, joint: torch.Tensor | None = None) -> torch.Tensor:
        """Return the critic's value estimates for a batch.

        The result has the shape (rows,), or (rows, D) if each of D action components has its own reward.

        ``x`` holds the policy's hidden states if ``critic_uses_hidden_state`` is true, and scaled
        observations otherwise. ``joint`` (rows, N * F) is given only for a centralised critic. For each of
        the N agents, it holds the F scaled features that describe that agent.
        """
        if joint is not None:
            x = centralized_input(x, joint, self.input_shape)
        outputs = self.value(x)
        return outputs if self.head.by_component else outputs[:, 0]


def self_features(x: torch.Tensor, input_shape: tuple[int, ...]) -> torch.Tensor:
    """Return the part (..., F) of scaled observations (..., *input_shape) that describes the agent itself."""
    return x[..., 0, :-1] if len(input_shape) == 2 else x


def centralized_input(x: torch.Tensor, joint: torch.Tensor, input_shape: tuple[int, ...]) -> torch.Tensor:
    """Return a centralised critic's input: an agent's `self_features`, then ``joint`` (rows, N * F)."""
    return torch.cat([self_features(x, input_shape), joint], dim=1)


class PPO(Learner[ActorCritic]):
    """Proximal policy optimisation: estimates advantages with GAE, then trains for several epochs."""

    sharing = "experience"
    default_num_epochs = 4
    clips = True  # whether to use the clipped surrogate rather than the vanilla policy gradient
    _learns_in_stacks = False  # decided anew in each `learn`
    entropy_coeff: float

    def make_policy(self, generator: torch.Generator) -> ActorCritic:
        """Return the actor and critic of one policy."""
        training = self.config.training
        actor = make_actor(self.config, self.team, generator)
        if training.factored_credit:
            actor.head = factored_head(self.team.action_space)
        num_values = math.prod(actor.head.action_shape) if actor.head.by_component else 1
        critic = make_critic(self.config, self.team, num_values, generator)
        scaler = ReturnScaler() if training.normalize_returns else None
        policy = ActorCritic(actor, critic, scaler, training.critic == "centralized")
        # A state that is cleared after every absence may as well pause.
        policy.skips_inactive_steps = self.team.pauses_absent_agents or self.team.resets_absent_agents
        return policy

    def learn(self, fragments: list[Fragment], env_steps: int) -> dict[str, UpdateMetrics]:
        """Build a batch per policy, update the normalisers, and train on the batches for several epochs."""
        self._learns_in_stacks = self._can_learn_in_stacks()
        batches = self.build_batches(fragments)
        self.scale_observations(fragments)  # the batches keep the moments used in sampling
        count = self._minibatches_per_epoch(batches, len(fragments[0].rewards))
        return self.update(minibatches(batches, self.num_epochs, count, self.generator), env_steps)

    def build_batches(self, fragments: list[Fragment]) -> dict[str, Batch]:
        """Return the training batch of each policy that this worker trains, if it has at least two rows.

        A batch holds scaled observations, actions, advantages and value targets. The shapes of the tensors
        are described in `ActorCritic.evaluate`.
        """
        reward_units = self.reward_units(fragments)
        self.initialize_return_scales(reward_units)
        sampled = self._compute_all_rows(fragments)
        batches = {}
        for name, parts in self.peers.route_rows(sampled).items():
            batch = concatenate(parts)
            if self.peers.gather_replicas(self.count_rows(batch)).sum() > 1:
                with name_policy_in_errors(name):
                    batches[name] = self.prepare_batch(name, batch, reward_units[name])
        return batches

    def compute_rows(self, name: str, fragments: list[Fragment]) -> Batch:
        """Return the experience of a policy's agents, with advantages and value targets in reward units."""
        return concatenate(self._targets(self.policies[name], self.team.members(name), fragments))

    def _targets(
        self, policy: ActorCritic, agents: slice | np.ndarray, fragments: list[Fragment]
    ) -> list[Batch]:
        gamma = self.config.model.gamma
        gae_lambda = self.config.training.gae_lambda
        scaler = self._team_scaler() if policy.centralized_critic else None
        return [compute_targets(f, policy, agents, gamma, gae_lambda, scaler) for f in fragments]

    def _compute_all_rows(self, fragments: list[Fragment]) -> dict[str, Batch]:
        """Return `compute_rows` of every policy, computed in stacks where possible."""
        rows: dict[str, Batch] = {}
        if self._learns_in_stacks:
            members = {name: np.asarray(self.team.members(name)) for name in self.policies}
            steps = max(fragment.env_steps for fragment in fragments)
            for names in plan_stacks({name: steps * len(agents) for name, agents in members.items()}):
                agents = np.concatenate([members[name] for name in names])
                with suppress(TrainingDivergedError), torch.no_grad():  # the loop below names the policy
                    parts = self._targets(self._stack(names), agents, fragments)
                    counts = [[int(f.active[:, :, members[n]].sum()) for n in names] for f in fragments]
                    by_policy = zip(*map(split_batch, parts, counts, strict=True), strict=True)
                    rows.update(zip(names, map(concatenate, by_policy), strict=True))
        for name in self.policies:
            if name not in rows:
                with name_policy_in_errors(name):
                    rows[name] = self.compute_rows(name, fragments)
        return {name: rows[name] for name in self.policies}

    def prepare_batch(self, name: str, batch: Batch, reward_unit: float) -> Batch:
        """Return a batch with standardised advantages and normalised value targets.

        Value targets are normalised by the running statistics of the returns (PopArt).

        With factored credit, each action component has its own advantages, which are centred on their own
        mean. All components are divided by the same standard deviation, so that the small advantages of an
        unimportant component stay small.
        """
        policy = self.policies[name]
        advantages = masked_column(batch, "advantages")
        rows = len(advantages)
        mean = self.peers.average(advantages.mean(0), rows)  # () or (C,)
        std = float(self.peers.average((advantages - mean).double().square().mean(), rows).sqrt())
        batch["advantages"] = (batch["advantages"] - mean) / max(MIN_ADVANTAGE_STD * reward_unit, std)
        if policy.return_scaler is not None:
            self.scale_returns(name, masked_column(batch, "targets"), [[policy.value.output]])
            batch["targets"] = policy.return_scaler.from_returns(batch["targets"])
        return batch

    def _minibatches_per_epoch(self, batches: dict[str, Batch], steps: int) -> int:
        """Return the number of minibatches per epoch, which is the same for all workers.

        It gives the policy with the most rows at most ``training.batch_size`` rows per minibatch, counted
        over all its replicas. ``steps`` is the length of this worker's sequences, for a recurrent network.
        """
        lengths = [len(batches[name]["actions"]) if name in batches else 0 for name in self.policies]
        gathered = self.peers.gather([steps, *lengths])  # (W, 1 + policies)
        size = self.config.training.batch_size
        if next(iter(self.policies.values())).memory_size:
            size = max(1, size // int(gathered[:, 0].max()))  # sequences
        return math.ceil(gathered[:, 1:].sum(0).max() / size)

    def count_rows(self, batch: Batch) -> int:
        """Return the number of steps in a batch in which the agent is active."""
        return int(batch["active"].sum()) if "memory" in batch else len(batch["actions"])

    def _team_scaler(self) -> ObservationScaler | None:
        """Return one scaler that normalises each agent's observations as its policy does, if any does."""
        policies = [self.policies[name] for name in self.team.policies]
        scalers = [policy.observation_scaler for policy in policies if policy.observation_scaler is not None]
        return stack_scalers(scalers, self.team.assignment) if scalers else None

    def loss(self, name: str, batch: Batch) -> tuple[torch.Tensor, UpdateMetrics]:
        """Return PPO's loss on a minibatch, and the metrics to log.

        The loss is the clipped surrogate loss, plus the weighted value loss, minus the entropy bonus.

        With factored credit, each of the C action components has its own reward. The log-probabilities,
        values, advantages and targets then have the shape (rows, C). The surrogate loss is clipped for each
        component and summed over the components. The value loss is averaged over the components. This gives
        the policy gradient with an action-dependent factored baseline (Wu et al. 2018). A component gets no
        credit for rewards that it cannot influence (factored policy gradients, Spooner et al. 2021).
        """
        return self._loss(self.policies[name], batch)

    def _loss(self, policy: ActorCritic, batch: Batch) -> tuple[torch.Tensor, UpdateMetrics]:
        """Return the `loss` and its metrics: scalars for one policy, and (P,) for a stack."""
        training = self.config.training
        distribution, values = policy.evaluate(batch)
        blocks = (policy.stack_size,) if policy.stack_size > 1 else ()
        shape = (*blocks, len(values) // policy.stack_size, -1)  # ([P,] rows, C or 1)
        old_log_prob, advantages, targets = (
            masked_column(batch, column).reshape(shape) for column in ("log_probs", "advantages", "targets")
        )

        def mean(x: torch.Tensor) -> torch.Tensor:
            return (x * batch[PADDING_WEIGHTS].view(shape) if PADDING_WEIGHTS in batch else x).mean((-2, -1))

        log_prob = distribution.log_prob(masked_column(batch, "actions")).reshape(shape)
        log_ratio = log_prob - old_log_prob
        ratio = log_ratio.exp()
        surrogate = advantages * (ratio if self.clips else log_prob)
        if self.clips:  # the minimum of both, in a form with a shorter backward pass
            clipped = advantages * ratio.detach().clamp(1.0 - training.clip_param, 1.0 + training.clip_param)
            surrogate = torch.where(clipped < surrogate, clipped, surrogate)
        components = advantages.shape[-1]
        policy_loss = mean(surrogate) * -components
        error = values.reshape(shape) - targets
        value_loss = mean(error * error)
        entropy = mean(distribution.entropy().reshape(shape))
        loss = policy_loss.add(value_loss, alpha=VALUE_WEIGHT).sub(entropy, alpha=self.entropy_coeff)
        with torch.no_grad():
            both = torch.stack([error, targets])
            error_variance, target_variance = mean((both - mean(both)[..., None, None]).square())
            metrics = {
                "policy_loss": policy_loss,
                "value_loss": value_loss,
                "entropy": entropy,
                # Schulman's estimate of KL(sampling policy || current policy)
                "kl_from_sampling": mean(ratio - 1.0 - log_ratio) * components,
                "explained_variance": 1.0 - error_variance / target_variance.clamp(min=1e-8),
            }
        return loss, metrics

    # Stacks of policies

    def _can_learn_in_stacks(self) -> bool:
        """Return whether policies can be stacked. Subclasses and replaced losses see one policy at a time."""
        policies = list(self.policies.values())
        has_own_loss = getattr(self.loss, "__func__", None) is _OWN_LOSS
        is_unchanged = type(self) in (PPO, PolicyGradient) and has_own_loss
        return is_unchanged and not policies[0].memory_size and can_stack(policies, _TRAINED_PARTS)

    def _stack(self, names: Sequence[str]) -> ActorCritic:
        return stack_actors([self.policies[name] for name in names], _TRAINED_PARTS)

    def _step_policies(
        self, names: Sequence[str], minibatch: dict[str, Batch]
    ) -> Iterator[tuple[str, UpdateMetrics]]:
        if not self._learns_in_stacks:
            yield from super()._step_policies(names, minibatch)
            return
        rows = {name: self.count_rows(minibatch[name]) for name in names if name in minibatch}
        for stack in plan_stacks(rows, padded=True):
            step = self._step_stack if len(stack) > 1 else super()._step_policies
            yield from step(stack, minibatch)

    def _step_stack(
        self, names: Sequence[str], minibatch: dict[str, Batch]
    ) -> Iterator[tuple[str, UpdateMetrics]]:
        """Compute several policies' gradients in one pass, and let each policy's optimiser apply its own."""
        losses, metrics = self._loss(self._stack(names), stack_batches([minibatch[name] for name in names]))
        by_policy = torch.stack([losses, *metrics.values()], dim=1).tolist()
        for name in names:
            self.optimizers[name].compute_gradients(None)
        losses.sum().backward()
        for name, (loss, *values) in zip(names, by_policy, strict=True):
            with name_policy_in_errors(name):
                check_loss(loss)
                norm = self.optimizers[name].apply_gradients()
            yield name, {"loss": loss, "gradient_norm": norm, **dict(zip(metrics, values, strict=True))}

    def set_schedules(self, env_steps: int) -> None:
        """Set the learning rate and the entropy coefficient to their values at ``env_steps``."""
        super().set_schedules(env_steps)
        start = self.config.training.entropy_coeff
        end = self.config.training.entropy_coeff_end
        bonus = LearningScheduler("linear", start, end, duration=total_env_steps(self.config))
        self.entropy_coeff = bonus.value(env_steps)


_OWN_LOSS = PPO.loss


class PolicyGradient(PPO):
    """The vanilla policy gradient, which trains for one epoch per batch by default.

    With ``gae_lambda=1``, this is REINFORCE with a baseline.
    """

    default_num_epochs = 1
    clips = False


# Advantages and value targets


def compute_targets(
    fragment: Fragment,
    policy: ActorCritic,
    agents: slice | np.ndarray,
    gamma: float,
    gae_lambda: float,
    team_scaler: ObservationScaler | None = None,
) -> Batch:
    """Turn the experience of ``agents`` in a fragment into a batch with advantages and value targets.

    The advantages and value targets are in reward units. Each tensor in the batch has one row per step,
    environment and agent, sorted in that order. Steps in which an agent is inactive are left out. For a
    recurrent network, each tensor instead holds whole sequences, with the shape (B * n, T, ...). The
    rows of a stack are sorted by policy first.

    A centralised critic needs the observations of all agents, which ``team_scaler`` scales. If
    ``team_scaler`` is None, the policy's own scaler is used.

    Raises:
        TrainingDivergedError: rewards, observations or values are not finite.
    """
    active = fragment.active[:, :, agents]  # (T, B, n)
    x, joint = _fragment_inputs(policy, fragment, agents, team_scaler)  # (T + 1, B, n, ...)
    final_observations = fragment.final_observations[None]  # (1, D, N, ...)
    finals, final_joint = _scaled_inputs(policy, final_observations, agents, team_scaler)  # (1, D, n, ...)
    inputs, final_inputs = x, finals
    if policy.critic_uses_hidden_state:
        inputs, final_inputs = _hidden_states(policy, fragment, x, finals, agents)
    values = _predict_returns(policy, inputs, joint)
    final_values = _predict_returns(policy, final_inputs, final_joint)[0]
    advantages = generalized_advantages(
        fragment.rewards[:, :, agents],
        values,
        final_values,
        fragment.terminated[:, :, agents],
        fragment.done,
        active,
        gamma=gamma if fragment.discounts is None else fragment.discounts[:, :, agents],
        gae_lambda=gae_lambda,
        truncated=None if fragment.truncated is None else fragment.truncated[:, :, agents],
    )
    if not np.isfinite(advantages[active]).all():
        raise TrainingDivergedError(
            "the advantages contain NaN or infinity, so the weights were not changed. Check the rewards, "
            "observations and value estimates for NaN or infinite values"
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
        arrays |= {"starts": _episode_starts(fragment, agents)[:-1], "active": active}
    columns = {name: as_tensor(array, policy.device) for name, array in arrays.items()}
    columns["observations"] = x[:-1]
    if joint is not None:
        columns["joint"] = joint[:-1]
    return _flatten_steps(columns, fragment, agents, policy)


def _flatten_steps(
    columns: Batch, fragment: Fragment, agents: slice | np.ndarray, policy: ActorCritic
) -> Batch:
    """Reshape ``columns`` (T, B, n, ...) to the active rows, or to sequences (B * n, T, ...) if recurrent."""
    if fragment.memory is not None:
        sequences = {name: column.flatten(1, 2).transpose(0, 1) for name, column in columns.items()}
        return {**sequences, "memory": as_tensor(fragment.memory[:, agents], policy.device).flatten(0, 1)}
    active = to_rows(as_tensor(fragment.active[:, :, agents]), 2, policy.stack_size).numpy()
    rows = slice(None) if active.all() else np.flatnonzero(active)
    return {name: to_rows(column, 2, policy.stack_size)[rows] for name, column in columns.items()}


def _fragment_inputs(
    policy: ActorCritic, fragment: Fragment, agents: slice | np.ndarray, team_scaler: ObservationScaler | None
) -> tuple[torch.Tensor, torch.Tensor | None]:
    """Return a fragment's `_scaled_inputs`, with its ``team_observations`` in the `moved_steps`."""
    x, joint = _scaled_inputs(policy, fragment.observations, agents, team_scaler)
    if joint is not None and fragment.team_observations is not None:
        teams = fragment.team_observations[:, :, agents]  # (steps, B, n, N, *shape)
        _, moved = _scaled_inputs(policy, teams.reshape(1, -1, *teams.shape[3:]), slice(1), team_scaler)
        assert moved is not None
        joint = joint.clone()
        joint[moved_steps(fragment.held_steps)] = moved.reshape(-1, *joint.shape[1:])
    return x, joint


def _scaled_inputs(
    policy: ActorCritic,
    observations: np.ndarray,
    agents: slice | np.ndarray,
    team_scaler: ObservationScaler | None,
) -> tuple[torch.Tensor, torch.Tensor | None]:
    """Return the scaled observations (T, B, n, ...) and any centralised critic's input (T, B, n, N * F)."""
    raw = as_tensor(observations, policy.device)
    if not policy.centralized_critic:
        raw = raw[:, :, agents]
    if team_scaler is None:
        x = from_rows(policy.scaled(to_rows(raw, 2, policy.stack_size)), raw.shape[:3], policy.stack_size)
    else:
        x = team_scaler(raw.reshape(*raw.shape[:3], *policy.input_shape))
    if not policy.centralized_critic:
        return x, None
    joint = self_features(x, policy.input_shape).flatten(2)
    x = x[:, :, agents]
    return x, joint[:, :, None].expand(-1, -1, x.shape[2], -1)


@torch.no_grad()
def _predict_returns(policy: ActorCritic, x: torch.Tensor, joint: torch.Tensor | None) -> np.ndarray:
    """Return the critic's values on the scale of the raw rewards. All arrays start with (T, B, n)."""
    steps = max(1, _MAX_CRITIC_ROWS // max(1, x.shape[1] * x.shape[2]))
    if len(x) > steps:
        parts = (slice(start, start + steps) for start in range(0, len(x), steps))
        return np.concatenate(
            [_predict_returns(policy, x[t], None if joint is None else joint[t]) for t in parts]
        )
    size = policy.stack_size
    values = policy.values(to_rows(x, 2, size), None if joint is None else to_rows(joint, 2, size))
    returns = values if policy.return_scaler is None else policy.return_scaler.to_returns(values)
    return from_rows(returns, x.shape[:3], size).cpu().numpy()


def _episode_starts(fragment: Fragment, agents: slice | np.ndarray) -> np.ndarray:
    """Return a mask (T + 1, B, n) of the steps at which the recurrent hidden state is reset.

    Step 0 is never marked, because it starts from the hidden state stored in the fragment.
    """
    assert fragment.hidden_resets is not None
    hidden_resets = fragment.hidden_resets[:, :, agents]
    return np.concatenate([np.zeros_like(hidden_resets[:1]), hidden_resets])


@torch.no_grad()
def _hidden_states(
    policy: ActorCritic, fragment: Fragment, x: torch.Tensor, finals: torch.Tensor, agents: slice | np.ndarray
) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the recurrent network's hidden states after the fragment's observations.

    The first result (T + 1, B, n, M) holds the state after each observation in ``x``. The second result
    (1, D, n, M) holds the state after the final observation of each finished episode.
    """
    assert fragment.memory is not None
    memory = as_tensor(fragment.memory[:, agents], policy.device).flatten(0, 1)  # (B * n, M)
    starts = as_tensor(_episode_starts(fragment, agents), policy.device)
    active = torch.ones_like(starts)  # the last observation is read for bootstrapping
    active[:-1] = as_tensor(fragment.active[:, :, agents], policy.device)
    if fragment.truncated is not None:  # as is a truncated agent's final one
        active[1:] |= as_tensor(fragment.truncated[:, :, agents], policy.device)
    hidden = policy.hidden_states(x.flatten(1, 2), memory, starts.flatten(1, 2), active.flatten(1, 2))
    hidden = hidden.unflatten(1, x.shape[1:3])
    before = hidden[:-1][as_tensor(fragment.done, policy.device)]  # (D, n, M)
    _, final_hidden = policy.torso.recurrent_step(finals.flatten(0, 2), before.flatten(0, 1))
    return hidden, final_hidden.unflatten(0, finals.shape[:3])


def generalized_advantages(
    rewards: np.ndarray,
    values: np.ndarray,
    final_values: np.ndarray,
    terminated: np.ndarray,
    done: np.ndarray,
    active: np.ndarray,
    *,
    gamma: float | np.ndarray,
    gae_lambda: float,
    truncated: np.ndarray | None = None,
) -> np.ndarray:
    """Return generalised advantage estimates (T, B, N) float32 (Schulman et al. 2016).

    Adding ``values`` to the result gives the critic's training targets.

    ``rewards``, ``terminated`` and ``active`` are (T, B, N), and ``done`` is (T, B). ``values`` is
    (T + 1, B, N); its last row holds the bootstrap values. ``final_values`` (D, N) holds the values of the
    final observations of the D finished episodes, ordered by (t, env). ``gamma`` may be (T, B, N) too.

    If an agent terminates, its return is not bootstrapped. If its episode is truncated, the return is
    bootstrapped from the episode's final observation. Where only the agent is ``truncated`` (T, B, N), it
    is bootstrapped from the next step's value. Advantages never carry over any of these ends.

    Steps in which an agent is inactive are skipped, and the results for those steps are undefined. For
    example, if an agent acts in steps 2 and 5 only, step 5 is treated as directly following step 2, with no
    extra discounting. If the fragment or episode ends while the agent is inactive, the return is bootstrapped
    from the observation that the agent would have received at that point.
    """
    if rewards.ndim == 4:
        terminated = terminated[..., None]
        active = active[..., None]
    first = np.cumsum([0, *done.sum(1)])  # (T + 1,) episodes that ended before each step
    advantages = np.zeros(rewards.shape, np.float32)
    value = values[-1].copy()  # (B, N) of each row's successor
    advantage = np.zeros_like(values[-1])  # (B, N) of each row's successor
    for t in range(len(rewards) - 1, -1, -1):
        value[done[t]] = final_values[first[t] : first[t + 1]]
        advantage[done[t]] = 0.0
        if truncated is not None:
            value[truncated[t]] = values[t + 1][truncated[t]]
            advantage[truncated[t]] = 0.0
        nonterminal = ~terminated[t]
        discount = gamma[t] if isinstance(gamma, np.ndarray) else gamma
        estimate = rewards[t] + discount * nonterminal * (value + gae_lambda * advantage) - values[t]
        advantages[t] = estimate
        value = np.where(active[t], values[t], value)
        advantage = np.where(active[t], estimate, advantage)
    return advantages
