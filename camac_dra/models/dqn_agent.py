"""A self-contained, single-agent implementation of deep Q-learning."""

import copy
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any

import numpy as np
import torch
from gymnasium import spaces
from torch.nn import functional

from camac_dra.models.base import BaseModel
from camac_dra.models.checkpoints import TrainedPolicy
from camac_dra.models.devices import device_of
from camac_dra.models.files import load_weights
from camac_dra.models.replay_buffer import ExperienceBuffer
from camac_dra.models.scaling import ObservationScaler, ReturnScaler, RunningMoments
from camac_dra.models.value_networks import QNetwork, best_values
from camac_dra.utils.customisation import same_objects
from camac_dra.utils.errors import ActionError, CheckpointError, ModelError, TrainingDivergedError


class DQNAgent(BaseModel):
    """Deep Q-Network agent (Mnih et al. 2015): epsilon-greedy, with replay and a target network.

    With ``double``, the online network selects the next action and the target network evaluates that action
    (van Hasselt et al. 2016). ``dueling`` separates the state value from the advantages (Wang et al. 2016).
    The model's outputs are the online network's Q-values.

    The agent can be trained by calling `update` or by a `Trainer`. `update` uses all the hyperparameters
    passed to the constructor. A `Trainer` uses only the constructor's ``learning_rate``, and reads the other
    hyperparameters from its own configuration.

    With ``normalize_observations``, the model includes an observation scaler with frozen statistics. A
    `Trainer` sets these statistics, or `load` reads them from a checkpoint.

    `save` stores the networks, the optimiser and the random generator, but not the replay buffer. Methods
    that take arrays work whether the model is on the CPU or on a GPU.
    """

    _hyperparameters = (
        *("learning_rate", "gamma", "double"),
        *("target_update_freq", "batch_size", "replay_buffer_size"),
    )

    def __init__(
        self,
        state_size: int,
        action_size: int,
        learning_rate: float = 1e-3,
        *,
        hidden_sizes: Sequence[int] = (128, 128),
        activation: str = "relu",
        gamma: float = 0.99,
        double: bool = True,
        dueling: bool = True,
        normalize_observations: bool = False,
        target_update_freq: int = 1000,
        batch_size: int = 32,
        replay_buffer_size: int = 10_000,
        seed: int | None = None,
    ) -> None:
        """Build the online network, the target network and the replay buffer.

        ``target_update_freq`` is the number of gradient steps between updates of the target network.
        ``seed`` determines the initial weights and all random sampling.
        """
        super().__init__(state_size, action_size)
        # `double` is stored as `double_q`, because `nn.Module` has a method of that name.
        self.learning_rate = learning_rate
        self.gamma = gamma
        self.double_q = double
        self.target_update_freq = target_update_freq
        self.batch_size = batch_size
        sizes: dict[str, Any] = {"hidden_sizes": hidden_sizes, "activation": activation, "dueling": dueling}
        self.online = QNetwork(state_size, action_size, seed=seed, **sizes)
        self.target = copy.deepcopy(self.online).requires_grad_(False)
        self.observation_scaler = ObservationScaler(state_size) if normalize_observations else None
        self.updates = 0  # gradient steps so far
        self._rng = np.random.default_rng(seed)
        self._memory = ExperienceBuffer(replay_buffer_size, seed=self._rng)

    def forward(self, state: torch.Tensor) -> torch.Tensor:
        """Map (..., state_size) to Q-values (..., action_size)."""
        return self.online(self._normalize(state))

    def _normalize(self, state: torch.Tensor) -> torch.Tensor:
        return state if self.observation_scaler is None else self.observation_scaler(state)

    def outputs(self, observations: torch.Tensor) -> torch.Tensor:
        """Map observations (rows, *shape) to Q-values (rows, action_size).

        Each observation must have ``state_size`` elements.
        """
        is_flat = observations.shape[-1] == self.input_size
        return self(observations if is_flat else observations.flatten(1))

    @torch.no_grad()
    def get_q_values(self, state: np.ndarray) -> np.ndarray:
        """Return the Q-values (..., action_size) float32 of states (..., state_size)."""
        return self(torch.as_tensor(_as_array(state), device=device_of(self.online))).cpu().numpy()

    def select_action(self, state: np.ndarray, epsilon: float = 0.0) -> int:
        """Return a random action with probability ``epsilon``, otherwise the greedy action.

        ``state`` is an observation of ``state_size`` numbers, of any shape.
        """
        if epsilon > 0.0 and self._rng.random() < epsilon:
            return int(self._rng.integers(self.output_size))
        return int(self.get_q_values(self._validate_state(state)).argmax())

    @cached_property
    def _optimizer(self) -> torch.optim.Optimizer:
        """The optimiser, created on first use because building the first one triggers slow imports."""
        return torch.optim.Adam(self.online.parameters(), lr=self.learning_rate, fused=True)

    def _sync_optimizer(self) -> None:
        """Apply the current ``learning_rate``, and start a new optimiser if layers have been replaced."""
        if not same_objects(self._optimizer.param_groups[0]["params"], self.online.parameters()):
            del self._optimizer
        self._optimizer.param_groups[0]["lr"] = self.learning_rate

    def _apply(self, fn: Callable[[torch.Tensor], torch.Tensor], recurse: bool = True) -> DQNAgent:
        """Keep the optimiser state on the weights' device and dtype when torch moves or casts the model."""
        super()._apply(fn, recurse)
        if "_optimizer" in vars(self):
            # Loading puts the state of each parameter on that parameter's device.
            self._optimizer.load_state_dict(self._optimizer.state_dict())
        return self

    def update(
        self, state: np.ndarray, action: int, reward: float, next_state: np.ndarray, done: bool
    ) -> float:
        """Store a transition, take one gradient step on a replayed batch, and return the loss.

        ``done`` means that the episode terminated; pass False if it was only truncated. The loss is the mean
        Huber loss of the temporal-difference errors over up to ``batch_size`` transitions.

        Raises:
            ActionError: the action does not exist.
            ModelError: a state has the wrong size, or a state or the reward is not finite.
            TrainingDivergedError: the loss is not finite; the weights were not changed.
        """
        if not 0 <= action < self.output_size or int(action) != action:
            raise ActionError(f"action must be an integer from 0 to {self.output_size - 1}, got {action!r}")
        if not np.isfinite(reward):
            raise ModelError(f"reward must be finite, got {reward}")
        self._memory.add(
            (self._validate_state(state), int(action), reward, self._validate_state(next_state), done)
        )
        batch = self._memory.draw(min(self.batch_size, len(self._memory)))
        device = device_of(self.online)
        next_states = torch.as_tensor(batch.next_states, device=device)
        with torch.no_grad():
            next_values = best_values(
                self.target(self._normalize(next_states)), self(next_states) if self.double_q else None
            )
        targets = batch.rewards + self.gamma * batch.discounts * next_values[:, 0].cpu().numpy()
        q = self(torch.as_tensor(batch.states, device=device))  # (rows, A)
        chosen = q.gather(1, torch.as_tensor(batch.actions, device=device)[:, None])[:, 0]
        loss = functional.smooth_l1_loss(chosen, torch.as_tensor(targets, device=device))
        if not torch.isfinite(loss):
            raise TrainingDivergedError(f"the Q-learning loss must be finite, got {loss.item()}")
        self._sync_optimizer()
        self._optimizer.zero_grad()
        loss.backward()
        self._optimizer.step()
        self.updates += 1
        if self.updates % self.target_update_freq == 0:
            self.target.load_state_dict(self.online.state_dict())
        return loss.item()

    def _validate_state(self, state: np.ndarray) -> np.ndarray:
        array = _as_array(state).reshape(-1)
        if array.size != self.input_size:
            raise ModelError(f"state must have {self.input_size} elements, got {array.size}")
        if not np.isfinite(array).all():
            raise ModelError(f"state must be finite, got {array[~np.isfinite(array)][0]}")
        return array

    def act_as(self, trained: TrainedPolicy) -> None:
        """Load the networks of a policy trained with ``model.type: dqn``. On failure the model is unchanged.

        This agent also adopts the policy's observation normalisation and activation function. Its replay
        buffer and optimiser are reset.

        Raises:
            CheckpointError: the policy has a different model type or different sizes.
        """
        trained_config = trained.settings["model"]
        config = self.get_config()
        sizes = {name: (config[name], trained_config[name]) for name in ("hidden_sizes", "dueling")}
        sizes["state_size"] = (self.input_size, trained.observation_size)
        actions = trained.action_space
        size = int(actions.n) if isinstance(actions, spaces.Discrete) else actions
        trained.check_compatible("DQNAgent", ["dqn"], {**sizes, "action_size": (self.output_size, size)})
        prefixes = {"valued.": "online.", "target.": "target.", "observation_scaler.": "observation_scaler."}
        weights = {
            f"{new}{name.removeprefix(old)}": value
            for name, value in trained.weights.items()
            for old, new in prefixes.items()
            if name.startswith(old)
        }
        previous_scaler = self.observation_scaler
        scaled = trained.scales_observations
        self.observation_scaler = (previous_scaler or ObservationScaler(self.input_size)) if scaled else None
        self.to(device_of(self.online))  # a new scaler is on the CPU
        try:
            load_weights(self, weights, str(trained.path))
        except CheckpointError:
            self.observation_scaler = previous_scaler
            raise
        for network in (self.online, self.target):
            network.set_activation(trained_config["activation"])
        if "return_scaler.std" in trained.weights:  # Q-values are in real units here
            return_scaler = ReturnScaler()
            return_scaler.load_state_dict(
                {name: trained.weights[f"return_scaler.{name}"] for name in ("mean", "std")}
            )
            layers = [[n.advantage, *filter(None, [n.value])] for n in (self.online, self.target)]
            return_scaler.set_moments(RunningMoments(1.0, np.zeros(1), np.ones(1)), layers)
        self.__dict__.pop("_optimizer", None)
        self.updates = 0
        self._memory.clear()

    # Configuration and state

    def get_config(self) -> dict[str, Any]:
        """Return the constructor's arguments."""
        network = self.online.get_config()
        names = ("learning_rate", "gamma", "target_update_freq", "batch_size")
        return {
            "state_size": self.input_size,
            "action_size": self.output_size,
            **{name: network[name] for name in ("hidden_sizes", "activation", "dueling")},
            **{name: getattr(self, name) for name in names},
            "double": self.double_q,
            **({} if self.observation_scaler is None else {"normalize_observations": True}),
            "replay_buffer_size": self._memory.max_size,
        }

    def training_state(self) -> dict[str, Any]:
        """Return the optimiser state, the update count and the random generator state."""
        optimizer = self._optimizer.state_dict() if self.updates else None
        return {"optimizer": optimizer, "updates": self.updates, "rng": self._rng.bit_generator.state}

    def load_training_state(self, state: dict[str, Any]) -> None:
        """Restore the state returned by ``training_state`` and clear the replay buffer."""
        if state["optimizer"] is not None:
            self._optimizer.load_state_dict(state["optimizer"])
        self.updates = state["updates"]
        self._rng.bit_generator.state = state["rng"]
        self._memory.clear()


def _as_array(state: np.ndarray | torch.Tensor) -> np.ndarray:
    """Return a state as a float32 array, even if it is a tensor on a GPU."""
    return np.asarray(state.detach().cpu() if isinstance(state, torch.Tensor) else state, np.float32)
