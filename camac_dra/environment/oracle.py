"""The clairvoyant optimum: the best value that a planner can achieve if it knows the episode in advance.

The planner faces the same demand, capacities and prices as the policies that it is compared with. Policies
submit requests, whereas the planner chooses the grants directly. It can therefore choose any amount, even if
the policies have only discrete actions. It never exceeds a capacity, so it causes no contention.

Axes, always in this order: T steps, B environments, N agents, R resources.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.dynamics_api import Dynamics
from camac_dra.environment.rewards.objective import Objective
from camac_dra.environment.settings import environment_section
from camac_dra.environment.state import World
from camac_dra.environment.vector_environment import UnobservedEnvironment
from camac_dra.utils.errors import OracleError


@dataclass(frozen=True, slots=True)
class Episodes:
    """The demand, prices and other events of B episodes that do not depend on the agents' actions."""

    dynamics: Dynamics
    weights: np.ndarray  # (B, N)
    world: World  # at the start
    draws: Sequence[Any]  # one per step, see `Dynamics.draw`
    demanded: np.ndarray  # (B, N, R) total demand of the episode if nothing is granted


@dataclass(frozen=True, slots=True)
class OracleSolution:
    """The optimal grants and their value for B episodes, computed with full knowledge of the future."""

    efficiency: np.ndarray  # (B,) upper bound on the value that any policy can earn
    attained: np.ndarray  # (B,) simulated value of the planner's grants; at most ``efficiency``
    grants: np.ndarray  # (T, B, N, R) feasible; requests that are granted in full

    @property
    def gap(self) -> float:
        """The relative shortfall of the plan's simulated value (``attained``) from its upper bound.

        The upper bound is ``efficiency``. Each of the two is summed over all episodes before the comparison.
        """
        total = float(np.abs(self.efficiency).sum())
        return max(0.0, float((self.efficiency - self.attained).sum())) / total if total > 0.0 else 0.0


def record_episodes(config: EnvironmentConfig | Mapping[str, Any], num_envs: int, seed: int) -> Episodes:
    """Record the exogenous events, such as demand and prices, of one episode per environment.

    These are the episodes that ``VectorEnvironment(config, num_envs)`` runs first after ``reset(seed)``.
    Every policy that is run with the same seed therefore faces exactly these events.

    Raises:
        ConfigurationError: a setting is invalid.
    """
    section = environment_section(config)
    # Only the draws are needed, so the expensive parts of the reward are switched off.
    section = section.model_copy(update={"credit": "individual", "reward_fn": None, "agreement": None})
    env = UnobservedEnvironment(section, num_envs, autoreset=False)
    env.reset(seed)
    first = env.state
    draws = []
    zeros = np.zeros_like(env.state.pending)
    demanded = np.zeros_like(zeros)
    for _ in range(env.episode_length):
        draws.append(env.state.draw)
        demanded += env.dynamics.settle(env.state.world, env.state.draw, zeros)[1].demanded
        env.step_requests(zeros)
    return Episodes(env.dynamics, first.weights, first.world, draws, demanded)


def solve_oracle(episodes: Episodes) -> OracleSolution:
    """Return the best total value (efficiency) that is achievable in the recorded episodes.

    Raises:
        OutOfTimeError: the current time limit is exceeded.
        OracleError: the optimum cannot be computed, see `Dynamics.plan`.
    """
    dynamics = episodes.dynamics
    weights = episodes.weights
    plan = dynamics.plan(weights, episodes.draws)
    if plan is None:
        kind = dynamics.problem.dynamics.kind
        raise OracleError(
            f"the optimal return cannot be computed for the scenario {kind!r} (environment.dynamics.kind) "
            "with these settings and data"
        )
    objective = Objective.of(weights, dynamics.constraints, dynamics.problem)
    world = episodes.world
    attained = np.zeros(len(weights))
    for draw, planned in zip(episodes.draws, plan.grants, strict=True):
        offer = dynamics.offer(world, draw)
        grants = np.minimum(planned, offer.most)
        world, outcome = dynamics.settle(world, draw, grants)
        price = np.zeros((1, 1, 1)) if offer.price is None else offer.price
        attained += objective.values(price, grants, outcome).sum(axis=1)
    return OracleSolution(plan.bound, attained, plan.grants)
