"""Measure the ``schedule`` command: whole order books, CP-SAT, Taillard's shops and a small table's latency.

Run it with ``python experiments/benchmarks/schedule.py [--books DIR] [--cp_sat PYTHON] [--only PART ...]
[--seeds S ...] [--output DIR] [--quick] [--json FILE]``. Finished measurements are kept in the output folder,
so the same command resumes; delete it after a change. `_schedule_checker` passes every plan that is scored.

It takes about 90 CPU minutes. order_book.py describes ``--books``. Settings were chosen on the factories'
earlier halves, and on random shops. A whole book has 90 % of the orders of a later half, all released at
once. Its due dates shrink by a further 50 % in the machine shop, and 15 % in the circuit-board factory. The
baseline is the same search, from the best of the shipped rules and an ``expert`` that is tuned on whole books
of the earlier half. It gets the CPU time of the whole plan.

``--cp_sat`` names an interpreter with PyJobShop; docs/results.md used 0.0.9 with OR-Tools 9.15. CP-SAT starts
from the best rule's plan, and gets 30 CPU seconds after building its model. Its values are those of that
model, where a set-up may precede the order's arrival. The model has a variable for each pair of operations on
a machine, so more time or a model built for families may do better.
"""

import json
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import fmean, median
from tempfile import TemporaryDirectory

import numpy as np
import pandas as pd
from _commands import measure_command
from _intervals import with_interval
from _order_tables import table_of, write_stream
from _resumable import Result, Resumable, argument_parser, main, target
from _schedule_checker import checked_plan

from camac_dra.apps.shop.scheduling import Plan
from camac_dra.apps.shop.scheduling.checkpoint import agents_of, load_agents
from camac_dra.apps.shop.scheduling.passes import Agents, agent_passes, rule_pass, rules_for
from camac_dra.apps.shop.scheduling.planner import DEFAULT_CHECKPOINT, make_plan
from camac_dra.apps.shop.scheduling.search import cost, improved, retimed
from camac_dra.environment.scenarios.job_shop.order_book.baselines import Expert
from camac_dra.environment.scenarios.job_shop.order_book.history import (
    TEST_SHARE,
    sample_orders,
    split_history,
)
from camac_dra.environment.scenarios.job_shop.order_book.priorities import Rule
from camac_dra.environment.scenarios.job_shop.order_book.settings import Settings
from camac_dra.environment.scenarios.job_shop.order_book.tuning import TrainingShops, tune_rule
from camac_dra.models.policy_loading import load_policy
from camac_dra.tables.order_table.options import ReadOptions
from camac_dra.tables.orders import read_order_frame, read_orders
from camac_dra.training.starting_weights import with_starting_weights
from camac_dra.utils.shop import Schedule, Shop

TIGHTNESS = {"machining": 0.5, "circuit_boards": 0.85}  # the factor on the due dates of a whole book
NUM_BOOKS = 6
NUM_PASSES = 64
SOLVER_SECONDS = 30.0
SOLVER_UNIT = 0.01  # the files' times have two decimals
TAILLARD = "builtin:job_shop/taillard.csv.gz"
PARTS = ("factories", "solver", "taillard", "latency", "growth")


def shop_of(table: pd.DataFrame) -> Shop:
    """Read a table with one instance."""
    return read_order_frame(table, ReadOptions()).shops[0]


def checked_cost(table: pd.DataFrame, schedule: Schedule) -> float:
    """Return the independent checker's tardiness or, without due dates, its makespan."""
    with TemporaryDirectory() as folder:
        orders, plan = Path(folder, "orders.csv"), Path(folder, "plan.csv")
        table.drop(columns="instance").to_csv(orders, index=False)
        Plan({"edd": schedule}, schedule, schedule).write(plan)
        return checked_plan(orders, plan)["tardiness" if "due" in table else "makespan"]


def cpu_seconds(work: Callable[[], object]) -> float:
    """Return the CPU time of all threads."""
    started = time.process_time()
    work()
    return time.process_time() - started


def measure_plan(table: pd.DataFrame, agents: Agents, effort: float) -> Result:
    """Return the checked costs of a plan and of its rivals, and its CPU time."""
    shop = shop_of(table)
    make_plan(shop, agents, 0.0)  # loads the compiled loops
    started = time.process_time()
    plan = make_plan(shop, agents, effort)
    seconds = time.process_time() - started
    schedules = {"plan": plan.schedule, "from_rule": plan.from_rule, **plan.rules}
    return {name: checked_cost(table, each) for name, each in schedules.items()} | {"CPU s": seconds}


def measure_search(table: pd.DataFrame, rule: Rule, seconds: float, trial: float) -> Result:
    """Search from the best of ``rule`` and the shipped rules. A ``trial`` effort calibrates ``seconds``."""
    shop = shop_of(table)
    start = min((rule_pass(shop, each) for each in (rule, *rules_for(shop).values())), key=cost)
    improved(start, 0.0)
    effort = trial * seconds / cpu_seconds(partial(improved, start, trial))
    started = time.process_time()
    result = improved(start, effort)
    seconds = time.process_time() - started
    return {"rule": checked_cost(table, start), "search": checked_cost(table, result), "CPU s": seconds}


