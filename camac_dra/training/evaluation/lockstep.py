"""Talking agents in several batches of shops at once.

A call of their network costs much the same for ten shops as for a hundred, so shops of all sizes share one.
"""

from collections.abc import Sequence

import numpy as np
import torch

from camac_dra.config.schema.model import MOST_LIKELY
from camac_dra.environment.observations.board_rows import PackedRows
from camac_dra.environment.scenarios.job_shop.listed_auctions import ListedAuctions
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.boards import BoardDecider, decide_alone
from camac_dra.models.deciding import decide_together
from camac_dra.training.evaluation.without_messages import WithoutMessages

MAX_BATCHES = 8  # bounds the memory


class Lockstep:
    """The episodes that some environments have just begun. Each `can_list_bids` and `observes_routes`."""

    def __init__(self, policy: JointPolicy, decider: BoardDecider, envs: Sequence[VectorEnvironment]) -> None:
        """Let the agents of ``policy`` bid in ``envs``, by their `JointPolicy.board_decider`."""
        self._policy = policy
        self._decider = decider
        self._decide = decide_alone if isinstance(policy, WithoutMessages) else decide_together
        self._running = [ListedAuctions(env) for env in envs]

    def step(self) -> bool:
        """Hold the next auctions of every unfinished batch, and return whether all have ended."""
        parts = [auctions.packed_rows() for auctions in self._running]
        scores = torch.from_numpy(self._decide(self._decider, PackedRows.joined(parts)))
        actions = self._policy.choose(scores, None, None, MOST_LIKELY)
        by_batch = np.split(actions, np.cumsum([len(part.sizes) for part in parts[:-1]]))
        pairs = zip(self._running, by_batch, strict=True)
        self._running = [auctions for auctions, own in pairs if not auctions.step_actions(own)]
        return not self._running
