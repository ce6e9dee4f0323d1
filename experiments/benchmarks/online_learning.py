"""Compare the carbon savings of agents that learn online with frozen agents, baselines and the optimum.

Run it with ``python experiments/benchmarks/online_learning.py [--quick] [--only PART] [--json FILE]``.
Each seed determines the initial weights, the training episodes and the held-out days of demand.

- summer: simulates the main job in one process with 856 and 720 GPUs, and with the carbon data of 2019.
- shifts: evaluates without drift, with 25 % more load, and on the last recorded week with 720 GPUs.
- faults: sets six stored prices to NaN or 1,000 times their value, or raises the learning rate 100-fold.
- actors: runs the summer on Ray with one process per core, one per agent, and a process killed twice.
- memory: tracks the memory of all processes over 100,000 decisions with learning, on an endless plant.
"""

from __future__ import annotations

import argparse
import json
import tempfile
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np
import ray
import torch
from _carbon_problems import DAY, last_week, shuffled_days, summer
from _memory import MIB, private_mib
from _training_runs import positive

from camac_dra.coordination.plant import Effect, MeasuredPlant, Measurement, Plant, SimulatedPlant
from camac_dra.deployment.learning.store import LearningStore
from camac_dra.deployment.runtime.deployment import Deployment, Options
from camac_dra.deployment.trial import RecordedGrants
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.environment.observations.slack import SlackFeature
from camac_dra.environment.scenarios.gpu_carbon import demand_by_day, hourly_carbon
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.policy_loading import load_policy
from camac_dra.training.evaluation.baselines import BaselineResults, run_baselines, select_heuristics
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.evaluation.savings import Savings
from camac_dra.training.experiment import Experiment
from camac_dra.training.online_learning import LearningPolicy, make_online_settings
from camac_dra.utils.cluster.ray_settings import start_ray
from camac_dra.utils.reporting.statistics import stratified_bootstrap_interval
from camac_dra.utils.schema import Config, EnvironmentConfig

PARTS = ("summer", "shifts", "faults", "actors", "memory")
FROZEN = "frozen"
LEARNING = "learning"
BASELINES = ("cheap_hours", "price_rank", "receding_horizon")
QUICK = {
    "training.num_episodes": 16,
    "environment.dynamics.options.evaluation.episode_length": 7 * DAY,
}
Metrics = dict[str, dict[str, float]]  # by policy, in %: share of the optimal saving, CO2 cut, work on time


class CorruptedHistory(LearningPolicy):
    """Learning agents whose last six stored prices are multiplied by a factor on the fourth day."""

    def __init__(self, policy: JointPolicy, factor: float) -> None:
        super().__init__(policy)
        self._factor = factor

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return bids, as `LearningPolicy` does."""
        if env.state.time == 3 * DAY + 20:  # after the evening, when prices are far from zero
            state = self.learner.get_state()
            state["history"][:, -6:, :, SlackFeature.TARIFF] *= self._factor
            self.learner.set_state(state)
        return super().requests(env)


class EndlessPlant(MeasuredPlant):
    """A plant without episodes, which repeats the summer's carbon data with random days of demand."""

    def __init__(self, config: EnvironmentConfig) -> None:
        self._rng = np.random.default_rng(0)
        self._hour = 0
        self._pending = np.zeros((config.num_agents, 1))
        super().__init__(config, 0.0)

    def measure(self) -> Measurement:
        """Add an hour's arrivals, and return the pending work and the carbon."""
        days = demand_by_day()[1]
        self._pending += days[self._rng.integers(len(days)), self._hour % DAY, :, None]
        carbon = hourly_carbon(2021).take([self._hour], mode="wrap")
        self._hour += 1
        return Measurement(self._pending, price=carbon)

    def actuate(self, grants: np.ndarray) -> None:
        """Run the granted work."""
        self._pending = np.maximum(self._pending - grants, 0.0)


