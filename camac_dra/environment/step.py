"""Pure functions for one step of B environments: building the state, and turning requests into grants."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.contention import ContentionModel
from camac_dra.environment.allocation.market import clear_market
from camac_dra.environment.dynamics_api import Dynamics
from camac_dra.environment.state import EnvironmentState, Offer, Outcome, StepOutcome, World, repeated

ZERO_PRICE = np.zeros((1, 1, 1))  # a zero price that broadcasts to (B, N, R)


def build_state(
    dynamics: Dynamics,
    draw: Any,
    time: int,
    weights: np.ndarray,
    world: World,
    previous: StepOutcome | None = None,
) -> EnvironmentState:
    """Build the `EnvironmentState` from which the agents decide in step ``time``.

    ``previous`` is the outcome of the step before, or None in the first step of an episode.
    """
    offer = dynamics.offer(world, draw)
    constraints = dynamics.constraints
    pending = offer.most if offer.pending is None else offer.pending
    if previous is None:
        backlog = request = grant = np.zeros((len(weights), *constraints.fair_share.shape))
        load = overload = np.zeros((len(weights), *constraints.capacity.shape))
    else:
        resolution = previous.resolution
        backlog, request = previous.outcome.waiting, previous.requests
        grant, load, overload = resolution.grants, resolution.load, resolution.overload
    return EnvironmentState(
        time=time,
        weights=weights,
        world=world,
        draw=draw,
        offer=offer,
        pending=pending,
        backlog=backlog,
        capacity=constraints.capacity[None] if offer.capacity is None else offer.capacity,
        price=ZERO_PRICE if offer.price is None else offer.price,
        fair_share=_fair_share(offer, constraints),
        last_request=request,
        last_grant=grant,
        last_load=load,
        last_overload=overload,
        last_paid=ZERO_PRICE if previous is None else previous.paid,
    )


def _fair_share(offer: Offer, constraints: Constraints) -> np.ndarray:
    """Return each agent's equal share (B or 1, N, R) of this step's capacity, not counting absent agents."""
    nominal = constraints.fair_share[None]  # (1, N, R)
    if offer.present is None and offer.capacity is None:
        return nominal
    present = None if offer.present is None else offer.present.astype(float)
    capacity = constraints.capacity[None] if offer.capacity is None else offer.capacity
    share = constraints.groups.equal_share(capacity, present)
    return np.where(np.isfinite(share), share, nominal)


# Maps C stacked batches of intended requests (C * B, N, R), and C, to the agreed requests.
Agree = Callable[[np.ndarray, int], np.ndarray]


@dataclass(slots=True)
class Step:
    """A snapshot of one environment step, from which the outcome of any requests can be simulated."""

    dynamics: Dynamics
    contention_model: ContentionModel
    state: EnvironmentState  # before the step
    order: np.ndarray | None  # (B, N) service order, lowest first
    agree: Agree | None  # the agreement, None without one
    by_resolver: bool = False  # the agents agree to request what the conflict resolver grants

    def simulate(self, requests: np.ndarray, repeats: int = 1, *, in_place: bool = False) -> StepOutcome:
        """Return the outcome that ``requests`` would have in this step, without side effects.

        Several alternatives can be tried in one call. To do so, stack ``repeats`` batches of requests along
        the first axis, so that ``requests`` has shape (repeats * B, N, R).

        If the agents trade in a market, ``requests`` holds bids, with shape (repeats * B, N, P, R). Clearing
        the market turns them into requests that always fit the capacities. The agents' agreement, a rule that
        normally reduces requests, is then skipped.

        ``in_place`` lets the scenario overwrite its state, so that the step cannot be simulated again.
        """
        state = self.state
        offer = state.offer
        inputs: list[Any] = [state.world, state.draw, offer.capacity, state.weights, self.order, offer.most]
        if repeats > 1:
            inputs = [repeated(tree, repeats, len(state.weights)) for tree in inputs]
        world, draw, capacity, weights, order, max_request = inputs
        paid = ZERO_PRICE
        if requests.ndim == 4:
            available = self.dynamics.constraints.capacity[None] if capacity is None else capacity
            agreed, paid = clear_market(requests, available, self.contention_model.groups)
        else:
            agreed = requests if self.agree is None else self.agree(requests, repeats)
        resolution = self.contention_model.resolve(
            agreed, capacity, weights, order, max_request, in_advance=self.by_resolver
        )
        agreed = resolution.grants if self.by_resolver else agreed
        settled = _settle_method(self.dynamics, in_place)(world, draw, resolution.grants)
        return StepOutcome(requests, agreed, resolution, *settled, paid)


def _settle_method(dynamics: Dynamics, in_place: bool) -> Callable[..., tuple[World, Outcome]]:
    """Return `Dynamics.settle_in_place` if allowed, unless that would skip an override of ``settle``."""
    for owner in (dynamics, *type(dynamics).__mro__) if in_place else ():
        if "settle_in_place" in vars(owner):
            return dynamics.settle_in_place
        if "settle" in vars(owner):
            break
    return dynamics.settle
