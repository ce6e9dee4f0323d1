"""Checkpoints: folders of state files, with a manifest that describes them and verifies their integrity.

::

    iteration_000120/
      model_weights.pt      weights by policy
      optimizer_state.pt    optimiser states
      training_state.pt     other state for exact resume: environments, generators, normalisers, counters
      config.yaml           configuration
      metrics.json          metrics so far
      manifest.json         format version, SHA-256 of every file, action mode, agents and their spaces

A checkpoint is validated, written to a temporary folder, synced to disk and renamed, so any folder with a
checkpoint's name is complete and holds finite weights. Loading never unpickles arbitrary objects.
"""

import hashlib
import json
import logging
import math
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path
from typing import Any

import numpy as np
import torch
from gymnasium import spaces

from camac_dra.config.config_file import MAX_CONFIG_BYTES, parse_yaml
from camac_dra.config.schema import EnvironmentConfig
from camac_dra.config.schema.base import BUILTIN
from camac_dra.config.schema.model import ACTION_MODES, MOST_LIKELY
from camac_dra.config.schema.scenarios import pin_traits
from camac_dra.config.validation import shown
from camac_dra.migrations import checkpoints as legacy
from camac_dra.migrations.settings import pin_reading_version
from camac_dra.migrations.stored_state import complete_manifest, paused_absent_agents
from camac_dra.models.files import dump_tensors, load_tensors, reporting_corruption, to_plain
from camac_dra.models.team import PolicyMapping
from camac_dra.models.version_1 import migrate_parts
from camac_dra.utils.errors import (
    CheckpointError,
    ConfigurationError,
    OutputError,
    TrainingDivergedError,
    check_one_of,
)
from camac_dra.utils.files import StrPath, atomic_directory, json_bytes, read_file
from camac_dra.utils.machine import made_by, memory_bytes

_log = logging.getLogger(__name__)
FORMAT = "camac-dra checkpoint"
VERSION = 4
SUPPORTED_VERSIONS = (legacy.VERSION, 3, VERSION)
WEIGHTS = "model_weights.pt"
OPTIMIZER = "optimizer_state.pt"
STATE = "training_state.pt"
CONFIG = "config.yaml"
METRICS = "metrics.json"
MANIFEST = "manifest.json"
FILES = (WEIGHTS, OPTIMIZER, STATE, CONFIG, METRICS)
MAX_MANIFEST_BYTES = 64 * 2**20  # bytes
FOLDER = "checkpoints"  # in a run's folder
NAME = "iteration_"  # prefix of a checkpoint folder's name, followed by the iteration
SHIPPED_AGENTS = Path(__file__).with_name("pretrained")  # a checkpoint for each ``builtin:NAME``


@dataclass(frozen=True)
class Checkpoint:
    """The contents of a checkpoint.

    ``score`` is the mean objective that these exact weights achieved on the held-out episodes, or None if the
    weights were not evaluated. ``action_mode`` is the way of selecting actions (sampling, or taking the most
    likely action) that performed better in the latest evaluation.
    """

    weights: dict[str, dict[str, torch.Tensor]]  # by policy and name
    optimizers: dict[str, Any]
    state: dict[str, Any]
    config: str
    metrics: dict[str, Any]
    team: PolicyMapping
    iteration: int
    env_steps: int
    score: float | None = None
    lost: str | None = None  # describes the state that was reset when migrating from an earlier version
    action_mode: str = MOST_LIKELY
    custom_environment: str | None = None  # describes code that the configuration cannot rebuild

    def without_replay(self) -> Checkpoint:
        """Return a run's checkpoint without its replay buffers."""
        return replace(self, state=self.state | {"algorithm": self.state["algorithm"] | {"memory": None}})


@dataclass(frozen=True)
class Manifest:
    """The metadata of a checkpoint."""

    path: Path
    iteration: int
    env_steps: int
    score: float | None
    team: PolicyMapping  # version 1 lacks the policies; `read_checkpoint` fills them in
    hashes: dict[str, str]  # SHA-256 by file
    version: int = VERSION
    action_mode: str = MOST_LIKELY
    records_pausing: bool = True  # whether it has ``team.pauses_absent_agents``; else see `read_checkpoint`
    custom_environment: str | None = None


