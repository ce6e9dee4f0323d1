"""A wrapper around the HiGHS linear programming solver, used to compute plans and upper bounds."""

from dataclasses import dataclass
from functools import cached_property
from typing import Any, Literal

import highspy
import numpy as np
import scipy
from numpy.typing import ArrayLike

from camac_dra.utils.errors import OracleError
from camac_dra.utils.time_limit import check_time_left, seconds_left

_STRATEGIES = {"dual": 1, "primal": 4}
_DEVEX = 1  # the default, steepest-edge pricing, needs one linear solve per row before a warm start
_FEW_VARIABLES = 500  # with more, a kept instance of HiGHS holds much memory and saves little time


@dataclass(frozen=True, slots=True)
class Solution:
    """An optimal solution of a linear programme with V variables and M inequalities."""

    x: np.ndarray  # (V,)
    value: float
    multipliers: np.ndarray  # (M,) Lagrange multipliers of the inequalities, all non-negative


class Solver:
    """Solves a series of similar linear programmes, each warm-started from the previous optimal basis.

    A programme whose matrix has a different shape from the previous one is solved from scratch. If a
    programme has several optimal solutions, the one returned may depend on the earlier programmes.
    """

    def __init__(self, method: Literal["dual", "primal"] = "dual", *, scale: bool = True) -> None:
        """Choose the dual or the primal simplex method.

        With ``scale=False``, the matrix is not rescaled. This is faster if its entries are all close to 1.
        """
        self._options: dict[str, Any] = {
            "output_flag": False,
            "solver": "simplex",
            "simplex_strategy": _STRATEGIES[method],
            "presolve": "off",  # takes longer than it saves
            "simplex_dual_edge_weight_strategy": _DEVEX,
            **({} if scale else {"simplex_scale_strategy": 0}),
        }
        self._bases: dict[tuple[int, int], highspy.HighsBasis] = {}  # the latest only, by matrix shape

    def __getstate__(self) -> dict[str, Any]:
        """Return the state without HiGHS and the basis, which cannot be pickled or copied."""
        return {"_options": self._options, "_bases": {}}

    @cached_property
    def _highs(self) -> highspy.Highs:
        """The instance for all small programmes, whose solution takes little longer than creating one."""
        return highspy.Highs()

    def maximise(
        self,
        gain: np.ndarray,
        matrix: Any,
        limits: np.ndarray,
        upper: ArrayLike = np.inf,
        equalities: tuple[Any, np.ndarray] | None = None,
    ) -> Solution:
        """Maximise ``gain @ x`` subject to ``matrix @ x <= limits`` and ``0 <= x <= upper``.

        ``gain`` and ``x`` have the shape (V,). ``equalities`` is a pair ``(A, b)`` that requires
        ``A @ x == b``. Matrices may be dense or sparse.

        Raises:
            OutOfTimeError: the current time limit is exceeded.
            OracleError: the programme has no solution, or the solver failed.
        """
        num_inequalities = len(limits)
        if not len(gain):
            return Solution(np.zeros(0), 0.0, np.zeros(num_inequalities))
        lower = np.full(num_inequalities, -np.inf)
        if equalities is not None:
            matrix = scipy.sparse.vstack(
                [scipy.sparse.csr_array(matrix), scipy.sparse.csr_array(equalities[0])]
            )
            lower = np.concatenate([lower, equalities[1]])
            limits = np.concatenate([limits, equalities[1]])
        matrix = scipy.sparse.csc_array(matrix)
        highs = self._highs if len(gain) <= _FEW_VARIABLES else highspy.Highs()
        deadline = highs.getRunTime() + min(max(seconds_left(), 0.0), 1e9)  # its clock spans all runs
        for name, value in {**self._options, "time_limit": deadline}.items():
            highs.setOptionValue(name, value)
        _load(highs, gain, matrix, lower, limits, np.full(len(gain), upper, float))
        basis = self._bases.get(matrix.shape)
        if basis is not None:
            highs.setBasis(basis)
        highs.run()
        check_time_left()
        if highs.getModelStatus() != highspy.HighsModelStatus.kOptimal:
            highs.clearSolver()  # the old basis may be ill-conditioned in the new programme
            highs.setOptionValue("presolve", "on")  # without it, the simplex method can fail on many ties
            highs.run()
            check_time_left()
        if (status := highs.getModelStatus()) != highspy.HighsModelStatus.kOptimal:
            reason = highs.modelStatusToString(status).lower()
            raise OracleError(f"the linear programme could not be solved: {reason}")
        self._bases = {matrix.shape: highs.getBasis()}
        solution = highs.getSolution()
        multipliers = np.maximum(-np.array(solution.row_dual)[:num_inequalities], 0.0)
        return Solution(np.array(solution.col_value), -highs.getObjectiveValue(), multipliers)


def _load(
    highs: highspy.Highs,
    gain: np.ndarray,
    matrix: scipy.sparse.csc_array,
    row_lower: np.ndarray,
    row_upper: np.ndarray,
    upper: np.ndarray,
) -> None:
    """Pass a programme to the solver, as the minimisation of the negated gain."""
    num_rows, num_columns = matrix.shape
    if gain.shape != (num_columns,) or row_upper.shape != (num_rows,):  # HiGHS would read past their ends
        raise OracleError(
            f"a matrix of shape {matrix.shape} does not fit {len(gain)} gains and {len(row_upper)} limits"
        )
    status = highs.passModel(
        num_columns,
        num_rows,
        matrix.nnz,
        int(highspy.MatrixFormat.kColwise),
        int(highspy.ObjSense.kMinimize),
        0.0,
        -gain,
        np.zeros(num_columns),
        upper,
        row_lower,
        row_upper,
        matrix.indptr,
        matrix.indices,
        matrix.data,
        np.zeros(num_columns, np.int32),  # all variables are continuous
    )
    if status == highspy.HighsStatus.kError or not np.isfinite(gain).all():
        raise OracleError(
            "the linear programme could not be solved: a coefficient is too large or not finite"
        )
