"""How well an episode went: the same measures for every policy, trained or not.

Axes, always in this order: B parallel copies, N agents, R resources, K capacity groups.
"""

from __future__ import annotations

import numpy as np

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.state import EnvironmentState, Played

SERVED = 0.9  # of what an agent asked for in an episode, for it to count as served
CONFLICT_TOLERANCE = 1e-9
# What was served in parts may add up to a little less than what was demanded.
_ROUNDING = 1e-9


def service_ratios(
    served: np.ndarray, demanded: np.ndarray, unit: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return each agent's served / demanded (B, N), 1 without demand, and whether it had demand (B, N) bool.

    Resources are added in their units of value (R,), see `Constraints`.
    """
    asked = (demanded / unit).sum(axis=2)  # (B, N)
    had = asked > 0.0
    got = (served / unit).sum(axis=2)
    return np.divide(got, asked, out=np.ones_like(asked), where=had), had


def jain_index(ratios: np.ndarray, counted: np.ndarray) -> np.ndarray:
    """Return Jain's index (B,) of the counted ``ratios`` (B, N): 1 when all are equal, 1/n when one has all.

    Jain, Chiu and Hawe 1984. Nobody counted, or all ratios zero: 1, since all have the same.
    """
    kept = ratios * counted
    number = counted.sum(axis=1)
    squares = (kept * kept).sum(axis=1)
    return np.divide(kept.sum(axis=1) ** 2, number * squares, out=np.ones(len(kept)), where=squares > 0.0)


def jain_without_one(ratios: np.ndarray, counted: np.ndarray) -> np.ndarray:
    """Return `jain_index` (B, N) of the counted ``ratios`` (B, N) without one agent at a time."""
    kept = ratios * counted
    total = kept.sum(axis=1, keepdims=True) - kept
    number = counted.sum(axis=1, keepdims=True) - counted
    # Not the sum of all squares less one: of what is nearly nothing, rounding would make anything.
    others = ~np.eye(ratios.shape[1], dtype=bool)  # (N, N)
    squares = (kept * kept) @ others
    return np.divide(total**2, number * squares, out=np.ones_like(kept), where=squares > 0.0)


def fair_service(served: np.ndarray, demanded: np.ndarray, unit: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return what was served, times Jain's index of the service ratios (B,), and the same without one agent
    at a time (B, N).

    What was served is in units of value, the mean over resources, summed over agents; arguments are as in
    `service_ratios`. It is 0 where nobody got anything and all that was demanded where everybody got
    everything. Half for each of two agents is worth twice as much as all for one and nothing for the other.
    """
    ratios, had = service_ratios(served, demanded, unit)
    service = (served / unit).mean(axis=2)  # (B, N)
    total = service.sum(axis=1)  # (B,)
    return total * jain_index(ratios, had), (total[:, None] - service) * jain_without_one(ratios, had)


class Totals:
    """Running sums over an episode, by agent (B, N, R) and by group (B, K, R)."""

    def __init__(self, cells: tuple[int, int, int], num_groups: int) -> None:
        """Begin with nothing for ``cells`` (B, N, R)."""
        copies, agents, resources = cells
        self.demanded, self.served, self.lost, self.granted, self.paid, self.waiting = np.zeros((6, *cells))
        self.asked = np.zeros(cells)  # before any agreement; of bids, what they come to
        self.capacity, self.conflicts = np.zeros((2, copies, num_groups, resources))
        self.efficiency = np.zeros((copies, agents))
        self.reward = np.zeros(copies)  # sum over agents of what they were rewarded
        self.earned = np.zeros(copies)  # the same by a reward function of the user's own, before any credit

    def add(self, state: EnvironmentState, played: Played, values: np.ndarray) -> None:
        """Add a step that was worth ``values`` (B, N)."""
        outcome = played.outcome
        now = played.resolution
        self.demanded += outcome.demanded
        self.served += outcome.served
        self.lost += outcome.lost
        self.waiting += outcome.waiting
        self.granted += now.grants
        self.asked += played.intended if played.intended.ndim == 3 else played.requests
        self.paid += state.price * now.grants
        self.capacity += state.capacity
        self.conflicts += now.overload > CONFLICT_TOLERANCE
        self.efficiency += values

    def gave_way(self, unit: np.ndarray) -> np.ndarray:
        """Return the share (B, N) of what each agent asked for that it was not granted, in ``unit`` (R,)."""
        asked, granted = (self.asked / unit).sum(axis=2), (self.granted / unit).sum(axis=2)  # (B, N)
        return 1.0 - np.divide(granted, asked, out=np.ones_like(asked), where=asked > 0.0)


def episode_measures(totals: Totals, constraints: Constraints, steps: int) -> list[dict[str, float]]:
    """Return the measures of each copy's finished episode of ``steps`` steps.

    ``reward`` and ``efficiency`` are sums over steps and agents (efficiency is the undiscounted team
    objective in units of value, mean over resources); ``success_rate`` is the share of agents with demand
    whose served / demanded reached `SERVED`, 1 without any; ``utilisation`` is granted over capacity
    and ``conflict_rate`` the share of group-steps over capacity, both of groups that bind; ``demanded``,
    ``served``, ``granted`` and ``lost`` are in units of value (`Constraints.unit`); ``served_share``,
    ``lost_share`` and ``waiting_share``, what is neither when the episode ends, are of the demand and add up
    to 1; ``waited`` is the mean number of steps that a unit of demand waits, by Little's law; ``cost`` is
    price times granted units.
    ``objective_service``, ``objective_cost`` and ``objective_fairness`` are sums over steps and agents of
    the objectives of `reward`, whatever is rewarded: the first two add up to ``efficiency``, and
    the last is `fair_service`.
    """
    resources = len(constraints.unit)
    ratios, had = service_ratios(totals.served, totals.demanded, constraints.unit)
    sums = {
        name: (getattr(totals, name) / constraints.unit).sum(axis=(1, 2))
        for name in ("demanded", "served", "granted", "lost", "paid", "waiting")
    }
    cost = sums.pop("paid")
    waiting = sums.pop("waiting")
    demand = np.where(sums["demanded"] > 0.0, sums["demanded"], np.inf)  # (B,) shares of nothing are 0
    reached, asked = (had & (ratios >= SERVED - _ROUNDING)).sum(axis=1), had.sum(axis=1)  # (B,)
    binds = np.isfinite(totals.capacity)  # (B, K, R)
    binding = binds.sum(axis=(1, 2))  # (B,)
    used = constraints.groups.load(totals.granted) / np.maximum(totals.capacity, 1e-12)  # (B, K, R)
    efficiency = totals.efficiency.sum(axis=1)
    jain = jain_index(ratios, had)
    objective_cost = -cost / resources
    columns = {
        "reward": totals.reward,
        "efficiency": efficiency,
        "success_rate": np.where(asked > 0, reached / np.maximum(asked, 1), 1.0),
        "jain": jain,
        "utilisation": np.where(binds, used, 0.0).sum(axis=(1, 2)) / np.maximum(binding, 1),
        "conflict_rate": totals.conflicts.sum(axis=(1, 2)) / np.maximum(binding * steps, 1),
        "served_share": np.where(sums["demanded"] > 0.0, sums["served"] / demand, 1.0),
        "lost_share": sums["lost"] / demand,
        "waiting_share": np.maximum(sums["demanded"] - sums["served"] - sums["lost"], 0.0) / demand,
        "waited": waiting / demand,
        "cost": cost,
        "objective_service": efficiency - objective_cost,
        "objective_cost": objective_cost,
        "objective_fairness": jain * sums["served"] / resources,
        **sums,
    }
    return [{name: float(column[b]) for name, column in columns.items()} for b in range(len(ratios))]
