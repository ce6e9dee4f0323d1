"""The problems of the price benchmark: a price series, a demand, and what is published about the prices."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Literal

import numpy as np
import pandas as pd
from _training_runs import train_to_the_end
from filelock import FileLock

from camac_dra.apps.carbon.gpu_carbon import demand_by_day, hourly_carbon
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.training.experiment import Experiment

DAY = 24
WEEK = 7 * DAY
HISTORY = 4 * WEEK  # hours, from 4 May
SHIPPED = {"california_2019": 2019, "california_2021": 2021}
ZONES = {
    "carbon_de_2023": "Europe/Berlin",
    "carbon_gb_2023": "Europe/London",
    "dayahead_de_2024": "Europe/Berlin",
    "dayahead_es_2024": "Europe/Madrid",
    "dayahead_fr_2022": "Europe/Paris",
    "realtime_pjm_2025_13weeks": "America/New_York",
}
UNSEEN_ZONES = {  # a test set: choose no design or setting on these regions
    "carbon_ontario_2023": "America/Toronto",
    "carbon_texas_2023": "America/Chicago",
    "carbon_victoria_2023": "Australia/Melbourne",
    "price_new_south_wales_2023": "Australia/Sydney",
    "price_new_york_2023": "America/New_York",
    "price_tokyo_2023": "Asia/Tokyo",
}
SNOWFLAKE = "demand_snowflake_2023"

_SNOWFLAKE_DEFERRABLE = 0.6  # assumed
_SNOWFLAKE_LOAD = 0.65  # assumed
_SECOND_PRICE = "california_2019"  # of the second resource

Demand = Literal["teams", "snowflake", "mixed_patience", "two_resources", "quarter_hours"]


def carbon_job(seed: int, settings: dict[str, Any]) -> Config:
    """Return the carbon job's configuration. The seed determines the training episodes and the demand."""
    seeds = {"training.seed": seed, "training.evaluation_seed": 1_000_000 + 10 * seed}
    return build_config("gpu_carbon", {**seeds, "training.report": False, **settings})


def train(make_config: Callable[[], Config], folder: Path) -> Path:
    """Return the best checkpoint of the training run in ``folder``, which is run only once."""
    folder.mkdir(parents=True, exist_ok=True)
    best = folder / "best"
    with FileLock(folder / "lock"):
        if not best.exists():
            config = make_config().with_value("training.output_dir", str(folder))
            with Experiment.start(config) as experiment:
                train_to_the_end(experiment)
                checkpoint = experiment.best_checkpoint()
            checkpoint.rename(best)
    return best


