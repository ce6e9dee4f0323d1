"""Brings the scores of a resumed run's checkpoints to the scale of its new ones."""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from camac_dra.config.config_loader import as_yaml
from camac_dra.config.data_files import input_digests
from camac_dra.config.schema import Config
from camac_dra.models.checkpoints import (
    MANIFEST,
    METRICS,
    checkpoints_in,
    read_checkpoint,
    read_manifest,
    read_part,
    write_checkpoint,
)
from camac_dra.models.policy_loading import joint_policy
from camac_dra.training.evaluation.comparison import validate
from camac_dra.training.evaluation.third_party.competition import Champion
from camac_dra.utils.errors import CheckpointError
from camac_dra.utils.files import atomic_write_bytes, json_bytes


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


def validate_again(folder: Path, config: Config) -> list[dict[str, Any]]:
    """Move the checkpoints in ``folder`` to the changed problem of ``config``, and return their validations.

    Their old scores and replay buffers are dropped. The latest comes last, so an interruption loses nothing.
    """
    evaluations: list[dict[str, Any]] = []
    champion = None
    inputs = {"data": input_digests(config)}
    for path in checkpoints_in(folder):
        saved = read_checkpoint(path)
        if saved.score is not None:
            policy = joint_policy(config, saved.team, saved.weights)
            evaluation = saved.metrics["evaluations"][-1] | validate(config, policy, champion)
            evaluations.append(evaluation)
            policy.action_mode = evaluation["action_mode"]
            saved = replace(saved, score=evaluation["score"], action_mode=policy.action_mode)
            if all(saved.score >= other["score"] for other in evaluations):
                champion = Champion(policy, evaluation.get("lead", 0.0))
        state, metrics = saved.without_replay().state | inputs, saved.metrics | {"evaluations": evaluations}
        write_checkpoint(
            path, replace(saved, config=as_yaml(config), state=state, metrics=metrics), replace=True
        )
    return evaluations
