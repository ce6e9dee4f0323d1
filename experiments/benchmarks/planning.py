"""How near learned bids come to the best that is possible, and how long it takes to compare ways of sharing.

Run it with ``python experiments/benchmarks/planning.py [--quick] [--json FILE]``: about three minutes. Agents
learn from two thirds of a table and are judged on the other third, each third in turn, with 0.9 to 1.7 times
the units that are wanted on average. Agents are worth the same, or 1, 2 and 4 by turns, or urgent work is
worth half. Scores are what all work in time is worth, in per cent of the optimum. Another table is taken with
``--table FILE --patience TIMES``.

``--enough FILE=PATIENCE ...`` does something else: what is enough by the first two thirds of each table is
tried on the last.

``--year [wide|long|parquet]`` measures the whole ``plan`` command on a year of five-minute data for 100
teams, and on a tenth of it: seconds and peak memory. It passes ``--patience`` on.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd

from camac_dra.planning.capacity import need_of
from camac_dra.planning.inputs import EXAMPLES, Source, example_or_file, read_case
from camac_dra.planning.learning import PAST
from camac_dra.planning.optimum import best_worth
from camac_dra.planning.queues import Work, play
from camac_dra.planning.rules import POOL, WAYS
from camac_dra.planning.simulators import PausableWork, rounded_up
from camac_dra.utils.command_line import run_command

CAPACITIES = np.array([0.9, 1.0, 1.1, 1.2, 1.4, 1.7])  # times what is wanted on average
THIRDS = 3
COMPARED = ("first_come", "least_slack", "worth_first", "learned")
LEAST, MOST_BELOW = 97.0, 1.0  # per cent of the optimum, and below the best simple rule
MONTH = 720
AGENTS = 32
YEAR = 105_120  # steps of five minutes
TEAMS = 100

WORTHS: dict[str, Callable[[Work], np.ndarray]] = {
    "all alike": lambda work: np.ones(len(work.patience)),
    "urgent work half": lambda work: np.where(work.patience == work.patience.min(), 0.5, 1.0),
    "1, 2 and 4": lambda work: np.array([1.0, 2.0, 4.0])[np.arange(len(work.patience)) % 3],
}


def invented(hours: int, agents: int, seed: int = 3) -> Work:
    """Return the work of agents that are busy at different hours; half of them can wait for 12 hours."""
    rng = np.random.default_rng(seed)
    hour = np.arange(hours)[:, None]
    peak = np.exp(-((((hour - rng.integers(6, 20, agents)) % 24 + 12) % 24 - 12) ** 2) / 4.5)
    amounts = (2.0 + 14.0 * peak) * rng.lognormal(0.0, 0.35, (hours, agents))
    patience = np.where(np.arange(agents) % 2, 12, 1)
    return Work(amounts, patience, np.ones(agents), np.arange(agents) // 2, np.ones((agents + 1) // 2))


def scores(work: Work, held_out: int, capacities: np.ndarray) -> dict[str, np.ndarray]:
    """Return the share of the optimum by rule (B,), on a third of the table that no agent learned from."""
    third = len(work.amounts) // THIRDS
    turned = np.roll(work.amounts, -(held_out + 1) * third, axis=0)[: THIRDS * third]
    work = replace(work, amounts=turned)  # the last third is held out, as `learned` has it
    rules = {name: WAYS[name].rule(work) for name in COMPARED}
    judged = replace(work, amounts=turned[-third:])
    units = capacities * work.wanted
    best = np.array([best_worth(judged, one) for one in units])
    return {name: 100.0 * play(judged, rule, units).worth / best for name, rule in rules.items()}


def tried_later(name: str) -> list[dict[str, Any]]:
    """Return for each resource of a table, ``FILE=PATIENCE`` or an example, what is enough by its first two
    thirds, and what share of the work was in time with that in the last.
    """
    file, _, patience = name.rpartition("=")
    case = read_case(example_or_file(Source(file or name, patience=patience if file else None)))
    found = []
    for resource, work in case.work.items():
        cut = round(PAST * len(work.amounts))
        past = replace(work, amounts=work.amounts[:cut])
        last = replace(work, amounts=work.amounts[cut:])
        standard = PausableWork(past, case.step_seconds).standard(99.0)
        enough = rounded_up(need_of(past, WAYS[POOL].rule(past), standard).enough, whole=False)
        later = float(play(last, WAYS[POOL].rule(last), np.array([enough])).total_in_time[0])
        grew = last.busiest_week / past.busiest_week - 1.0
        print(f"{Path(file or name).stem}, {resource}: {enough:g} were enough, and then {100 * later:.1f} %")
        print(f"  were in time, while the busiest week was busier by {100 * grew:.0f} %.", flush=True)
        found.append({"table": name, "resource": resource, "enough": enough, "in_time": later, "grew": grew})
    return found


def seconds(hours: int) -> float:
    """Return how long it takes to play all rules at 70 capacities, learning included."""
    work = invented(hours, AGENTS)
    started = time.process_time()
    for way in WAYS.values():
        play(work, way.rule(work), np.linspace(0.8, 2.0, 70) * work.wanted)
    return time.process_time() - started


def write_table(folder: Path, steps: int, form: str) -> Path:
    """Write the five-minute demand of teams with daily peaks at different hours, and return the file."""
    rng = np.random.default_rng(0)
    days = np.arange(steps)[:, None] / 288 - rng.normal(0.3, 0.15, TEAMS)
    usual = rng.uniform(2.0, 20.0, TEAMS) * (1.0 + 0.6 * np.sin(2.0 * np.pi * days))
    table = pd.DataFrame(
        np.rint(usual * rng.lognormal(0.0, 0.4, usual.shape)).astype(int),
        pd.date_range("2025-01-01", periods=steps, freq="5min").strftime("%Y-%m-%d %H:%M").rename("time"),
        pd.Index([f"t{team:02}" for team in range(TEAMS)], name="team"),
    )
    rows = (table if form == "wide" else pd.DataFrame({"gpus": table.stack()})).reset_index()
    path = folder / ("demand.parquet" if form == "parquet" else "demand.csv")
    (rows.to_parquet if form == "parquet" else rows.to_csv)(path, index=False)
    return path


def measured_plan(steps: int, form: str, patience: str | None) -> dict[str, float]:
    """Return the time and peak memory of ``plan``, report included, in a process of its own."""
    with tempfile.TemporaryDirectory() as folder:
        with ProcessPoolExecutor(1) as writer:  # a command's peak memory starts at that of its parent
            table = writer.submit(write_table, Path(folder), steps, form).result()
        command = [sys.executable, "-m", "camac_dra.run", "plan", str(table), "--output", folder]
        command += [] if patience is None else ["--patience", patience]
        started = time.perf_counter()
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
            _, status, usage = os.wait4(process.pid, 0)
        if status:
            raise subprocess.CalledProcessError(os.waitstatus_to_exitcode(status), command)
        return {
            "seconds": time.perf_counter() - started,
            "CPU seconds": usage.ru_utime + usage.ru_stime,
            "peak MB": usage.ru_maxrss * (1 if sys.platform == "darwin" else 1024) / 1e6,
        }


def year_and_tenth(form: str, patience: str | None) -> dict[str, dict[str, float]]:
    """Print and return the time and memory of ``plan`` for a year and for a tenth of it."""
    measured_plan(YEAR // 100, form, patience)  # compiles the loops
    tenth = measured_plan(YEAR // 10, form, patience)
    year = measured_plan(YEAR, form, patience)
    print(f"{f'{TEAMS} teams, {form}':20}{'a tenth':>10}{'a year':>10}{'ratio':>10}")
    for name in year:
        print(f"{name:20}{tenth[name]:10.1f}{year[name]:10.1f}{year[name] / tenth[name]:10.1f}")
    return {"tenth": tenth, "year": year}


def main() -> int:
    """Compare, print, write."""
    options = _options()
    figures: Any
    if options.year is not None:
        figures = year_and_tenth(options.year, options.patience)
    elif options.enough is not None:
        figures = [row for name in options.enough for row in tried_later(name)]
    else:
        figures = _compare(options)
    if options.json is not None:
        options.json.write_text(json.dumps(figures, indent=2) + "\n")
    return 0


def _compare(options: argparse.Namespace) -> dict[str, Any]:
    """Print and return the scores of the rules, and the time it takes to play them."""
    tables = {"invented": invented(504, 12)}
    if not options.quick:
        tables |= read_case(EXAMPLES["gpu_teams"]).work
    if options.table is not None:
        tables = dict(read_case(Source(options.table, patience=options.patience)).work)
    found: dict[str, Any] = {}
    worst = 100.0
    below = 0.0
    in_a_third = 0.0
    for table, work in tables.items():
        for name, worth in WORTHS.items():
            thirds = range(1 if options.quick else THIRDS)
            capacities = CAPACITIES[[0, 3]] if options.quick else CAPACITIES
            by_third = [scores(replace(work, worth=worth(work)), one, capacities) for one in thirds]
            mean = {rule: np.mean([one[rule] for one in by_third], axis=0) for rule in COMPARED}
            learned = np.array([one["learned"] for one in by_third])
            simple = np.max([[one[rule] for one in by_third] for rule in COMPARED[:-1]], axis=0)
            worst = min(worst, mean["learned"].min())
            below = max(below, *((mean[rule] - mean["learned"]).max() for rule in COMPARED[:-1]))
            in_a_third = max(in_a_third, (simple - learned).max())
            print(f"{table}, worth {name}")
            for rule, share in mean.items():
                print(f"  {rule:12}" + "".join(f"{one:7.1f}" for one in share), flush=True)
            found[f"{table}, {name}"] = {rule: share.tolist() for rule, share in mean.items()}
    month = seconds(MONTH)
    longer = seconds(MONTH * (2 if options.quick else 10))
    met = {True: "met", False: "missed"}
    print(f"Learned bids have at least {worst:.1f} % ({LEAST:g} wanted: {met[worst >= LEAST]}), and at most")
    print(f"{below:.1f} less than the best simple rule ({MOST_BELOW:g} wanted: {met[below <= MOST_BELOW]}).")
    print(f"In one third alone it is at most {in_a_third:.1f} less.")
    print(f"A month of hours, {AGENTS} agents, 70 capacities, all rules: {month:.1f} s of one core,")
    print(f"{2 if options.quick else 10} months {longer / month:.1f} times as long.")
    return {
        "scores": found,
        "worst": worst,
        "below": below,
        "in_a_third": in_a_third,
        "month": month,
        "longer": longer,
    }


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0], allow_abbrev=False)
    parser.add_argument("--quick", action="store_true", help="one third, two capacities, an invented table")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the figures there")
    parser.add_argument("--table", metavar="FILE", help="another table of demand")
    parser.add_argument("--patience", metavar="TIMES", help="how long its work can wait")
    parser.add_argument("--enough", nargs="+", metavar="FILE=PATIENCE", help="only try what was enough")
    parser.add_argument(
        "--year", nargs="?", const="wide", choices=("wide", "long", "parquet"), help="only measure plan"
    )
    options = parser.parse_args(sys.argv[1:])
    if options.patience and not (options.table or options.year):
        parser.error("--patience needs --table or --year")
    if options.year and (options.table or options.quick or options.enough):
        parser.error("--year takes only --patience and --json")
    if options.enough and (options.table or options.quick):
        parser.error("--enough takes neither --table nor --quick")
    return options


if __name__ == "__main__":
    raise SystemExit(run_command(main))
