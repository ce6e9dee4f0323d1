"""The ``--storage`` option: a fixed location for a run, so that repeating the command resumes the run."""

import hashlib
import json
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from camac_dra.config.code_settings import stored_config
from camac_dra.config.data_files import data_digests, replaced
from camac_dra.config.schema import CHANGEABLE_ON_RESUME, Config
from camac_dra.config.schema.scenarios import OPTIONS, READING, dynamics_section
from camac_dra.config.schema.yaml_format import dump_yaml
from camac_dra.migrations import settings as legacy
from camac_dra.models.checkpoints import (
    FOLDER,
    checkpoints_in,
    parse_saved_settings,
    read_checkpoint,
    write_checkpoint,
)
from camac_dra.training.persistence.mirror import mirrored
from camac_dra.training.persistence.run_directory import (
    CONFIG,
    LOCATION_SETTINGS,
    PROVENANCE,
    SESSION_SETTINGS,
    RunDirectory,
    check_name,
    check_same_settings,
    comparable_settings,
    parse_sessions,
    recorded_data,
)
from camac_dra.training.persistence.stores import Store, check_no_credentials, is_url, url_below, working_copy
from camac_dra.utils.files import atomic_write_text
from camac_dra.utils.job_paths import persistent_output_path
from camac_dra.utils.logger import warn_once
from camac_dra.utils.machine import provenance


@dataclass(frozen=True)
class StoredRun:
    """A run's configuration and its storage location, as determined from the ``--storage`` option."""

    config: Config  # ``training.output_dir`` and ``training.name`` give the local working directory
    changes: dict[str, Any]  # settings that differ from the existing run, by dotted path
    url: str | None  # the run's remote location; None for local storage


@contextmanager
def stored(config: Config, storage: str) -> Iterator[StoredRun]:
    """Prepare a run to be kept under ``storage``, and yield its configuration and location.

    ``storage`` is a local path or a URL. With a URL, the run works in a local folder, and changes to that
    folder are uploaded for the duration of the ``with`` block.

    If ``training.name`` is not set, the run's name is derived from a hash of its settings and data files.

    Raises:
        ConfigurationError: ``storage`` already holds a run with the same name but different settings. Also
            raised if the URL contains a password.
        OutputError: the remote store cannot be reached or written.
        CheckpointError: another process is using the run, or has taken it over.
    """
    data = data_digests(config)  # a file's path differs between machines and jobs
    if is_url(storage):
        check_no_credentials(storage, "--storage")
    config = _with_critic_of_earlier_release(config, storage, data)
    config = _with_limits_of_earlier_release(config, storage, data)
    name = _run_name(config, data)
    url = None
    parent = Path(storage)
    if is_url(storage):
        url = url_below(storage, name)
        parent = working_copy(storage, persistent_output_path(config.training.output_dir))
        # While the store's latest checkpoint is being replaced, another one must remain.
        config = config.with_value("training.keep_checkpoints", max(2, config.training.keep_checkpoints))
    config = config.with_value("training.output_dir", str(parent)).with_value("training.name", name)
    with nullcontext() if url is None else mirrored(lambda: Store(url), parent / name, url):
        changes = {}
        if checkpoints_in(parent / name / FOLDER):
            moved = _find_moved_data(data, parent / name)
            changes = _changed_settings(config, parent / name, moved)
            _relocate(parent / name, moved, data)
        yield StoredRun(config, changes, url)


def holds_same_reading(config: Config, storage: str) -> bool:
    """Return whether ``storage`` holds the run of ``config``, and that has the same ``reading_version``."""
    if is_url(storage):
        check_no_credentials(storage, "--storage")
    data = data_digests(config)
    name = _run_name(_with_critic_of_earlier_release(config, storage, data), data)
    text = _read_stored(storage, f"{name}/{CONFIG}").decode()
    saved = dynamics_section(parse_saved_settings(text, name)) if text else {}
    return bool(text) and saved.get("options", {}).get(READING) == config.value_at(OPTIONS).get(READING)


def _run_name(config: Config, data: Mapping[str, str]) -> str:
    identity = json.dumps(replaced(comparable_settings(config, SESSION_SETTINGS), data), sort_keys=True)
    return check_name(config.training.name or f"run_{hashlib.sha256(identity.encode()).hexdigest()[:10]}")


