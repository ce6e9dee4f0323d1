"""The simulated plant compared with the environment, and adapters for measured plants."""

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.coordination.plant import Effect, MeasuredPlant, Measurement, Plant, SimulatedPlant
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ActionError, ConfigurationError, PlantError

SMALL = {"environment.num_agents": 4, "environment.max_episode_length": 6}
TWO = {
    "environment.num_agents": 2,
    "environment.num_resources": 1,
    "environment.resource_limits": {"cpu": 4.0},
    "environment.max_episode_length": 50,
    "environment.weights": [1.0, 1.0],
    "environment.backlog_limit": None,
}


def small(**more):
    return build_config(None, {**SMALL, **more}).environment


@pytest.mark.parametrize("mechanism", ["proportional", "weighted_random", "max_min"])
def test_simulated_plant_matches_the_environment(mechanism: str) -> None:
    section = small(**{"environment.mechanism": mechanism, "environment.credit": "individual"})
    plant = SimulatedPlant(section, 5)
    env = VectorEnvironment(section, 1, autoreset=True)
    env.reset(5)
    rng = np.random.default_rng(0)
    for step in range(9):  # past the end of an episode
        state = plant.observe()
        assert state.step == step
        np.testing.assert_array_equal(state.observations, env.observations[0])
        np.testing.assert_array_equal(state.askable, env.state.offer.most[0])
        requests = state.askable * rng.random(state.askable.shape)
        grants = plant.allocate(requests)
        outcome = plant.apply(grants)
        expected = env.step_requests(requests[None])
        np.testing.assert_array_equal(grants, expected.info["grants"][0])
        np.testing.assert_array_equal(outcome.grants, expected.info["grants"][0])
        np.testing.assert_array_equal(outcome.rewards, expected.info["values"][0])
        np.testing.assert_array_equal(outcome.load, expected.info["load"][0])
        assert outcome.episodes == expected.episodes
        assert bool(outcome.episodes) == (step == 5)


def test_allocate_respects_capacity_and_has_no_side_effects() -> None:
    plant = SimulatedPlant(small(), 1)
    state = plant.observe()
    first = plant.allocate(state.askable * 100.0)
    assert (first.sum(axis=0) <= state.capacity[0] * (1 + 1e-9)).all()
    np.testing.assert_array_equal(plant.allocate(state.askable * 100.0), first)
    with pytest.raises(ActionError, match="got nan at"):
        plant.allocate(np.full_like(state.askable, np.nan))


def test_plant_applies_the_callers_grants_in_full() -> None:
    plant = SimulatedPlant(small(), 1)
    state = plant.observe()
    plant.allocate(state.askable * 100.0)
    fair = np.minimum(state.askable, state.fair_share)
    outcome = plant.apply(fair)
    np.testing.assert_allclose(outcome.grants, fair)
    assert not outcome.conflict


def test_plant_reports_excess_requests_as_a_conflict_despite_a_configured_protocol() -> None:
    """Agents agree before the plant sees their requests, so a failed agreement must show up as a conflict."""
    plant = SimulatedPlant(build_config(None, {**SMALL, "coordination.protocol": "centralized"}), 2)
    grants = plant.allocate(plant.observe().askable)
    outcome = plant.apply(grants)
    np.testing.assert_array_equal(outcome.grants, grants)
    assert outcome.conflict


def test_simulated_plant_grants_fair_shares_in_shadow_mode() -> None:
    plant = SimulatedPlant(small(), 1)
    state = plant.observe()
    plant.allocate(state.askable * 100.0)
    np.testing.assert_allclose(plant.watch().grants, np.minimum(state.askable, state.fair_share))


class Bench(MeasuredPlant):
    """A plant whose queues are known exactly. One granted unit serves one unit of demand."""

    def __init__(self, demands: list[list[float]], **measured: object) -> None:
        self.waiting = np.zeros((2, 1))
        self.demands = list(demands)
        self.measured = measured
        self.time = 100.0
        self.slept = []
        self.set = []
        section = build_config(None, TWO).environment
        super().__init__(section, 2.0, clock=lambda: self.time, sleep=self.sleep)

    def sleep(self, seconds: float) -> None:
        self.slept.append(seconds)
        self.time += seconds

    def measure(self) -> Measurement:
        self.waiting = self.waiting + np.array(self.demands.pop(0))[:, None]
        return Measurement(self.waiting, **self.measured)

    def actuate(self, grants: np.ndarray) -> None:
        self.set.append(grants.copy())
        self.waiting = np.maximum(self.waiting - grants, 0.0)
        self.time += 0.5


