"""The interface between the core environment and a scenario, which is a subclass of `Dynamics`.

In each step, the scenario sets the maximum amounts that the agents may request. The core environment then
decides how much of each request to grant. Finally, the scenario computes the effect of those grants.

Axes, always in this order: B environments, N agents, R resources, K capacity groups.
"""

from abc import ABC, abstractmethod
from collections.abc import Collection, Hashable, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from camac_dra.config.config_loader import import_callable
from camac_dra.config.schema import Config
from camac_dra.config.schema.base import Section
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.schema.scenarios import KINDS, READING
from camac_dra.config.validation import checked
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.score_metric import EFFICIENCY, REWARD, SHARED_METRICS, ScoreMetric
from camac_dra.environment.state import EnvironmentState, Offer, Outcome, World
from camac_dra.utils.customisation import Fixed
from camac_dra.utils.errors import ConfigurationError, find_case_duplicates
from camac_dra.utils.logger import warn_once
from camac_dra.utils.shop import Schedule
from camac_dra.utils.upload.local_files import with_local_paths

_DEFAULT_DAY = 24  # steps, if the data have no daily cycle or too coarse a one
_MIN_DAY = 4  # steps
_RECONFIGURE = "The environment keeps the old value too. Create a new one with other settings"


@dataclass(frozen=True, slots=True)
class Plan:
    """The optimal grants for B episodes of T steps, and an upper bound on the value achievable in each."""

    grants: np.ndarray  # (T, B, N, R) feasible
    bound: np.ndarray  # (B,) upper bound on the value of any grants


@dataclass(frozen=True, slots=True)
class Records:
    """The J recorded items from which a scenario makes its episodes, such as shops, pods or sessions."""

    unit: str  # their name, in the plural
    path: str  # of their file
    keys: Sequence[Hashable]  # (J,) made from the contents, so an item has the same key in any file
    played: np.ndarray | None = None  # (J,) mask of those in the running episodes; None if all are sampled
    min_run: int = 1  # fewer consecutive keys may be in another file by chance
    aliases: Sequence[Hashable] | None = None  # (J,) second keys; an item is recognised by either


