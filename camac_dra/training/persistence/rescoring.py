"""Brings the scores of a resumed run's checkpoints to the scale of its new ones."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from camac_dra.models.checkpoints import MANIFEST, METRICS, checkpoints_in, read_manifest, read_part
from camac_dra.utils.errors import CheckpointError
from camac_dra.utils.file_handler import atomic_write_bytes, json_bytes


def rescore_checkpoints(folder: Path, rescored: Callable[[dict[str, Any]], dict[str, Any]]) -> None:
    """Give each evaluated checkpoint in ``folder`` the score of its ``rescored`` validation.

    Raises:
        OutputError: a manifest cannot be written.
    """
    for path in checkpoints_in(folder):
        with suppress(CheckpointError):  # a damaged checkpoint cannot be loaded either
            if (manifest := read_manifest(path)).score is not None:
                evaluation = rescored(json.loads(read_part(manifest, METRICS))["evaluations"][-1])
                record = json.loads((path / MANIFEST).read_bytes())
                atomic_write_bytes(path / MANIFEST, json_bytes({**record, "score": evaluation["score"]}))
