"""What training is worth at charging stations: energy delivered and emissions saved on days of another year.

Run it with ``python experiments/benchmarks/scenarios/smart_grid.py``; ``--help`` lists the options.
Each seed trains ``rllib_configs/smart_grid.yaml`` for at most five minutes,
one after the other in this process. The best checkpoint of each, chosen on the days of the training, then
plays every day on which evaluation plays (all of May to August 2021) once, and once more at the site as it
was built (size ``full``). So do the heuristics of the field, among them

- least laxity, which charges as soon as it can: energy is shown as a share of what it delivers, and savings
  are of its emissions per kWh;
- each station's own plan: what it would do by itself with the forecasts and its announced departure, which is
  what agents observe besides all else;
- the rolling plan: a linear programme solved anew in every slot with the real forecasts of the emissions and
  the announced departures, nothing else;
- the clairvoyant plan: the best grants of the whole day, everything known.

Plans put energy first: a unit lost costs them ``PLAN_LOSS_COST`` whatever it costs in training, so that the
rolling plan delivers what least laxity does. The optimum is what the clairvoyant plan gains by that measure:
what the energy is worth, less its emissions. Intervals are percentile bootstrap intervals over days and
seeds; days are drawn for all policies alike, so that what makes a day clean or dirty cancels out of the
difference between two of them.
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
from _fields import options_of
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
RIVAL = "rolling_plan"
BOUND = "clairvoyant_plan"
HEURISTICS = (
    "first_come",
    "equal_share",
    "earliest_deadline",
    BASELINE,
    "experienced_laxity",
    "own_plan",
    RIVAL,
)
SIZES = (None, "full")
LEAST_ENERGY = 0.995  # of what least laxity delivers
LEAST_SAVING = 0.014  # of least laxity's emissions per kWh
LEAST_SHORT = 0.2  # of the active slots, those in which a limit must bind under least laxity
RESAMPLES = 2_000
PLAN_LOSS_COST = 15.0
SLACK = 1e-9  # kW
QUICK_DAYS = 10
FILES = {
    "config": "another site's configuration",
    "picture": "draw the day on which training saves the most, PNG",
}


@dataclass(frozen=True)
class Days:
    """What one policy did on each of D days."""

    kwh: np.ndarray  # (D,) energy delivered
    kg: np.ndarray  # (D,) emissions of that energy
    short: np.ndarray  # (K,) share of the slots with anybody to charge in which each group could take more
    worth: float  # kg of emissions that a kWh is worth
    power: np.ndarray  # (T, D) kW in each slot
    rate: np.ndarray  # (T, D) kg per kWh


@dataclass(frozen=True)
class Estimate:
    """A figure and its bootstrap 95 % interval."""

    value: float
    low: float
    high: float


@dataclass(frozen=True)
class Row:
    """One method: energy over least laxity's, and savings of emissions per kWh."""

    name: str
    runs: int
    kwh: float
    kg_per_kwh: float
    energy: Estimate  # share of what least laxity delivers
    saving: Estimate  # share of least laxity's emissions per kWh
    of_optimum: Estimate  # share of what the clairvoyant plan gains: energy's worth less its emissions
    above_rival: Estimate  # kg per kWh above the rolling plan's


