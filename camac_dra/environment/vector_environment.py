"""The allocation problem, vectorised: B environments of N agents that share R resources under K capacities.

In each step, agents observe their pending demand and request resources. An optional agreement among the
agents may reduce these requests. If the requests still exceed a capacity, contention makes part of that
capacity unusable. An allocation mechanism then decides how much each agent is granted. Served demand leaves
the queues, and unserved demand waits or is lost. Finally, every agent receives a reward.

Axes, always in this order: B environments, N agents, R resources, K capacity groups.
"""

import copy
import json
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any, cast

import numpy as np
from gymnasium import spaces

from camac_dra.config.schema.environment import OBJECTIVES, SUM_OVER_RESOURCES, EnvironmentConfig
from camac_dra.config.schema.resolver import as_mechanism
from camac_dra.environment.agreement import AGREEMENTS, Agreement, AgreementContext, apply_agreement
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.contention import ContentionModel
from camac_dra.environment.dynamics_api import Dynamics, fit_to_data, make_dynamics
from camac_dra.environment.episode_log import CONNECT, EpisodeLog, logged_calls
from camac_dra.environment.finite import check_finite
from camac_dra.environment.observations.observer import GraphObserver, Observer, make_observer
from camac_dra.environment.observations.row_space import RowSpace
from camac_dra.environment.request_reader import RequestReader
from camac_dra.environment.rewards.metrics import Totals, compute_episode_metrics
from camac_dra.environment.rewards.objective import Objective, drawn_weights
from camac_dra.environment.rewards.reward import Preferences, Rewarder, switched_shares
from camac_dra.environment.settings import environment_section, generators
from camac_dra.environment.state import EnvironmentState, Outcome, repeated
from camac_dra.environment.step import Step, build_state
from camac_dra.environment.topology import CurrentTopology, Topology
from camac_dra.environment.vector_api import StepResult
from camac_dra.utils.customisation import Fixed
from camac_dra.utils.errors import ActionError, CheckpointError, ConfigurationError, check_integer
from camac_dra.utils.shop import Schedule

MakeDynamics = Callable[[EnvironmentConfig, Constraints, int], Dynamics]

_ENDLESS = 2**40  # steps: 35 years at a thousand a second