@dataclass(frozen=True)
class TrainedSeed:
    """One seed's trained agents, and the baseline results on its held-out episode."""

    config: Config
    checkpoint: Path
    policy: JointPolicy
    baseline_results: BaselineResults

    @classmethod
    def of(cls, config: Config, folder: Path) -> TrainedSeed:
        """Train the agents and run the baselines."""
        config = config.with_value("training.output_dir", str(folder))
        with Experiment.start(config) as experiment:
            experiment.train()
            checkpoint = experiment.best_checkpoint()
        return cls(
            config, checkpoint, load_policy(checkpoint), run_baselines(config, select_heuristics(config))
        )

    def compare(self, policies: Mapping[str, RequestPolicy]) -> Metrics:
        """Return the metrics of the baselines, the frozen agents and ``policies``."""
        results = {
            result.name: result for result in self.baseline_results.results if result.name in BASELINES
        }
        for name, policy in {FROZEN: self.policy, **policies}.items():
            results[name] = evaluate(policy, self.config.held_out(), 1, self.config.training.evaluation_seed)
        assert self.baseline_results.at_once is not None
        metrics = {}
        for name, result in results.items():
            row = Savings.of([result], self.baseline_results.at_once, self.baseline_results.reference).subject
            shares = {"saving": row.share, "less": row.less, "on_time": row.ledger.on_time}
            metrics[name] = {key: 100.0 * share for key, share in shares.items()}
        return metrics

    def deployment(self, plant: Plant, per_actor: int | None, store: LearningStore) -> Deployment:
        """Return a deployment of the agents as Ray actors that learn online."""
        options = Options(agents_per_actor=per_actor)
        coordination = self.config.coordination
        if per_actor == 1:  # on a few cores, an exchange among 30 processes takes most of the time
            coordination = coordination.with_value("protocol", "centralized")
        return Deployment(plant, self.policy, coordination, options, folder=store.folder, learning=store)

    def store(self, plant: Plant, folder: Path | None = None) -> LearningStore:
        """Return the store for a deployment's learning state."""
        settings = make_online_settings(self.policy, plant.env)
        return LearningStore(self.policy, self.config, settings, self.checkpoint, folder)

    def run_on_ray(self, per_actor: int | None, kills: int = 0) -> RecordedGrants:
        """Run the held-out episode on Ray with ``kills`` evenly spaced process kills; return the grants."""
        plant = SimulatedPlant(self.config.environment.held_out(), self.config.training.evaluation_seed)
        steps = plant.env.episode_length
        kill_steps = np.linspace(0, steps, kills + 2)[1:-1].astype(int) + 5  # not just after an update
        grants: list[np.ndarray] = []
        with self.store(plant) as store, self.deployment(plant, per_actor, store) as deployment:

            def record(effect: Effect) -> None:
                grants.append(effect.grants)
                if len(grants) in kill_steps:
                    deployment.fleet.kill(0)  # it hosts the largest team

            deployment.on_effect = record
            summary = deployment.run(steps)
        report_target(
            f"{kills} process deaths and no decision over capacity",
            (summary.deaths, summary.over_capacity) == (kills, 0),
        )
        return RecordedGrants(grants)


def report_target(target: str, met: bool) -> None:
    """Print whether a target is met."""
    print(f"  {'met' if met else 'MISSED'}: {target}", flush=True)


def format_interval(values: list[float]) -> str:
    """Return the mean over seeds, with its 95 % bootstrap interval."""
    if len(values) == 1:
        return f"{values[0]:5.1f}"
    bounds = stratified_bootstrap_interval(values, np.random.default_rng(0), statistic=np.mean)
    return f"{bounds.estimate:5.1f} [{bounds.low:.1f}, {bounds.high:.1f}]"


