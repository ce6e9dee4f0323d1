"""Baselines that need no forecast: random, greedy, fair or neighbours' shares, AIMD and congestion prices."""

import numpy as np

from camac_dra.environment.agreement import PerfectAgreement
from camac_dra.environment.allocation.groups import SMALLEST
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.observations.neighbourhood import NeighbourDemand
from camac_dra.environment.vector_environment import VectorEnvironment


class RandomRequests(Heuristic):
    """Each agent requests a uniformly random fraction of its maximum request.

    A new fraction is drawn for each resource and step.
    """

    name = "random"
    description = "requests a random fraction of the pending work"

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R) that are drawn uniformly between 0 and each agent's maximum request."""
        max_request = env.state.offer.most
        return max_request * self._rng.random(max_request.shape)


class Greedy(Heuristic):
    """Every agent requests the largest amount allowed."""

    name = "greedy"
    description = "requests all pending work"

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R)."""
        return env.state.offer.most


class FairShare(Heuristic):
    """Each agent requests at most its smallest equal share of a capacity, so requests are always feasible."""

    name = "fair_share"
    description = "requests at most an equal share of the capacity"

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return each agent's maximum request (B, N, R), capped at an equal share of the capacity."""
        return np.minimum(env.state.offer.most, env.state.fair_share)


class GreedyAgreed(Greedy):
    """A greedy baseline in which the agents' requests are scaled down proportionally to fit the capacity.

    Every agent first requests its maximum. The scaled requests never overload a resource. This baseline
    therefore shows how the greedy policy would perform if contention caused no losses.
    """

    name = "greedy_agreed"
    description = "requests all pending work, scaled down proportionally to fit the capacity"
    agreement = PerfectAgreement()


class AIMD(Heuristic):
    """Additive increase, multiplicative decrease (AIMD) of a per-resource window, as in TCP.

    An agent's only feedback is whether one of its groups was overloaded in the previous step. The window is
    the fraction of its pending work that the agent requests. The window starts at 1, grows by ``increase`` up
    to ``max_window``, and is multiplied by ``decrease`` on overload.

    Source: Chiu and Jain, "Analysis of the increase and decrease algorithms for congestion avoidance in
    computer networks", Computer Networks and ISDN Systems 17, 1989.
    """

    name = "aimd"
    description = "requests a fraction of the pending work that grows by 0.1 per step and halves on overload"
    increase = 0.1
    decrease = 0.5
    max_window = 1.0

    def begin(self, env: VectorEnvironment) -> None:
        """Reset all windows to 1."""
        self._window = np.ones(env.state.pending.shape)  # (B, N, R)

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R)."""
        if env.state.time > 0:
            overload = -env.constraints.groups.min_over_groups(-env.state.last_overload)  # (B, N or 1, R)
            grown = np.minimum(self._window + self.increase, self.max_window)
            self._window = np.where(overload > 0.0, self._window * self.decrease, grown)
        return self._within_window(env)

    def _within_window(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R): each agent's maximum request, multiplied by its AIMD window."""
        return env.state.offer.most * self._window


class TunedAIMD(AIMD):
    """AIMD with windows measured in fair shares of the capacity, and constants tuned on the default problem.

    In `AIMD` a window is a fraction of the pending work, so requests grow with the queues. Here a window is
    an amount of capacity that does not depend on the queue length, so overloads are less frequent.
    """

    name = "aimd_tuned"
    description = "requests up to 3 fair shares; the limit grows by 0.2 per step and drops 30 % on overload"
    increase = 0.2
    decrease = 0.7
    max_window = 3.0

    def _within_window(self, env: VectorEnvironment) -> np.ndarray:
        """Return the maximum requests (B, N, R), capped at the AIMD windows, measured in fair shares."""
        return np.minimum(env.state.offer.most, self._window * env.state.fair_share)


