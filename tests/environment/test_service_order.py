"""The order in which charging sessions are served when capacity is short."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.validation import validated
from camac_dra.environment.scenarios.smart_grid.sessions import SessionsDynamics
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ConfigurationError

DAY = "2019-07-01T"
# Slots of an hour from midnight. a came first; b announced to leave first; c, who needs most, has the least
# slack; d announced nothing.
SESSIONS = [
    f"a,{DAY}00:00:00Z,{DAY}08:00:00Z,1.0,{DAY}08:00:00Z",
    f"b,{DAY}01:00:00Z,{DAY}08:00:00Z,2.0,{DAY}05:00:00Z",
    f"c,{DAY}01:00:00Z,{DAY}08:00:00Z,10.0,{DAY}06:00:00Z",
]
UNKNOWN = f"d,{DAY}01:00:00Z,{DAY}08:00:00Z,1.0,"


def problem(folder: Path, rows: list[str], order: str, **settings: Any) -> dict[str, Any]:
    """Return an ``environment`` section: 2 kW per station, 2 kW for all."""
    file = folder / "sessions.csv"
    file.write_text("\n".join(["station_id,arrival,departure,amount,estimated_departure", *rows]) + "\n")
    sessions = {"sessions": str(file), "slot_minutes": 60.0, "service_order": order}
    return {
        "num_agents": len(rows),
        "num_resources": 1,
        "resource_limits": {"power": 2.0},
        "max_episode_length": 8,
        "constraints": {"agent_limits": {"power": 2.0}},
        "dynamics": {"kind": "sessions", "sessions": sessions},
        "contention": 0.0,
        "mechanism": "first_come",
        "backlog_limit": None,
        "max_multiple": None,
        "weights": [1.0] * len(rows),
        "credit": "individual",
        **settings,
    }


def granted(config: dict[str, Any]) -> list[float]:
    """Return each station's grant at 1:00 if all request their maximum, having requested nothing before."""
    env = VectorEnvironment(config, autoreset=False)
    env.reset(0)
    everything = np.full((1, env.num_agents, 1), 2.0)
    env.step_requests(0.0 * everything)
    expected = env.grants_of(everything)
    grants = env.step_requests(everything).info["grants"]
    assert np.array_equal(grants, expected)  # deployments rely on this prediction
    return [float(grant) for grant in grants[0, :, 0]]


@pytest.mark.parametrize(
    ("order", "expected"),
    [
        ("index", [1.0, 1.0, 0.0]),
        ("arrival", [1.0, 0.5, 0.5]),
        ("deadline", [0.0, 2.0, 0.0]),
        ("laxity", [0.0, 0.0, 2.0]),
    ],
)
def test_sessions_are_served_in_the_configured_order(
    tmp_path: Path, order: str, expected: list[float]
) -> None:
    assert granted(problem(tmp_path, SESSIONS, order)) == pytest.approx(expected)


def test_charging_session_with_an_unknown_departure_time_is_served_first(tmp_path: Path) -> None:
    rows = [*SESSIONS, UNKNOWN]
    assert granted(problem(tmp_path, rows, "deadline")) == pytest.approx([0.0, 1.0, 0.0, 1.0])


def test_announced_departure_times_are_corrected_from_past_charging_sessions(
    tmp_path: Path,
) -> None:
    # On 11 days three sessions announced to stay for 4 hours, and left after 2. Then a came at 0:00 and
    # announced 6:00, and b came at 2:00 and announced 5:00.
    rows = [
        f"{name},2019-07-{day:02d}T00:00Z,2019-07-{day:02d}T02:00Z,1.0,2019-07-{day:02d}T04:00Z"
        for day in range(1, 12)
        for name in "abc"
    ]
    last = "2019-07-12T"
    rows += [f"a,{last}00:00Z,{last}07:00Z,4.0,{last}06:00Z", f"b,{last}02:00Z,{last}07:00Z,4.0,{last}05:00Z"]
    config = problem(tmp_path, rows, "experience", num_agents=3, weights=None)
    config["dynamics"]["sessions"]["order"] = "sequential"
    env = VectorEnvironment(config, num_envs=12, autoreset=False)
    env.reset(0)
    dynamics = env.dynamics
    assert isinstance(dynamics, SessionsDynamics)
    draw = dynamics.draw(np.random.default_rng(0), 2)
    assert draw.kept[:, 0].tolist() == [1.0] * 10 + [0.5] * 2  # 30 sessions are enough to tell
    need = np.ones((12, 3))
    slack = dynamics.order("laxity", draw, need), dynamics.order("experience", draw, need)
    assert [order[11, :2].tolist() for order in slack if order is not None] == [[3.0, 2.0], [0.0, 0.5]]


def test_marginal_credit_respects_the_service_order(tmp_path: Path) -> None:
    config = problem(tmp_path, SESSIONS, "deadline", credit="marginal", holding_cost=0.0)
    env = VectorEnvironment(config, num_envs=2, autoreset=False)
    env.reset(0)
    env.step_requests(np.zeros((2, 3, 1)))
    result = env.step_requests(np.array([[[0.0], [2.0], [2.0]], [[1.0], [2.0], [2.0]]]))
    fair_share = 2.0 / 3.0
    # Without b, c would have had its 2; without c, or a, b has the same.
    assert result.info["grants"][:, :, 0].tolist() == [[0.0, 2.0, 0.0], [0.0, 2.0, 0.0]]
    assert result.info["values"][:, 1].tolist() == pytest.approx([2.0 / fair_share] * 2)
    assert result.rewards == pytest.approx(np.zeros((2, 3)))


def test_unknown_service_order_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match=r"service_order: must be one of .*laxity, .* got 'slack'"):
        validated({"environment": problem(tmp_path, SESSIONS, "slack")})
