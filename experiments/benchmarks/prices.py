"""Compare forecasting agents with their rivals and the optimum on real price series.

Run it with ``python experiments/benchmarks/prices.py --data DIR``. Without ``--data``, only the shipped
series are used. Each finished seed is kept in ``--output``, so the same command resumes. Empty that folder
after changing the code.

DIR holds the series that are named below as NAME.csv.gz, with an hourly ``time`` in UTC, ``price`` and,
for PJM, ``forecast``. demand_snowflake_2023.csv.gz has ``time``, ``team`` and ``vms``.

- Carbon in Germany and Great Britain (carbon_de_2023, carbon_gb_2023) is from Electricity Maps.
- Day-ahead prices are from SMARD (Bundesnetzagentur) for dayahead_de_2024, and from ENTSO-E for
  dayahead_fr_2022 and dayahead_es_2024. realtime_pjm_2025_13weeks is PJM's Western Hub.
- The demand is from Snowflake-Labs/shavedice-dataset (CC BY 4.0).
- ``--only unseen`` needs carbon_ontario_2023, carbon_texas_2023, carbon_victoria_2023,
  price_new_south_wales_2023, price_new_york_2023 and price_tokyo_2023. They are from
  HewlettPackard/sustain-cluster, which credits Electricity Maps (we use the life-cycle intensity), GridStatus
  and the market operators.

Each series gives four weeks of history from 4 May, and the next twelve are held out; PJM has about nine.
Demand, deadlines and capacity are the carbon job's. No work arrives within a deadline of the end, except in
the carbon job. The seeds share one training run per series, except in the carbon job and with Snowflake's
demand. With ``--jobs 2``, it takes about 75 minutes.

Settings were chosen on May, on the European series before June and from 24 August, and on 24 summers of other
years or regions from sustain-cluster. Variants of the design were scored on the held-out weeks of the first
eight series. The unseen ones were scored once, after all settings were fixed.

Tomorrow's prices are known from 13:00, which is hypothetical except in the three day-ahead series. The
planner follows a single forecast, although it could use the agents' scenarios too. The fourfold rise comes
halfway through four held-out weeks. Other demand and faults use four weeks of california_2021.
"""

import argparse
import json
import multiprocessing
import tempfile
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pandas as pd
import torch
from _price_faults import FAULTS, MisinformedAgents, run_with_two_kills
from _price_problems import SHIPPED, UNSEEN_ZONES, ZONES, Demand, Problem, carbon_job, train
from _price_results import AGENTS, PLANNER, RULES, print_results
from _training_runs import positive

from camac_dra.config.schema import Config, ModelConfig
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.models.policy_loading import load_policy
from camac_dra.training.evaluation.allocation.savings import Savings
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.tasks.baseline_results import plan_baselines
from camac_dra.training.evaluation.tasks.priced import at_once_rule
from camac_dra.training.online_learning import LearningPolicy
from camac_dra.training.starting_weights import with_starting_weights
from camac_dra.utils.files import atomic_write_text
from camac_dra.utils.machine import keep_freed_memory
from camac_dra.utils.time_limit import time_limit

SLACK_AGENTS = {
    "model": {"type": "market", "bidding": "slack", "hidden_sizes": [32], "learning_rate": 0.003},
    "training.num_episodes": 80,
    "training.num_epochs": 6,
    "training.batch_size": 256,
    "training.evaluation_interval": 5,
}
VARIANTS: tuple[Demand, ...] = ("snowflake", "mixed_patience", "two_resources", "quarter_hours")


@dataclass(frozen=True)
class Case:
    """A row of the results: a problem, and the policies that are compared with the learning agents."""

    part: str
    name: str
    problem: Problem | None  # None: the carbon job
    rivals: tuple[str, ...] = (*RULES, PLANNER)
    others: tuple[str, ...] = ()


def all_cases(has_data: bool) -> Iterator[Case]:
    """Yield the cases, leaving out those that need ``--data`` if there is none."""
    names = [*SHIPPED, *ZONES] if has_data else [*SHIPPED]
    yield Case("carbon_job", "gpu_carbon", None, others=("untrained", "frozen"))
    for name in names:
        yield Case("unpublished", name, Problem(name))
        yield Case("rise", name, Problem(name, weeks=4, rise=4.0))
        yield Case("day_ahead", name, Problem(name, published="price"), (PLANNER,))
        yield Case("day_ahead_720", name, Problem(name, published="price", gpus=720.0), (PLANNER,))
        if "pjm" in name:
            yield Case("forecast", name, Problem(name, published="forecast"))
    for demand in VARIANTS if has_data else VARIANTS[1:]:
        yield Case("variants", demand, Problem("california_2021", demand, weeks=4), (PLANNER,), ("slack",))
    yield Case("faults", "california_2021", Problem("california_2021", weeks=4), (), (*FAULTS, "two_kills"))
    for name in UNSEEN_ZONES if has_data else ():
        yield Case("unseen", name, Problem(name))


