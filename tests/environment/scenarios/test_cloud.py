"""Tests of the GPU-sharing cluster against plain-loop reference implementations and worked examples."""

import math
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment import VectorEnvironment
from camac_dra.environment.scenarios.cloud import Cloud
from camac_dra.environment.scenarios.cloud_workload import TypicalPods, Workload, max_usable_gpus
from camac_dra.models.heuristics import heuristics_of
from camac_dra.training.evaluation.comparison import compare
from camac_dra.utils.errors import TraceError

HOSTS = "cpu_milli,memory_mib,gpu,model\n"
PODS = "cpu_milli,memory_mib,num_gpu,gpu_milli"


def problem(options: dict[str, Any] | None = None, **settings: Any) -> EnvironmentConfig:
    small = {"num_agents": 12, "max_episode_length": 100, "action_type": "discrete"}
    changes = {**small, "dynamics.options": {"variety": 0.0, **(options or {})}, **settings}
    given = {f"environment.{name}": value for name, value in changes.items()}
    return build_config("rllib_configs/cloud.yaml", given).environment


@pytest.fixture
def files(tmp_path: Path) -> Any:
    """Return a function that writes cluster files and returns the matching options."""

    def write(hosts: str, pods: str) -> dict[str, str]:
        (tmp_path / "hosts.csv").write_text(HOSTS + hosts)
        (tmp_path / "pods.csv").write_text(pods)
        return {"hosts": str(tmp_path / "hosts.csv"), "pods": str(tmp_path / "pods.csv")}

    return write


# The published rules in plain loops ------------------------------------------------------------------


def typical_kinds(pods: np.ndarray) -> list[tuple[tuple[int, ...], float]]:
    """Return the pod kinds that cover 95 % of all pods, with their frequencies."""
    kinds: dict[tuple[int, ...], int] = {}
    for cpu, _, number, part, models in pods.tolist():
        kinds[cpu, part, number, models] = kinds.get((cpu, part, number, models), 0) + 1
    known = []
    so_far = 0
    for kind, count in sorted(kinds.items(), key=lambda item: (item[1], item[0]), reverse=True):
        if so_far < 0.95 * len(pods):
            known.append((kind, count))
            so_far += count
    return [(kind, count / so_far) for kind, count in known]


def fragments(cpu: int, cards: list[int], model: int, usual: list[tuple[tuple[int, ...], float]]) -> float:
    """Return the hundredths of GPUs on a host that a pod cannot use, on average."""
    total = 0.0
    for (need, part, number, models), often in usual:
        able = [card for card in cards if card >= part]
        served = number > 0 and cpu >= need and len(able) >= number and models >> model & 1
        total += often * (sum(card for card in cards if card < part) if served else sum(cards))
    return total


def test_fragmentation_matches_the_paper() -> None:
    workload = Workload.read("builtin:cloud/hosts.csv", "builtin:cloud/pods.csv")
    kinds = TypicalPods(workload)
    usual = typical_kinds(workload.pods)
    tables = kinds.tables(np.ones((1, len(workload.pods))))
    rng = np.random.default_rng(0)
    cards = rng.choice([0, 20, 35, 50, 80, 100], size=(1, 8, 200))  # (B, G, N)
    cpu = rng.integers(0, 70_000, (1, 200))
    model = np.zeros_like(cpu)
    rows = kinds.rows(tables, np.zeros((1, 1), int), model, cpu)
    usable = kinds.gpus(tables, rows, cards)
    for host in range(200):
        idle = cards[0, :, host].tolist()
        expected = sum(idle) - fragments(int(cpu[0, host]), idle, 0, usual)
        assert usable[0, host] == pytest.approx(expected / 100)


