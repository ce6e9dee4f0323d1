"""Agents' states, shared with those who need them over the bus's newest-value channel."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from camac_dra.coordination.message_bus import MessageBus
from camac_dra.utils.errors import StateSyncError, check_kind, check_text, check_whole

TOPIC = "shared state"


class StateSync:
    """What one agent knows of everybody's state.

    What it knows of another's state is what that one had at some time, as a whole, and never an older one
    than before. Used from one thread.

    Attributes:
        agent_id: whose own state it shares.
        sync_interval: steps between two exchanges.
    """

    def __init__(
        self, agent_id: str, bus: MessageBus, sync_interval: int = 10, *, topic: str = TOPIC
    ) -> None:
        """Begin with nothing known.

        Args:
            agent_id: whose own state it shares.
            bus: that it is shared over.
            sync_interval: steps between two exchanges.
            topic: only those of the same topic know of each other.

        Raises:
            StateSyncError: an argument is of another kind, or the interval is below 1.
        """
        self.agent_id = check_text("agent_id", agent_id, StateSyncError)
        self.sync_interval: int = check_whole("sync_interval", sync_interval, 1, StateSyncError)
        self._bus = check_kind("bus", bus, MessageBus, StateSyncError)
        self._topic = check_text("topic", topic, StateSyncError)
        self._states: dict[str, dict[str, Any]] = {agent_id: {}}

    def update(self, state: Mapping[str, Any]) -> None:
        """Write keys of the own state, which others see after the next exchange."""
        self._states[self.agent_id] |= check_kind("state", state, dict, StateSyncError)

    def get(self, agent_id: str) -> dict[str, Any] | None:
        """Return what is known of an agent's state; None where nothing is."""
        state = self._states.get(agent_id)
        return None if state is None else dict(state)

    def tick(self, step: int, others: Iterable[str] = ()) -> None:
        """Share the own state and read the others', in every `sync_interval`-th step."""
        if check_whole("step", step, 0, StateSyncError) % self.sync_interval == 0:
            self.share()
            self.read(others)

    def share(self) -> None:
        """Have others find the own state as it is now."""
        self._bus.publish(self.agent_id, self._topic, self._states[self.agent_id])

    def read(self, others: Iterable[str]) -> None:
        """Take in what others have shared last."""
        names = [name for name in others if name != self.agent_id]
        values = self._bus.latest_many([(name, self._topic) for name in names])
        self._states |= {
            name: value[1] for name, value in zip(names, values, strict=True) if value is not None
        }
