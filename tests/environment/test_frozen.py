"""Regression test: fixed seeds give the recorded grants and rewards."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.environment.vector_environment import VectorEnvironment

EVENTS = {
    "load": 1.4,
    "outage_probability": 0.1,
    "leave_probability": 0.05,
    "yield_low": 0.6,
}
RACKS = {"num_agents": 7, "constraints": {"num_groups": 3}, "backlog_limit": 0.5}
PROBLEMS: dict[str, dict[str, Any]] = {
    "default": {},
    "racks with events": {**RACKS, "dynamics": {"synthetic": EVENTS}},
    "bundles": {"num_agents": 5, "mechanism": "drf", "coupling": "leontief", "backlog_limit": None},
    "replay": {"num_agents": 3, "num_resources": 1, "resource_limits": {"cpu": 9.0}},
}


def problem(name: str, root: Path, folder: Path) -> Any:
    """Return the problem of that name."""
    if name == "sessions":
        return build_config(root / "rllib_configs" / "smart_grid.yaml").environment
    section = {"max_episode_length": 60, **PROBLEMS[name]}
    if name == "replay":
        amounts = np.random.default_rng(0).integers(0, 9, (80, 3))
        rows = [
            f"{t},agent_{i},cpu,{amount}" for t, row in enumerate(amounts) for i, amount in enumerate(row)
        ]
        trace = folder / "trace.csv"
        trace.write_text("\n".join(["timestamp,agent_id,resource_type,amount", *rows]) + "\n")
        section["dynamics"] = {"kind": "replay", "replay": {"demand": str(trace)}}
        section |= {"contention": 1.0, "max_multiple": 3.0, "backlog_limit": 8.0}  # as stored runs list them
    return section


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "granted", "rewarded"),
    [
        ("default", 26145.500025307207, 30.952587322294765),
        ("racks with events", -9877.254977875393, 0.4700278543085705),
        ("bundles", 1063.2659602012877, 2.4245146635241),
        ("replay", -17.23939306205847, -10.802237409950749),
        ("sessions", 16.679929405860765, -132.17970483048904),
    ],
)
def test_grants_and_rewards_match_the_recorded_checksums(
    name: str, granted: float, rewarded: float, root: Path, tmp_path: Path
) -> None:
    env = VectorEnvironment(problem(name, root, tmp_path), 3, seed=5)
    rng = np.random.default_rng(1)
    env.reset()
    sums = np.zeros(2)
    for step in range(env.episode_length // 2):
        result = env.step(rng.integers(env.config.action_size, size=(3, env.num_agents)))
        coefficients = np.cos(np.arange(result.rewards.size) + step).reshape(result.rewards.shape)
        sums += (
            (coefficients * result.info["grants"].sum(axis=2)).sum(),
            (coefficients * result.rewards).sum(),
        )
    assert sums.tolist() == pytest.approx([granted, rewarded], rel=1e-9)
