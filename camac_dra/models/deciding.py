"""The two phases of a decision: agents prepare their messages, and act on those that they heard.

Axes: B environments, n agents of one decider, m agents that were heard, M neighbours, C message size,
O network outputs.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Literal, Protocol

import numpy as np
import torch

from camac_dra.models.layers import RecurrentTorso
from camac_dra.utils.errors import ModelError

Audience = Literal["nobody", "neighbours", "everyone"]
_MAX_PROBED_AGENTS = 16


@dataclass(frozen=True, slots=True)
class Prepared:
    """The result of a decision's first phase.

    Attributes:
        inputs: the decoded observations, which only the decider itself reads.
        message: one finite message per agent, (B, n, C) for neighbours or (B, n, ...) for everyone. A
            decider that ``sums_messages`` has one for all its agents, (B, 1, boards, C).
        masks: (B, n, A), false for invalid actions. The caller adds them for the decider of a whole policy.
    """

    inputs: Any
    message: np.ndarray | None = None
    masks: np.ndarray | None = None


@dataclass(frozen=True, slots=True)
class Heard:
    """The messages that arrived in time for a decision.

    Attributes:
        messages: from neighbours, (B, n, M, C) in the order of the rows of a ``graph`` observation. From
            everyone, (B, m, ...) in any order, including the decider's own.
        mask: from neighbours, (B, n, M), false for slots without a message; otherwise None.
        share: from everyone, the share of an agent's fellows whose messages are among these.
    """

    messages: np.ndarray
    mask: np.ndarray | None = None
    share: float = 1.0


class Decider(Protocol):
    """The decision of a fixed set of agents, split in two so that messages can travel in between.

    A network supplies one through `BaseModel.make_decider`. That of a `BoardModel` also has the attribute
    ``sums_messages``, which is True.
    """

    @property
    def audience(self) -> Audience:
        """The receivers of an agent's message."""
        ...

    def prepare(self, observations: np.ndarray) -> Prepared:
        """Decode the environment's observations (B, n, ...), and compute the agents' messages."""
        ...

    def act(self, prepared: Prepared, heard: Any) -> np.ndarray:
        """Return the outputs (B, n, O) of the network's ``forward``, given a `Heard` or, alone, None.

        The decider of a whole policy returns actions (B, n, *action_shape) instead.
        """
        ...


@dataclass(frozen=True)
class SilentDecider:
    """The decider of agents that send nothing. ``actions`` maps their observations to their actions."""

    actions: Callable[..., np.ndarray]
    audience: Audience = "nobody"

    def prepare(self, observations: np.ndarray) -> Prepared:
        """Keep the observations."""
        return Prepared(observations)

    def act(self, prepared: Prepared, heard: None) -> np.ndarray:
        """Return the actions (B, n, *action_shape)."""
        return self.actions(prepared.inputs, **_masks_keyword(prepared))


@dataclass(frozen=True)
class JointDecider:
    """The deciders of several networks as one. Every network hears all the messages that arrive.

    Attributes:
        groups: for each network, the positions of its agents among the n agents, its `Actor` and its decider.
        choose: maps the actors' joined outputs to the result of `act`.
        remember: maps a `RecurrentTorso`'s cell and its inputs (B, n, H) to the next hidden state (B * n, M).
    """

    groups: Sequence[tuple[Any, Any, Decider]]
    choose: Callable[..., np.ndarray]
    remember: Callable[[Any, torch.Tensor], torch.Tensor] = lambda cell, features: cell(
        features.flatten(0, 1)
    )

    @property
    def audience(self) -> Audience:
        """The audience that all the networks have."""
        return self.groups[0][-1].audience

    @property
    def sums_messages(self) -> bool:
        """Whether the agents send only the sum of their messages."""
        return sums_messages(self.groups[0][-1])

    @property
    def reads_own_row(self) -> bool:
        """Whether the agents need only the first row of a ``graph`` observation."""
        return getattr(self.groups[0][-1], "reads_own_row", False)

    @torch.no_grad()
    def prepare(self, observations: np.ndarray) -> Prepared:
        """Prepare each network's agents, and join their messages in the order of the groups."""
        parts = [decider.prepare(observations[:, selector]) for selector, _, decider in self.groups]
        messages: list[Any] = [part.message for part in parts]
        message = np.concatenate(messages, axis=1) if all(np.ndim(part) > 2 for part in messages) else None
        num_messages = len(parts) if self.sums_messages else observations.shape[1]
        if message is None or message.shape[:2] != (len(observations), num_messages):
            raise ModelError(
                "a decider's message must have the shape (environments, agents, size), got "
                f"{np.shape(messages[0])} for observations {observations.shape}"
            )
        return Prepared(parts, message)

    @torch.no_grad()
    def act(self, prepared: Prepared, heard: Heard) -> np.ndarray:
        """Return the result of ``choose`` for the outputs of all networks."""
        parts = []
        for (selector, actor, decider), part in zip(self.groups, prepared.inputs, strict=True):
            features = torch.as_tensor(decider.act(part, heard), device=actor.device).flatten(2)
            is_recurrent = isinstance(actor.torso, RecurrentTorso)
            rows = self.remember(actor.torso.cell, features) if is_recurrent else features.flatten(0, 1)
            outputs = actor.from_features(rows).t()
            parts.append((selector, outputs.unflatten(0, features.shape[:2]).cpu()))
        return self.choose(merge_groups(parts), **_masks_keyword(prepared))


def sums_messages(decider: Decider) -> bool:
    """Return whether a decider's agents send only the sum of their messages."""
    return getattr(decider, "sums_messages", False)


def _masks_keyword(prepared: Prepared) -> dict[str, np.ndarray]:
    return {} if prepared.masks is None else {"masks": prepared.masks}


def decide_together(decider: Decider, observations: Any) -> np.ndarray:
    """Return the decision of agents that address everyone, and hear only each other."""
    prepared = decider.prepare(observations)
    assert prepared.message is not None
    return decider.act(prepared, Heard(prepared.message))


def reproduces_actor(actor: Any) -> bool:
    """Return whether messages between neighbours give an `Actor`'s own outputs, on random observations."""
    if len(actor.input_shape) != 2:
        return False
    size = actor.input_shape[0]
    agents = min(size, _MAX_PROBED_AGENTS)  # they take turns in filling each other's rows
    rows = np.random.default_rng(0).random(actor.input_shape, np.float32)
    rows[:, -1] = 1.0
    order = (np.arange(agents)[:, None] + np.arange(size)) % agents
    decider = JointDecider([(slice(None), actor, actor.make_decider())], torch.Tensor.numpy)
    prepared = decider.prepare(rows[None, order])
    assert prepared.message is not None
    heard = Heard(prepared.message[:, order[:, 1:]], np.ones((1, agents, size - 1), bool))
    outputs = decider.act(prepared, heard)[0]
    observations = torch.from_numpy(rows[order]).to(actor.device)
    memory = observations.new_zeros(agents, actor.memory_size)
    scores = actor.step(observations, memory)[0] if actor.memory_size else actor(observations)
    expected = scores.t().cpu().numpy()
    return outputs.shape == expected.shape and np.allclose(outputs, expected, rtol=1e-3, atol=1e-4)


def merge_groups(parts: Sequence[tuple[Any, torch.Tensor]]) -> torch.Tensor:
    """Merge pairs of agents' positions and their results (B, agents, O) into one tensor (B, n, O)."""
    selector, first = parts[0]
    if isinstance(selector, slice):
        return first
    order = np.argsort(np.concatenate([selector for selector, _ in parts]))
    return torch.cat([part for _, part in parts], dim=1)[:, order]
