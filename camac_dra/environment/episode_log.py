"""A log that records how the current episodes started and every step taken in them.

`VectorEnvironment.get_state` saves the log as plain data (dicts, arrays, numbers and strings). Restoring a
state replays the log, so scenarios and observers need no serialisation code.
"""

import json
from collections.abc import Iterator
from itertools import groupby
from operator import itemgetter
from typing import Any

import numpy as np
from numpy.random import Generator

from camac_dra.environment.topology import Topology
from camac_dra.utils.errors import CheckpointError

_STEPS = ("step", "step_requests")
CONNECT = "connect"  # changes of the topology


class EpisodeLog:
    """A replayable record of the running episodes."""

    def __init__(
        self, rngs: dict[str, Generator], episode: int, preference: np.ndarray | None, topology: Topology
    ) -> None:
        """Record the state in which the episodes start.

        Args:
            rngs: the environment's random generators, by name; their current states are recorded.
            episode: the episode number.
            preference: the objective weights if the user has fixed them, otherwise None.
            topology: the graph that connects the agents.
        """
        self._rngs = {name: rng.bit_generator.state for name, rng in rngs.items()}
        self._episode = episode
        self._preference = preference
        self._topology = topology
        self._changes = topology.changes
        self._version = topology.version
        self._steps: list[tuple[str, np.ndarray]] = []

    def record(self, name: str, value: np.ndarray) -> None:
        """Log a call to the environment's method ``name``, with a copy of its argument ``value``."""
        array = np.asarray(value)
        self._record_changes()
        self._steps.append((name, np.array(array, np.int32 if array.dtype.kind in "iu" else None)))

    def _record_changes(self) -> None:
        """Log the graph that connects the agents, if the graph has changed since it was last logged."""
        if self._topology.version != self._version:
            self._version = self._topology.version
            if self._steps and self._steps[-1][0] == CONNECT:  # logged on save, then changed again
                self._steps.pop()
            self._steps.append((CONNECT, self._topology.changes))

    def to_dict(self) -> dict[str, Any]:
        """Return a copy of the log as plain data."""
        self._record_changes()
        calls = {}
        for index, (name, group) in enumerate(groupby(self._steps, itemgetter(0))):
            calls[f"{index:06d} {name}"] = np.stack([value for _, value in group])
        return {
            "rngs": {name: json.dumps(state) for name, state in self._rngs.items()},
            "episode": self._episode,
            "preference": np.zeros(0) if self._preference is None else self._preference.copy(),
            "topology": self._changes,
            "calls": calls,
        }


def logged_calls(saved: dict[str, Any]) -> Iterator[tuple[str, np.ndarray]]:
    """Yield each call to the environment that a saved log records, as a pair (method name, argument).

    Raises:
        CheckpointError: the log names an unknown method.
    """
    for call, values in saved["calls"].items():
        name = call.rpartition(" ")[2]
        if name not in (*_STEPS, CONNECT):
            raise CheckpointError(
                f"the saved environment state cannot be restored: its episode log calls the unknown method "
                f"{name!r}. Steps can be replayed only with {' and '.join(_STEPS)}"
            )
        yield from ((name, value) for value in values)
