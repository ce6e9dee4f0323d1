"""The place between request and contention where agents may agree: a callable on arrays.

Axes, always in this order: B parallel copies, N agents, L prices, R resources, K capacity groups.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

import numpy as np

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.filling import proportional
from camac_dra.environment.allocation.groups import SMALLEST, FloatArray, Groups
from camac_dra.environment.allocation.market import cleared
from camac_dra.environment.state import repeated

_LEAST_QUEUE = 0.01  # fair shares; whoever asks for something is worth something


def in_fair_shares(amounts: np.ndarray, fair_share: np.ndarray) -> np.ndarray:
    """Return amounts (..., N, R) in nominal fair shares (N, R), 0 where there is nothing to share."""
    return amounts * np.divide(1.0, fair_share, out=np.zeros_like(fair_share), where=fair_share > 0.0)


@dataclass(slots=True)
class AgreementContext:
    """What a protocol may use besides the intended requests."""

    capacity: np.ndarray  # (B, K, R) or (1, K, R) of this step, before contention
    groups: Groups
    weights: np.ndarray  # (B, N)
    queues: np.ndarray  # (B, N, R) maximum requests, in nominal fair shares

    @classmethod
    def build(
        cls, constraints: Constraints, capacity: np.ndarray, weights: np.ndarray, max_request: np.ndarray
    ) -> AgreementContext:
        """Build the context of a step from its capacity, weights and maximum requests (B, N, R)."""
        queues = in_fair_shares(max_request, constraints.fair_share)
        return cls(capacity, constraints.groups, weights, queues)


class Agreement(Protocol):
    """Turns the requests that agents intend into those that they make.

    It draws no lots and keeps nothing: the same requests in the same context lead to the same agreement, so
    that marginal credit can ask what would have been agreed on without one of the agents.
    """

    rounds: int  # exchanges per decision
    messages: int  # messages per decision and copy

    def __call__(self, requests: np.ndarray, context: AgreementContext) -> np.ndarray:
        """Return the agreed requests (B, N, R), never above ``requests`` (B, N, R)."""
        ...


class PerfectAgreement:
    """Everybody knows everybody's intention at once: requests are cut in proportion until they fit.

    This is no protocol but the bound that protocols are measured against: it costs one round and no messages.
    """

    rounds = 1
    messages = 0

    def __call__(self, requests: np.ndarray, context: AgreementContext) -> np.ndarray:
        """Return requests (B, N, R) that fit the capacity of every group."""
        return proportional(requests, context.capacity, context.groups)


@dataclass(frozen=True, slots=True)
class PriceAgreement:
    """Everybody says how much it would take at each of a few prices, and takes what it said for the price
    that just fills the capacity.

    Up to the price that a unit is worth to an agent it asks for its whole request; above, for as much as
    costs the same. Where the price is found, that is the allocation which maximises ``sum of worth * request
    * log(grant)`` (Kelly, Maulloo and Tan 1998). With a single price of 0, all give way in proportion.

    Attributes:
        prices: L of them, rising from 0; at a price above the last one nobody asks for anything.
        by_queue: a unit is worth its weight times what waits, so that full queues come first, as in
            max-weight scheduling (Tassiulas and Ephremides 1992); else its weight.
    """

    prices: tuple[float, ...] = (0.0,)
    by_queue: bool = False
    # Everybody knows at once what all say; what a protocol takes is said by those who know it.
    rounds = 1
    messages = 0

    def demand(self, requests: FloatArray, weights: FloatArray, queues: FloatArray) -> FloatArray:
        """Return what agents would take at each price (..., N, L, R).

        Args:
            requests: (..., N, R) what they ask for where it costs nothing.
            weights: (..., N) value of a served unit.
            queues: (..., N, R) what each could ask for, in nominal fair shares.
        """
        whole = requests[..., None, :]
        if len(self.prices) == 1:
            return whole
        worth = weights[..., None, None]  # (..., N, 1, 1 or R)
        if self.by_queue:
            worth = worth * np.maximum(queues, _LEAST_QUEUE)[..., None, :]
        prices = np.array(self.prices)[:, None]  # (L, 1)
        return whole * np.minimum(1.0, worth / np.maximum(prices, SMALLEST))

    def __call__(self, requests: FloatArray, context: AgreementContext) -> FloatArray:
        """Return what all take (B, N, R) who know everybody's requests (B, N, R)."""
        demand = self.demand(requests, context.weights, context.queues)
        return cleared(demand, context.capacity, context.groups, np.array(self.prices))[0]


_PRICES = (0.0, *np.geomspace(0.02, 80.0, 13).tolist())

AGREEMENTS = {
    "proportional": PriceAgreement(),
    "weighted": PriceAgreement(_PRICES),
    "max_weight": PriceAgreement(_PRICES, by_queue=True),
}
"""What gives way where requests exceed a capacity, by `environment.agreement`."""


def agreed(agreement: Agreement, context: AgreementContext, requests: np.ndarray, copies: int) -> np.ndarray:
    """Return what is agreed on, never above requests (copies * B, N, R) of so many batches in a row."""
    arrays = (context.capacity, context.weights, context.queues)
    capacity, weights, queues = (repeated(array, copies, len(context.weights)) for array in arrays)
    many = AgreementContext(capacity, context.groups, weights, queues)
    return np.minimum(agreement(requests, many), requests)
