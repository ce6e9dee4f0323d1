"""Loads the agents of a checkpoint. This is the only module of the package that needs torch."""

import numpy as np
import torch

from camac_dra.apps.shop.scheduling.passes import Agents
from camac_dra.apps.shop.scheduling.subclasses import check_subclass
from camac_dra.models.acting import JointPolicy
from camac_dra.models.boards import board_model_of
from camac_dra.models.checkpoints import find_checkpoint
from camac_dra.models.deciding import decide_together
from camac_dra.models.distributions import ScoreHead
from camac_dra.models.policy_loading import load_policy
from camac_dra.utils.errors import CheckpointError
from camac_dra.utils.file_handler import StrPath


def load_agents(checkpoint: StrPath, *, trust: bool = False) -> Agents:
    """Load a shop's agents from a run, a checkpoint or ``builtin:NAME``; see `load_policy`.

    Raises:
        CheckpointError: the checkpoint is unreadable or untrusted, or its agents do not bid for machines.
        CapabilityError: see `check_subclass`.
    """
    return agents_of(load_policy(find_checkpoint(checkpoint, prefer_best=True), trust=trust), checkpoint)


def agents_of(policy: JointPolicy, checkpoint: StrPath) -> Agents:
    """Return the agents of a policy that was loaded from ``checkpoint``; see `load_agents`."""
    actor = policy.actors[0].eval()
    problem = None if policy.config is None else policy.config.environment.held_out()
    if (
        problem is None
        or problem.dynamics.built_in_kind not in ("job_shop", "order_book")
        or problem.observation_type != "field"
        or not isinstance(actor.head, ScoreHead)
    ):
        raise CheckpointError(
            f"{checkpoint}: holds no agents that bid for machines. Pass a run of --config job_shop, "
            "talking_shop, order_book or own_shop that was trained with AuctionPPO on observation_type field"
        )

    @torch.no_grad()
    def scores(features: np.ndarray) -> np.ndarray:
        if (model := board_model_of(actor)) is not None:
            result = decide_together(model.make_decider(actor), features)[..., 0]
        else:
            result = actor(torch.from_numpy(features))[0].numpy()
        if not np.isfinite(result).all():
            raise CheckpointError(f"{checkpoint}: the agents' bids are not finite")
        return result

    is_plain = problem.dynamics.built_in_kind == "job_shop"
    caveats = (*policy.caveats, *check_subclass(problem))
    return Agents(scores, is_plain, caveats, problem.dynamics.options, policy.has_boards)
