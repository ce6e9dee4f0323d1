"""The base class of the off-policy algorithms: replay buffers and target networks."""

import math
from abc import abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import numpy as np
import torch
from torch import nn

from camac_dra.config.schema import Config
from camac_dra.environment.finite import all_finite
from camac_dra.models.actor import Actor
from camac_dra.models.replay_buffer import COLUMNS, ExperienceBuffer, Transitions
from camac_dra.models.scaling import ReturnScaler
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.learner import (
    Batch,
    Fragment,
    Learner,
    UpdateMetrics,
    name_policy_in_errors,
    total_env_steps,
)
from camac_dra.training.algorithms.transitions import n_step_transitions
from camac_dra.utils.errors import CheckpointError, ExperienceError, TrainingDivergedError

# A short run reuses each row up to MAX_EPOCHS times to reach MIN_UPDATES. It also shortens its fragments,
# down to MIN_FRAGMENT_LENGTH, to reach MIN_ITERATIONS, so that the agents soon act on their updated weights.
MIN_UPDATES = 400
MAX_EPOCHS = 8
MIN_ITERATIONS = 80
MIN_FRAGMENT_LENGTH = 10
MAX_SAVED_BYTES = 2**28  # of the replay buffers in a checkpoint, without ``checkpoint_replay``
SOFT_UPDATE_RATE = 0.01  # Polyak rate of a target network that moves at every update


class ReplayNetworks[ValueT: nn.Module](Actor):
    """An `Actor` with an online value network and its target network.

    Attributes:
        valued: the online network. Weight files use this name; code should use the `online` property.
        target: the target network, which lags behind the online network.
        return_scaler: converts the outputs of both networks to returns; None if returns are not normalised.
    """

    valued: ValueT
    target: ValueT
    return_scaler: ReturnScaler | None

    @property
    def online(self) -> ValueT:
        """The value network that is trained."""
        return self.valued

    def to_returns(self, values: torch.Tensor) -> torch.Tensor:
        """Convert values from the networks' scale to reward units."""
        return values if self.return_scaler is None else self.return_scaler.to_returns(values)

    def from_returns(self, returns: torch.Tensor) -> torch.Tensor:
        """Convert returns from reward units to the networks' scale."""
        return returns if self.return_scaler is None else self.return_scaler.from_returns(returns)


