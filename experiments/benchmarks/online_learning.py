"""How much of the optimum's carbon saving agents reach that keep learning, beside frozen agents and rivals.

Run it with ``python experiments/benchmarks/online_learning.py [--quick] [--only PART] [--json FILE]``.
Each seed draws the initial weights, the training episodes and the held-out days of demand.

- summer: the main job on arrays, with 856 and 720 GPUs, and with the carbon of 2019.
- shifts: no drift, a quarter more load, and the recorded last week with 720 GPUs.
- faults: six remembered prices are NaN or 1,000 times too high; the learning rate is 100 times too high.
- actors: the summer on Ray, with one process per core, one per agent, and with a process killed twice.
- memory: of all processes over 100,000 decisions with learning, on a plant without episodes.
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
from camac_dra.environment.observations.slack import Column
from camac_dra.environment.scenarios.gpu_carbon import demand_by_day, hourly_carbon
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.policy_loading import load_policy
from camac_dra.training.evaluation.baselines import BaselineResults, run_baselines
from camac_dra.training.evaluation.comparison import select_heuristics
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
RIVALS = ("cheap_hours", "price_rank", "receding_horizon")
QUICK = {
    "training.num_episodes": 16,
    "environment.dynamics.options.evaluation.episode_length": 7 * DAY,
}
Figures = dict[str, dict[str, float]]  # by policy: per cent of the optimum's saving, less CO2, and on time


class CorruptedHistory(LearningPolicy):
    """Learning agents whose last six remembered prices are multiplied by a factor on the fourth day."""

    def __init__(self, policy: JointPolicy, factor: float) -> None:
        super().__init__(policy)
        self._factor = factor

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return bids, as `LearningPolicy` does."""
        if env.state.time == 3 * DAY + 20:  # after the evening, when prices are far from zero
            state = self.learner.get_state()
            state["history"][:, -6:, :, Column.TARIFF] *= self._factor
            self.learner.set_state(state)
        return super().requests(env)


class EndlessPlant(MeasuredPlant):
    """Random days of demand under the summer's carbon, over and over."""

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
class Trained:
    """One seed's agents, and their rivals on its held-out episode."""

    config: Config
    checkpoint: Path
    policy: JointPolicy
    rivals: BaselineResults

    @classmethod
    def of(cls, config: Config, folder: Path) -> Trained:
        """Train the agents, and play the rivals."""
        config = config.with_value("training.output_dir", str(folder))
        with Experiment.start(config) as experiment:
            experiment.train()
            checkpoint = experiment.best_checkpoint()
        return cls(
            config, checkpoint, load_policy(checkpoint), run_baselines(config, select_heuristics(config))
        )

    def compare(self, policies: Mapping[str, RequestPolicy]) -> Figures:
        """Return the figures of the rivals, the frozen agents and these policies."""
        results = {result.name: result for result in self.rivals.results if result.name in RIVALS}
        for name, policy in {FROZEN: self.policy, **policies}.items():
            results[name] = evaluate(policy, self.config.held_out(), 1, self.config.training.evaluation_seed)
        assert self.rivals.at_once is not None
        figures = {}
        for name, result in results.items():
            row = Savings.of([result], self.rivals.at_once, self.rivals.reference).subject
            shares = {"saving": row.share, "less": row.less, "on_time": row.ledger.on_time}
            figures[name] = {key: 100.0 * share for key, share in shares.items()}
        return figures

    def deployment(self, plant: Plant, per_actor: int | None, store: LearningStore) -> Deployment:
        """Return the agents as learning Ray actors."""
        options = Options(agents_per_actor=per_actor)
        coordination = self.config.coordination
        if per_actor == 1:  # on a few cores, an exchange among 30 processes takes most of the time
            coordination = coordination.with_value("protocol", "centralized")
        return Deployment(plant, self.policy, coordination, options, folder=store.folder, learning=store)

    def store(self, plant: Plant, folder: Path | None = None) -> LearningStore:
        """Return the record of a deployment's learning."""
        settings = make_online_settings(self.policy, plant.env)
        return LearningStore(self.policy, self.config, settings, self.checkpoint, folder)

    def on_ray(self, per_actor: int | None, kills: int = 0) -> RecordedGrants:
        """Play the held-out episode on Ray, killing a process at even intervals; return the grants."""
        plant = SimulatedPlant(self.config.environment.held_out(), self.config.training.evaluation_seed)
        steps = plant.env.episode_length
        fatal = np.linspace(0, steps, kills + 2)[1:-1].astype(int) + 5  # not just after an update
        grants: list[np.ndarray] = []
        with self.store(plant) as store, self.deployment(plant, per_actor, store) as deployment:

            def record(effect: Effect) -> None:
                grants.append(effect.grants)
                if len(grants) in fatal:
                    deployment.fleet.kill(0)  # it hosts the largest team

            deployment.on_effect = record
            summary = deployment.run(steps)
        check(f"{kills} deaths, never over capacity", (summary.deaths, summary.over_capacity) == (kills, 0))
        return RecordedGrants(grants)


