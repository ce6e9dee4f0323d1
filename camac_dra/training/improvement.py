"""The test of whether a run was still improving when it reached its limit."""

from collections.abc import Mapping
from typing import Any

from camac_dra.models.acting import JointPolicy
from camac_dra.training.evaluation.comparison import held_out_measures
from camac_dra.training.evaluation.third_party.competition import comparable_score
from camac_dra.training.starting_weights import with_starting_weights
from camac_dra.utils.schema import Config
from camac_dra.utils.schema.algorithms import bidding_spec
from camac_dra.utils.schema.model import MOST_LIKELY, SAMPLED

# Shares of the gain over untrained agents. Steady learning at a linearly decaying rate has 0.25 of both.
MIN_CHANGE = 0.1
MIN_RISE = 0.05


def is_still_improving(
    config: Config, halfway: JointPolicy, final: JointPolicy, validation: Mapping[str, Any]
) -> bool:
    """Return whether the score changed much after ``halfway``, and for the better.

    The action mode of the ``final`` agents' ``validation`` gives the size of the change. Sampled actions give
    its direction where possible, because the most likely ones improve in jumps. The test plays the validation
    episodes up to four times.
    """
    if bidding_spec(config.model.bidding).pretrained:  # there are no untrained agents
        return False

    def score(policy: JointPolicy | None, mode: str) -> float:
        assert policy is not None
        policy.action_mode = mode
        return comparable_score(held_out_measures(config, policy))

    before, after = score(halfway, validation["action_mode"]), comparable_score(validation)
    mode = SAMPLED if SAMPLED in final.action_modes else MOST_LIKELY
    untrained = score(with_starting_weights(halfway), mode)
    if abs(after - before) <= MIN_CHANGE * (after - untrained):
        return False
    if mode != validation["action_mode"]:
        before, after = score(halfway, mode), score(final, mode)
    has_risen = after - before > MIN_RISE * (after - untrained)
    return has_risen and before >= untrained  # a rise after a fall may be chance
