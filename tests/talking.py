"""Talking agents with random weights, and the shops that they play."""

import numpy as np
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.factory import make_actor
from camac_dra.models.team import PolicyMapping

OPTIONS = "environment.dynamics.options"


def talking_config(**options):
    """Return ``talking_shop`` with these options of the scenario, which also replace the test's shops."""
    settings = {f"{OPTIONS}.{name}": value for name, value in options.items()}
    return build_config("talking_shop", {f"{OPTIONS}.evaluation.orders": options.get("orders"), **settings})


def with_boards(config):
    """Return ``config`` with the network ``boards``."""
    return config.with_value("model.type", "boards").with_value("model.message_size", 32)


def random_agents(config, seed=0):
    """Return agents whose bids depend strongly on the notes."""
    team = PolicyMapping.of(VectorEnvironment(config.environment))
    with torch.random.fork_rng(devices=[]), torch.no_grad():
        torch.manual_seed(seed)
        actor = make_actor(config, team)
        for weight in actor.parameters():
            weight.mul_(2.0)
    return JointPolicy([actor], team, config)


def after_steps(config, steps, num_envs=1):
    """Return an environment after some steps of random bids."""
    env = VectorEnvironment(config.environment, num_envs)
    env.reset(0)
    rng = np.random.default_rng(0)
    for _ in range(steps):
        env.step(rng.uniform(0.5, 1.0, (num_envs, env.num_agents, 1)))
    return env
