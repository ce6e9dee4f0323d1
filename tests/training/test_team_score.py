"""Policies are ranked by the team's return, however many agents they let take part."""

import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from camac_dra.models.checkpoints import checkpoints_in, read_checkpoint, read_manifest, write_checkpoint
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.third_party.third_party_result import EpisodeReturns, ThirdPartyComparison
from camac_dra.training.experiment import Experiment, SessionOptions
from camac_dra.training.studies.benchmark import RESULT, RULES, Run, earned
from tests.training.gate import JOBS, gate_config

NUM_AGENTS = JOBS + 1


def comparison_of(**returns: list[float]) -> ThirdPartyComparison:
    rows = [
        EpisodeReturns(name, ["a", "b", "c"], np.array([row] * 2), np.ones(2))
        for name, row in returns.items()
    ]
    return ThirdPartyComparison(rows, 2, 0)


def test_the_rival_and_the_verdict_follow_the_team_return() -> None:
    comparison = comparison_of(trained=[4, 1, 1], few=[3, np.nan, np.nan], many=[2, 1, 1])
    verdict = comparison.verdict
    assert (verdict.rival, verdict.outcome, verdict.lead, verdict.unit) == (
        "many",
        "win",
        2,
        "in team return",
    )
    headings, cells = comparison.cells()
    assert (headings[1], headings[-2], cells[1][-2]) == ("team return [95 %]", "per agent", "3.00")
    assert [row["return_per_agent"]["estimate"] for row in comparison.to_dict()["rows"][:2]] == [2, 3]


def test_a_fixed_team_is_compared_per_agent() -> None:
    verdict = comparison_of(trained=[4, 2, np.nan], rule=[1, np.nan, 1]).verdict
    assert (verdict.lead, verdict.unit) == (2, "per agent and episode")


def test_a_benchmark_ranks_by_the_team_return(tmp_path: Path) -> None:
    run = Run("gate", RULES, None, gate_config(tmp_path))
    run.path.mkdir()
    (run.path / RESULT).write_text(json.dumps(task_for(run.config).baselines()))
    scores = {row["name"]: earned(row["measures"]) for row in run.result()["rows"]}
    assert (scores["first_only"], scores["admit_all"]) == (3.5 / NUM_AGENTS, 8 / NUM_AGENTS)


@pytest.mark.slow
def test_validation_follows_the_team_return_and_a_resumed_run_is_scored_again(tmp_path: Path) -> None:
    with Experiment.start(gate_config(tmp_path, training__checkpoint_interval=1)) as experiment:
        experiment.train()
        evaluations = experiment.loop.history.evaluations
    expected = [row["avg_reward"] / NUM_AGENTS for row in evaluations]
    assert [row["score"] for row in evaluations] == pytest.approx(expected)
    assert experiment.loop.task.training_score({"reward": 3.5, "return_per_agent": 1.75}) == 3.5 / NUM_AGENTS

    folder = tmp_path / "run" / "checkpoints"
    for path in checkpoints_in(folder)[1:]:  # as an earlier release scored a team of one
        checkpoint = read_checkpoint(path)
        for row in checkpoint.metrics["evaluations"]:
            row["score"] = row["return_per_agent"] = 100.0
        write_checkpoint(path, replace(checkpoint, score=100.0), replace=True)
    with Experiment.resume(
        tmp_path / "run", {"training.num_episodes": 6}, SessionOptions(trust=True)
    ) as experiment:
        experiment.train()
        scores = {row["iteration"]: row["score"] for row in experiment.loop.history.evaluations}
    assert list(scores.values())[:-1] == pytest.approx(expected)
    for manifest in map(read_manifest, checkpoints_in(folder)):
        assert manifest.score == scores.get(manifest.iteration)
