"""Evaluation of policies on a fixed set of episodes, relative to the clairvoyant optimum.

Axes, always in this order: M runs of one method, E episodes.
"""

from __future__ import annotations

import itertools
import logging
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, fields
from typing import TYPE_CHECKING, Any, Literal, TypeGuard, cast

import numpy as np

from camac_dra.config.schema import Config, EnvironmentConfig
from camac_dra.config.schema.algorithms import bidding_spec
from camac_dra.coordination.agreement import make_agreement
from camac_dra.environment.agreement import AGREEMENTS, Agreement
from camac_dra.environment.dynamics import dynamics_class
from camac_dra.environment.dynamics.queue_program import SECONDS_PER_VARIABLE
from camac_dra.environment.dynamics.queues import Queues
from camac_dra.environment.oracle import record_episodes, solve_oracle
from camac_dra.environment.score_metric import EFFICIENCY, ScoreMetric
from camac_dra.environment.settings import environment_section
from camac_dra.environment.state import EnvironmentState
from camac_dra.environment.vector_api import StepResult
from camac_dra.environment.vector_environment import UnobservedEnvironment, VectorEnvironment
from camac_dra.models.heuristics import RequestPolicy
from camac_dra.reporting.statistics import Interval, stratified_bootstrap_interval
from camac_dra.training.episode_means import episode_weights, mean_episode_metrics
from camac_dra.training.evaluation.ledger import Bookkeeper, Ledger, optimum_ledger
from camac_dra.training.evaluation.progress import advance_stage
from camac_dra.training.evaluation.verdict import NO_MESSAGES
from camac_dra.utils.customisation import is_customised
from camac_dra.utils.errors import ConfigurationError, OracleError, OutOfTimeError
from camac_dra.utils.machine import release_freed_memory
from camac_dra.utils.shop import Schedule
from camac_dra.utils.time_limit import StepBudget, check_time_left

if TYPE_CHECKING:
    from camac_dra.environment.scenarios.job_shop.scenario import ShopScenario
    from camac_dra.models.acting import JointPolicy

_log = logging.getLogger(__name__)
_BOOTSTRAP_SEED = 0

_OPTIMUM_TOLERANCE = 1e-4  # relative; well above the solvers' own
_MIN_OPTIMUM = 0.1  # relative to the mean optimum; a share of a smaller optimum would be an outlier
_BYTES_PER_NUMBER = 8
# The pace is measured over this many chunks of an episode, so one slow step cannot abort a long episode.
_PACED_PARTS = 100

Decides = Literal["alone", "together", "centrally"]
StepCallback = Callable[[EnvironmentState, StepResult, EnvironmentState], None]
"""Called after each step with the previous state, the step result and the new state."""


@dataclass(frozen=True, kw_only=True)
class Method:
    """A description of a policy: its name, its communication cost, and how it makes decisions.

    Decisions are made by independent agents, through an agreement protocol, or by a central planner.
    """

    name: str
    decides: Decides  # independently, through an agreement protocol, or by a central planner
    rounds: int = 0  # exchanges per decision
    messages: int = 0  # per decision and episode
    bytes: int = 0  # numeric payload of the messages, per decision and episode
    told: str | None = None  # extra information, beyond all queues, that the agents do not get
    figures: tuple[str, ...] = ()  # names of the scenario's own metrics, see `Dynamics.figures`
    description: str = ""  # one-line summary, for a heuristic
    score_metric: ScoreMetric = EFFICIENCY  # see `deciding_metric`


