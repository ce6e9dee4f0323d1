"""The run directory: configuration, metrics, and the latest and best checkpoints."""

import json
import re
import shutil
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import reduce
from operator import getitem
from pathlib import Path
from typing import IO, Any

import numpy as np
from filelock import lock_descriptor

from camac_dra.config.config_loader import as_portable_dict, as_yaml
from camac_dra.config.schema import Config
from camac_dra.config.schema.scenarios import READING
from camac_dra.migrations.settings import ADDED_SETTINGS, FORMERLY_TRUE
from camac_dra.models.checkpoints import (
    FOLDER,
    NAME,
    Checkpoint,
    Manifest,
    best_checkpoint_in,
    checkpoints_in,
    read_checkpoint,
    read_manifest,
    write_checkpoint,
)
from camac_dra.models.run_status import PROVENANCE, open_runs
from camac_dra.models.run_status import find_run_directory as find_run_directory
from camac_dra.tables.file_handler import FileHandler
from camac_dra.utils.errors import CheckpointError, ConfigurationError, OutputError
from camac_dra.utils.files import (
    PARTIAL,
    REPLACED,
    StrPath,
    atomic_write_text,
    claim_folder,
    missing_folders,
    recover_directory,
    remove_empty,
    retry_while_open,
    writable_directory,
)
from camac_dra.utils.job_paths import persistent_output_path


class CheckpointStore:
    """A folder of checkpoints. Only the best checkpoint and the ``keep`` most recent ones are retained.

    Unless ``keeps_replay`` is set, a checkpoint loses its replay buffers when a later one is saved.
    """

    def __init__(self, folder: StrPath, keep: int) -> None:
        self.folder = Path(folder)
        self.keep = keep
        self.keeps_replay = True

    def save(self, checkpoint: Checkpoint) -> Path:
        """Write a checkpoint, prune old ones, and return its folder.

        A checkpoint for the same iteration may already exist. Both then hold the same training state, so the
        existing one is normally kept. It is overwritten only to add a validation score that it lacks.

        Raises:
            OutputError: the checkpoint cannot be written; existing checkpoints are preserved.
        """
        path = self.folder / f"{NAME}{checkpoint.iteration:06d}"
        exists = path.exists()
        if not exists or (checkpoint.score is not None and read_manifest(path).score is None):
            write_checkpoint(path, checkpoint, replace=exists)
        self.prune()
        for previous in [] if exists or self.keeps_replay else checkpoints_in(self.folder)[-2:-1]:
            with suppress(CheckpointError, OutputError):  # damaged, or the user has put files there
                if (saved := read_checkpoint(previous)).state["algorithm"].get("memory"):
                    write_checkpoint(previous, saved.without_replay(), replace=True)
        return path

    def latest(self) -> Path | None:
        """Return the folder of the latest checkpoint, or None if there are no checkpoints."""
        return next(reversed(checkpoints_in(self.folder)), None)

    def best(self) -> Manifest | None:
        """Return the manifest of the highest-scoring checkpoint, or None if none was evaluated."""
        return best_checkpoint_in(self.folder)

    def recover(self) -> None:
        """Restore any checkpoint whose overwriting was interrupted by a crash."""
        for aside in self.folder.glob(f".*{REPLACED}"):
            recover_directory(self.folder / aside.name.removeprefix(".").removesuffix(REPLACED))

    def prune(self) -> None:
        """Delete partial and old checkpoints, retaining the best one and the ``keep`` most recent."""
        paths = checkpoints_in(self.folder)
        best = self.best()
        kept = {*paths[-self.keep :], *([] if best is None else [best.path])}
        leftovers = [path for path in self.folder.glob(f".*{PARTIAL}") if path.is_dir()]
        for path in [*leftovers, *(path for path in paths if path not in kept)]:
            try:
                retry_while_open(shutil.rmtree, path)
            except OSError as error:
                raise OutputError(f"{path}: an old checkpoint cannot be removed: {error.strerror}") from error

    def later_than(self, iteration: int) -> list[Path]:
        """Return the folders of the checkpoints after ``iteration``."""
        return [path for path in checkpoints_in(self.folder) if int(path.name[len(NAME) :]) > iteration]

    def set_aside_after(self, iteration: int) -> list[Path]:
        """Move checkpoints later than ``iteration`` into a separate folder, and return their new paths."""
        later = self.later_than(iteration)
        if not later:
            return []
        aside = self.folder / f"abandoned_{datetime.now():%Y%m%d_%H%M%S_%f}"
        try:
            aside.mkdir()
            return [retry_while_open(path.rename, aside / path.name) for path in later]
        except OSError as error:
            raise OutputError(
                f"{aside}: cannot move checkpoints into this folder: {error.strerror}. Checkpoints saved "
                f"after iteration {iteration} must be moved here before the run resumes from that iteration"
            ) from error


