"""Savings on a price trace: exact values for a toy problem, the conclusion, and the report."""

import json
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.reporting.progress import render_as_text
from camac_dra.training.evaluation.comparison import Comparison, evaluate_against_baselines, held_out_measures
from camac_dra.training.evaluation.report import build_comparison_page
from camac_dra.training.evaluation.tasks.baselines import select_heuristics
from camac_dra.training.experiment import Experiment
from tests.priced import priced
from tests.training.test_report import checked


class Scripted(Heuristic):
    """Requests the given amounts, in a cycle."""

    description = "a script"

    def __init__(self, name: str, *amounts: float) -> None:
        self.name = name
        self._amounts = amounts

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        return np.full_like(env.state.pending, self._amounts[env.state.time % len(self._amounts)])


@pytest.fixture(scope="module")  # the same files let the tests share their cached baselines
def config(tmp_path_factory: pytest.TempPathFactory) -> Config:
    """Return a problem with two held-out days, 4 units of demand per hour, and prices alternating 3 and 1.

    Running all work immediately costs 384, and the optimum costs 192.
    """
    return priced(tmp_path_factory.mktemp("prices"), [3.0, 1.0] * 48, np.full((96, 1), 4.0), 48)


def compared(config: Config, *amounts: float, names: str | None = "none", **options: Any) -> Comparison:
    result = evaluate_against_baselines(
        Scripted("trained", *amounts), config, select_heuristics(config, names), **options
    )
    assert isinstance(result, Comparison)
    return result


def savings_row(comparison: Comparison, name: str) -> dict[str, Any]:
    rows = json.loads(json.dumps(comparison.to_dict(), allow_nan=False))["savings"]["rows"]
    return next(row for row in rows if row["name"] == name)


def table_text(comparison: Comparison) -> str:
    return " ".join(render_as_text(comparison.table()).split())


def test_total_and_daily_savings_match_expected_values(config: Config) -> None:
    comparison = compared(config, 1.0, 7.0)  # 1 * 3 + 7 * 1 in every two hours
    row = savings_row(comparison, "trained")
    assert [row[key] for key in ("cost", "less", "share", "on_time")] == pytest.approx([240, 0.375, 0.75, 1])
    assert row["by_period"]["cost"] == pytest.approx([120.0, 120.0])
    assert row["by_period"]["share"] == pytest.approx([0.75, 0.75])
    assert savings_row(comparison, "least_slack")["cost"] == pytest.approx(384.0)
    assert savings_row(comparison, "optimum")["cost"] == pytest.approx(192.0)
    assert list(comparison.rows) == ["trained"]


def test_dropping_all_work_yields_no_cost_savings(config: Config) -> None:
    comparison = compared(config, 0.0)
    row = savings_row(comparison, "trained")
    # 188 late units are charged the higher price (3), and 4 waiting ones the mean (2).
    assert (row["cost"], row["on_time"]) == pytest.approx((572.0, 0.0))
    # Each late unit also loses its value (2) plus a penalty (18).
    assert row["share"] == pytest.approx((384 - 572 - 188 * 20) / 192)
    assert "More work is late" in table_text(comparison)


def test_a_large_final_backlog_is_named_beside_the_saving(config: Config) -> None:
    patient = config.with_value("environment.patience", 48)
    comparison = compared(patient, 0.0, 6.0)  # 6 of the 8 units of every two hours
    caution = "25 % of the work was still waiting"
    assert caution in table_text(comparison)
    (finding,) = comparison.report(patient, Scripted("trained", 0.0, 6.0), "run").findings
    assert caution in " ".join(finding.cautions)
    assert "was still waiting" not in table_text(compared(patient, 0.0, 7.8))


def test_dropping_work_in_a_spike_is_no_saving(tmp_path: Path) -> None:
    config = priced(tmp_path, [1.0, 900.0, 900.0, 1.0] * 12, np.full((48, 1), 4.0), 24)
    row = savings_row(compared(config, 4.0, 0.0, 0.0, 0.0), "trained")
    assert row["gain"] < 0.0
    assert row["less"] <= 0.0


@pytest.mark.parametrize("resources", [1, 2])
def test_optimum_runs_all_work_through_a_spike_in_a_busy_pool(tmp_path: Path, resources: int) -> None:
    prices = [1.0, 900.0, 900.0, 1.0, 1.0, 1.0] * 8
    row = savings_row(
        compared(priced(tmp_path, prices, np.full((48, 1, resources), 9.0), 24), 9.0), "optimum"
    )
    assert row["on_time"] == pytest.approx(1.0)
    assert row["gain"] > 0.0


