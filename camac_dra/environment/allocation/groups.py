"""Capacity groups: sets of agents that share a limit on each resource.

The index of the groups is built once and reused in every step.

Axes, always in this order: B environments, N agents, R resources, K capacity groups.
"""

from dataclasses import dataclass, field
from typing import Any

import numpy as np
import scipy
from numpy.typing import ArrayLike, NDArray

from camac_dra.utils.errors import AllocationError, check_array, check_each

# Amounts are 0 or at least this: then products and quotients of two of them neither overflow nor lose digits.
SMALLEST = 1e-150

FloatArray = NDArray[np.float64]
IndexArray = NDArray[np.intp]

# Up to this many cells of the membership matrix a dense product beats a sparse one.
_DENSE_CELLS = 16_384


@dataclass(frozen=True, eq=False, slots=True)
class Groups:
    """An index of which agents share which capacity. Build it once with `from_membership`, then reuse it.

    Instances are immutable and are validated only at construction, so threads and environments may share one.
    Sums run through BLAS and are reproducible for a fixed number of BLAS threads.
    """

    num_groups: int  # K
    num_agents: int  # N
    access: FloatArray | None  # (N, R) 0/1, which agent may use which resource; None: all of them
    sizes: FloatArray  # (K, 1) or, with `access`, (K, R): how many members may use the resource
    single: bool  # one group holds every agent, so arrays over groups broadcast against arrays over agents
    disjoint: bool  # no agent is in two groups (true for `single` as well)
    covered: bool  # every agent is in at least one group; the others are bound by no capacity
    pair_groups: IndexArray  # (P,) the pairs (group, member), ordered by group and then by agent
    pair_agents: IndexArray  # (P,)
    starts: IndexArray  # (K + 1,) where each group's pairs begin in those arrays
    _matrix: Any = field(repr=False)  # (K, N) the membership; a SciPy csr_array where it is large
    # Column g lists the agents that have more than g groups and the g-th group of each.
    _columns: tuple[tuple[IndexArray | slice, IndexArray], ...] = field(repr=False)

    @classmethod
    def from_membership(cls, membership: ArrayLike, access: ArrayLike | None = None) -> Groups:
        """Build a `Groups` from 0/1 matrices.

        `membership` (K, N) marks the agents in each group. The optional `access` (N, R) marks the resources
        that each agent may use.

        Raises:
            AllocationError: a matrix has the wrong shape, or contains a value other than 0 and 1.
        """
        matrix = _check_binary_matrix(
            "membership", membership, "(K, N): one row per group, one column per agent"
        )
        num_groups, num_agents = matrix.shape
        if access is not None:
            access = _check_binary_matrix(
                "access", access, "(N, R): one row per agent, one column per resource"
            )
            if len(access) != num_agents:
                raise AllocationError(
                    f"access must have one row per agent, got shape {access.shape}. "
                    f"It needs {num_agents} rows, because membership has {num_agents} columns (one per agent)"
                )
        pair_groups, pair_agents = np.nonzero(matrix)  # (P,), (P,)
        return cls._from_pairs(pair_groups, pair_agents, num_groups, num_agents, access)

    @classmethod
    def _from_pairs(
        cls,
        pair_groups: IndexArray,
        pair_agents: IndexArray,
        num_groups: int,
        num_agents: int,
        access: FloatArray | None,
    ) -> Groups:
        """Build a `Groups` from (group, agent) pairs, which must be sorted by group and then by agent."""
        per_agent = np.bincount(pair_agents, minlength=num_agents)  # (N,)
        starts = np.concatenate(([0], np.cumsum(np.bincount(pair_groups, minlength=num_groups))))  # (K + 1,)
        shape = (num_groups, num_agents)
        if num_groups * num_agents <= _DENSE_CELLS or num_groups == 1:
            matrix = np.zeros(shape)
            matrix[pair_groups, pair_agents] = 1.0
        else:
            matrix = scipy.sparse.csr_array((np.ones(len(pair_agents)), pair_agents, starts), shape=shape)
        return cls(
            num_groups=num_groups,
            num_agents=num_agents,
            access=access,
            sizes=np.diff(starts)[:, None].astype(np.float64) if access is None else matrix @ access,
            single=num_groups == 1 and len(pair_agents) == num_agents,
            disjoint=bool(per_agent.max() <= 1),
            covered=bool(per_agent.min() >= 1),
            pair_groups=pair_groups,
            pair_agents=pair_agents,
            starts=starts,
            _matrix=matrix,
            _columns=_groups_by_slot(pair_groups, pair_agents, per_agent),
        )

    def among(self, agents: IndexArray) -> Groups:
        """Return a new `Groups` that contains only ``agents``, a non-empty, ascending array of indices."""
        new_index = np.full(self.num_agents, -1)  # (N,)
        new_index[agents] = np.arange(len(agents))
        kept = new_index[self.pair_agents] >= 0  # (P,)
        access = None if self.access is None else self.access[agents]
        pair_agents = new_index[self.pair_agents[kept]]
        return Groups._from_pairs(self.pair_groups[kept], pair_agents, self.num_groups, len(agents), access)

    @property
    def members(self) -> FloatArray:
        """A matrix (K, N) whose entry (k, n) is 1 if agent n belongs to group k, and 0 otherwise."""
        return self._matrix if isinstance(self._matrix, np.ndarray) else self._matrix.toarray()

    def load(self, amounts: FloatArray) -> FloatArray:
        """Sum the agents' ``amounts`` (B, N, R) within each group, and return the totals (B, K, R)."""
        return _product(self._matrix, amounts)

    def sum_over_groups(self, values: FloatArray) -> FloatArray:
        """Return the sum over each agent's groups: (B, K, R) gives (B, N, R), zero for an agent in no group.

        This is the transpose of `load`: given a price per group, it returns each agent's price per unit.
        """
        return _product(self._matrix.T, values)

    def min_over_groups(self, values: FloatArray) -> FloatArray:
        """Return the minimum over each agent's groups: (B, K, R) gives (B, N, R).

        An agent in no group gets infinity. If a single group contains all agents, ``values`` (B, 1, R) is
        returned without being copied, and broadcasts against (B, N, R). Copy the result before modifying it.
        """
        if self.single:
            return values
        if self.covered:
            least = values.take(self._columns[0][1], axis=1)  # (B, N, R)
        else:
            least = np.full((values.shape[0], self.num_agents, values.shape[2]), np.inf)
        # Looping over columns is many times faster than reducing over each agent's few groups.
        for agents, group in self._columns[int(self.covered) :]:
            least[:, agents] = np.minimum(least[:, agents], values.take(group, axis=1))
        return least

    def min_or_default(self, values: FloatArray, default: float) -> FloatArray:
        """Return the minimum of ``values`` over each agent's groups, or ``default`` for an agent in no group.

        ``values`` must be finite. The shapes are the same as in `min_over_groups`.
        """
        least = self.min_over_groups(values)
        return least if self.covered else np.where(np.isfinite(least), least, default)

    def highest(self, values: FloatArray) -> FloatArray:
        """Return the maximum (B, N or 1, R) of ``values`` over each agent's groups; 0 if it is in none."""
        return values if self.single else -self.min_or_default(-values, 0.0)

    def min_over_members(self, values: FloatArray) -> FloatArray:
        """Return each group's minimum (B, K, R) of its members' ``values`` (B, N, R); infinity if empty."""
        if self.single:
            contiguous = np.ascontiguousarray(values.transpose(0, 2, 1))  # (B, R, N) reduces far faster
            return contiguous.min(axis=2)[:, None]
        least = np.full((values.shape[0], self.num_groups, values.shape[2]), np.inf)  # (B, K, R)
        filled = np.flatnonzero(np.diff(self.starts))  # groups with members: reduceat cannot take empty ones
        if len(filled):
            pairs = values.take(self.pair_agents, axis=1)  # (B, P, R)
            least[:, filled] = np.minimum.reduceat(pairs, self.starts[filled], axis=1)
        return least

    def equal_share(self, capacity: FloatArray, present: FloatArray | None = None) -> FloatArray:
        """Return each agent's fair share: the smallest capacity per member among the agent's groups.

        Members without access to a resource are left out when that resource is divided.

        Args:
            capacity: (B, K, R), infinite where a group has no limit.
            present: (B, N) 0/1, the agents among which the capacity is divided; None means all members.

        Returns:
            The shares (B, N, R), or (B, 1, R) if a single group contains all agents. An agent in no group
            gets infinity.
        """
        if present is None:
            return self.min_over_groups(capacity / np.maximum(self.sizes, 1.0))
        counting = present[:, :, None] if self.access is None else present[:, :, None] * self.access
        return self.min_over_groups(capacity / np.maximum(self.load(counting), 1.0))


