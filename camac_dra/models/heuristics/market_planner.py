"""A market baseline that needs no training: each agent forecasts capacity prices, makes a plan, and bids.

Amounts are measured in multiples of an agent's fair share of the capacity.

Axes, always in this order: H steps ahead, T periods, B parallel environments, N agents, R resources,
L queue lengths (0, 1, ..., and a last entry for an overflowing queue).
"""

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.agreement import PerfectAgreement
from camac_dra.environment.allocation.market import PRICES, capacity_per_served_unit, interpolate_at_length
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics.planners import DailyCurve, tariff_or_persistence

_PERIODS = np.array([1, 2, 4, 4, 8, 8, 8, 8, 8, 8])  # steps
_TEMPERATURE = 0.05  # temperature of the serve-or-wait decision, since prices are uncertain
_PRICE_STEP = 0.3  # price increase of a period per unit of excess demand, relative to capacity
_MAX_QUEUE = 8  # longest modelled queue in fair shares, if the backlog is unlimited


class MarketPlanner(Heuristic):
    """Decentralized planner in which agents coordinate through the prices of future capacity.

    Each agent forecasts its own demand and the value of serving that demand at each time of day. From the
    prices of future periods, the agent computes how much it would save by waiting, and bids accordingly. The
    agent also announces how much capacity it plans to use in each period. If the total planned use in a
    period exceeds the capacity, that period's price rises before the next decision.
    """

    name = "market_planner"
    description = "each agent forecasts prices, plans independently, and bids"
    agreement = PerfectAgreement()  # the market

    @classmethod
    def lacks(cls, problem: EnvironmentConfig) -> str | None:
        """Return the reason why this planner does not support ``problem``, or None if it is supported.

        The planner's pricing assumes that the dynamics have queues and a daily cycle.
        """
        if problem.dynamics.kind != "synthetic":
            return "needs the daily cycle of synthetic dynamics (dynamics.kind must be 'synthetic')"
        if problem.patience is not None:
            return "does not support deadlines (environment.patience must be null)"
        if problem.coupling == "leontief":
            return "needs independent resources (environment.coupling must be 'additive')"
        return None

    def begin(self, env: VectorEnvironment) -> None:
        """Reset the demand forecast and set all future capacity prices to zero."""
        self._demand = DailyCurve()
        limit = env.config.backlog_limit
        self._lengths = round(_MAX_QUEUE if limit is None else max(limit, 1.0))
        # Price of each group's capacity in future steps (H, B, K, R)
        self._price = np.zeros((_PERIODS.sum() + 1, env.num_envs, env.num_groups, env.num_resources))

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return the bids (B, N, P, R): the amount that each agent demands at each of P prices."""
        state = env.state
        share = env.constraints.fair_share
        length = np.minimum(_PERIODS, env.episode_length - state.time - np.cumsum(_PERIODS) + _PERIODS)
        length = length[length > 0]  # (T,)
        steps = int(length.sum())
        starts = np.cumsum(length) - length
        duration = length[:, None, None, None]
        arrivals = np.add.reduceat(self._demand.expect(env, steps) / share, starts)  # (T, B, N, R)
        # (B, N, R), including delivery losses
        unit_capacity = capacity_per_served_unit(state.offer.most, state.pending)
        tariff = (
            unit_capacity * np.add.reduceat(tariff_or_persistence(env, steps), starts)[:, :, None] / duration
        )
        price = unit_capacity * self._agent_prices(
            env, np.add.reduceat(self._price[:steps], starts) / duration
        )
        queue = state.pending / share  # (B, N, R)
        weight = state.weights[:, :, None, None]  # (B, N, 1, 1)
        gain = (
            weight - tariff[..., None] - self._waiting_values(env, weight, tariff + price, arrivals, length)
        )
        planned = np.zeros((len(length), *queue.shape))
        remaining = queue
        for t in range(len(length)):
            planned[t] = self._amount_served(remaining, gain[t], price[t])
            remaining = (
                np.minimum(remaining - planned[t], self._lengths) + arrivals[min(t + 1, len(length) - 1)]
            )
        planned_load = np.stack(
            [env.constraints.groups.load(amounts * unit_capacity * share) for amounts in planned]
        )
        # (T, B, K, R) relative excess
        excess = planned_load / duration / np.maximum(state.capacity, 1e-9) - 1.0
        self._price[:steps] += _PRICE_STEP * np.repeat(excess, length, axis=0)
        np.maximum(self._price, 0.0, out=self._price)
        self._price = np.concatenate([self._price[1:], self._price[-1:]])  # for the next decision
        prices = PRICES[:, None, None, None] * env.config.mean_weight * unit_capacity
        return np.moveaxis(self._amount_served(queue, gain[0], prices) * unit_capacity * share, 0, 2)

    @staticmethod
    def _agent_prices(env: VectorEnvironment, price: np.ndarray) -> np.ndarray:
        """Map the groups' prices (T, B, K, R) to the highest among each agent's groups (T, B, N or 1, R)."""
        return np.stack([env.constraints.groups.highest(period_price) for period_price in price])

    def _waiting_values(
        self,
        env: VectorEnvironment,
        weight: np.ndarray,
        price: np.ndarray,
        arrivals: np.ndarray,
        length: np.ndarray,
    ) -> np.ndarray:
        """Return the value (T, B, N, R, L) of leaving one more unit unserved, by backward induction.

        There is a value for the end of each of the T planning periods, at each of the L queue lengths.
        """
        holding = env.config.holding_cost
        loss = env.config.loss_cost
        value = np.empty((*arrivals.shape, self._lengths + 2))
        value[-1] = -holding * weight
        value[..., -1] = -loss * weight[..., 0]
        for t in range(len(value) - 1, 0, -1):
            advantage = (
                weight - price[t][..., None] - value[t]
            ) / _TEMPERATURE  # advantage of serving over waiting
            best = value[t] + _TEMPERATURE * _softplus(advantage)
            next_length = np.arange(self._lengths + 1) + arrivals[t][..., None]
            value[t - 1, ..., :-1] = (
                interpolate_at_length(best, next_length) - holding * length[t - 1] * weight
            )
        return value

    def _amount_served(self, queue: np.ndarray, gain: np.ndarray, price: np.ndarray) -> np.ndarray:
        """Return the amount of work that each agent would choose to serve at ``price`` (..., B, N, R).

        ``queue`` (B, N, R) holds the current queue lengths. ``gain`` (B, N, R, L) has one entry for each of
        the L possible queue lengths: the benefit of serving one unit when the queue is that long.
        """
        beyond = np.maximum(queue[..., None] - np.arange(self._lengths + 1.0), 0.0)  # (B, N, R, L - 1)
        # A unit between two queue lengths is served with the mean of their probabilities.
        half = np.minimum(beyond[..., :-1], 1.0) / 2.0
        units = np.zeros_like(gain)
        units[..., :-2] = half
        units[..., 1:-1] += half
        units[..., -1] = beyond[..., -1]
        odds = price[..., None] - gain
        odds /= _TEMPERATURE
        np.exp(np.clip(odds, -50.0, 50.0, out=odds), out=odds)  # of waiting
        odds += 1.0
        return np.divide(units, odds, out=odds) @ np.ones(gain.shape[-1])  # a sum, but faster


def _softplus(x: np.ndarray) -> np.ndarray:
    """Return ``log(1 + exp(x))``, several times as fast as `np.logaddexp`."""
    return np.maximum(x, 0.0) + np.log(1.0 + np.exp(np.maximum(-np.abs(x), -50.0)))
