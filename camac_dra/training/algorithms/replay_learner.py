"""What algorithms that learn from replayed experience share: remembering, drawing, normalising, state."""

from __future__ import annotations

import math
from abc import abstractmethod
from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np
import torch
from torch import nn

from camac_dra.environment.finite import all_finite
from camac_dra.models.replay_buffer import COLUMNS, ExperienceBuffer, Transitions
from camac_dra.models.team import Team
from camac_dra.training.algorithms.learner import (
    Batch,
    UpdateMetrics,
    Fragment,
    Learner,
    name_policy_in_errors,
    total_env_steps,
)
from camac_dra.utils.errors import CheckpointError, ExperienceError, TrainingDivergedError
from camac_dra.utils.schema import Config

# A short training learns from each row more often, up to so many times, until it makes so many updates. It is
# also cut into so many iterations, so that its agents soon do what they learned, of so many steps at least.
MIN_UPDATES = 400
MAX_EPOCHS = 8
MIN_ITERATIONS = 80
MIN_FRAGMENT_LENGTH = 10
SOFT_UPDATE_RATE = 0.01  # of a target network that moves at every update


class ReplayLearner(Learner):
    """Remembers what env runners sample, and learns from draws of that.

    Every policy has a buffer of its own, ``buffers``, with the rows of its agents while they take part. An
    iteration makes as many updates as it takes to learn from every row ``num_epochs`` times on average, and
    one at least. After every ``target_update_freq`` updates the target networks move towards the online ones.

    A policy's networks have ``valued``, whose values are learned, ``target``, which lags behind it, and
    ``return_scaler``, the units of both.
    """

    def __init__(self, config: Config, team: Team, policies: Mapping[str, Any] | None = None) -> None:
        """Take over the networks, or make them; nothing is remembered yet."""
        super().__init__(config, team, policies)
        self.updates = 0
        self.buffers = {name: self._make_buffer(number) for number, name in enumerate(self.policies)}
        self._update_debt = 0.0  # updates

    def _make_buffer(self, number: int) -> ExperienceBuffer:
        training = self.config.training
        seed = np.random.SeedSequence([training.seed, 2**31 + 2, number]).generate_state(1)[0]
        return ExperienceBuffer(training.replay_buffer_size, seed=int(seed))

    @abstractmethod
    def targets(self, name: str, batch: Batch) -> torch.Tensor:
        """Return what the values of what was done should be (rows,), in real units."""

    @staticmethod
    @abstractmethod
    def value_layers(network: Any) -> list[list[nn.Linear]]:
        """Return, of ``valued`` or its target, the layers that add up to a value, for each value it has."""

    def learn(self, fragments: list[Fragment], env_steps: int) -> dict[str, UpdateMetrics]:
        """Remember the fragments, and learn from what is remembered."""
        for name in self.buffers:
            with name_policy_in_errors(name):
                for fragment in fragments:
                    _check_finite(fragment, self.team.members(name))
            self.initialize_return_scale(name, fragments)
        rows = 0
        for name, buffer in self.buffers.items():
            for fragment in fragments:
                new = transitions(
                    fragment, self.team.members(name), self.config.training.n_step, self.config.model.gamma
                )
                buffer.extend(new)
                rows += len(new)
        self.scale_observations(fragments)
        updates = self._updates_due(rows)
        if not updates:
            self.set_schedules(env_steps)
            return {}
        self._update_return_scale()
        return self.update(self._replay(updates), env_steps)

    @property
    def num_epochs(self) -> int:
        """How often a row is learned from."""
        training = self.config.training
        rows = total_env_steps(self.config) * len(self.team.agent_ids) / len(self.buffers)
        needed = math.ceil(MIN_UPDATES * training.batch_size / rows)
        return training.num_epochs or min(needed, MAX_EPOCHS)

    @classmethod
    def sampled(cls, config: Config) -> tuple[int, int]:
        """Return the copies of the environment in a sampling process, and the steps of each in a fragment."""
        copies, steps = super().sampled(config)
        if config.training.fragment_length is None:
            iterations = MIN_ITERATIONS * copies * max(1, config.training.num_workers)
            steps = min(steps, max(MIN_FRAGMENT_LENGTH, total_env_steps(config) // iterations))
        return copies, steps

    def _updates_due(self, rows: int) -> int:
        """Return the updates to make after so many new rows; what is left over is owed."""
        if not any(map(len, self.buffers.values())):
            return 0
        self._update_debt += rows * self.num_epochs / (self.config.training.batch_size * len(self.buffers))
        updates = max(1, int(self._update_debt))
        self._update_debt -= updates
        return updates

    def _draw(self, name: str) -> Batch:
        """Return a minibatch, with the columns of `Transitions`."""
        buffer = self.buffers[name]
        drawn = buffer.draw(min(self.config.training.batch_size, len(buffer)))
        columns = {column: getattr(drawn, column) for column in COLUMNS}
        return {k: torch.from_numpy(v).to(self.device) for k, v in columns.items() if v is not None}

    def _replay(self, updates: int) -> Iterator[dict[str, Batch]]:
        """Yield minibatches, each drawn when the update on the last one is done."""
        filled = [name for name, buffer in self.buffers.items() if len(buffer)]
        for _ in range(updates):
            yield {name: self._draw(name) for name in filled}

    def _update_return_scale(self) -> None:
        """Adopt a batch of targets into the units of the values, keeping what both networks predict (PopArt,
        van Hasselt et al. 2016).
        """
        for name, buffer in self.buffers.items():
            policy = self.policies[name]
            if policy.return_scaler is None or not len(buffer):
                continue
            layers = [*self.value_layers(policy.valued), *self.value_layers(policy.target)]
            self.scale_returns(name, self.targets(name, self._draw(name)), layers)

    def after_step(self) -> None:
        """Let the target networks follow when it is time."""
        self.updates += 1
        frequency = self.config.model.target_update_freq
        rate = self.config.model.target_update_rate
        if self.updates % frequency == 0:
            self.update_targets(rate or (SOFT_UPDATE_RATE if frequency == 1 else 1.0))

    @torch.no_grad()
    def update_targets(self, rate: float) -> None:
        """Move all target networks towards their online ones by the share ``rate``."""
        for policy in self.policies.values():
            torch._foreach_lerp_(list(policy.target.parameters()), list(policy.valued.parameters()), rate)

    def get_state(self) -> dict[str, Any]:
        """Return all but what is remembered: copies, plain values and tensors."""
        return {**super().get_state(), "updates": self.updates, "owed": self._update_debt}

    def set_state(self, state: dict[str, Any], env_steps: int) -> None:
        """Continue exactly from what ``get_state`` returned, at ``env_steps`` of the schedules."""
        super().set_state(state, env_steps)
        self.updates, self._update_debt = int(state["updates"]), float(state["owed"])

    def get_memory(self) -> dict[str, Any] | None:
        """Return what is remembered with ``checkpoint_replay``: continuing is exact with it only."""
        if not self.config.training.checkpoint_replay:
            return None
        return {name: buffer.get_state() for name, buffer in self.buffers.items()}

    def set_memory(self, memory: dict[str, Any] | None) -> None:
        """Remember what `get_memory` returned; raise ``CheckpointError`` where it does not fit."""
        for name, buffer in self.buffers.items():
            buffer.clear()
            if memory is None:
                continue
            try:
                buffer.set_state(memory[name])
            except ExperienceError as error:
                raise CheckpointError(f"replay of policy {name!r}: {error}") from None

    def lost_on_resume(self) -> str | None:
        """Say what a training that was just resumed begins without, None where nothing is missing."""
        if any(map(len, self.buffers.values())):
            return None
        return (
            "What was remembered is not in the checkpoint: replay begins empty "
            "(training.checkpoint_replay: true keeps it)"
        )


def _check_finite(fragment: Fragment, agents: slice | np.ndarray) -> None:
    """Refuse rewards and observations of some agents that are not finite, before any is remembered."""
    rewards = fragment.rewards[:, :, agents][fragment.active[:, :, agents]]
    arrays = {"rewards": rewards, "observations": fragment.observations[:, :, agents]}
    names = [name for name, array in arrays.items() if not all_finite(array)]
    if names:
        raise TrainingDivergedError(
            f"{' and '.join(names)} must be finite to be learned from, got NaN or infinity; weights were not "
            "changed"
        )


def transitions(fragment: Fragment, agents: slice | np.ndarray, n: int, gamma: float) -> Transitions:
    """Return the active rows of the agents ``who`` as transitions over ``n`` steps (Sutton 1988).

    Where the episode or the fragment ends before, they are over fewer steps, and what follows is valued from
    there. Steps in which an agent takes no part are passed over, as if no time had gone by.
    """
    observations = fragment.observations[:, :, agents]  # (T + 1, B, m, *shape)
    shape = observations.shape[3:]
    after, successors = _successors(fragment, agents)
    rows = np.flatnonzero(fragment.active[:, :, agents])
    earned = fragment.rewards[:, :, agents].reshape(-1, *fragment.rewards.shape[3:])  # (rows,) or (rows, C)
    last = rows
    rewards = earned[rows].astype(np.float64)
    discounts = np.full(len(rows), gamma)
    for _ in range(n - 1):
        follows = successors[last] >= 0
        last = np.where(follows, successors[last], last)
        rewards += (np.where(follows, discounts, 0.0) * earned[last].T).T
        discounts = np.where(follows, discounts * gamma, discounts)
    ended = fragment.terminated[:, :, agents].reshape(-1)[last]
    finals = fragment.final_observations[:, agents].reshape(-1, *shape)
    masks = None
    if fragment.masks is not None:
        known = fragment.masks[:, :, agents].reshape(-1, fragment.masks.shape[-1])
        at_ends = np.ones((len(finals), known.shape[1]), bool)
        if fragment.final_masks is not None:
            at_ends = fragment.final_masks[:, agents].reshape(at_ends.shape)
        masks = np.concatenate([known, at_ends])[after[last]]
    flat = observations.reshape(-1, *shape)
    return Transitions(
        states=flat.take(rows, axis=0),
        actions=fragment.actions[:, :, agents].reshape(-1, *fragment.actions.shape[3:])[rows],
        rewards=rewards.astype(np.float32),
        next_states=np.concatenate([flat, finals]).take(after[last], axis=0),
        discounts=np.where(ended, 0.0, discounts).astype(np.float32),
        next_masks=masks,
    )


def _successors(fragment: Fragment, agents: slice | np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return what follows each row (T * B * m,): the observation, and the row of the next decision.

    Observations are counted through all times, copies and agents, and then through the last ones of episodes;
    where the episode or the fragment ends there is no next decision, -1.
    """
    active, terminated = fragment.active[:, :, agents], fragment.terminated[:, :, agents]  # (T, B, m)
    steps, copies, agents = active.shape
    numbers = np.arange((steps + 1) * copies * agents).reshape(steps + 1, copies, agents)
    finals = numbers.size + np.arange(int(fragment.done.sum()) * agents).reshape(-1, agents)  # (D, m)
    first = np.cumsum([0, *fragment.done.sum(1)])  # (T + 1,) episodes that ended before each step
    after = np.empty(active.shape, int)
    successors = np.empty(active.shape, int)
    seen = numbers[-1].copy()
    decided = np.full((copies, agents), -1)
    for t in range(steps - 1, -1, -1):
        ended = fragment.done[t]
        seen[ended] = finals[first[t] : first[t + 1]]
        decided[ended] = -1
        after[t], successors[t] = seen, np.where(terminated[t], -1, decided)
        seen = np.where(active[t], numbers[t], seen)
        decided = np.where(active[t], numbers[t], decided)
    return after.reshape(-1), successors.reshape(-1)
