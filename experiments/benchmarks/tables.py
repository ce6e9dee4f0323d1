"""Measure the time and memory needed to read a table of a million rows.

Run it with ``python experiments/benchmarks/tables.py``. It reads one table of hourly meter readings, and one
of requests at irregular times.
"""

import argparse
import json
import multiprocessing
import resource
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pandas as pd

from camac_dra.apps.planning.demand.reading import read_demand

MEGABYTE = 1024 if sys.platform != "darwin" else 2**20  # in units of ru_maxrss


def meters(rows: int, rng: np.random.Generator) -> pd.DataFrame:
    """Generate hourly readings of 20 meters."""
    times = pd.date_range("2023-01-01", periods=rows // 20, freq="h").strftime("%Y-%m-%d %H:%M")
    names = np.tile([f"meter {number}" for number in range(20)], rows // 20)
    return pd.DataFrame(
        {"time": np.repeat(times, 20), "meter": names, "kWh": rng.gamma(2, 1, len(names)).round(3)}
    )


def requests(rows: int, rng: np.random.Generator) -> pd.DataFrame:
    """Generate requests from 400 users at random times over 90 days."""
    timestamps = pd.to_datetime(np.sort(rng.uniform(1.70e9, 1.70e9 + 90 * 86_400, rows)), unit="s")
    users = np.array([f"user {number}" for number in range(400)])[rng.integers(0, 400, rows)]
    times = timestamps.strftime("%Y-%m-%d %H:%M:%S")
    return pd.DataFrame({"time": times, "user": users, "tokens": rng.integers(1, 5000, rows)})


def write(make: Callable[[int, np.random.Generator], pd.DataFrame], rows: int, path: str) -> None:
    """Generate a table with ``rows`` rows, and write it as CSV."""
    make(rows, np.random.default_rng(0)).to_csv(path, index=False)


def measure(path: str) -> tuple[float, float]:
    """Return the seconds needed to read a table, and this process's peak memory in MB."""
    begin = time.perf_counter()
    read_demand(path)
    return time.perf_counter() - begin, resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / MEGABYTE


def main() -> None:
    """Measure each table in a separate process, and print one line per table."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument(
        "--rows", type=int, default=10**6, metavar="N", help="Generate N rows per table (default: 1,000,000)."
    )
    parser.add_argument("--quick", action="store_true", help="Generate only 50,000 rows per table.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    rows = 50_000 if options.quick else options.rows
    results = {}
    with tempfile.TemporaryDirectory() as folder:
        for make in (meters, requests):
            path = f"{folder}/{make.__name__}.csv"
            # A process inherits the peak memory of its parent, so this one never holds a table.
            with multiprocessing.get_context("spawn").Pool(1, maxtasksperchild=1) as process:
                process.apply(write, [make, rows, path])
                seconds, memory = process.apply(measure, [path])
            results[make.__name__] = {"rows": rows, "seconds": seconds, "megabytes": memory}
            print(f"{make.__name__:10}{rows:>10,} rows {seconds:6.2f} s {memory:6.0f} MB")
    if options.json is not None:
        options.json.write_text(json.dumps(results))


if __name__ == "__main__":
    main()
