"""The published states of a user's agents, which travel as one value per process."""

import time
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from camac_dra.coordination.agent import STATE, TOPIC
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.deployment.runtime.user_agents.batches import mailbox_of
from camac_dra.deployment.runtime.user_agents.receipts import Briefing
from camac_dra.utils.errors import MessageError
from camac_dra.utils.logger import warn_once

State = dict[str, Any]


class StateExchange:
    """Publishes the states of one process's agents, and reads those of other processes on demand.

    A state becomes visible in the decision after its publication, wherever the two agents run.
    """

    def __init__(self, bus: MessageBus, process: int, process_of: Mapping[str, int]) -> None:
        self._bus = bus
        self._process = process
        self._process_of = process_of
        self._new: dict[str, State] = {}  # published in this decision
        self._states: dict[int, dict[str, State]] = {process: {}}  # by process
        self._versions: dict[int, int] = {}  # by process, the decision of the last states that were asked for
        self._briefing = Briefing(0)
        self._deadline = 0.0

    def begin(self, briefing: Briefing, deadline: float) -> None:
        """Begin a decision, whose reads end by the monotonic ``deadline``."""
        self._briefing = briefing
        self._deadline = deadline

    def put(self, agent_id: str, state: State) -> None:
        """Keep an agent's state for `publish`."""
        _freeze(state[STATE])  # all its readers in a process share it
        self._new[agent_id] = dict(state)

    def publish(self) -> bool:
        """Publish the states of this process if any is new, and return whether that is so."""
        if not self._new:
            return False
        before = self._states[self._process]  # for a process that is still in this decision
        new, self._new = self._new, {}  # an agent's thread may add to it
        now = self._states[self._process] = before | new
        value = {"before": before, "now": now}
        try:
            self._bus.publish(mailbox_of(self._process), TOPIC, value, version=self._briefing.decision)
        except MessageError:
            warn_once(
                "The states of one process's agents pass 8 MiB, so other processes' neighbor_states lack "
                "them. Lower --agents_per_actor, or use smaller observations"
            )
            return False
        return True

    def get(self, agent_ids: Sequence[str]) -> list[State | None]:
        """Return each agent's latest state from before this decision, or None if none is known."""
        processes = [self._process_of.get(name, -1) for name in agent_ids]
        for process in set(processes) - self._briefing.unreachable - {self._process}:
            version = self._briefing.published.get(process)
            if version is not None and version != self._versions.get(process):
                self._read(process, version)
        return [self._states.get(p, {}).get(name) for p, name in zip(processes, agent_ids, strict=True)]

    def _read(self, process: int, version: int) -> None:
        self._versions[process] = version
        seconds = max(0.0, self._deadline - time.monotonic())
        (latest,) = self._bus.latest_many([(mailbox_of(process), TOPIC)], at_least=version, timeout=seconds)
        if latest is not None:
            published_in, value = latest
            is_too_new = published_in >= self._briefing.decision
            self._states[process] = value["before"] if is_too_new else value["now"]


def _freeze(value: Any) -> None:
    """Make the arrays in an observation read-only."""
    if isinstance(value, np.ndarray):
        value.flags.writeable = False
    elif isinstance(value, Mapping | tuple | list):
        for part in value.values() if isinstance(value, Mapping) else value:
            _freeze(part)
