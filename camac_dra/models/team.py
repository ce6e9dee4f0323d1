"""The agents, their observation and action spaces, and the mapping from agents to policies."""

import math
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from functools import cached_property
from typing import Any

import numpy as np
from gymnasium import spaces

from camac_dra.environment.third_party import ThirdPartyEnvironment
from camac_dra.environment.third_party.kinds import AgentKinds
from camac_dra.environment.third_party.neighbours import PERFECT_CHANNEL, ChannelModel, LinkTable, as_table
from camac_dra.environment.third_party.pictures import Picture
from camac_dra.environment.third_party.training_view import TrainingView, flat_inputs, needs_kind_index
from camac_dra.migrations.stored_state import complete_team
from camac_dra.models.agent_spaces import AgentSpaces
from camac_dra.models.kind_scaling import KindColumns
from camac_dra.models.spaces import describe_space, space_of
from camac_dra.utils.errors import ConfigurationError, ModelError

SHARED = "shared"  # name of the policy if all agents share one


@dataclass(frozen=True)
class PolicyMapping:
    """A mapping of N agents to the M policies that control them."""

    agent_ids: tuple[str, ...]  # N
    policies: tuple[str, ...]  # M names
    assignment: tuple[int, ...]  # (N,) indices into ``policies``
    observation_shape: tuple[int, ...]  # of one agent, as learners receive it
    action_space: spaces.Space[Any]  # of one agent
    resources: tuple[str, ...] = ()  # R names; empty for a third-party environment
    rows: bool = True  # 2-D observations are rows with a mask in the last column, not images
    # Set only for third-party environments. Checkpoints before version 4 lack it.
    own_spaces: AgentSpaces | None = field(default=None, compare=False)
    # The additions of a `TrainingView`:
    unflattened_shape: tuple[int, ...] | None = None  # of the environment's observations, if that differs
    num_ids: int = 0  # length of the one-hot agent id that ends each observation
    picture: Picture | None = None  # read by a convolutional network
    state_size: int = 0  # length of the environment's global state, if the learner uses it
    neighbours: LinkTable | None = None  # (N, M) padded with -1; their observations are rows of the input
    channel: ChannelModel = PERFECT_CHANNEL  # of the links to the neighbours
    id_positions: tuple[int, ...] | None = None  # (N,) in the one-hot id, if training had another order
    # Whether an absent agent's GRU stands still. False if our own trainer of an earlier release trained it.
    pauses_absent_agents: bool = field(default=False, compare=False)
    masked_agents: frozenset[str] = field(default=frozenset(), compare=False)  # had action masks in training
    kinds: AgentKinds | None = field(default=None, compare=False)  # None if all are scaled alike
    lists_actions: bool = field(default=False, compare=False)  # its masks were lists of the valid actions

    @classmethod
    def of(cls, env: Any, sharing: str = SHARED) -> PolicyMapping:
        """Map an environment's agents to policies according to ``sharing`` (``training.policies``).

        - ``shared``: all agents share one policy.
        - ``per_agent``: each agent has its own policy, named after the agent.
        - ``by_group``: each capacity group has its own policy, named after the group.

        With ``by_group``, an agent that belongs to several groups uses the policy of the smallest group. Ties
        go to the first group. Agents that belong to no group share the policy ``ungrouped``. A third-party
        environment defines its groups in ``agent_groups``, which holds one group name per agent.

        Raises:
            ConfigurationError: ``by_group`` was requested, but there are fewer than two groups.
        """
        agent_ids = tuple(env.agent_ids)
        groups_by_mode = {SHARED: [SHARED] * len(agent_ids), "per_agent": list(agent_ids)}
        groups = groups_by_mode[sharing] if sharing in groups_by_mode else _group_names(env)
        policies = tuple(dict.fromkeys(groups))
        if sharing == "by_group" and len(policies) < 2:
            raise ConfigurationError(
                f"training.policies: 'by_group' needs at least two groups, but the {len(agent_ids)} agents "
                f"belong to {list(policies) or 'no group'}. Define groups with "
                "environment.constraints.groups or environment.constraints.num_groups"
            )
        additions: dict[str, Any] = {}
        if isinstance(env, TrainingView):
            additions = {"num_ids": env.num_ids, "picture": env.picture, "state_size": env.state_size}
            additions |= {"neighbours": env.neighbours, "channel": env.channel, "kinds": env.kinds}
            if env.is_flat:
                additions["unflattened_shape"] = env.env.single_observation_space.shape
        elif isinstance(env, ThirdPartyEnvironment):
            additions = {"kinds": AgentKinds.of(env.spaces, env.agent_groups)}
        third_party = isinstance(env, ThirdPartyEnvironment | TrainingView)
        return cls(
            agent_ids,
            policies,
            tuple(policies.index(group) for group in groups),
            tuple(env.single_observation_space.shape),
            env.single_action_space,
            tuple(getattr(env, "resource_ids", ())),
            getattr(env, "shows_rows", True),
            AgentSpaces.of(agent_ids, env.spaces) if third_party else None,
            **additions,
            pauses_absent_agents=True,
            masked_agents=env.masked_agents if third_party else frozenset(),
        )

    @property
    def environment_shape(self) -> tuple[int, ...]:
        """The shape of one agent's observation as the environment returns it, without an agent id."""
        return self.unflattened_shape or self.observation_shape

    @cached_property
    def indices(self) -> dict[str, int]:
        """The index of each agent, by id."""
        return {agent: index for index, agent in enumerate(self.agent_ids)}

    @property
    def kind_columns(self) -> KindColumns | None:
        """The part of the networks' inputs that tells their kind; None if scalers pool all kinds."""
        if self.kinds is None or not self.kinds.has_moments:
            return None
        if not self.num_ids:
            return KindColumns(len(self.kinds.kinds), None)
        by_position = sorted(zip(self.id_positions or range(self.num_ids), self.kinds.indices, strict=True))
        return KindColumns(len(self.kinds.kinds), tuple(kind for _, kind in by_position))

    def observations_in(self, env: Any) -> np.ndarray:
        """Return an environment's observations (B, N, ...), as precise as `features` needs them."""
        if self.kinds is None or self.kinds.offsets is None:
            return env.observations
        return env.exact_observations

    def is_converted(self, observations: np.ndarray) -> bool:
        """Return whether observations (B, n, ...) have the shape of the networks' inputs."""
        return self.unflattened_shape is None or observations.shape[2:] == self.observation_shape

    def features(self, observations: np.ndarray, agents: np.ndarray | None = None) -> np.ndarray:
        """Convert the observations (B, n, ...) of ``agents``, by default all, to the networks' inputs.

        Offsets are removed, pictures scaled down and ids appended, unless the shape shows that this is done.
        Bytes stay uint8. With `neighbours`, the result has yet to be arranged as ``graph`` rows.

        Raises:
            ModelError: observations that need converting have another shape than the environment's.
        """
        is_flattened = self.unflattened_shape is not None
        if is_flattened and self.is_converted(observations):
            return self._rounded(observations)
        has_offsets = self.kinds is not None and self.kinds.offsets is not None
        if is_flattened or has_offsets:
            count = len(self.agent_ids if agents is None else agents)
            _check_batch_shape(observations, count, self.environment_shape)
        if self.kinds is not None:
            observations = self.kinds.without_offsets(observations, agents)
        observations = self._rounded(observations)
        if not is_flattened:
            return observations
        positions = agents
        if self.id_positions is not None:
            positions = np.array(self.id_positions)[slice(None) if agents is None else agents]
        features = flat_inputs(observations, self.picture, self.num_ids, positions)
        if self.kinds is not None and needs_kind_index(self.kinds, self.num_ids):
            return self.kinds.with_indices(features, agents)
        return features

    def _rounded(self, observations: np.ndarray) -> np.ndarray:
        if self.picture is not None and observations.dtype == np.uint8:
            return observations
        return observations.astype(np.float32, copy=False)

    @property
    def resets_absent_agents(self) -> bool:
        """Whether an absent agent's hidden state is cleared, unless it is paused.

        This is true in third-party environments. In the others, and for checkpoints older than format version
        4, the state of an absent agent advances.
        """
        return self.own_spaces is not None

    def members(self, policy: str) -> np.ndarray | slice:
        """Return the indices, or a slice, that select a policy's agents along the agent axis."""
        if len(self.policies) == 1:
            return slice(None)
        return np.flatnonzero(np.asarray(self.assignment) == self.policies.index(policy))

    def differences(self, other: PolicyMapping) -> dict[str, str]:
        """Return a message for each difference from ``other``, apart from the assignment to policies."""
        pairs = {
            "agents": (self.agent_ids, other.agent_ids),
            "resources": (self.resources, other.resources),
            "observations": (self.environment_shape, other.environment_shape),
            "actions": (self.action_space, other.action_space),
        }
        messages = {
            name: f"{name}: {_abbreviate(saved)}, here {_abbreviate(current)}"
            for name, (saved, current) in pairs.items()
            if saved != current
        }
        return messages or self._space_differences(other)

    def _space_differences(self, other: PolicyMapping) -> dict[str, str]:
        """Describe the first difference in an agent's original spaces, which padding could hide."""
        if self.own_spaces is None or other.own_spaces is None:
            return {}
        pairs = zip(self.agent_ids, self.own_spaces.descriptions, other.own_spaces.descriptions, strict=True)
        for agent, saved, current in pairs:
            for name in saved:
                if saved[name] != current[name]:
                    before = space_of(saved[name])
                    now = space_of(current[name])
                    return {"spaces": f"{name} space of {agent!r}: {before}, here {now}"}
        return {}

    def to_description(self) -> dict[str, Any]:
        """Return the mapping as plain data, which `from_description` reads."""
        description = {
            "agents": list(self.agent_ids),
            "policies": [self.policies[policy_index] for policy_index in self.assignment],
            "observation_shape": list(self.observation_shape),
            "action_space": describe_space(self.action_space),
            "resources": list(self.resources),
            "rows": self.rows,
            "own_spaces": None if self.own_spaces is None else self.own_spaces.descriptions,
            "unflattened_shape": self.unflattened_shape and list(self.unflattened_shape),
            "num_ids": self.num_ids,
            "picture": self.picture and asdict(self.picture),
            "state_size": self.state_size,
            "pauses_absent_agents": self.pauses_absent_agents,
            **({} if self.neighbours is None else {"neighbours": [list(row) for row in self.neighbours]}),
            **({} if self.channel == PERFECT_CHANNEL else {"channel": asdict(self.channel)}),
            **({"masked_agents": sorted(self.masked_agents)} if self.masked_agents else {}),
        }
        if self.kinds is not None and self.kinds.has_effect:
            description["kinds"] = self.kinds.to_description()
        if self.lists_actions:
            description["lists_actions"] = True
        return description

    @classmethod
    def from_description(cls, description: Mapping[str, Any]) -> PolicyMapping:
        """Rebuild a mapping from the output of `to_description`. The data is not validated."""
        description = complete_team(description)
        agent_policies = [str(name) for name in description["policies"]]
        policies = tuple(dict.fromkeys(agent_policies))
        agent_ids = tuple(map(str, description["agents"]))
        own_spaces = description["own_spaces"]
        unflattened_shape = description["unflattened_shape"]
        picture = description["picture"]
        neighbours = description.get("neighbours")
        return cls(
            agent_ids,
            policies,
            tuple(policies.index(name) for name in agent_policies),
            tuple(map(int, description["observation_shape"])),
            space_of(description["action_space"]),
            tuple(map(str, description["resources"])),
            bool(description["rows"]),
            None if own_spaces is None else AgentSpaces(agent_ids, own_spaces),
            None if unflattened_shape is None else tuple(map(int, unflattened_shape)),
            int(description["num_ids"]),
            None if picture is None else Picture.from_description(picture),
            int(description["state_size"]),
            None if neighbours is None else as_table(neighbours),
            ChannelModel.from_description(description.get("channel", {})),
            None,
            bool(description["pauses_absent_agents"]),
            frozenset(map(str, description.get("masked_agents", ()))),
            AgentKinds.from_description(description["kinds"]) if "kinds" in description else None,
            bool(description.get("lists_actions", False)),
        )


