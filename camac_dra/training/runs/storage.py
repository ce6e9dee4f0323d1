"""``--storage``: a run has a fixed place, in a folder or at a URL, where the same command finds it again."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from camac_dra.models.checkpoints import (
    FOLDER,
    checkpoints_in,
    read_checkpoint,
    settings_in,
    write_checkpoint,
)
from camac_dra.training.runs.mirror import mirrored
from camac_dra.training.runs.run_directory import (
    CONFIG,
    PROVENANCE,
    check_name,
    hold,
    kept_settings,
    refuse_other_settings,
    sessions_in,
)
from camac_dra.training.runs.stores import Store, is_url, refuse_password, url_below, working_copy
from camac_dra.utils.cluster.ray_settings import lasting
from camac_dra.utils.config.config_file import dump_yaml
from camac_dra.utils.config.config_loader import build_config
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.schema import CHANGEABLE, Config
from camac_dra.utils.shipping import data_digests, replaced

PLACE = ("name", "output_dir")
# Settings that describe the machines or the session, not the run: it is the same run with other values.
MACHINES = (*PLACE, "num_workers", "min_workers", "num_learners", "num_gpus", "torch_threads", "wait_limit")


@dataclass(frozen=True)
class Stored:
    """A run in its place."""

    config: Config  # whose ``training.output_dir`` and ``training.name`` say where it works
    changes: dict[str, Any]  # by dotted path, what differs from the run that is there already
    url: str | None  # of the run; None: its folder is its place


@contextmanager
def stored(config: Config, storage: str) -> Iterator[Stored]:
    """Give a run its place under ``storage``; what is at a URL is mirrored while the block runs.

    Without ``training.name`` the name is a digest of the settings and of the data files that they name.

    Raises:
        ConfigurationError: a run of that name has other settings or data, or the URL holds a password.
        OutputError, CheckpointError: see `mirrored`.
    """
    data = data_digests(config)  # a file's path differs between machines and jobs
    identity = json.dumps(replaced(kept_settings(config, MACHINES), data), sort_keys=True)
    digest = hashlib.sha256(identity.encode()).hexdigest()
    name = check_name(config.training.name or f"run_{digest[:10]}")
    url = None
    parent = Path(lasting(storage))
    if is_url(storage):
        refuse_password(storage, "--storage")
        url = url_below(storage, name)
        parent = working_copy(storage, config.training.output_dir)
        # While the store's latest checkpoint is being replaced, another must be there.
        config = config.with_value("training.keep_checkpoints", max(2, config.training.keep_checkpoints))
    config = config.with_value("training.output_dir", str(parent)).with_value("training.name", name)
    with nullcontext() if url is None else mirrored(lambda: Store(url), parent / name, url):
        changes = {}
        if checkpoints_in(parent / name / FOLDER):
            moved = _moved(data, parent / name)
            changes = _changes(config, parent / name, moved)
            _relocate(parent / name, moved)
        yield Stored(config, changes, url)


def _moved(data: Mapping[str, str], home: Path) -> dict[str, str]:
    """Return where the data files of the run in ``home`` are now; refuse any whose content has changed."""
    sessions = sessions_in((home / PROVENANCE).read_bytes() if (home / PROVENANCE).exists() else b"")
    before = {path: digest for session in sessions for path, digest in session.get("data", {}).items()}
    if edited := [path for path, digest in data.items() if before.get(path, digest) != digest]:
        raise ConfigurationError(
            f"{edited[0]}: has changed since {home} began: restore it, or choose another --training.name"
        )
    paths = {digest: path for path, digest in data.items()}
    return {path: paths[digest] for path, digest in before.items() if digest in paths and path not in data}


def _relocate(home: Path, moved: Mapping[str, str]) -> None:
    """Point the checkpoints of a run to the new places of its data files."""
    with hold(home):
        for path in checkpoints_in(home / FOLDER) if moved else ():
            checkpoint = read_checkpoint(path)
            before = settings_in(checkpoint.config, str(path))
            if (now := replaced(before, moved)) != before:
                write_checkpoint(path, replace(checkpoint, config=dump_yaml(now)), replace=True)


def _changes(config: Config, home: Path, moved: Mapping[str, str]) -> dict[str, Any]:
    """Return the settings that differ from those of the run in ``home``; refuse any that cannot change."""
    path = home / CONFIG
    saved = build_config(replaced(settings_in(path.read_text("utf-8"), str(path)), moved) if moved else path)
    before = kept_settings(saved, PLACE)
    now = kept_settings(config, PLACE)
    changes = {}
    for setting in CHANGEABLE:
        section, _, name = setting.partition(".")
        if before[section].pop(name, None) != (value := now[section].pop(name, None)):
            changes[setting] = value
    refuse_other_settings(home, before, now)
    return changes
