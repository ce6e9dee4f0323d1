"""Every built-in scenario is listed, trains, and satisfies the same invariants."""

import os
import re
import shutil
import subprocess
import sys
import warnings
from pathlib import Path

import numpy as np
import pytest
from pettingzoo.test import parallel_api_test

from camac_dra.config.config_loader import build_config, scenarios
from camac_dra.environment import VectorEnvironment, parallel_env
from camac_dra.run import MAIN_JOB, main

FIELDS = {"cloud", "edge", "iot", "manufacturing", "smart_grid", "supply_chain"}
SHORT = {name: {"environment.max_episode_length": 24} for name in scenarios()}
SHORT["smart_grid"]["environment.dynamics.sessions.slot_minutes"] = 60.0  # an episode is a day
each = pytest.mark.parametrize("name", sorted(scenarios()))


@pytest.mark.slow
def test_scenarios_command_lists_the_built_in_scenarios(capsys: pytest.CaptureFixture[str]) -> None:
    assert set(scenarios()) == FIELDS | {"default"}
    assert main(["scenarios"]) == 0
    listed = capsys.readouterr().out
    assert re.findall(r"^(\w+)  ", listed, re.MULTILINE) == [
        "talking_shop",
        "job_shop",
        "order_book",
        *scenarios(),
    ]
    assert "cloud          Hosts bid for every pod" in listed
    assert "agents: 32, resources: 3, training: " in listed


def test_docs_list_every_scenario(root: Path) -> None:
    page = (root / "docs" / "scenarios.md").read_text()
    for name, (about, _) in scenarios().items():
        assert re.search(rf"^\| \[{name}\]\([\w#.-]+\) \| {re.escape(about.problem)} \|$", page, re.MULTILINE)


@pytest.mark.slow
@each
def test_scenario_passes_the_pettingzoo_api_test(name: str) -> None:
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        parallel_api_test(parallel_env(build_config(name, SHORT[name]).environment), num_cycles=30)


@pytest.mark.slow
@each
def test_the_same_seed_gives_the_same_episodes(name: str) -> None:
    config = build_config(name, SHORT[name]).environment

    def played(seed: int) -> np.ndarray:
        env = VectorEnvironment(config, 2)
        rng = np.random.default_rng(0)
        seen = [env.reset(seed)]
        for _ in range(30):
            result = env.step_requests(rng.random(env.state.offer.most.shape) * env.state.offer.most)
            seen += [result.observations, result.rewards]
        return np.concatenate([part.ravel() for part in seen])

    first = played(1)
    np.testing.assert_array_equal(first, played(1))
    assert not np.array_equal(first, played(2))


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted({*SHORT} - {"manufacturing", "supply_chain"}))  # cost time and stock
def test_total_demand_equals_the_sum_of_served_lost_and_backlogged_demand(name: str) -> None:
    env = VectorEnvironment(build_config(name, SHORT[name]).environment, 4, seed=1, autoreset=False)
    env.reset()
    rng = np.random.default_rng(0)
    for _ in range(env.config.max_episode_length):
        result = env.step_requests(rng.random(env.state.offer.most.shape) * env.state.offer.most)
    waiting = (result.info["backlog"] / env.constraints.unit).sum(axis=(1, 2))  # (B,)
    for episode, left in zip(result.episodes, waiting, strict=True):
        assert episode["demanded"] == pytest.approx(episode["served"] + episode["lost"] + left)


@pytest.mark.slow
@each
def test_scenario_trains_from_the_command_line(
    name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    settings = SHORT[name] | {
        "training.num_episodes": 8,
        "training.num_envs": 4,
        "training.evaluation_episodes": 2,
        "training.output_dir": tmp_path,
        "training.name": "run",
        "training.report": "false",
    }
    options = [f"--{setting}={value}" for setting, value in settings.items()]
    assert main(["--scenario", name, "--quiet", *options]) == 0
    assert (tmp_path / "run" / "comparison.json").exists()


@pytest.fixture(scope="module")
def installed(root: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the package's wheel, and return the folder into which it is installed."""
    source = tmp_path_factory.mktemp("source")
    installed = tmp_path_factory.mktemp("installed")
    for name in ("camac_dra", "rllib_configs"):
        shutil.copytree(root / name, source / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("setup.py", "pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(root / name, source)
    pip = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--no-compile", "--no-build-isolation"]
    subprocess.run([*pip, "--target", str(installed), str(source)], check=True, timeout=120)
    shutil.rmtree(source)
    return installed


@pytest.mark.slow
def test_scenarios_ship_with_the_installed_package(installed: Path, tmp_path: Path) -> None:
    program = (
        "from camac_dra import run; print(run.__file__);"
        "run.main(['scenarios']); run.main(['validate', 'smart_grid'])"
    )
    environment = {**os.environ, "PYTHONPATH": str(installed)}
    result = subprocess.run(
        [sys.executable, "-c", program], cwd=tmp_path, env=environment, capture_output=True, text=True
    )
    assert result.stdout.startswith(str(installed)), result.stderr
    listed = set(re.findall(r"^(\w+)  +\w", result.stdout, re.MULTILINE))
    assert listed == {"talking_shop", "job_shop", "order_book", *FIELDS, "default"}
    assert result.stdout.endswith("smart_grid: valid\n")


@pytest.mark.ray
def test_short_main_job_runs_from_the_installed_package(installed: Path, tmp_path: Path) -> None:
    short = (
        "--training.num_episodes 2 --training.total_envs 2 --training.evaluation_episodes 1 "
        "--environment.dynamics.options.tabu_moves 10 --agents_per_actor 8 --training.name run"
    )
    result = subprocess.run(
        [installed / "bin" / "camac-dra", *MAIN_JOB, *short.split()],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(installed)},
        capture_output=True,
        text=True,
        timeout=280,
    )
    assert result.returncode == 0, result.stderr
    assert "Exchanged:   2.0 learned messages" in result.stdout
    assert (tmp_path / "runs" / "run" / "deployed" / "schedule.csv").exists()
