"""Every output outlives a Ray job, and simultaneous commands never share a folder."""

import argparse
import json
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path
from unittest import mock

import pytest

from camac_dra.apps.holding.deployment.deploy import HoldingRequest
from camac_dra.config.commands import COMMANDS as UTILITIES
from camac_dra.config.config_loader import build_config
from camac_dra.run import COMMANDS, main
from camac_dra.tables.prices.options import PriceOptions
from camac_dra.training.persistence import output_folders
from camac_dra.utils.errors import PlantError
from camac_dra.utils.job_paths import JOB_CONFIG_VARIABLE

INPUTS = {
    "--config",
    "--scenario",
    "--checkpoint",
    "--data",
    "--price",
    "--quotas",
    "--space",
    "config",
    "orders",
    "file",
    "path",
}
PATH_OPTIONS = [
    pytest.param(option, keywords, id=f"{name} {option}")
    for name, command in (COMMANDS | UTILITIES).items()
    for option, keywords in command.arguments.items()
    if re.search("FILE|DIR", keywords.get("metavar", "")) and option not in INPUTS
]


@pytest.fixture(scope="module")
def finished(tmp_path_factory):
    folder = tmp_path_factory.mktemp("runs")
    assert main(["--config", "test", "--training.name", "x", "--training.output_dir", str(folder)]) == 0
    return folder / "x"


@pytest.fixture
def home(tmp_path, monkeypatch):
    """Enter a job's temporary folder, and return the home folder."""
    for name in ("home", "upload"):
        (tmp_path / name).mkdir()
    monkeypatch.chdir(tmp_path / "upload")
    for variable in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(variable, str(tmp_path / "home"))
    monkeypatch.setenv(JOB_CONFIG_VARIABLE, json.dumps({"runtime_env": {"working_dir": "gcs://upload.zip"}}))
    monkeypatch.setattr("camac_dra.cli.session.job_address", lambda: None)
    return tmp_path / "home"


def command(words):
    """Run a command that must succeed, and must leave the job's temporary folder as it was."""

    def uploaded():
        return {path: path.stat().st_mtime_ns for path in Path().rglob("*")}

    before = uploaded()
    assert main(words.split()) == 0
    assert uploaded() == before


@pytest.mark.parametrize(("option", "keywords"), PATH_OPTIONS)
def test_an_option_that_is_no_input_writes_below_the_home_folder(home, option, keywords):
    parser = argparse.ArgumentParser()
    parser.add_argument(option, **keywords | {"dest": "path", "required": False})
    assert Path(parser.parse_args([option, "a/b"]).path) == home / "a/b"
    assert Path(parser.parse_args([]).path or home).is_relative_to(home)
    for kept in (str(home.parent / "elsewhere"), "s3://bucket/runs"):
        assert parser.parse_args([option, kept]).path == kept


@pytest.mark.slow
def test_default_outputs_go_below_the_home_folder(home, capsys):
    rows = [f"2024-01-{1 + hour // 24:02} {hour % 24:02}:00,{hour % 5},{hour % 3}" for hour in range(240)]
    Path("demand.csv").write_text("\n".join(["time,a,b", *rows]))
    for words, output in {
        "init demand.csv": "demand.yaml",
        "plan demand.csv --patience 2h": "runs/plan_demand/report.html",
        "evaluate --config test --policy greedy --training.report true": "runs/evaluated_*/report.html",
    }.items():
        command(words)
        (path,) = home.glob(output)
        assert str(path) in capsys.readouterr().out
    assert HoldingRequest(plant="slurm:", price=PriceOptions("price.csv")).folder.parent == home / "runs"


@pytest.mark.parametrize("is_uploaded_too", [False, True])
def test_an_earlier_jobs_run_is_found(finished, home, is_uploaded_too, caplog):
    run = shutil.copytree(finished, home / "runs/x")
    if is_uploaded_too:
        shutil.copytree(finished, "runs/x")
    command("evaluate --checkpoint runs/x --heuristics none --json out.json")
    assert Path(json.loads((home / "out.json").read_text())["checkpoint"]).is_relative_to(run)
    assert ("not the uploaded runs/x" in caplog.text) == is_uploaded_too
    assert build_config(
        "job_shop", {"training.initial_checkpoint": "runs/x"}
    ).training.initial_checkpoint == str(run)


def test_the_report_on_an_uploaded_run_does_not_shadow_that_run(finished, home):
    shutil.copytree(finished, "runs/x")
    command("evaluate --checkpoint runs/x --heuristics none --training.report true")
    assert [report.parent for report in home.glob("runs/evaluated_*/report.html")] == [*home.glob("runs/*")]
    assert any(home.glob("runs/*"))


@pytest.mark.slow
@pytest.mark.parametrize("path", ["runs/x", "runs/x/checkpoints/iteration_000004", "bare"])
def test_an_upload_is_resumed_below_the_home_folder(finished, home, path):
    shutil.copytree(finished, "runs/x")
    shutil.copytree(finished / "checkpoints/iteration_000004", "bare")
    command(f"resume {path} --training.num_episodes 20" + " --training.output_dir runs" * (path == "bare"))
    assert (home / "runs/x/checkpoints/iteration_000005").is_dir()


def test_folders_of_the_same_second_are_never_shared(tmp_path, monkeypatch):
    def write_report(number):
        with output_folders.timestamped_folder(None, "evaluated") as folder:
            (folder / "report.html").write_text(str(number))

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(output_folders, "datetime", mock.Mock(now=lambda: datetime(2025, 1, 2)))
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(write_report, range(16)))
    assert sorted(int(report.read_text()) for report in tmp_path.glob("runs/*/*")) == [*range(16)]


def test_a_deployment_that_fails_to_start_leaves_no_folder(home, monkeypatch):
    def refuse(config, request, say):
        assert request.log_dir.parent == home / "runs"
        assert request.log_dir.is_dir()
        raise PlantError("no answer")

    monkeypatch.setattr("camac_dra.deployment.runtime.deploy.deploy", refuse)
    assert main("deploy --config test --policy greedy".split()) == PlantError.exit_code
    assert not (home / "runs").exists()