def write_checkpoint(path: StrPath, checkpoint: Checkpoint, *, replace: bool = False) -> None:
    """Atomically write a checkpoint to the folder ``path``.

    If the folder exists, it is replaced only if ``replace`` is set and it holds only checkpoint files. Any
    other existing folder causes an error.

    Raises:
        OutputError: the path is not writable, the disk is full, or other files would be overwritten.
        CheckpointError: the state holds values other than numbers, strings, arrays and containers.
        TrainingDivergedError: a weight, an optimiser's state or the score is not finite.
    """
    _check_finite({"weights": checkpoint.weights, "optimizers": checkpoint.optimizers})
    if checkpoint.score is not None and not math.isfinite(checkpoint.score):
        raise TrainingDivergedError(f"the validation score must be finite, got {checkpoint.score}")
    contents = {
        WEIGHTS: dump_tensors(checkpoint.weights, "weights"),
        OPTIMIZER: dump_tensors(checkpoint.optimizers, "optimizers"),
        STATE: dump_tensors(checkpoint.state, "state"),
        CONFIG: checkpoint.config.encode(),
        METRICS: json_bytes(checkpoint.metrics),
    }
    manifest = {
        "format": FORMAT,
        "version": VERSION,
        "made_by": made_by(),
        "iteration": checkpoint.iteration,
        "env_steps": checkpoint.env_steps,
        "score": checkpoint.score,
        "action_mode": checkpoint.action_mode,
        "custom_environment": checkpoint.custom_environment,
        "team": checkpoint.team.to_description(),
        "files": {name: hashlib.sha256(data).hexdigest() for name, data in contents.items()},
    }
    unrelated = [entry.name for entry in Path(path).glob("*") if entry.name not in (*FILES, MANIFEST)]
    if replace and unrelated:
        raise OutputError(
            f"{path}: refusing to replace a folder that contains non-checkpoint files: "
            f"{', '.join(sorted(unrelated)[:3])}"
        )
    with atomic_directory(path, replace=replace) as staging:
        for name, data in {**contents, MANIFEST: json_bytes(manifest)}.items():
            (staging / name).write_bytes(data)
    _log.debug("Wrote the checkpoint %s of iteration %d", path, checkpoint.iteration)


def _check_finite(state: Any, path: str = "") -> None:
    """Raise `TrainingDivergedError` if a tensor or array in nested containers is not finite."""
    if isinstance(state, Mapping | list | tuple):
        for name, part in state.items() if isinstance(state, Mapping) else enumerate(state):
            _check_finite(part, f"{path}/{name}" if path else str(name))
    elif isinstance(state, torch.Tensor | np.ndarray) and not to_plain(state).isfinite().all():
        raise TrainingDivergedError(f"cannot save the checkpoint: {path} must be finite, got NaN or infinity")


def read_manifest(path: StrPath) -> Manifest:
    """Read the manifest of the checkpoint in the folder ``path``, without checking the other files.

    Raises:
        CheckpointError: the manifest is missing, unrecognised or corrupt, or its version is unsupported.
    """
    folder = Path(path)
    try:
        record = json.loads(_read(folder / MANIFEST, MAX_MANIFEST_BYTES))
        if record["format"] != FORMAT or record["version"] not in SUPPORTED_VERSIONS:
            hint = f"; {legacy.VERSION_2}" if record["version"] == 2 else ""
            raise CheckpointError(
                f"{path}: unsupported checkpoint format or version. Expected format {FORMAT!r}, version "
                f"{legacy.VERSION}, 3 or {VERSION}. Found format {record['format']!r}, version "
                f"{record['version']!r} (written by {record.get('made_by')}; you are running "
                f"{made_by()}){hint}"
            )
        if record["version"] == legacy.VERSION:
            record = legacy.convert_manifest(record)
        record = complete_manifest(record)
        return Manifest(
            path=folder,
            iteration=int(record["iteration"]),
            env_steps=int(record["env_steps"]),
            score=None if record["score"] is None else float(record["score"]),
            team=PolicyMapping.from_description(record["team"]),
            hashes=dict(record["files"]),
            version=record["version"],
            action_mode=check_one_of("action_mode", record["action_mode"], ACTION_MODES, ConfigurationError),
            records_pausing="pauses_absent_agents" in record["team"],
            custom_environment=record["custom_environment"],
        )
    except (LookupError, TypeError, ValueError, AttributeError, RecursionError) as error:
        raise CheckpointError(
            f"{path}: invalid checkpoint. Its {MANIFEST} was written by another program or is corrupt "
            f"({MANIFEST} is foreign or damaged). Reading the file raised {error!r}"
        ) from None


