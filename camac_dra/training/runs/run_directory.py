"""The folder of a run: configuration, metrics, and its checkpoints, the latest and the best."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import IO, Any

from filelock import lock_descriptor

from camac_dra.models.checkpoints import (
    FOLDER,
    NAME,
    Checkpoint,
    Manifest,
    best_in,
    checkpoints_in,
    read_manifest,
    write_checkpoint,
)
from camac_dra.utils.config.config_loader import as_portable_dict, as_yaml
from camac_dra.utils.errors import CheckpointError, ConfigurationError, OutputError
from camac_dra.utils.file_handler import (
    PARTIAL,
    REPLACED,
    FileHandler,
    StrPath,
    atomic_write_text,
    recover_directory,
    retry_while_open,
    writable_directory,
)
from camac_dra.utils.schema import Config


class CheckpointStore:
    """A folder of checkpoints, of which the ``keep`` latest and the best are kept."""

    def __init__(self, folder: StrPath, keep: int) -> None:
        self.folder = Path(folder)
        self.keep = keep

    def save(self, checkpoint: Checkpoint) -> Path:
        """Write a checkpoint, remove those no longer needed, and return its folder.

        One of the same iteration is replaced only where it was not evaluated yet and this one was: they hold
        the same state.

        Raises:
            OutputError: it cannot be written; those that were there are.
        """
        path = self.folder / f"{NAME}{checkpoint.iteration:06d}"
        exists = path.exists()
        if not exists or (checkpoint.score is not None and read_manifest(path).score is None):
            write_checkpoint(path, checkpoint, replace=exists)
        self.prune()
        return path

    def latest(self) -> Path | None:
        """Return the folder of the latest checkpoint, None where there is none."""
        return next(reversed(checkpoints_in(self.folder)), None)

    def best(self) -> Manifest | None:
        """Return the checkpoint of the highest score, None where none was evaluated."""
        return best_in(self.folder)

    def recover(self) -> None:
        """Bring back a checkpoint that a crash left renamed aside while it was being replaced."""
        for aside in self.folder.glob(f".*{REPLACED}"):
            recover_directory(self.folder / aside.name.removeprefix(".").removesuffix(REPLACED))

    def prune(self) -> None:
        """Remove all but the latest ``keep`` and the best, and what crashes left half-written."""
        paths = checkpoints_in(self.folder)
        best = self.best()
        kept = {*paths[-self.keep :], *([] if best is None else [best.path])}
        leftovers = [path for path in self.folder.glob(f".*{PARTIAL}") if path.is_dir()]
        for path in [*leftovers, *(path for path in paths if path not in kept)]:
            try:
                retry_while_open(shutil.rmtree, path)
            except OSError as error:
                raise OutputError(f"{path}: an old checkpoint cannot be removed: {error.strerror}") from error

    def set_aside_after(self, iteration: int) -> list[Path]:
        """Move checkpoints later than ``iteration`` into a folder of their own; return where they are now."""
        later = [path for path in checkpoints_in(self.folder) if int(path.name[len(NAME) :]) > iteration]
        if not later:
            return []
        aside = self.folder / f"abandoned_{datetime.now():%Y%m%d_%H%M%S_%f}"
        try:
            aside.mkdir()
            return [retry_while_open(path.rename, aside / path.name) for path in later]
        except OSError as error:
            raise OutputError(
                f"{aside}: later checkpoints cannot be moved there: {error.strerror}"
            ) from error


CONFIG = "config.yaml"
PROVENANCE = "provenance.json"
METRICS = "metrics.json"
LOCK = ".lock"
COMPARISON = "comparison.json"
COMPARISON_TEXT = "comparison.txt"
REPORT = "report.html"
MOST_NAMES = 1000


class RunDirectory:
    """A run's folder, locked until ``close``."""

    def __init__(self, path: Path, keep_checkpoints: int = 1, made: Sequence[Path] = ()) -> None:
        """``made`` are the folders around it that were made for it, the innermost first."""
        self.path = path
        self._made = made
        self.checkpoints = CheckpointStore(path / FOLDER, keep_checkpoints)
        self._lock: IO[str] | None = hold(path)

    @classmethod
    def create(cls, config: Config) -> RunDirectory:
        """Make the folder of a new run under ``training.output_dir``.

        Raises:
            ConfigurationError: ``training.name`` is no folder's name, or there is a run of that name.
            OutputError: the folder cannot be written, or the disk is full.
        """
        training = config.training
        parent = Path(training.output_dir)
        if "\0" in training.output_dir:
            raise ConfigurationError(
                f"training.output_dir: must be the path of a folder, got {training.output_dir!r}"
            )
        name = check_name(training.name or f"{datetime.now():%Y%m%d_%H%M%S}_seed{training.seed}")
        made = [folder for folder in (parent, *parent.parents) if not folder.exists()]
        try:
            path = _make_folder(parent, name, exact=training.name is not None)
            writable_directory(path)
        except BaseException:
            _remove_empty(made)
            raise
        return cls(path, training.keep_checkpoints, made)

    @classmethod
    def open(cls, path: Path) -> RunDirectory:
        """Take up the folder of a run that was begun before.

        Raises:
            OutputError: it cannot be written, or another process is at it.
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
        """Add a record to ``provenance.json``: one for every session that worked on this run."""
        path = self.path / PROVENANCE
        sessions = sessions_in(path.read_bytes() if path.exists() else b"")
        FileHandler.save({"sessions": [*sessions, record]}, path)

    def discard(self) -> None:
        """Remove the folder, and those that were made for it."""
        self.close()
        shutil.rmtree(self.path, ignore_errors=True)
        _remove_empty(self._made)

    def close(self) -> None:
        """Let other processes have the folder."""
        if self._lock is not None:
            self._lock.close()
            self._lock = None


def sessions_in(provenance: bytes) -> list[dict[str, Any]]:
    """Return the records in the content of a ``provenance.json``; none if it is damaged."""
    try:
        return [*json.loads(provenance)["sessions"]]
    except (ValueError, KeyError, TypeError):
        return []


def barely_begun(names: Iterable[str]) -> bool:
    """Return whether files, by relative name, are only what a run writes before its first checkpoint."""
    return all(name in (CONFIG, PROVENANCE, METRICS) or name.startswith("events.out.") for name in names)


def check_name(name: str) -> str:
    """Return the name of a run; raise `ConfigurationError` if it is not that of a folder."""
    if not re.fullmatch(r"[\w][\w.+=@ -]*", name):
        raise ConfigurationError(
            f"training.name: must be the name of a folder (letters, digits, and . + = @ - inside), "
            f"got {name!r}"
        )
    return name


def _remove_empty(folders: Sequence[Path]) -> None:
    """Remove folders, the innermost first, unless somebody has put something into them."""
    with suppress(OSError):
        for folder in folders:
            folder.rmdir()


def run_of(path: StrPath) -> Path | None:
    """Return the folder of the run that is there, or whose checkpoint this is; None where there is none."""
    given = Path(path)
    store = Path(path).resolve().parent
    folders = [given, store.parent] if store.name == FOLDER else [given]
    return next((one for one in folders if (one / CONFIG).is_file() and (one / FOLDER).is_dir()), None)


def _make_folder(parent: Path, name: str, *, exact: bool) -> Path:
    """Make a new folder of that name; where it is ours to choose, add a number to one that is taken."""
    for number in range(1, MOST_NAMES):
        path = parent / (name if number == 1 else f"{name}_{number}")
        try:
            path.mkdir(parents=True)
        except FileExistsError:
            if path.is_dir() and not exact:
                continue
            if not path.exists() or not path.is_dir():
                raise OutputError(f"{path}: cannot be made, since a file is in its way") from None
            raise ConfigurationError(
                f"training.name: there is a run {name!r} in {parent} already: choose another name, "
                f"or continue it: resume {path}"
            ) from None
        except OSError as error:
            raise OutputError(
                f"{path}: the run's folder cannot be made: {error.strerror}; "
                "choose another place with --training.output_dir or --storage"
            ) from error
        return path
    raise OutputError(f"{parent}: has {MOST_NAMES} runs named {name} already")


def hold(path: Path) -> IO[str]:
    """Hold a folder until the file is closed, or until this process ends, however it ends.

    Raises:
        OutputError: the folder cannot be written.
        CheckpointError: another process holds it.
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
        raise CheckpointError(f"{path}: another process is working in this folder: wait for it, or stop it")
    return file


def kept_settings(config: Config, left_out: Iterable[str]) -> dict[str, dict[str, Any]]:
    """Return the configuration by section, as JSON gives it back, without these settings of ``training``."""
    data: dict[str, dict[str, Any]] = json.loads(json.dumps(as_portable_dict(config)))
    for name in left_out:
        del data["training"][name]
    return data


def refuse_other_settings(folder: Path, before: Mapping[str, Any], now: Mapping[str, Any]) -> None:
    """Refuse to go on in a folder with other settings than it was begun with, both by section and name."""
    differing = [
        f"{section}.{name}"
        for section, values in now.items()
        for name in dict.fromkeys([*before.get(section, {}), *values])
        if before.get(section, {}).get(name) != values.get(name)
    ]
    if differing:
        raise ConfigurationError(
            f"{folder}: was begun with other settings, which differ in {', '.join(differing)}: give "
            "those, or choose another folder"
        )
