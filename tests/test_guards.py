"""Each of the test suite's guards detects a deliberately injected fault."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests import conftest

FAULTS = """
import sys
import types
import warnings
import pytest

def test_good():
    pass

def test_warns():
    warnings.warn("look out", UserWarning)

@pytest.mark.performance
def test_performance():
    raise AssertionError("must not run unless asked for")

def test_leaves_ray_running():
    sys.modules["ray"] = types.SimpleNamespace(is_initialized=lambda: True, shutdown=lambda: None)
"""


def run_pytest(root: Path, folder: Path, source: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run ``source`` as a test file under copies of the suite's own conftest and settings."""
    (folder / "tests").mkdir()
    for name in ("conftest.py", "real_kubernetes.py", "real_slurm.py", "stack_cache.py"):
        shutil.copy(root / "tests" / name, folder / "tests")
    shutil.copy(root / "pyproject.toml", folder)
    (folder / "tests" / "test_fault.py").write_text(source)
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *arguments],
        cwd=folder,
        env={**os.environ, "PYTHONPATH": str(root)},
        capture_output=True,
        text=True,
        timeout=200,
    )


@pytest.mark.slow
def test_default_run_skips_benchmarks_and_fails_on_warnings_or_a_leaked_ray_instance(
    root: Path, tmp_path: Path
) -> None:
    result = run_pytest(root, tmp_path, FAULTS)
    assert result.returncode == 1, result.stdout
    assert "1 failed, 2 passed, 1 skipped, 1 error" in result.stdout
    assert "UserWarning: look out" in result.stdout
    assert "started Ray by itself" in result.stdout


@pytest.mark.slow
def test_benchmarks_run_when_requested(root: Path, tmp_path: Path) -> None:
    result = run_pytest(root, tmp_path, FAULTS, "--benchmark")
    assert "must not run unless asked for" in result.stdout
    assert "2 failed, 2 passed, 1 error" in result.stdout


def test_missing_config_file_aborts_the_test_run(
    pytestconfig: pytest.Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pytestconfig.option, "config", "nowhere.yaml")
    with pytest.raises(pytest.exit.Exception, match=r"--config nowhere.yaml: no such file"):
        conftest.config_path.__wrapped__(pytestconfig)  # type: ignore[attr-defined]


def test_a_leaked_actor_fails_the_test_that_leaked_it(
    ray_cluster: Any, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Leaky:
        pass

    monkeypatch.setattr(conftest, "GRACE_SECONDS", 0.0)
    fixture = conftest.ray_cluster.__wrapped__(ray_cluster, request)  # type: ignore[attr-defined]
    leaked = next(fixture).remote(Leaky).remote()
    ray_cluster.get(leaked.__ray_ready__.remote(), timeout=120)  # Ray registers actors asynchronously
    with pytest.raises(pytest.fail.Exception, match=r"left 1 Ray actors alive: .*Leaky"):
        next(fixture)
    ray_cluster.kill(leaked)


def test_forked_workers_draw_different_task_ids(ray_cluster: Any) -> None:
    class Worker:
        def draw(self) -> str:
            import ray

            return ray.TaskID.for_fake_task(ray.JobID.from_int(1)).hex()

    workers = [ray_cluster.remote(Worker).remote() for _ in range(2)]
    first, second = ray_cluster.get([worker.draw.remote() for worker in workers], timeout=120)
    assert first != second
