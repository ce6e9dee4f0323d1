"""Per-session charging plans, used as observations and as actions. See also `test_session_heuristics`."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.validation import validated
from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.environment.request_reader import RequestReader
from camac_dra.environment.scenarios.smart_grid.sessions import SessionsDynamics
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ConfigurationError

DAY = "2019-07-01T"


def problem(folder: Path, **settings: Any) -> dict[str, Any]:
    """Return an ``environment`` section with hourly slots and two 2 kW stations that share 2 kW.

    Station a announces that it leaves in an hour and needs the whole hour; b has until 4:00. The price falls
    at 2:00.
    """
    (folder / "sessions.csv").write_text(
        "station_id,arrival,departure,amount,estimated_departure\n"
        f"a,{DAY}00:00:00Z,{DAY}04:00:00Z,2.0,{DAY}01:00:00Z\n"
        f"b,{DAY}00:00:00Z,{DAY}04:00:00Z,2.0,{DAY}04:00:00Z\n"
    )
    prices = [3.0, 3.0, 1.0, 3.0, 3.0]
    rows = [f"{DAY}{h:02d}:00Z,{p},{prices[min(h + 2, 4)]}" for h, p in enumerate(prices)]
    (folder / "prices.csv").write_text("\n".join(["time,price,forecast_120min", *rows]) + "\n")
    sessions = {
        "sessions": str(folder / "sessions.csv"),
        "price": str(folder / "prices.csv"),
        "slot_minutes": 60.0,
        "order": "sequential",
        "plan": {"stay": 1.0, "worth": 10.0},
    }
    sessions |= settings.pop("sessions", {})
    return {
        "num_agents": 2,
        "num_resources": 1,
        "resource_limits": {"power": 2.0},
        "max_episode_length": 4,
        "constraints": {"agent_limits": {"power": 2.0}},
        "dynamics": {"kind": "sessions", "sessions": sessions},
        "contention": 0.0,
        "backlog_limit": None,
        "max_multiple": None,
        "weights": [1.0, 1.0],
        "credit": "individual",
        **settings,
    }


def test_agents_observe_their_charging_plan(tmp_path: Path) -> None:
    env = VectorEnvironment(problem(tmp_path), autoreset=False)
    env.reset(0)
    assert isinstance(env.dynamics, SessionsDynamics)
    features = env.state.offer.features
    # a serves now, having no later step; b may choose among three that gain more (prices 2, 1, 1) and needs
    # one, the best of which saves 2. Hours are in units of 4.
    assert features[0, :, -3:].tolist() == [[1.0, -1 / 4, 0.0], [0.0, 2 / 4, 2.0]]
    end = 11 + 5 + env.dynamics.num_features  # as `observation` lays it out
    assert env.observations[0, :, end - 3 : end].tolist() == features[0, :, -3:].tolist()
    nothing_left = {"waiting": -env.state.draw.arrivals}
    served = env.dynamics.offer(nothing_left, env.state.draw).features
    assert not served[0, :, -3:-1].any()  # nothing is left to plan


def test_plan_features_appear_only_if_configured(tmp_path: Path) -> None:
    with_plan = VectorEnvironment(problem(tmp_path)).dynamics.num_features
    without = VectorEnvironment(problem(tmp_path, sessions={"plan": None})).dynamics.num_features
    assert with_plan == without + 3


def test_a_restored_environment_shows_the_same_plans(tmp_path: Path) -> None:
    env, other = (VectorEnvironment(problem(tmp_path), autoreset=False) for _ in range(2))
    env.reset(0)
    env.step_requests(np.ones((1, 2, 1)))
    other.reset(1)
    other.set_state(env.get_state())
    results = [one.step_requests(np.ones((1, 2, 1))).observations for one in (env, other)]
    assert np.array_equal(*results)


@pytest.mark.parametrize("plan", [{"stay": 0.0}, {"stay": 1.5}, {"worth": 0.0}, {"patience": 1.0}])
def test_invalid_plan_settings_are_rejected(tmp_path: Path, plan: dict[str, float]) -> None:
    with pytest.raises(ConfigurationError, match=r"dynamics\.sessions\.plan\." + next(iter(plan))):
        validated({"environment": problem(tmp_path, sessions={"plan": plan})})


def choice_problem(folder: Path) -> dict[str, Any]:
    """Return a problem whose actions choose between charging early and waiting for a lower price."""
    plan = {"stay": 1.0, "worth": 10.0, "choices": [0.5, 1.0]}
    return problem(folder, sessions={"plan": plan}, action_size=2)


@pytest.mark.slow
def test_action_selects_one_of_the_alternative_charging_plans(tmp_path: Path) -> None:
    env = VectorEnvironment(choice_problem(tmp_path), autoreset=False)
    env.reset(0)
    asked = [env.requests_from_actions(np.full((1, 2), level))[0, :, 0].tolist() for level in (0, 1)]
    # b gains 10 - 3 now, or at most 10 - 1 in two hours. Waiting does not pay if it stays with probability
    # 0.5.
    assert asked == [[2.0, 2.0], [2.0, 0.0]]
    menu = env.state.offer.menu
    assert menu is not None
    assert menu[0, :, :, 0].tolist() == [[2.0, 2.0], [2.0, 0.0]]
    assert env.step(np.array([[0, 1]])).info["requests"][0, :, 0].tolist() == [2.0, 0.0]
    assert VectorEnvironment(problem(tmp_path)).single_action_space.n == 10  # type: ignore[attr-defined]


def test_chosen_plan_gives_the_same_request_in_a_partial_batch_as_in_a_full_batch(
    tmp_path: Path,
) -> None:
    env = VectorEnvironment(choice_problem(tmp_path), autoreset=False)
    env.reset(0)
    menu = env.state.offer.menu
    share = env.state.fair_share
    assert menu is not None
    reader = RequestReader(env.config, env.constraints, 1)
    levels = np.array([1, 0])
    agents = np.array([1, 0])
    together = env.requests_from_actions(levels[agents][None])[0]
    arguments = (
        levels,
        agents,
        env.state.offer.most[0][agents],
        np.broadcast_to(share, (1, 2, 1))[0][agents],
    )
    assert np.array_equal(reader.from_agent_actions(*arguments, menu[0][agents]), together[agents])


@pytest.mark.parametrize("changes", [{"action_size": 3}, {"action_type": "continuous"}])
def test_number_of_plan_choices_must_equal_action_size(tmp_path: Path, changes: dict[str, Any]) -> None:
    with pytest.raises(ConfigurationError, match=r"plan\.choices: needs action_type .* and action_size"):
        validated({"environment": choice_problem(tmp_path) | changes})


def test_simulated_plant_reports_the_request_that_each_action_would_make(tmp_path: Path) -> None:
    plant = SimulatedPlant(choice_problem(tmp_path), 0)
    state = plant.observe()
    menu = state.of(np.array([1])).menu
    assert menu is not None
    assert menu[:, :, 0].tolist() == [[2.0, 0.0]]
    plant.close()
    other = SimulatedPlant(problem(tmp_path), 0)
    assert other.observe().menu is None
    other.close()