@dataclass(frozen=True)
class Problem:
    """Four weeks of history, which are the same for all seeds, and the held-out weeks after them."""

    series: str
    demand: Demand = "teams"
    published: Literal["price", "forecast"] | None = None  # at 13:00 on the day before
    gpus: float = 856.0
    weeks: int = 12
    rise: float = 1.0  # factor on the prices of the second half of the held-out weeks

    def for_training(self) -> Problem:
        """Return the plainest problem that teaches the forecasters the same, so that runs can be shared."""
        published = None if self.published == "price" else self.published
        return replace(self, published=published, gpus=856.0, weeks=1, rise=1.0)

    def config(self, seed: int, data: Path, folder: Path, settings: dict[str, Any]) -> Config:
        """Write the traces into ``folder``, and return the carbon job's configuration set to replay them."""
        steps = 4 if self.demand == "quarter_hours" else 1  # per hour
        prices = {"gpus": self._prices(self.series, data)}
        if self.demand == "two_resources":
            prices["cpus"] = self._prices(_SECOND_PRICE, data)
        hours = len(prices["gpus"])
        demands = {name: self._demand(seed, index, data)[:hours] for index, name in enumerate(prices)}
        names = list(demands["gpus"].columns)
        # All deadlines fall within the run. Otherwise the optimum would exploit the booking of leftovers.
        for demand in demands.values():
            demand.iloc[-max(self._patience(names).values()) :] = 0.0
        times = pd.date_range("2021-05-04", periods=hours * steps, freq=f"{60 // steps}min").astype(str)
        folder.mkdir(parents=True, exist_ok=True)
        _as_trace(prices, times).to_csv(folder / "price.csv")
        _as_trace(demands, times).melt(var_name="agent_id", value_name="amount", ignore_index=False).to_csv(
            folder / "demand.csv"
        )
        replay = {
            "demand": str(folder / "demand.csv"),
            "price": str(folder / "price.csv"),
            "price_published": None if self.published is None else "13:00",
            "price_forecast": self.published == "forecast",
            "end": times[HISTORY * steps - 1],
            "evaluation": {"start": times[HISTORY * steps], "episode_length": (hours - HISTORY) * steps},
        }
        environment = {
            "agent_names": names,
            "patience": {
                name: patience * steps if patience else 1 for name, patience in self._patience(names).items()
            },
            "num_resources": len(prices),
            "resource_limits": dict.fromkeys(prices, self.gpus),
            "weights": [float(prices["gpus"]["price"][:HISTORY].abs().mean())] * len(names),
            "loss_cost": 9.0,
            "holding_cost": 0.0,
            "contention": 0.0,
            "max_episode_length": WEEK * steps,
            "dynamics": {"kind": "replay", "replay": replay},
        }
        as_after_init = {"environment": environment, "training.evaluation_interval": 1}
        return carbon_job(seed, {**as_after_init, **settings})

    def _prices(self, series: str, data: Path) -> pd.DataFrame:
        """Return the hourly price, and perhaps its forecast, for whole days from local midnight on 4 May."""
        if series in SHIPPED:
            rows = pd.DataFrame({"price": hourly_carbon(SHIPPED[series])[3 * DAY :]})
        else:
            rows = (
                pd.read_csv(data / f"{series}.csv.gz", index_col="time", parse_dates=True).asfreq("h").ffill()
            )
            local = pd.DatetimeIndex(rows.index, tz="UTC").tz_convert((ZONES | UNSEEN_ZONES)[series])
            rows = rows[np.argmax(local.strftime("%m-%d") == "05-04") :].reset_index(drop=True)
        rows = rows[: min(HISTORY + self.weeks * WEEK, len(rows) // DAY * DAY)].copy()
        rows.iloc[(HISTORY + len(rows)) // 2 :] *= self.rise
        return rows

    def _demand(self, seed: int, resource: int, data: Path) -> pd.DataFrame:
        """Return the hourly demand by agent. The teams' history has even days, and the rest odd ones."""
        if self.demand == "snowflake":
            return self._snowflake(seed, data)
        names, days = demand_by_day()
        history = np.random.default_rng(resource).choice(days[0::2], HISTORY // DAY)
        held_out = np.random.default_rng([1, resource, seed]).choice(days[1::2], 7 * self.weeks)
        return pd.DataFrame(np.concatenate([*history, *held_out]), columns=names)

    def _snowflake(self, seed: int, data: Path) -> pd.DataFrame:
        """Return recorded virtual machines. Each seed starts twelve weeks later, with its own history."""
        rows = pd.read_csv(data / f"{SNOWFLAKE}.csv.gz")
        table = rows.pivot_table("vms", "time", "team").fillna(0.0)[12 * WEEK * seed :]
        table *= _SNOWFLAKE_LOAD * self.gpus / table[:HISTORY].sum(axis=1).mean()
        shares = {" / large": _SNOWFLAKE_DEFERRABLE, " / small": 1.0 - _SNOWFLAKE_DEFERRABLE}
        return pd.concat([share * table.add_suffix(size) for size, share in shares.items()], axis=1)

    def _patience(self, names: list[str]) -> dict[str, int]:
        """Return the hours within which each agent's work must run, or 0 if it cannot wait."""
        hours = (4, 12, 24) if self.demand == "mixed_patience" else (12,)
        large = [name for name in names if name.endswith("large")]
        return dict.fromkeys(names, 0) | {name: hours[index % len(hours)] for index, name in enumerate(large)}


def _as_trace(hourly: dict[str, pd.DataFrame], times: pd.Index) -> pd.DataFrame:
    """Join the hourly tables of all resources, repeating each row for the steps of its hour."""
    by_step = {
        resource: table.iloc[np.arange(len(times)) * len(table) // len(times)].set_axis(times)
        for resource, table in hourly.items()
    }
    return pd.concat(by_step, names=["resource_type", "timestamp"])
