"""The tables and the targets of the price benchmark. Shares are per cent of the optimum's saving."""

from collections.abc import Iterator

import pandas as pd
from scipy import stats

AGENTS = "learning"
PLANNER = "receding_horizon"
RULES = ("price_rank",)

_MIN_MEAN = {
    "carbon_job": 88.0,
    "unpublished": 84.0,
    "day_ahead": 97.0,
    "day_ahead_720": 93.5,
    "forecast": 92.0,
}


def print_results(records: pd.DataFrame) -> None:
    """Print each part's table, with 95 % intervals over the seeds, and whether its targets are met."""
    for part, rows in records.groupby("part", sort=False):
        shares = rows.pivot_table("share", ["case", "seed"], "policy", sort=False)
        means = shares.groupby("case").mean()
        if PLANNER in shares:
            shares["lead over planner"] = shares[AGENTS] - shares[PLANNER]
        agents = rows[rows["policy"] == AGENTS].set_index(["case", "seed"])
        shares["% saved"] = agents["saved"]
        table = shares.groupby("case", sort=False).agg(_with_interval)
        if len(table) > 1:
            table.loc["mean"] = shares.groupby("seed").mean().apply(_with_interval)
        print(f"\n{part}\n{table.to_string()}")
        on_time = rows.loc[~rows["policy"].isin([PLANNER, *RULES, "slack"]), "on_time"].min()
        for target, is_met in (
            *_targets(str(part), means),
            (f"99.9 % on time in every trial (lowest: {on_time:.3f})", on_time >= 99.9),
            ("never over capacity", rows["peak_load"].max() <= 1.0 + 1e-9),
        ):
            print(f"  {'met' if is_met else 'MISSED'}: {target}")


def _with_interval(values: pd.Series) -> str:
    """Format the mean of the seeds, with the half-width of Student's 95 % interval."""
    if len(values) < 2:
        return f"{values.mean():.1f}"
    return f"{values.mean():z.1f} ± {stats.t.ppf(0.975, len(values) - 1) * stats.sem(values):.1f}"


def _targets(part: str, means: pd.DataFrame) -> Iterator[tuple[str, bool]]:
    """Yield a part's targets and whether they are met, given the mean share by case and policy."""
    agents = means[AGENTS]
    deficit = means.filter([PLANNER, *RULES]).max(axis=1) - agents
    if part in _MIN_MEAN:
        yield (
            f"a mean of at least {_MIN_MEAN[part]:g} ({agents.mean():.2f})",
            agents.mean() >= _MIN_MEAN[part],
        )
    match part:
        case "carbon_job":
            yield "above untrained agents", agents.mean() > means["untrained"].mean()
        case "unpublished" | "unseen":
            yield "on no series over 1.5 points below the best rival", deficit.max() <= 1.5
        case "rise":
            yield "a mean within 2 points of the best rival", deficit.mean() <= 2.0
        case "variants":
            yield "within 2 points of the planner", deficit.max() <= 2.0
            yield "above agents that bid by slack", (agents - means["slack"]).min() > 0.0
        case "faults":
            yield "at most 2 points lost", (agents - means.min(axis=1)).max() <= 2.0