def solve(table: pd.DataFrame, python: Path, seconds: float) -> Result:
    """Return the cost of CP-SAT's schedule in its own model and in ours. It starts from the best rule's."""
    shop = shop_of(table)
    start = min((rule_pass(shop, rule) for rule in rules_for(shop).values()), key=cost)

    def whole(times: np.ndarray) -> np.ndarray:
        return np.rint(times / SOLVER_UNIT).astype(int)

    nothing = np.zeros(len(shop.time), int)
    setups = (
        (nothing, nothing) if shop.setup is None or shop.family is None else (whole(shop.setup), shop.family)
    )
    problem = {
        "options": np.column_stack(
            [shop.order, shop.operation, shop.machine, whole(shop.time), *setups]
        ).tolist(),
        "due": None if shop.due is None else whole(shop.due).tolist(),
        "hint": np.column_stack([start.option, whole(start.spans[:, 1] - shop.time[start.option])]).tolist(),
    }
    with TemporaryDirectory() as folder:
        (file := Path(folder, "problem.json")).write_text(json.dumps(problem))
        command = [str(python), str(Path(__file__).with_name("_cp_sat.py")), str(file), str(seconds)]
        result = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    if not result["solution"]:
        return {"own": None, "feasible": checked_cost(table, start), "CPU s": result["CPU s"]}
    option, begin = np.array(result["solution"]).T
    spans = SOLVER_UNIT * np.column_stack([begin, begin + whole(shop.time[option])])
    feasible = checked_cost(table, min(start, retimed(Schedule(shop, spans, option)), key=cost))
    return {"own": SOLVER_UNIT * result["objective"], "feasible": feasible, "CPU s": result["CPU s"]}


def untrained_agents(checkpoint: Path | str) -> Agents:
    """Return a run's agents with the weights from before its training."""
    policy = with_starting_weights(load_policy(checkpoint))
    assert policy is not None
    return agents_of(policy, checkpoint)


