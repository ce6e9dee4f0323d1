"""The single-episode environment with a per-agent dict interface, and its resource pool.

It is intended for custom loops and for agents that use a message bus.

N agents, R resources, K capacity groups.
"""

import shutil
import sys
from collections.abc import Mapping
from itertools import compress
from typing import Any

import numpy as np
from gymnasium import spaces

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.validation import plain, shown
from camac_dra.environment.agreement import Agreement
from camac_dra.environment.settings import coordination_section
from camac_dra.environment.topology import Topology
from camac_dra.environment.vector_api import StepResult
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.customisation import Fixed, is_same, overridden_methods
from camac_dra.utils.errors import ActionError, ConfigurationError, ResourceError, check_amount, check_one_of
from camac_dra.utils.logger import warn_once

Observations = dict[str, np.ndarray]
StepTuple = tuple[Observations, dict[str, float], dict[str, bool], dict[str, dict[str, Any]]]

_PER_RESOURCE = {
    "demand": "pending",
    "requested": "requests",
    "granted": "grants",
    "served": "served",
    "lost": "lost",
    "backlog": "backlog",
}  # maps per-agent info keys to the core environment's info keys
_MAX_ROWS = 21  # row limit of a rendered table
_ROUNDING = 1e-9  # relative tolerance for rounding errors in capacity checks


class ResourcePool:
    """Tracks the allocated amount of each resource, which stays between zero and the capacity.

    Attributes:
        capacities: total amount of each resource.
        allocated: allocated amount of each resource.
    """

    _is_record = False  # whether an environment overwrites `allocated` in each step

    def __init__(self, resources: Mapping[str, float]) -> None:
        """Create an unallocated pool; `resources` maps names to finite, non-negative capacities.

        Raises:
            ResourceError: no resources, or a capacity that is negative or not finite.
        """
        if not resources:
            raise ResourceError("resources is empty. Pass at least one resource with its capacity")
        self.capacities = {
            name: check_amount(f"capacity of {name!r}", size, ResourceError)
            for name, size in resources.items()
        }
        self.allocated = dict.fromkeys(self.capacities, 0.0)

    def allocate(self, resource_id: str, amount: float) -> bool:
        """Allocate `amount` in full or not at all, and return whether the allocation succeeded.

        Raises:
            ResourceError: an unknown resource, or an amount that is negative or not finite.
        """
        if self._is_record:
            warn_once(
                "env.resources only records the grants, so allocate() withholds nothing from the agents"
            )
        capacity = self._capacity_of(resource_id)
        amount = check_amount(f"amount of {resource_id!r}", amount, ResourceError)
        if amount > self.get_available(resource_id) + capacity * _ROUNDING:
            return False
        self.allocated[resource_id] = min(self.allocated[resource_id] + amount, capacity)
        return True

    def deallocate(self, resource_id: str, amount: float) -> float:
        """Release up to `amount` of a resource and return the amount actually released.

        Raises:
            ResourceError: an unknown resource, or an amount that is negative or not finite.
        """
        self._capacity_of(resource_id)
        amount = check_amount(f"amount of {resource_id!r}", amount, ResourceError)
        released = min(amount, self.allocated[resource_id])
        self.allocated[resource_id] -= released
        return released

    def get_available(self, resource_id: str) -> float:
        """Return the unallocated amount; raise `ResourceError` for an unknown resource."""
        return self._capacity_of(resource_id) - self.allocated[resource_id]

    def get_utilization(self) -> dict[str, float]:
        """Return the allocated fraction of each resource, from 0 to 1 (0 if the capacity is zero)."""
        return {name: self.allocated[name] / size if size else 0.0 for name, size in self.capacities.items()}

    def _capacity_of(self, resource_id: str) -> float:
        return self.capacities[check_one_of("resource", resource_id, self.capacities, ResourceError)]


