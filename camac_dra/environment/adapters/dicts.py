"""The environment as dicts by agent, one episode at a time: for loops written by hand, and agents with a bus;
and the pool of resources that it keeps.

N agents, R resources, K capacity groups.
"""

from __future__ import annotations

import math
import shutil
import sys
from collections.abc import Mapping
from itertools import compress
from typing import Any

import numpy as np
from gymnasium import spaces

from camac_dra.environment.agreement import Agreement
from camac_dra.environment.settings import coordination_section
from camac_dra.environment.vector_api import StepResult
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ActionError, ConfigurationError, ResourceError, check_one_of
from camac_dra.utils.schema.environment import EnvironmentConfig

Observations = dict[str, np.ndarray]
StepTuple = tuple[Observations, dict[str, float], dict[str, bool], dict[str, dict[str, Any]]]

_PER_RESOURCE = {
    "demand": "pending",
    "requested": "requests",
    "granted": "grants",
    "served": "served",
    "lost": "lost",
    "backlog": "backlog",
}  # name in the info of an agent: name in the core's
_MOST_ROWS = 21  # of a table for the terminal
_ROUNDING = 1e-9  # share of a capacity by which amounts that add up to it may exceed it


class ResourcePool:
    """What there is of each resource, and how much of it is taken: never below zero or above the capacity.

    Attributes:
        capacities: how much there is of each resource, taken or not.
        allocated: how much of it is taken.
    """

    def __init__(self, resources: Mapping[str, float]) -> None:
        """Start with everything available; `resources` maps names to capacities, finite and zero or more.

        Raises:
            ResourceError: no resources, or a capacity that is negative or not finite.
        """
        if not resources:
            raise ResourceError("resources must hold at least one resource with its capacity, got none")
        self.capacities = {name: _amount(f"capacity of {name!r}", size) for name, size in resources.items()}
        self.allocated = dict.fromkeys(self.capacities, 0.0)

    def allocate(self, resource_id: str, amount: float) -> bool:
        """Take all of `amount`, or nothing; return whether it was taken.

        Raises:
            ResourceError: an unknown resource, or an amount that is negative or not finite.
        """
        capacity = self._capacity_of(resource_id)
        taken = self.allocated[resource_id] + _amount(f"amount of {resource_id!r}", amount)
        if taken > capacity * (1.0 + _ROUNDING):
            return False
        self.allocated[resource_id] = min(taken, capacity)
        return True

    def deallocate(self, resource_id: str, amount: float) -> float:
        """Give `amount` back, at most what is taken; return how much really came back.

        Raises:
            ResourceError: an unknown resource, or an amount that is negative or not finite.
        """
        self._capacity_of(resource_id)
        returned = min(_amount(f"amount of {resource_id!r}", amount), self.allocated[resource_id])
        self.allocated[resource_id] -= returned
        return returned

    def get_available(self, resource_id: str) -> float:
        """Return how much can be taken now; `ResourceError` for an unknown resource."""
        return self._capacity_of(resource_id) - self.allocated[resource_id]

    def get_utilization(self) -> dict[str, float]:
        """Return the share of each capacity that is taken, from 0 to 1; 0 for a capacity of zero."""
        return {name: self.allocated[name] / size if size else 0.0 for name, size in self.capacities.items()}

    def _capacity_of(self, resource_id: str) -> float:
        return self.capacities[check_one_of("resource", resource_id, self.capacities, ResourceError)]


def _amount(what: str, given: Any) -> float:
    """Return `given` as a float that is finite and not negative, or say what is wrong with it."""
    try:
        amount = float(given)
    except (TypeError, ValueError):
        amount = math.nan
    if not 0.0 <= amount < math.inf:
        raise ResourceError(f"{what} must be a finite number, zero or more, got {given!r}")
    return amount


