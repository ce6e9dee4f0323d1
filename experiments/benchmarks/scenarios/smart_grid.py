"""Measure the energy that trained charging stations deliver, and the emissions they save, in a held-out year.

Run it with ``python experiments/benchmarks/scenarios/smart_grid.py``; ``--help`` lists the options. The seeds
train ``rllib_configs/smart_grid.yaml`` sequentially in this process, for at most five minutes each. Each
seed's best checkpoint, chosen on the training days, is run once on every evaluation day (May to August 2021),
and once more at the site as it was built (size ``full``). So are the scenario's heuristics, including:

- least laxity, which charges as early as possible. Energy is shown as a share of its energy, and savings are
  relative to its emissions per kWh;
- each station's individual plan, made from the forecasts and its announced departure. Agents observe this
  plan in addition to their other inputs;
- the rolling plan: a linear programme that is re-solved in every slot, using only the real emission forecasts
  and the announced departures;
- the clairvoyant plan: the optimal grants for the whole day, with perfect information.

Plans put energy first: an undelivered unit costs them ``PLAN_LOSS_COST`` regardless of its cost in training,
so that the rolling plan delivers as much as least laxity. The optimum is the clairvoyant plan's objective:
the value of the energy minus its emissions. Intervals are percentile bootstrap intervals over days and seeds.
All policies use the same resampled days, so day-to-day variation in emissions cancels out of differences.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

os.environ.setdefault("OMP_NUM_THREADS", "1")
os.environ.setdefault("RAY_ENABLE_AUTO_CONNECT", "0")
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import json
import tempfile
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

import matplotlib.pyplot as plt
import numpy as np
from _fields import parse_options
from _training_runs import train

from camac_dra.environment.scenarios.smart_grid.sessions import SessionsDynamics
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.heuristics import Heuristic, RequestPolicy, heuristics_of
from camac_dra.utils.cluster.ray_session import quiet_ray
from camac_dra.utils.command_line import run_command
from camac_dra.utils.config.config_loader import build_config
from camac_dra.utils.schema import EnvironmentConfig

CONFIG = Path(__file__).resolve().parents[3] / "rllib_configs" / "smart_grid.yaml"
BASELINE = "least_laxity"
MAIN_COMPETITOR = "rolling_plan"
BOUND = "clairvoyant_plan"
HEURISTICS = (
    "first_come",
    "equal_share",
    "earliest_deadline",
    BASELINE,
    "experienced_laxity",
    "own_plan",
    MAIN_COMPETITOR,
)
SIZES = (None, "full")
MIN_ENERGY = 0.995  # share of the energy that least laxity delivers
MIN_SAVING = 0.014  # of least laxity's emissions per kWh
MIN_BINDING_SHARE = 0.2  # share of active slots in which a limit binds under least laxity
RESAMPLES = 2_000
PLAN_LOSS_COST = 15.0
SLACK = 1e-9  # kW
QUICK_DAYS = 10
FILES = {
    "config": "Use this site configuration instead of smart_grid.yaml.",
    "picture": "Plot the day with the largest saving to FILE as a PNG.",
}


@dataclass(frozen=True)
class DailyResults:
    """One policy's results on each of D days."""

    kwh: np.ndarray  # (D,) energy delivered
    kg: np.ndarray  # (D,) emissions of that energy
    short: np.ndarray  # (K,) share of active slots in which each group's demand exceeds its limit
    energy_value: float  # value of one kWh, in kg of emissions
    power: np.ndarray  # (T, D) kW in each slot
    rate: np.ndarray  # (T, D) kg per kWh


@dataclass(frozen=True)
class Estimate:
    """A point estimate with its bootstrap 95 % interval."""

    value: float
    low: float
    high: float


@dataclass(frozen=True)
class Row:
    """One method's delivered energy and emission savings, relative to least laxity."""

    name: str
    runs: int
    kwh: float
    kg_per_kwh: float
    energy: Estimate  # share of the energy that least laxity delivers
    saving: Estimate  # share of least laxity's emissions per kWh
    of_optimum: Estimate  # share of the clairvoyant plan's objective: energy value minus emissions
    above_rival: Estimate  # kg per kWh above the rolling plan's


