"""Resource constraints: shared capacities, per-agent limits and access rights.

Axes, always in this order: B environments, N agents, R resources, K capacity groups.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig, GroupConfig
from camac_dra.environment.allocation.groups import SMALLEST, Groups
from camac_dra.utils.errors import ConfigurationError


@dataclass(frozen=True, eq=False)
class Constraints:
    """The limits on an allocation: group capacities, per-agent limits and access rights to resources."""

    membership: np.ndarray  # (K, N) 0/1, the members of each group
    capacity: np.ndarray  # (K, R) nominal, per step, in each resource's unit; infinite where it does not bind
    agent_limit: np.ndarray  # (N, R) each agent's maximum use per step; infinite if unlimited
    access: np.ndarray | None  # (N, R) 0/1, which agent may use which resource; None: unrestricted
    group_names: tuple[str, ...]  # length K
    groups: Groups  # index over ``membership`` and ``access``, for the mechanisms
    # (N, R) minimum of nominal capacity / members over an agent's groups; its limit if no group binds
    fair_share: np.ndarray
    # (R,) the amount that weights and prices refer to: the largest fair share. It is the same for all agents,
    # so that the value and cost of a core or a kWh do not depend on an agent's group.
    unit: np.ndarray

    @classmethod
    def build(
        cls,
        membership: np.ndarray,
        capacity: np.ndarray,
        agent_limit: np.ndarray | None = None,
        access: np.ndarray | None = None,
        group_names: Sequence[str] = (),
    ) -> Constraints:
        """Build constraints from arrays.

        If a group has zero capacity for a resource, its members lose access to that resource. An agent needs
        a finite ``agent_limit`` for any resource that none of its groups limits.
        """
        cells = (membership.shape[1], capacity.shape[1])  # (N, R)
        if agent_limit is None:
            agent_limit = np.full(cells, np.inf)
        excluded = membership.T @ (capacity == 0.0) > 0.0  # (N, R) the agent is in a zero-capacity group
        if excluded.any():
            access = (np.ones(cells) if access is None else access) * ~excluded
        groups = Groups.from_membership(membership, access)
        share = np.broadcast_to(groups.equal_share(capacity[None])[0], cells)  # (N, R)
        share = np.where(np.isfinite(share), share, agent_limit)
        unit = share.max(axis=0)
        # An unavailable resource has no demand, so any unit will do.
        unit = np.where(unit > 0.0, unit, 1.0)
        share = np.where(share > 0.0, share, unit)
        return cls(membership, capacity, agent_limit, access, tuple(group_names), groups, share, unit)

    @classmethod
    def from_config(cls, config: EnvironmentConfig) -> Constraints:
        """Build the constraints that ``config`` describes.

        Raises:
            ConfigurationError: both ``num_groups`` (equal racks) and ``groups`` (explicit) are set.
        """
        pool = pool_capacities(config)  # (R,)
        section = config.constraints
        binding = [group for group in section.groups or () if not group.lent]
        if binding and section.num_groups > 1:
            raise ConfigurationError(
                "environment.constraints: num_groups and groups cannot be used together "
                f"(num_groups is {section.num_groups}, and groups defines {len(binding)} group(s)). "
                "Use num_groups to split the agents into equal racks, or groups to define each group yourself"
            )
        membership, capacity, names = _rack_groups(config, pool)
        if binding:
            rows, limits, group_names = _explicit_groups(config, binding)
            membership = np.concatenate([membership, rows])  # (K, N)
            capacity = np.concatenate([capacity, limits])  # (K, R)
            names = [*names, *group_names]
        agent_limit = np.full((config.num_agents, config.num_resources), np.inf)  # (N, R)
        for resource, limit in section.agent_limits.items():
            agent_limit[:, config.resource_index(resource)] = limit
        return cls.build(membership, capacity, agent_limit, _access_matrix(config), names)

    @property
    def num_groups(self) -> int:
        """The number of capacity groups, K."""
        return len(self.membership)


def pool_capacities(config: EnvironmentConfig) -> np.ndarray:
    """Return the configured total capacity (R,) of each resource."""
    return np.array(list(config.capacities.values()))


def _rack_groups(config: EnvironmentConfig, pool: np.ndarray) -> tuple[np.ndarray, np.ndarray, list[str]]:
    """Split consecutive agents into K nearly equal racks: membership (K, N), capacities (K, R) and names."""
    count = config.constraints.num_groups
    agents = config.num_agents
    if count == 1:
        return np.ones((1, agents)), pool[None], ["pool"]
    rack = np.arange(agents) * count // agents  # (N,)
    membership = (rack[None, :] == np.arange(count)[:, None]).astype(float)  # (K, N)
    capacity = pool * membership.sum(axis=1, keepdims=True) / agents  # (K, R)
    return membership, capacity, [f"rack_{k}" for k in range(count)]


def _explicit_groups(
    config: EnvironmentConfig, groups: Sequence[GroupConfig]
) -> tuple[np.ndarray, np.ndarray, list[str]]:
    """Return the membership matrix, the capacities and the names of the configured capacity ``groups``."""
    membership = np.zeros((len(groups), config.num_agents))  # (K', N)
    capacity = np.full((len(groups), config.num_resources), np.inf)  # (K', R)
    for k, group in enumerate(groups):
        membership[k, [config.agent_index(agent) for agent in group.agents]] = 1.0
        for resource, limit in group.limits.items():
            capacity[k, config.resource_index(resource)] = limit
    return membership, capacity, [group.name for group in groups]


def lending_shares(config: EnvironmentConfig) -> tuple[Groups, np.ndarray]:
    """Return the groups that lend their unused quota to other agents, and each group's share of the pool.

    One extra group is appended, for the agents that belong to no lending group. Its share is zero. The shares
    have the shape (K', R), where K' is the number of groups including the extra one.
    """
    membership, limits, _ = _explicit_groups(config, config.lent_groups)
    membership = np.vstack([membership, 1.0 - membership.sum(axis=0)])
    units = np.vstack([np.where(np.isfinite(limits), limits, 0.0), np.zeros(limits.shape[1])])
    return Groups.from_membership(membership), units / np.maximum(units.sum(axis=0), SMALLEST)


def _access_matrix(config: EnvironmentConfig) -> np.ndarray | None:
    """Return a 0/1 matrix (N, R) of the resources each agent may use; None if access is unrestricted."""
    listed = config.constraints.access
    if listed is None:
        return None
    access = np.ones((config.num_agents, config.num_resources))  # (N, R)
    for resource, agents in listed.items():
        column = config.resource_index(resource)
        access[:, column] = 0.0
        access[[config.agent_index(agent) for agent in agents], column] = 1.0
    return access
