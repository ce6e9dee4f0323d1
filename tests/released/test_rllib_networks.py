"""RLlib runs from before 0.3.0, which got no convolutions and no centralised critic, keep their networks."""

import json
import shlex
import shutil
from pathlib import Path
from typing import Any

import pytest
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.models.checkpoints import find_checkpoint, read_checkpoint
from camac_dra.run import main
from camac_dra.training.experiment import Experiment, SessionOptions
from camac_dra.training.persistence.storage import stored

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::DeprecationWarning")]  # RLlib's own
STORED = Path(__file__).parent / "stored-b4bb84f" / "runs" / "rllib_pictures"
NAME = "run_59a9b62c6b"  # that the release gave it
PICTURES = shlex.split(
    "--storage runs --environment.factory tests.environment.other_apis.Lamps --environment.factory_options "
    "'{shape: [4, 4, 3]}' --environment.max_episode_length 4 --model.hidden_sizes [8] "
    "--training.trainer rllib --training.critic centralized --training.num_episodes 8 "
    "--training.total_envs 2 --training.fragment_length 8 --training.evaluation_episodes 2 "
    "--training.report false"
)


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    folder = Path(shutil.copytree(STORED, tmp_path / "runs" / NAME))
    (folder / "provenance.json").write_text(json.dumps({"sessions": [{"commit": "b4bb84f"}]}))
    return folder


def test_resumed_run_has_all_its_weights_and_trains_on(run: Path, ray_cluster: Any) -> None:
    before = read_checkpoint(find_checkpoint(run, prefer_best=False))
    with Experiment.resume(run, {"training.num_episodes": 16}, SessionOptions(trust=True)) as experiment:
        restored = experiment.algorithm.get_training_state()["learner"]["weights"]
        torch.testing.assert_close(restored, before.weights, rtol=0, atol=0)
        experiment.train()
    after = read_checkpoint(find_checkpoint(run, prefer_best=False))
    assert (after.iteration, after.team) == (4, before.team)


def test_repeated_command_finds_its_run(run: Path, ray_cluster: Any, capsys: Any) -> None:
    assert main(PICTURES) == 0
    assert "Resuming from" in capsys.readouterr().err
    assert [path.name for path in run.parent.iterdir()] == [NAME]


@pytest.mark.parametrize(("session", "critic"), [({}, "local"), ({"version": "0.3.0"}, "centralized")])
def test_only_an_earlier_release_passes_on_its_local_critic(run: Path, session: Any, critic: str) -> None:
    (run / "provenance.json").write_text(json.dumps({"sessions": [session, {"version": "0.3.0"}]}))
    config = build_config(run / "config.yaml", {"training.critic": "centralized", "training.name": None})
    with stored(config, str(run.parent)) as found:
        assert found.config.training.critic == critic
        assert (found.config.training.name == NAME) == (critic == "local")