CONFIG = "config.yaml"
METRICS = "metrics.json"
LOCK = ".lock"
COMPARISON = "comparison.json"
COMPARISON_TEXT = "comparison.txt"
REPORT = "report.html"


class RunDirectory:
    """A run's folder, which stays locked against other processes until `close` is called."""

    def __init__(self, path: Path, created: Sequence[Path] = ()) -> None:
        """Lock the run's folder.

        ``created`` lists the parent folders that were newly created for this run, innermost first.
        """
        self.path = path
        self._created = created
        self.checkpoints = CheckpointStore(path / FOLDER, keep=1)
        self._lock: IO[str] | None = lock_directory(path)
        open_runs.add(path.resolve())

    @classmethod
    def create(cls, config: Config) -> RunDirectory:
        """Create the folder of a new run under ``training.output_dir``.

        Raises:
            ConfigurationError: ``training.name`` is not a valid folder name, or is already taken.
            OutputError: the folder cannot be written, or the disk is full.
        """
        training = config.training
        parent = Path(persistent_output_path(training.output_dir))
        if "\0" in training.output_dir:
            raise ConfigurationError(
                f"training.output_dir: must be the path of a folder, got {training.output_dir!r}"
            )
        name = check_name(training.name or f"{datetime.now():%Y%m%d_%H%M%S}_seed{training.seed}")
        created = missing_folders(parent)
        try:
            path = _make_folder(parent / name, exact=training.name is not None)
            writable_directory(path)
        except BaseException:
            remove_empty(created)
            raise
        return cls(path, created)

    @classmethod
    def open(cls, path: Path) -> RunDirectory:
        """Open and lock the folder of an existing run.

        Raises:
            OutputError: the folder cannot be written.
            CheckpointError: another process is using it.
        """
        writable_directory(path)
        run = cls(path)
        run.checkpoints.recover()
        return run

    def write_config(self, config: Config) -> None:
        """Write ``config.yaml``."""
        atomic_write_text(self.path / CONFIG, as_yaml(config))

    def write_metrics(self, metrics: dict[str, Any]) -> None:
        """Write ``metrics.json``."""
        FileHandler.save(metrics, self.path / METRICS)

    def add_provenance(self, record: dict[str, Any]) -> None:
        """Append a record to ``provenance.json``, which has one record per start or resume of the run."""
        FileHandler.save({"sessions": [*read_sessions(self.path), record]}, self.path / PROVENANCE)

    def discard(self) -> None:
        """Remove the folder, and any parent folders that were created for it."""
        self.close()
        shutil.rmtree(self.path, ignore_errors=True)
        remove_empty(self._created)

    def close(self) -> None:
        """Release the lock on the folder."""
        if self._lock is not None:
            self._lock.close()
            self._lock = None
            open_runs.discard(self.path.resolve())


def read_metrics(run_dir: Path) -> dict[str, Any]:
    """Return the content of a run's ``metrics.json``, or an empty dict if it is missing or damaged."""
    try:
        return {**json.loads((run_dir / METRICS).read_bytes())}
    except OSError, ValueError, TypeError:
        return {}


def parse_sessions(provenance: bytes) -> list[dict[str, Any]]:
    """Return the records in a ``provenance.json``, one per start or resume; empty if it is damaged."""
    try:
        return [*json.loads(provenance)["sessions"]]
    except ValueError, KeyError, TypeError:
        return []


def read_sessions(run_dir: Path) -> list[dict[str, Any]]:
    """Return the records in a run's ``provenance.json``, or none if it is missing or damaged."""
    path = run_dir / PROVENANCE
    return parse_sessions(path.read_bytes() if path.exists() else b"")


def recorded_data(run_dir: Path) -> dict[str, str]:
    """Return the SHA-256 digests of a run's data files, by every path that they have had."""
    sessions = read_sessions(run_dir)
    return {path: digest for session in sessions for path, digest in session.get("data", {}).items()}


def has_only_startup_files(names: Iterable[str]) -> bool:
    """Return whether a run writes all these files, relative to its folder, before its first checkpoint."""
    return all(name in (CONFIG, PROVENANCE, METRICS) or name.startswith("events.out.") for name in names)


def check_name(name: str) -> str:
    """Return the run name unchanged; raise `ConfigurationError` if it is not a valid folder name."""
    if not re.fullmatch(r"[\w][\w.+=@ -]*", name):
        raise ConfigurationError(
            f"training.name: must be the name of a folder, got {name!r}. Start with a letter, a digit or an "
            "underscore. The rest of the name may also contain spaces and the characters . + = @ -"
        )
    return name


