"""Measure the saving from holding whole jobs, on public job logs.

Run it with ``python experiments/benchmarks/holding.py --logs DIR``.
A backfilled schedule is chaotic, so each seed shifts every submission by up to a minute. DIR holds:

- thetagpu.csv.gz, with a pool of 24 nodes: Argonne Leadership Computing Facility, in DIR-LAB/lumos.
- KTH-SP2.swf.gz and HPC2N-2002-2.2-cln.swf.gz, with 100 and 240 CPUs: the Parallel Workloads Archive
  (Feitelson, Tsafrir and Krakov, 2014); Lars Malinowsky and Åke Sandgren.
- Earth_vcs/TEAM.csv.gz, with 856 GPUs: each team's cluster_sequence_vc.csv in
  S-Lab-System-Group/HeliosArtifact (Hu et al., SC '21).

Earth's jobs are rebuilt from four repeating weeks of counts, and only those of 8 GPUs or more wait. The
counts do not say which job ends: "Earth" assumes the oldest, and "long jobs" the newest.

It replays 16 weeks with California's marginal emissions from 3 May 2021, and a patience of 12 hours. The last
twelve hold jobs, and are scored by CO2 per unit-hour. Intervals do not cover the choice of the weeks. For
Great Britain, whose data are by Electricity Maps, pass ``--price FILE --monday 2023-05-01T00:00+01:00``. That
series informed the forecaster, but none of the policy's constants.
"""

import argparse
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import numpy as np
import pandas as pd
from _job_logs import GENERATED, LOGS, WEEKS, Log
from scipy import stats

import camac_dra.environment
from camac_dra.apps.holding.effect import Effect
from camac_dra.apps.holding.jobs import Snapshot, job_records
from camac_dra.apps.holding.policy import WAIT_COSTS
from camac_dra.apps.holding.prices import HourlyPrices
from camac_dra.apps.holding.replay import Holder, replay
from camac_dra.tables.cells.timestamps import HOUR
from camac_dra.tables.prices.tariffs import WEEK

CALIFORNIA = Path(camac_dra.environment.__file__).parent / "data" / "ev_acn" / "emissions_2021.csv.gz"
PATIENCE = 12 * HOUR
WARM_UP = 4 * WEEK  # without holding
SEEDS = 5


class RandomHolder(Holder):
    """A placebo that releases each held job with a probability of one half per hour."""

    def __init__(self, rng: np.random.Generator) -> None:
        self._rng = rng

    def releases(self, snapshot: Snapshot, held: np.ndarray) -> np.ndarray:
        """Return the present or the deadline, at random."""
        now = np.maximum(held["submit"], snapshot.time)
        return np.where(self._rng.integers(2, size=len(held)), now, held["deadline"])


def read_hours(path: Path, monday: pd.Timestamp) -> HourlyPrices:
    """Return the prices of the replayed weeks, on the logs' clock."""
    rows = pd.read_csv(path)
    means = rows.groupby(pd.to_datetime(rows["time"], utc=True).dt.floor("h"))["price"].mean()
    hours = pd.date_range(monday, periods=round(WEEKS * WEEK / HOUR), freq="h")
    values = means.reindex(hours).ffill(limit=24)
    if values.isna().any():
        raise SystemExit(f"{path}: must cover {WEEKS} weeks from --monday {monday}, which needs a UTC offset")
    return HourlyPrices(0.0, values.to_numpy())


def measure(log: Log, folder: Path, prices: HourlyPrices, seeds: int) -> Iterator[dict[str, object]]:
    """Yield the effect of each policy with each seed."""
    forecasts = prices.forecasts(0, len(prices.values))
    is_scored = HOUR * np.arange(len(prices.values)) >= WARM_UP
    scored = replace(prices, values=np.where(is_scored, prices.values, np.nan))
    original = log.jobs(folder)
    for rng in map(np.random.default_rng, range(seeds)):
        shifted = original["submit"] + rng.uniform(0.0, 60.0, len(original))
        table = original.assign(submit=shifted).sort_values("submit")
        can_wait = (table["submit"] >= WARM_UP) & (table["size"] >= log.smallest_held)
        jobs = job_records(
            team=table["team"].factorize()[0],
            deadline=table["submit"] + PATIENCE * can_wait,
            **table[["size", "limit", "submit"]],
        )
        runtime = table["runtime"].to_numpy()
        before = replay(jobs, runtime, log.capacity)
        holders = {f"--wait_cost {cost:g}": Holder(0.0, forecasts, cost) for cost in WAIT_COSTS}
        for policy, holder in {"random holds": RandomHolder(rng), **holders}.items():
            effect = Effect.of(before, replay(jobs, runtime, log.capacity, holder), scored)
            yield {
                "policy": policy,
                "saving %": np.nan if effect.saving is None else 100.0 * effect.saving,
                "added wait h": effect.added_wait / HOUR,
                "on time before %": 100.0 * effect.on_time_before,
                "points lost": 100.0 * (effect.on_time_before - effect.on_time_after),
            }


def interval(values: pd.Series) -> str:
    """Format a mean with its 95 % confidence interval."""
    return f"{values.mean():.2f} ± {stats.t.ppf(0.975, len(values) - 1) * values.sem():.2f}"


def main() -> None:
    """Print a table for each log."""
    options = _parse_options()
    prices = read_hours(options.price, options.monday)
    tables = []
    for name, log in (LOGS if options.logs else GENERATED).items():
        rows = pd.DataFrame(measure(log, options.logs or Path(), prices, 2 if options.quick else SEEDS))
        print(f"{name}\n{rows.groupby('policy', sort=False).agg(interval).to_string()}\n", flush=True)
        tables.append(rows.assign(log=name))
    if options.json is not None:
        pd.concat(tables).to_json(options.json, orient="records", indent=2)


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0], allow_abbrev=False)
    parser.add_argument(
        "--logs", type=Path, metavar="DIR", help="Read the logs here (default: generate one)."
    )
    parser.add_argument(
        "--price",
        type=Path,
        default=CALIFORNIA,
        metavar="FILE",
        help="Read the columns time (UTC) and price.",
    )
    parser.add_argument(
        "--monday", type=pd.Timestamp, default="2021-05-03T00:00-07:00", help="Start the prices at this time."
    )
    parser.add_argument("--quick", action="store_true", help=f"Use 2 seeds instead of {SEEDS}.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    logs = [options.logs / log.file for log in LOGS.values()] if options.logs else []
    for path in (options.price, *logs):
        if not path.exists():
            parser.error(f"{path}: not found; the docstring of holding.py lists the files")
    return options


if __name__ == "__main__":
    main()