@pytest.mark.slow
def test_fgd_placement_matches_the_published_algorithm() -> None:
    env = VectorEnvironment(problem(), num_envs=2, seed=3)
    env.reset()
    policy = heuristics_of(env.config)["fgd"]()
    assert isinstance(env.dynamics, Cloud)
    usual = typical_kinds(Workload.read("builtin:cloud/hosts.csv", "builtin:cloud/pods.csv").pods)
    placed = 0
    for _ in range(env.episode_length - 1):
        world = env.state.world
        pods = env.state.draw["pod"].tolist()
        grants = env.step_requests(policy.requests(env)).info["grants"]
        for b, (cpu, memory, number, part, models) in enumerate(pods):
            best = -1
            winner = None
            for host in range(12):
                cards = world["cards"][b, :, host].tolist()
                left = int(world["cpu"][b, host]) - cpu
                model = int(world["model"][b, host])
                able = sorted((card, place) for place, card in enumerate(cards) if card >= part)
                if left < 0 or world["memory"][b, host] < memory or len(able) < number:
                    continue
                if not models >> model & 1:
                    continue
                after = list(cards)
                for _, place in able[:number]:
                    after[place] -= part
                grown = fragments(left, after, model, usual) - fragments(left + cpu, cards, model, usual)
                score = math.floor(100 / (1 + math.exp(grown / 100)) + 1e-9)
                if score > best:
                    best = score
                    winner = host
            got = np.flatnonzero(grants[b].any(axis=1))
            assert got.tolist() == ([] if winner is None else [winner])
            placed += winner is not None
    assert placed > 120


def test_baselines_include_the_standard_schedulers() -> None:
    assert [*heuristics_of(problem())] == [
        "random",
        "first_fit",
        "best_fit",
        "dot_product",
        "fgd",
        "fgd_cores",
        "fgd_levels",
    ]


# Worked examples --------------------------------------------------------------------------------------


def test_pod_is_placed_on_the_fullest_gpu_that_can_hold_all_of_it(files: Any) -> None:
    options = files("4000,8192,2,T4\n", f"{PODS}\n1000,1024,1,600\n1000,1024,1,600\n1000,1024,1,400\n")
    env = VectorEnvironment(problem(options, num_agents=1, max_episode_length=4), seed=0)
    env.reset()
    while env.state.time < 3:
        result = env.step(np.array([[0]]))  # the lowest bid is a bid
    # In any order, 0.6 and 0.4 share a card, and the other 0.6 takes the second card.
    assert sorted(env.state.world["cards"][0, :, 0].tolist()) == [0, 40]
    assert env.state.world["cpu"].tolist() == [[1000]]
    assert result.info["served"].shape == (1, 1, 3)
    assert env.measures()[0]["gpu_allocation"] == pytest.approx(0.8)
    assert env.measures()[0]["pods_placed"] == 1.0


def test_pods_run_only_on_their_listed_gpu_models(files: Any) -> None:
    options = files(
        "4000,8192,1,T4\n4000,8192,1,P100\n4000,8192,1,A10\n",
        f"{PODS},gpu_spec\n1000,1024,1,1000,P100|A10\n1000,1024,1,1000,P100|A10\n1000,1024,1,1000,V100\n",
    )
    env = VectorEnvironment(problem(options, num_agents=3, max_episode_length=3), seed=0, autoreset=False)
    env.reset()
    for _ in range(3):
        env.step(np.array([[9, 9, 9]]))
    world = env.state.world
    left = dict(zip(world["model"][0].tolist(), world["cards"][0, 0].tolist(), strict=True))
    assert left == {0: 0, 1: 0, 2: 100}  # A10, P100, T4
    assert env.measures()[0]["pods_placed"] == pytest.approx(2 / 3)


def test_pods_may_be_listed_in_any_order(files: Any) -> None:
    pods = [(4000, 30, 99), (1000, 0, 25), (3000, 20, 25), (2000, 10, 15)]
    rows = "".join(f"{cpu},1024,1,1000,{came},{left}\n" for cpu, came, left in pods)
    paths = files("9000,9216,5,T4\n", f"{PODS},creation_time,deletion_time\n{rows}")
    workload = Workload.read(paths["hosts"], paths["pods"])
    assert workload.pods[:, 0].tolist() == [1000, 2000, 3000, 4000]
    assert workload.stay.tolist() == [3, 1, 1, 1]