def _abbreviate(value: Any) -> str:
    """Format a value, abbreviating a tuple of names to its length and first three entries."""
    if not isinstance(value, tuple) or not all(isinstance(entry, str) for entry in value):
        return str(value)
    return f"{len(value)} ({', '.join(value[:3])}{', ...' if len(value) > 3 else ''})"


def _group_names(env: Any) -> list[str]:
    """Return the name of each agent's group."""
    agent_groups: list[str] | None = getattr(env, "agent_groups", None)
    if agent_groups is not None:
        return list(agent_groups)
    constraints = getattr(env, "constraints", None)
    if constraints is None:
        return []
    membership = constraints.membership > 0  # (K, N)
    sizes = np.where(membership, membership.sum(axis=1, keepdims=True), membership.shape[1] + 1)  # (K, N)
    smallest = sizes.argmin(axis=0)  # (N,)
    return [
        constraints.group_names[group] if membership[group, agent] else "ungrouped"
        for agent, group in enumerate(smallest)
    ]


Team = PolicyMapping  # former name, still referenced by pickles of released versions


def _check_batch_shape(observations: np.ndarray, count: int, shape: tuple[int, ...]) -> None:
    """Raise ``ModelError`` unless the observations are (B, count, *shape), or a reshaped form of that."""
    if observations.shape[1:2] != (count,) or math.prod(observations.shape[2:]) != math.prod(shape):
        raise ModelError(
            f"observations must have the shape (B, {', '.join(map(str, (count, *shape)))}) for B "
            f"environments, got {observations.shape}"
        )
