"""In which order agents take their turns, and who has to wait for the next step."""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from typing import Literal, get_args

import numpy as np

from camac_dra.utils.errors import (
    ConfigurationError,
    check_kind,
    check_list,
    check_number,
    check_one_of,
    check_text,
    check_whole,
)

Order = Literal["simultaneous", "round_robin", "random", "priority"]
ORDERS: tuple[Order, ...] = get_args(Order)


class Scheduler:
    """Puts agents in order, step by step; agents of one turn act at the same time.

    Orders:

    - `simultaneous`: all at once, one turn.
    - `round_robin`: in a circle. Who had no turn for the longest goes first, so nobody ever had more than one
      turn more than anybody else; where all have one in every step, who was first goes last next time.
    - `random`: drawn anew in each step.
    - `priority`: highest first, equal ones as they are given. Who is always low may never have a turn.

    Not safe for use by several threads at once.
    """

    def __init__(
        self, order: Order = "simultaneous", *, slots: int | None = None, seed: int | None = None
    ) -> None:
        """Schedule by ``order``.

        Args:
            order: one of `ORDERS`.
            slots: how many agents have a turn in one step; None: all of them.
            seed: of what `random` draws; None: other draws in every run.

        Raises:
            ConfigurationError: an unknown order, or a setting that is out of range or has no effect with it.
        """
        if slots is not None and order == "simultaneous":
            raise ConfigurationError(f"slots must be left out with order 'simultaneous', got {slots}")
        self.order: Order = check_one_of("order", order, ORDERS, ConfigurationError)
        self._slots: int | None = check_whole("slots", slots, 1, ConfigurationError, optional="for all")
        check_whole("seed", seed, 0, ConfigurationError, optional="for other draws in every run")
        self._rng = np.random.default_rng(seed)
        self._last_turn: dict[str, int] = {}  # number of each agent's last turn, for `round_robin`
        self._turns = itertools.count(1)

    def schedule(
        self, agents: Sequence[str], *, priorities: Mapping[str, float] | None = None
    ) -> list[tuple[str, ...]]:
        """Return the turns of one step, first to last.

        Args:
            agents: those that are ready; others keep their place in the circle.
            priorities: by agent, for `priority`; 0 where left out.

        Raises:
            ConfigurationError: an agent twice, or a priority that is no number.
        """
        agent_ids = check_list("agents", agents, "agents' ids", ConfigurationError)
        ready = list(
            dict.fromkeys(check_text("an agent's id", name, ConfigurationError) for name in agent_ids)
        )
        if len(ready) != len(agent_ids):
            raise ConfigurationError(f"agents must be named once each, got {agent_ids}")
        if self.order == "simultaneous":
            return [tuple(ready)] if ready else []
        if self.order == "round_robin":
            ready.sort(key=lambda agent: self._last_turn.get(agent, 0))
        elif self.order == "random":
            ready = [ready[index] for index in self._rng.permutation(len(ready))]
        else:
            by_agent = check_kind("priorities", priorities or {}, dict, ConfigurationError)
            ranks = {
                a: check_number(f"priority of {a!r}", r, ConfigurationError) for a, r in by_agent.items()
            }
            ready.sort(key=lambda agent: -ranks.get(agent, 0.0))
        chosen = ready[: self._slots]
        moved_back = chosen[:1] if chosen == ready else []  # else the same one would always be first
        self._last_turn.update((agent, next(self._turns)) for agent in [*chosen, *moved_back])
        return [(agent,) for agent in chosen]