@pytest.mark.slow
@pytest.mark.parametrize(("factor", "offset"), [(1000.0, -5000.0), (1e-8, 0.0), (1.0, 500.0)])
def test_shares_do_not_depend_on_the_unit_or_offset_of_the_price(
    tmp_path: Path, factor: float, offset: float
) -> None:
    rng = np.random.default_rng(0)
    prices = rng.uniform(1.0, 3.0, 72)
    demand = rng.uniform(0.0, 12.0, (72, 1))

    def row(factor: float, offset: float) -> dict[str, Any]:
        config = priced(tmp_path, factor * prices + offset, demand, 24, weights=[2.0 * factor])
        return savings_row(compared(config, 3.0, 10.0), "trained")

    original = row(1.0, 0.0)
    assert original["on_time"] < 1.0
    assert row(factor, offset)["share"] == pytest.approx(original["share"])


@pytest.mark.slow
def test_table_reports_when_a_baseline_beats_the_agents(config: Config) -> None:
    comparison = compared(config, 4.0, names=None, learning=Scripted("learning", 1.0, 7.0))
    assert comparison.savings is not None
    rules = ["cheap_hours", "price_rank", "receding_horizon"]
    assert list(comparison.savings.rows) == ["least_slack", "trained", *rules, "learning", "optimum"]
    assert max(map(len, render_as_text(comparison.table()).splitlines())) <= 80
    text = table_text(comparison)
    assert "agents that keep learning (learning) 75.0 % 240.0 37.5 % 100.00 %" in text
    assert "against 100.0 % for the best baseline, cheap_hours" in text
    assert "a loss against cheap_hours. The mean difference is 25.0 points, in favour of cheap_hours" in text
    assert "--policy cheap_hours" in text


@pytest.mark.slow
def test_headline_limits_its_claim_to_the_baselines_that_were_run(config: Config) -> None:
    page = build_comparison_page(config, Scripted("trained"), compared(config, 1.0, 7.0), "t")
    assert page.findings[0].title == ["Trained agents: 37.5 % less cost.", "No rule tried here does as well."]


@pytest.mark.slow
def test_planner_counts_as_a_baseline(config: Config) -> None:
    assert "a loss against receding_horizon" in table_text(
        compared(config, 1.0, 7.0, names="receding_horizon")
    )


@pytest.mark.slow
@pytest.mark.parametrize("price", [0.0, 1.0, 3.0])
def test_flat_price_yields_no_savings(tmp_path: Path, price: float) -> None:
    comparison = compared(priced(tmp_path, [price] * 30, np.full((30, 1), 4.0), 24), 4.0, names=None)
    assert savings_row(comparison, "trained")["share"] is None
    assert "There is nothing to save" in table_text(comparison)


def test_online_learning_evaluation_respects_the_time_limit(config: Config) -> None:
    hurried = config.with_value("training.evaluation_time_limit", 0.0)
    comparison = compared(hurried, 4.0, learning=Scripted("learning", 4.0))
    assert list(comparison.rows) == ["trained"]
    assert "learning is left out" in table_text(comparison)


def test_online_learning_agents_are_excluded_when_choosing_the_best_baseline() -> None:
    config = build_config({"environment": {"num_agents": 2, "max_episode_length": 5}})
    config = config.with_value("training.evaluation_episodes", 1)
    comparison = compared(config, 0.0, names="greedy", learning=Scripted("learning", 0.5))
    assert list(comparison.rows) == ["trained", "learning", "greedy"]
    assert comparison.to_dict()["verdict"]["rival"] == "greedy"
    assert "savings" not in comparison.to_dict()


def test_non_default_heuristics_can_be_selected_by_name(config: Config) -> None:
    assert select_heuristics(config) == ["least_slack", "cheap_hours", "price_rank", "receding_horizon"]
    assert select_heuristics(config, "myopic") == ["myopic"]
    assert "greedy" in select_heuristics(config, "all")


