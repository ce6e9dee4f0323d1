"""Tests of the job shop against worked examples, job-shop-lib and exhaustive search."""

import csv
import itertools
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment import VectorEnvironment
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.scenarios import shop_floor
from camac_dra.environment.scenarios.manufacturing import Manufacturing
from camac_dra.models.heuristics import heuristics_of
from camac_dra.training.evaluation.episodes import evaluate, reference_points
from camac_dra.utils.errors import ConfigurationError, TraceError

PUBLISHED = "builtin:job_shop/instances.csv.gz"
MAKESPANS = Path(__file__).with_name("job_shop_makespans.csv")


def problem(orders: int, machines: int, steps: int | None = None, /, **options: Any) -> EnvironmentConfig:
    overrides = {
        "environment.num_agents": orders,
        "environment.num_resources": machines,
        "environment.resource_limits": {f"machine_{m}": 1 for m in range(machines)},
        "environment.max_episode_length": steps or orders * machines,
        "environment.dynamics.options": {},
        **{f"environment.dynamics.options.{name}": value for name, value in options.items()},
    }
    return build_config("rllib_configs/manufacturing.yaml", overrides).environment


def shop(tmp_path: Path, rows: str, steps: int | None = None, /, **options: Any) -> VectorEnvironment:
    """Return a shop with the orders of one instance, `order machine time` in each row."""
    lines = [f"mine,{','.join(row.split())}" for row in rows.strip().splitlines()]
    file = tmp_path / "orders.csv"
    file.write_text("\n".join(["instance,order,machine,time", *lines]))
    config = problem(2, 2, steps, **{"orders": str(file), **options})
    env = VectorEnvironment(config, 1, autoreset=False)
    env.reset()
    return env


TWO_ORDERS = """
a machine_0 3
a machine_1 2
b machine_1 4
b machine_0 6
"""


def bid(env: VectorEnvironment, first: float, second: float) -> dict[str, Any]:
    """Submit two orders' bids; return the clock, the operations started and the step result."""
    result = env.step_requests(env.state.offer.most * np.array([first, second])[:, None])
    return {
        "clock": env.state.world["clock"][0],
        "began": result.info["served"][0].tolist(),
        "result": result,
    }


def test_two_order_schedule_matches_a_manual_calculation(tmp_path: Path) -> None:
    env = shop(tmp_path, TWO_ORDERS)
    assert bid(env, 0.5, 0.5)["began"] == [[1.0, 0.0], [0.0, 1.0]]  # both begin at once
    # a leaves machine 0 after 3 units and waits for machine 1, which b leaves at 4.
    assert env.state.world["clock"] == 4.0
    assert env.state.offer.pending[0].tolist() == [[0.0, 1.0], [1.0, 0.0]]
    played = bid(env, 0.1, 0.9)
    assert played["began"] == [[0.0, 1.0], [1.0, 0.0]]
    assert played["clock"] == 10.0
    played = bid(env, 0.0, 0.0)  # nothing is left to ask for
    (episode,) = bid(env, 0.0, 0.0)["result"].episodes
    assert (episode["makespan"], episode["gap"]) == (10.0, 0.0)
    assert episode["tardiness"] == 0.0  # due at 7.5 and 15


def test_machine_is_reserved_for_the_highest_bidder(tmp_path: Path) -> None:
    env = shop(tmp_path, "a machine_0 2\na machine_1 9\nb machine_1 5\nb machine_0 1")
    played = bid(env, 0.9, 0.0)  # b could begin, and does not bid
    assert played["began"] == [[1.0, 0.0], [0.0, 0.0]]
    assert played["clock"] == 2.0  # when order a arrives
    assert bid(env, 0.9, 0.5)["began"] == [[0.0, 1.0], [0.0, 0.0]]
    assert env.state.world["clock"] == 11.0
    env.reset()
    bid(env, 0.9, 0.5)
    assert env.state.world["clock"] == 5.0


def test_clock_advances_even_if_no_agent_bids(tmp_path: Path) -> None:
    env = shop(tmp_path, TWO_ORDERS)
    assert [bid(env, 0.0, 0.0)["clock"] for _ in range(3)] == [1.0, 2.0, 3.0]
    (episode,) = bid(env, 0.0, 0.0)["result"].episodes
    assert episode["makespan"] == 15.0  # one operation after another


