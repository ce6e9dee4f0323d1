"""The training status of a checkpoint, with caveats for an unfinished run or starting weights."""

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from camac_dra.config.command_line import module_command
from camac_dra.config.schema.algorithms import bidding_spec
from camac_dra.models.acting import JointPolicy
from camac_dra.models.checkpoints import (
    CONFIG,
    FOLDER,
    METRICS,
    best_checkpoint_in,
    find_checkpoint,
    parse_saved_settings,
    read_config_text,
    read_manifest,
)
from camac_dra.utils.advice import for_caller
from camac_dra.utils.files import StrPath
from camac_dra.utils.logger import warn_once

PROVENANCE = "provenance.json"  # in a run's folder
STARTING_WEIGHTS = "starting_weights"  # replaces the name ``trained``
_FINISHED = ("complete", "stopped early", "out of time")
_ENDINGS = {"interrupted": "it was interrupted", "diverged": "it diverged", "failed": "it failed"}

open_runs: set[Path] = set()
"""The resolved folders of the runs that this process has open. Their training loads their checkpoints."""


@dataclass(frozen=True)
class TrainingStatus:
    """The name of a policy in results, and the caveats about its training."""

    name: str
    caveats: Sequence[str] = ()

    @classmethod
    def of(cls, policy: JointPolicy) -> TrainingStatus:
        """Return the status of a loaded policy, for another policy with the same weights."""
        return cls(policy.name, policy.caveats)

    def apply(self, policy: JointPolicy) -> JointPolicy:
        """Return ``policy`` with this name and these caveats, and warn of them."""
        policy.name, policy.caveats = self.name, [for_caller(caveat) for caveat in self.caveats]
        for caveat in policy.caveats:
            warn_once(caveat)
        return policy


def find_run_directory(path: StrPath) -> Path | None:
    """Return the run directory that ``path`` is, or is a checkpoint of; None if it is neither."""
    candidate = Path(path)
    store = Path(path).resolve().parent
    folders = [candidate, store.parent] if store.name == FOLDER else [candidate]
    return next(
        (folder for folder in folders if (folder / CONFIG).is_file() and (folder / FOLDER).is_dir()), None
    )


def training_status(checkpoint: Path) -> TrainingStatus:
    """Return the name and the caveats of the agents in a checkpoint folder.

    Raises:
        CheckpointError: the checkpoint is missing or damaged.
    """
    manifest = read_manifest(checkpoint)
    run = find_run_directory(checkpoint)
    metrics = {} if run is None else _read_record(run / METRICS)
    caveats = [] if run is None else _unfinished_caveats(run, str(metrics.get("status")), manifest.iteration)
    # Only a run's own checkpoints have curves. A script may save any weights as iteration 0.
    if manifest.iteration > 0 or "curves" not in _read_record(checkpoint / METRICS):
        return TrainingStatus(JointPolicy.name, caveats)
    training = parse_saved_settings(read_config_text(manifest), str(checkpoint)).get("training")
    source = training.get("initial_checkpoint") if isinstance(training, dict) else None
    if source is None:
        untrained = f"{checkpoint} holds the starting weights: these agents have not been trained."
        return TrainingStatus(STARTING_WEIGHTS, [untrained, *caveats])
    unchanged = f"{checkpoint} holds the agents of {source}, unchanged by this run."
    best = best_checkpoint_in(checkpoint.parent)
    if metrics.get("iterations") and best is not None and best.iteration == 0:
        unchanged += " No later iteration has scored better in validation."
    return TrainingStatus(JointPolicy.name, [unchanged, *caveats])


def describe_unfit(policy: JointPolicy, checkpoint: StrPath) -> str | None:
    """Return why the policy of ``checkpoint`` is unfit for a real system, with a remedy; or else None."""
    is_pretrained = policy.config is not None and bidding_spec(policy.config.model.bidding).pretrained
    if policy.name == STARTING_WEIGHTS and not is_pretrained:
        return "its agents are untrained. Choose a later checkpoint"
    folder = find_checkpoint(checkpoint, prefer_best=True)
    run = find_run_directory(folder)
    has_diverged = run is not None and _read_record(run / METRICS).get("status") == "diverged"
    if has_diverged and read_manifest(folder).score is None:
        return "it was never validated, and its run diverged later. Choose a validated checkpoint"
    return None


def _unfinished_caveats(run: Path, status: str, iteration: int) -> list[str]:
    """Return the caveat about a run with this ``status`` in its metrics, if it needs one."""
    is_training_here = status not in _ENDINGS and run in open_runs
    if status in _FINISHED or is_training_here:
        return []
    ending = _ENDINGS.get(status, "it is still training, or was killed")
    if re.search(r"--storage[ =]\S*://", str(_read_record(run / PROVENANCE))):  # ``run`` is a local copy
        advice = "repeat its training command, with the same --storage"
    else:
        advice = f"run: {module_command('camac_dra.run', 'resume', run)}"
    if status == "diverged":
        advice = f"add a lower --model.learning_rate and {advice}"
    return [
        f"The run {run.name} is unfinished: {ending}. These agents are from iteration {iteration}. "
        f"To resume it, {advice}"
    ]


def _read_record(file: Path) -> dict[str, Any]:
    """Return the object in a JSON file, or an empty one if the file is missing or damaged."""
    try:
        return {**json.loads(file.read_bytes())}
    except OSError, ValueError, TypeError, RecursionError:
        return {}
