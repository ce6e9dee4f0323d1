"""``doctor`` detects problems and suggests remedies."""

import importlib.metadata
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from camac_dra.cli import doctor
from camac_dra.cli.doctor import Check, Severity, format_checks, run_doctor
from camac_dra.config.config_loader import build_config


@pytest.mark.slow
def test_doctor_checks_the_machine_against_the_configuration(tmp_path: Path) -> None:
    """A machine that runs the tests can start Ray."""
    (tmp_path / "file").touch()
    config = build_config({"training": {"output_dir": str(tmp_path / "file"), "torch_threads": 10**3}})
    checks = {check.name: check for check in run_doctor(config)}
    failed = {name for name, check in checks.items() if check.status is Severity.FAILURE}
    assert failed == {"output"}, format_checks([*checks.values()])
    assert checks["cores"].status is Severity.WARNING
    assert checks["ray"] == Check("ray", Severity.OK, "starts and runs a task")


@pytest.mark.slow
def test_doctor_reports_a_failure_if_ray_does_not_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor, "_START_RAY", "raise SystemExit('no socket')")
    check = doctor.check_ray()
    assert (check.status, check.found) == (Severity.FAILURE, "does not start: no socket")
    assert "logs" in check.remedy
    monkeypatch.setattr(doctor, "_START_RAY", "import time; time.sleep(60)")
    monkeypatch.setattr(doctor, "RAY_START_TIMEOUT", 0.2)
    assert doctor.check_ray().found == "did not start within 0.2 s"


def test_doctor_reports_a_failure_for_missing_or_incompatible_packages(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    needed = ["ray[rllib]==2.0.0", "torch>=2", "no-such-package>=1", "pytest; extra == 'test'"]
    monkeypatch.setattr(importlib.metadata, "requires", lambda name: needed)
    check = doctor.check_packages()
    assert check.status is Severity.FAILURE
    installed = importlib.metadata.version("ray")
    assert check.found == (
        f"ray {installed}, but ==2.0.0 is required; no-such-package missing, but >=1 is required"
    )


@pytest.mark.parametrize(
    ("cores", "workers", "threads", "status"),
    [
        (2, 0, 1, Severity.OK),
        (2, 2, 1, Severity.OK),
        (2, 0, 2, Severity.OK),
        (2, 0, 4, Severity.WARNING),
        (2, 2, 2, Severity.WARNING),
        (2, 4, 1, Severity.WARNING),
        (16, 8, 1, Severity.OK),
    ],
)
def test_doctor_warns_if_there_are_more_threads_than_cores(
    monkeypatch: pytest.MonkeyPatch, cores: int, workers: int, threads: int, status: Severity
) -> None:
    monkeypatch.setattr(doctor, "available_cores", lambda: cores)
    check = doctor.check_cores(workers, threads)
    assert check.status is status
    assert bool(check.remedy) == (status is not Severity.OK)


def test_doctor_counts_the_learners_that_sample(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor, "available_cores", lambda: 2)
    monkeypatch.setattr(doctor, "check_ray", lambda: Check("ray", Severity.OK, ""))
    checks = run_doctor(build_config("talking_shop", {"training.num_learners": 4}))
    (cores,) = (check for check in checks if check.name == "cores")
    assert cores.remedy.startswith("--training.num_learners 2 ")


def test_doctor_warns_about_low_memory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(doctor, "memory_bytes", lambda: 2**30)
    assert doctor.check_memory().found == "1.0 GiB, 4.0 GiB recommended"
    monkeypatch.setattr(doctor, "SHARED_MEMORY_DIR", tmp_path)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=64 * 2**20))
    check = doctor.check_shared_memory()
    assert check.status is Severity.WARNING
    assert check.found == f"0.1 GiB free in {tmp_path}, 0.5 GiB recommended"
    assert "--shm-size=2g" in check.remedy


def test_doctor_requires_a_gpu_only_if_the_configuration_requests_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(doctor, "gpu_names", lambda: ["Card"])
    monkeypatch.setattr(doctor, "gpu_problem", lambda: None)
    assert doctor.check_gpu(0.5) == Check("gpu", Severity.OK, "Card")
    monkeypatch.setattr(doctor, "gpu_problem", lambda: doctor.NO_GPU)
    assert doctor.check_gpu(0.0) == Check("gpu", Severity.OK, "none; runs use the CPU")
    check = doctor.check_gpu(1.0)
    assert (check.status, check.found) == (
        Severity.FAILURE,
        "torch finds no GPU; training.num_gpus requires 1",
    )


def test_output_folder_check_warns_about_low_disk_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = tmp_path / "a" / "b"
    assert doctor.check_output(folder).status is Severity.OK
    assert not (tmp_path / "a").exists(), "the check creates no folders"
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=2**20))
    assert doctor.check_output(folder).status is Severity.WARNING


def test_report_prints_each_remedy_below_its_check() -> None:
    checks = [Check("one", Severity.OK, "fine"), Check("second", Severity.FAILURE, "broken", "fix it")]
    assert format_checks(checks).splitlines() == [
        "ok       one     fine",
        "failure  second  broken",
        "                 -> fix it",
        "1 to fix, 0 to consider, of 2 checks",
    ]


@pytest.mark.parametrize(("version", "status"), [("2.60.1", Severity.WARNING), ("2.61.0", Severity.OK)])
def test_default_auth_mode_depends_on_the_running_ray_version(version, status, tmp_path, monkeypatch):
    (tmp_path / f"ray-{version}.dist-info").mkdir()
    (tmp_path / f"ray-{version}.dist-info" / "METADATA").write_text(f"Name: ray\nVersion: {version}\n")
    program = str(tmp_path / "ray" / "core" / "raylet")
    raylet = SimpleNamespace(pid=7, name=lambda: "raylet", environ=dict, exe=lambda: program)
    importlib.import_module("ray")  # makes Ray's bundled psutil importable
    monkeypatch.setattr("psutil.process_iter", lambda: [raylet])
    assert doctor.check_running_rays().status is status
