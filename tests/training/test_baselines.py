"""The baselines give the same results in place, from the cache and from the background process."""

import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import psutil
import pytest

import camac_dra
from camac_dra.config import requirements
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics import HEURISTICS
from camac_dra.models.heuristics.rules import Greedy
from camac_dra.run import main
from camac_dra.training.evaluation.background import baseline_cache, baseline_jobs
from camac_dra.training.evaluation.background.baseline_cache import FOLDER_VARIABLE, cache_file
from camac_dra.training.evaluation.background.baseline_jobs import BaselineJob
from camac_dra.training.evaluation.comparison import evaluate_against_baselines
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.evaluation.tasks import baseline_results, baselines, task_for
from camac_dra.training.evaluation.tasks.baseline_results import BaselineResults, baseline_result
from camac_dra.training.evaluation.tasks.baselines import baselines_in_background
from camac_dra.utils.errors import OutOfTimeError
from camac_dra.utils.time_limit import time_limit

NAMES = ["random", "greedy_agreed", "myopic"]
FOUR_DAYS = {
    "environment.dynamics.options.evaluation.days": 4,
    "environment.dynamics.options.evaluation.episode_length": 96,
}


def run_baselines(config: Config, *arguments: Any) -> BaselineResults:
    with time_limit(config.training.evaluation_time_limit):
        return baseline_results.plan_baselines(task_for(config), *arguments)()


def plain(results: Any) -> Any:
    """Return results as values that compare exactly."""
    return baseline_cache._encode(
        (*results.results, results.reference, *results.by_name.values(), results.left_out)
    )


def forbid_computing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(baseline_jobs, "_compute", Mock(side_effect=AssertionError("computed in place")))


