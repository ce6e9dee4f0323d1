"""A wrapper around SciPy's linear programming solver, used to compute plans and upper bounds."""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import ArrayLike

from camac_dra.utils.errors import OracleError
from camac_dra.utils.time_limit import check_time_left, seconds_left


def solve_lp(
    gain: np.ndarray,
    matrix: Any,
    limits: np.ndarray,
    upper: ArrayLike = np.inf,
    presolve: bool = True,
    **kwargs: Any,
) -> Any:
    """Maximise ``gain @ x`` subject to ``matrix @ x <= limits`` and ``0 <= x <= upper``.

    ``gain`` and ``x`` have the shape (V,). Extra keyword arguments go to `scipy.optimize.linprog`, whose
    result is returned unchanged: its ``fun`` is the negated gain.

    Raises:
        OutOfTimeError: the current time limit is exceeded.
        OracleError: the programme has no solution, or the solver failed.
    """
    from scipy.optimize import linprog  # slow to load

    bounds = np.stack(np.broadcast_arrays(0.0, upper, gain)[:2], axis=1)
    options = {"presolve": presolve, "time_limit": min(max(seconds_left(), 0.0), 1e9)}
    result = linprog(-gain, matrix, limits, bounds=bounds, options=options, **kwargs)
    check_time_left()
    if result.x is None:
        raise OracleError(f"the linear programme could not be solved: {result.message}")
    return result
