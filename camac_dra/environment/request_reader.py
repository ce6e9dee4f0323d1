"""Conversion of actions (discrete levels, shares or bids) to resource requests.

Axes, always in this order: B environments, N agents, R resources.
"""

from typing import Any

import numpy as np
from gymnasium import spaces

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.market import PRICES, demand_curves, non_increasing
from camac_dra.environment.state import EnvironmentState, Offer
from camac_dra.utils.errors import ActionError, check_array, check_each


class RequestReader:
    """Validates actions and converts them to requests for resources.

    The actions of absent agents are ignored, even if they are NaN.

    Attributes:
        space: one agent's action space. Each value in an action is either a discrete level or a number in
            [0, 1]. Depending on ``action_type``, an action has a single value that applies to all resources,
            or one value per resource. A bid has one value for each combination of price and resource.
    """

    def __init__(self, config: EnvironmentConfig, constraints: Constraints, num_envs: int) -> None:
        """Set up the action space of ``config`` for ``num_envs`` environments."""
        size = config.action_size
        resources = config.num_resources
        self._cells = (num_envs, config.num_agents, resources)
        self._is_priority = config.action_type == "priority"
        self._in_shares = config.max_multiple is not None
        self._largest = 1.0 if config.max_multiple is None else config.max_multiple
        self._levels = np.linspace(0.0, self._largest, size)  # (action_size,)
        self._limit = constraints.agent_limit  # (N, R)
        self.space: spaces.Space[Any]
        if config.action_type == "discrete":
            self.space = spaces.Discrete(size)
        elif config.action_type == "multi_discrete":
            self.space = spaces.MultiDiscrete([size] * resources)
        elif config.action_type == "bids":
            self.space = spaces.Box(0.0, 1.0, (len(PRICES), resources), np.float32)
        else:
            numbers = resources if config.action_type == "continuous" else 1
            self.space = spaces.Box(0.0, 1.0, (numbers,), np.float32)
        self._shape = (num_envs, config.num_agents, *(self.space.shape or ()))

    def from_actions(self, actions: np.ndarray, state: EnvironmentState) -> np.ndarray:
        """Convert ``actions`` to requests (B, N, R), using the demand and limits of the current ``state``.

        Raises:
            ActionError: an action is out of range, of the wrong type or not finite, or the shape is wrong.
        """
        return self._read(actions, self._shape, state.offer, state.pending, state.fair_share, self._limit)

    def from_agent_actions(
        self,
        actions: np.ndarray,
        agents: np.ndarray,
        max_request: np.ndarray,
        fair_share: np.ndarray,
        menu: np.ndarray | None = None,
        pending: np.ndarray | None = None,
    ) -> np.ndarray:
        """Convert the actions of a subset of n agents to requests (n, R) or bids (n, P, R).

        Args:
            actions: (n, *action_shape) the agents' actions.
            agents: (n,) the agents' indices.
            max_request: (n, R) each agent's maximum request.
            fair_share: (n, R) each agent's fair share of each resource.
            menu: (n, L, R) the request that each of an agent's L discrete actions stands for, if the scenario
                defines such a table (`Offer.menu`).
            pending: (n, R) pending demand; defaults to ``max_request``.

        Raises:
            ActionError: an action is out of range, of the wrong type or not finite, or the shape is wrong.
        """
        offer = Offer(max_request[None], menu=None if menu is None else menu[None])
        demand = offer.most if pending is None else pending[None]
        shape = (1, len(agents), *self._shape[2:])
        limit = self._limit[agents]
        return self._read(np.asarray(actions)[None], shape, offer, demand, fair_share[None], limit)[0]

    def _read(
        self,
        actions: np.ndarray,
        shape: tuple[int, ...],
        offer: Offer,
        pending: np.ndarray,
        fair_share: np.ndarray,
        limit: np.ndarray,
    ) -> np.ndarray:
        """Check that ``actions`` has ``shape``, and convert it to requests (B, n, R) or bids (B, n, P, R)."""
        if len(shape) == 4:
            part = self._check_numbers("actions", actions, shape, offer.present, 1.0)
            return demand_curves(part, offer.most, pending)
        if self._is_priority:
            return offer.most * self._check_numbers("actions", actions, shape, offer.present, 1.0)
        if offer.menu is not None:
            return look_up_menu(offer, self._check_levels(actions, shape, offer.present))
        unit = fair_share if self._in_shares else np.where(np.isfinite(limit), limit, offer.most)
        return np.minimum(offer.most, self._to_multiples(actions, shape, offer.present) * unit)

    def from_amounts(self, amounts: np.ndarray, state: EnvironmentState) -> np.ndarray:
        """Validate requests (B, N, R) in resource units, and clip them to the maximum request.

        Raises:
            ActionError: a request is negative or NaN, or the shape does not fit.
        """
        bids = np.ndim(amounts) == 4
        shape = (*self._cells[:2], len(PRICES), self._cells[2]) if bids else self._cells
        checked = self._check_numbers("requests", amounts, shape, state.offer.present, np.inf)
        if bids:
            return non_increasing(np.minimum(checked, state.offer.most[:, :, None]))
        return np.minimum(checked, state.offer.most)

    def _to_multiples(
        self, actions: np.ndarray, shape: tuple[int, ...], present: np.ndarray | None
    ) -> np.ndarray:
        """Convert actions to multipliers (B, n, 1 or R), which the caller turns into requests.

        A request is the multiplier times the agent's fair share if ``max_multiple`` is configured. Otherwise
        it is the multiplier times the agent's usage limit, or times its maximum request if it has no limit.
        """
        if isinstance(self.space, spaces.Box):
            return self._check_numbers("actions", actions, shape, present, 1.0) * self._largest
        multiples = self._levels.take(self._check_levels(actions, shape, present))
        return multiples[..., None] if multiples.ndim == 2 else multiples

    def _check_levels(
        self, actions: np.ndarray, shape: tuple[int, ...], present: np.ndarray | None
    ) -> np.ndarray:
        """Return the discrete actions, checked to be valid levels, with 0 for absent agents."""
        levels = np.asarray(actions)
        if levels.dtype.kind not in "iu":
            raise ActionError(f"discrete actions must have an integer dtype, got {levels.dtype}")
        if levels.shape != shape:
            raise ActionError(f"actions must have the shape {shape}, got {levels.shape}")
        levels = _zero_if_absent(levels, present)
        last = len(self._levels) - 1
        unsigned = levels.view(np.uint64) if levels.dtype == np.int64 else levels.astype(np.uint64)
        fits = unsigned <= last  # negative levels wrap around to very large values
        check_each("actions", levels, fits, f"levels from 0 to {last}", ActionError)
        return levels

    def _check_numbers(
        self,
        name: str,
        values: np.ndarray,
        shape: tuple[int, ...],
        present: np.ndarray | None,
        largest: float,
    ) -> np.ndarray:
        """Return ``values`` as an array, checked to be from 0 to ``largest``, with 0 for absent agents."""
        numbers = _zero_if_absent(check_array(name, values, ActionError, shape), present)
        fits = (numbers >= 0.0) & (numbers <= largest)  # NaN fails both
        rule = "non-negative numbers" if largest == np.inf else f"numbers from 0 to {largest:g}"
        check_each(name, numbers, fits, rule, ActionError)
        return numbers


def _zero_if_absent(values: np.ndarray, present: np.ndarray | None) -> np.ndarray:
    """Return ``values`` (B, N, ...) with 0 for the agents that are not ``present`` (B, N)."""
    if present is None:
        return values
    return np.where(present.reshape(present.shape + (1,) * (values.ndim - 2)), values, 0)


def look_up_menu(offer: Offer, levels: np.ndarray) -> np.ndarray:
    """Return the requests (B, n, R) that ``levels`` (B, n) select from `Offer.menu`, up to the maximum."""
    menu = offer.menu
    assert menu is not None
    max_request = offer.most
    if menu.ndim == 4:
        return np.minimum(max_request, np.take_along_axis(menu, levels[:, :, None, None], axis=2)[:, :, 0])
    resource = np.take_along_axis(menu, levels[..., None], axis=2)  # (B, n, 1)
    requests = np.zeros_like(max_request)
    np.put_along_axis(requests, resource, np.take_along_axis(max_request, resource, axis=2), axis=2)
    return requests