def check(target: str, met: bool) -> None:
    """Print whether a target is met."""
    print(f"  {'met' if met else 'MISSED'}: {target}", flush=True)


def interval(values: list[float]) -> str:
    """Return the mean over seeds, with its 95 % bootstrap interval."""
    if len(values) == 1:
        return f"{values[0]:5.1f}"
    found = stratified_bootstrap_interval(values, np.random.default_rng(0), statistic=np.mean)
    return f"{found.estimate:5.1f} [{found.low:.1f}, {found.high:.1f}]"


class Benchmark:
    """Runs the parts, prints their tables, and keeps the figures of every seed."""

    def __init__(self, folder: Path, seeds: int, *, quick: bool) -> None:
        self.figures: dict[str, Any] = {}
        self._folder = folder
        self._seeds = range(seeds)
        self._quick = quick
        self._settings: dict[str, Any] = QUICK if quick else {}
        self._main_job = cache(lambda seed: Trained.of(summer(seed, self._settings), folder))

    def table(self, title: str, figures_of: Callable[[int], Figures]) -> Figures:
        """Print a table over all seeds, and return its means."""
        print(f"\n{title}", flush=True)
        seeds = self.figures[title] = [figures_of(seed) for seed in self._seeds]
        print(f"  {'':34}{'% of the saving':22}{'minus frozen':22}less CO2  on time")
        means = {}
        for name, keys in seeds[0].items():
            means[name] = {key: float(np.mean([seed[name][key] for seed in seeds])) for key in keys}
            saving = interval([seed[name]["saving"] for seed in seeds])
            lead = interval([seed[name]["saving"] - seed[FROZEN]["saving"] for seed in seeds])
            print(
                f"  {name:34}{saving:22}{lead:22}{means[name]['less']:6.1f} % {means[name]['on_time']:7.2f} %"
            )
        return means

    def learning_on(self, title: str, trained_of: Callable[[int], Trained]) -> Figures:
        """Print the table of learning agents on one problem, and return its means."""

        def figures_of(seed: int) -> Figures:
            trained = trained_of(seed)
            return trained.compare({LEARNING: LearningPolicy(trained.policy)})

        return self.table(title, figures_of)

    def summer(self) -> None:
        """Compare all policies over twelve weeks."""
        means = self.learning_on("summer of 2021, 856 GPUs", self._main_job)
        ours = means[LEARNING]
        check("at least 85 %, and 99.9 % on time", ours["saving"] >= 85.0 and ours["on_time"] >= 99.9)
        check("above every rival", all(ours["saving"] > means[name]["saving"] for name in RIVALS))
        variants = {
            "summer of 2021, 720 GPUs": {"environment.resource_limits.gpus": 720},
            "summer of 2019, 856 GPUs": {"environment.dynamics.options.year": 2019},
        }
        for title, changed in () if self._quick else variants.items():

            def trained_of(seed: int, changed: Mapping[str, Any] = changed) -> Trained:
                return Trained.of(summer(seed, {**changed}), self._folder)

            means = self.learning_on(title, trained_of)
            check("not below any rival", all(means[LEARNING]["saving"] >= means[n]["saving"] for n in RIVALS))

    def shifts(self) -> None:
        """Measure the cost of learning if there is little to learn, or the pool is short."""
        traces = self._folder / "traces"
        problems: dict[str, Callable[[int], Config]] = {
            "the last week, 720 GPUs": lambda seed: last_week(seed, traces, 720.0),
            "no drift": lambda seed: shuffled_days(seed, traces),
            "load +25 %": lambda seed: shuffled_days(seed, traces, load=1.25),
        }
        for title, problem in [*problems.items()][: 1 if self._quick else None]:

            def trained_of(seed: int, problem: Callable[[int], Config] = problem) -> Trained:
                return Trained.of(problem(seed), self._folder)

            means = self.learning_on(title, trained_of)
            check(
                "learning costs at most 1 point", means[LEARNING]["saving"] >= means[FROZEN]["saving"] - 1.0
            )

    def faults(self) -> None:
        """Spoil the learning, on the problem in which frozen agents are hardest to match."""

        def faulty(policy: JointPolicy) -> Iterator[tuple[str, RequestPolicy]]:
            assert policy.config is not None
            yield "NaN prices", CorruptedHistory(policy, np.nan)
            yield "prices x 1,000", CorruptedHistory(policy, 1000.0)
            yield "learning rate x 100", LearningPolicy(policy, 100.0 * policy.config.model.learning_rate)

        def figures_of(seed: int) -> Figures:
            if self._quick:
                trained = self._main_job(seed)
            else:
                trained = Trained.of(shuffled_days(seed, self._folder / "traces"), self._folder)
            return trained.compare(dict(faulty(trained.policy)))

        means = self.table("faults, without drift", figures_of)
        worst = min(row["saving"] for name, row in means.items() if name not in RIVALS)
        check("within 5 points of frozen agents", worst >= means[FROZEN]["saving"] - 5.0)

    def actors(self) -> None:
        """Compare Ray actors with arrays, and measure the cost of lost processes."""
        per_core = "Ray, a process per core"
        per_agent = "Ray, a process per agent"
        killed = "Ray, a process killed twice"

        def figures_of(seed: int) -> Figures:
            trained = self._main_job(seed)
            policies: dict[str, RequestPolicy] = {LEARNING: LearningPolicy(trained.policy)}
            policies[per_core] = trained.on_ray(None)
            if not self._quick:
                policies[per_agent] = trained.on_ray(1)
                policies[killed] = trained.on_ray(None, kills=2)
            return trained.compare(policies)

        saving = {name: row["saving"] for name, row in self.table("the summer on Ray", figures_of).items()}
        check("within 1 point of arrays", abs(saving[per_core] - saving[LEARNING]) <= 1.0)
        if not self._quick:
            check("within 1 point of each other", abs(saving[per_core] - saving[per_agent]) <= 1.0)
            check("kills cost at most 2 points", saving[killed] >= saving[per_core] - 2.0)

    def memory(self) -> None:
        """Follow the private memory of all processes."""
        print("\nmemory", flush=True)
        # Without the exchange of bids, whose memory deployment.py measures, a decision takes half as long.
        trained = Trained.of(
            summer(0, {**self._settings, "coordination.protocol": "centralized"}), self._folder
        )
        plant = EndlessPlant(trained.config.environment)
        part = 20 if self._quick else 10_000
        rows = self.figures["memory"] = []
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
        print(f"  In the second half it grew by {growth:.0f} bytes per decision")


def main() -> None:
    """Measure, print, and write JSON if asked."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="one seed, one week, and fewer cases")
    parser.add_argument("--seeds", type=positive(int), help="number of seeds (3, or 1 with --quick)")
    parser.add_argument("--only", choices=PARTS, help="run one part")
    parser.add_argument("--json", metavar="FILE", type=Path, help="also write every seed's figures to FILE")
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
        arguments.json.write_text(json.dumps(benchmark.figures, indent=2))


if __name__ == "__main__":
    main()
