"""The test of whether a run was still improving when it reached its limit."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from camac_dra.models.acting import JointPolicy
from camac_dra.training.evaluation.comparison import held_out_measures
from camac_dra.training.evaluation.third_party.competition import comparable_score
from camac_dra.training.starting_weights import with_starting_weights
from camac_dra.utils.schema import Config
from camac_dra.utils.schema.algorithms import bidding_spec
from camac_dra.utils.schema.model import MOST_LIKELY, SAMPLED

# Shares of the gain over untrained agents. Steady learning at a linearly decaying rate gains 0.25 late.
MIN_LATE_SHARE = 0.1
MIN_CHANGE = 0.05


def late_share(
    config: Config, halfway: JointPolicy, final: JointPolicy, validation: Mapping[str, Any]
) -> float | None:
    """Return the share of the gain over untrained agents that came after ``halfway``; None if it is small.

    Gains are those of sampled actions where possible, because the most likely ones improve in jumps. The
    score in the action mode of the ``final`` agents' ``validation`` must have changed too, or sampling may
    only have grown more certain. The test plays the validation episodes up to four times.
    """
    if bidding_spec(config.model.bidding).pretrained:  # there are no untrained agents
        return None

    def score(policy: JointPolicy | None, mode: str) -> float:
        assert policy is not None
        policy.action_mode = mode
        return comparable_score(held_out_measures(config, policy))

    before, after = score(halfway, validation["action_mode"]), comparable_score(validation)
    if not (change := abs(after - before)):
        return None
    mode = SAMPLED if SAMPLED in final.action_modes else MOST_LIKELY
    if mode != validation["action_mode"]:
        before, after = score(halfway, mode), score(final, mode)
    gain = after - score(with_starting_weights(halfway), mode)
    if gain <= 0.0 or change < MIN_CHANGE * gain:
        return None
    share = (after - before) / gain
    return share if MIN_LATE_SHARE <= share <= 1.0 else None  # a rise after a fall may be chance
