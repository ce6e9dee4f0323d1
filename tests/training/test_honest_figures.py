"""The held-out period runs as one episode, and served, lost and waiting work add up to the demand."""

from pathlib import Path

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics import heuristics_of
from camac_dra.run import main
from camac_dra.training.evaluation.comparison import compare


def demand(folder: Path) -> None:
    """Write two weeks of hourly demand that exceeds capacity by day and is below it at night."""
    hours = np.arange(14 * 24)
    rows = [
        f"2024-03-{1 + hour // 24:02} {hour % 24:02}:00,{team},{jobs},{amount}"
        for hour in hours
        for team, jobs, amount in (
            ("research", "large", 6 if 8 <= hour % 24 < 20 else 1),
            ("research", "small", 1 + hour % 3),
            ("web", "small", 4 if 8 <= hour % 24 < 20 else 1),
        )
    ]
    (folder / "demand.csv").write_text("\n".join(["time,team,jobs,gpus", *rows]))
    (folder / "quotas.csv").write_text("team,gpus\nresearch,5\nweb,2\nidle,1\n")


@pytest.mark.slow
@pytest.mark.parametrize("patience", [[], ["--patience", "large=6h,1h", "--quotas", "quotas.csv"]])
def test_held_out_period_is_one_episode_and_demand_shares_sum_to_one(
    patience: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    demand(tmp_path)
    assert main(["init", "demand.csv", "--kind", "jobs", *patience]) == 0
    config = build_config("demand.yaml", {"environment.resource_limits.gpus": 8.0})
    held_out = config.held_out().environment
    assert held_out.max_episode_length == 7 * 24
    assert config.training.evaluation_episodes == 1
    rules = heuristics_of(held_out)
    assert {"fixed_quotas", "least_slack"} <= set(rules) or not patience
    comparison = compare([rules[name]() for name in rules if name != "receding_horizon"], held_out, 1, 0)
    headings, rows = comparison.cells()
    for name, row in zip(rules, rows, strict=False):
        measures = comparison.rows[row[0]].measures
        assert sum(measures[f"{part}_share"] for part in ("served", "lost", "waiting")) == pytest.approx(1.0)
        shares = [row[headings.index(part)] for part in ("served", "lost", "left")]
        assert sum(int(part.removesuffix(" %")) for part in shares) == 100, name


def test_share_of_demand_still_waiting_matches_the_final_backlog(tmp_path: Path) -> None:
    env = VectorEnvironment({"max_episode_length": 30}, autoreset=False)
    env.reset(3)
    while not (result := env.step_requests(env.state.fair_share + env.state.pending * 0.0)).episodes:
        pass
    waiting = (result.info["backlog"] / env.constraints.unit).sum()
    assert waiting > 1.0
    measures = result.episodes[0]
    assert measures["waiting_share"] * measures["demanded"] == pytest.approx(waiting)
