"""Entry points for allocating capacity.

`allocate` validates its arguments. `get_mechanism` returns a faster function that skips the validation.
"""

from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Protocol

import numpy as np
from numpy.typing import ArrayLike

from camac_dra.config.config_loader import import_callable
from camac_dra.config.schema.resolver import Resolver, as_mechanism
from camac_dra.environment.allocation.claims import ClaimMechanism, Names
from camac_dra.environment.allocation.custom import CustomMechanism
from camac_dra.environment.allocation.filling import drf, equal, max_min, proportional, weighted_max_min
from camac_dra.environment.allocation.groups import SMALLEST, FloatArray, Groups
from camac_dra.environment.allocation.proportional_fairness import proportional_fair
from camac_dra.environment.allocation.serving import first_come, highest_bid, priority, weighted_random, whole
from camac_dra.utils.errors import AllocationError, check_array, check_each, check_one_of

# Beyond these, quotients of two amounts, or of an amount and a weight, would leave the range of floats.
LARGEST = 1e150
WEIGHTS = (1e-100, 1e100)


class Mechanism(Protocol):
    """A function that turns requests into grants, without validating its arguments.

    Every mechanism guarantees the following:

    - It is a pure function, except that `weighted_random` draws from `rng`.
    - It does not modify its arguments, and ignores the keyword arguments that it does not need.
    - The grants have the shape of `requests`.
    - Each grant is between 0 and the request. For `highest_bid`, the upper limit is `most` instead.
    - The grants fit every capacity, within a relative tolerance of 1e-9.

    The caller must ensure the following:

    - Requests and capacities are 0 or between 1e-150 and 1e150. Capacities may also be infinite.
    - Requests are 0 wherever `groups.access` is 0.
    - Weights are positive.

    Args:
        requests: (B, N, R).
        capacity: (B, K, R) or (1, K, R).
        groups: K groups of N agents.
        weights, order: (B, N); by default, equal weights and the order of the agent indices.
        rng: the random generator for `weighted_random`.
        most: (B, N, R) the maximum requests, which `highest_bid` grants in full to the winners.
    """

    def __call__(
        self,
        requests: FloatArray,
        capacity: FloatArray,
        groups: Groups,
        *,
        weights: FloatArray | None = None,
        order: FloatArray | None = None,
        rng: np.random.Generator | None = None,
        most: FloatArray | None = None,
    ) -> FloatArray:
        """Return the grants (B, N, R)."""
        ...


_MECHANISMS: Mapping[str, Mechanism] = MappingProxyType(
    {
        "proportional": proportional,
        "equal": equal,
        "max_min": max_min,
        "weighted_max_min": weighted_max_min,
        "proportional_fair": proportional_fair,
        "drf": drf,
        "priority": priority,
        "first_come": first_come,
        "whole": whole,
        "highest_bid": highest_bid,
        "weighted_random": weighted_random,
    }
)

STRATEGIES: tuple[str, ...] = tuple(_MECHANISMS)
"""The names of all mechanisms."""


def load_mechanism(strategy: str | Callable[..., Any]) -> str | Callable[..., Any]:
    """Return `as_mechanism` of a conflict resolver in any form, after importing it if it is a dotted path."""
    if isinstance(strategy, str) and "." in strategy:
        strategy = import_callable(strategy, "environment.mechanism")
    return as_mechanism(strategy)


def get_mechanism(strategy: str | Callable[..., Any], names: Names | None = None) -> Mechanism:
    """Return the named mechanism, which does not validate its arguments.

    A user's function or `ConflictResolver`, or the dotted path of either, is wrapped in a `CustomMechanism`.
    ``names`` are the IDs of the agents and of the resources in that resolver's claims.

    Raises:
        AllocationError: the name is unknown.
    """
    strategy = load_mechanism(strategy)
    if isinstance(strategy, CustomMechanism):
        return strategy
    if isinstance(strategy, Resolver):
        return ClaimMechanism(strategy, names)
    if callable(strategy):
        return CustomMechanism(strategy)
    return _MECHANISMS[check_one_of("strategy", strategy, STRATEGIES, AllocationError)]


