"""Measure the talking shop: Taillard's gaps with controls, other shops, lost notes and processes, and size.

Run it in the project's folder with ``python experiments/benchmarks/talking_shop.py [--only PART ...]
[--seeds S ...] [--output DIR] [--quick] [--json FILE]`` on idle cores. Finished measurements are kept in the
output folder, so the same command resumes; delete it after a change. Every makespan comes from a schedule
file that `_schedule_checker` has passed.

The controls train as long as the agents. One has no messages, and one has the hand-made tallies with notes
from a random, frozen network. Each kind of other shop has 20 random instances. Messages are lost between five
actors of three orders each, which always hear each other; of two processes, one is killed after the first
decision.
"""

import json
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
from _odd_shops import ODD_SHOPS
from _resumable import Result, Resumable, argument_parser, cost, main, target
from _schedule_checker import checked_makespans
from _talking_figure import draw_losses
from job_shop import BEST_KNOWN, RULES, TAILLARD, gaps, interval

from camac_dra.cluster.ray_session import ray_session
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import EnvironmentConfig
from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.deployment.runtime.chaos import ChaosSpec
from camac_dra.deployment.runtime.deployment import Deployment, Options
from camac_dra.environment.dynamics_api import fit_to_data
from camac_dra.models.heuristics import make_heuristic
from camac_dra.models.policy_loading import load_policy
from camac_dra.training.evaluation.allocation.schedules import gantt_chart, write_schedules
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.evaluation.without_messages import WithoutMessages
from camac_dra.training.starting_weights import with_starting_weights
from camac_dra.utils.shop import Schedule

PARTS = ("taillard", "controls", "full", "odd", "losses", "killed", "large")
CONFIG = build_config("talking_shop")
CONTROLS = "experiments.benchmarks._talking_controls"
NO_COMPARISON = ("--training.evaluation_time_limit", "0")
SHORT_TEST = (*NO_COMPARISON, "--training.evaluation_episodes", "2")  # the benchmark plays all shops itself
COMMANDS = {
    "default": ("--deploy",),
    "full": ("--size", "full", *SHORT_TEST),
    "silent": ("--model.type", f"{CONTROLS}.Silent", *SHORT_TEST),
    "frozen": ("--model.type", f"{CONTROLS}.FrozenNotes", *SHORT_TEST),
}
TEN_SHOPS = [name for name in BEST_KNOWN if name <= "ta10"]
LOSSES = (0.0, 0.1, 0.3, 1.0)
NUM_ODD_SHOPS = 20  # of each kind


def problem_with(**options: Any) -> EnvironmentConfig:
    """Return the talking shop with other shops."""
    return CONFIG.environment.with_value("dynamics.options", {"observation": "own_route", **options})


