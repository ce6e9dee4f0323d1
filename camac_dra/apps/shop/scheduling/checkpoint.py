"""Loads the agents of a checkpoint. This is the only module of the package that needs torch."""

from inspect import getattr_static

import numpy as np
import torch

from camac_dra.apps.shop.scheduling.passes import Agents
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.dynamics_api import dynamics_class
from camac_dra.models.acting import JointPolicy
from camac_dra.models.boards import board_model_of
from camac_dra.models.checkpoints import find_checkpoint
from camac_dra.models.deciding import decide_together
from camac_dra.models.distributions import ScoreHead
from camac_dra.models.policy_loading import load_policy
from camac_dra.utils.errors import CapabilityError, CheckpointError
from camac_dra.utils.files import StrPath

# These decide what the agents observe, and how the shop runs.
_REFUSED = (
    "features",
    "num_features",
    "offer",
    "list_bids",
    "tie_order",
    "award_machines",
    "draw",
    "settle",
    "settle_in_place",
    "is_finished",
    "schedules",
)
# The user's table, and the built-in rules and objective, replace these.
_REPLACED = ("begin", "_open", "heuristics", "score_metric")


def load_agents(checkpoint: StrPath, *, trust: bool = False) -> Agents:
    """Load a shop's agents from a run, a checkpoint or ``builtin:NAME``; see `load_policy`.

    Raises:
        CheckpointError: the checkpoint is unreadable or untrusted, or its agents do not bid for machines.
        CapabilityError: see `_check_subclass`.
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
    caveats = (*policy.caveats, *_check_subclass(problem))
    return Agents(scores, is_plain, caveats, problem.dynamics.options, policy.has_boards)


def _check_subclass(problem: EnvironmentConfig) -> list[str]:
    """Return warnings about the overrides of a shop's class that do not apply to a user's table.

    A plan is made without an instance of that class.

    Raises:
        CapabilityError: the class changes the observations or the course of the shop.
    """
    scenario = dynamics_class(problem)
    base = dynamics_class(problem.with_value("dynamics.kind", problem.dynamics.built_in_kind))

    def overridden(names: tuple[str, ...]) -> str:
        changed = (name for name in names if getattr_static(scenario, name) != getattr_static(base, name))
        return ", ".join(changed)

    if names := overridden(_REFUSED):
        raise CapabilityError(
            f"--checkpoint: {scenario.__name__} overrides {names}, but this command runs the built-in "
            f"{base.__name__}. To play your class, use evaluate --data ORDERS --schedule FILE.csv"
        )
    if names := overridden(_REPLACED):
        return [
            f"{scenario.__name__} overrides {names}, which has no effect here: the orders are taken as they "
            "are, with the built-in rules and objective."
        ]
    return []