@dataclass(frozen=True, kw_only=True)
class EvaluationResult(Method):
    """The metrics of one policy over E episodes."""

    episodes: dict[str, np.ndarray]  # (E,) each: the metrics from `episode_measures`
    ledger: Ledger | None = None  # on a price trace: the accounts of every step
    schedules: tuple[Schedule, ...] = ()  # in a job shop: one per episode

    @property
    def efficiency(self) -> np.ndarray:
        """The value of the team's objective in each of the E episodes, without discounting."""
        return self.episodes["efficiency"]

    @property
    def scores(self) -> np.ndarray:
        """The score (E,) of each episode; higher is better. A rate is scaled by its `episode_weights`."""
        return self.score_metric.factor * self._weighted(self.score_metric.key)

    @property
    def score(self) -> float:
        """The mean score."""
        return self.score_metric.factor * float(self._weighted(self.score_metric.key).mean())

    def means(self) -> dict[str, float]:
        """Return the `mean_episode_metrics`, plus ``avg_reward`` and ``std_reward``."""
        reward = self.episodes["reward"]
        means = mean_episode_metrics(self._by_episode())
        return {"avg_reward": means["reward"], "std_reward": float(reward.std()), **means}

    def _weighted(self, name: str) -> np.ndarray:
        return self.episodes[name] * episode_weights(name, self._by_episode())

    def _by_episode(self) -> list[dict[str, float]]:
        rows = zip(*self.episodes.values(), strict=True)
        return [dict(zip(self.episodes, row, strict=True)) for row in rows]


@dataclass(frozen=True)
class Reference:
    """The best possible result of each episode, which serves as the benchmark for the policies.

    This optimum assumes that the whole episode is known in advance.
    """

    optimum: np.ndarray | None  # (E,) clairvoyant efficiency; None if unknown
    gap: float = 0.0  # relative amount by which the attainable optimum may be below ``optimum``
    unknown_because: str | None = None
    ledger: Ledger | None = None  # on a price trace: the accounts of the optimal plan

    def checked_against(self, results: Sequence[EvaluationResult]) -> Reference:
        """Return this reference, or one without an optimum if a policy exceeds it in an episode."""
        if self.optimum is not None and self.ledger is None:
            limit = self.optimum + _OPTIMUM_TOLERANCE * np.maximum(np.abs(self.optimum), 1.0)
            if name := next((each.name for each in results if (each.efficiency > limit).any()), None):
                return Reference(None, unknown_because=f"{name} beats the plan that was given as optimal")
        return self


@dataclass(frozen=True, kw_only=True)
class Row(Method):
    """The results of one method, shown as one row of a comparison table.

    A method is a heuristic or a way of training agents. It may have several runs, such as policies trained
    with different seeds. Each metric is the mean over all runs and episodes.
    """

    runs: int
    measures: dict[str, float]
    share_of_oracle: float | None  # sum of the efficiencies over the sum of the optima
    interval: Interval | None  # interquartile mean of the episodes' shares and its bootstrap interval
    scores: tuple[float, ...]  # the score of each distinct episode, averaged over the runs

    @property
    def result(self) -> float:
        """The mean of the deciding metric."""
        return self.measures[self.score_metric.key]

    @property
    def score(self) -> float:
        """The mean score; higher is better."""
        return self.score_metric.factor * self.result

    def to_dict(self) -> dict[str, Any]:
        """Return the row as plain values."""
        plain = {name: value for name, value in vars(self).items() if name not in ("scores", "score_metric")}
        interval = None if self.interval is None else vars(self.interval)
        return {**plain, "measures": dict(self.measures), "interval": interval}