def test_pods_from_a_trace_are_deleted_at_their_recorded_times(files: Any) -> None:
    times = [(0, 25), (10, 15), (20, 25), (30, 99), (40, 99)]
    rows = "".join(f"1000,1024,1,1000,{came},{left}\n" for came, left in times)
    options = {**files("9000,9216,5,T4\n", f"{PODS},creation_time,deletion_time\n{rows}"), "stay": "trace"}
    env = VectorEnvironment(problem(options, num_agents=1, max_episode_length=5), seed=0, autoreset=False)
    env.reset()
    seen = []
    for _ in range(5):
        env.step(np.array([[0]]))
        seen.append(int((env.state.world["cards"] == 0).sum()))
    # The episode starts at a random pod and continues in trace order. Stays are measured in arrivals.
    stays = [3, 1, 1, 2, 1]
    at_once = [
        [sum(k + stays[(first + k) % 5] > step + 1 for k in range(step + 1)) for step in range(5)]
        for first in range(5)
    ]
    assert seen in at_once


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"stay": 200.0}, {"stay": 40.0, "failures": 0.02, "repair": 5}])
def test_demand_and_host_resources_are_conserved(options: dict[str, Any]) -> None:
    env = VectorEnvironment(problem(options), num_envs=3, seed=5, autoreset=False)
    env.reset()
    whole = {name: env.state.world[name] for name in ("cpu", "memory", "cards")}
    rng = np.random.default_rng(0)
    demanded = served = lost = 0.0
    while True:
        before = env.state
        result = env.step(rng.integers(0, 10, (3, 12)))
        outcome = env.dynamics.settle(before.world, before.draw, result.info["grants"])[1]
        demanded = demanded + outcome.demanded.sum()
        served = served + outcome.served.sum()
        lost = lost + outcome.lost.sum()
        assert (result.info["grants"][..., 0] > 0).sum(axis=1).max() <= 1
        world = env.state.world
        for name, most in whole.items():
            assert (world[name] >= 0).all()
            assert (world[name] <= most).all()
        if result.episodes:
            break
    assert demanded == pytest.approx(served + lost)
    assert lost > 0.0
    if not options:
        assert served == pytest.approx((whole["cards"] - world["cards"]).sum() / 100)


@pytest.mark.slow
def test_fgd_scheduler_comes_within_ten_percent_of_the_upper_bound_on_gpu_use() -> None:
    pods = np.array([[1, 1, 1, part, 1] for part in (81, 81, 30, 30, 30)])
    assert max_usable_gpus(2, pods) == pytest.approx(1.71)  # 0.81, and 0.3 three times
    comparison = compare([heuristics_of(problem())["fgd"]()], problem(), 3, seed=0)
    share = comparison.rows["fgd"].share_of_oracle
    assert share is not None
    assert 0.9 < share <= 1.0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hosts", "pods", "message"),
    [
        (
            "96,1024,8,T4\n",
            f"{PODS}\n1,1,0,0\n",
            r"hosts.csv, line 2: cpu_milli must be at least 1000 \(one core, in millicores\)",
        ),
        (
            "9600,1024,8,T4\n",
            "cpu_milli,memory_mib,num_gpu\n1,1,0\n",
            "pods.csv, line 1: the header must contain gpu_",
        ),
        (
            "9600,1024,8,T4\n",
            f"{PODS}\n1,1,1,1500\n",
            r"line 2: gpu_milli must be at most 1000 \(a whole card\)",
        ),
        (
            "9600,1024,8,T4\n",
            f"{PODS}\n1,1,1,900\n1,1,2,500\n",
            "line 3: gpu_milli must be 1000 if num_gpu",
        ),
        (
            "9600,1024,8,T4\n",
            f"{PODS},creation_time,deletion_time\n1,1,1,900,20,10\n",
            "line 2: deletion_time must not be before creation_time",
        ),
    ],
)
def test_invalid_files_are_rejected_with_the_line_number(
    files: Any, hosts: str, pods: str, message: str
) -> None:
    with pytest.raises(TraceError, match=message):
        VectorEnvironment(problem(files(hosts, pods)))


def test_recorded_lifetimes_require_creation_and_deletion_times() -> None:
    with pytest.raises(TraceError, match=r"pods\.csv: stay='trace' needs the columns creation_time and del"):
        VectorEnvironment(problem({"stay": "trace"}))