@dataclass(frozen=True)
class Benchmark(Resumable):
    """The measurements. Each of the `PARTS` is a method that yields lines of results."""

    books: Path | None
    cp_sat: Path | None

    @property
    def effort(self) -> float:
        """The command's default, unless the benchmark is quick."""
        return 0.02 if self.quick else 1.0

    def whole_books(self, factory: str, half: int, count: int) -> list[pd.DataFrame]:
        """Return samples of a half of a history, with all orders released at once and tighter due dates."""
        file = f"{self.books}/{factory}_tight.csv"
        shops = split_history(read_orders(file, ReadOptions()).shops, file)[half]
        rng = np.random.default_rng(5)
        tables = []
        for index, shop in enumerate((shops * count)[:count]):
            table = table_of([sample_orders(shop, f"{shop.name}, variation {index}", TEST_SHARE, rng)], file)
            due = (table["due"].astype(float) - shop.opening) * TIGHTNESS[factory]
            tables.append(table.drop(columns="release").assign(due=due.round(2)))
        return tables

    def tuned_rule(self, factory: str) -> Rule:
        """Return the rule ``expert``, tuned on whole books of the earlier half."""

        def tune() -> Result:
            file = self.output / f"{factory}_earlier.csv"
            pd.concat(self.whole_books(factory, 0, 12)).to_csv(file, index=False)
            return {"constants": tune_rule(Expert.rule, TrainingShops.of(Settings(orders=str(file)), 4))[1:]}

        return Rule(Expert.rule.formula, *self.stored(f"{factory}_rule", tune)["constants"])

    def own_run(self, seed: int) -> Path:
        """Adapt the shipped agents to the earlier half of the machine shop's history."""
        history = f"{self.books}/machining_tight.csv"
        return self.train("machining", seed, "--config", "own_shop", "--data", history)[0]

    def factories(self) -> Iterator[str]:
        """Compare plans with a search from a tuned rule that gets the same CPU time."""
        if self.books is None:
            yield "not run: needs --books"
            return
        for factory in TIGHTNESS:
            tables = self.whole_books(factory, 1, 2 if self.quick else NUM_BOOKS)
            teams = {"shipped": load_agents(DEFAULT_CHECKPOINT)}
            if factory == "machining":
                teams |= {f"own_{seed}": load_agents(self.own_run(seed)) for seed in self.seeds}
                teams["untrained"] = untrained_agents(DEFAULT_CHECKPOINT)
            yield from self.compare(factory, tables, teams)

    def compare(self, factory: str, tables: list[pd.DataFrame], teams: dict[str, Agents]) -> Iterator[str]:
        """Yield a line per team of agents, with its excess over the rivals."""
        plans: dict[str, list[Result]] = {name: [] for name in teams}
        rivals = []
        for index, table in enumerate(tables):
            for name, agents in teams.items():
                measure = partial(measure_plan, table, agents, self.effort)
                plans[name].append(self.stored(f"{factory}_{name}_book_{index}", measure))
            seconds = fmean(each[-1]["CPU s"] for each in plans.values())
            search = partial(measure_search, table, self.tuned_rule(factory), seconds, 0.2 * self.effort)
            rivals.append(self.stored(f"{factory}_search_book_{index}", search))
        rival = pd.DataFrame(rivals)
        yield f"{factory}, the search from a rule: {rival.mean().round(1).to_dict()}"
        own = []
        for name, results in plans.items():
            ours = pd.DataFrame(results)
            excess = 100.0 * (ours["plan"] / rival["search"] - 1.0)
            own += [excess.mean()] * name.startswith("own")
            wins = {each: int((ours["plan"] <= rival[each]).sum()) for each in ("rule", "search")}
            yield (
                f"{factory}, {name}: {with_interval(excess.tolist(), 1)} % against that search; "
                f"{ours.mean().round(1).to_dict()}; books without a loss to the tuned rival: {wins}"
            )
        if own:
            yield target(f"{factory}, own agents, over the seeds {with_interval(own, 1)}", fmean(own), -5)

    def solver(self) -> Iterator[str]:
        """Give the shipped agents' plan and CP-SAT the same CPU time."""
        if self.books is None or self.cp_sat is None:
            yield "not run: needs --books and --cp_sat"
            return
        flexible = pd.read_csv(self.books / "flexible.csv.gz", dtype=str)
        shops = {
            f"{name}_{n}": book for name in TIGHTNESS for n, book in enumerate(self.whole_books(name, 1, 2))
        }
        shops |= {
            str(name): rows for name, rows in flexible.groupby("instance") if "brandimarte" in str(name)
        }
        agents, seconds = load_agents(DEFAULT_CHECKPOINT), self.effort * SOLVER_SECONDS

        def plan_in_time(table: pd.DataFrame) -> Result:
            trial = 0.5 * self.effort
            return measure_plan(table, agents, trial * seconds / measure_plan(table, agents, trial)["CPU s"])

        for name, table in shops.items():
            ours = self.stored(f"timed_{name}", partial(plan_in_time, table))
            theirs = self.stored(f"cp_sat_{name}", partial(solve, table, self.cp_sat, seconds))
            yield f"{name}: plan {ours['plan']:.6g} in {ours['CPU s']:.0f} CPU s; CP-SAT {theirs}"

    def taillard(self) -> Iterator[str]:
        """Measure the gap of ``job_shop``'s agents, before any search."""
        shops = read_orders(TAILLARD, ReadOptions()).shops[: 2 if self.quick else None]
        noise = np.linspace(0.0, 1.0, NUM_PASSES)

        def gaps(agents: Agents) -> Result:
            batches = (agent_passes(shop, agents, noise, np.random.default_rng(0)) for shop in shops)
            table = 100.0 * np.array([[each.gap for each in passes] for passes in batches])
            return {"one pass": table[:, 0].mean(), "best": table.min(axis=1).mean()}

        best = []
        for seed in self.seeds:
            run, _ = self.train("job_shop", seed, "--config", "job_shop")
            result = self.stored(f"taillard_{seed}", partial(gaps, load_agents(run)))
            best.append(result["best"])
            yield f"seed {seed}: one pass {result['one pass']:.2f} %, the best {best[-1]:.2f} %"
        yield target(f"the best of {NUM_PASSES}, {with_interval(best, 2)} %", fmean(best), 4)

    def latency(self) -> Iterator[str]:
        """Time both commands on ten orders, in turns."""
        orders = write_stream(self.output / "ten.csv", 10, 5, None)
        output = self.output / "ten_plan.csv"
        commands = {
            "schedule": ("schedule", orders, "--output", output),
            "evaluate": (
                "evaluate",
                "--checkpoint",
                DEFAULT_CHECKPOINT,
                "--data",
                orders,
                "--schedule",
                output,
            ),
        }
        commands["evaluate"] += ("--quiet", "--training.report=false")
        turns = [
            {name: measure_command(*words) for name, words in commands.items()}
            for _ in range(1 if self.quick else 5)
        ]
        for clock in ("seconds", "CPU seconds"):
            ours, theirs = (median(turn[name][clock] for turn in turns) for name in commands)
            yield f"{clock}: schedule {ours:.1f}, evaluate {theirs:.1f}, ratio {ours / theirs:.2f}"

    def growth(self) -> Iterator[str]:
        """Compare the cost of the command for a book and for one ten times as large."""
        counts = (5, 50) if self.quick else (200, 2000)
        files = [write_stream(self.output / f"book_{count}.csv", count, 30, None) for count in counts]
        small, large = (
            measure_command("schedule", file, "--output", file.with_name("plan.csv"), "--effort", self.effort)
            for file in files
        )
        for name in ("CPU seconds", "peak MB"):
            yield f"{name}: {small[name]:.0f} for {counts[0]} orders, {large[name]:.0f} for {counts[1]}"


if __name__ == "__main__":
    parser = argument_parser(__doc__, "schedule")
    parser.add_argument("--books", type=Path, metavar="DIR", help="Read the public order books from here.")
    parser.add_argument(
        "--cp_sat", type=Path, metavar="PYTHON", help="Use this interpreter, which has PyJobShop."
    )
    main(Benchmark, PARTS, parser)
