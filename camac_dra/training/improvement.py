"""The test of whether a run was still improving when it reached its limit."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from camac_dra.models.acting import JointPolicy
from camac_dra.training.evaluation.comparison import held_out_measures
from camac_dra.training.evaluation.third_party.competition import comparable_score
from camac_dra.training.metrics import TrainingHistory
from camac_dra.training.starting_weights import with_starting_weights
from camac_dra.utils.schema import Config

MIN_LATE_SHARE = 0.1  # steady learning at a linearly decaying rate would have 0.25
MIN_STANDARD_ERRORS = 2.0


def late_share(config: Config, history: TrainingHistory, halfway: JointPolicy) -> float | None:
    """Return the share of a run's gain in validation that came after ``halfway``; None if it has converged.

    The training returns must show a rise too, which rules out chance. Only then are the ``halfway`` and the
    starting agents validated, so short runs need no validations of their own.
    """
    if not _is_rising(history.episode_rewards):
        return None
    first, last = history.evaluations[0], history.evaluations[-1]

    def score(policy: JointPolicy | None) -> float:
        assert policy is not None
        policy.action_mode = last["action_mode"]
        return comparable_score(held_out_measures(config, policy))

    final = comparable_score(last)
    late_gain = final - score(halfway)
    if late_gain <= 0.0:
        return None
    start = comparable_score(first) if first["iteration"] == 0 else score(with_starting_weights(halfway))
    share = late_gain / max(final - start, late_gain)
    return share if share >= MIN_LATE_SHARE else None


def _is_rising(returns: Sequence[float]) -> bool:
    """Return whether the last third of the episodes' ``returns`` is clearly above the middle third."""
    _, middle, last = np.array_split(np.asarray(returns), 3)
    if len(last) < 2:
        return False
    standard_error = np.sqrt(middle.var(ddof=1) / len(middle) + last.var(ddof=1) / len(last))
    return bool(last.mean() - middle.mean() > MIN_STANDARD_ERRORS * standard_error)
