"""The two phases of a decision: agents prepare their messages, and act on those that they heard.

Axes: B environments, n agents of one decider, m agents that were heard, M neighbours, C message size,
O network outputs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Literal, Protocol

import numpy as np
import torch

from camac_dra.utils.errors import ModelError

Audience = Literal["nobody", "neighbours", "everyone"]


@dataclass(frozen=True, slots=True)
class Prepared:
    """The result of a decision's first phase.

    Attributes:
        inputs: the decoded observations, which only the decider itself reads.
        message: one finite message per agent, (B, n, C) for neighbours or (B, n, ...) for everyone.
    """

    inputs: Any
    message: np.ndarray | None = None


@dataclass(frozen=True, slots=True)
class Heard:
    """The messages that arrived in time for a decision.

    Attributes:
        messages: from neighbours, (B, n, M, C) in the order of the rows of a ``graph`` observation. From
            everyone, (B, m, ...) in any order, including the decider's own.
        mask: from neighbours, (B, n, M), false for slots without a message; otherwise None.
    """

    messages: np.ndarray
    mask: np.ndarray | None = None


class Decider(Protocol):
    """The decision of a fixed set of agents, split in two so that messages can travel in between.

    A network supplies one through `BaseModel.make_decider`.
    """

    @property
    def audience(self) -> Audience:
        """The receivers of an agent's message."""
        ...

    def prepare(self, observations: np.ndarray) -> Prepared:
        """Decode the environment's observations (B, n, ...), and compute the agents' messages."""
        ...

    def act(self, prepared: Prepared, heard: Any) -> np.ndarray:
        """Return a network's outputs (B, n, O). ``heard`` is a `Heard`, or None without an audience.

        The decider of a whole policy returns actions (B, n, *action_shape) instead.
        """
        ...


@dataclass(frozen=True)
class SilentDecider:
    """The decider of agents that send nothing. ``actions`` maps their observations to their actions."""

    actions: Callable[[np.ndarray], np.ndarray]
    audience: Audience = "nobody"

    def prepare(self, observations: np.ndarray) -> Prepared:
        """Keep the observations."""
        return Prepared(observations)

    def act(self, prepared: Prepared, heard: None) -> np.ndarray:
        """Return the actions (B, n, *action_shape)."""
        return self.actions(prepared.inputs)


@dataclass(frozen=True)
class JointDecider:
    """The deciders of several networks as one. Every network hears all the messages that arrive.

    Attributes:
        groups: for each network, the positions of its agents among the n agents, and its decider.
        choose: maps the joined outputs (B, n, O) to the result of `act`.
    """

    groups: Sequence[tuple[Any, Decider]]
    choose: Callable[[torch.Tensor], np.ndarray]

    @property
    def audience(self) -> Audience:
        """The audience that all the networks have."""
        return self.groups[0][1].audience

    @torch.no_grad()
    def prepare(self, observations: np.ndarray) -> Prepared:
        """Prepare each network's agents, and join their messages in the order of the groups."""
        parts = [decider.prepare(observations[:, selector]) for selector, decider in self.groups]
        messages: list[Any] = [part.message for part in parts]
        message = np.concatenate(messages, axis=1) if all(np.ndim(part) > 2 for part in messages) else None
        if message is None or message.shape[:2] != observations.shape[:2]:
            raise ModelError(
                "a decider's message must have the shape (environments, agents, size), got "
                f"{np.shape(messages[0])} for observations {observations.shape}"
            )
        return Prepared(parts, message)

    @torch.no_grad()
    def act(self, prepared: Prepared, heard: Heard) -> np.ndarray:
        """Return the result of ``choose`` for the outputs of all networks."""
        parts = [
            (selector, torch.as_tensor(decider.act(part, heard)).flatten(2))
            for (selector, decider), part in zip(self.groups, prepared.inputs, strict=True)
        ]
        return self.choose(merge_groups(parts))


def decide_together(decider: Decider, observations: np.ndarray) -> np.ndarray:
    """Return the decision of agents that address everyone, and hear only each other."""
    prepared = decider.prepare(observations)
    assert prepared.message is not None
    return decider.act(prepared, Heard(prepared.message))


def merge_groups(parts: Sequence[tuple[Any, torch.Tensor]]) -> torch.Tensor:
    """Merge pairs of agents' positions and their results (B, agents, O) into one tensor (B, n, O)."""
    selector, first = parts[0]
    if isinstance(selector, slice):
        return first
    order = np.argsort(np.concatenate([selector for selector, _ in parts]))
    return torch.cat([part for _, part in parts], dim=1)[:, order]
