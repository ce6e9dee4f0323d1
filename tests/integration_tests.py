"""End-to-end tests that train and deploy the configuration selected with pytest's ``--config FILE``."""

import json
from pathlib import Path

import pytest

from camac_dra.run import main
from camac_dra.utils import ConfigLoader

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def run(config_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Train the selected configuration through the command line, and return the run's folder."""
    folder = tmp_path_factory.mktemp("runs")
    output_options = ["--training.output_dir", str(folder), "--training.name", "run"]
    assert main(["--config", str(config_path), *output_options, "--quiet"]) == 0
    return folder / "run"


def test_run_saves_the_requested_configuration(run: Path, config_path: Path) -> None:
    requested, used = (ConfigLoader.load_config(path) for path in (config_path, run / "config.yaml"))
    for name in ("output_dir", "name"):
        del requested["training"][name], used["training"][name]
    assert used == requested


def test_comparison_includes_the_trained_policy_and_heuristics(run: Path) -> None:
    rows = json.loads((run / "comparison.json").read_text())["rows"]
    assert {"trained", "random"} <= {row["name"] for row in rows}


@pytest.mark.usefixtures("ray_cluster")
def test_trained_agents_deployed_on_ray_never_exceed_capacity(run: Path, tmp_path: Path) -> None:
    summary = tmp_path / "deployed.json"
    command = ["deploy", "--quiet", "--checkpoint", str(run), "--steps", "5", "--agents_per_actor", "100"]
    assert main([*command, "--log", str(tmp_path / "log"), "--json", str(summary)]) == 0
    assert json.loads(summary.read_text())["over_capacity"] == 0