class ReplayLearner[NetworksT: ReplayNetworks[Any]](Learner[NetworksT]):
    """Stores sampled transitions in replay buffers, and trains on random minibatches from them.

    Each policy has its own buffer in ``buffers``. A buffer has one row for each step in which one of the
    policy's agents acted. An iteration runs enough updates to train on every row ``num_epochs`` times on
    average, and always runs at least one update. The target networks move towards the online networks every
    ``target_update_freq`` updates.
    """

    def __init__(
        self, config: Config, team: PolicyMapping, policies: Mapping[str, NetworksT] | None = None
    ) -> None:
        """Use the networks in ``policies``, or create new ones. The buffers start empty."""
        super().__init__(config, team, policies)
        self.updates = 0
        self.buffers = {name: self._make_buffer(index) for index, name in enumerate(self.policies)}
        self._update_debt = 0.0  # fractional updates carried over to the next iteration

    def _make_buffer(self, index: int) -> ExperienceBuffer:
        training = self.config.training
        seed = np.random.SeedSequence([training.seed, 2**31 + 2, index]).generate_state(1)[0]
        return ExperienceBuffer(self._in_transitions(training.replay_buffer_size), seed=int(seed))

    @property
    def agents_per_transition(self) -> int:
        """The number of agents in one transition. The settings count buffers and batches in agent steps."""
        return 1

    def _in_transitions(self, agent_steps: int) -> int:
        return max(1, agent_steps // self.agents_per_transition)

    def transitions(self, name: str, fragment: Fragment) -> Transitions:
        """Return the transitions in a fragment that go into the buffer of the policy ``name``."""
        agents = self.team.members(name)
        return n_step_transitions(fragment, agents, self.config.training.n_step, self.config.model.gamma)

    @abstractmethod
    def targets(self, name: str, batch: Batch) -> torch.Tensor:
        """Return the TD targets (rows,) of the chosen actions, in reward units."""

    @staticmethod
    @abstractmethod
    def value_layers(network: Any) -> list[list[nn.Linear]]:
        """Return a network's output layers, as one list of layers for each value that the network predicts.

        The outputs of the layers in one list are summed to give that value. For example, a dueling Q-network
        gives ``[[advantage, value]]``, and twin critics give two lists of one layer each.
        """

    def learn(self, fragments: list[Fragment], env_steps: int) -> dict[str, UpdateMetrics]:
        """Add the fragments to the replay buffers, and train on samples from the buffers."""
        for name in self.buffers:
            with name_policy_in_errors(name):
                for fragment in fragments:
                    _check_finite(fragment, self.team.members(name))
        self.initialize_return_scales(self.reward_units(fragments))
        rows = 0
        for name, buffer in self.buffers.items():
            for fragment in fragments:
                new = self.transitions(name, fragment)
                buffer.extend(new)
                rows += len(new) * self.agents_per_transition
        self.scale_observations(fragments)
        updates = self._updates_due(rows)
        if not updates:
            self.set_schedules(env_steps)
            return {}
        self._update_return_scale()
        return self.update(self._replay(updates), env_steps)

    @property
    def num_epochs(self) -> int:
        """The average number of times each transition is used for training."""
        training = self.config.training
        rows = total_env_steps(self.config) * len(self.team.agent_ids) / len(self.buffers)
        needed = math.ceil(MIN_UPDATES * training.batch_size / rows)
        return training.num_epochs or min(needed, MAX_EPOCHS)

    @classmethod
    def sampled(cls, config: Config) -> tuple[int, int]:
        """Return the number of environments per worker, and the steps per rollout fragment."""
        num_envs, steps = super().sampled(config)
        if config.training.fragment_length is None:
            iterations = MIN_ITERATIONS * num_envs * max(1, config.training.num_workers)
            steps = min(steps, max(MIN_FRAGMENT_LENGTH, total_env_steps(config) // iterations))
        return num_envs, steps

    def _updates_due(self, rows: int) -> int:
        """Return the updates that replay each of ``rows`` new transitions ``num_epochs`` times on average."""
        if not any(map(len, self.buffers.values())):
            return 0
        self._update_debt += rows * self.num_epochs / (self.config.training.batch_size * len(self.buffers))
        updates = max(1, int(self._update_debt))
        self._update_debt -= updates
        return updates

    def _draw(self, name: str) -> Batch:
        """Sample a minibatch from a replay buffer. The minibatch has the same columns as `Transitions`."""
        buffer = self.buffers[name]
        drawn = buffer.draw(min(self._in_transitions(self.config.training.batch_size), len(buffer)))
        columns = {column: getattr(drawn, column) for column in COLUMNS}
        return {k: torch.from_numpy(v).to(self.device) for k, v in columns.items() if v is not None}

    def _replay(self, updates: int) -> Iterator[dict[str, Batch]]:
        """Yield minibatches lazily, so that each one is sampled only after the previous gradient update."""
        filled = [name for name, buffer in self.buffers.items() if len(buffer)]
        for _ in range(updates):
            yield {name: self._draw(name) for name in filled}

    def _update_return_scale(self) -> None:
        """Update the return scalers, preserving both networks' outputs (PopArt, van Hasselt et al. 2016)."""
        for name, buffer in self.buffers.items():
            policy = self.policies[name]
            if policy.return_scaler is None or not len(buffer):
                continue
            self.scale_returns(name, self.targets(name, self._draw(name)), self.output_layers(policy))

    def output_layers(self, policy: NetworksT) -> list[list[nn.Linear]]:
        """Return the `value_layers` of all of a policy's networks that predict returns."""
        return [*self.value_layers(policy.online), *self.value_layers(policy.target)]

    def after_step(self) -> None:
        """Update the target networks every ``target_update_freq`` updates."""
        self.updates += 1
        frequency = self.config.model.target_update_freq
        rate = self.config.model.target_update_rate
        if self.updates % frequency == 0:
            self.update_targets(rate or (SOFT_UPDATE_RATE if frequency == 1 else 1.0))

    @torch.no_grad()
    def update_targets(self, rate: float) -> None:
        """Move each target network towards its online network by the fraction ``rate``."""
        for policy in self.policies.values():
            torch._foreach_lerp_(list(policy.target.parameters()), list(policy.online.parameters()), rate)

    def get_state(self, policies: Sequence[str] | None = None) -> dict[str, Any]:
        """Return a copy of the state without the replay buffers, as plain values and tensors."""
        return {**super().get_state(policies), "updates": self.updates, "owed": self._update_debt}

    def set_state(self, state: dict[str, Any], env_steps: int) -> None:
        """Restore a state from `get_state`, and set the hyperparameter schedules to step ``env_steps``."""
        super().set_state(state, env_steps)
        self.updates = int(state["updates"])
        self._update_debt = float(state["owed"])

    def get_memory(self) -> dict[str, Any] | None:
        """Return the contents of the replay buffers, or None if they are too large for a checkpoint."""
        size = sum(buffer.nbytes for buffer in self.buffers.values())
        if size > MAX_SAVED_BYTES and not self.config.training.checkpoint_replay:
            return None
        return {name: buffer.get_state() for name, buffer in self.buffers.items()}

    def set_memory(self, memory: dict[str, Any] | None) -> None:
        """Restore the replay buffers from the result of `get_memory`.

        Raises:
            CheckpointError: a saved buffer is incompatible with this learner's buffer.
        """
        for name, buffer in self.buffers.items():
            buffer.clear()
            if memory is None:
                continue
            try:
                buffer.set_state(memory[name])
            except ExperienceError as error:
                raise CheckpointError(f"replay buffer of policy {name!r}: {error}") from None

    def lost_on_resume(self) -> str | None:
        """Return a warning if the replay buffers were not restored, and None otherwise."""
        if any(map(len, self.buffers.values())):
            return None
        return (
            "The replay buffer is not in the checkpoint, so it starts empty. "
            "Set training.checkpoint_replay: true to save it in every checkpoint"
        )


def _check_finite(fragment: Fragment, agents: slice | np.ndarray) -> None:
    """Raise ``TrainingDivergedError`` if any of ``agents`` has a non-finite reward or observation."""
    rewards = fragment.rewards[:, :, agents][fragment.active[:, :, agents]]
    arrays = {"rewards": rewards, "observations": fragment.observations[:, :, agents]}
    names = [name for name, array in arrays.items() if not all_finite(array)]
    if names:
        raise TrainingDivergedError(
            f"the {' and '.join(names)} contain NaN or infinity. The weights were not changed"
        )
