"""Checkpoints round-trip or are rejected with a reason, and the last good one is always kept."""

import errno
import hashlib
import json
import os
import pickle
import resource
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.checkpoints import (
    CONFIG,
    FILES,
    MANIFEST,
    STATE,
    WEIGHTS,
    Checkpoint,
    checkpoints_in,
    find_checkpoint,
    read_checkpoint,
    read_manifest,
    write_checkpoint,
)
from camac_dra.models.team import PolicyMapping
from camac_dra.training.persistence.run_directory import CheckpointStore
from camac_dra.utils import files
from camac_dra.utils.errors import CheckpointError, OutputError, TrainingDivergedError
from camac_dra.utils.files import json_bytes

ENVIRONMENT = {"num_agents": 2, "num_resources": 1, "resource_limits": {"cpu": 10.0}}


def make_checkpoint(iteration: int = 7, score: float | None = 1.5, rows: int = 3) -> Checkpoint:
    generator = torch.Generator().manual_seed(iteration)
    return Checkpoint(
        weights={"shared": {"layer": torch.rand(rows, 2, generator=generator)}},
        optimizers={
            "shared_default": {"state": {0: {"step": torch.tensor(4.0)}}, "param_groups": [{"lr": 0.5}]}
        },
        state={"clock": 3, "rng": generator.get_state(), "drawn": np.arange(3.0), "names": ["a", None, True]},
        config="environment: {}\n",
        metrics={"training": {"episode_rewards": [0.1, 1 / 3], "episode_losses": [float("nan"), 2.0]}},
        team=PolicyMapping.of(VectorEnvironment(ENVIRONMENT)),
        iteration=iteration,
        env_steps=iteration * 100,
        score=score,
    )


@pytest.fixture
def saved(tmp_path: Path) -> Path:
    path = tmp_path / "iteration_000007"
    write_checkpoint(path, make_checkpoint())
    return path


def test_checkpoint_round_trips(saved: Path) -> None:
    loaded = read_checkpoint(saved)
    original = make_checkpoint()
    assert torch.equal(loaded.weights["shared"]["layer"], original.weights["shared"]["layer"])
    assert loaded.optimizers["shared_default"]["param_groups"] == [{"lr": 0.5}]
    assert loaded.optimizers["shared_default"]["state"][0]["step"] == 4.0
    assert torch.equal(loaded.state["rng"], original.state["rng"])
    assert torch.equal(loaded.state["drawn"], torch.arange(3.0, dtype=torch.float64))
    assert loaded.state["names"] == ["a", None, True]
    assert (loaded.iteration, loaded.env_steps, loaded.score) == (7, 700, 1.5)
    assert loaded.config == original.config
    assert loaded.metrics["training"] == {"episode_rewards": [0.1, 1 / 3], "episode_losses": [None, 2.0]}
    assert loaded.team == original.team


def test_checkpoint_contains_the_expected_files(saved: Path) -> None:
    assert {path.name for path in saved.iterdir()} == {
        "model_weights.pt",
        "optimizer_state.pt",
        "config.yaml",
        "metrics.json",
        "training_state.pt",
        "manifest.json",
    }
    weights = torch.load(saved / WEIGHTS, weights_only=True)
    assert list(weights) == ["shared"]


def truncate(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:-1])


def flip(path: Path) -> None:
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


@pytest.mark.parametrize("name", FILES)
@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (truncate, "is damaged: its SHA-256 is not that of the manifest"),
        (flip, "is damaged: its SHA-256 is not that of the manifest"),
        (Path.unlink, "is missing"),
    ],
)
def test_damage_to_any_file_is_detected(
    saved: Path, name: str, damage: Callable[[Path], None], message: str
) -> None:
    damage(saved / name)
    with pytest.raises(CheckpointError, match=f"{name}.*{message}"):
        read_checkpoint(saved)


def rewrite_manifest(saved: Path, **changes: Any) -> None:
    record = json.loads((saved / MANIFEST).read_text())
    (saved / MANIFEST).write_text(json.dumps({**record, **changes}))


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"version": 99}, r"version 1, 3 or 4\. Found format .* version 99 \(written by camac-dra 0"),
        ({"format": "other"}, r"'camac-dra checkpoint', version 1, 3 or 4\. Found format 'other'"),
        ({"files": {}}, r"optimizer_state.pt: is damaged: its SHA-256 is not that of the manifest"),
        ({"team": {}}, "manifest.json is foreign or damaged"),
        ({"iteration": "many"}, "manifest.json is foreign or damaged"),
    ],
)
def test_invalid_or_unsupported_manifest_is_rejected(
    saved: Path, changes: dict[str, Any], message: str
) -> None:
    rewrite_manifest(saved, **changes)
    with pytest.raises(CheckpointError, match=message):
        read_checkpoint(saved)


