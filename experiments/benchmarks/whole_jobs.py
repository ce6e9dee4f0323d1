"""Compare the capacity that one pool needs for non-preemptible jobs and for pausable work.

Run it with ``python experiments/benchmarks/whole_jobs.py [LOG ...] [--quick] [--json FILE]``; it takes about
20 s for 200,000 jobs. A log is an SWF file, or a CSV file with seconds in ``submit_time``; either may be
gzipped. If no log is passed, one is generated. Each log is read three times: unchanged, shifted by 12 hours,
and truncated to its first tenth. The "needed" capacity completes 99 % of all work on time, and the "enough"
capacity 99 % of each week's work. Times are CPU seconds after compilation, for reading the file and for each
model's search.

With ``--holding``, it instead measures the time and peak memory of the whole command ``plan --price``, with
generated hourly prices. If no log is passed, it generates 30,000 jobs (seven months) and 300,000 (six years).
"""

import argparse
import gzip
import json
import tempfile
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass, replace
from pathlib import Path

import numpy as np
import pandas as pd
from _commands import measure_command

from camac_dra.apps.planning.capacity import Need
from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.apps.planning.inputs import Source, read_case
from camac_dra.apps.planning.simulators import PausableWork, Simulator, WholeJobs, service_level
from camac_dra.config.command_line import run_command

PATIENCES = ("4h", "24h")
IN_TIME = 99.0  # per cent
SHIFT = 12 * 3_600  # seconds
SUBMIT = "submit_time"
TARGET_SECONDS = {30_000: 30.0, 300_000: 300.0}  # for `plan --price`, by the largest number of jobs
TARGET_MB = 1_000.0
ROW = "{:10}{:>9}{:>9}{:>12}{:>8}{:>9}{:>12}{:>8}{:>9}{:>11}"


@dataclass(frozen=True)
class Search:
    """The capacity that one job model needs, and the CPU time of the search for it."""

    need: Need
    seconds: float

    def cells(self) -> list[str]:
        """Format the capacities and the search time as table cells."""
        capacities = (self.need.needed, self.need.enough)
        return [
            *("never" if units is None else f"{units:.4g}" for units in capacities),
            f"{self.seconds:.2f}",
        ]


@dataclass(frozen=True)
class Comparison:
    """The results of both job models for the first resource of a log."""

    jobs: int
    whole: Search
    pausable: Search
    reading_seconds: float


def search(simulator: Simulator) -> Search:
    """Find the capacity that one pool needs. Mean waits are unbounded, so both models share one target."""
    standard = service_level(simulator, IN_TIME)
    started = time.process_time()
    need = simulator.need(simulator.pool, replace(standard, waits=standard.waits + np.inf))
    return Search(need, time.process_time() - started)


def compare(path: Path, patience: str) -> Comparison:
    """Read a log as ``plan`` does, and find the required capacity under both job models."""
    started = time.process_time()
    case = read_case(Source(str(path), patience=patience))
    reading_seconds = time.process_time() - started
    if not case.jobs:
        raise SystemExit(f"{path.name}: is not a job log with submission times and runtimes")
    resource, jobs = next(iter(case.jobs.items()))
    whole = search(WholeJobs(jobs, case.quotas_guessed))
    pausable = search(PausableWork(case.work[resource], case.step_seconds))
    return Comparison(len(jobs.submit), whole, pausable, reading_seconds)


def generate_log(path: Path, count: int) -> Path:
    """Write a log of jobs from eight teams, one every ten minutes on average."""
    rng = np.random.default_rng(0)
    runtime = np.ceil(rng.lognormal(7.0, 1.5, count))
    columns = {
        SUBMIT: 1_700_000_000 + np.cumsum(rng.exponential(600.0, count)).round(),
        "team": rng.choice([f"team_{letter}" for letter in "abcdefgh"], count),
        "gpus": 2 ** rng.integers(0, 6, count),
        "run_seconds": runtime,
        "time_limit": 3_600.0 * np.ceil(runtime * rng.uniform(1.0, 4.0, count) / 3_600.0),
    }
    pd.DataFrame(columns).to_csv(path, index=False)
    return path