class Clairvoyant(Heuristic):
    """Knows all sessions, departures and prices of the day, and follows the best plan."""

    name = BOUND
    description = "the best plan for the day, everything known in advance"

    def begin(self, env: VectorEnvironment) -> None:
        """Plan the whole day of every copy."""
        rng = np.random.default_rng(0)  # nothing is drawn once the days are chosen
        draws = [env.dynamics.draw(rng, time) for time in range(env.episode_length)]
        plan = env.dynamics.plan(env.state.weights, draws)
        assert plan is not None
        self._grants = plan.grants  # (T, B, N, 1)

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return the planned requests (B, N, 1)."""
        return self._grants[env.state.time]


def every_day(problem: EnvironmentConfig, most: int | None) -> VectorEnvironment:
    """Return an environment with a copy for each day (the first ``most``) on which evaluation plays."""
    sessions = problem.dynamics.sessions
    assert sessions is not None
    dynamics = problem.dynamics.model_copy(
        update={"sessions": sessions.model_copy(update={"order": "sequential"})}
    )
    # Credit only redistributes rewards, at the cost of a larger step; what agents see depends on neither.
    # That waiting costs something is for learning alone.
    costs = {"loss_cost": PLAN_LOSS_COST, "holding_cost": 0.0}
    changes = {"dynamics": dynamics, "credit": "individual", **costs}
    problem = problem.model_copy(update=changes)
    known = VectorEnvironment(problem).dynamics
    assert isinstance(known, SessionsDynamics)
    number = len(known.table.midnights)
    return VectorEnvironment(problem, num_envs=number if most is None else min(most, number), autoreset=False)


def play(policy: RequestPolicy, env: VectorEnvironment) -> Days:
    """Play all days once."""
    env.reset(seed=0)
    policy.begin(env)
    dynamics = env.dynamics
    assert isinstance(dynamics, SessionsDynamics)
    config = dynamics.settings
    power, rate = np.zeros((2, env.episode_length, env.num_envs))
    active, short = 0, np.zeros(env.num_groups)  # slots
    while True:
        wanted = env.constraints.groups.load(env.state.offer.most)[..., 0]  # (D, K) kW
        time = env.state.time
        besides = config.price_base + dynamics.tariff(np.array([time]))[0]
        result = env.step_requests(policy.requests(env))
        active += int(np.count_nonzero(wanted.max(axis=1) > SLACK))
        short += np.count_nonzero(wanted > result.info["capacity"][..., 0] + SLACK, axis=0)
        power[time] = result.info["grants"].sum(axis=(1, 2))
        rate[time] = (result.info["price"][:, 0, 0] - besides) / config.price_scale
        if result.done.all():
            kwh, kg = (np.sum(flow, axis=0) * dynamics.slot_hours for flow in (power, power * rate))
            worth = (1.0 + env.config.loss_cost) / config.price_scale
            return Days(kwh, kg, short / active, worth, power, rate)


def summarise(name: str, runs: Sequence[Days], known: dict[str, Days]) -> Row:
    """Return the row of a method from its runs; ``known`` has the days of those it is compared with."""
    rng = np.random.default_rng(0)
    mine = np.stack([np.stack([run.kwh, run.kg]) for run in runs])  # (M, 2, D)
    others = {key: np.stack([known[key].kwh, known[key].kg]) for key in (BASELINE, RIVAL, BOUND)}  # (2, D)
    worth = known[BOUND].worth
    figures = np.empty((RESAMPLES + 1, 4))
    for sample in range(RESAMPLES + 1):
        chosen = np.arange(len(mine))
        days = np.arange(mine.shape[2])
        if sample:  # the first one is what was seen
            chosen = rng.integers(len(chosen), size=len(chosen))
            days = rng.integers(len(days), size=len(days))
        kwh, kg = mine[chosen][:, :, days].sum(axis=(0, 2)) / len(chosen)
        energy = {key: days_of[0, days].sum() for key, days_of in others.items()}
        rate = {key: days_of[1, days].sum() / energy[key] for key, days_of in others.items()}
        saved = rate[BASELINE] - kg / kwh
        figures[sample] = (
            kwh / energy[BASELINE],
            saved / rate[BASELINE],
            (worth * kwh - kg) / (energy[BOUND] * (worth - rate[BOUND])),
            kg / kwh - rate[RIVAL],
        )
    low, high = np.quantile(figures[1:], (0.025, 0.975), axis=0)
    estimates = [Estimate(*map(float, figure)) for figure in zip(figures[0], low, high, strict=True)]
    kwh, kg = mine.sum(axis=(0, 2)) / len(mine)
    return Row(name, len(mine), float(kwh), float(kg / kwh), *estimates)


def targets(trained: Row, short: float) -> list[tuple[str, str, bool]]:
    """Return each target, what was reached, and whether it is met; ``short`` is least laxity's."""
    energy = trained.energy
    saving = trained.saving
    above = trained.above_rival
    return [
        (
            f"the transformer binds in at least {LEAST_SHORT:.0%} of the active slots under least laxity",
            f"{short:.1%}",
            short >= LEAST_SHORT,
        ),
        (
            f"trained policies deliver at least {LEAST_ENERGY:.1%} of least laxity's energy",
            f"{energy.value:.2%} [{energy.low:.2%}, {energy.high:.2%}]",
            energy.value >= LEAST_ENERGY,
        ),
        (
            f"their emissions per kWh are more than {LEAST_SAVING:.1%} below least laxity's",
            f"{saving.value:.2%} [{saving.low:.2%}, {saving.high:.2%}]",
            saving.value > LEAST_SAVING,
        ),
        (
            "their emissions per kWh are no higher than the rolling plan's",
            f"{1000 * above.value:+.2f} g [{1000 * above.low:+.2f}, {1000 * above.high:+.2f}]",
            above.value <= 0.0,
        ),
    ]