def _check_binary_matrix(name: str, value: ArrayLike, shape: str) -> FloatArray:
    """Validate that `value` is a non-empty 0/1 matrix, and return a float copy."""
    matrix = check_array(name, value, AllocationError).copy()
    if matrix.ndim != 2 or 0 in matrix.shape:
        raise AllocationError(f"{name} must be a non-empty matrix of shape {shape}, got shape {matrix.shape}")
    rule = "0 or 1 in every entry (use weights for fractional shares)"
    check_each(name, matrix, (matrix == 0.0) | (matrix == 1.0), rule, AllocationError)
    return matrix


def _groups_by_slot(
    pair_groups: IndexArray, pair_agents: IndexArray, per_agent: NDArray[Any]
) -> tuple[tuple[IndexArray | slice, IndexArray], ...]:
    """Return index arrays that list every agent's first group, then every agent's second group, and so on.

    Entry g is ``(agents, groups)``: the agents in more than g groups, and group number g of each, from 0.
    """
    groups = pair_groups[np.argsort(pair_agents, kind="stable")]  # (P,) by agent
    first = np.cumsum(per_agent) - per_agent  # (N,)
    columns: list[tuple[IndexArray | slice, IndexArray]] = []
    for slot in range(int(per_agent.max())):
        agents = np.flatnonzero(per_agent > slot)
        all_agents = len(agents) == len(per_agent)  # a slice is faster
        columns.append((slice(None) if all_agents else agents, groups[first[agents] + slot]))
    return tuple(columns)


def _product(matrix: Any, values: FloatArray) -> FloatArray:
    """Return the product (B, n, R) of a matrix (n, m), dense or sparse, and values (B, m, R)."""
    if isinstance(matrix, np.ndarray):
        return matrix @ values
    num_envs, _, resources = values.shape
    flat = values.transpose(1, 0, 2).reshape(matrix.shape[1], -1)  # (m, B * R)
    return (matrix @ flat).reshape(-1, num_envs, resources).transpose(1, 0, 2)
