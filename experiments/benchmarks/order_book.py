"""Measure the order book: random shops, two factories, published flexible shops and large books.

Run it with ``python experiments/benchmarks/order_book.py [--books DIR] [--only PART ...] [--seeds S ...]
[--output DIR] [--quick] [--json FILE]`` on idle cores. Finished measurements are kept in the output folder,
so the same command resumes; delete it after a change. Every result comes from a schedule file that
`_schedule_checker` has passed.

Each seed trains with ``--config order_book`` and adapts with ``--config own_shop``, both with exact times.
Settings were chosen on other random shops, and on the factories' earlier halves. The baselines are tuned on
the earlier half for each noise level, and on random shops for exact times. ``own_shop`` stops early in the
circuit-board factory; ``--training.num_episodes 15360`` narrows the spread of its seeds. It all takes about
three hours.

``--books`` holds these tables of orders, none of which the shipped agents saw:

- machining_tight.csv: 225 orders from D. Levy (2014), "Production Analysis with Process Mining Technology",
  4TU.ResearchData, doi:10.4121/uuid:68726926-5ac5-4fab-b873-ee76ea412399. The log has routes and hours. We
  derived alternatives and families from its parts, and stretched hours in place of shifts. An order arrives
  on the Monday before its first report, and is due after a third of its real lead time.
- circuit_boards_tight.csv: four order books from S1ang0/NEAT_THFS (MIT). Due dates allow for two shifts of
  three, and orders arrive five days before them. A family may run on several lines at once.
- flexible.csv.gz: Brandimarte (1993) and Hurink et al. (1994), unchanged, with the bounds of
  XiangjieXiao/ReSched (MIT). Those bounds are old, so the gaps are no records.
"""

import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import fmean
from tempfile import TemporaryDirectory

import numpy as np
from _intervals import with_interval
from _order_tables import table_of, write_stream
from _resumable import QUICK, Result, Resumable, argument_parser, cost, main, run_command, target
from _schedule_checker import checked_metrics, read_rows
from scipy import stats

from camac_dra.cli.data import with_data
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.environment.scenarios.job_shop.order_book.dynamics import OrderBook
from camac_dra.models.heuristics import make_heuristic
from camac_dra.models.policy_loading import load_policy
from camac_dra.training.evaluation.allocation.schedules import gantt_chart, write_schedules
from camac_dra.training.evaluation.episodes import evaluate_held_out
from camac_dra.training.starting_weights import with_starting_weights

SHIPPED = "builtin:order_book"
RULES = ("edd", "atcs", "expert")
SIGMAS = (0.0, 0.5)
UNSEEN_SEED = 2_000_000  # the shops of the default evaluation_seed served to choose the settings
FACTORIES = ("machining", "circuit_boards")
LONG = ("--training.num_episodes", 15360)  # twice those of own_shop
FLEXIBLE_TARGETS = {"rdata": 8.0, "edata": 11.0, "vdata": 3.5, "brandimarte": None}
PARTS = ("random", "factories", "longer", "flexible", "history", "large")


def column(results: list[Result], metric: str) -> np.ndarray:
    """Return a metric as (seeds, shops)."""
    return np.array([[shop[metric] for shop in result["shops"].values()] for result in results])


def excess(ours: np.ndarray, theirs: np.ndarray) -> str:
    """Return the excess of one total tardiness over another, with a 95 % interval paired over the shops."""
    ratio = ours.sum() / theirs.sum()
    margin = stats.t.ppf(0.975, len(ours) - 1) * stats.sem(ours - ratio * theirs) / theirs.mean()
    return f"{100.0 * (ratio - 1.0):+.1f} ± {100.0 * margin:.1f} %"


def excess_by_seed(results: Mapping[str, list[Result]], rival: str) -> np.ndarray:
    """Return the excess (seeds,) of the agents' tardiness over a rival's, in per cent."""
    ours, theirs = (column(results[name], "tardiness").mean(axis=1) for name in ("trained", rival))
    return 100.0 * (ours / theirs - 1.0)


