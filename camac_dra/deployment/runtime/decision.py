"""The data sent to and received from agent processes, and the merging of their answers into one decision.

Axes: N agents, n agents in one process, R resources, K capacity groups.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from camac_dra.coordination.agreement import CommunicationCost
from camac_dra.coordination.plant_state import PlantState
from camac_dra.deployment.learning.background import LearningProgress
from camac_dra.deployment.runtime.failures import Failure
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
ERROR = "error"
FALLBACKS = {  # reasons for falling back to the fair share
    DEAD: "its process was dead",
    LATE: "its answer was late",
    NOT_FINITE: "its observation or answer was not finite",
    NO_QUORUM: "too few agents answered",
    ERROR: "its code raised an error or returned an invalid action",
}


@dataclass(frozen=True)  # slots would slow its pickling down
class DecisionInputs:
    """The inputs sent to one agent process for a decision."""

    state: Any  # the `PlantState` or `Observed` of the process's agents
    seconds: float  # time budget for this decision
    gone: frozenset[str] = frozenset()  # agents that are known to be dead
    cut: frozenset[str] = frozenset()  # agents on one side of an injected network partition
    episode_start: int = 0  # first step of the episode, which a process may have missed


@dataclass(frozen=True)
class AgentAnswer:
    """An agent process's reply for one step: the resource requests that its agents have agreed on."""

    step: int
    requests: np.ndarray  # (n, R); in a third-party environment, the actions (n, ...)
    cost: CommunicationCost = field(default_factory=CommunicationCost)
    prices: np.ndarray | float = np.nan  # (n or 1, R) clearing prices, if the agents bid
    progress: LearningProgress | None = None  # result of an update that finished since the last answer
    updating: bool = False  # whether an update is running
    failed: np.ndarray | None = None  # (n,) bool, the user's agents whose code gave no valid action
    failures: Mapping[str, Failure] = field(default_factory=dict)  # by the error's type and location
    has_raised: bool = False  # the whole process failed to decide, so only ``failures`` has a meaning


@dataclass(slots=True)
class Decision:
    """All agents' requests in one step, their sources, and the communication cost of agreeing on them."""

    requests: np.ndarray  # (N, R), finite, from 0 to each agent's maximum request
    fallbacks: Counter[str] = field(default_factory=Counter)  # agents without a usable answer, by reason
    cost: CommunicationCost = field(default_factory=CommunicationCost)
    sources: np.ndarray = field(default_factory=lambda: np.empty(0, object))  # (N,) source of each request
    prices: np.ndarray | float = np.nan  # (N or 1, R) premium over the tariff, in mean weights; or NaN


def fallback_reason(answer: AgentAnswer | None, *, is_dead: bool) -> str:
    """Return why a process has no usable answer, given its latest ``answer`` if there is one."""
    if is_dead:
        return DEAD
    return ERROR if answer is not None and answer.has_raised else LATE


def fallback_requests(state: PlantState, prices: int | None) -> np.ndarray:
    """Return the agents' fair shares as requests (N, R), or as bids (N, P, R) at that many ``prices``."""
    requests = np.minimum(state.askable, state.fair_share)
    return requests if prices is None else np.repeat(requests[:, None], prices, axis=1)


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

    An agent without a usable answer "falls back" for one of the `FALLBACKS`: its fair share is requested on
    its behalf, since the team or machine that it represents is still running. An answer to the previous step
    is usable. A user's agent whose code failed still counts towards the ``quorum``, below which all do.

    Agents that fall back took no part in the agreement protocol, so the requests may exceed the capacity.
    All requests are therefore scaled to fit if any agent fell back or the protocol did not converge.

    Args:
        members: for each process, the indices (n,) of the agents that it hosts.
        answers: answers by process index.
        dead: indices of the dead processes.
        quorum: the fraction of the present agents that must answer, from 0 to 1.
        coordinate: a central coordinator, applied to all requests (N, R); None if there is none.
        prices: the number of price levels P, if the coordinator receives bids (N, P, R).
    """
    fallback = fallback_requests(state, prices)
    max_requests = state.askable  # (N, R)
    if prices is not None:
        max_requests = np.repeat(max_requests[:, None], prices, axis=1)  # (N, P, R)
    decision = _accept_answers(state, members, answers, dead, fallback)
    sources = decision.sources
    sources[~state.present] = ABSENT
    decision.fallbacks = Counter(source for source in sources.tolist() if source not in (AGENTS, ABSENT))
    num_present = int(state.present.sum())
    has_answered = (sources == AGENTS) | (sources == OUTDATED) | (sources == ERROR)  # (N,)
    for process, answer in answers.items():
        has_answered[members[process]] &= not answer.has_raised
    if has_answered.sum() < quorum * num_present:
        decision.fallbacks[NO_QUORUM] = num_present
        decision.requests = fallback
        sources[(sources == AGENTS) | (sources == OUTDATED)] = NO_QUORUM
    decision.requests = np.minimum(decision.requests, max_requests)
    decision.requests[~state.present] = 0.0
    if coordinate is not None:
        bytes_received = decision.requests.nbytes
        decision.requests = coordinate(decision.requests)
        round_trip_bytes = bytes_received + decision.requests.nbytes
        decision.cost += CommunicationCost(2, 2 * len(answers), round_trip_bytes)
    elif decision.fallbacks or decision.cost.residual:
        fit = get_mechanism("proportional")
        decision.requests = fit(decision.requests[None], state.capacity[None], groups)[0]
    return decision


def _accept_answers(
    state: PlantState,
    members: Sequence[np.ndarray],
    answers: Mapping[int, AgentAnswer],
    dead: Collection[int],
    fallback: np.ndarray,
) -> Decision:
    """Return a decision with each agent's usable answer or else its ``fallback``, and the source of each."""
    decision = Decision(fallback.copy(), sources=np.full(len(fallback), NOT_FINITE, object))
    decision.prices = clearing_prices = np.full(state.askable.shape, np.nan)
    sources = decision.sources
    has_finite_observation = np.isfinite(state.observations).reshape(len(fallback), -1).all(axis=1)  # (N,)
    for process, agents in enumerate(members):
        answer = answers.get(process)
        if process in dead or answer is None or answer.has_raised or answer.step < state.step - 1:
            sources[agents] = fallback_reason(answer, is_dead=process in dead)
        elif answer.requests.shape == (len(agents), *fallback.shape[1:]):
            rows = answer.requests.reshape(len(agents), -1)
            valid = has_finite_observation[agents] & ((rows >= 0.0) & (rows < np.inf)).all(axis=1)
            if answer.failed is not None:
                valid &= ~answer.failed
                sources[agents[answer.failed]] = ERROR
            sources[agents[valid]] = OUTDATED if answer.step < state.step else AGENTS
            decision.requests[agents[valid]] = answer.requests[valid]
            clearing_prices[agents] = answer.prices
            decision.cost += answer.cost
    return decision