def evaluate(
    policy: RequestPolicy,
    config: EnvironmentConfig | Config | Mapping[str, Any],
    num_episodes: int,
    seed: int,
    preference: Mapping[str, float] | Sequence[float] | None = None,
    watch: StepCallback | None = None,
    *,
    part: range | None = None,
) -> EvaluationResult:
    """Run the first ``num_episodes`` episodes after ``reset(seed)``, and return their metrics.

    They run as one batch, unless `Dynamics.evaluation_batches` splits them.
    The reported reward is the sum of the agents' rewards before credit assignment.

    Args:
        policy: the policy to evaluate. If it has its own agreement protocol, that protocol is used instead
            of the configured one.
        config: the ``environment`` section, or a full configuration. With a full configuration, the
            ``coordination`` section also applies. A central planner ignores that section.
        num_episodes: the number of episodes, E.
        seed: random seed of the episodes and of sampled actions.
        preference: the weights of the objectives, used in all episodes. If None, the environment samples the
            weights. Passing weights does not otherwise change the episodes.
        watch: called after every step.
        part: play only these consecutive episodes of a built-in shop. If the policy draws no random numbers,
            their results are those of the whole run.

    Raises:
        ConfigurationError: a setting is invalid, ``num_episodes`` is below 1, or ``preference`` is given
            but the agents' observations do not include objective weights.
        OutOfTimeError: the active time limit is exceeded.
    """
    # Credit only redistributes, at up to N times the cost of a step.
    section = environment_section(config).model_copy(update={"credit": "individual"})
    agreement = _select_agreement(policy, config, section)
    section = section.with_value("agreement", None)  # a central planner needs no agreement
    is_observed = watch is not None or getattr(policy, "reads_observations", True)
    make_env = VectorEnvironment if is_observed else UnobservedEnvironment
    batches = _batches(section, num_episodes, part)

    def begin(index: int, problem: EnvironmentConfig, played: range) -> VectorEnvironment:
        env = make_env(problem, len(played), agreement=agreement, autoreset=False)
        env.whole_episodes = True
        if played.start:
            cast("ShopScenario", env.dynamics).num_skipped_episodes = played.start
        if preference is not None:
            env.set_preference(preference)
        env.reset(batch_seed(seed, index))
        if _is_trained(policy):
            policy.seed(seed)
        policy.begin(env)
        return env

    result = _play_batches(policy, section, itertools.starmap(begin, batches), len(batches), watch)
    _log.debug("%s: %d episodes from seed %d, score %s", policy.name, num_episodes, seed, result.score)
    return result


def _play_batches(
    policy: RequestPolicy,
    section: EnvironmentConfig,
    envs: Iterator[VectorEnvironment],
    num_batches: int,
    watch: StepCallback | None,
) -> EvaluationResult:
    """Play the episodes that each of the ``envs`` has just begun, and collect their metrics."""
    episodes: list[dict[str, float]] = []
    schedules: list[Schedule] = []
    num_played = 0
    for env in envs:
        bookkeeper = Bookkeeper(env.dynamics, env.state.weights) if section.dynamics.has_price_trace else None
        group, step = _stepper(policy, env, envs, watch, bookkeeper)
        for share in _play(policy, group, step):
            advance_stage((num_played + share * len(group)) / num_batches)
        num_played += len(group)
        for each in group:
            episodes += each.measures()
            schedules += each.schedules
    measures = {name: np.array([episode[name] for episode in episodes]) for name in episodes[0]}
    return EvaluationResult(
        name=policy.name,
        episodes=measures,
        ledger=None if bookkeeper is None else bookkeeper.ledger(),
        schedules=tuple(schedules),
        told=getattr(policy, "told", None),
        figures=tuple(env.dynamics.figures(env.state.world)),
        description=getattr(policy, "description", ""),
        score_metric=_checked_score_metric(section, measures),
        **_communication_stats(policy, group[-1]),
    )


def _batches(
    section: EnvironmentConfig, num_episodes: int, part: range | None
) -> list[tuple[int, EnvironmentConfig, range]]:
    """Return the index and the problem of each batch that overlaps ``part``, and its episodes that do."""
    scenario = dynamics_class(section)
    if part is not None:
        from camac_dra.environment.scenarios.job_shop.scenario import is_unmodified_shop  # loads pandas

        if not is_unmodified_shop(section, scenario):
            raise ConfigurationError("part: needs a built-in shop with its own resolver and reward. Omit it")
    batches, start = [], 0
    for index, (problem, size) in enumerate(scenario.evaluation_batches(section, num_episodes)):
        played = (
            range(size) if part is None else range(max(part.start - start, 0), min(part.stop - start, size))
        )
        if played or part is None:
            batches.append((index, problem, played))
        start += size
    if part is not None and (part.step != 1 or not 0 <= part.start < part.stop <= start):
        raise ConfigurationError(f"part: must be one or more consecutive episodes of {start}, got {part}")
    return batches


