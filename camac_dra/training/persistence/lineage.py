"""The trainings behind a run's ``training.initial_checkpoint``, whose data are the run's training data too.

Each checkpoint of a run holds their records, so these outlast the source and pass along a chain of runs.
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from pydantic import TypeAdapter

from camac_dra.config.schema import Config
from camac_dra.models.checkpoints import (
    METRICS,
    STATE,
    Manifest,
    find_checkpoint,
    parse_saved_settings,
    read_config_text,
    read_manifest,
    read_part,
)
from camac_dra.models.files import load_tensors, reporting_corruption
from camac_dra.models.policy_loading import saved_config
from camac_dra.training.persistence.run_directory import find_run_directory, recorded_data
from camac_dra.utils.errors import CamacError, CheckpointError
from camac_dra.utils.imports import CODE_SETTINGS

_KEY = "earlier_trainings"  # in a checkpoint's metrics


@dataclass(frozen=True)
class EarlierTraining:
    """The record of a training that a run's initial agents have been through. The default is an unknown one.

    Attributes:
        settings: the text of its configuration.
        episodes: the number of episodes that it had played; None if only its settings tell.
        data: the SHA-256 digests of its files, by path.
    """

    settings: str | None = None
    episodes: int | None = None
    data: dict[str, str] = field(default_factory=dict)

    def config(self) -> Config | None:
        """Return its configuration, none of whose code is trusted; None if it is unknown or unreadable."""
        if self.settings is not None:
            with suppress(CamacError):
                return saved_config(self.settings, _KEY, unused=CODE_SETTINGS)
        return None


def earlier_trainings(config: Config, run: str | None = None) -> list[EarlierTraining]:
    """Return the trainings behind the initial agents of ``config``, the latest first.

    They come from a checkpoint of the ``run`` if it has their records, and otherwise from the source.
    """
    if (source := config.training.initial_checkpoint) is None:
        return []
    if run is not None:
        with suppress(CheckpointError):
            manifest = read_manifest(find_checkpoint(run, prefer_best=True))
            if records := _read_records(manifest, _read_metrics(manifest)):
                return records
    return _follow(source, frozenset())


def as_stored(trainings: Sequence[EarlierTraining]) -> dict[str, Any]:
    """Return the entry of a checkpoint's metrics that records ``trainings``; none if there are none."""
    return {_KEY: [asdict(training) for training in trainings]} if trainings else {}


def _follow(source: str, visited: frozenset[Path]) -> list[EarlierTraining]:
    """Return the training of the checkpoint ``source``, and those before it."""
    try:
        manifest = read_manifest(find_checkpoint(source, prefer_best=True))
        if manifest.path.resolve() in visited:  # a run has been moved to the place of its source
            return [EarlierTraining()]
        metrics = _read_metrics(manifest)
        own = EarlierTraining(read_config_text(manifest), _episodes(manifest, metrics), _digests(manifest))
        earlier = _read_records(manifest, metrics)
        if not earlier and (before := _source_of(manifest)) is not None:
            earlier = _follow(before, visited | {manifest.path.resolve()})
    except CheckpointError:
        return [EarlierTraining()]
    return earlier if own.episodes == 0 and earlier else [own, *earlier]


def _read_metrics(manifest: Manifest) -> dict[str, Any]:
    with reporting_corruption(manifest.path):
        return {**json.loads(read_part(manifest, METRICS))}


def _read_records(manifest: Manifest, metrics: Mapping[str, Any]) -> list[EarlierTraining]:
    with reporting_corruption(manifest.path):
        return TypeAdapter(list[EarlierTraining]).validate_python(metrics.get(_KEY, []))


def _source_of(manifest: Manifest) -> str | None:
    with reporting_corruption(manifest.path):
        settings = parse_saved_settings(read_config_text(manifest), str(manifest.path))
        source = settings.get("training", {}).get("initial_checkpoint")
    return None if source is None else str(source)


def _episodes(manifest: Manifest, metrics: Mapping[str, Any]) -> int | None:
    """Return the number of episodes behind a checkpoint's weights, if a validation has recorded it."""
    with reporting_corruption(manifest.path):
        latest = (metrics.get("evaluations") or [{}])[-1]
        return int(latest["episodes"]) if latest.get("iteration") == manifest.iteration else None


def _digests(manifest: Manifest) -> dict[str, str]:
    """Return the digests of a checkpoint's files. Older checkpoints have none, but their runs may."""
    run = find_run_directory(manifest.path)
    with reporting_corruption(manifest.path):
        state = load_tensors(read_part(manifest, STATE), f"{manifest.path}/{STATE}")
        return {**({} if run is None else recorded_data(run)), **state.get("data", {})}
