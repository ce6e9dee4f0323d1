"""Sixteen weeks of four public job logs, on one clock that starts at a Monday's local midnight."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np
import pandas as pd

from camac_dra.tables.prices.tariffs import WEEK

WEEKS = 16
_MAY = [week % 4 for week in range(WEEKS)]
_SWF_FIELDS = {1: "submit", 3: "runtime", 4: "allocated", 7: "size", 8: "limit", 11: "team"}


@dataclass(frozen=True)
class Log:
    """A public log, and the part of it that is replayed."""

    file: str
    read: Callable[[Path], pd.DataFrame]  # local `submit` dates, `runtime`, `limit`, `size` and `team`
    capacity: int
    weeks: Sequence[int]  # counted from its first Monday
    smallest_held: int = 1  # size

    def jobs(self, folder: Path) -> pd.DataFrame:
        """Return the jobs of the chosen weeks, with all times in seconds. A job ends at its time limit."""
        jobs = self.read(folder / self.file).query(f"runtime > 0 and 1 <= size <= {self.capacity}")
        first_day = jobs["submit"].min().normalize()
        monday = first_day + pd.Timedelta(days=-first_day.weekday() % 7)
        seconds = (jobs["submit"] - monday).dt.total_seconds()
        jobs = pd.concat(
            jobs.assign(submit=seconds % WEEK + index * WEEK)[seconds // WEEK == week]
            for index, week in enumerate(self.weeks)
        )
        limit = np.where(jobs["limit"] > 0, jobs["limit"], jobs["limit"].max())
        return jobs.assign(limit=limit, runtime=np.minimum(jobs["runtime"], limit))


def _dates(unix_times: pd.Series, zone: str) -> pd.DatetimeIndex:
    return pd.to_datetime(unix_times.to_numpy(), unit="s", utc=True).tz_convert(zone).tz_localize(None)


def _read_theta(path: Path) -> pd.DataFrame:
    names = {"run_time": "runtime", "wall_time": "limit", "node_num": "size", "project": "team"}
    jobs = pd.read_csv(path).rename(columns=names)
    return jobs.assign(submit=_dates(jobs["submit_time"], "America/Chicago")).query("submit >= '2022-12-31'")


def _read_swf(path: Path, origin: int) -> pd.DataFrame:
    jobs = pd.DataFrame(np.loadtxt(path, comments=";", encoding="latin-1")).rename(columns=_SWF_FIELDS)
    size = np.where(jobs["size"] > 0, jobs["size"], jobs["allocated"])
    return jobs.assign(submit=_dates(origin + jobs["submit"], "Europe/Stockholm"), size=size)


def _read_earth(folder: Path, ending: int) -> pd.DataFrame:
    """Rebuild jobs of 8 GPUs and of 1 GPU from each team's counts per minute."""
    parts = []
    for path in sorted(folder.glob("*.csv.gz")):
        counts = pd.read_csv(path, index_col="time", parse_dates=True).loc["2020-05-04":]
        for size, kind in {8: "noless_8", 1: "less_8"}.items():
            blocks = (counts[[f"running_gpu_num_{kind}", f"pending_gpu_num_{kind}"]] / size).round()
            first, last = np.array(list(_runs(blocks.to_numpy(int).tolist(), ending)), int).reshape(-1, 2).T
            jobs = pd.DataFrame({"submit": counts.index[first], "runtime": 60.0 * (last - first)})
            parts.append(jobs.assign(size=size, team=path.name, limit=np.inf))
    return pd.concat(parts, ignore_index=True)


def _runs(counts: Sequence[Sequence[int]], ending: int) -> Iterator[tuple[int, int]]:
    """Yield start and end minutes that explain counts of running and pending jobs.

    ``ending`` is the index of the running job that ends first: 0 for the oldest, -1 for the newest.
    """
    starts: list[int] = []
    waiting = 0
    for minute, (running, pending) in enumerate([*counts, (0, 0)]):
        dequeued = min(waiting - pending, running)
        while len(starts) > running - max(dequeued, 0):
            yield starts.pop(ending), minute
        starts += [minute] * (running - len(starts))
        waiting = pending


def _generate(_: Path) -> pd.DataFrame:
    rng = np.random.default_rng(0)
    runtime = rng.uniform(600.0, 21_600.0, 3_000)
    submit = pd.to_datetime(rng.uniform(0.0, (WEEKS + 1) * WEEK, len(runtime)), unit="s")
    return pd.DataFrame({"submit": submit, "runtime": runtime, "limit": 1.5 * runtime, "size": 4, "team": 0})


LOGS = {
    "ThetaGPU": Log("thetagpu.csv.gz", _read_theta, 24, range(13, 29)),
    "KTH": Log("KTH-SP2.swf.gz", partial(_read_swf, origin=843_480_031), 100, range(24, 40)),
    "HPC2N": Log("HPC2N-2002-2.2-cln.swf.gz", partial(_read_swf, origin=1_027_839_845), 240, range(120, 136)),
    "Earth": Log("Earth_vcs", partial(_read_earth, ending=0), 856, _MAY, smallest_held=8),
    "Earth, long jobs": Log("Earth_vcs", partial(_read_earth, ending=-1), 856, _MAY, smallest_held=8),
}
GENERATED = {"generated": Log("", _generate, 24, range(WEEKS))}
