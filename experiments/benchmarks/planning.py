"""Measure how close learned bids come to the optimum, and how long it takes to compare sharing rules.

Run it with ``python experiments/benchmarks/planning.py [--quick] [--json FILE]``; it takes about three
minutes. Agents learn from two thirds of a demand table and are evaluated on the remaining third, for each
third in turn, at capacities of 0.9 to 1.7 times the mean demand. There are three value profiles: equal values
for all agents, values that cycle through 1, 2 and 4, and half value for urgent work. The score is the value
of the work completed on time, in per cent of the optimum. To use another table, pass
``--table FILE --patience TIMES``.

``--enough FILE=PATIENCE ...`` runs a backtest instead: it sizes the capacity on the first two thirds of each
table, and tests that capacity on the last third.

``--year [wide|long|parquet]`` measures the time and peak memory of the whole ``plan`` command on a year of
five-minute data for 100 teams, and on a tenth of that data. ``--patience`` is passed on to ``plan``.
"""

import argparse
import json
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
from _commands import measure_command
from _optimum import optimal_value

from camac_dra.apps.planning.capacity import required_capacity
from camac_dra.apps.planning.inputs import EXAMPLES, Source, read_case, resolve_example
from camac_dra.apps.planning.learning import TRAINING_FRACTION
from camac_dra.apps.planning.queues import Work, simulate_queues
from camac_dra.apps.planning.rules import POOL, SHARING_RULES
from camac_dra.apps.planning.simulators import PausableWork, round_up_capacity, service_level
from camac_dra.config.command_line import run_command

CAPACITIES = np.array([0.9, 1.0, 1.1, 1.2, 1.4, 1.7])  # multiples of the mean demand
THIRDS = 3
COMPARED = ("first_come", "least_slack", "worth_first", "learned")
MIN_SCORE = 97.0  # per cent of the optimum
MAX_SHORTFALL = 1.0  # percentage points below the best simple rule
MONTH = 720
AGENTS = 32
YEAR = 105_120  # steps of five minutes
TEAMS = 100

VALUE_PROFILES: dict[str, Callable[[Work], np.ndarray]] = {
    "all alike": lambda work: np.ones(len(work.patience)),
    "urgent work half": lambda work: np.where(work.patience == work.patience.min(), 0.5, 1.0),
    "1, 2 and 4": lambda work: np.array([1.0, 2.0, 4.0])[np.arange(len(work.patience)) % 3],
}