def deciding_metric(problem: EnvironmentConfig) -> ScoreMetric:
    """Return the metric of the setting ``environment.score_metric``, or else the `Dynamics.score_metric`."""
    return ScoreMetric.of(problem) or dynamics_class(problem).score_metric(problem)


def _checked_score_metric(problem: EnvironmentConfig, metrics: Mapping[str, np.ndarray]) -> ScoreMetric:
    metric = deciding_metric(problem)
    if isinstance(metric, ScoreMetric) and metric.key in metrics:
        return metric
    choices = ", ".join(metrics)
    if problem.score_metric is not None:
        raise ConfigurationError(
            f"environment.score_metric: must be one of {choices}, got {problem.score_metric!r}"
        )
    raise ConfigurationError(
        f"{dynamics_class(problem).__name__}.score_metric: must return a ScoreMetric for one of {choices}, "
        f"got {metric!r}"
    )


def batch_seed(seed: int, index: int) -> int:
    """Return ``seed`` for the first batch, and for later ones a seed that no setting can name."""
    return seed + (index << 32) if index else seed


def is_plain_bidder(policy: RequestPolicy) -> TypeGuard[JointPolicy]:
    """Return whether ``policy`` is unmodified agents of ``AuctionPPO``, whose bids are never 0 or random."""
    if not _is_trained(policy):
        return False
    from camac_dra.models.acting import JointPolicy
    from camac_dra.models.distributions import ScoreHead
    from camac_dra.training.evaluation.without_messages import WithoutMessages

    if type(policy) not in (JointPolicy, WithoutMessages) or is_customised(policy):  # others record or learn
        return False
    return isinstance(policy.actors[0].head, ScoreHead)


def _stepper(
    policy: RequestPolicy,
    env: VectorEnvironment,
    later_envs: Iterator[VectorEnvironment],
    watch: StepCallback | None,
    bookkeeper: Bookkeeper | None,
) -> tuple[list[VectorEnvironment], Callable[[], bool]]:
    """Return the environments to play next, and a function that steps them and returns whether they ended.

    That is ``env`` alone, except that talking agents take some of the ``later_envs`` along.
    """
    takes_bids = env.dynamics.makes_schedules and env.config.action_type == "priority"
    if watch is None and takes_bids and is_plain_bidder(policy):
        from camac_dra.environment.scenarios.job_shop import listed_auctions  # loads pandas
        from camac_dra.training.evaluation.lockstep import MAX_BATCHES, Lockstep

        if listed_auctions.can_list_bids(env):
            if (decider := policy.board_decider()) and listed_auctions.observes_routes(env):
                group = [env, *itertools.islice(later_envs, MAX_BATCHES - 1)]
                return group, Lockstep(policy, decider, group).step
            auctions = listed_auctions.ListedAuctions(env)

            def step_listed() -> bool:
                env.observations = auctions.observations()
                return auctions.step_actions(policy.actions_in(env))

            return [env], step_listed

    def step() -> bool:
        before = env.state
        result = env.step_requests(policy.requests(env))
        if watch is not None:
            watch(before, result, env.state)
        if bookkeeper is not None:
            bookkeeper.add(before.price, result.info)
        return bool(result.episodes)

    return [env], step


def _play(policy: RequestPolicy, envs: list[VectorEnvironment], step: Callable[[], bool]) -> Iterator[float]:
    """Play the running episodes to their end, and yield the finished share from time to time."""
    length = max(env.episode_length for env in envs)
    stride = math.ceil(length / _PACED_PARTS)
    pace = StepBudget(math.ceil(length / stride))
    for milestone in itertools.count(stride, stride):
        with pace.step() if getattr(policy, "has_even_steps", True) else nullcontext():
            while (elapsed := max(env.elapsed for env in envs)) < milestone:
                is_over = step()
                release_freed_memory(max(env.state.time for env in envs))
                check_time_left()
                if is_over:
                    return
        yield elapsed / length


