"""The inputs and replies of agent processes, and how the replies are merged into one decision.

Axes: N agents, n of them in one process, R resources, K capacity groups.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

import numpy as np

from camac_dra.coordination.agreement import CommunicationCost
from camac_dra.coordination.plant import PlantState
from camac_dra.deployment.learning.background import LearningProgress
from camac_dra.environment.allocation import get_mechanism
from camac_dra.environment.allocation.groups import Groups

# The source of an agent's request
AGENTS = "agents"
BASELINE = "rule"
OUTDATED = "outdated"
ABSENT = "absent"
DEAD = "dead"
LATE = "late"
NOT_FINITE = "not_finite"
NO_QUORUM = "no_quorum"
FALLBACKS = {  # reasons for falling back to the fair share
    DEAD: "its process was dead",
    LATE: "its answer was late",
    NOT_FINITE: "its observation or answer was not finite",
    NO_QUORUM: "too few agents answered",
}


@dataclass(frozen=True, slots=True)
class DecisionInputs:
    """The inputs sent to one agent process for a decision."""

    state: PlantState  # see `PlantState.of`
    seconds: float  # time budget for this decision
    gone: frozenset[str] = frozenset()  # agents that are known to be dead
    cut: frozenset[str] = frozenset()  # agents on one side of an injected network partition
    episode_start: int = 0  # first step of the episode, which a process may have missed


@dataclass(frozen=True, slots=True)
class AgentAnswer:
    """One process's requests after the agreement protocol."""

    step: int
    requests: np.ndarray  # (n, R)
    cost: CommunicationCost = field(default_factory=CommunicationCost)
    prices: np.ndarray | float = np.nan  # (n or 1, R) clearing prices, if the agents bid
    progress: LearningProgress | None = None  # result of an update that finished since the last answer
    updating: bool = False  # whether an update is running


@dataclass(slots=True)
class Decision:
    """The requests of all agents, with their sources and communication cost."""

    requests: np.ndarray  # (N, R), finite, from 0 to each agent's maximum request
    fallbacks: Counter[str] = field(default_factory=Counter)  # agents without a usable answer, by reason
    cost: CommunicationCost = field(default_factory=CommunicationCost)
    sources: np.ndarray = field(default_factory=lambda: np.empty(0, object))  # (N,) source of each request
    prices: np.ndarray | float = np.nan  # (N or 1, R) over the tariff, in mean weights; NaN: none


def merge_answers(
    state: PlantState,
    members: Sequence[np.ndarray],
    answers: Mapping[int, AgentAnswer],
    dead: Collection[int],
    groups: Groups,
    quorum: float,
    coordinate: Callable[[np.ndarray], np.ndarray] | None = None,
    *,
    prices: int | None = None,
) -> Decision:
    """Merge the processes' answers into requests for all agents, with fallbacks for unusable answers.

    An agent whose process is dead requests its fair share, since the team or machine it represents is still
    running. The same applies if its answer is missing, more than one step old, misshapen or not finite, or
    if its observation is not finite. If fewer than ``quorum`` of the present agents answer, all agents
    request their fair share. After any fallback or incomplete agreement, all requests are scaled to fit the
    capacity, because the silent agents took no part in the agreement.

    Args:
        state: the plant's state.
        members: agent indices (n,) of each process.
        answers: answers by process index.
        dead: indices of the dead processes.
        groups: the plant's capacity groups.
        quorum: a fraction from 0 to 1.
        coordinate: a central coordinator, applied to all requests (N, R); None if there is none.
        prices: the number of price levels P, if the coordinator receives bids (N, P, R).
    """
    safe, most = np.minimum(state.askable, state.fair_share), state.askable  # (N, R)
    if prices is not None:
        safe, most = (np.repeat(amounts[:, None], prices, axis=1) for amounts in (safe, most))  # (N, P, R)
    decided = Decision(safe.copy(), sources=np.full(len(safe), NOT_FINITE, object))
    decided.prices = found = np.full(state.askable.shape, np.nan)
    sources, sighted = decided.sources, np.isfinite(state.observations).reshape(len(safe), -1).all(axis=1)  # (N,)
    for process, agents in enumerate(members):
        answer = answers.get(process)
        if process in dead:
            sources[agents] = DEAD
        elif answer is None or answer.step < state.step - 1:
            sources[agents] = LATE
        elif answer.requests.shape == (len(agents), *safe.shape[1:]):
            given = answer.requests.reshape(len(agents), -1)
            sound = sighted[agents] & ((given >= 0.0) & (given < np.inf)).all(axis=1)
            sources[agents[sound]] = OUTDATED if answer.step < state.step else AGENTS
            decided.requests[agents[sound]] = answer.requests[sound]
            found[agents] = answer.prices
            decided.cost += answer.cost
    sources[~state.present] = ABSENT
    decided.fallbacks = Counter(who for who in sources.tolist() if who not in (AGENTS, ABSENT))
    asked = int(state.present.sum())
    if ((sources == AGENTS) | (sources == OUTDATED)).sum() < quorum * asked:
        decided.fallbacks[NO_QUORUM] = asked
        decided.requests = safe
        sources[(sources == AGENTS) | (sources == OUTDATED)] = NO_QUORUM
    decided.requests = np.minimum(decided.requests, most)
    decided.requests[~state.present] = 0.0
    if coordinate is not None:
        told = decided.requests.nbytes
        decided.requests = coordinate(decided.requests)
        decided.cost += CommunicationCost(2, 2 * len(answers), told + decided.requests.nbytes)  # round trip
    elif decided.fallbacks or decided.cost.residual:
        fit = get_mechanism("proportional")
        decided.requests = fit(decided.requests[None], state.capacity[None], groups)[0]
    return decided