def test_measured_demand_limits_the_requests() -> None:
    plant = Bench([[3.0, 5.0], [0.0, 1.0], [-1.0, 0.0]])
    state = plant.observe()
    assert state.askable.tolist() == [[3.0], [5.0]]
    grants = plant.allocate(state.askable)
    assert grants.tolist() == [[1.5], [2.5]]  # excess requests cause no contention loss
    outcome = plant.apply(grants)
    assert outcome.served.tolist() == [[1.5], [2.5]]
    assert outcome.load[0, 0] == 2.0
    assert outcome.conflict
    assert plant.observe().askable.tolist() == [[1.5], [3.5]]  # 2.5 left over, plus one new unit
    plant.apply(np.zeros((2, 1)))
    assert plant.observe().askable.tolist() == [[0.5], [3.5]]  # one was withdrawn


def test_each_plant_step_lasts_the_configured_interval() -> None:
    plant = Bench([[1.0, 1.0]] * 5)
    for _ in range(2):
        plant.apply(np.ones((2, 1)))
    assert plant.slept == [1.5, 1.5]
    plant.time += 10.0
    plant.apply(np.ones((2, 1)))
    plant.apply(np.ones((2, 1)))
    assert plant.slept[2:] == [0.0, 1.5]


def test_plant_divides_the_measured_capacity_among_present_agents_only() -> None:
    plant = Bench([[3.0, 5.0]], capacity=[[1.0]], price=[2.0], present=[True, False])
    state = plant.observe()
    assert state.present.tolist() == [True, False]
    assert state.capacity.tolist() == [[1.0]]
    assert plant.allocate(np.array([[3.0], [5.0]])).tolist() == [[1.0], [0.0]]


def test_shadow_mode_reports_usage_without_applying_grants() -> None:
    bench = Bench([[3.0, 5.0], [0.0, 0.0], [1.0, 0.0]])
    assert bench.allocate(bench.observe().askable).tolist() == [[1.5], [2.5]]
    bench.waiting[:] = [[2.0], [4.5]]  # served by the plant's own scheduler
    assert bench.watch().grants.tolist() == [[1.0], [0.5]]
    assert bench.observe().askable.tolist() == [[2.0], [4.5]]
    bench.measured = {"used": [[0.25], [0.5]]}
    assert bench.watch().grants.tolist() == [[0.25], [0.5]]
    assert not bench.set
    assert bench.slept == [2.0, 2.0]


def test_shadow_mode_requires_a_watch_method() -> None:
    class WriteOnly(Plant):
        def apply(self, grants: np.ndarray) -> Effect:
            raise AssertionError

    with pytest.raises(ConfigurationError, match=r"--shadow: WriteOnly must define watch\(\)"):
        WriteOnly(small()).watch()


def test_plant_step_can_be_retried_after_a_failed_measurement() -> None:
    plant = Bench([[3.0, 5.0], [np.nan, 0.0], [0.0, 0.0]])
    before = plant.observe()
    with pytest.raises(PlantError, match="measured demand"):
        plant.apply(np.ones((2, 1)))
    assert plant.observe().step == before.step
    plant.waiting[:] = [[2.0], [4.0]]
    plant.apply(np.ones((2, 1)))  # retry, as the runtime does
    assert plant.observe().askable.tolist() == [[1.0], [3.0]]


@pytest.mark.parametrize(
    ("demand", "measured", "message"),
    [
        ([np.nan, 1.0], {}, r"measured demand must be non-negative and not NaN, got nan at \[0, 0\]"),
        ([1.0, -1.0], {}, r"got -1.0 at \[1, 0\]"),
        ([1.0, 1.0], {"capacity": [1.0]}, r"measured capacity must have the shape \(1, 1\), got \(1,\)"),
        ([1.0, 1.0], {"price": [np.inf]}, r"measured price must be finite, got inf at \[0\]"),
    ],
)
def test_invalid_measurements_are_rejected(demand: list[float], measured: dict, message: str) -> None:
    with pytest.raises(PlantError, match=message):
        Bench([demand], **measured)
