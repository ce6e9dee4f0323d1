"""Small problems for agents that bid from forecasts."""

import numpy as np

from camac_dra.config.config_loader import build_config
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.factory import make_actor
from camac_dra.models.team import PolicyMapping
from tests.priced import priced

SPLIT = 6 * 24
STEPS = SPLIT + 40
PRICES = 5.0 + np.cos(2 * np.pi * np.arange(STEPS) / 24) + np.random.default_rng(0).normal(0, 0.3, STEPS)
DEMAND = np.random.default_rng(1).integers(2, 9, (STEPS, 3)).astype(float)


def forecast_problem(folder, prices=PRICES, demand=DEMAND, published=None, split=SPLIT, **settings):
    """Return a problem whose three agents can wait 1, 4 and 12 steps."""
    patience = {"agent_0": 1, "agent_1": 4, "agent_2": 12}
    problem = priced(folder, prices, demand, split, **{"patience": patience, **settings}).environment
    environment = problem.model_dump(exclude_defaults=True)
    environment["dynamics"]["replay"]["price_published"] = published
    model = {"type": "market", "bidding": "forecast", "learning_rate": 1e-4}
    return build_config({"environment": environment, "model": model, "training": {"evaluation_episodes": 1}})


def new_agents(config):
    team = PolicyMapping.of(VectorEnvironment(config.environment))
    return JointPolicy([make_actor(config, team)], team, config)


def held_out_env(config):
    env = VectorEnvironment(config.environment.held_out(), autoreset=False)
    env.reset(0)
    return env


def play(policy, config):
    """Return the grants and the late work, (steps, agents, resources) each, in the held-out period."""
    env = held_out_env(config)
    policy.begin(env)
    steps = [env.step_requests(policy.requests(env)).info for _ in range(env.episode_length)]
    return [np.concatenate([step[name] for step in steps]) for name in ("grants", "lost")]
