"""The dispatching rule that decides a simulated shop's auctions if a bid is missing."""

from __future__ import annotations

from camac_dra.deployment.runtime.decision import AGENTS, BASELINE, Decision
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.scenarios.job_shop.scenario import ShopScenario
from camac_dra.environment.vector_environment import VectorEnvironment


def fallback_rule(env: VectorEnvironment) -> Heuristic | None:
    """Return a shop's `ShopScenario.fallback_rule`, ready for use; None in other scenarios."""
    rule = env.dynamics.fallback_rule() if isinstance(env.dynamics, ShopScenario) else None
    if rule is not None:
        rule.begin(env)
    return rule


def decide_incomplete_auctions(decision: Decision, rule: Heuristic, env: VectorEnvironment) -> None:
    """Replace all bids of each auction that lacks one by the ``rule``'s. The other auctions keep theirs.

    A bid from the previous step counts as missing, since it was meant for another auction.
    """
    is_invited = env.state.offer.most[0] > 0.0  # (N, R)
    has_answered = decision.sources == AGENTS  # (N,)
    is_incomplete = is_invited[~has_answered].any(axis=0)  # (R,)
    if is_incomplete.any():
        decision.requests[:, is_incomplete] = rule.requests(env)[0][:, is_incomplete]
        decision.sources[has_answered & is_invited[:, is_incomplete].any(axis=1)] = BASELINE