class VectorEnvironment:
    """A batch of B allocation environments that run in lockstep, with an array interface.

    All environments are at the same step of their episodes. One seed spawns separate generators for exogenous
    events, the mechanism, communication and preferences. The same seed therefore gives the same demand,
    prices and outages regardless of the actions, so policies can be compared on identical episodes.

    Attributes:
        config: the ``environment`` section, with the sizes that the scenario's data decide.
        state: the state that policies may read before deciding (see `EnvironmentState`).
        observations: (B, N, *observation_shape) float32, as last returned by ``reset`` or ``step``.
        constraints: the capacities that groups of agents share, each agent's own limits, and the resources
            that each agent may use.
        agreement: a rule that reduces the agents' requests before they compete for capacity, or None.
        rewarder: computes the rewards, including how much credit each agent gets for the team's result.
        whole_episodes: set it if you only play episodes to their end. They then end as soon as the scenario
            `Dynamics.is_finished`, and no steps are logged for `get_state`, which saves time and memory.
        switch_cost: the penalty of ``training.switch_cost``, which lowers rewards but not the objective.
        schedules: those of the last finished episodes, if the scenario makes schedules.
    """

    constraints: Fixed[Constraints] = Fixed("Create a new environment with environment.constraints")
    dynamics: Fixed[Dynamics] = Fixed("Create a new environment with environment.dynamics.kind")
    # Set when an episode begins
    state: EnvironmentState
    observations: np.ndarray
    _totals: Totals
    _objective: Objective
    _reward_objective: Objective  # differs from `_objective` only with a deferral price
    _log: EpisodeLog

    def __init__(
        self,
        config: EnvironmentConfig | Mapping[str, Any],
        num_envs: int = 1,
        seed: int | None = None,
        agreement: Agreement | None = None,
        autoreset: bool = True,
        dynamics: MakeDynamics = make_dynamics,
        alike: int = 1,
        endless: bool = False,
    ) -> None:
        """Build ``num_envs`` environments; call ``reset`` before the first step.

        Args:
            config: the ``environment`` section, or a full configuration.
            num_envs: the number of environments, B.
            seed: seed of the first ``reset``; defaults to ``config.seed``.
            agreement: a rule that reduces the agents' requests before they compete for capacity; defaults to
                the rule that ``config`` names.
            autoreset: start a new episode as soon as one ends (see `StepResult`). Without it, stepping past
                the end raises ``ActionError``.
            dynamics: a function that builds the scenario. It receives the ``environment`` section, the
                `Constraints` and a number of environments. The default builds the scenario in ``config``.
            alike: the number of environments that run each episode, so that policies can be compared side
                by side. For example, with ``num_envs=6`` and ``alike=2``, environments 3 to 5 see the same
                episodes as environments 0 to 2.
            endless: run one episode that never ends, as when controlling a real system. ``dynamics`` must be
                able to produce steps indefinitely. To keep memory use constant, steps are not logged, so
                `get_state` is unavailable. Observations always report that half the episode has elapsed.

        Raises:
            ConfigurationError: a setting, ``num_envs`` or ``seed`` is invalid.
            TraceError, TopologyError: a trace or graph file is invalid.
        """
        self.config = fit_to_data(environment_section(config))
        seed = self.config.seed if seed is None else check_integer("seed", seed, 0, ConfigurationError)
        _check_num_envs(num_envs, alike)
        self.num_envs = num_envs
        self._tile = partial(repeated, copies=alike, num_envs=num_envs // alike)
        self.num_agents = self.config.num_agents
        self.num_resources = self.config.num_resources
        self.agent_ids = self.config.agent_ids
        self.resource_ids = self.config.resource_ids
        self.endless = endless
        self.whole_episodes = False
        self.switch_cost = 0.0
        self.schedules: tuple[Schedule, ...] = ()
        self.episode_length = _ENDLESS if endless else self.config.max_episode_length
        self.agreement = agreement
        if agreement is None and self.config.agreement is not None:
            self.agreement = AGREEMENTS[self.config.agreement]
        self.autoreset = autoreset
        self.constraints = Constraints.from_config(self.config)
        self.num_groups = self.constraints.num_groups
        self._topology = CurrentTopology(
            Topology.generate(self.config.topology, self.agent_ids, self.config.topology_options)
        )
        self.dynamics = dynamics(self.config, self.constraints, num_envs // alike)
        self._preferences = Preferences(self.config, num_envs)
        self._observer = self._build_observer()
        self._reader = RequestReader(self.config, self.constraints, num_envs)
        self._contention_model = ContentionModel(self.config, self.constraints)
        self.rewarder = Rewarder(self.config, self.constraints, self._preferences)
        self._all_present = np.ones((num_envs, self.num_agents), bool)
        self._first_episode = 0
        self._seed_generators(seed)
        self._deferral_price: float | None = None
        self._by_resource = False
        self._over = True
        self._size = (num_envs, self.num_agents, self.num_resources, self.num_groups)

    def _build_observer(self) -> Observer:
        """Create the `Observer`. In an endless episode, it always reports that half the time has elapsed."""
        config = self.config
        if self.endless:  # mid-episode is furthest from both the empty start and the final rush
            config = config.model_copy(update={"max_episode_length": _ENDLESS, "horizon": 2 * _ENDLESS})
        num_preferences = self._preferences.num_features
        topology = cast(Topology, self._topology)
        return make_observer(
            config, self.constraints, topology, self.dynamics, self.num_envs, num_preferences
        )

    @property
    def topology(self) -> Topology:
        """The communication graph. An assigned one applies from the next step; the spaces stay the same."""
        return self._topology.topology

    @topology.setter
    def topology(self, topology: Topology) -> None:
        self._topology.assign(topology)

    # Spaces and actions -----------------------------------------------------------------------------

    @property
    def single_observation_space(self) -> spaces.Box:
        """The observation space of one agent (float32)."""
        kind = RowSpace if len(self._observer.shape) == 2 else spaces.Box
        return kind(-np.inf, np.inf, self._observer.shape, np.float32)

    @property
    def single_action_space(self) -> spaces.Space[Any]:
        """The action space of one agent.

        An action takes one of three forms: a single discrete request level that applies to all resources, a
        discrete level for each resource, or a continuous fraction of the maximum request for each resource.
        """
        return self._reader.space

    @property
    def present(self) -> np.ndarray:
        """A boolean array (B, N) that is True for the agents that act in the next step."""
        present = self.state.offer.present
        return self._all_present if present is None else present

    @property
    def elapsed(self) -> int:
        """The part of ``episode_length`` that has passed; see `Dynamics.elapsed`."""
        return self.dynamics.elapsed(self.state.world, self.state.time)

    def requests_from_actions(self, actions: np.ndarray) -> np.ndarray:
        """Convert ``actions`` to requests (B, N, R) in the current state, ignoring absent agents.

        Args:
            actions: discrete actions are request levels, of shape (B, N) or (B, N, R). Continuous actions are
                fractions in [0, 1] of the maximum request, of shape (B, N, 1) or (B, N, R). If agents trade
                in a market, the actions are bids.

        Raises:
            ActionError: an action is out of range, of the wrong type or not finite, or the shape is wrong.
        """
        return self._reader.from_actions(actions, self.state)

    def grants_of(self, requests: np.ndarray) -> np.ndarray:
        """Return the grants that ``requests`` would receive, without advancing the environment.

        ``requests`` is (B, N, R), in resource units.

        Raises:
            ActionError: a request is negative or NaN, or the shape does not fit.
        """
        clipped = self._reader.from_amounts(requests, self.state)
        step = self._trial_step()
        return replace(step, agree=None).simulate(clipped).resolution.grants

    @property
    def agrees_by_resolver(self) -> bool:
        """Whether the conflict resolver decides who gives way, in place of the protocol's objective."""
        return getattr(self.agreement, "yields_to_resolver", False) and self.config.has_own_resolver

    def agreed(self, requests: np.ndarray, *, by_resolver: bool = False) -> np.ndarray:
        """Return the requests (B, N, R) as they would be after coordination, without taking a step.

        Ordinary ``requests`` (B, N, R) pass through the agents' agreement, a rule that may reduce them, if
        one is set. Bids (B, N, P, R) are turned into requests by clearing the market. With ``by_resolver``,
        the conflict resolver reduces them, whatever the agreement.
        """
        clipped = self._reader.from_amounts(requests, self.state)
        step = self._trial_step()
        if by_resolver:
            step = replace(step, agree=None, by_resolver=True)
        return step.simulate(clipped).requests

    def worth(self, grants: np.ndarray) -> np.ndarray:
        """Return the value (B, N) that each agent would earn from ``grants`` (B, N, R), without stepping."""
        state = self.state
        outcome = self.dynamics.settle(state.world, state.draw, grants)[1]
        return self._objective.values(state.price, grants, outcome)

    # Episodes ---------------------------------------------------------------------------------------

    def reset(self, seed: int | None = None) -> np.ndarray:
        """Start new episodes in all environments and return observations (B, N, *observation_shape) float32.

        If ``seed`` is given, the random generators are reseeded. Otherwise they continue from their current
        state, so every reset gives new episodes.

        Raises:
            ConfigurationError: the seed is negative or not an integer. The environment is left unchanged.
        """
        if seed is not None:
            self._seed_generators(check_integer("seed", seed, 0, ConfigurationError))
        self._begin_episodes()
        return self._observe()

    def step(self, actions: np.ndarray) -> StepResult:
        """Advance all environments by one step; see `requests_from_actions` for the format of ``actions``.

        The result's ``info`` holds these arrays, which belong to the environment and must not be modified:

        - `requests` (after any agreement), `grants`, `demanded` (new demand), `served`, `pending`, `backlog`
          and `lost`: (B, N, R), in resource units.
        - `values`: (B, N), each agent's value before credit assignment.
        - `capacity`, `load` and `overload`: (B, K, R). The B axis may have length 1.
        - `price`: (B, N, R). The B and N axes may have length 1.

        If reward_function is not `efficiency`, ``info`` also holds the following arrays, where O is the
        number of `OBJECTIVES`:

        - `objectives`: (B, N, O), each agent's value before credit assignment.
        - `objective_rewards`: (B, N, O), each agent's reward after credit assignment.
        - `preferences`: (B, O), the objective weights.

        Raises:
            ActionError: the actions are invalid, or the episode is over and ``autoreset`` is off.
            ConfigurationError: the dynamics produce a reward or an observation that is not finite.
        """
        self._check_running()
        requests = self.requests_from_actions(actions)
        if not (self.endless or self.whole_episodes):
            self._log.record("step", actions)
        return self._advance(requests)

    def step_requests(self, requests: np.ndarray) -> StepResult:
        """Advance one step with requests (B, N, R) in resource units instead of actions.

        Requests above an agent's maximum request are clipped.

        Raises:
            ActionError: a request is negative or NaN, the shape does not fit, or the episode is over.
        """
        self._check_running()
        clipped = self._reader.from_amounts(requests, self.state)
        if not (self.endless or self.whole_episodes):
            self._log.record("step_requests", clipped)
        return self._advance(clipped)

    def measures(self) -> list[dict[str, float]]:
        """Return the metrics of each environment's episode so far.

        They come from `compute_episode_metrics`, `Dynamics.redefined_metrics` and `Dynamics.figures`. In
        addition, ``earned`` is the total reward before credit assignment and before any reward shaping.
        """
        rows = compute_episode_metrics(self._totals, self.constraints, self.state.time)
        for env_index, row in enumerate(rows):
            if self.config.reward_fn is not None:
                row["earned"] = float(self._totals.earned[env_index])
            elif self.preferences is None:
                row["earned"] = row["efficiency"]
            else:
                parts = [row[f"objective_{name}"] for name in OBJECTIVES]
                row["earned"] = float(self.preferences[env_index] @ parts)
        world = self.state.world
        columns = {**self.dynamics.redefined_metrics(world), **self.dynamics.figures(world)}
        if (cut_off := self.dynamics.cut_off_share(world)) is not None:
            columns = {**columns, "cut_off": cut_off}
        for name, column in columns.items():
            for row, value in zip(rows, column, strict=True):
                row[name] = float(value)
        return rows

    def set_mechanism(self, mechanism: str | Callable[..., Any]) -> None:
        """Switch to another conflict resolver, in any form of ``environment.mechanism``, between episodes."""
        config = self.config.with_value("mechanism", as_mechanism(mechanism))
        self._contention_model = ContentionModel(config, self.constraints)
        self.config = config

    @contextmanager
    def own_rows_only(self) -> Iterator[None]:
        """Reduce ``graph`` observations to the agents' own rows (B, N, 1, F + 1) within the block.

        That suits agents that hear their neighbours by message. Call it during an episode.
        """
        observer = self._observer
        assert isinstance(observer, GraphObserver)
        observer.shows_neighbours = False
        self.observations = self.observations[:, :, :1].copy()
        try:
            yield
        finally:
            observer.shows_neighbours = True
            self._observe()

    def set_deferral_price(self, price: float | None) -> None:
        """Configure the reward shaping that assumes that waiting demand will be served later at ``price``.

        ``price`` must not be negative; see `Objective.deferring` for how it is used. A price of None switches
        the shaping off. The change takes effect at the next reset. The shaping is a training aid, and affects
        no metric except ``reward``.
        """
        self._deferral_price = price

    def set_rewards_by_resource(self, wanted: bool) -> None:
        """Choose whether future steps also report each agent's reward broken down by resource.

        The breakdown is returned in `StepResult.rewards_by_resource`.

        Raises:
            ConfigurationError: the breakdown is requested, but the configuration does not allow it. Resources
                must be served independently, and a reward must be a sum of one term per resource.
        """
        if wanted:
            self.config.must_have("for rewards by resource", **SUM_OVER_RESOURCES)
        self._by_resource = wanted

    @property
    def preferences(self) -> np.ndarray | None:
        """The current objective weights (B, O), or None if ``reward_function`` is ``efficiency``."""
        return self._preferences.now

    def set_preference(self, weights: Mapping[str, float] | Sequence[float] | None) -> None:
        """Use fixed objective weights in observations and rewards, starting at the next reset.

        The weights are normalised to sum to 1. If ``weights`` is a mapping, any objective that it omits gets
        weight 0. Pass None to go back to sampling new weights for each episode.

        Raises:
            ConfigurationError: objective_weights is not `sampled`, or the weights are invalid.
                The environment is left unchanged.
        """
        self._preferences.fix(weights)

    def get_state(self) -> dict[str, Any]:
        """Return the complete state as a nested dict of arrays, numbers and strings.

        Raises:
            ActionError: no episode has started, or the environment is endless.
        """
        if self.endless:
            raise ActionError(
                "get_state: an environment created with endless=True cannot be saved. Restoring a state "
                "replays the episode's steps, and an endless environment does not record them"
            )
        if self.whole_episodes:
            raise ActionError("get_state: needs the log of steps, which whole_episodes turns off")
        if not hasattr(self, "state"):
            raise ActionError("get_state: no episode has started; call reset() first")
        return {"size": np.array(self._size), **self._log.to_dict()}

    def set_state(self, state: dict[str, Any]) -> None:
        """Restore a state saved by ``get_state`` in an environment of the same configuration and size.

        Raises:
            CheckpointError: the state is from an environment of a different size. Nothing is changed.
        """
        size = tuple(np.asarray(state.get("size", ())).tolist())
        if size != self._size:
            raise CheckpointError(
                "the saved state comes from an environment of a different size. It was saved with "
                f"(num_envs, agents, resources, groups) = {size}, but this "
                f"environment has {self._size}"
            )
        for name, text in state["rngs"].items():
            self._rngs[name].bit_generator.state = json.loads(text)
        self._episode = int(state["episode"])
        self._preferences.fixed = np.array(state["preference"]) if len(state["preference"]) else None
        self.topology.changes = np.asarray(state.get("topology", np.zeros((0, 3))))
        self._begin_episodes()
        self._observe()
        autoreset = self.autoreset
        self.autoreset = False
        for name, argument in logged_calls(state):
            if name == CONNECT:
                self.topology.changes = argument
            else:
                getattr(self, name)(argument)
        self.autoreset = autoreset

    def close(self) -> None:
        """End the running episodes, so that ``reset`` must be called before the next step.

        The environment holds no files or connections that need closing.
        """
        self._over = True

    # The step ---------------------------------------------------------------------------------------

    def _advance(self, requests: np.ndarray) -> StepResult:
        """Run one step with requests (B, N, R) that are already validated and clipped."""
        state = self.state
        active = self.present
        step = self._current_step(self._rngs["mechanism"])
        in_place = self.whole_episodes and self.rewarder.credit != "marginal"
        step_outcome = step.simulate(requests, in_place=in_place)
        inputs = (state.price, step_outcome.resolution.grants, step_outcome.outcome)
        objective = self._reward_objective
        values = earned = self._objective.values(*inputs)
        self._totals.add(state, step_outcome, values)
        if self._by_resource:
            earned = objective.by_resource(*inputs)
        elif objective is not self._objective:
            earned = objective.values(*inputs)
        rewards, by_resource, extra = self.rewarder.rewards(
            step, step_outcome, objective, earned, self._totals
        )
        if self.switch_cost:
            grants = step_outcome.resolution.grants
            penalty = self.switch_cost * switched_shares(state.last_grant, grants, self.constraints.unit)
            rewards = rewards - penalty.sum(axis=2)
            by_resource = None if by_resource is None else by_resource - penalty
        check_finite("reward", rewards, self.agent_ids, state, step_outcome.outcome)
        self._totals.reward += rewards.sum(axis=1)
        finished = self.whole_episodes and self.dynamics.is_finished(step_outcome.world)
        elapsed = self.dynamics.elapsed(step_outcome.world, state.time + 1)
        truncated = finished or elapsed >= self.episode_length
        draw = self._tile(self.dynamics.draw(self._rngs["exogenous"], state.time + 1))
        self.state = build_state(
            self.dynamics, draw, state.time + 1, state.weights, step_outcome.world, step_outcome
        )
        result = self._build_result(
            rewards, active, truncated, {**step_outcome.arrays(state), "values": values, **extra}
        )
        result.rewards_by_resource = by_resource
        if step_outcome.outcome.ended is not None:
            result.terminated = step_outcome.outcome.ended
        return result

    def _trial_step(self) -> Step:
        """Return the `_current_step` without advancing any generator."""
        rng = self._rngs["mechanism"]
        return self._current_step(copy.deepcopy(rng) if self._contention_model.is_random else rng)

    def _current_step(self, rng: np.random.Generator) -> Step:
        """Return the `Step` that simulates requests in the current state. ``rng`` draws any lottery."""
        state = self.state
        agree = None
        by_resolver = self.agrees_by_resolver
        if self.agreement is not None and not by_resolver:
            context = AgreementContext.build(
                self.constraints, state.capacity, state.weights, state.offer.most
            )
            agree = partial(apply_agreement, self.agreement, context)
        order = self._contention_model.order(state.offer.order, state.weights, rng)
        return Step(self.dynamics, self._contention_model, state, order, agree, by_resolver)

    def _build_result(
        self, rewards: np.ndarray, active: np.ndarray, truncated: bool, info: dict[str, np.ndarray]
    ) -> StepResult:
        """Return the last step's result, and start new episodes if they ended and ``autoreset`` is on."""
        observations = self._observe()
        over = np.zeros(self.num_envs, bool)
        over[:] = truncated
        result = StepResult(
            observations=observations,
            rewards=rewards,
            terminated=np.zeros(rewards.shape, bool),
            truncated=over,
            active=active,
            present=self.present,
            done=over,
            info=info,
        )
        if truncated:
            result.final_observations = observations
            result.episodes = self.measures()
            if self.dynamics.makes_schedules:
                self.schedules = self.dynamics.schedules(self.state.world)
            result.gave_way = self._totals.gave_way(self.constraints.unit)
            result.requested = (self._totals.requested / self.constraints.unit).sum(axis=2)
            self._over = True
            if self.autoreset:
                self._begin_episodes()
                result.observations = self._observe()
                result.present = self.present
        return result

    # Internals --------------------------------------------------------------------------------------

    def _seed_generators(self, seed: int) -> None:
        self._rngs = generators(seed)
        self._episode = self._first_episode

    def _begin_episodes(self) -> None:
        """Start new episodes in all environments."""
        topology = cast(Topology, self._topology)
        self._log = EpisodeLog(self._rngs, self._episode, self._preferences.fixed, topology)
        rng = self._rngs["exogenous"]
        config = self.config
        weights = self._tile(drawn_weights(config, rng, self.dynamics.num_envs))  # (B, N)
        world = self._tile(self.dynamics.begin(rng, self._episode))
        self.state = build_state(self.dynamics, self._tile(self.dynamics.draw(rng, 0)), 0, weights, world)
        self._episode += 1
        auctions = config.has_auctions
        envs, agents = weights.shape
        self._totals = Totals((envs, agents, self.num_resources), self.num_groups, auctions=auctions)
        self._preferences.begin(self._rngs["preference"])
        self._objective = Objective.of(weights, self.constraints, config)
        self._reward_objective = self._objective
        if self._deferral_price is not None:
            self._reward_objective = self._objective.deferring(weights, self._deferral_price)
        self._observer.begin(weights, self._preferences.now if self._preferences.shown else None)
        self._over = False

    def _observe(self) -> np.ndarray:
        """Return observations of the current state; called once per step."""
        self.observations = self._observer.observe(self.state, self._rngs["communication"])
        check_finite("observation", self.observations, self.agent_ids, self.state)
        return self.observations

    def _check_running(self) -> None:
        if self._over:
            raise ActionError("step: no episode is running; call reset() first")


class UnobservedEnvironment(VectorEnvironment):
    """An environment with empty observations (B, N, 0). Real ones can cost more than the rest of a step."""

    def _observe(self) -> np.ndarray:
        return np.empty((self.num_envs, self.num_agents, 0), np.float32)


def shuffle_instances(env: object) -> None:
    """Have a worker's scenario draw a file's instances at random. Other environments are left alone."""
    if isinstance(env, VectorEnvironment):
        env.dynamics.shuffles_instances = True


def skip_played_instances(env: object, env_steps: int) -> None:
    """Have a scenario go on in its file where a run of ``env_steps`` left off, also after a seeded reset."""
    if isinstance(env, VectorEnvironment):
        env._episode = env._first_episode = math.ceil(env_steps / (env.num_envs * env.episode_length))


def has_plain_rewards(env: VectorEnvironment) -> bool:
    """Return whether an agent's reward is its own part of the objective, without credit or shaping."""
    is_shaped = env.switch_cost or env._reward_objective is not env._objective
    is_replaced = env.config.reward_fn is not None or env.preferences is not None
    return env.rewarder.credit == "individual" and not (is_shaped or is_replaced)


def end_episodes(
    env: VectorEnvironment, num_steps: int, requested: np.ndarray, granted: np.ndarray, outcome: Outcome
) -> StepResult:
    """End episodes that were played in place on a shop's state, and return their total rewards.

    The amounts (B, N, R) and the ``outcome`` are sums over the steps. ``env`` must be one that
    `has_plain_rewards`.
    """
    state = env.state
    rewards = env._objective.values(state.price, granted, outcome)
    check_finite("reward", rewards, env.agent_ids, state, outcome)
    env._totals.add_outcome(outcome, granted, rewards)
    env._totals.requested += requested
    env._totals.reward += rewards.sum(axis=1)
    env.state = build_state(env.dynamics, state.draw, num_steps, state.weights, state.world)
    return env._build_result(rewards, env.present, True, {})


def _check_num_envs(num_envs: int, alike: int) -> None:
    if num_envs < 1:
        raise ConfigurationError(f"num_envs must be at least 1, got {num_envs}")
    if num_envs % alike:
        raise ConfigurationError(
            f"num_envs must be a multiple of the argument 'alike' ({alike}), got {num_envs}. "
            f"The environments are split into {alike} equal batches that run identical episodes"
        )