@pytest.fixture
def config() -> Config:
    return build_config("test")


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Give the test an empty cache."""
    monkeypatch.setenv(FOLDER_VARIABLE, str(tmp_path / "cache"))
    monkeypatch.setattr(camac_dra, "_IMPORT_TIME", float("inf"))
    return tmp_path / "cache" / "baselines"


@pytest.fixture
def spare_core(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(baselines, "available_cores", lambda: 2)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "settings", "names"), [("test", {}, NAMES), ("gpu_carbon", FOUR_DAYS, [])])
def test_cached_results_equal_computed_ones(
    folder: Path, monkeypatch: pytest.MonkeyPatch, name: str, settings: dict[str, Any], names: list[str]
) -> None:
    config = build_config(name, settings)
    computed = run_baselines(config, names)
    forbid_computing(monkeypatch)
    cached = run_baselines(config.with_value("training.seed", 7), names)
    assert plain(cached) == plain(computed)
    assert repr(cached) == repr(computed)


@pytest.mark.slow
def test_cached_schedules_keep_their_calendar(
    folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (orders := tmp_path / "orders.csv").write_text("order,machine,hours,due\na,saw,9,2024-03-04\nb,saw,2,\n")
    calendar = {"now": "2024-03-01T08:00", "hours": "Mon-Fri 06:00-14:00", "time_zone": "Europe/Berlin"}
    config = build_config(
        "order_book", {"environment.dynamics.options.evaluation": {"orders": str(orders), **calendar}}
    )
    computed = run_baselines(config, ["edd"])
    forbid_computing(monkeypatch)
    assert plain(run_baselines(config, ["edd"])) == plain(computed)


@pytest.mark.parametrize(
    "settings",
    [
        {"training.evaluation_seed": 5},
        {"training.evaluation_episodes": 3},
        {"environment.holding_cost": 0.123},
        {"coordination.protocol": "distributed_consensus"},
    ],
)
def test_key_covers_the_settings(folder: Path, config: Config, settings: dict[str, Any]) -> None:
    assert cache_file(build_config("test", settings), "a") not in (None, cache_file(config, "a"))


def test_key_covers_the_data(folder: Path, tmp_path: Path) -> None:
    file = tmp_path / "hosts.csv"
    file.write_text("cpu_milli,memory_mib,gpu,model\n64000,262144,8,G2\n")
    config = build_config("cloud", {"environment.dynamics.options.hosts": str(file)})
    before = cache_file(config, "a")
    file.write_text(file.read_text().replace(",8,", ",4,"))
    assert cache_file(config, "a") not in (None, before)


@pytest.mark.parametrize("name", ["rules.py", "weights.npz"])
def test_key_covers_the_code(
    name: str, folder: Path, config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = set()
    for version in "12":
        (tmp_path / version).mkdir()
        (tmp_path / version / name).write_text(version)
        monkeypatch.setattr(baseline_cache, "PACKAGE", tmp_path / version)
        files.add(cache_file(config, "a"))
    assert len(files - {None}) == 2
    os.utime(tmp_path / "2" / name, (0, 0))
    monkeypatch.setattr(camac_dra, "_IMPORT_TIME", 1.0)  # an old file was copied in after the import
    assert cache_file(config, "a") is None


def test_key_covers_the_libraries(folder: Path, config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    before = cache_file(config, "a")
    monkeypatch.setattr(baseline_cache, "_versions", lambda: ["newer"])
    assert cache_file(config, "a") not in (None, before)


def test_own_code_is_neither_cached_nor_run_in_the_background(folder: Path, spare_core: None) -> None:
    config = build_config(None, {"environment.reward_fn": lambda *_: 0.0})
    assert cache_file(config, "a") is None
    with baselines_in_background(config, NAMES) as background:
        assert background is None


def test_results_that_ran_out_of_time_are_not_cached(folder: Path, config: Config) -> None:
    hurried = run_baselines(config.with_value("training.evaluation_time_limit", 1e-12), NAMES)
    assert hurried.reference.optimum is None
    assert list(hurried.left_out) == NAMES
    assert not folder.exists()


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new"), [(b"1", b"2"), (b"{", b"\xff"), (b"checksum", b"other")])
def test_damaged_files_are_ignored(folder: Path, config: Config, old: bytes, new: bytes) -> None:
    expected = plain(run_baselines(config, ["random"]))
    for file in folder.iterdir():
        file.write_bytes(file.read_bytes().replace(old, new))
    assert plain(run_baselines(config, ["random"])) == expected


def test_unwritable_cache_is_harmless(folder: Path, config: Config) -> None:
    folder.parent.write_text("a file in place of the folder")
    assert len(run_baselines(config, ["random"]).results) == 1


def test_cache_size_is_bounded(folder: Path, config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    run_baselines(config, ["random"])
    limit = sum(file.stat().st_size for file in folder.iterdir())
    monkeypatch.setattr(baseline_cache, "MAX_BYTES", limit)
    run_baselines(config, ["greedy", "fair_share", "aimd"])
    assert 0 < sum(file.stat().st_size for file in folder.iterdir()) <= limit


@pytest.mark.parametrize(("name", "local_workers"), [("test", 0), ("default", 1)])
def test_no_process_starts_for_tiny_problems_or_without_a_spare_core(
    spare_core: None, name: str, local_workers: int
) -> None:
    with baselines_in_background(build_config(name), NAMES, local_workers) as background:
        assert background is None


def test_process_starts_for_few_evaluation_steps_if_training_is_long(folder: Path, spare_core: None) -> None:
    config = build_config("test", {"training.num_episodes": 10_000})
    with baselines_in_background(config, NAMES) as background:
        assert background is not None


def test_no_process_starts_if_memory_is_scarce(spare_core: None, monkeypatch: pytest.MonkeyPatch) -> None:
    config = build_config("default")
    memory = 2 * requirements.estimate_evaluation(config).memory
    monkeypatch.setattr(requirements, "memory_bytes", lambda: memory)
    with baselines_in_background(config, NAMES) as background:
        assert background is None


@pytest.mark.slow
def test_evaluate_command_reads_the_cache(
    folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    command = ["evaluate", "--config", "test", "--policy", "greedy", "--heuristics", "myopic"]
    assert main(command) == 0
    table = capsys.readouterr().out
    forbid_computing(monkeypatch)
    assert main(command) == 0
    assert capsys.readouterr().out == table


@pytest.mark.slow
def test_background_results_equal_computed_ones(
    config: Config, spare_core: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(baselines, "MIN_BACKGROUND_CELLS", 0)
    names = list(HEURISTICS)
    expected = plain(run_baselines(config, names))
    validation = BaselineJob(
        evaluate_against_baselines(Greedy(), config, names).verdict.rival, validation=True
    )
    curve = baseline_result(validation, config)
    forbid_computing(monkeypatch)
    with baselines_in_background(config, names) as background:
        assert background._child.process.wait(120) == 0
        background._reader.join(120)
        assert plain(run_baselines(config, names)) == expected
        assert repr(baseline_result(validation, config)) == repr(curve)
        assert background.result(validation, config.with_value("training.evaluation_seed", 5)) is None


def test_only_the_users_heuristics_get_observations(config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    class Mine(Greedy):
        def requests(self, env):
            assert env.observations.shape[2:] == env.single_observation_space.shape
            return super().requests(env)

    expected = evaluate(Mine(), config, 2, 0).efficiency
    monkeypatch.setattr(VectorEnvironment, "_observe", Mock(side_effect=AssertionError("observed")))
    assert evaluate(Greedy(), config, 2, 0).efficiency.tolist() == expected.tolist()


@pytest.mark.slow
def test_lost_process_is_replaced_by_computing_in_place(
    config: Config, spare_core: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(baselines, "MIN_BACKGROUND_CELLS", 0)
    with baselines_in_background(config, NAMES) as background:
        psutil.Process(background.pid).kill()
        replaced = plain(run_baselines(config, NAMES))
    assert replaced == plain(run_baselines(config, NAMES))


@pytest.mark.slow
def test_wait_has_a_deadline_and_the_process_ends_with_the_block(spare_core: None) -> None:
    config = build_config(None, {"training.evaluation_episodes": 100})
    with baselines_in_background(config, []) as background:
        while background.current_job is None:
            assert background._child.process.poll() is None
            time.sleep(0.01)
        with time_limit(0.0), pytest.raises(OutOfTimeError, match="time limit"):
            background.result(baseline_jobs.OPTIMUM, config)
    assert not psutil.pid_exists(background.pid)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_process_loads_no_torch_and_ends_when_its_parent_is_killed(root: Path) -> None:
    program = """
import sys, time
from camac_dra.training.evaluation.background.baseline_process import BaselineProcess, BaselineJob
from camac_dra.training.evaluation.tasks.baselines import select_heuristics
from camac_dra.config.config_loader import build_config
config = build_config(None, {"training.evaluation_episodes": 100, "training.evaluation_time_limit": 1e6})
assert select_heuristics(config) and not select_heuristics(build_config("tictactoe"))
assert "torch" not in sys.modules, "the baselines must start before torch loads"
child = BaselineProcess.start(config, [BaselineJob("receding_horizon")] * 100)
while child.current_job is None and child._child.process.poll() is None:
    time.sleep(0.01)
print(child.pid, flush=True)
time.sleep(300)
"""
    with subprocess.Popen([sys.executable, "-c", program], cwd=root, stdout=subprocess.PIPE) as parent:
        try:
            maps = Path(f"/proc/{int(parent.stdout.readline())}/maps")
            libraries = maps.read_text()
        finally:
            parent.kill()
    assert "highspy" in libraries
    assert "libtorch" not in libraries
    deadline = time.monotonic() + 60.0
    while subprocess.run(["cat", maps], capture_output=True).stdout:  # empty once the process has exited
        assert time.monotonic() < deadline
        time.sleep(0.05)
