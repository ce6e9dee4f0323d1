"""Measure the job shop: Taillard's gaps, uncertain times, bottlenecks, large shops and deployment.

Run it with ``python experiments/benchmarks/job_shop.py [--only PART ...] [--seeds S ...] [--output DIR]
[--quick] [--json FILE]`` on idle cores. Finished measurements are kept in the output folder, so the same
command resumes; delete it after a change. Every makespan comes from a schedule file that `_schedule_checker`
has passed.

All settings were chosen on random shops. Uncertain times use the first three Taillard shops of each size,
with one draw for all policies. The agents train on exact times, and gaps refer to the best known makespan for
the planned times. A dominant machine has 2, 5 or 10 times the usual times, in 40 new shops.

The published gaps in docs/results.md are for one greedy pass, against best known makespans that may differ
slightly from ours:

- L2D, ScheduleNet and Gumbeldore: table 3 of "Towards Generalizable Multi-Policy Optimization with
  Self-Evolution for Job Scheduling" (NeurIPS 2025). Gumbeldore's eight sizes there average 8.1, and table 2
  of ScheduleNet's own paper, arXiv 2106.03051, gives 15.4.
- Self-Labeling: output/Results.xlsx in AndreaCorsini1/SelfLabelingJobShop.
"""

import json
import shutil
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
from _resumable import Result, Resumable, argument_parser, cost, main, run_command, target
from _schedule_checker import checked_makespans, read_rows
from scipy import stats

from camac_dra.config.config_loader import build_config
from camac_dra.models.heuristics import make_heuristic
from camac_dra.models.policy_loading import load_policy
from camac_dra.tables.strict_csv import resolve_path
from camac_dra.training.evaluation.allocation.schedules import gantt_chart, write_schedules
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.starting_weights import with_starting_weights
from camac_dra.utils.files import atomic_write_text

TAILLARD = Path(resolve_path("builtin:job_shop/taillard.csv.gz"))
BEST_KNOWN = {row["instance"]: float(row["best_known"]) for row in read_rows(TAILLARD) if row["best_known"]}
RULES = ("spt", "fifo", "mwkr", "fdd_mwkr")
SIGMAS = (0.0, 0.1, 0.3, 0.5)
QUICK = (
    "--training.num_episodes",
    "16",
    "--training.total_envs",
    "16",
    "--training.evaluation_episodes",
    "2",
)
FULL = ("--size", "full", "--training.evaluation_time_limit", "0")  # without the baselines
CHAOS = ("--agents_per_actor", "5", "--interval", "0.1", "--chaos", "kill_agents=3,seed=1")
PARTS = ("taillard", "full", "uncertain", "bottleneck", "large", "deployed")


def interval(samples: Any) -> str:
    """Return the mean with the half-width of its 95 % t interval."""
    margin = stats.t.ppf(0.975, len(samples) - 1) * stats.sem(samples) if len(samples) > 1 else np.nan
    return f"{np.mean(samples):.2f} ± {margin:.2f}"


def gaps(results: list[Result]) -> np.ndarray:
    """Return the gaps (seeds, shops) to Taillard's best known makespans, in percent."""
    rows = [[end / BEST_KNOWN[shop] for shop, end in result["makespans"].items()] for result in results]
    return 100.0 * (np.array(rows) - 1.0)