class Environment:
    """N agents that share R resources, one episode at a time.

    `VectorEnvironment` has the same rules for many copies at once and is what training uses; this face is for
    loops written by hand. Agents enter themselves into `agents`; the environment never looks at them.

    Rewards are what each agent earned, and add up to what `evaluate` says, unless ``environment.credit`` says
    otherwise: with `marginal` they are what agents learn from in training.

    Where the configuration names a protocol, agents agree on what they ask for in every step, as they do in
    training: a model that learned to ask for all it needs relies on it. That holds for a whole configuration
    and for the `environment` section of a loaded one. A `Protocol` on top changes nothing, since what agents
    agreed on fits already.

    Attributes:
        config: the `environment` section with all its defaults, as a dict.
        coordination: the section of that name, for agents that work here; from a `Trainer` they have its.
        agents: agents by id, empty until somebody enters.
        resources: nominal capacities, and what was granted in the last step (at most the capacity).
        topology: who hears whom.
        core: the vectorised environment with one copy.
        agent_ids, resource_ids: names, in the order of all arrays.
        observation_space, action_space: of every agent. What it sees is a row of numbers; with
            ``observation_type`` `graph` one for each neighbour, with `field` one for each action to choose.
        running: whether an episode has begun and not ended.
        episodes_begun: the number of resets, by which agents notice a new episode.
        episode_measures: of the last episode that ended (`measures.episode_measures`); empty before that.
    """

    def __init__(
        self, config: EnvironmentConfig | Mapping[str, Any], agreement: Agreement | None = None
    ) -> None:
        """Build the environment of a whole configuration or of its `environment` section.

        Args:
            config: a dict (or the typed section).
            agreement: what happens between requests and contention; None: what ``config`` says.

        Raises:
            ConfigurationError: a setting is wrong.
            TraceError, TopologyError: a file named by a setting is wrong.
        """
        self.core = VectorEnvironment(config, agreement=agreement, autoreset=False)
        self.core.rewarder.credit = self.core.config.credit or "individual"
        self.config: dict[str, Any] = self.core.config.model_dump()
        self.coordination = coordination_section(config)
        self.agents: dict[str, Any] = {}
        self.topology = self.core.topology
        self.agent_ids = self.core.agent_ids
        self.resource_ids = self.core.resource_ids
        self.observation_space = self.core.single_observation_space
        self.action_space = self.core.single_action_space
        self.resources = ResourcePool(self.core.config.capacities)
        self.running = False
        self.episodes_begun = 0
        self.episode_measures: dict[str, float] = {}
        self._last: StepResult | None = None
        self._index = {agent: number for number, agent in enumerate(self.agent_ids)}

    def reset(self, seed: int | None = None) -> Observations:
        """Start an episode and return the observations of the present agents.

        With a `seed` the episode and those after it are the same every time. Without one the first episode is
        that of `config["seed"]`, and each reset brings the next.

        Raises:
            ConfigurationError: the seed is negative or no whole number; then nothing has changed.
        """
        self.core.reset(seed)
        self.running = True
        self._last = None
        self.episodes_begun += 1
        self.resources.allocated = dict.fromkeys(self.resource_ids, 0.0)
        return self.observations()

    def step(self, actions: Mapping[str, Any] | None) -> Any:
        """Advance by one step with an action for every present agent, or perceive with None.

        Args:
            actions: by agent; a level, an array of levels, or an array of numbers, as `action_space` says;
                those of absent agents are ignored. None returns the current observations and changes nothing;
                where no episode is running, it begins the next one, like `reset`.

        Returns:
            observations: of the agents present in the next decision, (*observation_shape) float32; at the end
                of an episode what would be decided upon next.
            rewards: of every agent; 0 for those who did not take part.
            dones: of every agent, and `__all__`. Episodes are cut off after `max_episode_length` steps, all
                agents at once: bootstrap from the last observations. Before that, an agent is done when it
                leaves, as a charging session does; whoever comes back begins anew.
            info: of every agent, a dict with `demand` (what was pending), `requested`, `granted`, `served`,
                `lost` and `backlog` (what waits now) as arrays (R,) in the resources' own units and the order
                of `resource_ids`; `active` (took part in this step), `present` (takes part in the next one)
                and `truncated` (the episode was cut off before the agent was done). With reward_function
                `weighted` also `objectives` (O,), what the agent earned in each, in the order of
                `OBJECTIVES`.

        Raises:
            ActionError: an action is missing, of an unknown agent, out of range or not finite, or the episode
                is over; then nothing has changed.
        """
        if actions is None:
            return self.observations() if self.running else self.reset()
        return self._by_agent(self.advance(actions))

    def step_requests(self, requests: Mapping[str, Any]) -> StepTuple:
        """Advance by one step with what agents ask for, instead of actions; returns what `step` does.

        Args:
            requests: by agent, an array (R,) in the resources' units and the order of `resource_ids`; what is
                not pending or allowed is cut off. Agents that are left out ask for nothing.

        Raises:
            ActionError: an unknown agent, a request that is negative or NaN or of another length, or the
                episode is over; then nothing has changed.
        """
        shape = (len(self.resource_ids),)
        asked = self._rows("request", requests, shape, np.inf)
        return self._by_agent(self._keep(self.core.step_requests(asked[None])))

    def advance(self, actions: Mapping[str, Any]) -> StepResult:
        """Do what `step` does, but return the core's arrays, with B = 1: for other faces."""
        space = self.action_space
        levels = not isinstance(self.action_space, spaces.Box)
        most = self.core.config.action_size - 1.0 if levels else 1.0
        rows = self._rows("action", actions, space.shape or (), most, levels)
        present = self.core.present[0]
        missing = [repr(agent) for agent in compress(self.agent_ids, present) if agent not in actions]
        if missing:
            raise ActionError(
                f"actions must hold one for every present agent ({present.sum()}),"
                f" got none for {', '.join(missing[:5])}" + ", ..." * (len(missing) > 5)
            )
        return self._keep(self.core.step(rows.astype(space.dtype)[None]))

    def observations(self, everybody: bool = False) -> Observations:
        """Return what the present agents see now, or everybody; copies, so that nobody can change another's
        view of the past.
        """
        named = zip(self.agent_ids, self.core.observations[0].copy(), strict=True)
        return dict(named if everybody else compress(named, self.core.present[0]))

    def render(self, mode: str = "human") -> None:
        """Print the last step: what every agent demanded, asked for and got, and how full the capacities are.

        Raises:
            ConfigurationError: the mode is not `human`.
        """
        if mode != "human":
            raise ConfigurationError(f"mode must be human, got {mode!r}")
        sys.stdout.write("no step was made yet\n" if self._last is None else _table(self.core, self._last))

    def close(self) -> None:
        """End the episode and forget the agents; `reset` starts anew."""
        self.running = False
        self.core.close()
        self.agents.clear()
        self.resources.allocated = dict.fromkeys(self.resource_ids, 0.0)

    def __enter__(self) -> Environment:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _rows(
        self, name: str, given: Mapping[str, Any], shape: tuple[int, ...], most: float, whole: bool = False
    ) -> np.ndarray:
        """Return what present agents are given as an array (N, *shape) of numbers from 0 to ``most``, 0 for
        all others.
        """
        if not self.running:
            raise ActionError("step needs a running episode, got none: call reset() first, and after an end")
        if not isinstance(given, Mapping):
            raise ActionError(f"{name}s must be a dict from agent to {name}, got {type(given).__name__}")
        rows = np.zeros((len(self.agent_ids), *shape))
        for agent, value in given.items():
            if agent not in self._index:
                check_one_of(f"the agent of each {name}", agent, self.agent_ids, ActionError)
            try:
                rows[self._index[agent]] = np.asarray(value, np.float64).reshape(shape)
            except (TypeError, ValueError):
                rows[self._index[agent]] = np.nan
        rows[~self.core.present[0]] = 0.0
        fits = (rows >= 0.0) & (rows <= most) & (not whole or rows == np.rint(rows))  # NaN does not
        if not fits.all():
            agent = self.agent_ids[int(np.argwhere(~fits)[0, 0])]
            kind = "level" if whole else "number"
            size = rows[0].size
            wanted = f"a {kind}" if size == 1 else f"{size} {kind}s"
            end = "up" if np.isinf(most) else f"to {most:g}"
            raise ActionError(f"the {name} of {agent!r} must be {wanted} from 0 {end}, got {given[agent]!r}")
        return rows

    def _keep(self, result: StepResult) -> StepResult:
        """Keep what is asked for between steps."""
        self._last = result
        if result.done[0]:
            self.running = False
            self.episode_measures = result.episodes[0]
        return result

    def _by_agent(self, result: StepResult) -> StepTuple:
        """Return the result of a step by agent."""
        granted = zip(self.resource_ids, result.info["grants"][0].sum(axis=0).tolist(), strict=True)
        capacities = self.resources.capacities
        self.resources.allocated = {name: min(amount, capacities[name]) for name, amount in granted}
        done = bool(result.done[0])
        ended = (result.terminated[0] | done).tolist()
        dones = {**dict(zip(self.agent_ids, ended, strict=True)), "__all__": done}
        rewards = dict(zip(self.agent_ids, result.rewards[0].tolist(), strict=True))
        return self.observations(), rewards, dones, self.infos(result)

    def infos(self, result: StepResult) -> dict[str, dict[str, Any]]:
        """Return what `step` says in ``info`` of a result of `advance`."""
        # (N, R) each, and (N, O)
        columns = {name: result.info[source][0] for name, source in _PER_RESOURCE.items()}
        if "objectives" in result.info:
            columns["objectives"] = result.info["objectives"][0]
        columns["active"], columns["present"] = result.active[0].tolist(), result.present[0].tolist()
        columns["truncated"] = (result.truncated[0] & ~result.terminated[0]).tolist()
        return {
            agent: {name: column[number] for name, column in columns.items()}
            for number, agent in enumerate(self.agent_ids)
        }