def _with_critic_of_earlier_release(config: Config, storage: str, data: Mapping[str, str]) -> Config:
    """Return the configuration with a local critic if ``storage`` holds its run under that name."""
    if (config.training.trainer, config.training.critic) != ("rllib", "centralized"):
        return config
    earlier = config.with_value("training.critic", "local")
    name = _run_name(earlier, data)
    sessions = parse_sessions(_read_stored(storage, f"{name}/{PROVENANCE}"))
    if not legacy.ignored_centralized_critic(sessions):
        return config
    warn_once(
        f"training.critic: the run {name} keeps the local critic that an earlier release gave it. For a "
        "centralised one, choose a new training.name"
    )
    return earlier


def _with_limits_of_earlier_release(config: Config, storage: str, data: Mapping[str, str]) -> Config:
    """Return the configuration with `earlier_replay_defaults` if ``storage`` holds its run only with them."""
    problem = config.environment
    if problem.dynamics.built_in_kind != "replay":
        return config
    limits = legacy.earlier_replay_defaults(
        has_patience=problem.patience is not None,
        has_protocol=config.coordination.protocol != "none",
        has_bids=problem.action_type == "bids",
    )
    limits = {name: value for name, value in limits.items() if name not in problem.model_fields_set}
    earlier = config.model_copy(update={"environment": problem.model_copy(update=limits)})
    for name in (_run_name(config, data), _run_name(earlier, data)):
        if text := _read_stored(storage, f"{name}/{CONFIG}").decode():
            saved = parse_saved_settings(text, name).get("environment", {})
            return earlier if limits.items() <= saved.items() else config
    return config


def _read_stored(storage: str, path: str) -> bytes:
    """Return a file below ``storage``, or nothing. Failures are reported when the run's folder is opened."""
    location = storage if is_url(storage) else str(Path(storage).absolute())
    with suppress(OSError, ValueError), closing(Store(location)) as store:
        return store.read(path) or b""
    return b""


def _find_moved_data(data: Mapping[str, str], run_dir: Path) -> dict[str, str]:
    """Map the old paths of a run's moved input files to the new ones, given ``data``'s digests by path."""
    before = recorded_data(run_dir)
    paths = {digest: path for path, digest in data.items()}
    return {path: paths[digest] for path, digest in before.items() if digest in paths and path not in data}


def _relocate(run_dir: Path, moved: Mapping[str, str], data: Mapping[str, str]) -> None:
    """Update a run and its checkpoints to refer to the new locations of data files that have moved.

    ``moved`` maps each old path to the new one, and ``data`` maps each new path to the file's digest.
    """
    with closing(RunDirectory(run_dir)) as run:
        for path in checkpoints_in(run_dir / FOLDER) if moved else ():
            checkpoint = read_checkpoint(path)
            before = parse_saved_settings(checkpoint.config, str(path))
            if (now := replaced(before, moved)) != before:
                write_checkpoint(path, replace(checkpoint, config=dump_yaml(now)), replace=True)
        before = _saved_settings(run_dir)
        if (now := replaced(before, moved)) != before:
            run.add_provenance({**provenance(), "data": {path: data[path] for path in moved.values()}})
            atomic_write_text(run_dir / CONFIG, dump_yaml(now))


def _saved_settings(run_dir: Path) -> dict[str, Any]:
    path = run_dir / CONFIG
    return parse_saved_settings(path.read_text("utf-8"), str(path))


def _changed_settings(config: Config, run_dir: Path, moved: Mapping[str, str]) -> dict[str, Any]:
    """Return the settings that differ from the run's; raise `ConfigurationError` if one may not change."""
    source = replaced(_saved_settings(run_dir), moved)
    saved = stored_config(source, {"training.check_memory": False})
    before = comparable_settings(saved, LOCATION_SETTINGS)
    now = comparable_settings(config, LOCATION_SETTINGS)
    for setting in legacy.SWITCHED_OFF_ON_RESUME:
        section, _, name = setting.partition(".")
        if config.value_at(setting) is None and before[section].get(name) is False:
            del before[section][name]
    changes = {}
    for setting in CHANGEABLE_ON_RESUME:
        section, _, name = setting.partition(".")
        if before[section].pop(name, None) != (value := now[section].pop(name, None)):
            changes[setting] = value
    if config.value_at(legacy.FORMERLY_TRUE):  # `comparable_settings` does not tell it from the default
        changes[legacy.FORMERLY_TRUE] = True
    check_same_settings(run_dir, before, now)
    return changes
