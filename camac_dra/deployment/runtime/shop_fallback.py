"""The dispatching rule that decides a simulated shop's auctions if a bid is missing."""

from camac_dra.deployment.runtime.decision import AGENTS, BASELINE, Decision
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.vector_environment import VectorEnvironment


def fallback_rule(env: VectorEnvironment) -> Heuristic | None:
    """Return the first of the `Dynamics.fallback_rules` that suits the problem, if it holds auctions.

    In a subclass whose ``heuristics`` lack those rules, the first one that is no planner stands in.
    """
    scenario = env.dynamics
    if not (scenario.fallback_rules and env.config.has_auctions):
        return None
    for rule in (*scenario.fallback_rules, *scenario.heuristics):
        if rule in scenario.heuristics and not rule.central and rule.lacks(env.config) is None:
            return rule()
    return None


def decide_incomplete_auctions(decision: Decision, rule: Heuristic, env: VectorEnvironment) -> bool:
    """Replace all bids of each auction that lacks one by the ``rule``'s. The other auctions keep theirs.

    Call it in every step. A bid from the previous step counts as missing: it was meant for another auction.
    Returns whether any auction lacked a bid.
    """
    if env.state.time == 0:
        rule.begin(env)
    is_invited = env.state.offer.most[0] > 0.0  # (N, R)
    is_invited &= env.present[0, :, None]
    has_answered = decision.sources == AGENTS  # (N,)
    is_incomplete = is_invited[~has_answered].any(axis=0)  # (R,)
    if is_incomplete.any():
        decision.requests[:, is_incomplete] = rule.requests(env)[0][:, is_incomplete]
        decision.sources[has_answered & is_invited[:, is_incomplete].any(axis=1)] = BASELINE
    return bool(is_incomplete.any())
