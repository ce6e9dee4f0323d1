"""Trials of online learning: agents learn during one held-out episode and are compared with baselines.

The agents run as Ray actors.
"""

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from camac_dra.config.schema import Config
from camac_dra.deployment.runtime.deploy import Request
from camac_dra.environment.agreement import Agreement
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.checkpoints import checkpoint_name
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.training.evaluation.comparison import evaluate_against_baselines
from camac_dra.training.evaluation.overview import write_verdicts
from camac_dra.training.evaluation.report import build_comparison_page
from camac_dra.training.evaluation.result import ComparisonResult
from camac_dra.training.evaluation.tasks.baselines import select_heuristics
from camac_dra.training.online_learning import LearningPolicy
from camac_dra.training.persistence.run_directory import REPORT


class RecordedGrants:
    """Replays a deployment's grants, so that they can be evaluated like any other policy."""

    name = LearningPolicy.name
    description = LearningPolicy.description
    agreement: Agreement | None = None
    reads_observations = False

    def __init__(self, grants: Sequence[np.ndarray]) -> None:
        """Store the grants (N, R) of every step of one episode."""
        self._grants = grants

    def begin(self, env: VectorEnvironment) -> None:
        """Do nothing, since this policy has no state to reset."""

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Request exactly the amounts (1, N, R) that the deployment granted at the same step."""
        return self._grants[env.state.time][None]


def compare_trial(
    config: Config, request: Request, grants: Sequence[np.ndarray], command: str
) -> ComparisonResult:
    """Compare agents that learned online for one episode with their frozen checkpoint and with baselines.

    ``grants`` holds the grants (N, R) that the learning agents received in each step of that episode. These
    agents are scored by replaying the grants. A report of the comparison is written to the log folder.
    """
    assert request.checkpoint is not None
    config = config.with_value("training.evaluation_episodes", 1)
    if request.seed is not None:
        config = config.with_value("training.evaluation_seed", request.seed)
    frozen = load_policy_for(request.checkpoint, config.environment.held_out(), trust=request.trust or config)
    run = checkpoint_name(request.checkpoint)
    comparison = evaluate_against_baselines(
        frozen, config, select_heuristics(config), run, learning=RecordedGrants(grants)
    )
    if comparison.verdict is not None and request.log_dir is not None:
        write_verdicts(comparison.verdicts, Path(request.log_dir))
    if config.training.report and request.log_dir is not None:
        log = Path(request.log_dir)
        build_comparison_page(config, frozen, comparison, log.name, again=[command]).write(log / REPORT)
    return comparison
