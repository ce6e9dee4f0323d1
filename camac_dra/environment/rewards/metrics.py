"""Episode metrics, computed in the same way for trained policies and heuristics.

Axes, always in this order: B environments, N agents, R resources, K capacity groups.
"""

import numpy as np

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.state import EnvironmentState, Outcome, StepOutcome

SERVED = 0.9  # share of its demand in an episode that an agent must get to count as served
CONFLICT_TOLERANCE = 1e-9
# Partial services may add up to slightly less than the demand.
_ROUNDING = 1e-9


def service_ratios(
    served: np.ndarray, demanded: np.ndarray, unit: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return the fraction (B, N) of each agent's demand that was served, and a mask of agents with demand.

    The mask is (B, N). The fraction is 1 for an agent without demand.

    ``served`` and ``demanded`` are summed over resources. To make different resources comparable, the amounts
    are first divided by ``unit`` (R,), which holds a reference amount of each resource.
    """
    total_demand = (demanded / unit).sum(axis=2)  # (B, N)
    has_demand = total_demand > 0.0
    total_served = (served / unit).sum(axis=2)
    return np.divide(total_served, total_demand, out=np.ones_like(total_demand), where=has_demand), has_demand


def jain_index(ratios: np.ndarray, counted: np.ndarray) -> np.ndarray:
    """Return Jain's fairness index (B,) of the ``ratios`` (B, N), over the agents marked in ``counted``.

    It is 1 if all n ratios are equal, and 1/n if only one is nonzero.

    The index is also 1 if no agent is counted or all ratios are zero. See Jain, Chiu and Hawe (1984).
    """
    kept = ratios * counted
    count = counted.sum(axis=1)
    squares = (kept * kept).sum(axis=1)
    return np.divide(kept.sum(axis=1) ** 2, count * squares, out=np.ones(len(kept)), where=squares > 0.0)


def leave_one_out_jain(ratios: np.ndarray, counted: np.ndarray) -> np.ndarray:
    """Return Jain's fairness index (B, N) of the ``counted`` agents' ratios, leaving out each in turn."""
    kept = ratios * counted
    total = kept.sum(axis=1, keepdims=True) - kept
    count = counted.sum(axis=1, keepdims=True) - counted
    # Subtracting one square from the total would suffer from cancellation when the rest is nearly zero.
    others = ~np.eye(ratios.shape[1], dtype=bool)  # (N, N)
    squares = (kept * kept) @ others
    return np.divide(total**2, count * squares, out=np.ones_like(kept), where=squares > 0.0)


def fair_service(served: np.ndarray, demanded: np.ndarray, unit: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return a score that rewards both serving much demand and serving the agents equally.

    The score is the total service times Jain's fairness index of the agents' served / demanded ratios. The
    total service is ``served`` (B, N, R), averaged over resources and summed over agents. Each resource is
    measured in multiples of its reference amount, ``unit`` (R,).

    The score is 0 if nothing is served, and equals the total demand if all demand is served. For two agents
    with equal demand, serving half of each agent's demand scores twice as much as fully serving only one.

    Returns:
        The score of all agents together (B,), and the scores with each agent left out in turn (B, N).
    """
    ratios, has_demand = service_ratios(served, demanded, unit)
    service = (served / unit).mean(axis=2)  # (B, N)
    total = service.sum(axis=1)  # (B,)
    return total * jain_index(ratios, has_demand), (total[:, None] - service) * leave_one_out_jain(
        ratios, has_demand
    )


class Totals:
    """Running totals for the current episodes, kept per agent (B, N, R) or per capacity group (B, K, R)."""

    def __init__(self, cells: tuple[int, int, int], num_groups: int, *, auctions: bool = False) -> None:
        """Start all sums at zero; ``cells`` is the shape (B, N, R).

        In ``auctions``, a request of any size is a bid for the agent's maximum request.
        """
        self._auctions = auctions
        num_envs, agents, resources = cells
        self.demanded, self.served, self.lost, self.granted, self.paid, self.waiting = np.zeros((6, *cells))
        self.requested = np.zeros(cells)  # requests before any agreement; for bids, the cleared quantities
        self.capacity, self.conflicts = np.zeros((2, num_envs, num_groups, resources))
        self.efficiency = np.zeros((num_envs, agents))
        self.reward = np.zeros(num_envs)  # rewards, summed over agents
        self.earned = np.zeros(num_envs)  # the sum of a custom reward function, before credit assignment

    def add(self, state: EnvironmentState, step_outcome: StepOutcome, values: np.ndarray) -> None:
        """Add one step's amounts and the agents' objective ``values`` (B, N) to the running sums."""
        resolution = step_outcome.resolution
        self.add_outcome(step_outcome.outcome, resolution.grants, values)
        requested = step_outcome.intended if step_outcome.intended.ndim == 3 else step_outcome.requests
        if self._auctions:
            np.add(self.requested, state.offer.most, out=self.requested, where=requested > 0.0)
        else:
            self.requested += requested
        if np.count_nonzero(state.price):
            self.paid += state.price * resolution.grants
        self.capacity += state.capacity
        self.conflicts += resolution.overload > CONFLICT_TOLERANCE

    def add_outcome(self, outcome: Outcome, grants: np.ndarray, values: np.ndarray) -> None:
        """Add ``grants`` (B, N, R), their ``outcome`` and its ``values`` (B, N), of any number of steps."""
        self.demanded += outcome.demanded
        self.served += outcome.served
        self.lost += outcome.lost
        self.waiting += outcome.waiting
        self.granted += grants
        self.efficiency += values

    def gave_way(self, unit: np.ndarray) -> np.ndarray:
        """Return the fraction (B, N) of each agent's total requested amount that was denied.

        To make the resources comparable, each is divided by its entry in ``unit`` (R,) before summing.
        """
        return 1.0 - service_ratios(self.granted, self.requested, unit)[0]


def compute_episode_metrics(totals: Totals, constraints: Constraints, steps: int) -> list[dict[str, float]]:
    """Return the metrics of each environment's episode after ``steps`` steps.

    Amounts are measured in multiples of each resource's reference amount, `Constraints.unit`.

    - ``reward``: the sum of the rewards over steps and agents.
    - ``efficiency``: the undiscounted objective, summed over steps and agents and averaged over resources.
    - ``success_rate``: the fraction of agents whose served / demanded ratio reached the threshold `SERVED`.
      Agents without demand are left out. The rate is 1 if no agent had demand.
    - ``utilisation``: granted / capacity, averaged over the groups with a finite capacity.
    - ``conflict_rate``: the fraction of steps in which requests exceeded the capacity, averaged over the
      groups with a finite capacity.
    - ``demanded``, ``served``, ``granted``, ``lost``: total amounts.
    - ``served_share``, ``lost_share``, ``waiting_share``: the fractions of the demand that were served, were
      lost, or are still waiting at the end. They add up to 1.
    - ``waited``: the mean number of steps that a unit of demand waits, by Little's law.
    - ``cost``: price times granted units.
    - ``objective_service``, ``objective_cost``: the two parts of ``efficiency``.
    - ``objective_fairness``: the total service times Jain's fairness index (`fair_service`).

    The three ``objective_`` metrics are totals over steps and agents, and are computed in the same way for
    every reward function.
    """
    resources = len(constraints.unit)
    ratios, has_demand = service_ratios(totals.served, totals.demanded, constraints.unit)
    sums = {
        name: (getattr(totals, name) / constraints.unit).sum(axis=(1, 2))
        for name in ("demanded", "served", "granted", "lost", "paid", "waiting")
    }
    cost = sums.pop("paid")
    waiting = sums.pop("waiting")
    demand = np.where(sums["demanded"] > 0.0, sums["demanded"], np.inf)  # (B,) no demand gives shares of 0
    reached = (has_demand & (ratios >= SERVED - _ROUNDING)).sum(axis=1)  # (B,)
    num_demanding = has_demand.sum(axis=1)  # (B,)
    binds = np.isfinite(totals.capacity)  # (B, K, R)
    binding = binds.sum(axis=(1, 2))  # (B,)
    used = constraints.groups.load(totals.granted) / np.maximum(totals.capacity, 1e-12)  # (B, K, R)
    efficiency = totals.efficiency.sum(axis=1)
    jain = jain_index(ratios, has_demand)
    objective_cost = -cost / resources
    columns = {
        "reward": totals.reward,
        "efficiency": efficiency,
        "success_rate": np.where(num_demanding > 0, reached / np.maximum(num_demanding, 1), 1.0),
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
    rows = np.stack(list(columns.values()), axis=1, dtype=float).tolist()
    return [dict(zip(columns, row, strict=True)) for row in rows]
