"""The decision problem: B copies of N agents that share R resources under K capacities, stepped at once.

One step: agents see their pending demand and ask; what they ask may be cut by an agreement; where requests
exceed a capacity, contention makes part of it unusable; a mechanism grants; what is served leaves the queues;
the rest waits or is lost; everybody is rewarded.

Axes, always in this order: B parallel copies, N agents, R resources, K capacity groups.
"""

from __future__ import annotations

import copy
import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
from gymnasium import spaces

from camac_dra.environment.agreement import AGREEMENTS, Agreement, AgreementContext, agreed
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.contention import Contest
from camac_dra.environment.dynamics_api import Dynamics, make_dynamics
from camac_dra.environment.episode_log import CONNECT, EpisodeLog, logged_calls
from camac_dra.environment.finite import check_finite
from camac_dra.environment.observations.observer import make_observer
from camac_dra.environment.request_reader import RequestReader
from camac_dra.environment.rewards.metrics import Totals, episode_measures
from camac_dra.environment.rewards.objective import Objective, drawn_weights
from camac_dra.environment.rewards.reward import Preferences, Rewarder
from camac_dra.environment.settings import environment_section, generators
from camac_dra.environment.state import EnvironmentState, repeated
from camac_dra.environment.step import Step, look
from camac_dra.environment.topology import Topology
from camac_dra.environment.vector_api import StepResult
from camac_dra.utils.errors import ActionError, CheckpointError, ConfigurationError, check_whole
from camac_dra.utils.schema.environment import OBJECTIVES, SUM_OVER_RESOURCES, EnvironmentConfig

MakeDynamics = Callable[[EnvironmentConfig, Constraints, int], Dynamics]

_ENDLESS = 2**40  # steps: 35 years at a thousand a second


