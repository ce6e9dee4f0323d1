"""The solver's results do not depend on its warm start."""

import pickle

import numpy as np
import pytest
from scipy.optimize import linprog

from camac_dra.environment import linear_programme
from camac_dra.environment.linear_programme import Solver
from camac_dra.utils.errors import OracleError


@pytest.mark.parametrize("method", ["dual", "primal"])
def test_warm_starts_find_the_same_optima_as_scipy(method: str) -> None:
    rng = np.random.default_rng(0)
    solver = Solver(method)
    for rows in (6, 6, 6, 4, 4, 6):
        gain = rng.normal(size=9)
        matrix = rng.random((rows, 9)) * (rng.random((rows, 9)) < 0.5)
        limits = rng.random(rows)
        expected = linprog(-gain, matrix, limits, bounds=(0.0, 2.0))
        solution = solver.maximise(gain, matrix, limits, 2.0)
        assert solution.value == pytest.approx(-expected.fun)
        np.testing.assert_allclose(solution.x, expected.x, atol=1e-7)
        np.testing.assert_allclose(solution.multipliers, -expected.ineqlin.marginals, atol=1e-7)


def tied_programme(rng, rows):
    """Return a programme with many optima."""
    return np.ones(60), 1.0 * (rng.random((rows, 60)) < 0.2), rng.integers(1, 4, rows) * 1.0, 1.0


@pytest.mark.parametrize("method", ["dual", "primal"])
def test_a_programme_of_another_shape_does_not_influence_ties(method: str) -> None:
    rng = np.random.default_rng(0)
    solver = Solver(method)
    for rows in range(5, 40):
        programme = tied_programme(rng, rows)
        np.testing.assert_array_equal(solver.maximise(*programme).x, Solver(method).maximise(*programme).x)


def test_earlier_programmes_do_not_use_up_the_time_left(monkeypatch: pytest.MonkeyPatch) -> None:
    rng = np.random.default_rng(0)
    solver = Solver()
    solver.maximise(*tied_programme(rng, 30))
    used = solver._highs.getRunTime()
    monkeypatch.setattr(linear_programme, "seconds_left", lambda: 600.0)
    solver.maximise(*tied_programme(rng, 30))
    assert solver._highs.getOptions().time_limit == used + 600.0 > 600.0
    assert solver._highs.getRunTime() > used


def test_used_solver_can_be_pickled() -> None:
    programme = (np.array([1.0, 2.0]), np.ones((1, 2)), np.array([3.0]))
    solver = Solver()
    solver.maximise(*programme)
    assert pickle.loads(pickle.dumps(solver)).maximise(*programme).value == 6.0


@pytest.mark.parametrize(
    ("gain", "limit", "reason"),
    [([1.0], -1.0, "infeasible"), ([np.nan], 1.0, "not finite"), ([1.0, 1.0], 1.0, "does not fit")],
)
def test_unsolvable_programme_is_rejected(gain: list[float], limit: float, reason: str) -> None:
    with pytest.raises(OracleError, match=reason):
        Solver().maximise(np.array(gain), np.ones((1, 1)), np.array([limit]))