class Clairvoyant(Heuristic):
    """Follows the optimal plan, given perfect knowledge of the day's sessions, departures and prices."""

    name = BOUND
    description = "the optimal plan for the day, with perfect foresight"

    def begin(self, env: VectorEnvironment) -> None:
        """Plan the whole day for every environment."""
        rng = np.random.default_rng(0)  # nothing is drawn once the days are chosen
        draws = [env.dynamics.draw(rng, time) for time in range(env.episode_length)]
        plan = env.dynamics.plan(env.state.weights, draws)
        assert plan is not None
        self._grants = plan.grants  # (T, B, N, 1)

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return the planned requests (B, N, 1)."""
        return self._grants[env.state.time]


def make_daily_environments(problem: EnvironmentConfig, max_days: int | None) -> VectorEnvironment:
    """Return a vector environment with one environment per evaluation day, limited to ``max_days`` if set."""
    sessions = problem.dynamics.sessions
    assert sessions is not None
    dynamics = problem.dynamics.model_copy(
        update={"sessions": sessions.model_copy(update={"order": "sequential"})}
    )
    # Credit assignment only redistributes rewards and slows the step, and the holding cost only helps
    # learning. Observations depend on neither.
    costs = {"loss_cost": PLAN_LOSS_COST, "holding_cost": 0.0}
    changes = {"dynamics": dynamics, "credit": "individual", **costs}
    problem = problem.model_copy(update=changes)
    session_dynamics = VectorEnvironment(problem).dynamics
    assert isinstance(session_dynamics, SessionsDynamics)
    num_days = len(session_dynamics.table.midnights)
    return VectorEnvironment(
        problem, num_envs=num_days if max_days is None else min(max_days, num_days), autoreset=False
    )


def run_days(policy: RequestPolicy, env: VectorEnvironment) -> DailyResults:
    """Run a policy once on every day, and return the daily results."""
    env.reset(seed=0)
    policy.begin(env)
    dynamics = env.dynamics
    assert isinstance(dynamics, SessionsDynamics)
    config = dynamics.settings
    power, rate = np.zeros((2, env.episode_length, env.num_envs))
    active = 0  # slots
    short = np.zeros(env.num_groups)  # slots in which each group's limit binds
    while True:
        wanted = env.constraints.groups.load(env.state.offer.most)[..., 0]  # (D, K) kW
        time = env.state.time
        other_charges = config.price_base + dynamics.tariff(np.array([time]))[0]
        result = env.step_requests(policy.requests(env))
        active += int(np.count_nonzero(wanted.max(axis=1) > SLACK))
        short += np.count_nonzero(wanted > result.info["capacity"][..., 0] + SLACK, axis=0)
        power[time] = result.info["grants"].sum(axis=(1, 2))
        rate[time] = (result.info["price"][:, 0, 0] - other_charges) / config.price_scale
        if result.done.all():
            kwh, kg = (np.sum(flow, axis=0) * dynamics.slot_hours for flow in (power, power * rate))
            energy_value = (1.0 + env.config.loss_cost) / config.price_scale
            return DailyResults(kwh, kg, short / active, energy_value, power, rate)


def summarise(name: str, runs: Sequence[DailyResults], references: dict[str, DailyResults]) -> Row:
    """Bootstrap a method's table row from its runs. ``references`` holds the baselines' daily results."""
    rng = np.random.default_rng(0)
    totals = np.stack([np.stack([run.kwh, run.kg]) for run in runs])  # (M, 2, D)
    others = {
        key: np.stack([references[key].kwh, references[key].kg]) for key in (BASELINE, MAIN_COMPETITOR, BOUND)
    }  # (2, D)
    energy_value = references[BOUND].energy_value
    samples = np.empty((RESAMPLES + 1, 4))
    for sample in range(RESAMPLES + 1):
        chosen = np.arange(len(totals))
        days = np.arange(totals.shape[2])
        if sample:  # sample 0 is the observed data
            chosen = rng.integers(len(chosen), size=len(chosen))
            days = rng.integers(len(days), size=len(days))
        kwh, kg = totals[chosen][:, :, days].sum(axis=(0, 2)) / len(chosen)
        energy = {key: daily[0, days].sum() for key, daily in others.items()}
        rate = {key: daily[1, days].sum() / energy[key] for key, daily in others.items()}
        saved = rate[BASELINE] - kg / kwh
        samples[sample] = (
            kwh / energy[BASELINE],
            saved / rate[BASELINE],
            (energy_value * kwh - kg) / (energy[BOUND] * (energy_value - rate[BOUND])),
            kg / kwh - rate[MAIN_COMPETITOR],
        )
    low, high = np.quantile(samples[1:], (0.025, 0.975), axis=0)
    estimates = [Estimate(*map(float, figure)) for figure in zip(samples[0], low, high, strict=True)]
    kwh, kg = totals.sum(axis=(0, 2)) / len(totals)
    return Row(name, len(totals), float(kwh), float(kg / kwh), *estimates)


def targets(trained: Row, short: float) -> list[tuple[str, str, bool]]:
    """Return each target's description, its measured value, and whether it was met.

    ``short`` is the share of active slots in which the transformer limit binds under least laxity.
    """
    energy = trained.energy
    saving = trained.saving
    above = trained.above_rival
    return [
        (
            f"the transformer binds in at least {MIN_BINDING_SHARE:.0%} of active slots under least laxity",
            f"{short:.1%}",
            short >= MIN_BINDING_SHARE,
        ),
        (
            f"trained policies deliver at least {MIN_ENERGY:.1%} of least laxity's energy",
            f"{energy.value:.2%} [{energy.low:.2%}, {energy.high:.2%}]",
            energy.value >= MIN_ENERGY,
        ),
        (
            f"trained emissions per kWh are more than {MIN_SAVING:.1%} below least laxity's",
            f"{saving.value:.2%} [{saving.low:.2%}, {saving.high:.2%}]",
            saving.value > MIN_SAVING,
        ),
        (
            "trained emissions per kWh are no higher than the rolling plan's",
            f"{1000 * above.value:+.2f} g [{1000 * above.low:+.2f}, {1000 * above.high:+.2f}]",
            above.value <= 0.0,
        ),
    ]


def show(rows: Sequence[Row]) -> None:
    """Print the results table."""
    print(
        f"{'policy':<24}{'kWh':>9}{'of least laxity':>17}{'g/kWh':>8}{'saving':>9}{'':>18}"
        f"{'of optimum':>12}{'':>16}{'g/kWh above the rolling plan':>32}"
    )
    for row in rows:
        name = row.name if row.runs == 1 else f"{row.name} ({row.runs} seeds)"
        saving = row.saving
        share = row.of_optimum
        above = row.above_rival
        interval = f"[{100 * saving.low:.2f}, {100 * saving.high:.2f}]"
        shares = f"[{100 * share.low:.1f}, {100 * share.high:.1f}]"
        difference = f"{1000 * above.value:+.2f} [{1000 * above.low:+.2f}, {1000 * above.high:+.2f}]"
        print(
            f"{name:<24}{row.kwh:>9,.0f}{row.energy.value:>17.2%}{1000 * row.kg_per_kwh:>8.1f}"
            f"{saving.value:>9.2%}{interval:>18}{share.value:>12.1%}{shares:>16}{difference:>32}"
        )
    print()


def compare_with_baselines(
    policies: Sequence[RequestPolicy],
    problem: EnvironmentConfig,
    max_days: int | None,
    check_targets: bool,
    picture: str | None = None,
) -> dict[str, Any]:
    """Evaluate the policies and baselines on the held-out days, and print and return the results.

    ``max_days`` limits the number of days. ``check_targets`` also reports which targets are met. If
    ``picture`` is set, the day with the largest saving is plotted to that path.
    """
    env = make_daily_environments(problem.held_out(), max_days)
    methods: dict[str, type[Heuristic]] = {**heuristics_of(env.config), BOUND: Clairvoyant}
    references = {name: run_days(methods[name](), env) for name in (*HEURISTICS, BOUND)}
    trained = [run_days(policy, env) for policy in policies]
    rows = [summarise(JointPolicy.name, trained, references)]
    rows += [summarise(name, [days], references) for name, days in references.items()]
    if picture is not None:
        draw_day(references[BASELINE], trained[0], picture)
    short = dict(zip(env.constraints.group_names, references[BASELINE].short.tolist(), strict=True))
    binding = ", ".join(f"{name} {share:.0%}" for name, share in short.items())
    print(f"{env.num_envs} held-out days; 95 % intervals over days and seeds")
    print(f"active slots in which limits bind under least laxity: {binding}")
    show(rows)
    reached = targets(rows[0], short["pool"]) if check_targets else []
    for text, value, met in reached:
        print(f"{'met   ' if met else 'MISSED'}  {text}: {value}", flush=True)
    return {
        "days": env.num_envs,
        "short": short,
        "rows": [asdict(row) for row in rows],
        "targets": [{"target": text, "value": value, "met": met} for text, value, met in reached],
    }


def draw_day(least_laxity: DailyResults, trained: DailyResults, path: str) -> None:
    """Plot the site's power draw and the emission rate on the day with the largest emission saving."""
    both = least_laxity, trained
    energy = np.maximum([run.kwh for run in both], SLACK)  # (2, D)
    rates = np.array([run.kg for run in both]) / energy
    day = int(((rates[0] - rates[1]) * energy.min(axis=0)).argmax())
    hours = np.arange(len(trained.power)) * 24.0 / len(trained.power)
    figure, (above, below) = plt.subplots(
        2, 1, figsize=(9, 4), sharex=True, height_ratios=(1, 2), layout="constrained"
    )
    above.plot(hours, trained.rate[:, day], color="0.4", linewidth=0.8)
    above.set(ylabel="kg CO₂ per kWh", ylim=(0.0, None))
    for name, run in zip(("least laxity", "trained"), both, strict=True):
        below.step(hours, run.power[:, day], where="post", label=name, linewidth=1.2)
    below.set(xlabel="hour of the day", ylabel="kW", xlim=(6.0, 22.0))
    below.legend(loc="upper right")
    figure.savefig(path, dpi=90)