class CongestionPrice(Heuristic):
    """Congestion pricing by dual ascent, with a price for each capacity group.

    A group's price rises while demand exceeds the group's capacity, and falls while demand is below that
    capacity. An agent requests more when its surplus is larger. The surplus is the value of a served unit,
    minus the tariff and the prices of the agent's groups. Agents need not know each other's demand: each
    agent observes only the load on its groups in the previous step.

    Source: Kelly, Maulloo and Tan, "Rate control for communication networks: shadow prices, proportional
    fairness and stability", Journal of the Operational Research Society 49, 1998.
    """

    name = "price"
    description = "raises a congestion price under overload; agents with more valuable work request more"
    # Both are in units of the mean weight. `step` is the price change per unit of relative excess load;
    # `slope` is the per-unit surplus at which an agent requests one fair share.
    step = 0.4
    slope = 0.16

    def begin(self, env: VectorEnvironment) -> None:
        """Reset all congestion prices to zero."""
        self._prices = np.zeros_like(env.state.last_load)  # (B, K, R)
        self._unit = env.config.mean_weight

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Update the congestion prices from the previous step's load, and return requests (B, N, R)."""
        state = env.state
        if state.time > 0:
            change = self.step * self._unit * (state.last_load - 1.0)
            self._prices = np.maximum(self._prices + change, 0.0)
        value = state.weights[..., None] * (1.0 + env.config.holding_cost)  # (B, N, 1)
        useful = env.dynamics.useful(state.draw, np.ones_like(state.pending))  # (B, N, R) per granted unit
        if useful is not None:
            value = value * useful
        charged = env.constraints.groups.sum_over_groups(self._prices)  # (B, N, R)
        surplus = np.maximum(value - state.price - charged, 0.0)
        return np.minimum(env.state.offer.most, surplus / (self.slope * self._unit) * state.fair_share)


class Proportional(Heuristic):
    """Each agent requests the share of the capacity that it has of the pending work.

    An agent knows what a ``partial`` observation shows: its neighbours' demand, with the configured delay and
    loss of messages. It takes its neighbours for a sample of the other agents in its tightest group.
    """

    name = "proportional"
    description = "requests its share of the capacity, estimated from its neighbours' pending work"
    priority_ratio = 1.0  # the factor by which the work of an agent with a higher weight counts more

    def begin(self, env: VectorEnvironment) -> None:
        """Forget the neighbours' messages."""
        super().begin(env)
        problem = env.config
        constraints = env.constraints
        tightest = constraints.groups.min_over_groups(constraints.capacity[None])
        self._group_size = np.clip(tightest / constraints.fair_share, 1.0, env.num_agents)  # (1, N, R)
        self._topology_version = env.topology.version
        self._demand = NeighbourDemand(
            env.topology,
            env.num_envs,
            env.num_resources,
            problem.message_delay,
            problem.message_loss,
            env.episode_length,
        )
        self._demand.begin(env.state.weights)

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R). An agent without neighbours requests at most an equal share."""
        return np.minimum(env.state.offer.most, self._capacity_share(env))

    def _capacity_share(self, env: VectorEnvironment) -> np.ndarray:
        """Exchange this step's messages, and return each agent's share (B, N, R) in resource units."""
        if env.topology.version != self._topology_version:
            self._topology_version = env.topology.version
            self._demand.connect()
        own = env.state.pending
        higher, equal, lower = np.split(self._demand.sums(own, self._rng), 3, axis=2)
        observed = higher * self.priority_ratio + equal + lower / self.priority_ratio
        degrees = env.topology.degrees[:, None]
        per_other = np.where(degrees > 0, observed / np.maximum(degrees, 1), own)
        mean = (own + (self._group_size - 1.0) * per_other) / self._group_size
        equal_share = env.constraints.groups.equal_share(env.state.capacity)
        relative_demand = own / np.maximum(mean, SMALLEST)
        return np.where(own > 0.0, equal_share, 0.0) * relative_demand  # a capacity may be infinite


class NearestLevel(Proportional):
    """`Proportional` within the agents' action space, with regard to weights and prices.

    The constants were tuned on training episodes of the default problem.
    """

    name = "nearest_level"
    description = "takes the action nearest to a share that favours valuable work, and waits at high prices"
    priority_ratio = 3.0
    excess_penalty = 2.1  # per unit requested beyond the share, where a requested unit earns 1
    max_price = 1.8  # as a multiple of the agent's weight

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R). Without discrete actions, an agent requests its share itself."""
        state = env.state
        target = super().requests(env) * (state.price < self.max_price * state.weights[..., None])
        if env.config.action_type not in ("discrete", "multi_discrete"):
            return target
        is_per_resource = env.config.action_type == "multi_discrete"
        action_shape = target.shape if is_per_resource else target.shape[:2]
        best = np.zeros_like(target)
        best_score = np.full_like(target, -np.inf)
        for level in range(env.config.action_size):
            requests = env.requests_from_actions(np.full(action_shape, level))
            excess = np.maximum(requests - target, 0.0)
            score = (requests - self.excess_penalty * excess) / env.constraints.unit
            if not is_per_resource:
                score = score.sum(axis=2, keepdims=True)
            best = np.where(score > best_score, requests, best)
            best_score = np.maximum(score, best_score)
        return best
