"""Seeded job shop episodes repeat, step by step, those of commit b4bb84f.

Running this module records them again: ``python -m tests.released.test_shop_episodes``.
"""

from collections import defaultdict
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.environment import VectorEnvironment
from camac_dra.models.heuristics import heuristics_of

STORED = Path(__file__).with_name("stored-b4bb84f")
ORDERS = str(STORED / "shops" / "orders.csv")
FAILURES = {"time_between_failures": 120.0, "time_to_repair": 30.0}
SHOPS: dict[str, dict[str, Any]] = {
    "random": {},
    "failures": FAILURES,
    "tardiness": {"minimise": "tardiness"},
    "orders": {"orders": ORDERS},
    "orders_failures": {"orders": ORDERS, **FAILURES},
}
RULES = ("spt", "mwkr", "fifo", "edd", "atc")
STEPS = 20
SEED = 7


def play(shop: str) -> dict[str, np.ndarray]:
    """Play an episode with fixed bids in two environments, and then one with each dispatching rule."""
    overrides = {
        "environment.num_agents": 4,
        "environment.num_resources": 3,
        "environment.resource_limits": {f"machine_{machine}": 1 for machine in range(3)},
        "environment.max_episode_length": STEPS,
        "environment.dynamics.options": SHOPS[shop],
    }
    problem = build_config(STORED / "runs" / "manufacturing" / "config.yaml", overrides).environment
    env = VectorEnvironment(problem, 2, SEED)
    env.reset()
    found = defaultdict(list)
    episodes = []
    for bids in 0.55 + 0.45 * np.sin(np.arange(STEPS * 8)).reshape(STEPS, 2, 4, 1):
        found["observations"].append(env.observations.copy())
        result = env.step_requests(env.state.offer.most * bids)
        found["rewards"].append(result.rewards.copy())
        found["grants"].append(result.info["grants"].copy())
        episodes += result.episodes
    for name in RULES:
        rule = heuristics_of(problem)[name]()
        rule.begin(env)
        for _ in range(STEPS):
            episodes += env.step_requests(rule.requests(env)).episodes
    for figure in ("makespan", "gap", "tardiness"):
        found[figure] = [episode[figure] for episode in episodes]
    return {name: np.array(values) for name, values in found.items()}


@pytest.mark.parametrize("shop", SHOPS)
def test_episodes_are_unchanged(shop: str) -> None:
    with np.load(STORED / "shops" / f"{shop}.npz") as recorded:
        for name, values in play(shop).items():
            expected = recorded[name]
            assert (values.shape, values.dtype) == (expected.shape, expected.dtype), name
            rounding = 1e-6 if values.dtype == np.float32 else 1e-12  # differs between processors
            np.testing.assert_allclose(values, expected, rtol=rounding, atol=rounding, err_msg=name)


if __name__ == "__main__":
    for shop in SHOPS:
        np.savez_compressed(STORED / "shops" / f"{shop}.npz", allow_pickle=False, **play(shop))