class Benchmark(Resumable):
    """The measurements. Each of the `PARTS` is a method that yields lines of results."""

    def train_size(self, size: str, seed: int) -> tuple[Path, Result]:
        """Train ``job_shop`` at its default or full size, and return the run's folder and its cost."""
        run = self.output / f"{size}_{seed}"

        def measure() -> Result:
            shutil.rmtree(run, ignore_errors=True)  # the time of an interrupted run is unknown
            place = ("--training.output_dir", self.output, "--training.name", run.name)
            sized = (*(FULL if size == "full" else ("--deploy",)), *(QUICK if self.quick else ()))
            return run_command("--config", "job_shop", "--training.seed", seed, *place, *sized)

        return run, self.stored(run.name, measure)

    def play(self, name: str, sigma: float = 0.0, orders: Path = TAILLARD) -> list[Result]:
        """Return the makespans and the CPU time of a baseline, or of each seed's agents of a size."""
        results = []
        for seed in self.seeds if name in ("default", "full", "untrained") else [None]:
            label = f"{orders.name.partition('.')[0]}_{name}_{seed}_{sigma}"
            results.append(self.stored(label, partial(self._play, name, seed, sigma, orders, label)))
        return results

    def _play(self, name: str, seed: int | None, sigma: float, orders: Path, label: str) -> Result:
        config = build_config("job_shop")
        policy: Any
        if seed is None:
            policy = make_heuristic(name, config)
        elif name == "untrained":
            policy = with_starting_weights(load_policy(self.train_size("default", seed)[0]))
        else:
            policy = load_policy(self.train_size(name, seed)[0])
        evaluate(policy, config, 1, 0)  # loads the compiled loops
        problem = config.environment.with_value("dynamics.options", {"orders": str(orders), "sigma": sigma})
        started = time.process_time()
        result = evaluate(policy, problem, 2 if self.quick else 80, config.training.evaluation_seed)
        seconds = time.process_time() - started
        file = self.output / "schedules" / f"{label}.csv"
        write_schedules(file, {name: result.schedules}, gantt_chart({name: result.schedules[0]}))
        return {
            "makespans": checked_makespans(orders, file, exact=not sigma)[name],
            "seconds": seconds,
            "operations": sum(len(schedule.spans) for schedule in result.schedules),
        }

    def _row(self, name: str) -> str:
        results = self.play(name)
        found = gaps(results)
        sizes = " ".join(f"{found[:, i : i + 10].mean():4.1f}" for i in range(0, found.shape[1], 10))
        seeds = found.mean(axis=1)
        mean = f"{interval(seeds)} {seeds.round(2)}" if len(seeds) > 1 else f"{seeds[0]:.2f}"
        return f"{name:10} {sizes} | {mean} % | {results[0]['seconds'] / found.shape[1]:.2f} s per shop"

    def taillard(self) -> Iterator[str]:
        """Compare the agents of ``job_shop`` with all baselines, by size of shop."""
        yield from (f"seed {seed}: {cost(self.train_size('default', seed)[1])}" for seed in self.seeds)
        yield from map(self._row, ("untrained", "random", *RULES, "default", "tabu"))
        yield target("the worst seed's gap", gaps(self.play("default")).mean(axis=1).max(), 8.0)
        yield target("tabu search's gap", gaps(self.play("tabu")).mean(), 2.0)
        yield target("MB", max(self.train_size("default", seed)[1]["MB"] for seed in self.seeds), 3000)

    def full(self) -> Iterator[str]:
        """Train and test ``--size full``."""
        yield from (f"seed {seed}: {cost(self.train_size('full', seed)[1])}" for seed in self.seeds)
        yield self._row("full")
        yield target("the mean gap", gaps(self.play("full")).mean(), 7.0)
        yield target("CPU s", max(self.train_size("full", seed)[1]["CPU s"] for seed in self.seeds), 1200)

    def uncertain(self) -> Iterator[str]:
        """Compare on the same random times. Intervals are paired over shops; seeds are averaged."""
        rows = [row for row in read_rows(TAILLARD) if row["instance"][-1] in "123"]
        orders = self.output / "three_of_each_size.csv"
        atomic_write_text(orders, "\n".join(map(",".join, [list(rows[0]), *map(dict.values, rows)])))
        for sigma in SIGMAS:
            results = {name: self.play(name, sigma, orders) for name in ("default", "tabu", *RULES)}
            by_shop = {name: gaps(each).mean(axis=0) for name, each in results.items()}
            for name in ("default", "tabu", min(RULES, key=lambda rule: by_shop[rule].mean())):
                lead = interval(by_shop[name] - by_shop["default"])
                pace = np.mean([1e3 * each["seconds"] / each["operations"] for each in results[name]])
                gap = by_shop[name].mean()
                yield f"sigma {sigma}: {name:9} {gap:5.1f} %, agents' lead {lead}, {pace:.2f} ms per decision"

    def bottleneck(self) -> Iterator[str]:
        """Compare on new shops of 20 orders and 10 machines, one of which is slower."""
        for factor in (2,) if self.quick else (2, 5, 10):
            rng = np.random.default_rng(factor)
            rows = (
                f"{shop},{order},m{machine},{rng.integers(1, 100) * (1 if machine else factor)}\n"
                for shop, order in np.ndindex(40, 20)
                for machine in rng.permutation(10)
            )
            orders = self.output / f"bottleneck_{factor}.csv"
            atomic_write_text(orders, "instance,order,machine,time\n" + "".join(rows))
            ends = {
                name: np.mean(
                    [[*each["makespans"].values()] for each in self.play(name, 0.0, orders)], axis=0
                )
                for name in ("default", "untrained", "tabu", *RULES)
            }
            for name in ("untrained", min(RULES, key=lambda rule: ends[rule].mean()), "tabu"):
                lead = interval(100.0 * (ends[name] / ends["default"] - 1.0))
                yield f"{factor} times as slow: the agents' lead over {name} is {lead} %"

    def large(self) -> Iterator[str]:
        """Schedule one random shop with 20 machines, alone and by ``evaluate`` with all baselines."""
        run = self.train_size("default", self.seeds[0])[0]
        for count, limit in ((10, 2.0),) if self.quick else ((100, 2.0), (1000, 180.0)):
            rng = np.random.default_rng(count)
            rows = (f"{j},m{m},{rng.integers(1, 100)}\n" for j in range(count) for m in rng.permutation(20))
            orders = self.output / f"orders_{count}.csv"
            atomic_write_text(orders, "order,machine,time\n" + "".join(rows))
            seconds = np.mean([result["seconds"] for result in self.play("default", orders=orders)])
            yield target(f"{count} orders, CPU seconds for a schedule", float(seconds), limit)
            schedule = self.output / "schedules" / orders.name
            arguments = ("evaluate", "--checkpoint", run, "--data", orders, "--schedule", schedule)
            whole = self.stored(orders.stem, partial(run_command, *arguments))
            yield f"the whole command: {cost(whole)}; {target('MB', whole['MB'], 2000)}"
            yield f"makespans: {checked_makespans(orders, schedule)}"

    def deployed(self) -> Iterator[str]:
        """Compare the actors' schedule with the evaluation's, and kill processes during another."""
        self.play("default")
        for seed in self.seeds:
            run = self.train_size("default", seed)[0]
            files = run / "deployed/schedule.csv", self.output / f"schedules/taillard_default_{seed}_0.0.csv"
            actors, evaluation = (
                [row | {"policy": ""} for row in read_rows(file) if row["instance"] == "ta01"]
                for file in files
            )
            log = run / "killed"
            arguments = ("deploy", "--checkpoint", run, "--log", log, "--json", log / "summary.json", *CHAOS)
            self.stored(f"killed_{seed}", partial(run_command, *arguments))
            deaths = json.loads((log / "summary.json").read_text())["deaths"]
            ends = [checked_makespans(TAILLARD, file)["trained"] for file in (files[0], log / "schedule.csv")]
            same = "the evaluation's schedule" if actors == evaluation else "MISSED: another schedule"
            yield f"seed {seed}: {same}, {ends[0]}; with {deaths} killed processes {ends[1]}"


if __name__ == "__main__":
    main(Benchmark, PARTS, argument_parser(__doc__, "job_shop"))
