"""Baselines in which each agent estimates its share of the capacity from its neighbours' demand.

Axes, always in this order: B parallel environments, N agents, R resources.
"""

import numpy as np

from camac_dra.environment.allocation.groups import SMALLEST
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.observations.neighbourhood import NeighbourDemand
from camac_dra.environment.vector_environment import VectorEnvironment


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