def _table(env: VectorEnvironment, result: StepResult) -> str:
    """Return a step of the first copy as text: a row per agent, then one per capacity that binds, the middle
    ones left out where they are many; amounts are in the resources' own units.
    """
    import pandas as pd  # slow to load, and training does not need it

    info = result.info
    names = [
        name if here else f"({name})" for name, here in zip(env.agent_ids, result.active[0], strict=True)
    ]
    cells = {
        (resource, name): info[_PER_RESOURCE[name]][0, :, r]
        for r, resource in enumerate(env.resource_ids)
        for name in ("demand", "requested", "granted", "backlog")
    }
    agents = pd.DataFrame(cells, names)
    agents.loc["all agents"] = agents.sum()
    capacity = info["capacity"][0]  # (K, R)
    group, resource = np.nonzero(np.isfinite(capacity))
    granted = env.constraints.groups.load(info["grants"])[0]  # (K, R)
    groups = pd.DataFrame(
        {
            "capacity": capacity[group, resource],
            "requested, %": 100.0 * info["load"][0, group, resource],
            "granted, %": 100.0 * granted[group, resource] / np.maximum(capacity[group, resource], 1e-12),
        },
        [
            f"{env.constraints.group_names[k]} {env.resource_ids[r]}"
            for k, r in zip(group, resource, strict=True)
        ],
    )
    shown = [
        rows.to_string(
            max_rows=_MOST_ROWS,
            line_width=shutil.get_terminal_size().columns,
            float_format=lambda value: f"{value:,.0f}" if value >= 100.0 else f"{value:.3g}",
        )
        for rows in (agents, groups)
    ]
    absent = "" if result.active.all() else " (in brackets: absent)"
    return "\n\n".join([f"step {env.state.time} of {env.episode_length}{absent}", *shown]) + "\n"