def describe(label: str, results: Mapping[str, list[Result]]) -> Iterator[str]:
    """Yield a line per policy, with the agents' excess over it."""
    ours = column(results["trained"], "tardiness").mean(axis=0)
    for name, each in results.items():
        tardiness, by_seed = column(each, "tardiness"), excess_by_seed(results, name)
        on_time, flow_time = column(each, "on_time").mean(), column(each, "flow_time").mean()
        yield (
            f"{label}, {name}: tardiness {tardiness.mean():.5g}, on time {on_time:.1%}, "
            f"flow time {flow_time:.4g}, {each[0]['CPU s']:.1f} CPU s; "
            f"the agents have {excess(ours, tardiness.mean(axis=0))}, "
            f"by seed {by_seed.round(1)} = {with_interval(by_seed.tolist(), 1)}"
        )


def untrained(run: Path | str) -> RequestPolicy:
    """Return a run's agents with random weights."""
    policy = with_starting_weights(load_policy(run))
    assert policy is not None
    return policy


@dataclass(frozen=True)
class Benchmark(Resumable):
    """The measurements. Each of the `PARTS` is a method that yields lines of results."""

    books: Path | None

    def config(self, name: str, data: Path | None = None, sigma: float = 0.0) -> Config:
        """Return a shipped configuration. ``own_shop`` trains on ``data``, and ``order_book`` tests on it."""
        settings = {"environment.dynamics.options.sigma": sigma} | (QUICK if self.quick else {})
        return with_data(
            build_config(name, settings), str(data) if data else None, settings, trains=name == "own_shop"
        )

    def pretrain(self, seed: int) -> tuple[Path, Result]:
        """Run ``--config order_book``."""
        return self.train("order_book", seed, "--config", "order_book")

    def play(self, label: str, config: Config, policy: RequestPolicy | str) -> Result:
        """Return the checked metrics of agents or a baseline on the test shops, and its time after tuning."""

        def measure() -> Result:
            player = make_heuristic(policy, config) if isinstance(policy, str) else policy
            started = time.process_time()
            schedules = evaluate_held_out(player, config).schedules
            seconds = time.process_time() - started
            options = OrderBook.options_of(config.environment.held_out())
            with TemporaryDirectory() as folder:
                orders, written = Path(folder, "orders.csv"), Path(folder, "schedule.csv")
                table_of([each.shop for each in schedules], options.orders).to_csv(orders, index=False)
                write_schedules(written, {label: schedules}, gantt_chart({label: schedules[0]}))
                shops = checked_metrics(orders, written, exact=not options.sigma)[label]
            return {"shops": shops, "CPU s": seconds}

        return self.stored(label, measure)

    def compare(self, label: str, config: Config, **runs: list[Path]) -> dict[str, list[Result]]:
        """Play the agents of ``runs``, which have one run per seed, the untrained ones and all rivals."""
        agents = {name: list[RequestPolicy](map(load_policy, each)) for name, each in runs.items()}
        agents["untrained"] = list(map(untrained, runs["trained"]))
        results = {
            name: [
                self.play(f"{label}_{name}_{seed}", config, each)
                for seed, each in zip(self.seeds, policies, strict=True)
            ]
            for name, policies in agents.items()
        }
        return results | {name: [self.play(f"{label}_{name}", config, name)] for name in (*RULES, "search")}

    def random(self) -> Iterator[str]:
        """Train from random weights, and test on new random shops."""
        runs, costs = zip(*map(self.pretrain, self.seeds), strict=True)
        yield from (f"{run.name}: {cost(each)}" for run, each in zip(runs, costs, strict=True))
        yield target("CPU minutes", max(each["CPU s"] for each in costs) / 60.0, 20)
        yield target("MB", max(each["MB"] for each in costs), 3000)
        for sigma in SIGMAS:
            config = self.config("order_book", sigma=sigma)
            unseen = config.with_value("training.evaluation_seed", UNSEEN_SEED)
            results = self.compare(f"random_{sigma}", unseen, trained=list(runs))
            yield from describe(f"sigma {sigma}", results)
            if not sigma:
                yield target("% against atcs", excess_by_seed(results, "atcs").mean(), -10)

    def factories(self) -> Iterator[str]:
        """Adapt each seed's own pretrained agents to each factory. The rivals are tuned for each sigma."""
        if self.books is None:
            yield "not run: needs --books"
            return
        starts = [self.pretrain(seed)[0] for seed in self.seeds]
        for name in FACTORIES:
            history = self.books / f"{name}_tight.csv"
            command = ("--config", "own_shop", "--data", history, "--training.initial_checkpoint")
            trained = [
                self.train(name, seed, *command, start)
                for seed, start in zip(self.seeds, starts, strict=True)
            ]
            yield from (f"{run.name}: {cost(each)}" for run, each in trained)
            yield target(f"{name}, CPU minutes", max(each["CPU s"] for _, each in trained) / 60.0, 6)
            for sigma in SIGMAS:
                config = self.config("own_shop", history, sigma)
                results = self.compare(
                    f"{name}_{sigma}", config, trained=[run for run, _ in trained], pretrained=starts
                )
                yield from describe(f"{name}, sigma {sigma}", results)
                if not sigma:
                    by_seed = max((excess_by_seed(results, rule) for rule in RULES), key=np.sum)
                    yield target(f"{name}, % against the best rule", by_seed.mean(), -5)
                    yield target(f"{name}, the worst seed", by_seed.max(), 0)

    def longer(self) -> Iterator[str]:
        """Adapt to the board plant for twice as long as in `factories`."""
        if self.books is None:
            yield "not run: needs --books"
            return
        history = self.books / "circuit_boards_tight.csv"
        command = ("--config", "own_shop", "--data", history, *LONG, "--training.initial_checkpoint")
        runs = [
            self.train("circuit_boards_long", seed, *command, self.pretrain(seed)[0]) for seed in self.seeds
        ]
        yield from (f"{run.name}: {cost(each)}" for run, each in runs)
        for sigma in SIGMAS:
            config = self.config("own_shop", history, sigma)
            label = f"circuit_boards_long_{sigma}"
            yield from describe(label, self.compare(label, config, trained=[run for run, _ in runs]))

    def flexible(self) -> Iterator[str]:
        """Measure the makespans' gap to the file's bounds, after one pass."""
        if self.books is None:
            yield "not run: needs --books"
            return
        file = self.books / "flexible.csv.gz"
        bounds = {row["instance"]: float(row["best_known"]) for row in read_rows(file)}
        policies: dict[str, RequestPolicy | str] = {"shipped": load_policy(SHIPPED)}
        policies |= {f"seed_{seed}": load_policy(self.pretrain(seed)[0]) for seed in self.seeds}
        policies |= {"untrained": untrained(SHIPPED), "mwkr": "mwkr", "search": "search"}
        for name, policy in policies.items():
            shops = self.play(f"flexible_{name}", self.config("order_book", file), policy)["shops"]
            for family, limit in FLEXIBLE_TARGETS.items():
                if ratios := [
                    each["makespan"] / bounds[shop] for shop, each in shops.items() if family in shop
                ]:
                    label, gap = f"{name} on {family}, %", 100.0 * (fmean(ratios) - 1.0)
                    yield target(label, gap, limit) if name == "shipped" and limit else f"{label}: {gap:.2f}"

    def history(self) -> Iterator[str]:
        """Compare the CPU time of two histories with the same load, without start-up and reading."""
        counts = (10, 20, 200) if self.quick else (10, 500, 5000)  # the first loads the compiled loops
        configs = [
            self.config("order_book", write_stream(self.output / f"stream_{count}.csv", count, 10, 0.85))
            for count in counts
        ]
        policies: dict[str, RequestPolicy | str] = {
            "agents": load_policy(SHIPPED),
            "expert": "expert",
            "search": "search",
        }
        for name, policy in policies.items():
            _, short, long = (
                self.play(f"stream_{count}_{name}", config, policy)["CPU s"]
                for count, config in zip(counts, configs, strict=True)
            )
            yield target(f"{name}, {long:.1f} s against {short:.1f} s", long / short, 15)

    def large(self) -> Iterator[str]:
        """Run ``evaluate`` with all policies on 1,000 orders that are all open, on 70 machines."""
        orders = write_stream(self.output / "large.csv", 50 if self.quick else 1000, 70, None)
        schedule = self.output / "large_schedule.csv"
        arguments = (
            "--checkpoint",
            SHIPPED,
            "--data",
            orders,
            "--schedule",
            schedule,
            "--training.report=false",
        )
        result = self.stored("large", partial(run_command, "evaluate", *arguments))
        tardiness = {
            name: shops["large"]["tardiness"] for name, shops in checked_metrics(orders, schedule).items()
        }
        yield f"{cost(result)}; tardiness {tardiness}"
        yield target("MB", result["MB"], 2000)


if __name__ == "__main__":
    parser = argument_parser(__doc__, "order_book")
    parser.add_argument("--books", type=Path, metavar="DIR", help="Read the public order books from here.")
    main(Benchmark, PARTS, parser)
