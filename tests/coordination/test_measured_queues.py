"""A real plant's model: the ages of work, the clock, and a run without episodes."""

import math
import time
from pathlib import Path

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.coordination.plant import Effect, SimulatedPlant
from camac_dra.environment.allocation.deadlines import due_within
from camac_dra.environment.observations.observer import ELAPSED, PARTIAL_PER_RESOURCE
from camac_dra.utils.errors import ActionError
from tests.coordination.priced_plants import HOUR, Service, traced
from tests.coordination.small_plants import problem

FAIR_SHARE = 5.0


def due(plant: Service) -> list[float]:
    """Return agent a's work with at most 0, 1 and 2 steps of slack."""
    state = plant.env.state
    found = due_within(state.pending, state.offer.recent, plant.env.dynamics.patience, np.arange(3))
    return found[0, 0, :, 0].tolist()


def timeliness(effect: Effect) -> tuple[float, float]:
    """Return agent a's GPUs that were on time and late."""
    return round(effect.on_time[0, 0] * FAIR_SHARE, 9), round(effect.late[0, 0] * FAIR_SHARE, 9)


def hour_shown(plant: Service, ahead: int = 0) -> float:
    sine, cosine = plant.env.dynamics.clock(plant.env.state.time + ahead)
    return round(math.atan2(sine, cosine) / math.tau * 24.0 % 24.0, 6)


def test_overdue_work_is_counted_as_late_only_once(tmp_path: Path) -> None:
    plant = Service(traced(tmp_path), pending=4.0)
    seen = [(timeliness(plant.step()), due(plant)) for _ in range(9)]  # beyond two episodes
    assert seen[:3] == [((0, 0), [0, 4, 4]), ((0, 0), [4, 4, 4]), ((0, 4), [4, 4, 4])]
    assert seen[3:] == [((0, 0), [4, 4, 4])] * 6
    plant.step(then=7.0)
    assert due(plant) == [4, 4, 7]
    assert timeliness(plant.step(5.0)) == (1, 0)  # the overdue work goes first
    assert due(plant) == [0, 2, 2]


def test_drop_in_measured_demand_removes_the_newest_queued_work_first(tmp_path: Path) -> None:
    plant = Service(traced(tmp_path), pending=4.0)
    plant.step(then=7.0)
    assert due(plant) == [0, 4, 7]
    plant.step(then=5.0)
    assert due(plant) == [4, 5, 5]
    assert timeliness(plant.step(4.0, then=0.0)) == (4, 0)
    plant.step(then=2.0)
    assert due(plant) == [0, 0, 2]


def test_work_becomes_late_at_its_deadline_regardless_of_the_backlog_limit(tmp_path: Path) -> None:
    plant = Service(traced(tmp_path, backlog_limit=1.0), pending=9.0)
    assert [timeliness(plant.step()) for _ in range(4)] == [(0, 0), (0, 0), (0, 9), (0, 0)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("includes_usage", "grant", "used", "then", "expected"),
    [
        (False, 4.0, 1.0, 3.0, (1, 3)),  # granted, but still in the queue
        (False, 4.0, 1.0, 0.0, (4, 0)),  # it needed less than it reported
        (True, 4.0, 1.0, 1.0, (4, 0)),  # three pods ended, and one still runs
        (True, 4.0, 1.0, 4.0, (1, 3)),  # three pods did not fit
        (True, 0.0, 4.0, 4.0, (4, 0)),  # running pods outlast their grant
    ],
)
def test_completed_work_is_derived_from_measured_usage(tmp_path, includes_usage, grant, used, then, expected):
    plant = Service(traced(tmp_path, patience=1), pending=4.0)
    plant.demand_includes_usage = includes_usage
    plant.used = used
    assert timeliness(plant.step(grant, then)) == expected


def jobs_plant(folder: Path, running: float, waiting: float) -> Service:
    """Return a plant with a patience of 12 steps, whose demand includes running jobs."""
    plant = Service(traced(folder, patience=12), pending=running)
    plant.demand_includes_usage = True
    plant.used = running
    plant.step(running, then=running + waiting)
    return plant


@pytest.mark.slow
@pytest.mark.parametrize("running", [0.0, 2.0, 8.0])
@pytest.mark.parametrize("grant", [None, 0.0, 8.0], ids=["shadow", "denied", "granted"])
def test_a_running_job_does_not_serve_the_waiting_one(tmp_path, running: float, grant: float | None) -> None:
    plant = jobs_plant(tmp_path, running, waiting=8.0)
    effects = [plant.watch() if grant is None else plant.step(grant, plant.pending) for _ in range(48)]
    assert [*map(timeliness, effects)] == [(0, 0)] * 11 + [(0, 8)] + [(0, 0)] * 36