def test_failure_interrupts_the_running_operation(tmp_path: Path) -> None:
    env = shop(tmp_path, TWO_ORDERS, time_between_failures=1e9)
    floor = env.state.world
    floor["failures"][0, :, 0] = [2.0, 3.5]
    floor["repairs"][0, :, 0] = [10.0, 1.0]
    bid(env, 0.5, 0.5)
    assert env.state.world["clock"] == 2.0  # machine 0 fails, with a on it
    bid(env, 0.5, 0.5)
    assert env.state.world["clock"] == 3.5  # machine 1 fails, with b on it
    bid(env, 0.5, 0.5)
    assert env.state.world["ready"].tolist() == [[13.0, 5.0]]
    assert env.state.world["free"].tolist() == [[13.0, 5.0]]


class SideBySide(Heuristic):
    """Gives each dispatching rule an equal part of the batch."""

    name = "side_by_side"

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        rules = Manufacturing.heuristics
        parts = [np.split(rule().requests(env), len(rules))[index] for index, rule in enumerate(rules)]
        return np.concatenate(parts)


@pytest.mark.slow
def test_dispatching_rule_makespans_match_job_shop_lib() -> None:
    rows = list(csv.DictReader(MAKESPANS.read_text().splitlines()))
    floors = shop_floor.read_orders(PUBLISHED, None, problem(30, 15))
    sizes = [((times[:, 0] > 0.0).sum(), (times[0] > 0.0).sum()) for times in floors["times"]]
    for orders, machines in sorted(set(sizes)):
        alike = [row for row, size in zip(rows, sizes, strict=True) if size == (orders, machines)]
        names = [row["instance"] for row in alike]
        config = problem(int(orders), int(machines), orders=PUBLISHED, instances=names)
        rules = Manufacturing.heuristics
        episodes = evaluate(SideBySide(), config, len(rules) * len(names), seed=0).episodes
        for rule, makespans in zip(rules, np.split(episodes["makespan"], len(rules)), strict=True):
            assert makespans.tolist() == [float(row[rule.name]) for row in alike], rule.name


@pytest.mark.slow
def test_optimal_schedules_reach_the_proven_makespans() -> None:
    optima = {
        row["instance"]: float(row["optimum"]) for row in csv.DictReader(MAKESPANS.read_text().splitlines())
    }
    for names, orders, machines in ((["ft10", "la16"], 10, 10), (["la21", "la38"], 15, 15)):
        config = problem(orders, machines, orders=PUBLISHED, instances=names)
        known = reference_points(config, len(names), seed=0)
        assert known.gap == pytest.approx(0.0, abs=1e-12)
        env = VectorEnvironment(config, len(names))
        env.reset()
        assert env.state.world["best"].tolist() == [optima[name] for name in names]


def optimal_makespan(times: np.ndarray, route: np.ndarray) -> float:
    """Return the optimal makespan of orders (N, L) by trying every sequence on every machine."""
    orders = times.shape[0]
    machines = route.max() + 1
    best = np.inf
    for lines in itertools.product(itertools.permutations(range(orders)), repeat=int(machines)):
        ready = np.zeros(orders)
        free = np.zeros(machines)
        begun = np.zeros(orders, int)
        turn = np.zeros(machines, int)
        moved = True
        while moved:
            moved = False
            for j in range(orders):
                if begun[j] < route.shape[1]:
                    m = route[j, begun[j]]
                    if lines[m][turn[m]] == j:
                        ready[j] = free[m] = max(ready[j], free[m]) + times[j, begun[j]]
                        turn[m] += 1
                        begun[j] += 1
                        moved = True
        if (begun == route.shape[1]).all():
            best = min(best, ready.max())
    return best


