"""The base class of online learners. Axes: n agents, F observed values, P premiums, R resources."""

import copy
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Self

import numpy as np
import torch
from numpy.typing import ArrayLike
from torch import nn

from camac_dra.models.deciding import Decider, SilentDecider
from camac_dra.models.stacking import stack_networks

LearnerState = dict[str, np.ndarray]
"""The learned state of n agents. The first axis of every array indexes the agents."""


@dataclass(frozen=True)
class OnlineSettings:
    """The settings of online learning. ``day`` is the number of steps per day."""

    day: int
    learning_rate: float
    seed: int
    updates_per_day: int = 2

    @property
    def interval(self) -> int:
        """The number of steps between consecutive learning updates."""
        return max(1, self.day // self.updates_per_day)


@dataclass(frozen=True)
class Update:
    """The result of one online learning update of n agents."""

    loss: np.ndarray  # (n,) of the candidate; NaN if skipped, or if no step of the history was valid
    accepted: np.ndarray  # (n,) bool, whether the candidate replaced the acting network
    skipped: int = 0  # agents that had nothing to learn, because their work cannot wait

    @classmethod
    def of(cls, learning: np.ndarray, loss: ArrayLike = np.nan, accepted: ArrayLike = False) -> Update:
        """Return the update of all agents, given the results of those in the mask ``learning`` (n,)."""
        update = cls(np.full(len(learning), np.nan), np.zeros(len(learning), bool), int((~learning).sum()))
        update.loss[learning] = loss
        update.accepted[learning] = accepted
        return update


class AgentLearner[Network: nn.Module](ABC):
    """Lets each of n agents act with its own network, and keep training it.

    The networks are batched only for speed, which does not affect what an agent learns. `update` may run in
    a different thread from `act` and `observe`, but calls to `update` must not overlap each other.

    Attributes:
        acting: the bidding networks. An update replaces this object and never mutates it.
        steps: the number of observations so far.
        updates_per_day: the `OnlineSettings.updates_per_day` that suits this learner.
    """

    updates_per_day = OnlineSettings.updates_per_day

    def __init__(self, networks: Sequence[Network], settings: OnlineSettings) -> None:
        """Start from copies of the trained ``networks``, one per agent."""
        self.acting = stack_networks(networks)
        self.steps = 0
        self._settings = settings
        self._accepted = np.zeros(len(networks), int)

    @classmethod
    def build(cls, networks: Sequence[Network], agents: Sequence[int], settings: OnlineSettings) -> Self:
        """Return the learner that a deployment uses for the agents with these indices."""
        return cls(networks, settings)

    @property
    def decider(self) -> Decider:
        """The decider of the current networks, for one environment. By default, the agents send nothing."""
        return SilentDecider(lambda observations: self.act(observations[0])[None])

    @abstractmethod
    def act(self, observations: np.ndarray) -> np.ndarray:
        """Return bids (n, P, R) for observations (n, F)."""

    @abstractmethod
    def observe(self, observations: np.ndarray) -> None:
        """Count a step, and keep its observations (n, F) for training."""

    @abstractmethod
    def update(self, pause: Callable[[], object] = lambda: None) -> Update:
        """Train on recent observations. ``pause`` is called between the parts of the work, and may block."""

    def mark_gap(self) -> None:  # noqa: B027 (optional)
        """Note that steps were missed, which matters only to a learner that keeps its own history."""

    @property
    def update_is_due(self) -> bool:
        """Whether a learning update is due. No update is due until there is one day of history."""
        return self.steps >= self._settings.day and self.steps % self._settings.interval == 0

    def get_state(self) -> LearnerState:
        """Return a copy of the state. Do not call this during an update."""
        return {
            **{name: tensor.numpy().copy() for name, tensor in self._tensors().items()},
            "steps": np.full(len(self._accepted), self.steps),
            "accepted": self._accepted.copy(),
        }

    def set_state(self, state: LearnerState) -> None:
        """Restore a state, whose agents may have been saved by different learners.

        Raises:
            KeyError, ValueError: the state does not match this learner's networks.
        """
        for name, tensor in self._tensors().items():
            tensor.copy_(torch.tensor(state[name].reshape(tensor.shape)))
        self.steps = int(state["steps"].max())
        self._accepted = state["accepted"].reshape(self._accepted.shape).copy()

    def _tensors(self) -> dict[str, torch.Tensor]:
        """Return the tensors of the state by name, without copying them."""
        return self.acting.state_dict(prefix="acting.")


def select_rows[Network: nn.Module](network: Network, rows: np.ndarray) -> Network:
    """Return a copy of a stacked network that has only the agents in ``rows``, a mask or indices."""
    selected = copy.deepcopy(network)
    for tensor in selected.state_dict(keep_vars=True).values():
        tensor.data = tensor.data[rows]
    return selected


def assign_rows[Network: nn.Module](network: Network, rows: np.ndarray, source: Network) -> None:
    """Overwrite the agents in ``rows`` with those of ``source``, which may also hold one for all of them."""
    for tensor, values in zip(network.state_dict().values(), source.state_dict().values(), strict=True):
        tensor[rows] = values