def test_folders_without_a_readable_manifest_are_rejected(saved: Path, tmp_path: Path) -> None:
    for path in (tmp_path / "nowhere", saved / CONFIG):
        with pytest.raises(CheckpointError, match=r"is not a complete checkpoint: manifest.json is missing"):
            read_checkpoint(path)
    truncate(saved / MANIFEST)
    truncate(saved / MANIFEST)
    with pytest.raises(CheckpointError, match=r"manifest.json is foreign or damaged"):
        read_checkpoint(saved)


class MaliciousPickle:
    """Makes a folder when it is unpickled."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def __reduce__(self) -> tuple[Callable[[str], Any], tuple[str]]:
        return os.mkdir, (str(self.folder),)


def test_code_in_a_checkpoint_never_runs(saved: Path, tmp_path: Path) -> None:
    """A matching hash in the manifest must not help, since an attacker can edit the manifest too."""
    data = pickle.dumps(MaliciousPickle(tmp_path / "code_ran"))
    (saved / STATE).write_bytes(data)
    record = json.loads((saved / MANIFEST).read_text())
    record["files"][STATE] = hashlib.sha256(data).hexdigest()
    (saved / MANIFEST).write_text(json.dumps(record))
    with pytest.raises(
        CheckpointError, match=r"training_state.pt: is damaged or contains objects other than tensors"
    ):
        read_checkpoint(saved)
    assert not (tmp_path / "code_ran").exists()


def test_state_with_arbitrary_objects_is_rejected(tmp_path: Path) -> None:
    checkpoint = replace(make_checkpoint(), state={"inner": {"thing": object()}})
    with pytest.raises(CheckpointError, match=r"state.inner.thing must consist of numbers.*got object"):
        write_checkpoint(tmp_path / "iteration_000007", checkpoint)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("changes", "differing"),
    [
        ({"contention": 0.0}, {}),
        (
            {"num_agents": 4},
            {"agents": "agents: 2 (agent_0, agent_1), here 4 (agent_0, agent_1, agent_2, ...)"},
        ),
        ({"resource_limits": {"memory": 1.0}}, {"resources": "resources: 1 (cpu), here 1 (memory)"}),
        ({"observation_size": 80}, {"observations": "observations: (64,), here (80,)"}),
        ({"action_size": 5}, {"actions": "actions: Discrete(10), here Discrete(5)"}),
    ],
)
def test_environment_settings_that_differ_from_the_checkpoint_are_listed(
    saved: Path, changes: dict[str, Any], differing: dict[str, str]
) -> None:
    other = PolicyMapping.of(VectorEnvironment({**ENVIRONMENT, **changes}))
    assert read_manifest(saved).team.differences(other) == differing


# Writing


@contextmanager
def file_size_limit(size: int) -> Iterator[None]:
    """Limit files to ``size`` bytes, to simulate a full disk."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def test_last_good_checkpoint_survives_a_full_disk(tmp_path: Path) -> None:
    store = CheckpointStore(tmp_path / "checkpoints", keep=1)
    good = store.save(make_checkpoint(1))
    big = make_checkpoint(2, rows=50_000)
    with file_size_limit(100_000), pytest.raises(OutputError, match=r"iteration_000002: .*the disk is full"):
        store.save(big)
    assert [path.name for path in store.folder.iterdir()] == ["iteration_000001"]
    assert read_checkpoint(good).iteration == 1


@pytest.mark.parametrize(
    ("code", "message"),
    [
        (errno.ENOSPC, "the disk is full"),
        (errno.EACCES, "permission was denied"),
        (errno.EIO, "Input/output"),
    ],
)
def test_last_good_checkpoint_survives_a_disk_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int, message: str
) -> None:
    store = CheckpointStore(tmp_path, keep=1)
    store.save(make_checkpoint(1))

    def fail(*arguments: object) -> None:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(files.os, "fsync", fail)
    with pytest.raises(OutputError, match=message):
        store.save(make_checkpoint(2))
    monkeypatch.undo()
    assert [path.name for path in tmp_path.iterdir()] == ["iteration_000001"]


def test_interrupted_write_leaves_no_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*arguments: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(files.os, "fsync", interrupt)
    with pytest.raises(KeyboardInterrupt, match=r"^$"):
        write_checkpoint(tmp_path / "iteration_000001", make_checkpoint())
    assert list(tmp_path.iterdir()) == []


# The checkpoints of a run


def names(store: CheckpointStore) -> list[str]:
    return [path.name for path in checkpoints_in(store.folder)]


