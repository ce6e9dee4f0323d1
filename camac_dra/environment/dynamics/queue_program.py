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

from dataclasses import dataclass

import numpy as np
import scipy

from camac_dra.environment.linear_programme import Solver
from camac_dra.utils.errors import OracleError
from camac_dra.utils.time_limit import check_time_left

SECONDS_PER_VARIABLE = 2e-5  # solve time per variable, on one core
CERTIFICATE_TOLERANCE = 1e-6  # maximum relative gap between the certified bound and the solution
_ROUNDING = 1e-9
_MIN_FREE_SHARE = 0.3  # below this, removing the fixed variables saves more time than a warm start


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


@dataclass(frozen=True, slots=True)
class _Rows:
    """A block of constraints ``A x <= right``, with the entries of ``A`` in coordinate format."""

    rows: np.ndarray
    columns: np.ndarray
    values: np.ndarray
    right: np.ndarray


class QueueProgram:
    """The linear programme for a fixed set of queues and pools, reusable with different `QueueData`."""

    def __init__(
        self,
        num_periods: int,
        num_queues: int,
        pair_pools: np.ndarray,
        pair_queues: np.ndarray,
        solver: Solver | None = None,
    ) -> None:
        """Store the structure of the programme, which does not depend on `QueueData`.

        ``pair_pools`` and ``pair_queues`` are both (P,): pool ``pair_pools[i]`` serves queue
        ``pair_queues[i]``. Programmes that share a ``solver`` are warm-started from each other's solutions.
        """
        self._shape = (num_periods, num_queues)
        self._pair_pools = pair_pools
        self._pair_queues = pair_queues
        self._solver = solver or Solver(scale=False)

    def solve(self, data: QueueData) -> tuple[np.ndarray, float]:
        """Return the optimal amount (T, Q) to serve per period and queue, and a bound on the objective.

        The bound is an upper bound that follows from duality, so it holds even if the solver is inaccurate.
        The solver is warm-started from the previous call's solution.

        Raises:
            OracleError: the solver found no solution, or the bound does not prove the solution optimal.
        """
        upper = self._upper_bounds(data)  # (2 cells,)
        matrix, right = self._constraints(data, upper)
        worth_later = np.concatenate([data.worth[1:], np.zeros_like(data.worth[:1])])
        gain = np.stack([worth_later - data.worth - data.holding, -data.worth - data.losing]).ravel()
        # The solver's tolerances are absolute, so it would treat prices in a tiny unit as zero.
        unit = min(float(np.abs(gain).max()), 1.0) or 1.0
        x, bound = self._maximise(gain / unit, matrix, right, upper)
        backlog, lost = x.reshape(2, *self._shape)
        served = data.arrivals - np.diff(backlog, axis=0, prepend=0.0) - lost
        return np.maximum(served, 0.0), float((data.worth * data.arrivals).sum() + unit * bound)

    def _constraints(self, data: QueueData, upper: np.ndarray) -> tuple[scipy.sparse.csc_array, np.ndarray]:
        """Return the matrix ``A`` and the vector ``r`` that express all constraints as ``A x <= r``.

        The vector ``x`` holds all backlog variables, followed by all lost-demand variables. A row keeps its
        index when the amounts change, so that the previous basis remains a good start.
        """
        arrivals = data.arrivals.ravel()
        cells = np.arange(len(arrivals))
        limit = data.service_limit.ravel()
        limited = np.flatnonzero(np.isfinite(limit))
        blocks = [
            self._service_rows(arrivals, cells, cells, -np.ones(len(cells)), np.zeros(len(cells))),
            self._pool_rows(data),
            self._service_rows(
                arrivals, cells[: len(limited)], limited, np.ones(len(limited)), limit[limited]
            ),
            self._loss_cuts(data, upper[len(cells) :]),
        ]
        offsets = np.cumsum([0, *(len(block.right) for block in blocks)])
        rows = np.concatenate([block.rows + offset for block, offset in zip(blocks, offsets, strict=False)])
        columns = np.concatenate([block.columns for block in blocks])
        values = np.concatenate([block.values for block in blocks])
        matrix = scipy.sparse.csc_array((values, (rows, columns)), shape=(offsets[-1], len(upper)))
        return matrix, np.concatenate([block.right for block in blocks])

    def _service_rows(
        self,
        arrivals: np.ndarray,
        rows: np.ndarray,
        cells: np.ndarray,
        factors: np.ndarray,
        limits: np.ndarray,
    ) -> _Rows:
        """Return constraints that keep weighted sums of the amounts served within ``limits``.

        Row ``rows[i]`` includes ``factors[i]`` times the amount served in cell ``cells[i]``. A cell is a flat
        index into (T, Q).
        """
        num_queues = self._shape[1]
        later = cells >= num_queues  # the first period has no previous backlog
        return _Rows(
            rows=np.concatenate([rows[later], rows, rows]),
            columns=np.concatenate([cells[later] - num_queues, cells, cells + len(arrivals)]),
            values=np.concatenate([factors[later], -factors, -factors]),
            right=limits - np.bincount(rows, factors * arrivals[cells], len(limits)),
        )

    def _pool_rows(self, data: QueueData) -> _Rows:
        """Return one capacity constraint for each period and pool that has a finite capacity.

        Each row is divided by its largest coefficient, which makes it independent of the resource's unit.
        """
        periods, queues = self._shape
        period = np.arange(periods)[:, None]
        pools = (period * data.capacity.shape[1] + self._pair_pools).ravel()  # (T * P,)
        cells = (period * queues + self._pair_queues).ravel()  # (T * P,)
        use = data.use.ravel()
        capacity = data.capacity.ravel()
        scale = np.zeros(len(capacity))
        np.maximum.at(scale, pools, use)
        scale[scale == 0.0] = 1.0
        binds = np.isfinite(capacity)
        kept = binds[pools]
        rows = (np.cumsum(binds) - 1)[pools[kept]]
        factors = (use / scale[pools])[kept]
        limits = (capacity / scale)[binds]
        return self._service_rows(data.arrivals.ravel(), rows, cells[kept], factors, limits)

    def _loss_cuts(self, data: QueueData, max_loss: np.ndarray) -> _Rows:
        """Return constraints that discourage the programme from dropping demand before a queue is full.

        Each constraint is ``loss <= arrivals * backlog / limit``, where ``limit`` is the maximum backlog. For
        example, a half-full queue may lose at most half of its arrivals. This brings the programme's optimum
        closer to the real one. Each period and queue has a row, which is empty unless the queue can lose
        demand and has a positive ``limit``. If no queue has a limit, there are no rows.

        If ``limit`` decreases between periods, a queue can lose more than its arrivals. The constraint then
        replaces ``arrivals`` with ``max_loss``, the largest possible loss.
        """
        arrivals = data.arrivals.ravel()
        limit = data.backlog_limit.ravel()
        arrivals = np.where(max_loss > arrivals * (1.0 + _ROUNDING), max_loss, arrivals)
        cells = np.flatnonzero((max_loss > 0.0) & (limit > 0.0))
        return _Rows(
            rows=np.concatenate([cells, cells]),
            columns=np.concatenate([cells + len(limit), cells]),
            values=np.concatenate([np.ones(len(cells)), -arrivals[cells] / limit[cells]]),
            right=np.zeros(len(limit) if np.isfinite(limit).any() else 0),
        )

    def _upper_bounds(self, data: QueueData) -> np.ndarray:
        """Return upper bounds (2 * T * Q,) on the backlogs and losses: their values without any service."""
        waits = np.zeros(self._shape)
        lost = np.zeros(self._shape)
        pending = np.zeros(self._shape[1])  # (Q,)
        for t, limit in enumerate(data.backlog_limit):
            pending = pending + data.arrivals[t]
            waits[t] = np.minimum(pending, limit)
            lost[t] = pending - waits[t]
            pending = waits[t]
        return np.concatenate([waits.ravel(), lost.ravel()])

    def _maximise(
        self, gain: np.ndarray, matrix: scipy.sparse.csc_array, right: np.ndarray, upper: np.ndarray
    ) -> tuple[np.ndarray, float]:
        """Maximise ``gain @ x`` subject to ``matrix @ x <= right`` and ``0 <= x <= upper``.

        Returns the solution and a certified upper bound on the maximum. The bound is computed from the
        solver's Lagrange multipliers. By weak duality, any non-negative multipliers give a valid bound, apart
        from rounding errors. The bound therefore holds even if the solver is inaccurate.
        """
        free = np.flatnonzero(upper > 0.0)
        x = np.zeros(len(upper))
        if not len(free):
            return x, 0.0
        check_time_left(SECONDS_PER_VARIABLE * len(free))
        if len(free) < _MIN_FREE_SHARE * len(upper):
            matrix = matrix[:, free]
            touched = np.flatnonzero(np.bincount(matrix.indices, minlength=len(right)))
            x[free], bound = self._maximise(gain[free], matrix[touched], right[touched], upper[free])
            return x, bound
        solution = self._solver.maximise(gain, matrix, right, upper)
        reduced = gain - matrix.T @ solution.multipliers
        bound = float(np.maximum(reduced, 0.0) @ upper + solution.multipliers @ right)
        scale = max(1.0, abs(solution.value), float(np.abs(gain) @ solution.x))
        if abs(solution.value - bound) > CERTIFICATE_TOLERANCE * scale:
            raise OracleError(
                "the solver's result could not be certified as optimal. Its objective value "
                f"({solution.value}) and the dual bound ({bound}) differ by more than the relative tolerance "
                f"{CERTIFICATE_TOLERANCE:g}"
            )
        return np.clip(solution.x, 0.0, upper), bound
