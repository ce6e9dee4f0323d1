"""The order in which agents take their turns within a step."""

from collections.abc import Mapping, Sequence
from typing import Literal, get_args

import numpy as np

from camac_dra.utils.errors import (
    ConfigurationError,
    check_instance,
    check_integer,
    check_list,
    check_number,
    check_one_of,
    check_text,
)
from camac_dra.utils.logger import warn_once

Order = Literal["simultaneous", "round_robin", "random", "priority"]
ORDERS: tuple[Order, ...] = get_args(Order)


class Scheduler:
    """Assigns agents to turns in each step. Agents in the same turn act simultaneously.

    The available orders are:

    - `simultaneous`: all agents act in a single turn.
    - `round_robin`: the agent that has waited longest goes first. No agent therefore gets more than one turn
      ahead of another. If every agent gets a turn in each step, the order rotates: A, B, C in one step is
      followed by B, C, A in the next.
    - `random`: a new random order in each step.
    - `priority`: the agent with the highest priority goes first. Agents with equal priority keep their input
      order. If ``slots`` limits the number of turns per step, a low-priority agent may never get a turn. A
      `Protocol` passes the agents' weights as their priorities.

    Not thread-safe.

    Attributes:
        order: the name of the order in use.
    """

    order: Order = "simultaneous"

    def __init__(
        self, order: Order = "simultaneous", *, slots: int | None = None, seed: int | None = None
    ) -> None:
        """Create a scheduler.

        Args:
            order: one of `ORDERS`.
            slots: maximum number of agents that get a turn in one step; None means all of them.
            seed: seed for the `random` order; None gives different orders in every run.

        Raises:
            ConfigurationError: the order is unknown, ``slots`` or ``seed`` is out of range, or ``slots`` is
                combined with `simultaneous`.
        """
        if slots is not None and order == "simultaneous":
            raise ConfigurationError(
                f"slots={slots} cannot be combined with order='simultaneous', in which all agents act at "
                "once. Remove slots, or choose another order"
            )
        self.order = check_one_of("order", order, ORDERS, ConfigurationError)
        self._slots: int | None = check_integer("slots", slots, 1, ConfigurationError, optional="for all")
        check_integer("seed", seed, 0, ConfigurationError, optional="for a random seed")
        if seed is not None and order != "random":
            warn_once(f"seed: has no effect with the order {order!r}, which draws nothing")
        self._rng = np.random.default_rng(seed)
        self._last_turn: dict[str, int] = {}  # number of each agent's last turn, for `round_robin`
        self._turns = 0

    def schedule(
        self, agents: Sequence[str], *, priorities: Mapping[str, float] | None = None
    ) -> list[tuple[str, ...]]:
        """Return the turns of one step in order, each as a tuple of agent IDs.

        Args:
            agents: the IDs of the agents that are ready to act. An agent that is not listed gets no turn,
                but keeps its position in the round-robin order.
            priorities: each agent's priority, for the `priority` order. The default is 0.

        Raises:
            ConfigurationError: an agent appears twice, an ID is not a string, or a priority is not a number.
        """
        agent_ids = check_list("agents", agents, "agents' ids", ConfigurationError)
        ready = list(
            dict.fromkeys(check_text("an agent's id", name, ConfigurationError) for name in agent_ids)
        )
        if len(ready) != len(agent_ids):
            raise ConfigurationError(f"agents must not contain duplicates, got {agent_ids}")
        if priorities and self.order != "priority":
            warn_once(
                f"priorities: have no effect with the order {self.order!r}. Choose the order 'priority'"
            )
        if self.order == "simultaneous":
            return [tuple(ready)] if ready else []
        if self.order == "round_robin":
            ready.sort(key=lambda agent: self._last_turn.get(agent, 0))
        elif self.order == "random":
            ready = [ready[index] for index in self._rng.permutation(len(ready))]
        else:
            check_one_of("order", self.order, ORDERS, ConfigurationError)  # it may have been assigned
            by_agent = check_instance("priorities", priorities or {}, dict, ConfigurationError)
            ranks = {
                a: check_number(f"priority of {a!r}", r, ConfigurationError) for a, r in by_agent.items()
            }
            ready.sort(key=lambda agent: -ranks.get(agent, 0.0))
        chosen = ready[: self._slots]
        moved_back = chosen[:1] if chosen == ready else []  # rotate the first agent to the back
        for agent in (*chosen, *moved_back):
            self._turns += 1
            self._last_turn[agent] = self._turns
        return [(agent,) for agent in chosen]