def reference_points(
    config: EnvironmentConfig | Config | Mapping[str, Any], num_episodes: int, seed: int
) -> Reference:
    """Return the clairvoyant optimum of the episodes that `evaluate` runs.

    If the solver fails or runs out of time, the returned `Reference` has no optimum, and its
    ``unknown_because`` gives the reason. Solving takes about 0.2 s per episode with the default settings;
    `plan_baselines` caches the result.
    """
    section = environment_section(config)
    cells = num_episodes * section.max_episode_length * section.num_agents * section.num_resources
    try:
        # Queues need one large linear programme over all steps; other scenarios solve a small one per step.
        has_queues = issubclass(dynamics_class(section), Queues)
        seconds_per_cell = (2.0 if has_queues else 0.1) * SECONDS_PER_VARIABLE
        check_time_left(cells * seconds_per_cell)  # before gigabytes are recorded
        recorded = record_episodes(section, num_episodes, seed)
        solution = solve_oracle(recorded)
        ledger = optimum_ledger(recorded) if section.dynamics.has_price_trace else None
    except (OracleError, OutOfTimeError) as error:
        return Reference(None, unknown_because=str(error))
    return Reference(solution.efficiency, solution.gap, ledger=ledger)


def evaluate_held_out(policy: RequestPolicy, config: Config) -> EvaluationResult:
    """Run the held-out episodes of the final comparison; see `evaluate`."""
    training = config.training
    return evaluate(policy, config.held_out(), training.evaluation_episodes, training.evaluation_seed)


def validation_episodes(config: Config) -> int:
    """Return the episodes per validation: as many steps as the final comparison has, up to a limit."""
    length_ratio = config.environment.held_out().max_episode_length / config.environment.max_episode_length
    length_ratio = min(length_ratio, bidding_spec(config.model.bidding).max_validation_ratio)
    return round(config.training.evaluation_episodes * max(length_ratio, 1.0))


def selection_seed(config: Config) -> int:
    """Return the seed of the validation episodes, whose scores are used to choose the best checkpoint."""
    return (config.training.evaluation_seed + 1) % 2**32


def best_simple_rule(rules: Sequence[Row]) -> Row:
    """Return the row with the highest score among the simple rules, or among all if none is simple.

    A rule is simple if it needs neither a central planner nor information that the agents lack.
    """
    simple = [row for row in rules if row.decides != "centrally" and row.told is None]
    return max(simple or rules, key=lambda row: row.score)


def merge_replays(values: np.ndarray, instances: Sequence[int]) -> np.ndarray:
    """Average ``values`` (..., E) over the episodes that replay one of the `DataAudit.instances`."""
    distinct = dict.fromkeys(instances)
    if len(distinct) == len(instances):
        return values
    return np.stack([values[..., np.equal(instances, each)].mean(axis=-1) for each in distinct], axis=-1)


