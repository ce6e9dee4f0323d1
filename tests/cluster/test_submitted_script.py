"""``experiments/train.py`` where ``ray submit`` runs it: in the head's home folder."""

import importlib.util
import json
import os
import sys
import time
from pathlib import Path

import pytest

from camac_dra.config.command_line import module_command
from camac_dra.config.config_file import read_config_file
from camac_dra.utils import job_paths
from tests.cluster.depot import write_depot
from tests.cluster.nodes import ROOT


@pytest.fixture
def train(tmp_path, monkeypatch):
    """Return the script as a module, in a home folder with an empty project."""
    spec = importlib.util.spec_from_file_location("train", ROOT / "experiments" / "train.py")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    module.PROJECT = tmp_path / "camac-dra"
    module.PROJECT.mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "environ", {**os.environ, "HOME": str(tmp_path)})
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    return module


@pytest.mark.parametrize(
    ("folder", "config"),
    [("camac-dra", "depot.yaml"), ("camac-dra/sim", "sim/depot.yaml"), ("depot", "depot/depot.yaml")],
)
def test_run_works_beside_the_simulator_and_writes_to_the_home_folder(
    train, tmp_path, capsys, folder, config
):
    write_depot(tmp_path / folder, agents=2, bonus=0, fee=1)
    file = tmp_path / folder / "depot.yaml"
    os.utime(file, (time.time() - 3 * 86_400,) * 2)
    arguments = train.prepare_submitted(train.with_resolved_config([f"--config={config}"]))
    assert arguments == [f"--config={file}"]
    assert Path.cwd() == Path(sys.path[0]) == tmp_path / folder
    assert job_paths.runs_folder() == tmp_path / "runs"
    assert module_command("camac_dra.run", "resume") == f"{sys.executable} {train.__file__} resume"
    assert str(file.parent / "data") in str(read_config_file(file)), "the path is part of a run's identity"
    assert f"{file}, last edited 3 days ago" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("folder", "trust", "expected"),
    [("camac-dra", "--trust", "camac-dra"), ("depot_copy", "--trust", "depot_copy"), ("depot_copy", "", "")],
)
def test_trusted_run_finds_its_simulator_again(train, tmp_path, folder, trust, expected):
    write_depot(tmp_path / folder, agents=2, bonus=0, fee=1)
    run = tmp_path / "runs" / "a"
    (run / "checkpoints").mkdir(parents=True)
    (tmp_path / folder / "depot.yaml").rename(run / "config.yaml")
    (run / "provenance.json").write_text(json.dumps({"sessions": [{"folder": str(tmp_path / "depot_copy")}]}))
    train.prepare_submitted(["resume", "runs/a", trust])
    assert Path.cwd() == tmp_path / expected


def test_run_without_the_users_code_stays_in_the_home_folder(train, tmp_path, capsys):
    (train.PROJECT / "orders.csv").touch()
    arguments = train.with_resolved_config(["--config", "job_shop", "--data", "orders.csv"])
    assert train.prepare_submitted(arguments)[-1] == str(train.PROJECT / "orders.csv")
    assert Path.cwd() == tmp_path
    assert job_paths.runs_folder() == Path("runs")
    assert "job_shop.yaml, last edited" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("arguments", "added"),
    [
        ([], True),
        (["--config", "a"], True),
        (["deploy"], True),
        (["export"], False),
        (["evaluate", "--checkpoint", "a"], False),
        (["evaluate", "--num_workers", "1"], False),
        (["evaluate", "--num_workers", "many"], False),
        (["evaluate", "--num_workers=2"], True),
        (["--address=b"], False),
    ],
)
def test_address_is_added_only_where_it_is_an_option(train, arguments, added):
    train.running_cluster = lambda: "head:6379"
    assert train.with_cluster(arguments) == arguments + ["--address", "head:6379"] * added