@dataclass(frozen=True)
class Benchmark(Resumable):
    """The measurements. Each of the `PARTS` is a method that yields lines of results."""

    @property
    def shops(self) -> list[str]:
        """The shops that actors schedule."""
        return TEN_SHOPS[:1] if self.quick else TEN_SHOPS

    def run(self, name: str, seed: int) -> tuple[Path, Result]:
        """Return the folder and the cost of one of the `COMMANDS`."""
        words = COMMANDS[name]
        if self.quick and name != "default":
            words = words[:-2]  # a quick run sets the episodes too
        return self.train(name, seed, "--config", "talking_shop", *words)

    def policy(self, name: str, seed: int | None) -> Any:
        """Return a baseline, the agents of a command, or a control that derives from the default ones."""
        if seed is None:
            return make_heuristic(name, CONFIG)
        agents = load_policy(self.run(name if name in COMMANDS else "default", seed)[0], trust=True)
        if name == "untrained":
            return with_starting_weights(agents)
        return WithoutMessages.of(agents) if name == "no_messages" else agents

    def checked(self, label: str, schedules: Sequence[Schedule], orders: Path = TAILLARD) -> Result:
        """Return the makespans of schedules for ``orders``, once the checker has passed them."""
        file = self.output / "schedules" / f"{label}.csv"
        write_schedules(file, {label: schedules}, gantt_chart({label: schedules[0]}))
        return {"makespans": checked_makespans(orders, file)[label]}

    def played(self, name: str) -> np.ndarray:
        """Return the gaps (seeds, shops) of a `policy` on Taillard's shops."""

        def play(seed: int | None) -> Result:
            result = evaluate(self.policy(name, seed), CONFIG.held_out(), 2 if self.quick else 80, 0)
            return self.checked(f"{name}_{seed}", result.schedules)

        seeds = [None] if name in (*RULES, "tabu") else self.seeds
        return gaps([self.stored(f"gaps_{name}_{seed}", partial(play, seed)) for seed in seeds])

    def _row(self, name: str) -> str:
        found = self.played(name)
        sizes = " ".join(f"{found[:, i : i + 10].mean():4.1f}" for i in range(0, found.shape[1], 10))
        seeds = found.mean(axis=1)
        return f"{name:12} {sizes} | {interval(seeds) if len(seeds) > 1 else ''} {seeds.round(2)}"

    def _best_rule(self, num_shops: int) -> tuple[str, float]:
        by_rule = {rule: float(self.played(rule)[:, :num_shops].mean()) for rule in RULES}
        return min(by_rule.items(), key=lambda item: item[1])

    def taillard(self) -> Iterator[str]:
        """Run ``make train``, and compare with the baselines, by size of shop."""
        costs = [self.run("default", seed)[1] for seed in self.seeds]
        yield from (f"seed {seed}: {cost(each)}" for seed, each in zip(self.seeds, costs, strict=True))
        yield from map(self._row, ("untrained", *RULES, "no_messages", "default", "tabu"))
        yield target("the mean gap", self.played("default").mean(), 6.0)
        yield target("the worst seed's gap", self.played("default").mean(axis=1).max(), 6.4)
        yield target("seconds", max(each["s"] for each in costs), 300)
        yield target("MB", max(each["MB"] for each in costs), 3000)

    def controls(self) -> Iterator[str]:
        """Train equally long without notes, and with notes that are not learned."""
        yield from map(self._row, ("silent", "frozen"))
        learned, frozen = (self.played(name).mean(axis=1) for name in ("default", "frozen"))
        yield target(
            "the worst seed's gap minus the best with frozen notes", learned.max() - frozen.min(), 0.0
        )

    def full(self) -> Iterator[str]:
        """Train and test ``--size full``."""
        yield from (f"seed {seed}: {cost(self.run('full', seed)[1])}" for seed in self.seeds)
        yield self._row("full")
        yield target("the mean gap", self.played("full").mean(), 5.0)
        yield target("CPU s", max(self.run("full", seed)[1]["CPU s"] for seed in self.seeds), 1800)

    def _makespans_in(self, orders: Path, name: str, seed: int | None) -> np.ndarray:
        """Return the makespans of a `policy` in the shops of a table."""
        label = f"{orders.stem}_{name}_{seed}"

        def play() -> Result:
            result = evaluate(self.policy(name, seed), problem_with(orders=str(orders)), NUM_ODD_SHOPS, 0)
            return self.checked(label, result.schedules, orders)

        return np.array(list(self.stored(label, play)["makespans"].values()))

    def odd(self) -> Iterator[str]:
        """Compare with the best rule for each kind of shop, in kinds that do not occur in training."""
        for kind, shops in ODD_SHOPS.items():
            orders = shops.write(self.output / f"{kind}.csv", 2 if self.quick else NUM_ODD_SHOPS)
            by_rule = {rule: self._makespans_in(orders, rule, None) for rule in RULES}
            rule = min(by_rule, key=lambda name: by_rule[name].mean())
            agents = np.array([self._makespans_in(orders, "default", seed) for seed in self.seeds])
            by_seed = 100.0 * (agents / by_rule[rule] - 1.0).mean(axis=1)
            yield f"{kind}: {interval(by_seed)} % against {rule} {by_seed.round(2)}"
            yield target("the worst seed's change", by_seed.max(), 0.0)

    def _deployment(self, seed: int, problem: EnvironmentConfig, options: Options) -> Deployment:
        plant = SimulatedPlant(fit_to_data(problem), 0)
        return Deployment(plant, self.policy("default", seed), CONFIG.coordination, options)

    def _schedule_by_actors(
        self, label: str, seed: int, options: Options, victim: int | None = None
    ) -> Result:
        """Schedule the shops in turn. The process ``victim`` is killed after each one's first decision."""
        problem = problem_with(orders=str(TAILLARD), instances=self.shops)
        schedules: list[Schedule] = []
        with ray_session(1), self._deployment(seed, problem, options) as deployment:
            for _ in self.shops:
                deployment.fleet.await_replacements(120.0, lambda: False)
                deployment.step()
                if victim is not None:
                    deployment.fleet.kill(victim)
                while not deployment.step().episodes:
                    continue
                schedules += deployment.plant.env.schedules
            summary = deployment.summary()
        lost = summary.missed_messages / summary.learned_messages
        return self.checked(label, schedules) | {"lost": lost, "fallbacks": summary.fallbacks}

    def _by_actors(self, name: str, options: Options, victim: int | None = None) -> list[Result]:
        labels = {seed: f"{name}_{seed}" for seed in self.seeds}
        return [
            self.stored(label, partial(self._schedule_by_actors, label, seed, options, victim))
            for seed, label in labels.items()
        ]

    def losses(self) -> Iterator[str]:
        """Drop messages between Ray actors of three orders each, and draw the figure of the manual."""
        by_share = {}
        for share in LOSSES[:2] if self.quick else LOSSES:
            results = self._by_actors(f"drop_{share}", Options(3, chaos=ChaosSpec(drop=share)))
            by_share[share] = gaps(results)
            by_seed = by_share[share].mean(axis=1)
            lost = np.mean([result["lost"] for result in results])
            yield f"drop={share}: {lost:.3f} lost, gap {interval(by_seed)} {by_seed.round(2)}"
        count = len(self.shops)
        curve = {share: each.mean(axis=1) for share, each in by_share.items()}
        is_same = np.array_equal(by_share[0.0], self.played("default")[:, :count])
        yield "without losses, the makespans are those of evaluate" if is_same else "MISSED: other makespans"
        yield target("points lost with a tenth of the messages", (curve[0.1] - curve[0.0]).mean(), 1.0)
        lines = {"best rule": self._best_rule(count)[1], "silent": self.played("silent")[:, :count].mean()}
        if 1.0 in curve:
            yield target("the worst seed's gap with all lost", curve[1.0].max(), lines["best rule"])
        draw_losses(self.output / "talking_shop.png", curve, lines["best rule"], lines["silent"])
        yield f"on the same shops: {json.dumps(lines)}"

    def killed(self) -> Iterator[str]:
        """Kill either of two processes, and compare with the best rule on the same shops."""
        rule, limit = self._best_rule(len(self.shops))
        means = []
        for victim in (0, 1):
            results = self._by_actors(f"killed_{victim}", Options(8), victim)
            by_seed = gaps(results).mean(axis=1)
            yield f"process {victim}: {interval(by_seed)} {by_seed.round(2)}, {results[0]['fallbacks']}"
            means.append(by_seed.mean())
        yield target(f"the mean gap against {rule}'s", float(np.mean(means)), limit)

    def large(self) -> Iterator[str]:
        """Compare the first decisions for 100 and 1,000 orders on 20 machines, in four processes."""

        def measure(count: int) -> Result:
            problem = problem_with(shapes=[[count, 20]])
            with ray_session(1), self._deployment(self.seeds[0], problem, Options(count // 4)) as deployment:
                summary = deployment.run(5 if self.quick else 500)
            step = summary.seconds / summary.decisions
            return {"ms": 1e3 * step, "bytes": summary.learned_bytes, "missed": summary.missed_messages}

        small, large = (self.stored(f"orders_{count}", partial(measure, count)) for count in (100, 1000))
        yield f"per decision, with the simulator: 100 orders {small}; 1,000 orders {large}"
        yield target("the ratio of the times", large["ms"] / small["ms"], 12.0)
        yield target("the ratio of the bytes", large["bytes"] / small["bytes"], 1.0)


if __name__ == "__main__":
    sys.path.append(str(Path(__file__).parents[2]))  # for the networks of the controls
    main(Benchmark, PARTS, argument_parser(__doc__, "talking_shop"))
