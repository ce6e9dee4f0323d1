"""One decision: what every process is told, what it answers, and what is made of the answers.

Axes: N agents, n of them in one process, R resources, K capacity groups.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

import numpy as np

from camac_dra.coordination.agreement import CommunicationCost
from camac_dra.coordination.plant import PlantState
from camac_dra.deployment.learning.background import Progress
from camac_dra.environment.allocation import get_mechanism
from camac_dra.environment.allocation.groups import Groups

# Who decided for an agent
AGENTS = "agents"
RULE = "rule"
OUTDATED = "outdated"
ABSENT = "absent"
DEAD = "dead"
LATE = "late"
NOT_FINITE = "not_finite"
NO_QUORUM = "no_quorum"
FALLBACKS = {  # why an agent asks for its fair share instead
    DEAD: "its process was dead",
    LATE: "its answer was late",
    NOT_FINITE: "its observation or answer was not finite",
    NO_QUORUM: "too few agents answered",
}


@dataclass(frozen=True, slots=True)
class Inputs:
    """What the agents of one process are told."""

    state: PlantState  # of the plant, see `PlantState.of`
    seconds: float  # left for this decision
    gone: frozenset[str] = frozenset()  # agents that are known to be dead
    cut: frozenset[str] = frozenset()  # agents that nothing passes between and the others, on purpose
    episode_start: int = 0  # decision with which the episode began; a process may have missed that one


@dataclass(frozen=True, slots=True)
class Answer:
    """What the agents of one process ask for, after they agreed."""

    step: int
    requests: np.ndarray  # (n, R)
    toll: CommunicationCost = field(default_factory=CommunicationCost)
    prices: np.ndarray | float = np.nan  # (n or 1, R) that they found, where they trade
    progress: Progress | None = None  # of an update that ended since the last answer
    updating: bool = False  # whether another one is running


@dataclass(slots=True)
class Decided:
    """What all agents ask for, and how it came about."""

    requests: np.ndarray  # (N, R), finite, from 0 to what each may ask for
    fallbacks: Counter[str] = field(default_factory=Counter)  # agents without an answer of use, by reason
    toll: CommunicationCost = field(default_factory=CommunicationCost)
    by: np.ndarray = field(default_factory=lambda: np.empty(0, object))  # (N,) who decided for each
    prices: np.ndarray | float = np.nan  # (N or 1, R) over the tariff, in mean weights; NaN: none


def assemble(
    state: PlantState,
    members: Sequence[np.ndarray],
    answers: Mapping[int, Answer],
    dead: Collection[int],
    groups: Groups,
    quorum: float,
    coordinate: Callable[[np.ndarray], np.ndarray] | None = None,
    *,
    prices: int | None = None,
) -> Decided:
    """Return what all agents ask for, whatever became of their answers.

    Agents whose process is dead ask for their fair share, since the team or machine they decide for still
    runs. So do those whose answer is missing, older than the decision before, of the wrong shape or not
    finite, and those that were shown something that is not finite. Where fewer than the share ``quorum`` of
    the present agents have answered, everybody asks for the fair share. Where anybody fell back, or agents
    did not hear of all others in time, all requests are cut to what fits: nobody could agree with whoever was
    silent.

    Args:
        state: of the plant.
        members: numbers (n,) of the agents of each process.
        answers: by process.
        dead: processes that are.
        groups: of the plant.
        quorum: from 0 to 1.
        coordinate: what a coordinator makes of all requests (N, R); None: agents have agreed among
            themselves, if at all.
        prices: P, where agents say what they would take at each of so many prices, and a coordinator takes
            that (N, P, R).
    """
    safe, most = np.minimum(state.askable, state.fair_share), state.askable  # (N, R)
    if prices is not None:
        safe, most = (np.repeat(amounts[:, None], prices, axis=1) for amounts in (safe, most))  # (N, P, R)
    decided = Decided(safe.copy(), by=np.full(len(safe), NOT_FINITE, object))
    decided.prices = found = np.full(state.askable.shape, np.nan)
    by, sighted = decided.by, np.isfinite(state.observations).reshape(len(safe), -1).all(axis=1)  # (N,)
    for process, agents in enumerate(members):
        answer = answers.get(process)
        if process in dead:
            by[agents] = DEAD
        elif answer is None or answer.step < state.step - 1:
            by[agents] = LATE
        elif answer.requests.shape == (len(agents), *safe.shape[1:]):
            given = answer.requests.reshape(len(agents), -1)
            sound = sighted[agents] & ((given >= 0.0) & (given < np.inf)).all(axis=1)
            by[agents[sound]] = OUTDATED if answer.step < state.step else AGENTS
            decided.requests[agents[sound]] = answer.requests[sound]
            found[agents] = answer.prices
            decided.toll += answer.toll
    by[~state.present] = ABSENT
    decided.fallbacks = Counter(who for who in by.tolist() if who not in (AGENTS, ABSENT))
    asked = int(state.present.sum())
    if ((by == AGENTS) | (by == OUTDATED)).sum() < quorum * asked:
        decided.fallbacks[NO_QUORUM] = asked
        decided.requests = safe
        by[(by == AGENTS) | (by == OUTDATED)] = NO_QUORUM
    decided.requests = np.minimum(decided.requests, most)
    decided.requests[~state.present] = 0.0
    if coordinate is not None:
        told = decided.requests.nbytes
        decided.requests = coordinate(decided.requests)
        decided.toll += CommunicationCost(
            2, 2 * len(answers), told + decided.requests.nbytes
        )  # there and back
    elif decided.fallbacks or decided.toll.residual:
        fit = get_mechanism("proportional")
        decided.requests = fit(decided.requests[None], state.capacity[None], groups)[0]
    return decided
