"""Untrusted checkpoints cannot run code, and corrupt ones are rejected immediately."""

import hashlib
import io
import json
import os
import shutil
import sys
import zipfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import torch
import yaml

from camac_dra.config.config_loader import build_config
from camac_dra.models import load_policy
from camac_dra.models.checkpoints import MANIFEST, OPTIMIZER, STATE, WEIGHTS, read_checkpoint
from camac_dra.run import main
from camac_dra.training.experiment import Experiment
from camac_dra.utils.errors import CheckpointError

from .small_runs import train

MODULE = "somebodys_code"
SOURCE = """
import pathlib
pathlib.Path(__file__).with_name("ran").touch()

def reward(agent_id, allocation, resources):
    return float(allocation.sum())
"""


@pytest.fixture(scope="module")
def trained(root: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A short run."""
    short = {"training.num_episodes": 8, "training.evaluation_interval": None, "training.name": "run"}
    folder = tmp_path_factory.mktemp("runs")
    config = build_config(root / "rllib_configs" / "test.yaml", {**short, "training.output_dir": str(folder)})
    return train(config)[1]


@pytest.fixture
def run(trained: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a copy of the trained run, next to a module that creates the file ``ran`` on import."""
    (tmp_path / f"{MODULE}.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.delitem(sys.modules, MODULE, raising=False)
    monkeypatch.setenv("RAY_ENABLE_AUTO_CONNECT", "0")
    return Path(shutil.copytree(trained, tmp_path / "run"))


def forge(run: Path, name: str, data: bytes) -> Path:
    """Replace a file in the run's latest checkpoint and update the manifest to match."""
    checkpoint = sorted((run / "checkpoints").glob("iteration_*"))[-1]
    (checkpoint / name).write_bytes(data)
    record = json.loads((checkpoint / MANIFEST).read_text())
    record["files"][name] = hashlib.sha256(data).hexdigest()
    (checkpoint / MANIFEST).write_text(json.dumps(record))
    return checkpoint


def with_settings(run: Path, **sections: dict[str, Any]) -> Path:
    """Update the config of the latest checkpoint. A section with a factory is replaced instead of merged."""
    config = yaml.safe_load((run / "config.yaml").read_text())
    for name, settings in sections.items():
        config[name] = settings if "factory" in settings else {**config[name], **settings}
    return forge(run, "config.yaml", yaml.safe_dump(config).encode())


def commands(checkpoint: Path) -> list[list[str]]:
    judged = ["--checkpoint", str(checkpoint)]
    short = ["--episodes", "1", "--heuristics", "none"]
    return [["resume", str(checkpoint), "--quiet"], ["evaluate", *judged, *short], ["deploy", *judged]]


ATTACKS: dict[str, dict[str, Any]] = {
    "environment.reward_fn": {"environment": {"reward_fn": f"{MODULE}.reward", "credit": "individual"}},
    "environment.factory": {
        "environment": {
            "factory": "subprocess.getoutput",
            "factory_options": {"cmd": "touch ran"},
            "max_episode_length": 5,
        },
        "coordination": {},
    },
    "environment.baselines": {
        "environment": {
            "factory": f"{MODULE}.make",
            "baselines": [f"{MODULE}.reward"],
            "max_episode_length": 5,
        },
    },
    "model.type": {"model": {"type": f"{MODULE}.Network"}},
}


@pytest.mark.slow
@pytest.mark.parametrize("setting", ATTACKS)
def test_every_command_rejects_code_referenced_by_a_checkpoint(
    run: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], setting: str
) -> None:
    monkeypatch.chdir(run.parent)
    checkpoint = with_settings(run, **ATTACKS[setting])
    for command in commands(checkpoint):
        assert main(command) == 2, command
        said = capsys.readouterr().err
        assert "names code that would be imported and run" in said
        assert f"--{setting} " in said
        assert "--trust (in Python: trust=True)" in said
    assert not (run.parent / "ran").exists()


@pytest.mark.slow
def test_load_policy_skips_code_not_needed_for_inference(run: Path) -> None:
    checkpoint = with_settings(run, **ATTACKS["environment.reward_fn"])
    policy = load_policy(checkpoint)
    policy.act(torch.zeros(policy.team.observation_shape).numpy())  # type: ignore[union-attr]
    assert not (run.parent / "ran").exists()
    with pytest.raises(CheckpointError, match=r"names code .* model\.type 'somebodys_code\.Network'"):
        load_policy(with_settings(run, **ATTACKS["model.type"]))
    assert not (run.parent / "ran").exists()


@pytest.mark.slow
@pytest.mark.parametrize("allowed", [["--trust"], ["--environment.reward_fn", f"{MODULE}.reward"]])
def test_code_referenced_by_a_checkpoint_runs_once_the_user_allows_it(
    run: Path, capsys: pytest.CaptureFixture[str], allowed: list[str]
) -> None:
    checkpoint = with_settings(run, **ATTACKS["environment.reward_fn"])
    evaluate = commands(checkpoint)[1]
    assert main([*evaluate, *allowed]) == 0
    assert "trained" in capsys.readouterr().out
    assert (run.parent / "ran").exists()


@pytest.mark.slow
def test_model_type_option_must_match_the_checkpoint(run: Path, capsys: pytest.CaptureFixture[str]) -> None:
    checkpoint = with_settings(run, **ATTACKS["model.type"])
    evaluate = commands(checkpoint)[1]
    assert main([*evaluate, "--model.type", "some.other.Network"]) == 2
    assert "--model.type: is a training setting and has no effect" in capsys.readouterr().err
    assert not (run.parent / "ran").exists()
    assert main([*evaluate, "--model.type", f"{MODULE}.Network"]) == 2
    assert "module 'somebodys_code' has no attribute 'Network'" in capsys.readouterr().err  # imported
    assert (run.parent / "ran").exists()


# Corrupt checkpoints


def packed(value: Any) -> bytes:
    buffer = io.BytesIO()
    torch.save(value, buffer)
    return buffer.getvalue()


def bomb() -> bytes:
    """Return a zip bomb of zeros, compressed to a thousandth of their size."""
    buffer = io.BytesIO()
    with (
        zipfile.ZipFile(io.BytesIO(packed({"x": torch.zeros(2**22)}))) as honest,
        zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as squeezed,
    ):
        for part in honest.infolist():
            squeezed.writestr(part.filename, honest.read(part))
    return buffer.getvalue()


def billion_laughs() -> Any:
    """Return nested lists that pickle to a few bytes but expand to 2^60 entries."""
    value: Any = [0]
    for _ in range(60):
        value = [value, value]
    return value


def pickled(pickle: bytes) -> bytes:
    """Return a torch archive whose pickle is replaced with the given bytes."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(io.BytesIO(packed({}))) as honest, zipfile.ZipFile(buffer, "w") as forged:
        for part in honest.infolist():
            name = part.filename
            forged.writestr(name, pickle if name.endswith("data.pkl") else honest.read(part))
    return buffer.getvalue()


def hash_bomb() -> bytes:
    """Return an archive with a dict key of shared tuples nested 60 deep, which takes years to hash."""
    pairs = b"".join(b"h%ch%c\x86q%c" % (i, i, i + 1) for i in range(60))
    return pickled(b"\x80\x02)q\x00" + pairs + b"}h\x3cK\x01s.")


DAMAGES: dict[str, tuple[str, Callable[[], bytes], str]] = {
    "an empty state": (STATE, lambda: packed({}), "holds agents without their training state"),
    "an unknown state": (STATE, lambda: packed({"x": 1}), "The saved data has an unexpected format"),
    "a list for a state": (STATE, lambda: packed([1, 2]), "training_state.pt must contain a mapping, got"),
    "an empty optimiser": (OPTIMIZER, lambda: packed({}), "unexpected format .KeyError"),
    "a list of weights": (WEIGHTS, lambda: packed([1]), "must map policy names to weights, got"),
    "no weights": (WEIGHTS, lambda: packed({"shared": {}}), "unexpected format .* loading state_dict"),
    "a zip bomb": (STATE, bomb, "would unpack to"),
    "a wide view of one number": (STATE, lambda: packed({"x": torch.zeros(1).expand(2**40)}), "would unpack"),
    "lists of the same lists": (STATE, lambda: packed({"x": billion_laughs()}), "would unpack to"),
    "bytes made of a number": (
        STATE,
        lambda: pickled(b"\x80\x02cbuiltins\nbytearray\nJ\x00\x00\x00\x10\x85R."),
        "the file would call builtins.bytearray",
    ),
    "a key that takes years to hash": (STATE, hash_bomb, "refers to the same tuple more than once"),
    "deeply nested metrics": ("metrics.json", lambda: b"[" * 10**5, "is damaged"),
}


@pytest.mark.slow
@pytest.mark.parametrize("damage", DAMAGES)
def test_corrupt_state_is_rejected_with_a_clear_error(run: Path, damage: str) -> None:
    name, content, sentence = DAMAGES[damage]
    checkpoint = forge(run, name, content())
    before = sorted(run.rglob("*"))
    with pytest.raises(CheckpointError, match=sentence):
        Experiment.resume(checkpoint)
    assert sorted(run.rglob("*")) == before


@pytest.mark.slow
def test_non_finite_weights_are_rejected(run: Path) -> None:
    checkpoint = sorted((run / "checkpoints").glob("iteration_*"))[-1]
    weights = read_checkpoint(checkpoint).weights
    broken = {
        policy: {name: torch.full_like(tensor, float("nan")) for name, tensor in part.items()}
        for policy, part in weights.items()
    }
    forge(run, WEIGHTS, packed(broken))
    for load in (load_policy, Experiment.resume, read_checkpoint):
        with pytest.raises(CheckpointError, match=r"must be finite, got NaN or infinity"):
            load(checkpoint)


@pytest.mark.slow
@pytest.mark.skipif(not Path("/dev/zero").exists(), reason="needs an endless device")
def test_device_files_and_fifos_are_rejected(run: Path) -> None:
    checkpoint = sorted((run / "checkpoints").glob("iteration_*"))[-1]
    (checkpoint / STATE).unlink()
    (checkpoint / STATE).symlink_to("/dev/zero")
    with pytest.raises(CheckpointError, match=r"training_state.pt"):
        read_checkpoint(checkpoint)
    (checkpoint / MANIFEST).unlink()
    (checkpoint / MANIFEST).symlink_to("/dev/zero")
    with pytest.raises(
        CheckpointError, match=r"manifest.json: cannot be read: the path is not a regular file"
    ):
        read_checkpoint(checkpoint)
    (checkpoint / MANIFEST).unlink()
    os.mkfifo(checkpoint / MANIFEST)
    with pytest.raises(
        CheckpointError, match=r"manifest.json: cannot be read: the path is not a regular file"
    ):
        read_checkpoint(checkpoint)
