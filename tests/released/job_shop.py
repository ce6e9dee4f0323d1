"""Seeded episodes of ``job_shop``, whose features and schedules commit 3e17c3c1 recorded."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np

from camac_dra.environment import VectorEnvironment
from camac_dra.environment.scenarios.job_shop.features import FEATURES
from camac_dra.models import load_policy
from camac_dra.models.heuristics import heuristics_of
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.utils.config.config_loader import build_config
from camac_dra.utils.schema import EnvironmentConfig

STORED = Path(__file__).with_name("stored-3e17c3c1")
RUN = STORED / "runs" / "job_shop"
RANDOM = {"shapes": [[8, 6], [10, 3]], "bottleneck_share": 0.5}
ORDERS = {"orders": str(STORED / "shops" / "orders.csv")}
SHOPS: dict[str, dict[str, Any]] = {
    "random": RANDOM,
    "random_uncertain": {**RANDOM, "sigma": 0.3},
    "orders": ORDERS,
    "orders_uncertain": {**ORDERS, "sigma": 0.3},
}
RULES = ("spt", "fifo", "mwkr", "fdd_mwkr")
NUM_SHOPS = 2
SEED = 7


def problem_of(shops: str) -> EnvironmentConfig:
    """Return the stored run's problem on one of the `SHOPS`."""
    return build_config(RUN / "config.yaml").environment.with_value("dynamics.options", SHOPS[shops])


def features(shops: str) -> dict[str, np.ndarray]:
    """Return each feature's values (steps, shops, orders) in an episode with fixed bids."""
    env = VectorEnvironment(problem_of(shops), NUM_SHOPS, SEED)
    env.reset()
    shape = (env.episode_length, NUM_SHOPS, env.num_agents, 1)
    observations = []
    for bids in 0.55 + 0.45 * np.sin(np.arange(np.prod(shape))).reshape(shape):
        observations.append(env.observations.copy())
        env.step_requests(env.state.offer.most * bids)
    return dict(zip(FEATURES, np.moveaxis(observations, -1, 0), strict=True))


def schedules(shops: str) -> dict[str, np.ndarray]:
    """Return the starts and ends (operations, 2) under the stored agents and under each rule."""
    problem = problem_of(shops)
    policies = [load_policy(RUN), *(heuristics_of(problem)[name]() for name in RULES)]
    results = [evaluate(policy, problem, NUM_SHOPS, SEED) for policy in policies]
    return {result.name: np.concatenate([each.spans for each in result.schedules]) for result in results}


def assert_as_recorded(shops: str, found: dict[str, np.ndarray], tolerance: float) -> None:
    """Compare arrays with the recorded ones of the same names."""
    with np.load(STORED / "shops" / f"{shops}.npz") as recorded:
        for name, values in found.items():
            np.testing.assert_allclose(values, recorded[name], rtol=tolerance, atol=tolerance, err_msg=name)


if __name__ == "__main__":
    for name in SHOPS:
        arrays = features(name) | schedules(name)
        np.savez_compressed(STORED / "shops" / f"{name}.npz", allow_pickle=False, **arrays)
