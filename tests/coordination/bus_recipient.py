"""A recipient in a separate process that can be killed. It saves its state and offsets in one file."""

import json
import os
import threading
import time
from pathlib import Path
from typing import Any

from camac_dra.coordination import MessageBus


class Recipient:
    """Receives for one agent, and saves the messages atomically with the offsets before acknowledging."""

    def __init__(self, bus: MessageBus, agent_id: str, folder: str) -> None:
        self._bus = bus
        self._agent_id = agent_id
        self._path = Path(folder) / f"{agent_id}.json"
        state: dict[str, Any] = {"received": [], "marks": {}}
        if self._path.exists():
            state = json.loads(self._path.read_text())
        self._received: list[list[Any]] = state["received"]
        bus.register(agent_id, acknowledge="manual", marks=state["marks"])
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            envelopes = self._bus.receive_envelopes(self._agent_id, timeout=0.5)
            if not envelopes:
                continue
            self._received += [[envelope.sender, envelope.message["value"]] for envelope in envelopes]
            marks = self._bus.marks(self._agent_id)
            aside = self._path.with_suffix(".new")
            aside.write_text(json.dumps({"received": self._received, "marks": marks}))
            aside.rename(self._path)
            time.sleep(0.05)  # so that crashes fall between saving and acknowledging, and saves are few
            self._bus.acknowledge(self._agent_id, marks)

    def pid(self) -> int:
        """Return the process ID."""
        return os.getpid()

    def count(self) -> int:
        """Return how many messages were received."""
        return len(self._received)


class Caller:
    """Uses a bus from another process."""

    def __init__(self, bus: MessageBus) -> None:
        self._bus = bus

    def call(self, method: str, *arguments: Any, **options: Any) -> Any:
        """Call a method of the bus."""
        return getattr(self._bus, method)(*arguments, **options)

    def pid(self) -> int:
        """Return the process ID."""
        return os.getpid()

    def modules(self) -> list[str]:
        """Return the names of the modules that this process has imported."""
        import sys

        return list(sys.modules)
