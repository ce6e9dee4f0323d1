"""How good policies are: the same held-out episodes for all, beside the optimum and the fair share.

Axes, always in this order: M runs of one method, E episodes.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any, Literal

import numpy as np

from camac_dra.coordination.agreement import make_agreement
from camac_dra.environment.agreement import AGREEMENTS, Agreement
from camac_dra.environment.dynamics import dynamics_class
from camac_dra.environment.dynamics.queue_program import SECONDS
from camac_dra.environment.dynamics.queues import Queues
from camac_dra.environment.oracle import record_episodes, solve_oracle
from camac_dra.environment.settings import environment_section
from camac_dra.environment.state import EnvironmentState
from camac_dra.environment.vector_api import StepResult
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.heuristics import RequestPolicy
from camac_dra.models.networks.communication import Listener
from camac_dra.training.evaluation.ledger import Bookkeeper, Ledger, optimum_ledger
from camac_dra.utils.errors import OracleError, OutOfTimeError
from camac_dra.utils.reporting.statistics import Interval, stratified_bootstrap_interval
from camac_dra.utils.schema import Config, EnvironmentConfig
from camac_dra.utils.time_limit import Pace, refuse_late

_log = logging.getLogger(__name__)
_BOOTSTRAP_SEED = 0

_LEAST = 0.1  # of the mean optimum: a share of less says nothing, and would drown all others
_NUMBER = 8  # bytes
_PACED_PARTS = 100  # of an episode, each with its part of a time limit: one slow step must not end a long one

Decides = Literal["alone", "together", "centrally"]
Watch = Callable[[EnvironmentState, StepResult, EnvironmentState], None]
"""Is told of a step: what was known before, what came of it, and what is known after it."""


@dataclass(frozen=True, kw_only=True)
class Method:
    """How a policy decides, and what that takes."""

    name: str
    decides: Decides  # each agent alone, all together by an agreement, or one planner for all
    rounds: int = 0  # exchanges per decision
    messages: int = 0  # per decision and episode
    bytes: int = 0  # of the numbers in the messages, per decision and episode
    told: str | None = None  # what it is told beyond everybody's queues, which agents are not
    figures: tuple[str, ...] = ()  # measures of the field itself, see `Dynamics.figures`
    description: str = ""  # of a rule: what it does


@dataclass(frozen=True, kw_only=True)
class EvaluationResult(Method):
    """What became of one policy in E episodes."""

    episodes: dict[str, np.ndarray]  # (E,) each: the measures of `episode_measures`
    ledger: Ledger | None = None  # on a price trace: the accounts of every step

    @property
    def efficiency(self) -> np.ndarray:
        """(E,) the undiscounted team objective."""
        return self.episodes["efficiency"]

    def means(self) -> dict[str, float]:
        """Return ``avg_reward`` and ``std_reward`` over the episodes, and the mean of every measure."""
        reward = self.episodes["reward"]
        means = {name: float(values.mean()) for name, values in self.episodes.items()}
        return {"avg_reward": means["reward"], "std_reward": float(reward.std()), **means}


@dataclass(frozen=True)
class Reference:
    """What results are measured against, on the same E episodes."""

    optimum: np.ndarray | None  # (E,) clairvoyant efficiency; None: not known
    gap: float = 0.0  # share by which the optimum that can be attained may lie below ``optimum``
    unknown_because: str | None = None
    ledger: Ledger | None = None  # on a price trace: the accounts of the plan that saves most


@dataclass(frozen=True, kw_only=True)
class Row(Method):
    """One method of a comparison; all measures, and the seconds, are means over its runs and episodes."""

    runs: int
    measures: dict[str, float]
    share_of_oracle: float | None  # sum of the efficiencies over the sum of the optima
    interval: Interval | None  # interquartile mean of the episodes' shares and its bootstrap interval

    def to_dict(self) -> dict[str, Any]:
        """Return the row as plain values."""
        plain = {name: value for name, value in vars(self).items() if name not in ("measures", "interval")}
        interval = None if self.interval is None else vars(self.interval)
        return {**plain, "measures": dict(self.measures), "interval": interval}


def evaluate(
    policy: RequestPolicy,
    config: EnvironmentConfig | Config | Mapping[str, Any],
    num_episodes: int,
    seed: int,
    preference: Mapping[str, float] | Sequence[float] | None = None,
    watch: Watch = lambda before, result, after: None,
) -> EvaluationResult:
    """Play ``num_episodes`` at once, the first episodes after ``reset(seed)``, and return their measures.

    The reward is that before credit is assigned: the sum over agents of what each earned.

    Args:
        policy: what decides. It keeps an agreement of its own.
        config: the ``environment`` section, or a whole configuration: then agents agree as its
            ``coordination`` says, unless one planner decides for all.
        num_episodes: E.
        seed: of the episodes, and of sampled actions.
        preference: weights of the objectives in all episodes, where agents are shown them (see
            `VectorEnvironment.set_preference`); None: as the problem draws them. The episodes are the same.
        watch: called after every step.

    Raises:
        ConfigurationError: a setting is wrong, ``num_episodes`` is below 1, or agents see no preference.
        OutOfTimeError: it takes longer than the time limit in force.
    """
    # Credit only redistributes, at up to N times the cost of a step.
    section = environment_section(config).model_copy(update={"credit": "individual"})
    agreement = _agreement(policy, config, section)
    section = section.with_value("agreement", None)  # where one planner decides, nobody has to agree
    env = VectorEnvironment(section, num_episodes, agreement=agreement, autoreset=False)
    if preference is not None:
        env.set_preference(preference)
    env.reset(seed)
    if isinstance(policy, JointPolicy):
        policy.seed(seed)
    policy.begin(env)
    episodes: list[dict[str, float]] = []
    books = Bookkeeper(env.dynamics, env.state.weights) if section.dynamics.has_price_trace else None
    stride = math.ceil(env.episode_length / _PACED_PARTS)
    pace = Pace(math.ceil(env.episode_length / stride))
    while not episodes:
        with pace.step():
            for _ in range(min(stride, env.episode_length - env.state.time)):
                before = env.state
                result = env.step_requests(policy.requests(env))
                watch(before, result, env.state)
                if books is not None:
                    books.add(before.price, result.info)
                refuse_late()
        episodes = result.episodes
    measures = {name: np.array([episode[name] for episode in episodes]) for name in episodes[0]}
    _log.debug("%s: %d episodes from seed %d, %s", policy.name, num_episodes, seed, episodes[0])
    told = getattr(policy, "told", None)
    return EvaluationResult(
        name=policy.name,
        episodes=measures,
        ledger=None if books is None else books.ledger(),
        told=told,
        figures=tuple(env.dynamics.figures(env.state.world)),
        description=getattr(policy, "description", ""),
        **_exchanges(policy, env),
    )


def reference_points(
    config: EnvironmentConfig | Config | Mapping[str, Any], num_episodes: int, seed: int
) -> Reference:
    """Return the clairvoyant optimum of the episodes that `evaluate` plays.

    Where the optimum cannot be computed, or not within the time limit in force, the reference says why
    instead. This takes a quarter of a second per default episode, so that it pays to keep the result.
    """
    section = environment_section(config)
    cells = num_episodes * section.max_episode_length * section.num_agents * section.num_resources
    try:
        # Queues make one large programme of all steps, other fields a small one of each.
        each = 2.0 * SECONDS if issubclass(dynamics_class(section), Queues) else 0.1 * SECONDS
        refuse_late(cells * each)  # before gigabytes are recorded
        recorded = record_episodes(section, num_episodes, seed)
        solution = solve_oracle(recorded)
        ledger = optimum_ledger(recorded) if section.dynamics.has_price_trace else None
    except (OracleError, OutOfTimeError) as error:
        return Reference(None, unknown_because=str(error))
    return Reference(solution.efficiency, solution.gap, ledger=ledger)


def summarise(runs: Sequence[EvaluationResult], reference: Reference) -> Row:
    """Return the row of one method from the results of its runs on the reference's episodes.

    The interval is over runs, stratified by episode; where there is one run only, it is over episodes.
    Episodes in which next to nothing can be earned have no share.
    """
    first = runs[0]
    means = [run.means() for run in runs]
    measures = {name: float(np.mean([one[name] for one in means])) for name in means[0]}
    efficiency = np.stack([run.efficiency for run in runs])  # (M, E)
    optimum = reference.optimum
    share = interval = None
    if optimum is not None:
        if optimum.sum() > 0.0:
            share = float(efficiency.mean(axis=0).sum() / optimum.sum())
        counted = optimum > _LEAST * np.abs(optimum).mean()
        if counted.any():
            shares = efficiency[:, counted] / optimum[counted]  # (M, E)
            if shares.size > 1:  # of one run in one episode nobody knows how far off it is
                rng = np.random.default_rng(_BOOTSTRAP_SEED)
                interval = stratified_bootstrap_interval(shares if len(runs) > 1 else shares[0], rng)
    return Row(
        **{each.name: getattr(first, each.name) for each in fields(Method)},
        runs=len(runs),
        measures=measures,
        share_of_oracle=share,
        interval=interval,
    )


def _agreement(
    policy: RequestPolicy, config: EnvironmentConfig | Config | Mapping[str, Any], section: EnvironmentConfig
) -> Agreement | None:
    """Return by what a policy's agents agree."""
    if policy.agreement is not None:
        return policy.agreement
    if getattr(policy, "central", False):
        return None
    if isinstance(config, Config) or (isinstance(config, Mapping) and "environment" in config):
        found = make_agreement(config)  # which knows what the protocol takes
        if found is not None:
            return found
    return None if section.agreement is None else AGREEMENTS[section.agreement]


def _exchanges(policy: RequestPolicy, env: VectorEnvironment) -> dict[str, Any]:
    """Return who decides, and the rounds, messages and bytes per decision that it takes."""
    agreement = env.agreement
    listener = Listener.of(policy)
    # What agents tell each other, where they learned to, takes one exchange before any agreement.
    learned, learned_size = (0, 0) if listener is None else listener.per_decision(env)
    if agreement is not None or learned:
        return {
            "decides": "together",
            "rounds": getattr(agreement, "rounds", 0) + (learned > 0),
            "messages": getattr(agreement, "messages", 0) + learned,
            "bytes": getattr(agreement, "bytes", 0) + learned_size,
        }
    if getattr(policy, "central", False):  # everybody's demand there, everybody's grant back
        messages = 2 * env.num_agents
        size = messages * env.num_resources * _NUMBER
        return {"decides": "centrally", "rounds": 2, "messages": messages, "bytes": size}
    return {"decides": "alone"}