@dataclass(frozen=True)
class Trial:
    """One seed of one case."""

    case: Case
    seed: int
    data: Path
    output: Path
    settings: dict[str, Any]

    def results(self) -> list[dict[str, Any]]:
        """Return one record per policy, from the output folder if the trial has already run."""
        path = self.output / f"{self.case.part}-{self.case.name}-{self.seed}.json"
        if not path.exists():
            torch.set_num_threads(1)
            keep_freed_memory()
            with tempfile.TemporaryDirectory() as folder:
                atomic_write_text(path, json.dumps(list(self._run(Path(folder)))))
            print(f"Finished {path.stem}", flush=True)
        return json.loads(path.read_text())

    def _run(self, folder: Path) -> Iterator[dict[str, Any]]:
        config, checkpoint = self._prepare(folder, "forecast", self.settings)
        task = task_for(_for_rivals(config))
        with time_limit(task.config.training.evaluation_time_limit):
            baselines = plan_baselines(task, self.case.rivals)()
        at_once = baselines.by_name[at_once_rule(task.config.environment.held_out()).name]
        results = {result.name: result for result in baselines.results}
        for name in (AGENTS, *self.case.others):
            own = self._prepare(folder, name, SLACK_AGENTS) if name == "slack" else (config, checkpoint)
            results[name] = evaluate(
                _policy(name, *own), own[0].held_out(), 1, config.training.evaluation_seed
            )
        capacity = list(config.environment.capacities.values())
        for name, result in results.items():
            row = Savings.of([result], at_once, baselines.reference).subject
            yield {
                "part": self.case.part,
                "case": self.case.name,
                "seed": self.seed,
                "policy": name,
                "share": 100.0 * row.share,
                "saved": 100.0 * row.less,
                "on_time": 100.0 * row.ledger.on_time,
                "peak_load": float((row.ledger.use / capacity).max()),
            }

    def _prepare(self, folder: Path, design: str, settings: dict[str, Any]) -> tuple[Config, Path]:
        """Return the configuration, and a checkpoint that was trained on its history."""
        problem = self.case.problem
        if problem is None:
            config = carbon_job(self.seed, settings)
            return config, train(lambda: config, self.output / "runs" / f"carbon_job-{self.seed}")
        plain = problem.for_training()
        seed = self.seed if plain.demand == "snowflake" else 0  # other seeds share one history
        run = self.output / "runs" / f"{design}-{plain.series}-{plain.demand}-{plain.published}-{seed}"
        checkpoint = train(lambda: plain.config(seed, self.data, run, settings), run)
        return problem.config(self.seed, self.data, folder, settings), checkpoint


def _for_rivals(config: Config) -> Config:
    """Lift the time limit, and choose a cheap observation, since the rivals read the state instead."""
    config = config.with_value("training.evaluation_time_limit", 3600.0)
    environment = config.environment.with_value("observation_type", "partial")
    return config.model_copy(update={"environment": environment, "model": ModelConfig()})


def _policy(name: str, config: Config, checkpoint: Path) -> RequestPolicy:
    trained = load_policy(checkpoint)
    if name in FAULTS:
        return MisinformedAgents(trained, FAULTS[name])
    if name == "two_kills":
        return run_with_two_kills(config, checkpoint)
    if name == "untrained":
        untrained = with_starting_weights(trained)
        assert untrained is not None
        return untrained
    return trained if name == "frozen" else LearningPolicy(trained)


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parts = list(dict.fromkeys(case.part for case in all_cases(has_data=True)))
    parser.add_argument("--data", metavar="DIR", type=Path, help="Read the other series from this folder.")
    parser.add_argument(
        "--output", metavar="DIR", type=Path, help="Keep results here (default: runs/prices)."
    )
    parser.add_argument("--seeds", type=positive(int), help="Run this many seeds (default: 3; 1 if --quick).")
    parser.add_argument("--jobs", type=positive(int), default=1, help="Run this many trials at a time.")
    parser.add_argument("--json", metavar="FILE", type=Path, help="Also write all results to FILE as JSON.")
    selection = parser.add_mutually_exclusive_group()
    selection.add_argument(
        "--only",
        nargs="+",
        choices=parts,
        help="Run only these parts (default: all but unseen, which needs six more series).",
    )
    selection.add_argument(
        "--quick", action="store_true", help="Run one week of one series, and keep nothing."
    )
    arguments = parser.parse_args()
    if arguments.quick and (arguments.output or arguments.data):
        parser.error("--quick uses neither --output nor --data")
    available = {case.part for case in all_cases(bool(arguments.data))}
    if arguments.only is None:
        arguments.only = [part for part in parts if part != "unseen"]
    elif unavailable := [part for part in arguments.only if part not in available]:
        parser.error(f"--only {' '.join(unavailable)} needs --data")
    return arguments


def _check_files(cases: list[Case], data: Path) -> None:
    names = {case.problem.series for case in cases if case.problem is not None} - SHIPPED.keys()
    if missing := [f"{name}.csv.gz" for name in sorted(names) if not (data / f"{name}.csv.gz").exists()]:
        raise SystemExit(f"{data} lacks {', '.join(missing)}; --help describes the files")


def main() -> None:
    """Run the missing trials, and print the tables and the targets."""
    arguments = _parse_arguments()
    cases = [case for part in arguments.only for case in all_cases(bool(arguments.data)) if case.part == part]
    settings = {}
    with tempfile.TemporaryDirectory() as scratch:
        output = arguments.output or Path("runs/prices")
        if arguments.quick:
            cases = [Case("unpublished", "california_2021", Problem("california_2021", weeks=1))]
            settings = {"training.num_episodes": 1}
            output = Path(scratch)
        _check_files(cases, arguments.data)
        output.mkdir(parents=True, exist_ok=True)
        seeds = range(arguments.seeds or (1 if arguments.quick else 3))
        trials = [Trial(case, seed, arguments.data, output, settings) for seed in seeds for case in cases]
        with ProcessPoolExecutor(arguments.jobs, multiprocessing.get_context("spawn")) as pool:
            records = [record for results in pool.map(Trial.results, trials) for record in results]
    print_results(pd.DataFrame(records))
    if arguments.json is not None:
        atomic_write_text(arguments.json, json.dumps(records, indent=2))


if __name__ == "__main__":
    main()
