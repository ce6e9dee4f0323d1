"""Seeded fault injection: process kills, dropped and delayed messages, and network partitions."""

import math
from collections.abc import Sequence
from typing import Any

import numpy as np

from camac_dra.config.config_file import parse_yaml
from camac_dra.config.schema.base import NonNegative
from camac_dra.config.validation import checked
from camac_dra.coordination.agreement import MessageFaults
from camac_dra.utils.errors import ConfigurationError


class ChaosSpec(MessageFaults):
    """The rates of injected faults.

    The times between faults are drawn from exponential distributions, using the random seed ``seed``.
    """

    kill_agents: NonNegative = 0.0  # fraction of agent processes killed per minute
    kill_bus: NonNegative = 0.0  # bus actors killed per minute
    partitions: NonNegative = 0.0  # network partitions per minute
    partition_seconds: NonNegative = 5.0  # duration of each partition

    @classmethod
    def parse(cls, text: str) -> ChaosSpec:
        """Parse a string such as ``kill_agents=0.1,drop=0.05,seed=3``.

        Raises:
            ConfigurationError: a name is unknown, or a value is not a number or is out of range.
        """
        settings = parse_yaml(f"{{{text.replace('=', ': ')}}}", "--chaos")
        for name in (name for name, value in settings.items() if value is None):
            raise ConfigurationError(
                f"--chaos.{name}: has no value. Pass a number of at least 0, such as {name}=1"
            )
        return checked(cls, settings, "--chaos")


type Event = tuple[str, Any]
"""A fault and its target: ``kill_agents`` with a process index, ``kill_bus`` with a bus shard index, or
``cut`` with the agents on one side of a network partition. An empty set ends the partition."""


class Chaos:
    """A schedule of faults to inject. The caller asks which faults are due, and injects them itself."""

    def __init__(self, spec: ChaosSpec, agents: Sequence[str], processes: int, shards: int) -> None:
        """Create a random fault schedule with the fault rates in ``spec``.

        ``agents`` holds the agents' names. ``processes`` is the number of agent processes, and ``shards`` is
        the number of message bus shards.
        """
        self.spec = spec
        self._agents = list(agents)
        self._processes = processes
        self._shards = shards
        self._rng = np.random.default_rng(spec.seed)
        self._next = {
            "kill_agents": self._draw_delay(spec.kill_agents * processes),
            "kill_bus": self._draw_delay(spec.kill_bus),
            "partitions": self._draw_delay(spec.partitions),
            "heal": math.inf,
        }

    def due(self, now: float) -> list[Event]:
        """Return the events due by ``now`` (seconds since the start), in chronological order.

        Each event is returned once; ``now`` must not decrease.
        """
        events: list[Event] = []
        while (time := min(self._next.values())) <= now:
            name = next(name for name, when in self._next.items() if when == time)
            events.append(self._fire(name, time))
        return events

    def _fire(self, name: str, time: float) -> Event:
        spec = self.spec
        rng = self._rng
        if name == "kill_agents":
            self._next[name] = time + self._draw_delay(spec.kill_agents * self._processes)
            return name, int(rng.integers(self._processes))
        if name == "kill_bus":
            self._next[name] = time + self._draw_delay(spec.kill_bus)
            return name, int(rng.integers(self._shards))
        if name == "heal":
            self._next |= {"heal": math.inf, "partitions": time + self._draw_delay(spec.partitions)}
            return "cut", frozenset[str]()
        self._next |= {"partitions": math.inf, "heal": time + spec.partition_seconds}
        half = rng.permutation(len(self._agents))[: len(self._agents) // 2]
        return "cut", frozenset(self._agents[index] for index in half)

    def _draw_delay(self, per_minute: float) -> float:
        """Draw the seconds until the next fault, given the mean number of such faults per minute."""
        return float(self._rng.exponential(60.0 / per_minute)) if per_minute > 0.0 else math.inf
