"""The row ``untrained``: its weights, and its part in the verdict."""

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.models.heuristics import make_heuristic
from camac_dra.training.evaluation.allocation.allocation_result import Comparison
from camac_dra.training.evaluation.comparison import evaluate_against_baselines
from camac_dra.training.evaluation.episodes import EvaluationResult, Reference, evaluate, summarise
from camac_dra.training.evaluation.third_party.comparison import EpisodeReturns, ThirdPartyComparison
from camac_dra.training.experiment import Experiment

VERDICTS = pytest.mark.parametrize(
    ("untrained", "rule", "expected"),
    [
        (50, 70, ("win", "rule", None)),
        (75, 70, ("win", "rule", None)),
        (80, 70, ("tie", "untrained", "rule")),
        (90, 70, ("loss", "untrained", "rule")),
        (80, 90, ("loss", "rule", None)),
    ],
)


def comparison_of(optimum, **scores):
    reference = Reference(np.full(3, float(optimum)))
    rows = {}
    for name, score in scores.items():
        episodes = dict.fromkeys(("efficiency", "reward"), score + np.arange(-1.0, 2.0))
        result = EvaluationResult(name=name, decides="alone", episodes=episodes, figures=("reward",))
        rows[name] = summarise([result], reference)
    return Comparison(rows, reference, 3, 0)


@VERDICTS
def test_win_needs_a_lead_over_untrained_agents(untrained, rule, expected):
    comparison = comparison_of(100, trained=80, untrained=untrained, rule=rule)
    verdict = comparison.verdict
    assert (verdict.outcome, verdict.rival, verdict.beaten) == expected
    assert f"against {rule}.0 % for the best simple baseline (rule" in comparison.caption()
    assert (verdict.deploy_command() is not None) == (rule > 80) == ("To beat the" in comparison.caption())


@VERDICTS
def test_third_party_win_needs_a_lead_over_untrained_agents(untrained, rule, expected):
    scores = {"trained": 80, "random": 0, "rule": rule, "untrained": untrained}
    rows = [
        EpisodeReturns(name, ["a"], score + np.arange(3.0)[:, None], np.ones(3))
        for name, score in scores.items()
    ]
    verdict = ThirdPartyComparison(rows, 3, 0).verdict
    assert (verdict.outcome, verdict.rival, verdict.beaten) == expected


@pytest.mark.parametrize(
    ("untrained", "effect"), [(50, "has matched the baseline"), (80, "is not shown to help")]
)
def test_tie_says_what_training_achieved(untrained, effect):
    caption = comparison_of(100, trained=80, untrained=untrained, rule=80).caption()
    assert f"Training {effect}: untrained agents reach {untrained}.0 %." in caption
    assert "train longer" not in caption


def test_negative_optimum_gives_amounts_and_ignores_a_negligible_lead():
    comparison = comparison_of(-400, trained=-500, rule=-501)
    headings, cells = comparison.cells()
    assert (headings[2], cells[0][2]) == ("earned", "-500")
    assert comparison.verdict.outcome == "tie"


@pytest.mark.slow
@pytest.mark.parametrize("model", ["default", "dqn", "sac", "evolution", "market", "communication"])
def test_row_shows_the_runs_own_start_in_its_better_mode(model, tmp_path):
    settings = {
        "environment.num_agents": 3,
        "environment.max_episode_length": 8,
        "training.num_episodes": 8,
        "training.total_envs": 4,
        "training.seed": 3,
        "training.evaluation_episodes": 2,
        "training.evaluation_time_limit": 0,
        "training.report": False,
        "training.output_dir": str(tmp_path),
    }
    config = build_config(model, settings)
    with Experiment.start(config) as experiment:
        start = experiment.algorithm.joint_policy()
        scores = []
        for mode in start.action_modes:
            start.action_mode = mode
            scores.append(evaluate(start, config, 2, config.training.evaluation_seed).efficiency.mean())
        experiment.train()
        rows = experiment.evaluate_against_baselines([]).rows
    assert rows["untrained"].measures["efficiency"] == pytest.approx(max(scores))


def test_heuristic_has_no_untrained_row(tiny):
    config = tiny()
    comparison = evaluate_against_baselines(make_heuristic("greedy", config), config, ["random"])
    assert list(comparison.rows) == ["greedy", "random"]