class VectorEnvironment:
    """B copies of the allocation problem in lockstep: arrays in, arrays out.

    All copies are at the same step of their episodes. Draws come from generators of this environment's own,
    spawned from one seed (exogenous events, mechanism, communication, preferences): the same seed gives the
    same demand, prices and outages whatever the agents do, so policies can be compared on the same episodes.

    Attributes:
        config: the ``environment`` section.
        state: what may be looked at before deciding (see `EnvironmentState`).
        observations: (B, N, *observation_shape) float32, as last returned by ``reset`` or ``step``.
        constraints: capacity groups, limits, access.
        topology: who hears whom.
        agreement: what happens between request and contention, or None.
        rewarder: what says to whom rewards are credited.
    """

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
        """Build ``num_envs`` copies; they are ready to step after ``reset``.

        Args:
            config: the ``environment`` section, or a whole configuration.
            num_envs: B.
            seed: seed of the first ``reset``; None takes ``config.seed``.
            agreement: what happens between request and contention; None: what ``config`` says.
            autoreset: start a new episode as soon as one ends (see `StepResult`); without it,
                stepping past the end raises ``ActionError``.
            dynamics: makes the field, of the problem, its constraints and ``num_envs``; left out, the one
                that ``config`` names.
            alike: batches of ``num_envs / alike`` copies, one after the other, that meet the same episodes,
                so that policies can be compared while they play side by side.
            endless: the episode never ends, as on a real plant, and ``dynamics`` must last as long. Memory
                stays constant, so `get_state` is refused. Agents see the episode as half over at all times.

        Raises:
            ConfigurationError: a setting, ``num_envs`` or ``seed`` is wrong.
            TraceError, TopologyError: a trace or graph file is wrong.
        """
        self.config = environment_section(config)
        seed = self.config.seed if seed is None else check_whole("seed", seed, 0, ConfigurationError)
        if num_envs < 1:
            raise ConfigurationError(f"num_envs must be at least 1, got {num_envs}")
        if num_envs % alike:
            raise ConfigurationError(f"num_envs must be a multiple of alike, {alike}, got {num_envs}")
        self.num_envs = num_envs
        self._for_all = partial(repeated, copies=alike, num_envs=num_envs // alike)
        self.num_agents = self.config.num_agents
        self.num_resources = self.config.num_resources
        self.agent_ids = self.config.agent_ids
        self.resource_ids = self.config.resource_ids
        self.endless = endless
        self.episode_length = _ENDLESS if endless else self.config.max_episode_length
        self.agreement = agreement
        if agreement is None and self.config.agreement is not None:
            self.agreement = AGREEMENTS[self.config.agreement]
        self.autoreset = autoreset
        self.constraints = Constraints.from_config(self.config)
        self.num_groups = self.constraints.num_groups
        self.topology = Topology.generate(self.config.topology, self.agent_ids, self.config.topology_options)
        self.dynamics = dynamics(self.config, self.constraints, num_envs // alike)
        self._preferences = Preferences(self.config, num_envs)
        extra = self._preferences.num_features
        shown = self.config
        if endless:  # the middle of an episode is furthest from its empty start and from the rush at its end
            shown = shown.model_copy(update={"max_episode_length": _ENDLESS, "horizon": 2 * _ENDLESS})
        self._observer = make_observer(shown, self.constraints, self.topology, self.dynamics, num_envs, extra)
        self._reader = RequestReader(self.config, self.constraints, num_envs)
        self._contest = Contest(self.config, self.constraints)
        self.rewarder = Rewarder(self.config, self.constraints, self._preferences)
        self._everybody = np.ones((num_envs, self.num_agents), bool)
        self._seed_generators(seed)
        self.state: EnvironmentState
        self._totals: Totals
        self._objective: Objective
        self._deferral_price: float | None = None
        self._rewarded: Objective  # what agents are rewarded by: the objective, unless they defer
        self._by_resource = False
        self._over = True
        self._log: EpisodeLog
        self._size = (num_envs, self.num_agents, self.num_resources, self.num_groups)

    # Spaces and actions -----------------------------------------------------------------------------

    @property
    def single_observation_space(self) -> spaces.Box:
        """Observations of one agent, float32."""
        return spaces.Box(-np.inf, np.inf, self._observer.shape, np.float32)

    @property
    def single_action_space(self) -> spaces.Space[Any]:
        """Actions of one agent: a level for the bundle, a level or a number in [0, 1] per resource."""
        return self._reader.space

    @property
    def present(self) -> np.ndarray:
        """(B, N) bool: which agents take part in the next decision."""
        present = self.state.offer.present
        return self._everybody if present is None else present

    def requests_from_actions(self, actions: np.ndarray) -> np.ndarray:
        """Return the requests (B, N, R) that ``actions`` mean now; those of absent agents are ignored.

        Args:
            actions: (B, N) or (B, N, R) levels, or (B, N, 1) or (B, N, R) shares of the largest request in
                [0, 1]; where agents trade, bids.

        Raises:
            ActionError: an action is out of range, of the wrong type or not finite, or the shape is wrong.
        """
        return self._reader.from_actions(actions, self.state)

    def grants_of(self, requests: np.ndarray) -> np.ndarray:
        """Return what requests (B, N, R) in the resources' units would be granted now; nothing changes.

        Raises:
            ActionError: a request is negative or NaN, or the shape does not fit.
        """
        asked = self._reader.from_amounts(requests, self.state)
        step = self._this_step(copy.deepcopy(self._rngs["mechanism"]))
        return replace(step, agree=None).play(asked).resolution.grants

    def agreed(self, requests: np.ndarray) -> np.ndarray:
        """Return what becomes of requests (B, N, R) by the agreement, or of bids (B, N, P, R) by the market;
        nothing changes.
        """
        asked = self._reader.from_amounts(requests, self.state)
        return self._this_step(copy.deepcopy(self._rngs["mechanism"])).play(asked).requests

    def worth(self, grants: np.ndarray) -> np.ndarray:
        """Return what each agent would earn (B, N) in this step with such grants (B, N, R); nothing
        changes.
        """
        state = self.state
        outcome = self.dynamics.settle(state.world, state.draw, grants)[1]
        return self._objective.values(state.price, grants, outcome)

    # Episodes ---------------------------------------------------------------------------------------

    def reset(self, seed: int | None = None) -> np.ndarray:
        """Start new episodes in all copies and return observations (B, N, *observation_shape) float32.

        With a ``seed`` the generators start anew; without one they go on, so that every reset brings other
        episodes.

        Raises:
            ConfigurationError: the seed is negative or no whole number; then nothing has changed.
        """
        if seed is not None:
            self._seed_generators(check_whole("seed", seed, 0, ConfigurationError))
        self._begin_episodes()
        return self._observe()

    def step(self, actions: np.ndarray) -> StepResult:
        """Advance all copies by one step with ``actions`` as in `requests_from_actions`.

        The result's ``info`` holds `requests` (after an agreement), `grants`, `served`, `pending`, `backlog`
        and `lost` (B, N, R) in the resources' units, each agent's `values` (B, N) before credit, `capacity`,
        `load` and `overload` (B, K, R) and `price` (B, N, R), where B and N may be 1. Unless reward_function
        is `efficiency` also, by objective (`OBJECTIVES`), what each agent earned, `objectives`, and is
        credited with, `objective_rewards` (B, N, O), and weights, `preferences` (B, O). These arrays are the
        environment's own: do not write to them.

        Raises:
            ActionError: actions do not fit, or the episode is over and ``autoreset`` is off.
            ConfigurationError: the dynamics lead to a reward or an observation that is not finite.
        """
        self._refuse_if_over()
        requests = self.requests_from_actions(actions)
        if not self.endless:
            self._log.note("step", actions)
        return self._advance(requests)

    def step_requests(self, requests: np.ndarray) -> StepResult:
        """Advance all copies by one step with requests (B, N, R) in the resources' units, cut to the most
        that may be asked for.

        Raises:
            ActionError: a request is negative or NaN, the shape does not fit, or the episode is over.
        """
        self._refuse_if_over()
        asked = self._reader.from_amounts(requests, self.state)
        if not self.endless:
            self._log.note("step_requests", asked)
        return self._advance(asked)

    def measures(self) -> list[dict[str, float]]:
        """Return the measures of each copy's episode so far: `episode_measures`, `Dynamics.figures`, and
        ``earned``, the sum of what is rewarded before it is credited to agents or deferred.
        """
        rows = episode_measures(self._totals, self.constraints, self.state.time)
        for number, row in enumerate(rows):
            if self.config.reward_fn is not None:
                row["earned"] = float(self._totals.earned[number])
            elif self.preferences is None:
                row["earned"] = row["efficiency"]
            else:
                parts = [row[f"objective_{name}"] for name in OBJECTIVES]
                row["earned"] = float(self.preferences[number] @ parts)
        for name, column in self.dynamics.figures(self.state.world).items():
            for row, value in zip(rows, column, strict=True):
                row[name] = float(value)
        return rows

    def set_mechanism(self, mechanism: str | Callable[..., Any]) -> None:
        """Resolve conflicts by another rule, or a function; call it between episodes."""
        config = self.config.with_value("mechanism", mechanism)
        self._contest = Contest(config, self.constraints)
        self.config = config

    def set_deferral_price(self, price: float | None) -> None:
        """Reward agents from the next reset on by `Objective.deferring`, at 0 or more; None: as before.

        That is for learning: all measures but ``reward`` stay as they are.
        """
        self._deferral_price = price

    def set_rewards_by_resource(self, wanted: bool) -> None:
        """Return rewards by resource too, from the next step on, or no longer; see `StepResult`.

        Raises:
            ConfigurationError: rewards are not sums over resources served apart from each other.
        """
        if wanted:
            self.config.must_have("for rewards by resource", **SUM_OVER_RESOURCES)
        self._by_resource = wanted

    @property
    def preferences(self) -> np.ndarray | None:
        """(B, O) weights of the objectives now; None with reward_function `efficiency`."""
        return self._preferences.now

    def set_preference(self, weights: Mapping[str, float] | Sequence[float] | None) -> None:
        """Weigh the objectives like this, and show it, from the next reset on; None: draw weights again.

        Weights are divided by their sum, as drawn ones add up to 1; those left out of a mapping are 0.

        Raises:
            ConfigurationError: objective_weights is not `sampled`, or `checked_weights` refuses them; then
                nothing has changed.
        """
        self._preferences.fix(weights)

    def get_state(self) -> dict[str, Any]:
        """Return everything the future depends on, as a nested dict of arrays, numbers and strings.

        Raises:
            ActionError: no episode was begun, or it is endless.
        """
        if self.endless:
            raise ActionError("get_state: an endless environment keeps no log of its steps to save")
        if not hasattr(self, "state"):
            raise ActionError("get_state: no episode was begun; call reset() first")
        return {"size": np.array(self._size), **self._log.saved()}

    def set_state(self, state: dict[str, Any]) -> None:
        """Continue exactly from what ``get_state`` returned, with the same configuration and size.

        Raises:
            CheckpointError: the state is of an environment of another size; then nothing has changed.
        """
        size = tuple(np.asarray(state.get("size", ())).tolist())
        if size != self._size:
            raise CheckpointError(
                "the state must be of an environment with (copies, agents, resources, groups) = "
                f"{self._size}, got {size}"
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
        for name, given in logged_calls(state):
            if name == CONNECT:
                self.topology.changes = given
            else:
                getattr(self, name)(given)
        self.autoreset = autoreset

    def close(self) -> None:
        """Nothing to release; stepping afterwards needs a reset."""
        self._over = True

    # The step ---------------------------------------------------------------------------------------

    def _advance(self, requests: np.ndarray) -> StepResult:
        """Run one step with requests (B, N, R) that are known to be within what may be asked for."""
        state = self.state
        active = self.present
        step = self._this_step(self._rngs["mechanism"])
        played = step.play(requests)
        seen = (state.price, played.resolution.grants, played.outcome)
        objective = self._rewarded
        values = earned = self._objective.values(*seen)
        self._totals.add(state, played, values)
        if self._by_resource:
            earned = objective.by_resource(*seen)
        elif objective is not self._objective:
            earned = objective.values(*seen)
        rewards, by_resource, extra = self.rewarder.rewards(step, played, objective, earned, self._totals)
        check_finite("reward", rewards, self.agent_ids, state, played.outcome)
        self._totals.reward += rewards.sum(axis=1)
        truncated = state.time + 1 >= self.episode_length
        draw = self._for_all(self.dynamics.draw(self._rngs["exogenous"], state.time + 1))
        self.state = look(self.dynamics, draw, state.time + 1, state.weights, played.world, played)
        result = self._result(rewards, active, truncated, {**played.arrays(state), "values": values, **extra})
        result.rewards_by_resource = by_resource
        if played.outcome.ended is not None:
            result.terminated = played.outcome.ended
        return result

    def _this_step(self, rng: np.random.Generator) -> Step:
        """Return what decides the step besides the requests; lots are drawn from ``rng``."""
        state = self.state
        agree = None
        if self.agreement is not None:
            context = AgreementContext.build(
                self.constraints, state.capacity, state.weights, state.offer.most
            )
            agree = partial(agreed, self.agreement, context)
        order = self._contest.order(state.offer.order, state.weights, rng)
        return Step(self.dynamics, self._contest, state, order, agree)

    def _result(
        self, rewards: np.ndarray, active: np.ndarray, truncated: bool, info: dict[str, np.ndarray]
    ) -> StepResult:
        """Return the step's result, and start new episodes where the old ones are over."""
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
            result.gave_way = self._totals.gave_way(self.constraints.unit)
            self._over = True
            if self.autoreset:
                self._begin_episodes()
                result.observations = self._observe()
                result.present = self.present
        return result

    # Internals --------------------------------------------------------------------------------------

    def _seed_generators(self, seed: int) -> None:
        """Make the generators of this environment from one seed."""
        self._rngs = generators(seed)
        self._episode = 0

    def _begin_episodes(self) -> None:
        """Start new episodes in all copies."""
        self._log = EpisodeLog(self._rngs, self._episode, self._preferences.fixed, self.topology)
        rng = self._rngs["exogenous"]
        config = self.config
        weights = self._for_all(drawn_weights(config, rng, self.dynamics.num_envs))  # (B, N)
        world = self._for_all(self.dynamics.begin(rng, self._episode))
        self.state = look(self.dynamics, self._for_all(self.dynamics.draw(rng, 0)), 0, weights, world)
        self._episode += 1
        self._totals = Totals((*weights.shape, self.num_resources), self.num_groups)
        self._preferences.begin(self._rngs["preference"])
        self._objective = Objective.of(weights, self.constraints, config)
        self._rewarded = self._objective
        if self._deferral_price is not None:
            self._rewarded = self._objective.deferring(weights, self._deferral_price)
        self._observer.begin(weights, self._preferences.now if self._preferences.shown else None)
        self._over = False

    def _observe(self) -> np.ndarray:
        """Return observations of the current state; called once per step."""
        self.observations = self._observer.observe(self.state, self._rngs["communication"])
        check_finite("observation", self.observations, self.agent_ids, self.state)
        return self.observations

    def _refuse_if_over(self) -> None:
        """Raise where there is no running episode."""
        if self._over:
            raise ActionError("step: no episode is running; call reset() first")
