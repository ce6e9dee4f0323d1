"""Rules that need no forecast: random, greedy, fair share, windows, prices."""

from __future__ import annotations

import numpy as np

from camac_dra.environment.agreement import PerfectAgreement
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.vector_environment import VectorEnvironment


class RandomRequests(Heuristic):
    """Each agent asks for a uniform share of what it may ask for, of each resource anew at every step."""

    name = "random"
    description = "a random share of what is pending"

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R)."""
        askable = env.state.offer.most
        return askable * self._rng.random(askable.shape)


class Greedy(Heuristic):
    """Everybody asks for everything."""

    name = "greedy"
    description = "everything that is pending"

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R)."""
        return env.state.offer.most


class FairShare(Heuristic):
    """Nobody asks for more than its equal part of the tightest group, so that requests always fit."""

    name = "fair_share"
    description = "at most an equal part of the capacity"

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R)."""
        return np.minimum(env.state.offer.most, env.state.fair_share)


class GreedyAgreed(Greedy):
    """Everybody wants everything, and all scale down together until it fits.

    The agreement is perfect: what greed is worth once contention is out of the way.
    """

    name = "greedy_agreed"
    description = "everything, cut in proportion until it fits"
    agreement = PerfectAgreement()


class AIMD(Heuristic):
    """Each agent keeps a window per resource, which grows steadily and shrinks when a group was over
    capacity: additive increase, multiplicative decrease, as the internet shares its links.

    All it hears is whether one of its groups was over its capacity in the step before. The window is the
    share of what is pending that it asks for; it starts at 1, grows by ``increase`` up to ``most``, and
    shrinks to the share ``decrease``. Source: Chiu and Jain, "Analysis of the increase and decrease
    algorithms for congestion avoidance in computer networks", Computer Networks and ISDN Systems 17, 1989.
    """

    name = "aimd"
    description = "a share of what is pending: +0.1 a step, halved on overload"
    increase = 0.1
    decrease = 0.5
    most = 1.0

    def begin(self, env: VectorEnvironment) -> None:
        """Open all windows to 1."""
        self._window = np.ones(env.state.pending.shape)  # (B, N, R)

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R)."""
        if env.state.time > 0:
            overload = -env.constraints.groups.least_over_groups(-env.state.last_overload)  # (B, N or 1, R)
            grown = np.minimum(self._window + self.increase, self.most)
            self._window = np.where(overload > 0.0, self._window * self.decrease, grown)
        return self._within_window(env)

    def _within_window(self, env: VectorEnvironment) -> np.ndarray:
        """Return what the windows let through (B, N, R)."""
        return env.state.offer.most * self._window


class TunedAIMD(AIMD):
    """AIMD whose windows are counted in fair shares, with the constants that did best on the default problem.

    Windows in units of the capacity do not swell with the queues, so that fewer steps are over capacity.
    """

    name = "aimd_tuned"
    description = "a window in fair shares, up to 3: +0.2 a step, times 0.7 on overload"
    increase = 0.2
    decrease = 0.7
    most = 3.0

    def _within_window(self, env: VectorEnvironment) -> np.ndarray:
        """Return what the windows let through (B, N, R)."""
        return np.minimum(env.state.offer.most, self._window * env.state.fair_share)


class CongestionPrice(Heuristic):
    """Every group's price rises while it is asked for more than it has and falls while it is asked for less:
    dual ascent on its load.

    Agents ask for more the more a served unit is worth to them beyond what they pay: the capacity's price
    and the groups'. Nobody need know anybody's demand; a group's members hear only its last load. Source:
    Kelly, Maulloo and Tan, "Rate control for communication networks: shadow prices, proportional fairness
    and stability", Journal of the Operational Research Society 49, 1998.
    """

    name = "price"
    description = "dual ascent: a price follows the load, and agents respond according to their value"
    # In mean weights: what the price changes per share by which the load misses the capacity, and the surplus
    # per unit for which an agent asks one fair share.
    step = 0.4
    slope = 0.16

    def begin(self, env: VectorEnvironment) -> None:
        """Let all capacity be free of charge."""
        self._prices = np.zeros_like(env.state.last_load)  # (B, K, R)
        self._unit = env.config.mean_weight

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R)."""
        state = env.state
        if state.time > 0:
            change = self.step * self._unit * (state.last_load - 1.0)
            self._prices = np.maximum(self._prices + change, 0.0)
        worth = state.weights[..., None] * (1.0 + env.config.holding_cost)  # (B, N, 1)
        useful = env.dynamics.useful(state.draw, np.ones_like(state.pending))  # (B, N, R) of a granted unit
        if useful is not None:
            worth = worth * useful
        charged = env.constraints.groups.sum_over_groups(self._prices)  # (B, N, R)
        surplus = np.maximum(worth - state.price - charged, 0.0)
        return np.minimum(env.state.offer.most, surplus / (self.slope * self._unit) * state.fair_share)
