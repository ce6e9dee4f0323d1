"""The plan of one order book, kept up to date by `annealing` with the agents' information.

Axes: B environments, N open orders, O options, P open operations.
"""

from collections.abc import Sequence

import numpy as np

from camac_dra.environment.dynamics import World
from camac_dra.environment.scenarios.job_shop.events import Floor
from camac_dra.environment.scenarios.job_shop.order_book.annealing import (
    ENTRY,
    Margins,
    Situation,
    anneal,
    first_temperature,
)
from camac_dra.environment.scenarios.job_shop.order_book.auctions import copied, settle_rounds
from camac_dra.environment.scenarios.job_shop.order_book.priorities import Rule, play_rule
from camac_dra.environment.scenarios.job_shop.order_book.survey import Book
from camac_dra.utils.time_limit import check_time_left

_FULL_EFFORT_SIZE = 300  # operations; a larger plan gets fewer moves, since each costs more
_REPAIR_SHARE = 0.5  # of a new operation's moves, for each operation that has started under uncertain times
_REPAIR_HEAT = 0.3  # the share of the temperature for those moves


class RollingPlan:
    """Replans one environment whenever orders arrive and, under uncertain times, as operations run.

    The search starts from the old plan with the new orders at its end, or from the schedule of ``rule`` if
    that is better. It makes ``moves`` moves per new operation.
    """

    def __init__(self, world: World, env: int, rule: Rule, margins: Margins, moves: int) -> None:
        self._env = env
        self._rule = rule
        self._margins = margins
        self._moves = moves
        self._rng = np.random.default_rng(0)
        self._bounds = world["first_option"][env].ravel()  # sorted, so it locates an option's operation
        self._width = world["first_option"].shape[2]
        self._planned_times = world["options"]["time"][env : env + 1].copy()
        self._set_sequence(world, np.zeros(0, np.int64))
        self._num_released = self._num_started = 0
        self._planned_at = -np.inf

    def next_option(self, world: World) -> int | None:
        """Return the option that the machine on offer is to run next, if the plan has one."""
        env = self._env
        auction = world["auction"][env]
        has_arrivals = world["num_released"][env] > self._num_released
        has_surprises = world["sigma"][env] and auction["num_started"] > self._num_started
        if has_arrivals or (has_surprises and world["clock"][env] > self._planned_at):
            self._replan(world, has_arrivals)
        queue = self._queues.get(auction["machine"], [])
        while queue and world["chosen"][env, queue[-1]]:
            queue.pop()
        return queue[-1] if queue else None

    def _replan(self, world: World, has_arrivals: bool) -> None:
        check_time_left()
        env = self._env
        auction = world["auction"][env]
        orders = np.sort(world["open"][env, : world["num_open"][env]])  # (N,)
        situation = self._situation(world, orders)
        plan = self._entries(self._sequence[~world["chosen"][env, self._sequence]], orders)
        if has_arrivals:
            draft = self._entries(self._rule_sequence(world), orders)
            effort = len(draft) - len(plan)
            extended = np.append(plan, draft[~np.isin(draft["order"], plan["order"])])
            plan = min(
                extended, draft, key=lambda each: anneal(each, situation, self._margins, 0, 0.0, self._rng)
            )
        else:
            effort = _REPAIR_SHARE * (auction["num_started"] - self._num_started)
        moves = int(self._moves * effort * min(_FULL_EFFORT_SIZE / len(plan), 1.0))
        heat = first_temperature(situation, moves / len(plan)) * (1.0 if has_arrivals else _REPAIR_HEAT)
        anneal(plan, situation, self._margins, moves, heat * auction["unit"], self._rng)
        self._set_sequence(world, plan["option"].astype(np.int64))
        self._num_released, self._num_started = world["num_released"][env], auction["num_started"]
        self._planned_at = world["clock"][env]

    def _set_sequence(self, world: World, sequence: np.ndarray) -> None:
        self._sequence = sequence  # (P,) options
        self._queues: dict[int, list[int]] = {}  # by machine, the last option first
        machines = world["options"]["machine"][self._env, sequence]
        for machine, option in zip(machines[::-1].tolist(), sequence[::-1].tolist(), strict=True):
            self._queues.setdefault(machine, []).append(option)

    def _situation(self, world: World, orders: np.ndarray) -> Situation:
        env = self._env
        clock = world["clock"][env]
        return Situation(
            options=world["options"][env],
            ready=np.maximum(world["ready"][env, orders] - clock, 0.0),
            due=world["due"][env, orders] - clock,
            weight=world["weight"][env, orders] / world["auction"]["mean_weight"][env],
            free=world["free"][env] - clock,
            family=world["family"][env],
            has_due_dates=bool(world["has_due_dates"][env]),
            running_until=float(world["ready"][env].max() - clock),
        )

    def _cells(self, options: np.ndarray) -> np.ndarray:
        """Return the flat indices of the options' operations in the floor's tables."""
        return self._bounds.searchsorted(options, side="right") - 1

    def _entries(self, sequence: np.ndarray, orders: np.ndarray) -> np.ndarray:
        cells = self._cells(sequence)
        plan = np.zeros(len(sequence), ENTRY)
        plan["order"] = orders.searchsorted(cells // self._width)
        plan["option"] = sequence
        plan["first_option"] = self._bounds[cells]
        plan["num_options"] = self._bounds[cells + 1] - self._bounds[cells]
        return plan

    def _rule_sequence(self, world: World) -> np.ndarray:
        """Return the options (P,) that the rule would run if no order arrived and times were as planned."""
        present = {name: entry[self._env : self._env + 1] for name, entry in world.items()}
        present["bids"] = present["bids"][:, : present["num_open"][0] + 1]  # the largest table to copy
        forecast = copied(present)
        forecast["num_released"][:] = forecast["arrivals"].shape[1]
        forecast["sigma"] = np.zeros(1)
        forecast["real_times"] = self._planned_times
        forecast["real_ready"] = forecast["ready"].copy()
        forecast["chosen"][:] = False
        play_rule(forecast, self._rule)
        options = np.flatnonzero(forecast["chosen"])
        return options[forecast["starts"].take(self._cells(options)).argsort(kind="stable")]


def planned_bids(world: World, plans: Sequence[RollingPlan], num_agents: int) -> np.ndarray:
    """Return bids (B, num_agents): 1 for the order that is next on the machine on offer, if it takes part."""
    bids = np.zeros((len(plans), num_agents))
    auctions, options = world["auction"], world["bids"]["option"]
    for env in np.flatnonzero(auctions["num_bids"]).tolist():
        seated = options[env, auctions["first"][env] : auctions["num_orders"][env]][:num_agents]
        bids[env, : len(seated)] = seated == plans[env].next_option(world)
    return bids


def play_search(world: World, rule: Rule, margins: Margins, moves: int) -> None:
    """Play all shops to their end by a `RollingPlan` each, in place and without an environment."""
    plans = [RollingPlan(world, env, rule, margins, moves) for env in range(len(world["clock"]))]
    floor, book = Floor.of(world), Book.of(world)
    while book.auction["num_bids"].any():
        settle_rounds(floor, book, planned_bids(world, plans, book.bids.shape[1]) > 0.0, is_planned=True)
