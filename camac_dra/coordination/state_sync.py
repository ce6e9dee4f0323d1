"""State sharing between agents: each agent publishes its latest state on a topic of the message bus."""

from collections.abc import Iterable, Mapping
from typing import Any

from camac_dra.coordination.message_bus import MessageBus
from camac_dra.utils.customisation import Fixed
from camac_dra.utils.errors import StateSyncError, check_instance, check_integer, check_text

TOPIC = "shared state"


class StateSync:
    """One agent's view of its own state and of the states that other agents have published.

    The state stored for another agent is always a complete snapshot, exactly as that agent published it. A
    snapshot is never replaced by an older snapshot. This class is not thread-safe.

    Attributes:
        agent_id: the agent whose state this object publishes.
        sync_interval: the number of steps between synchronizations. Each synchronization publishes the
            local state and reads the states of other agents.
    """

    agent_id = Fixed[str]("Create another StateSync")

    def __init__(
        self, agent_id: str, bus: MessageBus, sync_interval: int = 10, *, topic: str = TOPIC
    ) -> None:
        """Start with an empty local state and no remote states.

        Args:
            agent_id: the agent whose state this object publishes.
            bus: the bus to publish on and read from.
            sync_interval: the number of steps between exchanges in `tick`.
            topic: the bus topic. Only instances with the same topic see each other's states.

        Raises:
            StateSyncError: an argument has the wrong type, or ``sync_interval`` is less than 1.
        """
        self.agent_id = check_text("agent_id", agent_id, StateSyncError)
        self.sync_interval: int = check_integer("sync_interval", sync_interval, 1, StateSyncError)
        self._bus = check_instance("bus", bus, MessageBus, StateSyncError)
        self._topic = check_text("topic", topic, StateSyncError)
        self._states: dict[str, dict[str, Any]] = {agent_id: {}}

    def update(self, state: Mapping[str, Any]) -> None:
        """Merge ``state`` into the local state. Other agents see the change once the state is published.

        Raises:
            StateSyncError: ``state`` is not a dict.
        """
        self._states[self.agent_id] |= check_instance("state", state, dict, StateSyncError)

    def get(self, agent_id: str) -> dict[str, Any] | None:
        """Return a shallow copy of an agent's last known state, or None if it is unknown."""
        state = self._states.get(agent_id)
        return None if state is None else dict(state)

    def tick(self, step: int, others: Iterable[str] = ()) -> None:
        """On every `sync_interval`-th step, publish the local state and read the states of ``others``.

        Args:
            step: the current step. The exchange runs if it is a multiple of `sync_interval`.
            others: the IDs of the agents whose states to read.

        Raises:
            StateSyncError: ``step`` is not a non-negative integer.
        """
        if check_integer("step", step, 0, StateSyncError) % self.sync_interval == 0:
            self.share()
            self.read(others)

    def share(self) -> None:
        """Publish the local state now. This does not block."""
        self._bus.publish(self.agent_id, self._topic, self._states[self.agent_id])

    def read(self, others: Iterable[str]) -> None:
        """Fetch the latest states of the agents in ``others``.

        If no published state is available for an agent, that agent's last known state is kept.
        """
        names = [name for name in others if name != self.agent_id]
        values = self._bus.latest_many([(name, self._topic) for name in names])
        self._states |= {
            name: value[1] for name, value in zip(names, values, strict=True) if value is not None
        }
