"""The verdict: its interval, its outcome, and the rival that every output names."""

import json
import re
from dataclasses import replace
from html import unescape
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.models.heuristics.trace_planner import TracePlanner
from camac_dra.training.evaluation.comparison import Comparison
from camac_dra.training.evaluation.report import build_comparison_page
from camac_dra.training.evaluation.third_party.third_party_result import EpisodeReturns, ThirdPartyComparison
from camac_dra.training.evaluation.verdict import Verdict
from camac_dra.training.experiment import Experiment
from camac_dra.utils.errors import OutOfTimeError
from tests.priced import priced
from tests.training.test_savings import Scripted, compared, table_text


def decide(leads: Any) -> Verdict:
    return replace(Verdict.of("trained", "rule", np.array(leads, float), "week", optimum=200.0), run="my run")


def alternating(folder: Path, hours: int = 48, **settings: Any) -> Config:
    """Return a problem with 4 units of demand per hour, and prices alternating 3 and 1."""
    return priced(folder, [3.0, 1.0] * (12 + hours // 2), np.full((24 + hours, 1), 4.0), 24, **settings)


def title(config: Config, comparison: Comparison) -> str:
    return " ".join(
        build_comparison_page(config, Scripted("trained", 4.0), comparison, "t").findings[0].title
    )


@pytest.mark.parametrize(
    ("leads", "outcome"),
    [
        ([9, 10, 11], "win"),
        ([-9, -10, -11], "loss"),
        ([-2, 0, 2], "tie"),
        ([2, 10, 18], "undecided"),
        ([0.9] * 3, "tie"),
        ([0, 0], "tie"),
    ],
)
def test_lead_counts_only_beyond_chance_and_half_a_point(leads: list[float], outcome: str) -> None:
    verdict = decide(leads)
    assert verdict.outcome == outcome
    assert verdict.beats_all == (outcome == "win")
    command = "python -m camac_dra.run deploy --checkpoint 'my run' --policy rule"
    assert verdict.to_dict()["deploy_command"] == (None if outcome == "win" else command)


@pytest.mark.parametrize(
    ("leads", "limits", "outcome", "reason"),
    [
        ([10], {}, "undecided", "A single week"),
        ([-10], {}, "undecided", "A single week"),
        ([9, 10, 11], {"held_out": False}, "undecided", "not trained on"),
        ([9, 10, 11], {"held_out": None}, "undecided", "not trained on"),
        ([9, 10, 11], {"timed_out": ("search",)}, "undecided", "search ran out of time"),
        ([-9, -10, -11], {"held_out": False, "timed_out": ("search",)}, "loss", ""),
    ],
)
def test_missing_evidence_leaves_the_verdict_undecided(
    leads: list[float], limits: dict[str, Any], outcome: str, reason: str
) -> None:
    verdict = replace(decide(leads), **limits)
    stored = verdict.to_dict()
    assert stored["outcome"] == outcome
    assert reason in " ".join(stored["undecided_because"])
    assert reason in verdict.text()
    assert (stored["deploy_command"] is None) == (leads[0] > 0)


def test_a_wide_gap_on_two_shops_is_no_tie() -> None:
    leads = np.subtract([0.010, 0.012], [0.16, 0.268])  # gaps of 1.1 and 21.4 %
    assert Verdict.of("trained", "tabu", leads, "shop", optimum=1.0).outcome == "undecided"


@pytest.mark.parametrize(
    ("constant", "random", "noise", "outcome"),
    [
        (100.0, -50.0, 1.0, "tie"),
        (100.0, -50.0, 10.0, "undecided"),
        (10_000.0, -50.0, 10.0, "undecided"),  # a constant in the rewards widens nothing
        (100.0, -10_000.0, 10.0, "undecided"),  # nor does a very bad baseline
        (0.0, -50.0, 0.0, "tie"),
    ],
)
def test_a_tie_in_a_simulator_needs_a_narrow_interval(
    constant: float, random: float, noise: float, outcome: str
) -> None:
    returns = {"trained": noise * np.array([-1, 1] * 3), "random": np.full(6, random), "rule": np.zeros(6)}
    rows = [
        EpisodeReturns(name, ["a"], constant + each[:, None], np.ones(6)) for name, each in returns.items()
    ]
    comparison = ThirdPartyComparison(rows, 6, 0)
    assert (comparison.verdict.rival, comparison.verdict.outcome) == ("rule", outcome)
    assert ("ties with" in comparison.headline()[0][1]) == (outcome == "tie")


def test_text_gives_the_lead_and_its_interval_in_points() -> None:
    assert decide([2, 10, 18]).text() == (  # the margin is 4.303 * 4 / sqrt(3)
        "Comparison: undecided against rule. The mean difference is 5.0 points, in favour of trained "
        "(95 % interval from 3 weeks: -4.9 to 14.9). There is too little test data to tell them apart: "
        "a tie needs an interval within ±5.0 points."
    )


def test_a_loss_is_told_as_a_difference_in_favour_of_the_baseline() -> None:
    verdict = decide([-16, -18, -20])
    assert verdict.text() == (
        "Comparison: a loss against rule. The mean difference is 9.0 points, in favour of rule "
        "(95 % interval from 3 weeks: 6.5 to 11.5)."
    )
    assert verdict.to_dict()["lead"] == -9.0


@pytest.mark.parametrize("leads", [[0, 0], [-0.01, -0.01]])
def test_a_difference_that_rounds_to_zero_favours_nobody(leads: list[float]) -> None:
    assert "difference is 0.0 points (95 % interval from 2 weeks: 0.0 to 0.0)" in decide(leads).text()


@pytest.mark.parametrize("weeks", [2, 3, 12])
@pytest.mark.parametrize("carried", [0.0, 300.0])
def test_equal_policies_rarely_win_or_lose(weeks: int, carried: float) -> None:
    rng = np.random.default_rng(0)
    leads = rng.normal(0.0, 100.0, (1000, weeks)) + np.diff(rng.normal(0.0, carried, (1000, weeks + 1)))
    assert np.mean([decide(each).outcome in ("win", "loss") for each in leads]) < 0.065


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hours", "patience", "count", "sample"),
    [(74, 2, 3, "day"), (96, 48, 2, "period"), (504, 2, 3, "week"), (30, 2, 1, "episode")],
)
def test_samples_cover_a_day_and_the_deadline(
    tmp_path: Path, hours: int, patience: int, count: int, sample: str
) -> None:
    verdict = compared(alternating(tmp_path, hours, patience=patience), 1.0, 7.0).verdict
    assert verdict is not None
    assert (verdict.num_samples, verdict.sample) == (count, sample)
    assert verdict.lead == pytest.approx(75.0)
    assert (verdict.interval is None) == (count == 1) == ("may be chance" in verdict.text())


@pytest.mark.slow
def test_there_is_no_win_without_a_planner_that_ran_out_of_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def give_up(*_: object) -> None:
        raise OutOfTimeError("too slow")

    monkeypatch.setenv("CAMAC_DRA_CACHE_DIR", "")
    monkeypatch.setattr(
        "camac_dra.training.evaluation.background.baseline_jobs.make_heuristic",
        lambda name, config: rules[name],
    )
    rules = {
        name: Scripted(name, 4.0) for name in ("least_slack", "cheap_hours", "price_rank", "receding_horizon")
    }
    config = alternating(tmp_path)
    assert "No rule or planner" in title(config, compared(config, 1.0, 7.0, names=None))
    monkeypatch.setattr(rules["receding_horizon"], "requests", give_up)
    comparison = compared(config, 1.0, 7.0, names=None)
    assert "It is undecided against" in title(config, comparison)
    assert "A win needs every baseline, but receding_horizon ran out of time." in table_text(comparison)
    assert comparison.to_dict()["verdict"]["outcome"] == "undecided"
    assert "No rule tried here" in title(config, compared(config, 1.0, 7.0, names="least_slack"))


@pytest.fixture
def untrained_save_half(monkeypatch: pytest.MonkeyPatch) -> None:
    untrained = Scripted("trained", 2.0, 6.0)
    untrained.action_modes = ("most_likely",)
    monkeypatch.setattr("camac_dra.training.evaluation.tasks.allocation.has_starting_weights", lambda _: True)
    monkeypatch.setattr(
        "camac_dra.training.evaluation.tasks.allocation.with_starting_weights", lambda _: untrained
    )


@pytest.mark.slow
@pytest.mark.usefixtures("untrained_save_half")
def test_saving_that_untrained_agents_match_is_no_win(tmp_path: Path) -> None:
    config = alternating(tmp_path)
    comparison = compared(config, 2.0, 6.0)
    assert "for the best baseline, least_slack. Comparison: a tie with untrained." in table_text(comparison)
    assert "They do not beat untrained agents." in title(config, comparison)


@pytest.mark.slow
@pytest.mark.usefixtures("untrained_save_half")
def test_untrained_agents_show_what_learning_adds(tmp_path: Path) -> None:
    comparison = compared(alternating(tmp_path), 0.0, 8.0, learning=Scripted("learning", 1.0, 7.0))
    assert comparison.verdict is not None
    assert (comparison.verdict.subject, comparison.verdict.rival) == ("learning", "least_slack")
    text = table_text(comparison)
    assert "reach 50.0 %; training adds 50.0 points, and learning in place loses 25.0 points" in text
    assert "supervised regression" in text


@pytest.fixture
def optimal_planner(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TracePlanner, "requests", Scripted("", 0.0, 8.0).requests)


@pytest.mark.slow
@pytest.mark.usefixtures("optimal_planner")
def test_tie_with_the_planner_says_what_agents_add(tmp_path: Path) -> None:
    config = alternating(tmp_path)
    tie = compared(config, 0.0, 8.0, names="receding_horizon")
    assert "a tie with a central planner." in title(config, tie)
    assert "own queue" in table_text(tie)
    assert "own queue" not in table_text(compared(config, 4.0, names="receding_horizon"))


@pytest.mark.slow
@pytest.mark.usefixtures("optimal_planner")
def test_all_outputs_show_the_same_verdict_and_rival(tmp_path: Path) -> None:
    training = {"num_episodes": 2, "evaluation_episodes": 1, "num_epochs": 1, "output_dir": str(tmp_path)}
    environment = alternating(tmp_path).environment.model_dump(exclude_defaults=True)
    with Experiment.start(build_config({"environment": environment, "training": training})) as experiment:
        experiment.train()
        experiment.evaluate_against_baselines(["least_slack"])
        verdict = experiment.evaluate_against_baselines(["least_slack", "receding_horizon"]).verdict
    run = experiment.run.path
    assert verdict is not None
    stored = json.loads((run / "comparison.json").read_text())
    assert stored["verdict"]["rival"] == stored["savings"]["best_rival"] == "receding_horizon"
    assert [folder.name for folder in run.glob("best_rule_*")] == ["best_rule_receding_horizon"]
    logged = (
        EventAccumulator(str(run)).Reload().Tensors("verdict/text_summary")[-1].tensor_proto.string_val[0]
    )
    for text in ((run / "comparison.txt").read_text(), (run / "report.html").read_text(), logged.decode()):
        assert verdict.text() in " ".join(unescape(re.sub("<[^>]*>", "", text)).split())
