"""Agreements: array functions that let agents coordinate their requests before capacity is allocated.

Axes, always in this order: B environments, N agents, L prices, R resources, K capacity groups.
"""

from dataclasses import dataclass
from typing import Protocol

import numpy as np

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.filling import proportional
from camac_dra.environment.allocation.groups import SMALLEST, FloatArray, Groups
from camac_dra.environment.allocation.market import clear_market
from camac_dra.environment.state import repeated

_MIN_QUEUE = 0.01  # in fair shares; gives every non-zero request a positive value


def in_fair_shares(amounts: np.ndarray, fair_share: np.ndarray) -> np.ndarray:
    """Divide each agent's ``amounts`` (..., N, R) by its fair share (N, R). A share of 0 gives 0."""
    return amounts * np.divide(1.0, fair_share, out=np.zeros_like(fair_share), where=fair_share > 0.0)


@dataclass(slots=True)
class AgreementContext:
    """The information that an agreement protocol may use, besides the agents' intended requests."""

    capacity: np.ndarray  # (B, K, R) or (1, K, R) of this step, before contention
    groups: Groups
    weights: np.ndarray  # (B, N)
    queues: np.ndarray  # (B, N, R) maximum requests, in nominal fair shares

    @classmethod
    def build(
        cls, constraints: Constraints, capacity: np.ndarray, weights: np.ndarray, max_request: np.ndarray
    ) -> AgreementContext:
        """Build one step's context. ``max_request`` (B, N, R) is the most that each agent may request."""
        queues = in_fair_shares(max_request, constraints.fair_share)
        return cls(capacity, constraints.groups, weights, queues)


class Agreement(Protocol):
    """Turns the agents' intended requests into the requests that they submit.

    An agreement must be deterministic and stateless: the same requests in the same context give the same
    result. Marginal credit assignment depends on this property, because it recomputes the agreement with one
    agent left out.
    """

    rounds: int  # exchanges per decision
    messages: int  # messages per decision and environment

    def __call__(self, requests: np.ndarray, context: AgreementContext) -> np.ndarray:
        """Return the agreed requests (B, N, R), each of which is at most the agent's original request."""
        ...


class PerfectAgreement:
    """An ideal agreement that scales all requests down in proportion until they fit the capacity.

    It assumes that every agent sees all requests instantly. Its communication cost is therefore counted as
    one round of negotiation with no messages. Real protocols are compared with this best case.
    """

    rounds = 1
    messages = 0

    def __call__(self, requests: np.ndarray, context: AgreementContext) -> np.ndarray:
        """Return requests (B, N, R) that fit the capacity of every group."""
        return proportional(requests, context.capacity, context.groups)


@dataclass(frozen=True, slots=True)
class PriceAgreement:
    """An agreement that fits the requests to the capacity by raising a price until the total demand fits.

    Each agent bids a quantity at each of a few prices. The bids follow from the value that the agent assigns
    to one unit of a resource. At prices up to that value, the agent bids its whole request. At higher prices,
    it bids less, so that price times quantity stays constant: at twice its value, it bids half its request.

    The clearing price is the price at which the bids just fit the capacity. Each agent receives the quantity
    that it bid at that price. If the clearing price is found exactly, this allocation maximises
    ``sum of value * request * log(grant)`` (Kelly, Maulloo and Tan 1998).

    If ``prices`` contains only 0, all requests are instead scaled down in proportion.

    Attributes:
        prices: L prices, ascending from 0. Demand is zero above the last one.
        by_queue: if false, the value of a unit is the agent's weight. If true, the value is the weight times
            the agent's queue length, so that long queues come first, as in max-weight scheduling (Tassiulas
            and Ephremides 1992).
    """

    prices: tuple[float, ...] = (0.0,)
    by_queue: bool = False
    # All bids are seen instantly here. Protocols that exchange the bids report their own cost.
    rounds = 1
    messages = 0
    yields_to_resolver = True  # see `EnvironmentConfig.has_own_resolver`

    def demand(self, requests: FloatArray, weights: FloatArray, queues: FloatArray) -> FloatArray:
        """Return each agent's demand at each price (..., N, L, R).

        Args:
            requests: (..., N, R) demand at a price of zero.
            weights: (..., N) the value to each agent of one unit of served demand.
            queues: (..., N, R) each agent's maximum request, divided by its fair share of the nominal
                capacity.
        """
        full_request = requests[..., None, :]
        if len(self.prices) == 1:
            return full_request
        value = weights[..., None, None]  # (..., N, 1, 1 or R)
        if self.by_queue:
            value = value * np.maximum(queues, _MIN_QUEUE)[..., None, :]
        prices = np.array(self.prices)[:, None]  # (L, 1)
        return full_request * np.minimum(1.0, value / np.maximum(prices, SMALLEST))

    def __call__(self, requests: FloatArray, context: AgreementContext) -> FloatArray:
        """Turn the requests into bids, and return each agent's quantity (B, N, R) at the clearing price."""
        demand = self.demand(requests, context.weights, context.queues)
        return clear_market(demand, context.capacity, context.groups, np.array(self.prices))[0]


_PRICES = (0.0, *np.geomspace(0.02, 80.0, 13).tolist())

AGREEMENTS = {
    "proportional": PriceAgreement(),
    "weighted": PriceAgreement(_PRICES),
    "max_weight": PriceAgreement(_PRICES, by_queue=True),
}
"""The rules for reducing requests that exceed a capacity, keyed by `environment.agreement`."""


def apply_agreement(
    agreement: Agreement, context: AgreementContext, requests: np.ndarray, repeats: int
) -> np.ndarray:
    """Apply an agreement to several alternative sets of requests in one call.

    ``requests`` (repeats * B, N, R) stacks ``repeats`` sets, each for the same B environments. ``context``
    describes these environments once, and is reused for every set. The agreed requests never exceed the
    original requests.
    """
    arrays = (context.capacity, context.weights, context.queues)
    capacity, weights, queues = (repeated(array, repeats, len(context.weights)) for array in arrays)
    stacked = AgreementContext(capacity, context.groups, weights, queues)
    return np.minimum(agreement(requests, stacked), requests)