def summarise(runs: Sequence[EvaluationResult], reference: Reference, instances: Sequence[int] = ()) -> Row:
    """Aggregate the runs of one method into a row of the comparison table.

    Each run is the evaluation of one policy, for example one per training seed. All runs must use the same
    episodes as ``reference``, which holds the optimum of each episode.

    The row includes a bootstrap confidence interval for the fraction of the optimum achieved. With a single
    run, the bootstrap resamples the episodes. With several runs, it keeps the episodes fixed, and resamples
    the runs' results within each episode. The interval ignores episodes whose optimum is negative or close to
    zero. Replays of one of the ``instances`` are one sample; see `merge_replays`.
    """
    first = runs[0]
    means = [run.means() for run in runs]
    measures = {name: float(np.mean([run_means[name] for run_means in means])) for name in means[0]}
    efficiency = np.stack([run.efficiency for run in runs])  # (M, E)
    scores = merge_replays(np.stack([run.scores for run in runs]), instances)
    optimum = reference.optimum
    share = interval = None
    if optimum is not None:
        if optimum.sum() > 0.0:
            share = float(efficiency.mean(axis=0).sum() / optimum.sum())
        optimum = merge_replays(optimum, instances)
        included = optimum > _MIN_OPTIMUM * np.abs(optimum).mean()
        if included.any():
            shares = merge_replays(efficiency, instances)[:, included] / optimum[included]  # (M, E)
            if shares.size > 1:  # a single sample gives no estimate of the error
                rng = np.random.default_rng(_BOOTSTRAP_SEED)
                interval = stratified_bootstrap_interval(shares if len(runs) > 1 else shares[0], rng)
    return Row(
        **{field.name: getattr(first, field.name) for field in fields(Method)},
        runs=len(runs),
        measures=measures,
        share_of_oracle=share,
        interval=interval,
        scores=tuple(scores.mean(axis=0).tolist()),
    )


def _select_agreement(
    policy: RequestPolicy, config: EnvironmentConfig | Config | Mapping[str, Any], section: EnvironmentConfig
) -> Agreement | None:
    """Return the agreement protocol that a policy's agents use, or None if they use no protocol."""
    if policy.agreement is not None:
        return policy.agreement
    if getattr(policy, "central", False):
        return None
    if isinstance(config, Config) or (isinstance(config, Mapping) and "environment" in config):
        found = make_agreement(config)  # includes the protocol's communication cost
        if found is not None:
            return found
    return None if section.agreement is None else AGREEMENTS[section.agreement]


def _communication_stats(policy: RequestPolicy, env: VectorEnvironment) -> dict[str, Any]:
    """Return how a policy decides, and the rounds, messages and bytes that each decision needs."""
    agreement = env.agreement
    # Learned communication takes one extra round before the agreement.
    learned, learned_size = _learned_traffic(policy, env)
    if agreement is not None or learned:
        return {
            "decides": "together",
            "rounds": getattr(agreement, "rounds", 0) + (learned > 0),
            "messages": getattr(agreement, "messages", 0) + learned,
            "bytes": getattr(agreement, "bytes", 0) + learned_size,
        }
    if getattr(policy, "central", False):  # each agent sends its demand and receives its grant
        messages = 2 * env.num_agents
        size = messages * env.num_resources * _BYTES_PER_NUMBER
        return {"decides": "centrally", "rounds": 2, "messages": messages, "bytes": size}
    return {"decides": "alone"}


def _is_trained(policy: RequestPolicy) -> TypeGuard[JointPolicy]:
    """Return whether ``policy`` is a `JointPolicy`, without loading torch for a baseline."""
    if not hasattr(policy, "actors"):
        return False
    from camac_dra.models.acting import JointPolicy

    return isinstance(policy, JointPolicy)


def _learned_traffic(policy: RequestPolicy, env: VectorEnvironment) -> tuple[int, int]:
    """Return the learned messages per decision and their bytes, if each agent has a process of its own."""
    if not _is_trained(policy) or policy.name == NO_MESSAGES or policy.has_faulty_decider():
        return 0, 0
    decider = policy.decider()
    if policy.has_boards:
        count = env.num_agents * (env.num_agents - 1)
        boards = decider.prepare(env.observations[:1]).message
        assert boards is not None
        return count, count * env.num_resources * boards[0, 0, 0].nbytes
    if decider.audience != "neighbours":
        return 0, 0
    neighbors, _ = env.topology.neighbor_arrays(env.config.max_neighbors)  # (N, M), -1 for none
    count = int((neighbors >= 0).sum())
    message = decider.prepare(env.observations[:1]).message
    assert message is not None
    return count, count * message[0, 0].nbytes
