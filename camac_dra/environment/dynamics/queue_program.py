"""A sparse linear programme for serving queues from shared pools over several periods.

The variables are the end-of-period backlog ``b`` and the lost demand ``l``. The amount served is
``s = p - b - l``, where ``p`` is the previous backlog plus the arrivals. Substituting this expression removes
the balance equations and the service variables, which makes the HiGHS solver four times as fast.

The programme may drop demand before a queue is full, which the real system cannot do. The programme's optimum
is therefore an upper bound on the real optimum. The two can differ by the holding cost of demand that is
eventually lost. The extra constraint ``l <= a * b / limit`` tightens the bound, where ``a`` is the arrivals
and ``limit`` is the maximum backlog. This constraint is valid because the real system loses arrivals only
when the queue is full.

Axes, always in this order: T periods, Q queues, P (pool, queue) pairs, M pools. Each pair links a queue to a
pool that serves it.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from scipy import sparse

from camac_dra.environment.linear_programme import solve_lp
from camac_dra.utils.errors import OracleError
from camac_dra.utils.time_limit import check_time_left

SECONDS_PER_VARIABLE = 2e-5  # solve time per variable, on one core
CERTIFICATE_TOLERANCE = 1e-6  # maximum relative gap between the certified bound and the solution
_ROUNDING = 1e-9


@dataclass(frozen=True, slots=True)
class QueueData:
    """The inputs of the linear programme for T periods, such as arrivals, costs and capacities.

    Different queues may measure their demand in different units.
    """

    arrivals: np.ndarray  # (T, Q) the first period includes the initial backlog
    worth: np.ndarray  # (T, Q) value of a served unit, less its price
    holding: np.ndarray  # (T, Q) cost per unit of end-of-period backlog
    losing: np.ndarray  # (T, Q) cost of a lost unit
    # (T, Q) maximum end-of-period backlog; 0 if all unserved demand is lost
    backlog_limit: np.ndarray
    service_limit: np.ndarray  # (T, Q) maximum service; infinite: no limit
    use: np.ndarray  # (T, P) pool capacity consumed per served unit
    capacity: np.ndarray  # (T, M) of each pool; infinite: no limit


class QueueProgram:
    """The linear programme for a fixed set of queues and pools, reusable with different `QueueData`."""

    def __init__(
        self, num_periods: int, num_queues: int, pair_pools: np.ndarray, pair_queues: np.ndarray
    ) -> None:
        """Precompute the parts of the programme that do not depend on `QueueData`.

        ``pair_pools`` and ``pair_queues`` are both (P,): pool ``pair_pools[i]`` serves queue
        ``pair_queues[i]``.
        """
        self._shape = (num_periods, num_queues)
        self._pair_pools = pair_pools
        self._pair_queues = pair_queues
        cells = num_periods * num_queues
        identity = sparse.eye_array(cells, format="csr")
        previous = sparse.eye_array(cells, k=-num_queues, format="csr")
        # s less arrivals as a linear form of x = (b, l), (cells, 2 cells).
        self._served = sparse.hstack([previous - identity, -identity], format="csr")

    def solve(self, data: QueueData) -> tuple[np.ndarray, float]:
        """Return the optimal amount (T, Q) to serve per period and queue, and a bound on the objective.

        The bound is an upper bound that follows from duality, so it holds even if the solver is inaccurate.

        Raises:
            OracleError: the solver found no solution, or the bound does not prove the solution optimal.
        """
        arrivals = data.arrivals.ravel()  # (cells,)
        worth = data.worth.ravel()  # (cells,)
        upper = self._upper_bounds(data)  # (2 cells,)
        matrix, right = self._constraints(data, upper)
        # (2 cells,)
        cost = np.concatenate([data.holding.ravel(), data.losing.ravel()]) - self._served.T @ worth
        x, bound = _minimise(cost, matrix, right, upper)
        served = np.maximum(arrivals + self._served @ x, 0.0).reshape(self._shape)
        return served, float(worth @ arrivals - bound)

    def _constraints(self, data: QueueData, upper: np.ndarray) -> tuple[sparse.csr_array, np.ndarray]:
        """Return the matrix ``A`` and the vector ``r`` that express all constraints as ``A x <= r``.

        The vector ``x`` holds all backlog variables, followed by all lost-demand variables.
        """
        arrivals = data.arrivals.ravel()
        served = self._served
        load, capacity = self._pool_usage(data)
        parts = [(-served, arrivals), (load @ served, capacity - load @ arrivals)]
        limit = data.service_limit.ravel()
        if (cells := np.flatnonzero(np.isfinite(limit))).size:
            parts.append((served[cells], limit[cells] - arrivals[cells]))
        parts.append(self._loss_cuts(data, upper[len(arrivals) :]))
        matrices, rights = zip(*parts, strict=True)
        return sparse.vstack(matrices, format="csr"), np.concatenate(rights)

    def _pool_usage(self, data: QueueData) -> tuple[sparse.csr_array, np.ndarray]:
        """Return the matrix and the right-hand side of the constraints on the pools' capacities.

        The matrix (rows, T * Q) converts the amounts served into the capacity that they use. The right-hand
        side (rows,) holds the available capacity. There is one row for each combination of period and pool
        that has a finite capacity.
        """
        periods, queues = self._shape
        pools = data.capacity.shape[1]
        period = np.arange(periods)[:, None]
        rows = period * pools + self._pair_pools  # (T, P)
        columns = period * queues + self._pair_queues  # (T, P)
        shape = (periods * pools, periods * queues)
        load = sparse.csr_array((data.use.ravel(), (rows.ravel(), columns.ravel())), shape=shape)
        capacity = data.capacity.ravel()
        binds = np.flatnonzero(np.isfinite(capacity))
        return load[binds], capacity[binds]

    def _loss_cuts(self, data: QueueData, max_loss: np.ndarray) -> tuple[sparse.csr_array, np.ndarray]:
        """Return constraints that discourage the programme from dropping demand before a queue is full.

        Each constraint is ``loss <= arrivals * backlog / limit``, where ``limit`` is the maximum backlog. For
        example, a half-full queue may lose at most half of its arrivals. This brings the programme's optimum
        closer to the real one. There is one constraint for each period and queue that can lose demand and has
        a positive ``limit``.

        If ``limit`` decreases between periods, a queue can lose more than its arrivals. The constraint then
        replaces ``arrivals`` with ``max_loss``, the largest possible loss.
        """
        arrivals = data.arrivals.ravel()
        limit = data.backlog_limit.ravel()
        arrivals = np.where(max_loss > arrivals * (1.0 + _ROUNDING), max_loss, arrivals)
        cells = np.flatnonzero((max_loss > 0.0) & (limit > 0.0))
        row = np.arange(len(cells))
        values = np.concatenate([np.ones(len(cells)), -arrivals[cells] / limit[cells]])
        indices = (np.concatenate([row, row]), np.concatenate([cells + len(limit), cells]))
        matrix = sparse.csr_array((values, indices), shape=(len(cells), 2 * len(limit)))
        return matrix, np.zeros(len(cells))

    def _upper_bounds(self, data: QueueData) -> np.ndarray:
        """Return upper bounds (2 * T * Q,) on the backlog variables and the loss variables.

        The bounds are the backlog and the loss that would result if no demand were served.
        """
        waits = np.zeros(self._shape)
        lost = np.zeros(self._shape)
        pending = np.zeros(self._shape[1])  # (Q,)
        for t, limit in enumerate(data.backlog_limit):
            pending = pending + data.arrivals[t]
            waits[t] = np.minimum(pending, limit)
            lost[t] = pending - waits[t]
            pending = waits[t]
        return np.concatenate([waits.ravel(), lost.ravel()])


def _minimise(
    cost: np.ndarray, matrix: sparse.csr_array, right: np.ndarray, upper: np.ndarray
) -> tuple[np.ndarray, float]:
    """Minimise ``cost @ x`` subject to ``matrix @ x <= right`` and ``0 <= x <= upper``.

    Returns the solution and a certified lower bound on the minimum cost. The bound is computed from the
    solver's Lagrange multipliers. By weak duality, any non-negative multipliers give a valid bound, apart
    from rounding errors. The bound therefore holds even if the solver is inaccurate.
    """
    free = np.flatnonzero(upper > 0.0)
    x = np.zeros(len(upper))
    if not len(free):
        return x, 0.0
    narrow = matrix[:, free]
    touched = np.flatnonzero(np.diff(narrow.indptr))
    narrow = narrow[touched]
    bounded = right[touched]
    check_time_left(SECONDS_PER_VARIABLE * len(free))
    # Presolving takes longer than it saves here.
    solution = solve_lp(-cost[free], narrow, bounded, upper[free], presolve=False, method="highs-ds")
    multipliers = np.maximum(-solution.ineqlin.marginals, 0.0)
    reduced = cost[free] + narrow.T @ multipliers
    bound = float(np.minimum(reduced, 0.0) @ upper[free] - multipliers @ bounded)
    scale = max(1.0, abs(solution.fun), float(np.abs(cost[free]) @ solution.x))
    if abs(solution.fun - bound) > CERTIFICATE_TOLERANCE * scale:
        raise OracleError(
            f"the solver's result could not be certified as optimal. Its objective value ({solution.fun}) "
            f"and the dual bound ({bound}) differ by more than the relative tolerance "
            f"{CERTIFICATE_TOLERANCE:g}"
        )
    x[free] = np.clip(solution.x, 0.0, upper[free])
    return x, bound
