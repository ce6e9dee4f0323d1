"""Lookahead planning: builds a linear programme (`QueueProgram`), and converts its solution to grants.

Used by the oracle, which knows the future, and by planners that rely on forecasts.

Axes, always in this order: T periods, N agents, R resources, K capacity groups.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np
import scipy

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import Plan
from camac_dra.environment.dynamics.queue_program import QueueData, QueueProgram
from camac_dra.environment.linear_programme import Solver
from camac_dra.environment.state import Draw
from camac_dra.utils.errors import OracleError
from camac_dra.utils.time_limit import StepBudget

_PROPORTION_TOLERANCE = 1e-9

# Independent subproblems are batched up to this many cells (T, N, R) to amortise the solver's call overhead.
CALL_CELLS = 2_000


@dataclass(frozen=True, slots=True)
class Outlook:
    """The inputs to a plan, such as arrivals and prices, for N agents over T future periods.

    The inputs may be known or forecast. Amounts are in resource units, and are totals per period. A period
    may be longer than a step.
    """

    lengths: np.ndarray  # (T,) period lengths in steps
    arrivals: np.ndarray  # (T, N, R) the first period includes the initial backlog
    capacity: np.ndarray  # (T, K, R) infinite where a group does not bind
    price: np.ndarray  # (T, N, R) per `Constraints.unit` used
    weights: np.ndarray  # (N,) value of a served `Constraints.unit`
    leaving: np.ndarray | None = None  # (T, N) bool: the backlog is lost at the end of the period
    service_yield: np.ndarray | None = None  # (T, N, R) in (0, 1]
    max_waiting: np.ndarray | None = None  # (T, N, R) deadline-imposed limit on the end-of-period backlog
    leftover_price: np.ndarray | None = None  # (R,) price of serving the final backlog; None: unserved
    late_price: np.ndarray | None = None  # (T, R) charged for lost demand, on top of the loss cost


class Planner:
    """Computes optimal plans for a subset of agents and resources over a fixed number of periods.

    Each resource is normally planned separately. With ``leontief`` coupling, an agent needs its resources in
    fixed proportions. Its demand is then planned in bundles that contain the resources in those proportions.
    The plan is exact if each agent's proportions never change and no queue overflows.

    Attributes:
        agents: indices (N,) of the agents to plan for.
        resources: indices (R,) of the resources to plan for: either a single resource or all of them.
        groups: indices (K,) of the capacity groups that contain these agents. `Outlook.capacity` has one
            entry for each of these groups.
        copies: number of environments that are planned together. With 2 copies, for example, an `Outlook`
            must have 2 * N agents and 2 * K groups.
    """

    def __init__(
        self,
        config: EnvironmentConfig,
        constraints: Constraints,
        agents: np.ndarray,
        resources: np.ndarray,
        num_periods: int,
        copies: int = 1,
        solver: Solver | None = None,
    ) -> None:
        """Precompute the agents' limits and the structure of the linear programme, which all plans share."""
        self.agents = agents
        self.resources = resources
        self.copies = copies
        members = constraints.membership[:, agents]  # (K, N)
        self.groups = np.flatnonzero(members.any(axis=1))
        self._config = config
        cells = np.ix_(agents, resources)
        waits = np.inf if config.backlog_limit is None else config.backlog_limit
        limits = np.stack([constraints.agent_limit[cells], waits * constraints.fair_share[cells]])
        # Q kinds of bundles of S resources: (N, Q, S) each, in the units of the resources
        size = len(resources) if config.coupling == "leontief" else 1
        self._bundled = (copies * len(agents), len(resources) // size, size)
        self._limit, self._backlog_limit = np.tile(limits, (1, copies, 1)).reshape(2, *self._bundled)
        self._unit = np.tile(constraints.unit[resources], (self._bundled[0], 1)).reshape(self._bundled)
        group, agent = np.nonzero(members[self.groups])  # (P,)
        env = np.arange(copies)[:, None]
        column = np.arange(len(resources))
        pools = (env * len(self.groups) + group).reshape(-1, 1) * len(resources) + column
        self._pair_cells = ((env * len(agents) + agent).reshape(-1, 1) * len(resources) + column).ravel()
        queues = self._pair_cells // size
        self._program = QueueProgram(num_periods, self._unit.size // size, pools.ravel(), queues, solver)

    def solve(self, outlook: Outlook) -> tuple[np.ndarray, float]:
        """Return optimal grants (T, N, R) in resource units, and a certified upper bound on the reward.

        Raises:
            OracleError: no certifiably optimal plan was found.
        """
        config = self._config
        shape = outlook.arrivals.shape  # (T, N, R)
        bundled = (len(outlook.arrivals), *self._bundled)  # (T, N, Q, S)
        length = outlook.lengths[:, None, None]  # (T, 1, 1)
        arrivals = outlook.arrivals.reshape(bundled)
        # (T, N, Q) in bundles: one bundle has the value of one unit of every resource.
        size = (arrivals / self._unit).sum(axis=3) / config.num_resources
        total = size.sum(axis=0)[..., None]  # (N, Q, 1)
        bundle = np.divide(arrivals.sum(axis=0), total, out=np.zeros(self._bundled), where=total > 0.0)
        used = np.broadcast_to(bundle, bundled)  # resources consumed per served bundle
        if outlook.service_yield is not None:
            used = bundle / outlook.service_yield.reshape(bundled)
        price = outlook.price.reshape(bundled) / (self._unit * config.num_resources)
        weights = np.broadcast_to(outlook.weights[:, None], size.shape)
        waits = np.broadcast_to(_min_ratio(self._backlog_limit, bundle), size.shape)
        if outlook.max_waiting is not None:
            deferrable = _min_ratio(outlook.max_waiting.reshape(bundled), bundle)
            waits = np.minimum(waits, deferrable)
        if outlook.leaving is not None:
            waits = np.where(outlook.leaving[..., None], 0.0, waits)
        holding = weights * config.holding_cost * length
        if outlook.leftover_price is not None:
            later = outlook.leftover_price.reshape(self._bundled[1:]) / (self._unit * config.num_resources)
            holding[-1] -= weights[-1] - (later * used[-1]).sum(axis=2)
        losing = weights * config.loss_cost
        if outlook.late_price is not None:
            late = outlook.late_price.reshape(-1, 1, *self._bundled[1:]) / (self._unit * config.num_resources)
            losing = losing + (late * used).sum(axis=3)
        data = {
            "arrivals": size,
            "worth": weights - (price * used).sum(axis=3),
            "holding": holding,
            "losing": losing,
            "backlog_limit": waits,
            "service_limit": _min_ratio(self._limit, used) * length,
            "use": used.reshape(len(used), -1)[:, self._pair_cells],
            "capacity": outlook.capacity,
        }
        served, bound = self._program.solve(
            QueueData(**{name: array.reshape(len(length), -1) for name, array in data.items()})
        )
        return (served.reshape(*size.shape, 1) * used).reshape(shape), bound


def _min_ratio(limit: np.ndarray, part: np.ndarray) -> np.ndarray:
    """Return the minimum of ``limit / part`` over the last axis, where a zero ``part`` gives infinity."""
    shape = np.broadcast_shapes(limit.shape, part.shape)
    return np.divide(limit, part, out=np.full(shape, np.inf), where=part > 0.0).min(axis=-1)


def independent_parts(
    config: EnvironmentConfig, constraints: Constraints, binds: np.ndarray, num_periods: int, copies: int = 1
) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Split the planning problem into parts that can be solved independently.

    Yields the agent indices (N,) and the resource indices (R,) of each part. Agents that share a capacity
    limit are in the same part. Each part has a single resource, except with ``leontief`` coupling, where each
    part has all resources. The resources also stay together if ``copies`` copies of the whole problem fit
    into one call of the solver.

    ``binds`` (K, R) is true where a capacity group has a limit on a resource.
    """
    all_resources = np.arange(config.num_resources)
    is_small = copies * num_periods * config.num_agents * config.num_resources <= CALL_CELLS
    for resources in [all_resources] if is_small or config.coupling == "leontief" else all_resources[:, None]:
        is_binding = binds[:, resources].any(axis=1, keepdims=True)  # (K, 1)
        membership = scipy.sparse.csr_array(constraints.membership * is_binding)
        count, label = scipy.sparse.csgraph.connected_components(membership.T @ membership, directed=False)
        size = np.bincount(label, minlength=count) * num_periods * len(resources)
        # Components are packed in order until a part is full.
        part = np.cumsum(size) // CALL_CELLS
        for part_index in np.unique(part):
            yield np.flatnonzero(part[label] == part_index), resources


def best_plan(
    config: EnvironmentConfig,
    constraints: Constraints,
    weights: np.ndarray,
    draws: Sequence[Draw],
    max_waiting: np.ndarray | None = None,
    leftover_price: np.ndarray | None = None,
    late_price: np.ndarray | None = None,
) -> Plan:
    """Return the optimal plan, given the arrivals, prices and other events (``draws``) of all future steps.

    ``weights`` (B, N) is the value of serving one unit of each agent's demand. ``max_waiting`` (T, B, N, R)
    is the largest backlog that the deadlines allow after each step, or None if there are no deadlines. If
    ``leftover_price`` (B, R) is given, demand that still waits at the end counts as served at that price.
    If ``late_price`` (T, B, R) is given, lost demand is charged that price on top of the loss cost.

    The plan includes a certified upper bound on the reward of any policy. If no demand is lost, the bound is
    the exact optimum. Otherwise it can be higher, for one reason. A real queue keeps demand until it
    overflows, and pays a holding cost meanwhile. The planner may avoid that cost by dropping demand early.

    Raises:
        OutOfTimeError: the current time limit is exceeded.
        OracleError: the optimum could not be certified, or the problem is nonlinear. It is nonlinear if the
            coupling is ``leontief`` and the mix of resources in an agent's demand can vary.
    """
    num_envs = len(weights)
    steps = len(draws)
    arrivals = np.stack([draw.arrivals for draw in draws])  # (T, B, N, R)
    if config.coupling == "leontief":
        _check_fixed_proportions(config, arrivals)
    nominal = constraints.capacity[None]  # (1, K, R)
    capacity = _stack_steps([nominal if draw.capacity is None else draw.capacity for draw in draws], num_envs)
    price = _stack_steps([draw.price[:, None] for draw in draws], num_envs)  # (T, B, 1, R)
    leaving = None if draws[0].leaving is None else np.array([draw.leaving for draw in draws])
    yields = None if draws[0].service_yield is None else np.array([draw.service_yield for draw in draws])
    binds = np.isfinite(capacity).any(axis=(0, 1))  # (K, R)
    parts = list(independent_parts(config, constraints, binds, steps))
    grants = np.zeros_like(arrivals)
    bound = np.zeros(num_envs)
    budget = StepBudget(num_envs * len(parts))
    for b in range(num_envs):
        solver = Solver(scale=False)  # the resources of one episode have similar plans
        for agents, resources in parts:
            planner = Planner(config, constraints, agents, resources, steps, solver=solver)
            cells = (slice(None), b, agents[:, None], resources)
            outlook = Outlook(
                lengths=np.ones(steps),
                arrivals=arrivals[cells],
                capacity=capacity[:, b, planner.groups[:, None], resources],
                price=np.repeat(price[:, b][..., resources], len(agents), axis=1),
                weights=weights[b, agents],
                leaving=None if leaving is None else leaving[:, b, agents],
                service_yield=None if yields is None else yields[cells],
                max_waiting=None if max_waiting is None else max_waiting[cells],
                leftover_price=None if leftover_price is None else leftover_price[b, resources],
                late_price=None if late_price is None else late_price[:, b, resources],
            )
            with budget.step():
                grants[cells], earned = planner.solve(outlook)
            bound[b] += earned
    return Plan(grants, bound)


def _stack_steps(steps: list[np.ndarray], num_envs: int) -> np.ndarray:
    """Broadcast per-step arrays (B or 1, ...) and stack them into one array (T, B, ...)."""
    return np.stack([np.broadcast_to(array, (num_envs, *array.shape[1:])) for array in steps])


def _check_fixed_proportions(config: EnvironmentConfig, arrivals: np.ndarray) -> None:
    """Raise `OracleError` unless each agent's pending demand always has the same mix of resources.

    With ``leontief`` coupling, the amount served is a fraction times the pending demand. If the mix could
    vary, both of these factors would be variables. A linear programme cannot multiply two variables.
    """
    if config.backlog_limit is not None:
        raise OracleError(
            "environment.backlog_limit: the optimum cannot be computed with both 'leontief' coupling and "
            f"a backlog limit (currently {config.backlog_limit:g}). "
            "That combination makes the optimisation nonlinear. Set backlog_limit to null"
        )
    size = arrivals.sum(axis=3, keepdims=True)  # (T, B, N, 1)
    total = arrivals.sum(axis=0)  # (B, N, R)
    expected = size * total / np.maximum(total.sum(axis=2, keepdims=True), 1e-300)
    mismatches = np.argwhere(np.abs(arrivals - expected) > _PROPORTION_TOLERANCE * size)
    if len(mismatches):
        step, env, agent, _ = (int(index) for index in mismatches[0])
        raise OracleError(
            "environment.coupling: cannot compute the optimum. With 'leontief' coupling, each agent must "
            f"demand its resources in fixed proportions, but agent {agent} does not. "
            f"Its demand per resource at step {step} is {arrivals[step, env, agent].tolist()}, which is not "
            f"proportional to its total demand over the episode, {total[env, agent].tolist()}"
        )
