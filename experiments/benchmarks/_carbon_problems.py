"""Variants of the main job's problem: the default summer, and traces with or without a shift after training.

Axes: T hours, N agents.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd

from camac_dra.environment.scenarios.gpu_carbon import demand_by_day, hourly_carbon
from camac_dra.utils.config.config_loader import build_config
from camac_dra.utils.schema import Config

DAY = 24
_CARBON_DAYS = 44  # days from 1 May, during which the carbon intensity hardly drifts
_MISSING_DAY = 9  # 10 May, which is missing from the source data
_TRAINING_DAYS = 56
_HELD_OUT_DAYS = 28


@dataclass(frozen=True)
class Period:
    """Hourly demand and carbon intensity, starting at midnight."""

    demand: np.ndarray  # (T, N)
    carbon: np.ndarray  # (T,)


def summer(seed: int, settings: dict[str, Any] | None = None) -> Config:
    """Return the main job's configuration. The seed determines the initial weights and the days of demand."""
    seeds = {"training.seed": seed, "training.evaluation_seed": 1_000_000 + 10 * seed}
    return build_config("gpu_carbon", {**seeds, "training.report": False, **(settings or {})})


def shuffled_days(seed: int, folder: Path, load: float = 1.0) -> Config:
    """Return a problem without drift, built from randomly drawn days.

    Training uses the even days. Evaluation uses the odd days, with their demand multiplied by ``load``.
    """
    demand = demand_by_day()[1]
    carbon = hourly_carbon(2021).reshape(-1, DAY)[:_CARBON_DAYS]
    rng = np.random.default_rng(seed)

    def draw(parity: int, days: int, factor: float) -> Period:
        work = np.concatenate(rng.choice(demand[parity::2], days))
        return Period(factor * work, np.concatenate(rng.choice(carbon[parity::2], days)))

    return make_replay_config(
        seed, folder, draw(0, _TRAINING_DAYS, 1.0), draw(1, _HELD_OUT_DAYS, load), 856.0
    )


def last_week(seed: int, folder: Path, gpus: float) -> Config:
    """Return a problem that replays the recorded demand with May's carbon data, holding out the last week."""
    days = np.insert(demand_by_day()[1], _MISSING_DAY, 0.0, axis=0)
    demand = np.pad(np.concatenate(days), ((0, DAY), (0, 0)))  # an extra empty day lets all work finish
    carbon = hourly_carbon(2021)[: len(demand)]
    split = len(demand) - 8 * DAY
    training = Period(demand[:split], carbon[:split])
    return make_replay_config(seed, folder, training, Period(demand[split:], carbon[split:]), gpus)


def make_replay_config(seed: int, folder: Path, training: Period, held_out: Period, gpus: float) -> Config:
    """Write both periods as trace files, and return the main job's configuration set to replay them."""
    folder.mkdir(parents=True, exist_ok=True)
    demand = np.concatenate([training.demand, held_out.demand])
    times = pd.date_range("2021-05-01", periods=len(demand), freq="h").strftime("%Y-%m-%dT%H:%M:%S")
    rows = pd.MultiIndex.from_product([times, demand_by_day()[0]], names=["timestamp", "agent_id"])
    table = pd.DataFrame({"resource_type": "gpus", "amount": demand.ravel()}, rows)
    first_agent = np.arange(demand.size) % demand.shape[1] == 0  # every hour needs a row
    table[(demand.ravel() > 0.0) | first_agent].to_csv(folder / "demand.csv")
    prices = np.concatenate([training.carbon, held_out.carbon])
    pd.DataFrame({"timestamp": times, "resource_type": "gpus", "price": prices}).to_csv(folder / "price.csv")
    first = len(training.carbon)
    replay = {
        "demand": str(folder / "demand.csv"),
        "price": str(folder / "price.csv"),
        "end": times[first - 1],
        "evaluation": {"start": times[first], "episode_length": len(held_out.carbon)},
    }
    dynamics = {"kind": "replay", "replay": replay}
    return summer(seed, {"environment.dynamics": dynamics, "environment.resource_limits.gpus": gpus})