def read_part(manifest: Manifest, name: str) -> bytes:
    """Return the contents of a checkpoint file after verifying its hash.

    Raises:
        CheckpointError: the file is missing, truncated, modified or unreadable.
    """
    data = _read(manifest.path / name, memory_bytes() or sys.maxsize - 1)
    if hashlib.sha256(data).hexdigest() != manifest.hashes.get(name):
        raise CheckpointError(
            f"{manifest.path / name}: is damaged: its SHA-256 is not that of the manifest entry for this "
            "file. Delete this checkpoint's folder, so that another checkpoint of the run is loaded instead"
        )
    return data


def _read(path: Path, max_bytes: int) -> bytes:
    try:
        return read_file(path, max_bytes)
    except FileNotFoundError, NotADirectoryError:
        raise CheckpointError(
            f"{path.parent}: is not a complete checkpoint: {path.name} is missing"
        ) from None
    except OSError as error:
        raise CheckpointError(f"{path}: cannot be read: {error.strerror}") from None


def read_checkpoint(
    path: StrPath, *, to_act: bool = False, problem: EnvironmentConfig | None = None
) -> Checkpoint:
    """Read the checkpoint in the folder ``path``, verifying the hash of every file read.

    A version 1 checkpoint is migrated to the current format in memory; its files are not modified.

    Args:
        path: the checkpoint folder.
        to_act: read only the weights and configuration, which is enough for inference.
        problem: the environment that the policies will act in. Defaults to the training environment.

    Raises:
        CheckpointError: the checkpoint is unrecognised, truncated, modified or incomplete, has an unsupported
            version, or is a version 1 checkpoint that cannot be migrated exactly.
    """
    manifest = read_manifest(path)
    _log.debug("Reading the checkpoint %s of iteration %d", path, manifest.iteration)
    state: dict[str, Any] = {name: {} for name in (OPTIMIZER, STATE, METRICS)}
    if not to_act:
        for name in (OPTIMIZER, STATE):
            state[name] = load_tensors(read_part(manifest, name), f"{path}/{name}")
        with reporting_corruption(path):
            state[METRICS] = json.loads(read_part(manifest, METRICS))
    for name, value in state.items():
        if not isinstance(value, dict):
            raise CheckpointError(f"{path}: {name} must contain a mapping, got {shown(value)}")
    checkpoint = Checkpoint(
        weights=read_weights(manifest),
        optimizers=state[OPTIMIZER],
        state=state[STATE],
        config=read_config_text(manifest),
        metrics=state[METRICS],
        team=manifest.team,
        iteration=manifest.iteration,
        env_steps=manifest.env_steps,
        score=manifest.score,
        action_mode=manifest.action_mode,
        custom_environment=manifest.custom_environment,
    )
    if manifest.records_pausing:
        return checkpoint
    settings = parse_saved_settings(checkpoint.config, str(path))
    if manifest.version == legacy.VERSION:
        checkpoint = replace(checkpoint, **migrate_parts(vars(checkpoint), settings, str(path), problem))
    pauses = paused_absent_agents(manifest.hashes.get(METRICS), settings)
    return replace(checkpoint, team=replace(checkpoint.team, pauses_absent_agents=pauses))


def read_config_text(manifest: Manifest) -> str:
    """Return the text of a checkpoint's configuration, or raise ``CheckpointError``."""
    with reporting_corruption(manifest.path):
        return read_part(manifest, CONFIG).decode()