@pytest.mark.slow
def test_best_schedule_found_by_random_bidding_has_the_optimal_makespan() -> None:
    config = problem(3, 3)
    needed_to_wait = 0
    for seed in (0, 7, 13):
        env = VectorEnvironment(config, 1, seed=seed, autoreset=False)
        env.reset()
        floor = env.state.world
        times = floor["times"][0, :, :-1]
        route = floor["route"][0, :, :-1]
        many = Fixed.with_orders(times, route)
        tries = {}
        for waits in (True, False):
            env = VectorEnvironment(config, 3000, dynamics=many, autoreset=False)
            env.reset()
            rng = np.random.default_rng(seed)
            episodes: list[dict[str, float]] = []
            while not episodes:
                there = np.where(waits, 1.0, env.state.offer.order == 0.0)
                bids = rng.random((3000, 3)) * there
                episodes = env.step_requests(env.state.offer.most * bids[..., None]).episodes
            tries[waits] = min(episode["makespan"] for episode in episodes)
        optimum = optimal_makespan(times, route)
        assert tries[True] == optimum >= floor["best"][0]
        needed_to_wait += tries[False] > optimum
    assert needed_to_wait  # some optima require keeping a machine idle


class Fixed(Manufacturing):
    """Job shop with the same orders in every environment."""

    orders: tuple[np.ndarray, np.ndarray]

    @classmethod
    def with_orders(cls, times: np.ndarray, route: np.ndarray) -> type[Fixed]:
        return type("Fixed", (cls,), {"orders": (times, route)})

    def begin(self, rng: np.random.Generator, episode: int) -> dict[str, np.ndarray]:
        times, route = (np.repeat(table[None], self.num_envs, axis=0) for table in self.orders)
        return self.initial_floor(times, route)


def test_every_operation_is_counted_as_demand_exactly_once() -> None:
    env = VectorEnvironment(problem(6, 4, 40, time_between_failures=300.0), 8, seed=3, autoreset=False)
    env.reset()
    rng = np.random.default_rng(0)
    waited = np.zeros((8, 6, 4))
    demanded = np.zeros((8, 6, 4))
    episodes: list[dict[str, float]] = []
    while not episodes:
        before = waited
        result = env.step(rng.random((8, 6, 1)))
        waited = result.info["backlog"]
        new = result.info["served"] + waited - before
        assert (new >= 0.0).all()
        demanded += new
        assert (result.info["served"].sum(axis=1) <= 1.0).all()
        episodes = result.episodes
    np.testing.assert_array_equal(demanded, 1.0)  # every order visits every machine once
    for episode in episodes:
        assert episode["served"] == pytest.approx(episode["demanded"])
        assert episode["lost_share"] == pytest.approx(episode["gap"])


def test_lost_share_metric_measures_tardiness_when_the_goal_is_to_minimise_tardiness() -> None:
    config = problem(6, 4, minimise="tardiness", due=1.0)
    for rule in heuristics_of(config).values():
        if rule in Manufacturing.heuristics:
            env = VectorEnvironment(config, 4)
            env.reset(5)
            best = env.state.world["best"]
            episodes = evaluate(rule(), config, 4, seed=5).episodes
            np.testing.assert_allclose(episodes["lost_share"], episodes["tardiness"] / best)


@pytest.mark.slow
def test_invalid_order_files_are_rejected(tmp_path: Path) -> None:
    for rows, options, message in (
        ("a saw 3", {}, r"orders.csv, line 2: machine must be a resource, got 'saw'"),
        ("a machine_0 3\na machine_1 0", {}, r"line 3: time must be above 0, got '0'"),
        (TWO_ORDERS, {"instances": ["min"]}, r"instances: .* got 'min'. Did you mean 'mine'\?"),
        (
            TWO_ORDERS + "c machine_0 1",
            {},
            r"num_agents: must be at least 3, got .* instance 'mine' in .* has 3 orders",
        ),
    ):
        with pytest.raises((TraceError, ConfigurationError), match=message):
            shop(tmp_path, rows, **options)


def test_every_machine_must_have_a_capacity_of_one() -> None:
    limits = {"environment.resource_limits.machine_3": 2}
    with pytest.raises(ConfigurationError, match=r"must be 1 for every machine.* machine_3: 2,"):
        VectorEnvironment(build_config("rllib_configs/manufacturing.yaml", limits))