@pytest.mark.slow
def test_page_shows_usage_and_savings_without_rerunning_episodes(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = config.with_value("environment.observation_type", "slack")
    comparison = compared(config, 4.0, names="price_rank", learning=Scripted("learning", 1.0, 7.0))
    monkeypatch.setattr(VectorEnvironment, "reset", None)
    page = build_comparison_page(config, Scripted("trained"), comparison, "t")
    (finding,) = page.findings
    assert finding.title == ["The rule price_rank does better.", "Learning agents: 37.5 % less cost."]
    use, by_day, table = finding.sections
    assert use.curves is not None
    assert use.curves.backdrop is not None
    assert [line.y[:2].tolist() for line in (*use.curves.lines, use.curves.backdrop)] == [
        [1, 7],
        [4, 4],
        [3, 1],
    ]
    assert by_day.heading == "The agents are ahead in 0 of 2 days"
    assert by_day.curves is not None
    assert np.allclose([line.y for line in by_day.curves.lines], [[75, 75], [100, 100], [0, 0]])
    assert table.heading == "The result is a loss against price_rank"
    checked(page.write(tmp_path / "report.html").read_text())
    assert ElementTree.parse(tmp_path / "pictures" / "savings.svg").getroot().tag.endswith("svg")
    assert "learning,2,0.75,120,0.375" in (tmp_path / "savings.csv").read_text()


@pytest.mark.slow
@pytest.mark.parametrize("price", [0.0, 1.0])
def test_page_for_a_flat_price_reports_nothing_to_save(tmp_path: Path, price: float) -> None:
    config = priced(tmp_path, [price] * 30, np.full((30, 1), 4.0), 24)
    page = build_comparison_page(config, Scripted("trained"), compared(config, 4.0), "t")
    assert page.findings[0].title[0] == "There is nothing to save here."
    assert "nan" not in page.text()


def test_gpu_carbon_assumptions_reflect_the_configured_values() -> None:
    config = build_config("gpu_carbon", {"environment.dynamics.options.watts": 700})
    dynamics: Any = VectorEnvironment(config.held_out()).dynamics
    real, assumed = dynamics.assumptions
    assert "16 teams" in real
    assert "12-week episodes sample held-out days" in real
    assert "within 12 hours and small jobs at once; a busy GPU draws 700 W" in assumed


@pytest.mark.slow
def test_comparison_lists_online_learning_agents_in_a_separate_row(config: Config, tmp_path: Path) -> None:
    training = {"num_episodes": 2, "evaluation_episodes": 1, "output_dir": str(tmp_path), "report": False}
    training |= {"num_envs": 2, "num_epochs": 1}
    environment = config.environment.model_dump(exclude_defaults=True)
    market = build_config({"environment": environment, "model": {"type": "market"}, "training": training})
    with Experiment.start(market) as experiment:
        experiment.train()
        experiment.evaluate_against_baselines([])
        saved = json.loads((experiment.run.path / "comparison.json").read_text())
    assert [row["name"] for row in saved["rows"]] == ["trained", "learning", "untrained"]
    assert [row["name"] for row in saved["savings"]["rows"]] == [
        "least_slack",
        "untrained",
        "trained",
        "learning",
        "optimum",
    ]


@pytest.mark.slow
def test_recommended_command_is_never_word_wrapped(config: Config) -> None:
    run = "runs/" + "a_long_name_" * 8
    comparison = evaluate_against_baselines(Scripted("trained", 4.0), config, ["cheap_hours"], run)
    command = f"  python -m camac_dra.run deploy \\\n    --checkpoint {run} --policy cheap_hours\n"
    assert render_as_text(comparison.table()).endswith(command)


@pytest.mark.slow
def test_savings_report_has_its_own_tables(config: Config) -> None:
    page = build_comparison_page(
        config, Scripted("trained", 4.0), compared(config, 4.0, names="least_slack"), "t"
    )
    assert sorted(page.tables) == ["savings.csv", "use.csv"]


@pytest.mark.slow
@pytest.mark.parametrize("offset", [-1.9, -10.0])
def test_saving_is_an_amount_if_a_total_is_negative(tmp_path: Path, offset: float) -> None:
    config = priced(tmp_path, [3.0 + offset, 1.0 + offset] * 48, np.full((96, 1), 4.0), 48)
    comparison = compared(config, 1.0, 7.0)
    row = savings_row(comparison, "trained")
    assert [row[key] for key in ("cost", "saved", "share")] == pytest.approx([240 + 192 * offset, 144, 0.75])
    assert row["less"] is None
    assert "a saving of 144" in table_text(comparison)


def test_report_gives_dates_and_speaks_of_carbon(config: Config) -> None:
    config = config.with_value("environment.dynamics.replay.price_unit", "gCO2eq/kWh")
    comparison = compared(config, 1.0, 7.0)
    page = build_comparison_page(config, Scripted("trained", 1.0, 7.0), comparison, "t")
    for text in (table_text(comparison), " ".join(page.text().split())):
        assert "from 3 Jan 2024 to 4 Jan 2024" in text
        assert "37.5 % less CO2" in text
    for section in page.findings[0].sections[:2]:
        assert section.curves is not None
        assert [label for _, label, _ in section.curves.marks] == ["3 Jan", "4 Jan"]
        assert "price" not in section.heading


def test_ranking_of_forecasting_checkpoints_ignores_the_offset_of_the_price(tmp_path: Path) -> None:
    def lead(offset: float) -> float:
        config = priced(tmp_path, [1.0 + offset, 3.0 + offset] * 24, np.full((48, 1), 4.0), 24)
        config = config.with_value("model.bidding", "forecast")
        waiting = held_out_measures(config, Scripted("trained", 8.0, 0.0))
        return waiting["score"] - held_out_measures(config, Scripted("trained", 4.0))["score"]

    assert lead(-100.0) == pytest.approx(lead(0.0))