class Environment:
    """An environment in which N agents share R resources, one episode at a time.

    This adapter is for custom loops. Training uses `VectorEnvironment`, which applies the same rules to many
    environments at once.

    By default, rewards are the agents' individual earnings and add up to the total that `evaluate` reports.
    Set ``environment.credit`` to `marginal` to get the rewards used in training.

    If the configuration names a coordination protocol, every step first reduces the agents' requests to fit
    the capacity, as in training. A model that learned to request its full demand relies on this reduction.
    The requests are reduced even if you load a full configuration and pass only its `environment` section.
    If your own loop runs a `Protocol`, the requests already fit, so the reduction leaves them unchanged.

    Attributes:
        config: the `environment` section as a dict, including defaults.
        coordination: the `coordination` settings that the agents use. A `Trainer` replaces them with its own.
        agents: agent objects by id; initially empty. Agents add themselves to this dict, and the environment
            never reads it.
        resources: a `ResourcePool` with each resource's configured capacity and the amount granted in the
            last step. That amount is capped at the capacity.
        core: the underlying `VectorEnvironment`, with one environment.
        agent_ids, resource_ids: names, in the order used by all arrays.
        observation_space, action_space: shared by all agents. An observation is normally a vector. If
            ``observation_type`` is `graph`, it is a matrix with one row per neighbour. If the type is
            `field`, it is a matrix with one row per action.
        running: whether an episode is in progress.
        episodes_begun: the number of resets, which agents use to detect a new episode.
        episode_measures: metrics of the last finished episode (`compute_episode_metrics`); initially empty.
    """

    agent_ids: Fixed[list[str]] = Fixed("Create a new environment with environment.agent_names")
    resource_ids: Fixed[list[str]] = Fixed("Create a new environment with environment.resource_limits")

    def __init__(
        self, config: EnvironmentConfig | Mapping[str, Any], agreement: Agreement | None = None
    ) -> None:
        """Build the environment from a full configuration or its `environment` section.

        Args:
            config: a dict, or an `EnvironmentConfig`.
            agreement: the rule that adjusts the agents' requests before the resources are allocated.
                Defaults to the rule set in ``config``.

        Raises:
            ConfigurationError: a setting is invalid.
            TraceError, TopologyError: a file named by a setting is invalid.
        """
        self.core = VectorEnvironment(config, agreement=agreement, autoreset=False)
        self.core.rewarder.credit = self.core.config.credit or "individual"
        self.config: dict[str, Any] = self.core.config.model_dump()
        self.coordination = coordination_section(config)
        self.agents: dict[str, Any] = {}
        self.agent_ids = self.core.agent_ids
        self.resource_ids = self.core.resource_ids
        self.observation_space = self.core.single_observation_space
        self.action_space = self.core.single_action_space
        self.resources = ResourcePool(self.core.config.capacities)
        self.resources._is_record = True
        self.running = False
        self.episodes_begun = 0
        self.episode_measures: dict[str, float] = {}
        self._last_result: StepResult | None = None
        self._index = {agent: index for index, agent in enumerate(self.agent_ids)}
        self._as_built = self.core.config.model_dump(), dict(self.resources.capacities)

    @property
    def topology(self) -> Topology:
        """The communication graph. You can assign a `Topology` of ``agent_ids``.

        Observations follow it from the next step, and keep their shape. A `Trainer` trains on it too.
        """
        return self.core.topology

    @topology.setter
    def topology(self, topology: Topology) -> None:
        if not hasattr(self, "core"):
            raise ConfigurationError(f"{type(self).__name__} must assign topology after super().__init__()")
        self.core.topology = topology

    def reset(self, seed: int | None = None) -> Observations:
        """Start an episode and return the observations of the present agents.

        A `seed` makes this episode and all later ones reproducible. If no seed is given, the first episode
        uses `config["seed"]`, and later episodes continue the same random number stream.

        Raises:
            ConfigurationError: the seed is not a non-negative integer, or `check_unused_parts` fails. The
                state is left unchanged.
        """
        check_unused_parts(self)
        self.core.reset(seed)
        self.running = True
        self._last_result = None
        self.episodes_begun += 1
        self.resources.allocated = dict.fromkeys(self.resource_ids, 0.0)
        return self.observations()

    def step(self, actions: Mapping[str, Any] | None) -> Any:
        """Advance by one step, or only return the current observations if `actions` is None.

        Args:
            actions: an action for every agent that is present in this step. Depending on `action_space`, an
                action is an integer level, an array of such levels or an array of floats. Actions of absent
                agents are ignored. Passing None during an episode changes nothing. Passing None between
                episodes starts a new episode, like `reset`.

        Returns:
            observations: (*observation_shape) float32 for each agent present in the next step; at the end
                of an episode, the final observations.
            rewards: for every agent; 0 for inactive agents.
            dones: a flag for every agent, plus `__all__`. The episode ends for all agents after
                `max_episode_length` steps. This is a truncation, so a learner should bootstrap from the
                final observations. An agent is done earlier if it leaves, for example when a vehicle
                finishes charging. If that agent returns later, it starts afresh.
            info: a dict for every agent. `demand` (pending amount), `requested`, `granted`, `served`,
                `lost` and `backlog` (amount still queued) are arrays (R,) in resource units, ordered like
                `resource_ids`. The flags are `active` (took part in this step), `present` (takes part in
                the next one) and `truncated` (the episode ended before the agent was done). With
                reward_function `weighted`, `objectives` (O,) holds the agent's reward per objective, in the
                order of `OBJECTIVES`.

        Raises:
            ActionError: an action is missing, out of range, not finite or for an unknown agent, or the
                episode is over. The state is left unchanged.
        """
        if actions is None:
            return self.observations() if self.running else self.reset()
        return self._by_agent(self.advance(actions))

    def step_requests(self, requests: Mapping[str, Any]) -> StepTuple:
        """Advance by one step using resource requests instead of actions; the result is as for `step`.

        Args:
            requests: an array (R,) per agent, in resource units and ordered like `resource_ids`. Requests
                are clipped to the agent's pending demand and to the amount that it is permitted to use.
                Omitted agents request nothing.

        Raises:
            ActionError: an agent is unknown, a request is negative, NaN or of the wrong length, or the
                episode is over. The state is left unchanged.
        """
        shape = (len(self.resource_ids),)
        stacked = self._rows("request", requests, shape, np.inf)
        return self._by_agent(self._keep(self.core.step_requests(stacked[None])))

    def advance(self, actions: Mapping[str, Any]) -> StepResult:
        """Advance by one step like `step`, but return the result as arrays instead of per-agent dicts.

        The result comes directly from `VectorEnvironment` and has a batch size of 1.

        The other adapters use this method.
        """
        space = self.action_space
        discrete = not isinstance(self.action_space, spaces.Box)
        upper = self.core.config.action_size - 1.0 if discrete else 1.0
        rows = self._rows("action", actions, space.shape or (), upper, discrete)
        present = self.core.present[0]
        missing = [repr(agent) for agent in compress(self.agent_ids, present) if agent not in actions]
        if missing:
            raise ActionError(
                f"every agent present in this step needs an action ({present.sum()} present), "
                "but there is no action for " + ", ".join(missing[:5]) + ", ..." * (len(missing) > 5)
            )
        return self._keep(self.core.step(rows.astype(space.dtype)[None]))

    def observations(self, everybody: bool = False) -> Observations:
        """Return the current observations of the present agents, or of all agents if ``everybody`` is true.

        The arrays are copies, so modifying them does not affect other callers.
        """
        named = zip(self.agent_ids, self.core.observations[0].copy(), strict=True)
        return dict(named if everybody else compress(named, self.core.present[0]))

    def render(self, mode: str = "human") -> None:
        """Print the demand, requests, grants and capacity utilisation of the last step.

        Raises:
            ConfigurationError: the mode is not `human`.
        """
        if mode != "human":
            raise ConfigurationError(f"the render mode must be 'human', got {mode!r}")
        result = self._last_result
        text = "no step has been taken yet\n" if result is None else _format_step(self.core, result)
        sys.stdout.write(text)

    def close(self) -> None:
        """End the episode and unregister the agents; `reset` starts a new episode."""
        self.running = False
        self.core.close()
        self.agents.clear()
        self.resources.allocated = dict.fromkeys(self.resource_ids, 0.0)

    def __enter__(self) -> Environment:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _rows(
        self,
        name: str,
        values: Mapping[str, Any],
        shape: tuple[int, ...],
        upper: float,
        discrete: bool = False,
    ) -> np.ndarray:
        """Check and stack values from 0 to ``upper`` as (N, *shape). Missing or absent agents get zeros."""
        if not self.running:
            raise ActionError(
                "no episode is running. Call reset() before the first step and after each episode"
            )
        if not isinstance(values, Mapping):
            raise ActionError(f"{name}s must be a dict keyed by agent, got {type(values).__name__}")
        rows = np.zeros((len(self.agent_ids), *shape))
        for agent, value in values.items():
            if agent not in self._index:
                check_one_of(f"each key of {name}s", agent, self.agent_ids, ActionError)
            try:
                rows[self._index[agent]] = np.asarray(value, np.float64).reshape(shape)
            except TypeError, ValueError:
                rows[self._index[agent]] = np.nan
        rows[~self.core.present[0]] = 0.0
        valid = (rows >= 0.0) & (rows <= upper) & (not discrete or rows == np.rint(rows))  # false for NaN
        if not valid.all():
            agent = self.agent_ids[int(np.argwhere(~valid)[0, 0])]
            kind = "level" if discrete else "number"
            size = rows[0].size
            expected = f"a {kind}" if size == 1 else f"{size} {kind}s"
            bounds = "of at least 0" if np.isinf(upper) else f"from 0 to {upper:g}"
            raise ActionError(f"the {name} of {agent!r} must be {expected} {bounds}, got {values[agent]!r}")
        return rows

    def _keep(self, result: StepResult) -> StepResult:
        """Store the result of a step. If the step ends the episode, also store the episode's metrics."""
        self._last_result = result
        if result.done[0]:
            self.running = False
            self.episode_measures = result.episodes[0]
        return result

    def _by_agent(self, result: StepResult) -> StepTuple:
        """Convert a step result to per-agent dicts."""
        granted = zip(self.resource_ids, result.info["grants"][0].sum(axis=0).tolist(), strict=True)
        capacities = self.resources.capacities
        self.resources.allocated = {name: min(amount, capacities[name]) for name, amount in granted}
        done = bool(result.done[0])
        ended = (result.terminated[0] | done).tolist()
        dones = {**dict(zip(self.agent_ids, ended, strict=True)), "__all__": done}
        rewards = dict(zip(self.agent_ids, result.rewards[0].tolist(), strict=True))
        return self.observations(), rewards, dones, self.infos(result)

    def infos(self, result: StepResult) -> dict[str, dict[str, Any]]:
        """Build the per-agent ``info`` dicts of `step` from a result of `advance`."""
        # (N, R) each, and (N, O)
        columns = {name: result.info[source][0] for name, source in _PER_RESOURCE.items()}
        if "objectives" in result.info:
            columns["objectives"] = result.info["objectives"][0]
        columns["active"] = result.active[0].tolist()
        columns["present"] = result.present[0].tolist()
        columns["truncated"] = (result.truncated[0] & ~result.terminated[0]).tolist()
        return {
            agent: {name: column[index] for name, column in columns.items()}
            for index, agent in enumerate(self.agent_ids)
        }


