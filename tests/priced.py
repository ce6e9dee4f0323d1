"""Small hourly traces with prices, for testing tuned baselines, savings and the savings report."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from numpy.typing import ArrayLike

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config


def priced(
    folder: Path, prices: Sequence[float], demand: ArrayLike, split: int, step: str = "1h", **settings: Any
) -> Config:
    """Return a problem that trains on the first ``split`` steps and holds out the rest as one episode.

    ``demand`` is (steps, agents) or (steps, agents, resources). The default capacity makes a fair share 10.
    """
    amounts = np.atleast_3d(np.asarray(demand, float))
    steps, agents, resources = amounts.shape
    times = pd.date_range("2024-01-01", periods=steps, freq=step).strftime("%Y-%m-%dT%H:%M:%S")
    names = ["cpu", "gpu"][:resources]
    agent_ids = settings.get("agent_names", [f"agent_{n}" for n in range(agents)])
    cells = pd.MultiIndex.from_product(
        [times, agent_ids, names], names=["timestamp", "agent_id", "resource_type"]
    )
    pd.DataFrame({"amount": amounts.ravel()}, cells).to_csv(folder / "demand.csv")
    cells = pd.MultiIndex.from_product([times, names], names=["timestamp", "resource_type"])
    pd.DataFrame({"price": np.repeat(prices, resources)}, cells).to_csv(folder / "price.csv")
    replay = {
        "demand": str(folder / "demand.csv"),
        "price": str(folder / "price.csv"),
        "end": times[split - 1],
        "evaluation": {"start": times[split], "episode_length": steps - split},
    }
    environment = {
        "num_agents": agents,
        "num_resources": resources,
        "resource_limits": dict.fromkeys(names, 10.0 * agents),
        "max_episode_length": min(split, 24),
        "weights": [2.0] * agents,
        "patience": 2,
        "loss_cost": 9.0,
        "holding_cost": 0.0,
        "contention": 0.0,
        "backlog_limit": None,
        "dynamics": {"kind": "replay", "replay": replay},
        **settings,
    }
    return build_config({"environment": environment, "training": {"evaluation_episodes": 1}})
