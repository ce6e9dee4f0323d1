"""The ``environment`` section: the agents, resources, limits and reward of the decision problem."""

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Annotated, Any, Literal, get_args

from pydantic import BeforeValidator
from pydantic.json_schema import SkipJsonSchema

from camac_dra.config.schema.base import (
    CodePath,
    Count,
    Levels,
    NonNegative,
    Positive,
    Probability,
    Section,
    Seed,
    Text,
    in_steps,
    setting,
    shown,
)
from camac_dra.config.schema.conditions import If
from camac_dra.config.schema.constraints import ConstraintsConfig, GroupConfig
from camac_dra.config.schema.observations import DEADLINE_OBSERVERS
from camac_dra.config.schema.resolver import as_mechanism
from camac_dra.config.schema.scenarios import KINDS, built_in_base
from camac_dra.config.schema.third_party import ThirdPartyProblem
from camac_dra.config.schema.topology import TopologyKind, TopologyOptions
from camac_dra.config.schema.traces import DynamicsConfig
from camac_dra.utils.errors import ConfigurationError, did_you_mean

Function = Annotated[Callable[..., Any], SkipJsonSchema()]
KnownMechanism = Literal[
    "proportional",
    "equal",
    "max_min",
    "weighted_max_min",
    "proportional_fair",
    "drf",
    "priority",
    "first_come",
    "whole",
    "highest_bid",
    "weighted_random",
]
Mechanism = Annotated[KnownMechanism | CodePath | Function, BeforeValidator(as_mechanism)]
Credit = Literal["individual", "team", "marginal"]
_TINY_STEP = 1e-9  # seconds; so short that any duration lasts at least one step
DEFAULT_CAPACITY = 1000.0  # of a resource without a limit
SAMPLED: Literal["sampled"] = "sampled"