def read_weights(manifest: Manifest) -> dict[str, dict[str, torch.Tensor]]:
    """Return a checkpoint's weights as a nested mapping: policy name, then weight name, to tensor.

    Raises:
        CheckpointError: `read_part` fails, or the weights are malformed or not finite.
    """
    name = manifest.path / WEIGHTS
    weights = load_tensors(read_part(manifest, WEIGHTS), str(name))
    if not isinstance(weights, dict) or not all(isinstance(part, dict) for part in weights.values()):
        raise CheckpointError(f"{name}: must map policy names to weights, got {shown(weights)}")
    for policy, part in weights.items():
        for parameter, tensor in part.items():
            if not isinstance(tensor, torch.Tensor) or not tensor.isfinite().all():
                raise CheckpointError(
                    f"{name}: {parameter} of policy {policy} must be finite, got NaN or infinity. Either "
                    "training diverged or the file is damaged"
                )
    return weights


@lru_cache(maxsize=2)
def _parse_settings(text: str, name: str) -> Any:
    """Cache the parsed text, which loading a checkpoint reads repeatedly. Callers must copy the result."""
    return parse_yaml(text, name)


def parse_saved_settings(text: str, name: str) -> dict[str, Any]:
    """Parse a checkpoint's configuration text, or raise ``CheckpointError``.

    Validate the result with `stored_config`, since `build_config` imports code that it names.
    """
    if len(text) > MAX_CONFIG_BYTES:
        raise CheckpointError(f"{name}: {CONFIG} must be at most {MAX_CONFIG_BYTES} bytes, got {len(text)}")
    data = deepcopy(_parse_settings(text, name))
    if not isinstance(data, dict):
        raise CheckpointError(
            f"{name}: {CONFIG} must contain a mapping of sections, with top-level keys such as "
            "'environment' and 'model'"
        )
    pin_traits(data)
    pin_reading_version(data, 1)
    return data


# One policy


@dataclass(frozen=True)
class TrainedPolicy:
    """A single policy from a checkpoint, ready to be loaded into a model."""

    path: Path  # the weights file
    weights: dict[str, torch.Tensor]
    settings: dict[str, Any]  # the training configuration
    observation_size: int
    action_space: spaces.Space[Any]

    @property
    def scales_observations(self) -> bool:
        """Whether the policy normalises its observations."""
        return "observation_scaler.mean" in self.weights

    def check_compatible(
        self, model: str, types: Sequence[str], sizes: Mapping[str, tuple[Any, Any]]
    ) -> None:
        """Raise `CheckpointError` if this policy's weights cannot be loaded into a given model.

        Args:
            model: the model's name, for error messages.
            types: the values of the setting ``model.type`` whose weights the model can load.
            sizes: the architecture settings that must match, such as layer widths. Each setting's name maps
                to the pair (the model's value, the policy's value).
        """
        if (kind := self.settings["model"]["type"]) not in types:
            raise CheckpointError(
                f"{self.path}: the checkpoint was trained with model.type {kind!r}, but {model} can only "
                f"load weights of model.type {' or '.join(types)}. Load it with load_policy instead"
            )
        if mismatches := [
            f"{name}={saved!r}" for name, (expected, saved) in sizes.items() if expected != saved
        ]:
            raise CheckpointError(
                f"{self.path}: the weights do not fit this {model}; they were trained with "
                f"{', '.join(mismatches)}"
            )


def checkpoint_folder_of(path: StrPath) -> Path | None:
    """Return the checkpoint folder if ``path`` is a checkpoint's weights file, otherwise None."""
    file = Path(path)
    return file.parent if file.name == WEIGHTS and (file.parent / MANIFEST).exists() else None