def check_unused_parts(env: Environment) -> None:
    """Raise `ConfigurationError` if a part that steps do not read was changed, such as ``env.config``."""
    config, capacities = env._as_built
    _check_unedited("env.config", env.config, config)
    _check_unedited("env.resources.capacities", env.resources.capacities, capacities)
    if env.coordination.protocol != "none" and env.core.agreement is None and config["action_type"] != "bids":
        raise ConfigurationError(
            "env.coordination was given a protocol, which env.step does not run. Create a new environment"
        )
    for name in overridden_methods(env.resources, ResourcePool, ["allocate", "deallocate", "get_available"]):
        raise ConfigurationError(
            f"env.resources.{name} is overridden, but the environment never calls it: the pool only records "
            "the grants. To decide them, set environment.mechanism"
        )
    if overridden_methods(env.topology, Topology, ["get_neighbors"]):
        raise ConfigurationError(
            "env.topology.get_neighbors is overridden, but observations and protocols follow the topology's "
            "edges. To change them, assign a Topology with other connections"
        )


def _check_unedited(path: str, record: Any, built: Any) -> None:
    if is_same(record, built):
        return
    if isinstance(record, Mapping) and isinstance(built, Mapping):
        for key, value in built.items():
            _check_unedited(f"{path}[{key!r}]", plain(record.get(key, value)), plain(value))
    elif not isinstance(built, Mapping):  # a subclass may keep a configuration object of its own
        raise ConfigurationError(
            f"{path} was changed to {shown(record)}, which has no effect on env or on training. Create a new "
            "environment with that setting"
        )


def _format_step(env: VectorEnvironment, result: StepResult) -> str:
    """Format the first environment's step as tables by agent and by finite capacity, in resource units."""
    import pandas as pd  # slow to load, and training does not need it

    info = result.info
    names = [
        name if is_active else f"({name})"
        for name, is_active in zip(env.agent_ids, result.active[0], strict=True)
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
    tables = [
        rows.to_string(
            max_rows=_MAX_ROWS,
            line_width=shutil.get_terminal_size().columns,
            float_format=lambda value: f"{value:,.0f}" if value >= 100.0 else f"{value:.3g}",
        )
        for rows in (agents, groups)
    ]
    absent = "" if result.active.all() else " (absent agents are in parentheses)"
    return "\n\n".join([f"step {env.state.time} of {env.episode_length}{absent}", *tables]) + "\n"