def show(rows: Sequence[Row]) -> None:
    """Print the table."""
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


def judge(
    policies: Sequence[RequestPolicy],
    problem: EnvironmentConfig,
    most: int | None,
    aims: bool,
    picture: str | None = None,
) -> dict[str, Any]:
    """Play all held-out days (the first ``most``) with the policies and what they are compared with; print,
    and return as plain values. Where the site has ``aims``, say which are met; draw a day if asked to.
    """
    env = every_day(problem.held_out(), most)
    methods: dict[str, type[Heuristic]] = {**heuristics_of(env.config), BOUND: Clairvoyant}
    known = {name: play(methods[name](), env) for name in (*HEURISTICS, BOUND)}
    trained = [play(policy, env) for policy in policies]
    rows = [summarise(JointPolicy.name, trained, known)]
    rows += [summarise(name, [days], known) for name, days in known.items()]
    if picture is not None:
        draw_day(known[BASELINE], trained[0], picture)
    short = dict(zip(env.constraints.group_names, known[BASELINE].short.tolist(), strict=True))
    binding = ", ".join(f"{name} {share:.0%}" for name, share in short.items())
    print(f"{env.num_envs} held-out days; 95 % intervals over days and seeds")
    print(f"active slots in which limits bind under least laxity: {binding}")
    show(rows)
    reached = targets(rows[0], short["pool"]) if aims else []
    for text, value, met in reached:
        print(f"{'met   ' if met else 'MISSED'}  {text}: {value}", flush=True)
    return {
        "days": env.num_envs,
        "short": short,
        "rows": [asdict(row) for row in rows],
        "targets": [{"target": text, "value": value, "met": met} for text, value, met in reached],
    }


def draw_day(least_laxity: Days, trained: Days, path: str) -> None:
    """Draw what the site takes on the day on which training saves the most, and how clean the energy is."""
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
    """Train, compare, print, write."""
    options, settings = options_of(__doc__, FILES)
    options.config = options.config or str(CONFIG)
    quiet_ray()
    overrides = {"training.time_limit": 60.0 * options.minutes, **settings}
    policies = []
    took = []
    with tempfile.TemporaryDirectory() as folder:
        for seed in range(options.seeds):
            own = {"training.seed": seed, "training.output_dir": folder, "training.name": f"seed{seed}"}
            config = build_config(options.config, {**overrides, **own})
            policy, run = train(config)
            policies.append(policy)
            took.append(run)
            print(f"seed {seed}: {run['status']} after {run['seconds']:.0f} s", flush=True)
    sizes = {}
    for size in SIZES:
        name = size or "small"
        print(f"\n{name}")
        problem = build_config(options.config, settings, size).environment
        most = QUICK_DAYS if options.quick else None
        small = size is None
        sizes[name] = judge(policies, problem, most, small, options.picture if small else None)
    if options.json is not None:
        options.json.write_text(json.dumps({"runs": took, "sizes": sizes}, indent=2) + "\n")
    return 0


if __name__ == "__main__":
    raise SystemExit(run_command(main))