def read_policy(folder: Path, name: str | None = None) -> TrainedPolicy:
    """Read the policy called ``name`` from a checkpoint folder.

    ``name`` may be omitted if the checkpoint has only one policy.

    Raises:
        CheckpointError: `read_checkpoint` fails, no policy has this name, or ``name`` is omitted although
            the checkpoint has several policies.
    """
    checkpoint = read_checkpoint(folder, to_act=True)
    policies = list(checkpoint.weights)
    if name is None and len(policies) > 1:
        raise CheckpointError(
            f"{folder / WEIGHTS}: contains {len(policies)} policies. Select one, for example with "
            f"load(path, policy={policies[0]!r})"
        )
    name = policies[0] if name is None else check_one_of("policy", name, policies, CheckpointError)
    return TrainedPolicy(
        folder / WEIGHTS,
        checkpoint.weights[name],
        parse_saved_settings(checkpoint.config, str(folder)),
        math.prod(checkpoint.team.observation_shape),
        checkpoint.team.action_space,
    )


# Folders of checkpoints


def checkpoints_in(folder: Path) -> list[Path]:
    """Return all checkpoint folders, including corrupt checkpoints, sorted from oldest to newest."""
    paths = [path for path in folder.glob(f"{NAME}*") if path.name.removeprefix(NAME).isdecimal()]
    return sorted(paths, key=lambda path: int(path.name.removeprefix(NAME)))


def best_checkpoint_in(folder: Path) -> Manifest | None:
    """Return the manifest of the highest-scoring checkpoint, or None if no checkpoint was evaluated.

    Ties go to the latest checkpoint. Checkpoints with an unreadable manifest are skipped.
    """
    manifests = []
    for path in checkpoints_in(folder):
        with suppress(CheckpointError):
            manifests.append(read_manifest(path))
    scored = [manifest for manifest in manifests if manifest.score is not None]
    return max(reversed(scored), key=lambda manifest: manifest.score or 0.0, default=None)


def is_builtin(path: StrPath) -> bool:
    """Return whether ``path`` has the form ``builtin:NAME``."""
    return str(path).startswith(BUILTIN)


def checkpoint_name(path: StrPath | None) -> str:
    """Return a checkpoint folder as users write it, which is ``builtin:NAME`` for shipped agents."""
    if path is not None and Path(path).parent == SHIPPED_AGENTS:
        return BUILTIN + Path(path).name
    return str(path)


def _shipped_checkpoint(name: str) -> Path:
    known = {checkpoint_name(file.parent): file.parent for file in SHIPPED_AGENTS.glob(f"*/{MANIFEST}")}
    if name not in known:
        raise CheckpointError(
            f"{name}: no such agents come with the package. Available: {', '.join(sorted(known)) or 'none'}"
        )
    return known[name]


def find_checkpoint(path: StrPath, *, prefer_best: bool) -> Path:
    """Resolve a checkpoint, a run, a run's ``checkpoints`` folder or ``builtin:NAME`` to one checkpoint.

    For a run, the result is the highest-scoring checkpoint if ``prefer_best`` is set and a checkpoint has
    been evaluated. Otherwise the result is the run's latest checkpoint.

    Raises:
        CheckpointError: no checkpoint was found.
    """
    if is_builtin(path):
        return _shipped_checkpoint(str(path))
    root = Path(path)
    if not root.exists():
        raise CheckpointError(f"{path}: no such run or checkpoint")
    if (root / MANIFEST).exists():
        return root
    folder = root / FOLDER if (root / FOLDER).is_dir() else root
    if prefer_best and (best := best_checkpoint_in(folder)) is not None:
        return best.path
    if checkpoints := checkpoints_in(folder):
        return checkpoints[-1]
    if (root / CONFIG).is_file():
        raise CheckpointError(
            f"{path}: the run stopped before its first checkpoint. Start a new run with: "
            f"train --config {root / CONFIG} --training.name NEW_NAME"
        )
    if (root / "rllib_checkpoint.json").is_file():
        raise CheckpointError(
            f"{path}: is an RLlib checkpoint. If you trust it, convert it with "
            "camac_dra.rllib.save_policies(Algorithm.from_checkpoint(PATH), NEW_PATH)"
        )
    raise CheckpointError(
        f"{path}: is neither a checkpoint ({MANIFEST} is missing) nor a run with checkpoints"
    )