class Dynamics(ABC):
    """The base class of scenarios; it simulates B episodes in lockstep.

    The result of `draw` never depends on the agents' actions, so all policies see the same episodes for the
    same seed. `offer` and `settle` are pure functions, and also accept several copies of a batch stacked
    along the first axis. The environment relies on this to re-run a step with different requests.

    Attributes:
        has_patience: whether the scenario supports deadlines (``environment.patience``).
        has_price_trace: whether a subclass of `Queues` replays recorded prices. Agents may then bid from
            forecasts, and policies are compared by their savings.
        length_option: the option under ``evaluation`` that sets the length of a held-out episode, if any.
        makes_schedules: whether this is a `ShopScenario`, whose policies are judged by their `schedules`.
        has_uneven_returns: whether the scale of the returns differs widely between episodes. `PPOAuctions`
            then standardises each problem's advantages separately.
        shared_metrics: those of the metrics that all scenarios share which are meaningful in this one, such
            as ``("utilisation", "jain")``; None for all. TensorBoard omits the others, and any of the
            `figures` that has one of their names.
        closing_advice: a sentence for the end of a run, and the arguments of a command, in which ``RUN``
            stands for the run's folder.
        Settings: the schema that validates ``environment.dynamics.options`` for a custom scenario, which
            the configuration names by its dotted path.
        heuristics: baseline policies (`Heuristic` subclasses) specific to this scenario. They are evaluated
            along with the baselines that apply to all scenarios.
        fallback_rules: those of the ``heuristics``, best first, that may decide a deployment's auction if a
            bid is missing. Without any, a dead or late agent requests its fair share.
        num_features: the number X of extra observation features that the scenario puts in `Offer.features`.
        num_choices: the number of actions L, if `Offer.features` has one row per action; otherwise None.
            The last feature in each row marks whether that action is valid. Use such a scenario with
            ``observation_type: field`` and a network that compares actions (``model.type: choice``).
            For ``model.type: boards``, it is the number of an agent's `board_rows`.
        shuffles_instances: whether `choose_instances` draws at random. Training sets it in workers.
    """

    has_patience: ClassVar[bool] = False
    has_price_trace: ClassVar[bool] = False
    length_option: ClassVar[str | None] = None
    makes_schedules: ClassVar[bool] = False
    has_uneven_returns: ClassVar[bool] = False
    shared_metrics: ClassVar[tuple[str, ...] | None] = None
    closing_advice: ClassVar[tuple[str, str] | None] = None
    Settings: ClassVar[type[Section]] = Section
    heuristics: ClassVar[tuple[type[Any], ...]] = ()
    fallback_rules: ClassVar[tuple[type[Any], ...]] = ()
    num_features: int = 0
    num_choices: int | None = None
    shuffles_instances: bool = False
    problem: Fixed[EnvironmentConfig] = Fixed(_RECONFIGURE)
    constraints: Fixed[Constraints] = Fixed(_RECONFIGURE)
    num_envs: Fixed[int] = Fixed(_RECONFIGURE)
    episode_length: Fixed[int] = Fixed(_RECONFIGURE)
    num_agents: Fixed[int] = Fixed(_RECONFIGURE)
    num_resources: Fixed[int] = Fixed(_RECONFIGURE)
    cells: Fixed[tuple[int, int, int]] = Fixed(_RECONFIGURE)

    def __init__(self, problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> None:
        """Set up ``num_envs`` parallel environments for ``problem``, subject to ``constraints``."""
        if problem.patience is not None and not self.has_patience:
            raise ConfigurationError(
                f"environment.patience: must be null, got {problem.patience!r}. The scenario "
                f"{problem.dynamics.kind!r} (environment.dynamics.kind) has no queues with deadlines"
            )
        if self.has_price_trace and not self.has_patience:
            raise ConfigurationError(f"{type(self).__name__}.has_price_trace needs a subclass of Queues")
        if not set(self.shared_metrics or ()) <= set(SHARED_METRICS):
            raise ConfigurationError(
                f"{type(self).__name__}.shared_metrics: must be a tuple of names from "
                f"{', '.join(SHARED_METRICS)}, got {self.shared_metrics!r}. Figures with other names "
                "are always shown"
            )
        for setting, names in (
            ("agent_names", problem.agent_names),
            ("resource_limits", problem.resource_ids),
        ):
            if twins := find_case_duplicates(names or ()):
                warn_once(f"environment.{setting}: {twins[0]!r} and {twins[1]!r} differ only in case")
        self.problem = problem
        self.constraints = constraints
        self.num_envs = num_envs
        self.settings = self.options_of(problem)
        self.episode_length = problem.max_episode_length
        self.num_agents, self.num_resources = constraints.fair_share.shape
        self.cells = (num_envs, self.num_agents, self.num_resources)

    @classmethod
    def options_of(cls, problem: EnvironmentConfig) -> Any:
        """Return the scenario's validated `Settings`."""
        builtin = getattr(problem.dynamics, problem.dynamics.family, None)  # a section of its own
        options = problem.dynamics.training_options
        if READING not in cls.Settings.model_fields:  # a run stores it beside any option called orders
            options = {name: value for name, value in options.items() if name != READING}
        if not cls.__module__.startswith("camac_dra."):  # the package's readers call `local_copy` themselves
            options = with_local_paths(options)
        return builtin or checked(cls.Settings, options, "environment.dynamics.options")

    @classmethod
    def score_metric(cls, problem: EnvironmentConfig) -> ScoreMetric:
        """Return the metric that decides the best checkpoint, the rival, the verdict and benchmarks.

        It may be one of the `figures`. The default is the objective, or the reward if that differs from it.
        """
        rewards_efficiency = problem.reward_function == "efficiency" and problem.reward_fn is None
        return EFFICIENCY if rewards_efficiency else REWARD

    @classmethod
    def data_sizes(cls, problem: EnvironmentConfig) -> dict[str, Any]:
        """Return the environment settings that the scenario's data decide, such as ``num_agents``."""
        return {}

    @classmethod
    def room_for_data(cls, problems: Sequence[EnvironmentConfig]) -> dict[str, Any]:
        """Return the agents and resources that hold the data of all ``problems``, which differ only in data.

        Unlike `data_sizes`, these settings are fixed for a run, and the command line can overrule them.
        """
        return {}

    @classmethod
    def steps_needed(cls, problem: EnvironmentConfig) -> int:
        """Return the episode length that plays the data to their end, or 0 if any length will do."""
        return 0

    @classmethod
    def evaluation_batches(
        cls, problem: EnvironmentConfig, num_episodes: int
    ) -> list[tuple[EnvironmentConfig, int]]:
        """Split an evaluation into problems, each with its number of episodes. Data may allow fewer."""
        return [(problem, num_episodes)]

    @classmethod
    def data_options(cls, path: str) -> tuple[dict[str, Any], int | None] | None:
        """Return the options that select a ``--data`` file, if supported, and its episodes, if fixed."""
        return None

    @classmethod
    def select_data(
        cls, problem: EnvironmentConfig, path: str, *, trains: bool
    ) -> tuple[dict[str, Any], int | None] | None:
        """Return `data_options`. Override this if they depend on the problem, or on whether it ``trains``.

        ``problem.held_out()`` has the options of flags such as ``--sheet``, but not yet the file. Options
        that are returned under ``evaluation`` apply only to the test.
        """
        return cls.data_options(path)

    @classmethod
    def unused_options(cls, problem: EnvironmentConfig) -> tuple[str, ...]:
        """Return the options that have no effect on the selected data. The command line refuses them."""
        return ()

    @classmethod  # noqa: B027
    def check_data(cls, problem: EnvironmentConfig) -> None:
        """Raise `TraceError` if the user's file has several readings. A stored run's file is not checked."""

    @classmethod
    def data_notes(cls, problem: EnvironmentConfig) -> tuple[str, ...]:
        """Return sentences for the screen and the report on how the user's file was read."""
        return ()

    def choose_instances(self, count: int, rng: np.random.Generator, episode: int) -> np.ndarray:
        """Return the indices (B,) of the instances that `begin` should start, out of a file's ``count``.

        They follow the file's order, and ``rng`` is not used, except in a training worker. Each worker draws
        its own at random, so that no part of the file depends on a worker that is late or lost.
        """
        if self.shuffles_instances:
            return np.resize(rng.permutation(count), self.num_envs)
        return (episode * self.num_envs + np.arange(self.num_envs)) % count

    @abstractmethod
    def begin(self, rng: np.random.Generator, episode: int) -> World:
        """Start a new episode in every environment, and return the scenario's initial state.

        ``episode`` counts the episodes since the environment was last seeded, starting from 0, or from
        the episodes so far in a resumed run.
        """

    @abstractmethod
    def draw(self, rng: np.random.Generator, time: int) -> Any:
        """Sample the exogenous events of step ``time``; called once per step, in order.

        The result is an array, or a dict or dataclass of arrays (B or 1, ...). The last call, with ``time``
        equal to ``episode_length``, is used only for the final observation.
        """

    @abstractmethod
    def offer(self, world: World, draw: Any) -> Offer:
        """Return the step's maximum requests, capacities and prices, without side effects."""

    @abstractmethod
    def settle(self, world: World, draw: Any, grants: np.ndarray) -> tuple[World, Outcome]:
        """Apply the grants (B, N, R) and return the next state and the outcome, without side effects."""

    def settle_in_place(self, world: World, draw: Any, grants: np.ndarray) -> tuple[World, Outcome]:
        """Like `settle`, but free to overwrite ``world``. Override it if a copy costs more than the step.

        The environment calls it with ``whole_episodes``, unless marginal credit re-runs the step, or a
        subclass overrides only `settle`.
        """
        return self.settle(world, draw, grants)

    def plan(self, weights: np.ndarray, draws: Sequence[Any]) -> Plan | None:
        """Return the optimal plan for whole episodes whose random events are known in advance.

        ``draws`` holds the result of `draw` for every step. ``weights`` (B, N) holds each agent's weight in
        the objective. The default implementation returns None, which means that the optimum is unknown.

        Raises:
            OracleError: the optimum cannot be computed.
        """
        return None

    def features(self, state: EnvironmentState) -> np.ndarray | None:
        """Return the scenario's extra observation features; by default, `Offer.features`.

        Override this method if a feature depends on the agents' earlier requests. An example is the load on a
        resource in the previous step.
        """
        return state.offer.features

    def figures(self, world: World) -> dict[str, np.ndarray]:
        """Return scenario-specific episode metrics, (B,) each, such as a makespan or a profit.

        They are reported alongside the metrics that all scenarios share.
        """
        return {}

    def redefined_metrics(self, world: World) -> dict[str, np.ndarray]:
        """Return the scenario's own values, (B,) each, for those of the `shared_metrics` that need them.

        The usual ones count steps, which is wrong if steps differ in duration.
        """
        return {}

    def cut_off_share(self, world: World) -> np.ndarray | None:
        """Return the share (B,) of each episode's data that it ended too early for, if that can happen."""
        return None

    def data_records(self) -> Records | None:
        """Return the recorded data, by which test data are told from training data; None if generated."""
        return None

    def elapsed(self, world: World, time: int) -> int:
        """Return how much of ``episode_length`` has passed after ``time`` steps; episodes end with all of it.

        Override it if the number of steps depends on the actions. The length is then only nominal.
        """
        return time

    def is_finished(self, world: World) -> bool:
        """Return whether further steps would change nothing in any of the episodes."""
        return False

    def schedules(self, world: World) -> tuple[Schedule, ...]:
        """Return the schedule of each finished episode, if the scenario ``makes_schedules``."""
        return ()

    def useful(self, draw: Any, requests: np.ndarray) -> np.ndarray | None:
        """Return the amount of demand (B, N, R) that would be served if every request were granted in full.

        Marginal credit assignment needs each agent's effect on the other agents. If this method returns an
        array, the environment computes that effect in closed form. If it returns None, as it does by default,
        the environment re-runs the step once per agent, with that agent left out.

        Override this method only if both of these conditions hold:

        - The demand served is proportional to the grant.
        - Unserved demand either waits or is lost.
        """
        return None

    def clock(self, time: int) -> tuple[np.ndarray | float, np.ndarray | float]:
        """Return the sine and cosine of the time of day, (B, 1) each; zeros if there is no daily cycle."""
        return 0.0, 0.0


def day_length(dynamics: Dynamics) -> int:
    """Return the number of steps that agents treat as a day."""
    steps = getattr(dynamics, "steps_per_day", None)
    return _DEFAULT_DAY if steps is None or steps < _MIN_DAY else round(steps)


def take_rows(table: np.ndarray, rows: np.ndarray) -> np.ndarray:
    """Return a copy of ``table[rows]``, with NaN where a row's index is negative."""
    values = table[np.maximum(rows, 0)]
    values[rows < 0] = np.nan
    return values


def dynamics_class(problem: EnvironmentConfig) -> type[Dynamics]:
    """Return the class of the scenario that ``problem`` names.

    Raises:
        ConfigurationError: the scenario's dotted path does not name a `Dynamics` subclass.
    """
    kind = problem.dynamics.kind
    cls = import_callable(KINDS[kind].path if kind in KINDS else kind, "environment.dynamics.kind")
    if not (isinstance(cls, type) and issubclass(cls, Dynamics)):
        raise ConfigurationError(
            f"environment.dynamics.kind: must be one of {', '.join(KINDS)}, or the dotted path of a "
            f"Dynamics subclass, got {kind!r}. That path refers to {cls!r}, which is not a Dynamics subclass"
        )
    return cls


def fit_to_data(problem: EnvironmentConfig) -> EnvironmentConfig:
    """Return ``problem`` with the `Dynamics.data_sizes` and the inherited defaults of its scenario.

    Raises:
        ConfigurationError: another setting contradicts these sizes.
        TraceError: the scenario's data are malformed.
    """
    scenario = dynamics_class(problem)
    return _resized(problem.with_defaults_of(scenario), scenario.data_sizes(problem))


def _resized(problem: EnvironmentConfig, sizes: dict[str, Any]) -> EnvironmentConfig:
    if not sizes:
        return problem
    fitted = problem.model_copy(update=sizes)
    for path, rule in fitted.contradictions():
        raise ConfigurationError(f"environment.{path}: {rule}")
    return fitted


def fit_run_to_data(config: Config) -> Config:
    """Return ``config`` with `fit_to_data` applied to its environment."""
    return config.model_copy(update={"environment": fit_to_data(config.environment)})


def make_room_for_data(config: Config, fixed: Collection[str], *, trains: bool) -> Config:
    """Return ``config`` with room and steps for its test data, and for its training data if it ``trains``.

    ``fixed`` holds the dotted paths of the settings to keep.

    Raises:
        ConfigurationError: another setting contradicts these sizes.
        TraceError: the scenario's data are malformed.
    """

    def played(problem: EnvironmentConfig) -> list[EnvironmentConfig]:
        return [problem, problem.held_out()] if trains else [problem.held_out()]

    problem = config.environment
    scenario = dynamics_class(problem)
    kept = {path.split(".")[1] for path in fixed if path.startswith("environment.")}
    sizes = scenario.room_for_data(played(problem))
    problem = _resized(problem, {name: size for name, size in sizes.items() if name not in kept})
    steps = max(map(scenario.steps_needed, played(problem)))
    if steps > problem.max_episode_length and "max_episode_length" not in kept:
        if "max_episode_length" in problem.model_fields_set:
            warn_once(
                f"environment.max_episode_length: raised from {problem.max_episode_length} to {steps}, so "
                "that episodes hold the data. A value on the command line is kept"
            )
        problem = _resized(problem, {"max_episode_length": steps})
    return config.model_copy(update={"environment": problem})


def make_dynamics(problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> Dynamics:
    """Create the scenario that ``problem`` names, for ``num_envs`` environments.

    Raises:
        TraceError: a trace file is missing or malformed.
        ConfigurationError: a scenario setting is invalid, or its data do not match the rest of the problem.
    """
    dynamics = dynamics_class(problem)(problem, constraints, num_envs)
    if (steps := dynamics.steps_needed(problem)) > problem.max_episode_length:
        warn_once(
            f"environment.max_episode_length: episodes of {problem.max_episode_length} steps may end before "
            f"their data do, which distorts the results. Set it to {steps}"
        )
    return dynamics