class Benchmark:
    """Runs the benchmark's parts, prints their tables, and keeps each seed's metrics."""

    def __init__(self, folder: Path, seeds: int, *, quick: bool) -> None:
        self.metrics: dict[str, Any] = {}
        self._folder = folder
        self._seeds = range(seeds)
        self._quick = quick
        self._settings: dict[str, Any] = QUICK if quick else {}
        self._main_job = cache(lambda seed: TrainedSeed.of(summer(seed, self._settings), folder))

    def table(self, title: str, compute_metrics: Callable[[int], Metrics]) -> Metrics:
        """Print a table over all seeds, and return its means."""
        print(f"\n{title}", flush=True)
        seeds = self.metrics[title] = [compute_metrics(seed) for seed in self._seeds]
        print(f"  {'':34}{'% of the saving':22}{'minus frozen':22}less CO2  on time")
        means = {}
        for name, keys in seeds[0].items():
            means[name] = {key: float(np.mean([seed[name][key] for seed in seeds])) for key in keys}
            saving = format_interval([seed[name]["saving"] for seed in seeds])
            lead = format_interval([seed[name]["saving"] - seed[FROZEN]["saving"] for seed in seeds])
            print(
                f"  {name:34}{saving:22}{lead:22}{means[name]['less']:6.1f} % {means[name]['on_time']:7.2f} %"
            )
        return means

    def evaluate_learning(self, title: str, train_seed: Callable[[int], TrainedSeed]) -> Metrics:
        """Print the table of learning agents on one problem, and return its means."""

        def compute_metrics(seed: int) -> Metrics:
            trained = train_seed(seed)
            return trained.compare({LEARNING: LearningPolicy(trained.policy)})

        return self.table(title, compute_metrics)

    def summer(self) -> None:
        """Compare all policies over twelve weeks."""
        means = self.evaluate_learning("summer of 2021, 856 GPUs", self._main_job)
        learning_means = means[LEARNING]
        report_target(
            "at least 85 % of the optimal saving, with 99.9 % of the work on time",
            learning_means["saving"] >= 85.0 and learning_means["on_time"] >= 99.9,
        )
        report_target(
            "learning beats every baseline",
            all(learning_means["saving"] > means[name]["saving"] for name in BASELINES),
        )
        variants = {
            "summer of 2021, 720 GPUs": {"environment.resource_limits.gpus": 720},
            "summer of 2019, 856 GPUs": {"environment.dynamics.options.year": 2019},
        }
        for title, changed in () if self._quick else variants.items():

            def train_seed(seed: int, changed: Mapping[str, Any] = changed) -> TrainedSeed:
                return TrainedSeed.of(summer(seed, {**changed}), self._folder)

            means = self.evaluate_learning(title, train_seed)
            report_target(
                "no baseline beats learning",
                all(means[LEARNING]["saving"] >= means[n]["saving"] for n in BASELINES),
            )

    def shifts(self) -> None:
        """Measure the cost of online learning when there is little to learn, or capacity is scarce."""
        traces = self._folder / "traces"
        problems: dict[str, Callable[[int], Config]] = {
            "the last week, 720 GPUs": lambda seed: last_week(seed, traces, 720.0),
            "no drift": lambda seed: shuffled_days(seed, traces),
            "load +25 %": lambda seed: shuffled_days(seed, traces, load=1.25),
        }
        for title, problem in [*problems.items()][: 1 if self._quick else None]:

            def train_seed(seed: int, problem: Callable[[int], Config] = problem) -> TrainedSeed:
                return TrainedSeed.of(problem(seed), self._folder)

            means = self.evaluate_learning(title, train_seed)
            report_target(
                "learning costs at most 1 point", means[LEARNING]["saving"] >= means[FROZEN]["saving"] - 1.0
            )

    def faults(self) -> None:
        """Inject faults into online learning, on the problem where frozen agents are hardest to match."""

        def faulty(policy: JointPolicy) -> Iterator[tuple[str, RequestPolicy]]:
            assert policy.config is not None
            yield "NaN prices", CorruptedHistory(policy, np.nan)
            yield "prices x 1,000", CorruptedHistory(policy, 1000.0)
            yield "learning rate x 100", LearningPolicy(policy, 100.0 * policy.config.model.learning_rate)

        def compute_metrics(seed: int) -> Metrics:
            if self._quick:
                trained = self._main_job(seed)
            else:
                trained = TrainedSeed.of(shuffled_days(seed, self._folder / "traces"), self._folder)
            return trained.compare(dict(faulty(trained.policy)))

        means = self.table("faults, without drift", compute_metrics)
        worst = min(row["saving"] for name, row in means.items() if name not in BASELINES)
        report_target("within 5 points of frozen agents", worst >= means[FROZEN]["saving"] - 5.0)

    def actors(self) -> None:
        """Compare Ray actors with the in-process simulation, and measure the cost of killed processes."""
        per_core = "Ray, a process per core"
        per_agent = "Ray, a process per agent"
        killed = "Ray, a process killed twice"

        def compute_metrics(seed: int) -> Metrics:
            trained = self._main_job(seed)
            policies: dict[str, RequestPolicy] = {LEARNING: LearningPolicy(trained.policy)}
            policies[per_core] = trained.run_on_ray(None)
            if not self._quick:
                policies[per_agent] = trained.run_on_ray(1)
                policies[killed] = trained.run_on_ray(None, kills=2)
            return trained.compare(policies)

        saving = {
            name: row["saving"] for name, row in self.table("the summer on Ray", compute_metrics).items()
        }
        report_target(
            "Ray actors are within 1 point of the in-process simulation",
            abs(saving[per_core] - saving[LEARNING]) <= 1.0,
        )
        if not self._quick:
            report_target(
                "one process per core is within 1 point of one per agent",
                abs(saving[per_core] - saving[per_agent]) <= 1.0,
            )
            report_target("kills cost at most 2 points", saving[killed] >= saving[per_core] - 2.0)

    def memory(self) -> None:
        """Track the private memory of all processes during online learning."""
        print("\nmemory", flush=True)
        # Without the exchange of bids, whose memory deployment.py measures, a decision takes half as long.
        trained = TrainedSeed.of(
            summer(0, {**self._settings, "coordination.protocol": "centralized"}), self._folder
        )
        plant = EndlessPlant(trained.config.environment)
        part = 20 if self._quick else 10_000
        rows = self.metrics["memory"] = []
        with (
            trained.store(plant, self._folder / "learned") as store,
            trained.deployment(plant, None, store) as deployment,
        ):
            for _ in range(10):
                decisions = deployment.run(part).decisions
                rows.append({"decisions": decisions, "mib": private_mib(), "updates": store.updates})
                print(
                    f"  {decisions:7,} decisions, {store.updates:7,} updates: {rows[-1]['mib']:5.0f} MiB",
                    flush=True,
                )
        growth = (rows[-1]["mib"] - rows[4]["mib"]) * MIB / (5 * part)
        print(f"  Memory grew by {growth:.0f} bytes per decision in the second half of the run")


def main() -> None:
    """Run the selected parts, print the results, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="Run one seed for one week, with fewer cases.")
    parser.add_argument(
        "--seeds", type=positive(int), help="Run this number of seeds (default: 3, or 1 with --quick)."
    )
    parser.add_argument("--only", choices=PARTS, help="Run only this part.")
    parser.add_argument(
        "--json", metavar="FILE", type=Path, help="Also write each seed's results to FILE as JSON."
    )
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    with tempfile.TemporaryDirectory() as folder:
        benchmark = Benchmark(
            Path(folder), arguments.seeds or (1 if arguments.quick else 3), quick=arguments.quick
        )
        try:
            for part in [arguments.only] if arguments.only else PARTS:
                if part in ("actors", "memory") and not ray.is_initialized():
                    start_ray(num_cpus=2)
                getattr(benchmark, part)()
        finally:
            ray.shutdown()
    if arguments.json is not None:
        arguments.json.write_text(json.dumps(benchmark.metrics, indent=2))


if __name__ == "__main__":
    main()