@pytest.mark.parametrize("used", [4.0, 8.0], ids=["after the running job", "beside it"])
@pytest.mark.parametrize(("steps", "expected"), [(11, [4, 0]), (12, [0, 4])])
def test_a_job_counts_once_by_the_time_of_its_start(tmp_path, used: float, steps: int, expected) -> None:
    plant = jobs_plant(tmp_path, running=4.0, waiting=4.0)
    seen = [timeliness(plant.step(4.0, then=8.0)) for _ in range(steps)]
    plant.used = used
    seen += [timeliness(plant.step(used, then=used)) for _ in range(20)]
    assert np.sum(seen, axis=0).tolist() == expected


def test_real_plant_runs_continuously_instead_of_in_episodes(tmp_path: Path) -> None:
    plant = Service(traced(tmp_path), pending=1.0)
    for _ in range(10):
        assert plant.step().episodes == []
        assert plant.observe().observations[0, PARTIAL_PER_RESOURCE + ELAPSED] == 0.5
    assert plant.env.state.time == 10
    assert plant.env._log.to_dict()["calls"] == {}
    with pytest.raises(ActionError, match="get_state: an environment created with endless=True"):
        plant.env.get_state()


def test_the_simulated_plant_reports_dropped_work_as_late(tmp_path: Path) -> None:
    plant = SimulatedPlant(traced(tmp_path), 0)  # one GPU arrives in each step
    grants = [np.array([[amount], [0.0]]) for amount in (0.0, 0.0, 0.25, 2.0)]
    assert [timeliness(plant.apply(one)) for one in grants] == [(0, 0), (0, 0), (0.25, 0.75), (2, 0)]
    assert Service(problem(gpu=10.0)).step().late is None


def test_plant_clock_uses_the_time_zone_of_the_training_trace(tmp_path: Path) -> None:
    plant = Service(traced(tmp_path, replay={"timezone": "America/Los_Angeles"}))
    assert (hour_shown(plant), hour_shown(plant, ahead=2)) == (5.0, 7.0)  # summer time
    plant.step()
    assert (hour_shown(plant), plant.env.dynamics.steps_per_day) == (6.0, 24.0)


def test_plant_clock_uses_local_time_only_if_trace_timestamps_lack_a_time_zone(tmp_path, monkeypatch) -> None:
    try:
        with monkeypatch.context() as patch:
            patch.setenv("TZ", "JST-9")
            time.tzset()
            plant = Service(traced(tmp_path))
            assert hour_shown(plant) == 21.0
            assert plant.training_clock.zone_name == "this machine's time zone (JST)"
            assert hour_shown(Service(problem(gpu=10.0))) == 12.0
            section = traced(tmp_path)
            for file in tmp_path.glob("*.csv"):
                file.write_text(file.read_text().replace(":00,", ":00Z,"))
            assert hour_shown(Service(section)) == 12.0
    finally:
        time.tzset()


def test_gpu_carbon_configuration_runs_on_a_real_plant() -> None:
    two = {"agent_names": ["vc3sl / large", "vc3sl / small"], "patience": 12, "weights": [0.2, 0.2]}
    main = build_config(Path(__file__).parents[2] / "rllib_configs" / "gpu_carbon.yaml", {}).environment
    plant = Service(main.held_out().model_copy(update={**two, "num_agents": 2}), price=[0.3])
    plant.step()
    assert (hour_shown(plant), plant.env.dynamics.steps_per_day) == (6.0, 24)
    assert plant.shown_price == (0.3, True)


@pytest.mark.parametrize(("slack", "steps"), [(True, 3), (False, 6)])
def test_only_slack_bidding_rescales_deadlines_to_the_decision_interval(
    tmp_path, slack: bool, steps: int
) -> None:
    assert Service(traced(tmp_path, slack=slack), HOUR / 2).env.dynamics.patience.tolist() == [steps, steps]


def test_plant_runs_even_if_the_training_trace_file_is_missing(tmp_path: Path) -> None:
    section = traced(tmp_path, replay={"timezone": "Asia/Tokyo"})
    (tmp_path / "demand.csv").unlink()
    plant = Service(section, HOUR / 2, pending=2.0)
    assert timeliness(plant.step(2.0)) == (2, 0)
    assert (hour_shown(plant), plant.env.dynamics.steps_per_day) == (21.5, 48.0)