def generate_work(hours: int, agents: int, seed: int = 3) -> Work:
    """Generate synthetic demand for agents that peak at different hours. Half of them can wait 12 hours."""
    rng = np.random.default_rng(seed)
    hour = np.arange(hours)[:, None]
    peak = np.exp(-((((hour - rng.integers(6, 20, agents)) % 24 + 12) % 24 - 12) ** 2) / 4.5)
    amounts = (2.0 + 14.0 * peak) * rng.lognormal(0.0, 0.35, (hours, agents))
    patience = np.where(np.arange(agents) % 2, 12, 1)
    return Work(amounts, patience, np.ones(agents), np.arange(agents) // 2, np.ones((agents + 1) // 2))


def compute_scores(work: Work, held_out: int, capacities: np.ndarray) -> dict[str, np.ndarray]:
    """Return each rule's percentage of the optimum at each capacity (B,), on a held-out third of the data."""
    third = len(work.amounts) // THIRDS
    rotated = np.roll(work.amounts, -(held_out + 1) * third, axis=0)[: THIRDS * third]
    work = replace(work, amounts=rotated)  # the `learned` rule holds out the last third
    rules = {name: SHARING_RULES[name].rule(work) for name in COMPARED}
    test_work = replace(work, amounts=rotated[-third:])
    units = capacities * work.mean_demand
    best = np.array([optimal_value(test_work, capacity) for capacity in units])
    return {
        name: 100.0 * simulate_queues(test_work, rule, units).worth / best for name, rule in rules.items()
    }


def backtest_capacity(name: str) -> list[dict[str, Any]]:
    """Size each resource on the first two thirds of a table, and return its on-time share in the last third.

    ``name`` is ``FILE=PATIENCE`` or the name of an example.
    """
    file, _, patience = name.rpartition("=")
    case = read_case(resolve_example(Source(file or name, patience=patience if file else None)))
    rows = []
    for resource, work in case.work.items():
        cut = round(TRAINING_FRACTION * len(work.amounts))
        past = replace(work, amounts=work.amounts[:cut])
        last = replace(work, amounts=work.amounts[cut:])
        standard = service_level(PausableWork(past, case.step_seconds), 99.0)
        enough = round_up_capacity(
            required_capacity(past, SHARING_RULES[POOL].rule(past), standard).enough, whole=False
        )
        on_time = float(
            simulate_queues(last, SHARING_RULES[POOL].rule(last), np.array([enough])).total_in_time[0]
        )
        growth = last.busiest_week / past.busiest_week - 1.0
        print(f"{Path(file or name).stem}, {resource}: {enough:g} units sufficed for the first two thirds.")
        print(f"  In the last third, {100 * on_time:.1f} % of the work was on time,", end=" ")
        print(f"and the busiest week's demand grew by {100 * growth:.0f} %.", flush=True)
        rows.append(
            {"table": name, "resource": resource, "enough": enough, "in_time": on_time, "grew": growth}
        )
    return rows


def time_all_rules(hours: int) -> float:
    """Return the CPU seconds needed to simulate all rules at 70 capacities, including learning."""
    work = generate_work(hours, AGENTS)
    started = time.process_time()
    for way in SHARING_RULES.values():
        simulate_queues(work, way.rule(work), np.linspace(0.8, 2.0, 70) * work.mean_demand)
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


def measure_plan(steps: int, form: str, patience: str | None) -> dict[str, float]:
    """Return the time and peak memory of ``plan``, including its report, in a separate process."""
    with tempfile.TemporaryDirectory() as folder:
        with ProcessPoolExecutor(1) as writer:  # a command's peak memory starts at that of its parent
            table = writer.submit(write_table, Path(folder), steps, form).result()
        options = [] if patience is None else ["--patience", patience]
        return measure_command("plan", table, "--output", folder, *options)


def measure_plan_scaling(form: str, patience: str | None) -> dict[str, dict[str, float]]:
    """Print and return the time and memory of ``plan`` for a year and for a tenth of it."""
    measure_plan(YEAR // 100, form, patience)  # compiles the loops
    tenth = measure_plan(YEAR // 10, form, patience)
    year = measure_plan(YEAR, form, patience)
    print(f"{f'{TEAMS} teams, {form}':20}{'a tenth':>10}{'a year':>10}{'ratio':>10}")
    for name in year:
        print(f"{name:20}{tenth[name]:10.1f}{year[name]:10.1f}{year[name] / tenth[name]:10.1f}")
    return {"tenth": tenth, "year": year}


def main() -> int:
    """Run the selected measurement, and optionally write the results as JSON."""
    options = _parse_options()
    results: Any
    if options.year is not None:
        results = measure_plan_scaling(options.year, options.patience)
    elif options.enough is not None:
        results = [row for name in options.enough for row in backtest_capacity(name)]
    else:
        results = _compare_rules(options)
    if options.json is not None:
        options.json.write_text(json.dumps(results, indent=2) + "\n")
    return 0


def _compare_rules(options: argparse.Namespace) -> dict[str, Any]:
    """Print and return the rules' scores and the time needed to simulate them."""
    tables = {"invented": generate_work(504, 12)}
    if not options.quick:
        tables |= read_case(EXAMPLES["gpu_teams"]).work
    if options.table is not None:
        tables = dict(read_case(Source(options.table, patience=options.patience)).work)
    scores: dict[str, Any] = {}
    worst = 100.0
    max_shortfall = 0.0
    max_fold_shortfall = 0.0
    for table, work in tables.items():
        for name, worth in VALUE_PROFILES.items():
            thirds = range(1 if options.quick else THIRDS)
            capacities = CAPACITIES[[0, 3]] if options.quick else CAPACITIES
            by_third = [compute_scores(replace(work, worth=worth(work)), fold, capacities) for fold in thirds]
            mean = {rule: np.mean([fold[rule] for fold in by_third], axis=0) for rule in COMPARED}
            learned = np.array([fold["learned"] for fold in by_third])
            simple = np.max([[fold[rule] for fold in by_third] for rule in COMPARED[:-1]], axis=0)
            worst = min(worst, mean["learned"].min())
            max_shortfall = max(
                max_shortfall, *((mean[rule] - mean["learned"]).max() for rule in COMPARED[:-1])
            )
            max_fold_shortfall = max(max_fold_shortfall, (simple - learned).max())
            print(f"{table}, values: {name}")
            for rule, share in mean.items():
                print(f"  {rule:12}" + "".join(f"{score:7.1f}" for score in share), flush=True)
            scores[f"{table}, {name}"] = {rule: share.tolist() for rule, share in mean.items()}
    month = time_all_rules(MONTH)
    longer = time_all_rules(MONTH * (2 if options.quick else 10))
    met = {True: "met", False: "missed"}
    print(f"Learned bids reach at least {worst:.1f} % of the optimum", end=" ")
    print(f"(target {MIN_SCORE:g}: {met[worst >= MIN_SCORE]}).")
    print(f"They trail the best simple rule by at most {max_shortfall:.1f} points", end=" ")
    print(f"(target {MAX_SHORTFALL:g}: {met[max_shortfall <= MAX_SHORTFALL]}),")
    print(f"and by at most {max_fold_shortfall:.1f} points on any single held-out third.")
    print(f"One month of hourly data, {AGENTS} agents, 70 capacities, all rules: {month:.1f} CPU seconds.")
    print(f"{2 if options.quick else 10} months take {longer / month:.1f} times as long.")
    return {
        "scores": scores,
        "worst": worst,
        "below": max_shortfall,
        "in_a_third": max_fold_shortfall,
        "month": month,
        "longer": longer,
    }


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0], allow_abbrev=False)
    parser.add_argument(
        "--quick", action="store_true", help="Evaluate one third of a synthetic table at two capacities."
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    parser.add_argument("--table", metavar="FILE", help="Use this demand table instead of the built-in ones.")
    parser.add_argument(
        "--patience", metavar="TIMES", help="Set how long work can wait, for --table or --year."
    )
    parser.add_argument(
        "--enough",
        nargs="+",
        metavar="FILE=PATIENCE",
        help="Size the capacity on the first two thirds of each table, and test it on the last third.",
    )
    parser.add_argument(
        "--year",
        nargs="?",
        const="wide",
        choices=("wide", "long", "parquet"),
        help="Measure the time and memory of `plan` on a year of data in this format.",
    )
    options = parser.parse_args(sys.argv[1:])
    if options.patience and not (options.table or options.year):
        parser.error("--patience needs --table or --year")
    if options.year and (options.table or options.quick or options.enough):
        parser.error("--year can only be combined with --patience and --json")
    if options.enough and (options.table or options.quick):
        parser.error("--enough cannot be combined with --table or --quick")
    return options


if __name__ == "__main__":
    raise SystemExit(run_command(main))