def main() -> int:
    """Train each seed, compare the policies with the baselines, and report the results."""
    options, settings = parse_options(__doc__, FILES)
    options.config = options.config or str(CONFIG)
    quiet_ray()
    overrides = {"training.time_limit": 60.0 * options.minutes, **settings}
    policies = []
    run_stats = []
    with tempfile.TemporaryDirectory() as folder:
        for seed in range(options.seeds):
            run_settings = {
                "training.seed": seed,
                "training.output_dir": folder,
                "training.name": f"seed{seed}",
            }
            config = build_config(options.config, {**overrides, **run_settings})
            policy, run = train(config)
            policies.append(policy)
            run_stats.append(run)
            print(f"seed {seed}: {run['status']} after {run['seconds']:.0f} s", flush=True)
    sizes = {}
    for size in SIZES:
        name = size or "small"
        print(f"\n{name}")
        problem = build_config(options.config, settings, size).environment
        max_days = QUICK_DAYS if options.quick else None
        small = size is None
        sizes[name] = compare_with_baselines(
            policies, problem, max_days, small, options.picture if small else None
        )
    if options.json is not None:
        options.json.write_text(json.dumps({"runs": run_stats, "sizes": sizes}, indent=2) + "\n")
    return 0


if __name__ == "__main__":
    raise SystemExit(run_command(main))