class ObjectiveWeights(Section):
    """The weight of each objective. Arrays with an objective axis follow the order of these fields."""

    service: NonNegative = setting(
        0.0,
        "Set the weight of the service objective. This objective is the value of the demand served, minus "
        "holding and loss costs. The value is the amount served, in fair shares, times the agent's entry in "
        "environment.weights.",
    )
    cost: NonNegative = setting(
        0.0,
        "Set the weight of the cost objective. This objective is the negative of the price times the amount "
        "granted. The amount is measured in fair shares.",
    )
    fairness: NonNegative = setting(
        0.0,
        "Set the weight of the fairness objective. This objective is the amount served, in fair shares, "
        "times Jain's index of the agents' service ratios. An agent's service ratio is the fraction of its "
        "demand that was served.",
    )

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Check that at least one weight is positive."""
        if not any(vars(self).values()):
            yield (
                "service",
                f"at least one of {', '.join(OBJECTIVES)} must be above 0, or nothing would be rewarded",
            )


# The order of the last axis of every array of objectives (B, N, O).
OBJECTIVES: tuple[str, ...] = tuple(ObjectiveWeights.model_fields)

# Environment settings under which the reward is a sum of independent per-resource terms.
SUM_OVER_RESOURCES: dict[str, str | None] = {
    "reward_fn": None,
    "coupling": "additive",
}


class EnvironmentConfig(ThirdPartyProblem):
    """The environment: either the built-in allocation problem or a third-party one made by ``factory``.

    The defaults are those of synthetic demand. Scenarios replace some of them; see docs/concepts.md.
    """

    num_agents: Count = setting(10, "Set the number of agents.")
    agent_prefix: Text = setting("agent", "Agents are named PREFIX_0, PREFIX_1 and so on.")
    agent_names: list[Text] | None = setting(
        None,
        "List the agents' names, which also sets num_agents. If null, the names are built from agent_prefix.",
        min_length=1,
    )
    num_resources: Count = setting(
        5,
        "Set the number of resources. Those not named in resource_limits are called resource_3, resource_4 "
        "and so on.",
    )
    resource_limits: dict[str, Positive] = setting(
        lambda: {"cpu": 1000.0, "memory": 500.0, "bandwidth": 10000.0},
        "Set the pool's capacity per step for each resource, in any unit. Resources that are not listed get "
        "a capacity of 1000, or of 1 with claims.",
    )
    max_episode_length: Count = setting(200, "Episodes are truncated (not terminated) after this many steps.")
    horizon: Count | None = setting(
        None,
        "Agents observe the time left in an episode only once this many steps or fewer remain. If null, "
        "they observe it from the start.",
    )
    constraints: ConstraintsConfig = setting(
        ConstraintsConfig, "This section defines capacity groups, per-agent limits and access to resources."
    )
    dynamics: DynamicsConfig = setting(
        DynamicsConfig,
        "This section defines how demand, capacity, prices and the presence of agents change over time.",
    )
    topology: Literal[TopologyKind, "simulator"] | CodePath = setting(
        "fully_connected",
        "Choose the shape of the communication graph. With edges, it has only those listed in "
        "topology_options.edges. If omitted, it is the topology whose options you set. With a factory, "
        "simulator reads each step's neighbours from infos[agent]['neighbors'], and a dotted path names a "
        "function(env, agent) that returns them.",
    )
    topology_options: TopologyOptions = setting(
        TopologyOptions, "This section holds the parameters of the topology generator."
    )
    message_delay: NonNegative = setting(
        0.0,
        "Set the delay of a neighbour's data, in steps per unit of edge weight. Each delay is rounded up to "
        "whole steps. Edges with a weight above 1 always have a delay of at least one step.",
        If.NOT_FULL_VIEW,
    )
    message_loss: Probability = setting(
        0.0,
        "Set the probability that a neighbour's data is lost, in which case the agent keeps the last value "
        "it received.",
        If.NOT_FULL_VIEW,
    )

    contention: NonNegative = setting(
        1.0,
        "Set how much capacity is wasted when requests exceed the capacity. With 1, requests that are 10 % "
        "above the capacity waste 10 % of the capacity. With 0, no capacity is wasted.",
    )
    contention_floor: Probability = setting(
        0.3, "This fraction of the capacity stays usable under any overload."
    )
    mechanism: Mechanism = setting(
        "proportional",
        "Choose the mechanism that turns conflicting requests into grants. Give the name of a built-in "
        "one, or your own function or ConflictResolver, or the dotted path of either.",
    )
    custom_auction: bool = setting(
        False,
        "If true, your own mechanism resolves bids, as highest_bid does: a winner gets its whole maximum "
        "request. That needs action_type priority and no contention. AuctionPPO and the job shops imply it.",
    )
    agreement: Literal["proportional", "weighted", "max_weight"] | None = setting(
        None,
        "Choose how agents reduce their requests to fit a capacity. This setting replaces "
        "coordination.objective when the environment section is used without the other sections. If null, "
        "agents do not coordinate their requests.",
        If.NO_BIDS,
    )
    whole_units: list[Text] = setting(
        list, "List the resources that are granted only in whole units, such as GPUs."
    )
    coupling: Literal["additive", "leontief"] = setting(
        "additive",
        "Choose whether each resource is served independently (additive) or the scarcest resource limits "
        "the service of the whole bundle (leontief).",
    )
    backlog_limit: Positive | None = setting(
        8.0, "Limit the queue of each agent for each resource, in fair shares. If null, queues are unlimited."
    )
    patience: Count | Text | dict[str, Count | Text] | None = setting(
        None,
        "Set the deadline after which unserved demand is lost, counting the step in which it arrives. Give "
        "a number of steps or a duration (30min, 12h, 2d), either for all agents or per agent. Setting it "
        "changes the default of backlog_limit to null. If null, there is no deadline.",
    )
    weights: list[Positive] | dict[str, Positive] | None = setting(
        None,
        "List each agent's weight, which is the value of serving one unit of that agent's demand. If null, "
        "the weights depend on the dynamics. Synthetic dynamics draw each weight from 1, 2 and 4 in each "
        "episode. With traces, all weights are 1. With claims, they are the agents' priorities, and may be "
        "given by agent id, with 1 for the rest.",
    )
    holding_cost: NonNegative = setting(
        0.003, "Each queued unit costs this much per step, multiplied by the agent's weight."
    )
    loss_cost: NonNegative = setting(1.0, "Each lost unit costs this much, multiplied by the agent's weight.")

    reward_function: Literal["efficiency", "fairness", "hybrid", "weighted"] = setting(
        "efficiency",
        "Choose the reward: efficiency (value served minus costs), fairness (service times Jain's index of "
        "the service ratios), hybrid (a mix of both) or weighted (a mix set by objective_weights).",
        If.BUILT_IN_REWARD,
        If.NOT_MARKET,
    )
    objective_weights: ObjectiveWeights | Literal["sampled"] | None = setting(
        None,
        "Set the weight of each objective. With sampled, the weights are drawn from a Dirichlet "
        "distribution in each episode, and all agents observe them.",
        If.WEIGHTED,
    )
    objective_concentration: Positive = setting(
        1.0,
        "Set the concentration of the Dirichlet distribution of objective weights. A value of 1 makes it "
        "uniform.",
        If.SAMPLED_WEIGHTS,
    )
    reward_fn: CodePath | Function | None = setting(
        None,
        "Use a custom reward function, fn(agent_id, allocation, resources), given as a dotted path or a "
        "callable. Both arrays are in units of the agent's fair share, so resources is all ones.",
        If.NOT_MARKET,
        resumable=True,
    )
    credit: Credit | None = setting(
        None,
        "Choose how rewards are credited: an agent receives its own reward (individual), the team's reward "
        "(team), or the difference that its request made to the team's reward (marginal). If null, credit "
        "is marginal in training and individual when you step an Environment yourself.",
    )

    observation_type: Literal["partial", "full", "graph", "field", "slack", "forecast"] = setting(
        "partial",
        "Choose the observation: the agent's own state plus sums over its neighbours (partial), the state "
        "of all agents (full), one row for the agent and for each neighbour (graph), only the scenario's "
        "features (field), the prices, the pool's backlog and the agent's queue grouped by time to "
        "deadline (slack), or those queues with the history of prices and arrivals and any published prices "
        "(forecast).",
    )
    observation_size: Count = setting(
        64, "Partial and full observations are padded with zeros to at least this size."
    )
    max_neighbors: Count | None = setting(
        None,
        "Each agent observes at most this many of its nearest neighbours. If null, the largest degree in "
        "the graph is used. A simulator may then name up to 32.",
        If.GRAPH_VIEW,
    )
    action_type: Literal["discrete", "multi_discrete", "share", "continuous", "bids", "priority"] = setting(
        "discrete",
        "Choose the action: one request level for all resources (discrete) or one per resource "
        "(multi_discrete); one real number for all resources (share, which is a bid under the highest_bid "
        "mechanism) or one per resource (continuous); an amount at each of several prices (bids); or "
        "one bid for the agent's whole maximum request (priority).",
    )
    action_size: Levels = setting(
        10, "Set the number of request levels between 0 and max_multiple.", If.LEVELS
    )
    max_multiple: Positive | None = setting(
        3.0,
        "Set the largest request, in fair shares. If null, which is the default with a protocol, an agent "
        "can request all of its pending demand, up to its limit. It does not apply to action_type "
        "priority.",
        If.NO_BIDS,
    )
    seed: Seed = setting(0, "This seed is used if none is passed to reset or to the trainer.")

    def settle(self) -> dict[str, str]:
        """Fill in the `derived_defaults`."""
        for name, value in self.derived_defaults().items():
            if name not in self.model_fields_set:
                object.__setattr__(self, name, value)
        return {}

    def derived_defaults(self) -> dict[str, Any]:
        """Return the defaults that follow from the scenario and from other settings, by name."""
        defaults = self.dynamics.scenario_defaults() if self.factory is None else {}
        if self.agent_names is not None and self.factory is None:
            defaults["num_agents"] = len(self.agent_names)
        if self.claims is not None:
            defaults["resource_limits"] = {}
        if self.patience is not None:
            defaults["backlog_limit"] = None
        if (topology := self.topology_options.implied_topology) is not None:
            defaults["topology"] = topology
        return defaults

    def with_defaults_of(self, scenario: type) -> EnvironmentConfig:
        """Return these settings with the defaults of a class that validation was unable to import."""
        base = built_in_base(scenario)
        if base is None or self.dynamics.kind in KINDS or self.dynamics.traits is not None:
            return self
        kept = {*self.model_fields_set, *(["max_multiple"] if self.action_type == "bids" else [])}
        return self.model_copy(update={k: v for k, v in KINDS[base].defaults.items() if k not in kept})

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Yield (path, message) for each inconsistent size, unknown name and missing option."""
        yield from self.third_party_contradictions()
        if self.factory is not None:
            return
        if self.num_resources < len(self.resource_limits):
            yield (
                "num_resources",
                f"must be at least the number of resource_limits ({len(self.resource_limits)}: "
                f"{', '.join(self.resource_limits)}), got {self.num_resources}",
            )
        if (self.action_type, self.coupling) == ("bids", "leontief"):
            yield (
                "coupling",
                "'leontief' cannot be used when agents trade, because they bid for each resource "
                "separately. Use 'additive', or choose another model.type, such as actor_critic",
            )
        if self.constraints.num_groups > self.num_agents:
            yield (
                "constraints.num_groups",
                f"must be at most num_agents ({self.num_agents}), got {self.constraints.num_groups}",
            )
        names = self.agent_names
        if names is not None and len(names) != self.num_agents:
            yield "num_agents", f"must equal the number of agent_names ({len(names)}), got {self.num_agents}"
        if names is not None and len(set(names)) < len(names):
            duplicate = next(name for name in names if names.count(name) > 1)
            yield "agent_names", f"must be unique, but contains {duplicate!r} {names.count(duplicate)} times"
        if self.custom_auction:
            faults = self.auction_faults("with custom_auction")
            yield from ((path.removeprefix("environment."), message) for path, message in faults)
        yield from self._check_references()
        yield from self._check_deadlines_and_quotas()
        if self.weights is not None and (
            isinstance(self.weights, dict) or len(self.weights) != self.num_agents
        ):
            got = "a mapping" if isinstance(self.weights, dict) else len(self.weights)
            yield "weights", f"must have num_agents ({self.num_agents}) entries, got {got}"
        yield from self._check_options()
        if self.reward_function == "weighted" and self.objective_weights is None and self.reward_fn is None:
            yield "objective_weights", "is required when reward_function is 'weighted'"

    def _check_references(self) -> Iterator[tuple[str, str]]:
        """Yield (path, message) for each setting that names an unknown agent or resource."""
        constraints = self.constraints
        groups = list(enumerate(self.constraints.groups or ()))
        access = constraints.access or {}
        agent_limits = constraints.agent_limits
        agents = {f"constraints.access.{name}": named for name, named in access.items()}
        agents |= {f"constraints.groups.{i}.agents": group.agents for i, group in groups}
        edges = enumerate(self.topology_options.edges)
        agents |= {f"topology_options.edges.{i}.agents": edge.agents for i, edge in edges}
        for path, agent in (
            (f"{path}.{j}", name) for path, named in agents.items() for j, name in enumerate(named)
        ):
            if self.agent_index(agent) < 0:
                valid = (
                    f"index (0 to {self.num_agents - 1}) or id ({self.agent_ids[0]} to {self.agent_ids[-1]})"
                )
                yield path, f"must be an agent {valid}, got {agent!r}"
        resources: dict[str, Iterable[str]] = {"access": access, "agent_limits": agent_limits}
        resources |= {f"groups.{i}.limits": group.limits for i, group in groups}
        constrained = (
            (f"constraints.{p}.{name}", name) for p, limits in resources.items() for name in limits
        )
        whole = ((f"whole_units.{index}", name) for index, name in enumerate(self.whole_units))
        for path, name in (*constrained, *whole):
            if self.resource_index(name) < 0:
                valid = ", ".join(self.resource_ids)
                hint = did_you_mean(name, self.resource_ids)
                yield path, f"must be one of the resources ({valid}), got {name!r}.{hint}"

    def _check_deadlines_and_quotas(self) -> Iterator[tuple[str, str]]:
        """Yield (path, message) if an agent lacks a valid ``patience``, or is in several lent groups."""
        patience = {} if self.patience is None else self.patience
        if not isinstance(patience, dict):
            patience = dict.fromkeys(self.agent_ids, patience)
        if self.patience is not None and (mismatched := set(self.agent_ids) ^ set(patience)):
            yield (
                "patience",
                f"must be a single value or have exactly one entry per agent, but {min(mismatched)!r} is "
                "missing from the entries or is not the name of an agent",
            )
        for length in set(patience.values()):
            try:
                in_steps(length, _TINY_STEP)
            except ValueError as error:
                yield "patience", str(error)
        teams = [self.agent_index(member) for group in self.lent_groups for member in group.agents]
        if len(set(teams)) < len(teams):
            yield (
                "constraints.groups",
                "an agent is listed more than once in the groups with `lent: true`. Each agent can have "
                "only one quota",
            )

    def _check_options(self) -> Iterator[tuple[str, str]]:
        if self.has_moving_neighbours:
            yield "topology", f"{self.topology!r} needs environment.factory, whose simulator names neighbours"
        if self.topology == "graphml" and self.topology_options.file is None:
            yield "topology_options.file", "is required when topology is 'graphml'"
        sessions = self.dynamics.sessions
        choices = None if sessions is None or sessions.plan is None else sessions.plan.choices
        if choices is not None and (self.action_type, self.action_size) != ("discrete", len(choices)):
            yield (
                "dynamics.sessions.plan.choices",
                f"needs action_type 'discrete' and action_size {len(choices)} (one per choice), got "
                f"{self.action_type!r} and {self.action_size}",
            )

    def held_out(self) -> EnvironmentConfig:
        """Return the environment for evaluation, with any held-out days, traces or ``test_options``."""
        if self.factory is not None:
            return self._with_options(self.test_options)
        changed: dict[str, Any] = {"dynamics": self.dynamics.held_out()}
        if (length := self.dynamics.evaluation_length) is not None:
            changed["max_episode_length"] = length
            changed["horizon"] = self.horizon or self.max_episode_length
        return self.model_copy(update=changed)

    @property
    def lent_groups(self) -> list[GroupConfig]:
        """The capacity groups whose limits are not enforced, which are marked ``lent: true``.

        The limits of such a group record the quota that its members have in the existing system. The
        baseline policies that allocate by quota use these limits.
        """
        return [group for group in self.constraints.groups or () if group.lent]

    def must_have(self, reason: str, **settings: Any) -> None:
        """Raise `ConfigurationError` unless the named settings have the required values.

        Each keyword argument names a setting and gives its required value. ``reason`` is a phrase that tells
        the user why the value is required. The error message reads "must be <required value> <reason>, got
        <actual value>".
        """
        for name, required in settings.items():
            if (actual := getattr(self, name)) != required:
                rule = f"must be {shown(required)} {reason}, got {shown(actual)}"
                raise ConfigurationError(f"environment.{name}: {rule}")

    @property
    def drawn_weights(self) -> tuple[list[float], list[float]]:
        """The distribution from which agent weights are drawn, as a list of values and their probabilities.

        An agent's weight is the value of serving one unit of its demand. Weights are drawn at random only if
        the ``weights`` setting is null.
        """
        return ([1.0, 2.0, 4.0], [0.5, 0.3, 0.2]) if self.dynamics.kind == "synthetic" else ([1.0], [1.0])

    @property
    def observes_slack(self) -> bool:
        """Whether agents observe their work by the steps left until its deadline."""
        return self.observation_type in DEADLINE_OBSERVERS

    @property
    def mean_weight(self) -> float:
        """The mean agent weight. An agent's weight is the value of serving one unit of its demand."""
        if isinstance(self.weights, list):
            return sum(self.weights) / len(self.weights)
        return sum(value * probability for value, probability in zip(*self.drawn_weights, strict=True))

    @property
    def resource_ids(self) -> list[str]:
        """The resource names: the keys of ``resource_limits``, then generated names like ``resource_3``."""
        named = list(self.resource_limits)
        return named + [f"resource_{r}" for r in range(len(named), self.num_resources)]

    @property
    def capacities(self) -> dict[str, float]:
        """The amount of each resource that all agents together can use in one step, keyed by name."""
        return {name: self.resource_limits.get(name, DEFAULT_CAPACITY) for name in self.resource_ids}

    def agent_index(self, agent: int | str) -> int:
        """Return the index of an agent given by index or name, or -1 if there is no such agent."""
        if isinstance(agent, int):
            index = agent
        elif self.agent_names is not None:
            index = self.agent_names.index(agent) if agent in self.agent_names else -1
        else:
            index = _parse_index(self.agent_prefix, agent)
        return index if 0 <= index < self.num_agents else -1

    @property
    def has_custom_mechanism(self) -> bool:
        """Whether ``mechanism`` is a user's function or `ConflictResolver`."""
        return self.mechanism not in get_args(KnownMechanism)

    @property
    def has_custom_auction(self) -> bool:
        """Whether a user's conflict resolver decides an auction: it gets bids, and there is no contention."""
        is_wanted = self.custom_auction or self.dynamics.built_in_kind in ("job_shop", "order_book")
        return (
            is_wanted and self.has_custom_mechanism and self.action_type == "priority" and not self.contention
        )

    @property
    def has_auctions(self) -> bool:
        """Whether a request of any size is a bid for the agent's maximum request."""
        return self.mechanism == "highest_bid" or self.has_custom_auction

    @property
    def has_own_resolver(self) -> bool:
        """Whether ``mechanism`` divides amounts by a non-default rule, which replaces an objective."""
        return not (self.mechanism == "proportional" or self.has_auctions or self.action_type == "bids")

    def auction_faults(self, reason: str) -> Iterator[tuple[str, str]]:
        """Yield (path, message) if conflicts are not auctions without contention; see `must_have`."""
        if self.contention:
            yield "environment.contention", f"must be 0.0 {reason}, got {shown(self.contention)}"
        elif not self.has_auctions:
            allowed = "'highest_bid', or your own function with action_type 'priority',"
            yield "environment.mechanism", f"must be {allowed} {reason}, got {shown(self.mechanism)}"

    def must_have_auctions(self, reason: str) -> None:
        """Raise `ConfigurationError` for any of the `auction_faults`."""
        for path, message in self.auction_faults(reason):
            raise ConfigurationError(f"{path}: {message}")

    @property
    def has_indivisible_grants(self) -> bool:
        """Whether whole requests or whole units are granted."""
        return bool(self.whole_units) or self.mechanism == "whole" or self.has_auctions

    def resource_index(self, name: str) -> int:
        """Return the index of a resource, or -1 if there is no such resource."""
        names = self.resource_ids
        return names.index(name) if name in names else -1

    @property
    def agent_ids(self) -> list[str]:
        """The agent names: ``agent_names`` if it is set, and otherwise ``PREFIX_0`` to ``PREFIX_{N-1}``."""
        if self.agent_names is not None:
            return list(self.agent_names)
        return [f"{self.agent_prefix}_{i}" for i in range(self.num_agents)]


def _parse_index(prefix: str, name: str) -> int:
    """Return the number in a generated name ``<prefix>_<number>``, such as ``agent_3``; otherwise -1."""
    before, _, number = name.rpartition("_")
    return int(number) if before == prefix and re.fullmatch("0|[1-9][0-9]{0,17}", number) else -1