def is_deterministic(strategy: str | Callable[..., Any]) -> bool:
    """Return whether a mechanism always gives the same grants for the same arguments.

    Raises:
        AllocationError: the mechanism's name is unknown.
    """
    strategy = load_mechanism(strategy)
    get_mechanism(strategy)
    return not (strategy._is_lottery if isinstance(strategy, Resolver) else strategy == "weighted_random")


def allocate(
    requests: ArrayLike,
    capacity: ArrayLike,
    strategy: str | Callable[..., Any],
    weights: ArrayLike | None = None,
    membership: ArrayLike | None = None,
    access: ArrayLike | None = None,
    order: ArrayLike | None = None,
    rng: np.random.Generator | None = None,
) -> FloatArray:
    """Allocate capacity to requests with the given strategy, and return the grants.

    Each grant is between 0 and the request. The grants fit every group's capacity, within a relative
    tolerance of 1e-9. The arguments are not modified. Amounts below 1e-150 count as zero.

    Args:
        requests: (N, R) or (B, N, R), finite and not negative.
        capacity: (R,), (K, R) or (B, K, R), not negative; infinite where a group has no limit.
        strategy: one of `STRATEGIES`, each of which ignores the arguments that it does not need; or your own
            conflict resolver.
        weights: (N,) or (B, N), positive; all 1 by default.
        membership: (K, N), 0 or 1; by default, a single group. An agent in no group is unconstrained.
        access: (N, R), 0 or 1: without access an agent is granted nothing; by default, all have access.
        order: (N,) or (B, N), arrival ranks, served lowest first. Agents of equal rank share the capacity. By
            default, an agent's rank is its index.
        rng: a random generator; required for `weighted_random`.

    Raises:
        AllocationError: an argument is out of range or does not fit the others, or the strategy is unknown.
    """
    mechanism = get_mechanism(strategy)
    shape = check_array("requests", requests, AllocationError).shape
    if len(shape) not in (2, 3) or 0 in shape:
        raise AllocationError(
            "requests must be a non-empty array of shape (agents, resources) or (batch, agents, resources), "
            f"got shape {shape}"
        )
    requested = _check_numbers("requests", requests, 0.0, LARGEST, [shape])
    num_envs, num_agents, num_resources = cells = (1, *shape)[-3:]
    groups = Groups.from_membership(np.ones((1, num_agents)) if membership is None else membership, access)
    _check_numbers("membership", groups.members, 0.0, 1.0, [(groups.num_groups, num_agents)])
    if groups.access is not None:
        requested = requested * _check_numbers("access", groups.access, 0.0, 1.0, [cells[1:]])
    shared = (groups.num_groups, num_resources)
    shapes = [shared, (num_envs, *shared)] + [shared[1:]] * (groups.num_groups == 1)
    limits = _check_numbers("capacity", capacity, 0.0, LARGEST, shapes, infinite=True)
    per_agent = {}
    for name, value, low, high in (("weights", weights, *WEIGHTS), ("order", order, -LARGEST, LARGEST)):
        if value is not None:
            numbers = _check_numbers(name, value, low, high, [cells[1:2], cells[:2]])
            per_agent[name] = np.broadcast_to(numbers, cells[:2])
    requested, limits = (np.where(amounts < SMALLEST, 0.0, amounts) for amounts in (requested, limits))
    grants = mechanism(requested.reshape(cells), limits.reshape(-1, *shared), groups, rng=rng, **per_agent)
    return grants.reshape(shape)


def _check_numbers(
    name: str,
    value: ArrayLike,
    low: float,
    high: float,
    shapes: Sequence[tuple[int, ...]],
    infinite: bool = False,
) -> FloatArray:
    """Check an array's shape, and that its values are from ``low`` to ``high``, or +inf if ``infinite``."""
    values = check_array(name, value, AllocationError)
    if values.shape not in shapes:
        expected = " or ".join(map(str, shapes))
        raise AllocationError(
            f"{name} must have the shape {expected} to match the other arguments, got {values.shape}"
        )
    fits = ((values >= low) & (values <= high)) | (infinite & (values == np.inf))
    rule = f"from {low:g} to {high:g}" + ", or infinite where a group has no limit" * infinite
    check_each(name, values, fits, rule, AllocationError)
    return values