@pytest.mark.slow
@settings(max_examples=10, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    scores=st.lists(st.one_of(st.none(), st.integers(0, 3)), min_size=1, max_size=7),
    keep=st.integers(1, 3),
)
def test_latest_and_best_checkpoints_are_kept(
    tmp_path_factory: pytest.TempPathFactory, scores: list[int | None], keep: int
) -> None:
    store = CheckpointStore(tmp_path_factory.mktemp("store"), keep)
    for iteration, score in enumerate(scores):
        store.save(make_checkpoint(iteration, None if score is None else float(score)))
    known = [(score, iteration) for iteration, score in enumerate(scores) if score is not None]
    kept = set(range(len(scores))[-keep:]) | ({max(known)[1]} if known else set())
    assert names(store) == [f"iteration_{iteration:06d}" for iteration in sorted(kept)]
    best = store.best()
    assert (None if best is None else best.iteration) == (max(known)[1] if known else None)
    latest = store.latest()
    assert latest is not None
    assert latest.name == f"iteration_{len(scores) - 1:06d}"


def test_saving_an_iteration_again_only_adds_a_missing_score(tmp_path: Path) -> None:
    store = CheckpointStore(tmp_path, keep=1)
    path = store.save(make_checkpoint(1, score=None))
    before = path.stat().st_ino
    store.save(make_checkpoint(1, score=None))
    assert path.stat().st_ino == before
    store.save(make_checkpoint(1, score=0.5))
    assert read_manifest(path).score == 0.5
    store.save(make_checkpoint(1, score=0.7))
    assert read_manifest(path).score == 0.5
    assert names(store) == ["iteration_000001"]


def test_recovery_restores_a_checkpoint_whose_replacement_was_interrupted(
    tmp_path: Path,
) -> None:
    store = CheckpointStore(tmp_path, keep=2)
    path = store.save(make_checkpoint(1))
    (tmp_path / ".iteration_000002.xyz.partial").mkdir()
    path.rename(tmp_path / ".iteration_000001.replaced")
    store.recover()
    store.prune()
    assert [path.name for path in tmp_path.iterdir()] == ["iteration_000001"]


def test_choice_of_the_best_checkpoint_skips_damaged_checkpoints(tmp_path: Path) -> None:
    store = CheckpointStore(tmp_path, keep=3)
    store.save(make_checkpoint(1, score=1.0))
    flawed = store.save(make_checkpoint(2, score=9.0))
    (flawed / MANIFEST).write_text("{")
    best = store.best()
    assert best is not None
    assert best.iteration == 1


def test_checkpoints_after_a_given_iteration_are_moved_aside_rather_than_deleted(tmp_path: Path) -> None:
    store = CheckpointStore(tmp_path, keep=5)
    for iteration in (1, 2, 3):
        store.save(make_checkpoint(iteration))
    moved = store.set_aside_after(1)
    assert names(store) == ["iteration_000001"]
    assert [read_checkpoint(path).iteration for path in moved] == [2, 3]
    assert store.set_aside_after(1) == []


def test_find_checkpoint_accepts_run_and_checkpoint_paths(tmp_path: Path) -> None:
    run = tmp_path / "run"
    store = CheckpointStore(run / "checkpoints", keep=5)
    with pytest.raises(CheckpointError, match="run: no such run or checkpoint"):
        find_checkpoint(run, prefer_best=True)
    run.mkdir()
    with pytest.raises(CheckpointError, match=r"is neither a checkpoint .* nor a run"):
        find_checkpoint(run, prefer_best=True)
    first, second, third = (store.save(make_checkpoint(i, s)) for i, s in ((1, 1.0), (2, 2.0), (3, None)))
    assert find_checkpoint(run, prefer_best=True) == second
    assert find_checkpoint(run, prefer_best=False) == third
    assert find_checkpoint(run / "checkpoints", prefer_best=False) == third
    assert find_checkpoint(first, prefer_best=True) == first


def test_non_finite_numbers_become_null_in_json() -> None:
    data = {"a": [1.0, float("inf")], "b": {"c": float("nan"), "d": []}, "e": [{"f": 1}], "g": {}}
    text = json_bytes(data).decode()
    assert json.loads(text) == {"a": [1.0, None], "b": {"c": None, "d": []}, "e": [{"f": 1}], "g": {}}
    assert '"a": [1.0, null]' in text


@pytest.mark.parametrize("value", [np.nan, np.inf])
@pytest.mark.parametrize("part", ["weights", "optimizers", "score"])
def test_saving_a_non_finite_checkpoint_fails_and_leaves_the_store_unchanged(tmp_path, part, value):
    store = CheckpointStore(tmp_path, keep=1)
    good = store.save(make_checkpoint(1, score=None))
    spoiled = {
        "weights": {"shared": {"observation_scaler.mean": torch.tensor([0.0, value])}},
        "optimizers": {"shared": {"state": [{"exp_avg": np.array([value])}]}},
        "score": value,
    }
    with pytest.raises(TrainingDivergedError, match=f"{part}.* must be finite"):
        store.save(replace(make_checkpoint(2), **{part: spoiled[part]}))
    assert list(tmp_path.iterdir()) == [good]
    assert read_checkpoint(good).iteration == 1