def variants(log: Path, folder: Path) -> Iterator[tuple[str, Path]]:
    """Yield (title, path) for a log and its modified copies, which are files so that reading is timed too."""
    with (gzip.open if log.suffix == ".gz" else open)(log, "rt") as file:
        lines = [line for line in file.read().splitlines() if line.strip()]
    if ".swf" in log.suffixes:
        header = [line for line in lines if line.startswith(";")]
        rows = [line.split() for line in lines if not line.startswith(";")]
        column = 1
        separator = " "
    elif SUBMIT in lines[0].split(","):
        header = lines[:1]
        rows = [line.split(",") for line in lines[1:]]
        column = lines[0].split(",").index(SUBMIT)
        separator = ","
    else:
        raise SystemExit(f"{log}: must be an SWF file, or a CSV file with a column {SUBMIT!r}")
    shifted = [[*row[:column], f"{float(row[column]) + SHIFT:.15g}", *row[column + 1 :]] for row in rows]
    yield "as it is", log
    copy = folder / f"copy_{log.name.removesuffix('.gz')}"
    for title, changed in (("shifted", shifted), ("a tenth", rows[: len(rows) // 10])):
        copy.write_text("\n".join([*header, *map(separator.join, changed)]) + "\n")
        yield title, copy


def report(log: Path, folder: Path) -> Iterator[dict[str, object]]:
    """Print the table of one log, and yield its rows."""
    print(f"{log.name}\n{'whole jobs':>40}{'pausable':>29}")
    print(ROW.format("", "jobs", "patience", *2 * ("needed", "enough", "seconds"), "reading s"))
    for title, path in variants(log, folder):
        for patience in PATIENCES:
            comparison = compare(path, patience)
            cells = (
                *comparison.whole.cells(),
                *comparison.pausable.cells(),
                f"{comparison.reading_seconds:.2f}",
            )
            print(ROW.format(title, f"{comparison.jobs:,}", patience, *cells), flush=True)
            yield {"log": log.name, "variant": title, "patience": patience, **asdict(comparison)}


def generate_prices(path: Path, log: Path) -> Path:
    """Write hourly prices around a log's dates: a daily cycle, and a deviation that fades."""
    demand = read_demand(log)
    if not demand.dated:
        raise SystemExit(f"{log.name}: has no dates")
    first, last = pd.DatetimeIndex(demand.period).normalize()
    margin = pd.Timedelta(weeks=8)
    times = pd.date_range(first - margin, last + margin, freq="h")
    deviation = pd.Series(np.random.default_rng(0).normal(0.0, 200.0, len(times))).ewm(halflife=12).mean()
    prices = 300.0 + 100.0 * np.cos(times.hour.to_numpy() * np.pi / 12.0) + deviation
    pd.DataFrame({"time": times, "price": prices.round(1)}).to_csv(path, index=False)
    return path


def report_holding(log: Path, folder: Path) -> Iterator[dict[str, object]]:
    """Print and yield the time and peak memory of ``plan --price`` on one log."""
    prices = generate_prices(folder / "prices.csv", log)
    results = folder / "plan.json"
    outputs = ["--output", folder, "--json", results]
    usage = measure_command("plan", log, "--price", prices, "--patience", "12h", *outputs)
    jobs = max(one["jobs"]["count"] for one in json.loads(results.read_text())["resources"].values())
    line = f"{log.name}: {jobs:,} jobs, " + ", ".join(f"{value:.0f} {name}" for name, value in usage.items())
    if seconds := next((seconds for count, seconds in TARGET_SECONDS.items() if jobs <= count), None):
        met = usage["seconds"] <= seconds and usage["peak MB"] <= TARGET_MB
        line += f" (target of {seconds:g} s and {TARGET_MB:g} MB {'met' if met else 'missed'})"
    print(line, flush=True)
    yield {"log": log.name, "jobs": jobs, **usage}


def main() -> int:
    """Run the selected measurement on each log."""
    options = _parse_options()
    measure, counts = (report_holding, list(TARGET_SECONDS)) if options.holding else (report, [30_000])
    if options.quick:
        counts = [3_000]
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        compare(generate_log(folder / "warm_up.csv", 300), PATIENCES[0])  # compiles the simulators
        logs = options.logs or (generate_log(folder / "generated.csv", count) for count in counts)
        rows = [row for log in logs for row in measure(log, folder)]
    if options.json is not None:
        options.json.write_text(json.dumps(rows, indent=2) + "\n")
    return 0


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0], allow_abbrev=False)
    parser.add_argument(
        "logs", nargs="*", type=Path, metavar="LOG", help="Read these job logs (default: generate one)."
    )
    parser.add_argument("--holding", action="store_true", help="Measure the whole command plan --price.")
    parser.add_argument("--quick", action="store_true", help="Generate 3,000 jobs instead of 30,000.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    if options.quick and options.logs:
        parser.error("--quick cannot be combined with log files")
    for log in options.logs:
        if not log.is_file():
            parser.error(f"{log}: no such file")
    return options


if __name__ == "__main__":
    raise SystemExit(run_command(main))