def _make_folder(path: Path, *, exact: bool) -> Path:
    """Create and return a run's folder. A name that is taken gets a number, unless it must be ``exact``."""
    try:
        if not exact:
            return claim_folder(path)
        path.mkdir(parents=True)
    except FileExistsError:
        if not path.is_dir():
            raise OutputError(f"{path}: cannot be created, because a file has that name") from None
        raise ConfigurationError(
            f"training.name: a run named {path.name!r} already exists in {path.parent}. Choose another name, "
            f"or continue it with: resume {path}"
        ) from None
    except OSError as error:
        raise OutputError(
            f"{path}: the run's folder cannot be created: {error.strerror}. Choose another location "
            "with --training.output_dir or --storage"
        ) from error
    return path


def lock_directory(path: Path) -> IO[str]:
    """Lock a folder until the returned file is closed or this process exits, even by a crash.

    Raises:
        OutputError: the folder cannot be written.
        CheckpointError: another process holds the lock.
    """
    try:
        file = (path / LOCK).open("a", encoding="utf-8")
    except OSError as error:
        raise OutputError(f"{path}: the folder cannot be written: {error.strerror}") from error
    try:
        # Not `FileLock`: without locks it falls back to a marker file, which a crash leaves behind.
        locked = lock_descriptor(file.fileno(), blocking=False)
    except OSError:  # a file system without locks
        return file
    if not locked:
        file.close()
        raise CheckpointError(
            f"{path}: another process is working in this folder. Wait for it to finish, or stop it"
        )
    return file


def wait_until_unlocked(path: Path, seconds: float) -> None:
    """Wait up to ``seconds`` for another process to release a folder's lock, without creating any file."""
    deadline = time.monotonic() + seconds
    while (path / LOCK).exists() and time.monotonic() < deadline:
        with suppress(CheckpointError), lock_directory(path):
            return
        time.sleep(0.1)


LOCATION_SETTINGS = ("name", "output_dir")
# Settings that describe the machines or the session, so they are not part of a run's identity.
SESSION_SETTINGS = (
    *LOCATION_SETTINGS,
    "num_workers",
    "min_workers",
    "num_learners",
    "num_gpus",
    "torch_threads",
    "wait_limit",
)


def comparable_settings(config: Config, left_out: Iterable[str]) -> dict[str, dict[str, Any]]:
    """Return the configuration as JSON values keyed by section, for comparison with another configuration.

    ``training.check_memory`` and the training settings in ``left_out`` are omitted. So are the settings that
    were added after the first release, if they have their defaults, so that earlier work keeps its identity.
    """
    if config.model.convolution:  # builds the same network as the default
        config = config.with_value("model.convolution", None)
    if config.value_at(FORMERLY_TRUE):
        config = config.with_value(FORMERLY_TRUE, None)
    data: dict[str, dict[str, Any]] = json.loads(
        json.dumps(_as_json(as_portable_dict(config.for_training())))
    )
    data["training"]["evaluation_interval"] = config.training.min_evaluation_interval  # auto trains alike
    for name in (*left_out, "check_memory"):
        del data["training"][name]
    data["environment"].get("dynamics", {}).pop("traits", None)  # they follow from the scenario's name
    options = data["environment"].get("dynamics", {}).get("options", {})
    for section in (options, options.get("evaluation", {})):
        section.pop(READING, None)  # a stored run keeps its own
    for path in ADDED_SETTINGS:
        parent, _, name = path.rpartition(".")
        if config.value_at(parent) is not None and config.value_at(path) == config.default_at(path):
            reduce(getitem, parent.split("."), data).pop(name, None)  # with a factory, some are not stored
    return data


def _as_json(value: Any) -> Any:
    """Convert stored values to those of JSON. Tuples and arrays count as lists, as they always have."""
    if isinstance(value, np.ndarray | np.generic):
        value = value.tolist()
    if isinstance(value, Mapping):
        keys = (key if isinstance(key, str | int | float | None) else str(_as_json(key)) for key in value)
        return dict(zip(keys, map(_as_json, value.values()), strict=True))
    if isinstance(value, set | frozenset):
        return sorted(map(_as_json, value), key=repr)
    if isinstance(value, list | tuple):
        return list(map(_as_json, value))
    return value if isinstance(value, str | int | float | None) else str(value)


def check_same_settings(folder: Path, before: Mapping[str, Any], now: Mapping[str, Any]) -> None:
    """Raise `ConfigurationError` if the work saved in ``folder`` was started with different settings.

    ``before`` holds the settings with which that work was started, and ``now`` holds the current settings.
    Both are keyed by section, then by setting name.
    """
    differing = [
        f"{section}.{name}"
        for section, values in now.items()
        for name in dict.fromkeys([*before.get(section, {}), *values])
        if before.get(section, {}).get(name) != values.get(name)
    ]
    if differing:
        raise ConfigurationError(
            f"{folder}: the work saved in this folder was started with different values for "
            f"{', '.join(differing)}. Use the original "
            "values, or choose another folder"
        )
