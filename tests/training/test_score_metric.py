"""A scenario's `score_metric` decides the checkpoint, the rival, the verdict, the table and benchmarks."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.environment.dynamics import Dynamics, Offer, Outcome, Plan, ScoreMetric
from camac_dra.environment.heuristic import Heuristic
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.experiment import Experiment
from camac_dra.training.studies.benchmark import RESULT, RULES, Run, earned, scored
from camac_dra.training.studies.benchmark_report import BenchmarkResults
from camac_dra.utils.errors import ConfigurationError
from tests.priced import priced


class Idle(Heuristic):
    name = "idle"
    description = "a fixed share of the maximum request"
    share = 0.0

    def requests(self, env):
        return self.share * env.state.offer.most


class Low(Idle):
    name = "low"
    share = 0.25


class Full(Idle):
    name = "full"
    share = 1.0


class Furnace(Dynamics):
    """The objective rises with the grants, but the least fuel wins."""

    heuristics = (Idle, Low, Full)

    @classmethod
    def score_metric(cls, problem):
        return ScoreMetric("fuel_use", "min", scale=10.0)

    def begin(self, rng, episode):
        return {"fuel": np.zeros(self.num_envs)}

    def draw(self, rng, time):
        return None

    def offer(self, world, draw):
        return Offer(np.ones((len(world["fuel"]), *self.cells[1:])))

    def settle(self, world, draw, grants):
        nothing = np.zeros_like(grants)
        return {"fuel": world["fuel"] + grants.sum(axis=(1, 2))}, Outcome(grants, grants, nothing, nothing)

    def plan(self, weights, draws):
        return Plan(np.ones((len(draws), *self.cells)), len(draws) * weights.sum(axis=1))

    def figures(self, world):
        return {"heat": 3.0 * world["fuel"], "fuel_use": world["fuel"]}


def thrift(agent_id: str, allocation: np.ndarray, resources: np.ndarray) -> float:
    return -float(allocation.sum())


@pytest.fixture
def furnace(tmp_path: Path) -> Config:
    """Return a problem in which full requests use 8 units of fuel."""
    problem = {
        "dynamics": {"kind": f"{__name__}.Furnace"},
        "num_agents": 2,
        "num_resources": 1,
        "resource_limits": {"gas": 2.0},
        "max_episode_length": 4,
    }
    training = {
        "num_episodes": 4,
        "total_envs": 2,
        "fragment_length": 4,
        "evaluation_episodes": 2,
        "evaluation_interval": 1,
        "output_dir": str(tmp_path),
    }
    return build_config({"environment": problem, "model": {"hidden_sizes": [4]}, "training": training})


def compared(config: Config, policy: Heuristic, *rules: str) -> Any:
    return task_for(config).compare(policy, rules, "RUN", None)


def test_the_metric_decides_the_rival_and_the_verdict(furnace: Config) -> None:
    stored = compared(furnace, Low(), "full", "idle").to_dict()
    verdict = stored["verdict"]
    assert (verdict["rival"], verdict["outcome"]) == ("idle", "undecided")  # all episodes are the same
    assert (verdict["lead"], verdict["unit"]) == (pytest.approx(-2.0), "in fuel_use")
    assert (stored["score_metric"], stored["score_mode"]) == ("fuel_use", "min")
    assert stored["rows"][0]["share_of_oracle"] == pytest.approx(0.25)


def test_the_table_and_the_report_show_the_metric_in_place_of_the_optimum(furnace: Config) -> None:
    comparison = compared(furnace, Low(), "full", "idle")
    headings, cells = comparison.cells()
    assert (headings[2:], cells[0][2:]) == (["fuel use", "heat"], ["2", "6"])
    assert "ranked by fuel use; lower is better" in comparison.caption()
    assert "optimum" not in comparison.caption().lower()
    (finding,) = comparison.report(furnace, Low(), "run").findings
    assert finding.title == [
        "low reaches a mean fuel use of 2.",
        "It is undecided against a simple baseline.",
    ]
    assert [row[0] for row in finding.sections[0].table.rows] == ["idle", "low", "full"]


@pytest.mark.slow
def test_the_metric_decides_checkpoints_and_benchmarks(furnace: Config) -> None:
    trained, rules = Run("furnace", "own", 0, furnace), Run("furnace", RULES, None, furnace)
    with Experiment.start(furnace.with_value("training.name", trained.name)) as experiment:
        experiment.train()
        best = json.loads((experiment.best_checkpoint() / "manifest.json").read_text())
    task = task_for(furnace)
    rules.path.mkdir()
    (rules.path / RESULT).write_text(json.dumps(task.baselines()))
    (trained.path / RESULT).write_text(json.dumps({"measures": task.score(Low(), 2, 0)[0]}))
    results = BenchmarkResults.of([trained, rules])

    scores = [-10.0 * row["fuel_use"] for row in results.curves]
    assert [row["metric_score"] for row in results.curves] == scores
    assert best["score"] == max(scores) < 0.0
    rows = {row["algorithm"]: row for row in results.runs}
    assert "optimum" not in rows
    assert rows["idle"]["score"] == 1.0
    assert rows["own"]["score"] == pytest.approx(1.0 - 2.0 / rows["random"]["fuel_use"])


def test_a_custom_reward_decides_by_default(tiny: Any) -> None:
    comparison = compared(tiny(environment__reward_fn=f"{__name__}.thrift"), Idle(), "greedy")
    assert comparison.verdict.lead == pytest.approx(-comparison.rows["greedy"].measures["reward"])
    assert comparison.cells()[0][2] == "reward"


@pytest.mark.parametrize("metric", [ScoreMetric("smoke", "min"), "fuel_use"])
def test_an_unknown_metric_is_refused(furnace: Config, monkeypatch: pytest.MonkeyPatch, metric: Any) -> None:
    monkeypatch.setattr(Furnace, "score_metric", lambda problem: metric)
    with pytest.raises(
        ConfigurationError, match=r"Furnace\.score_metric: must return .* heat, fuel_use, got"
    ):
        evaluate(Low(), furnace, 1, 0)


@pytest.mark.parametrize(("mode", "scale", "name"), [("lowest", 1.0, "mode"), ("min", -1.0, "scale")])
def test_an_unclear_direction_is_refused(mode: Any, scale: float, name: str) -> None:
    with pytest.raises(ConfigurationError, match=f"{name}: must be"):
        ScoreMetric("heat", mode, scale)


def with_metric(config: Config, key: str, mode: str) -> Config:
    return build_config(config, {"environment.score_metric": key, "environment.score_mode": mode})


@pytest.mark.parametrize(("key", "lead"), [("heat", -18.0), ("granted", -6.0)])
def test_the_setting_replaces_the_scenarios_metric(furnace: Config, key: str, lead: float) -> None:
    config = with_metric(furnace, key, "max")
    comparison = compared(config, Low(), "full", "idle")
    verdict = comparison.verdict
    assert (verdict.rival, verdict.lead, verdict.unit) == ("full", pytest.approx(lead), f"in {key}")
    assert comparison.cells()[0][2] == key
    metrics, score = task_for(config).score(Low(), 2, 0)
    assert score == earned(scored(metrics, task_for(config))) == metrics[key]


def test_an_unknown_name_is_refused_before_training(furnace: Config, tmp_path: Path) -> None:
    with pytest.raises(
        ConfigurationError,
        match=r"environment\.score_metric: must be one of .*jain.*heat, fuel_use, got 'fuel'",
    ):
        Experiment.start(with_metric(furnace, "fuel", "min"))
    assert not any(tmp_path.iterdir())


def test_the_setting_replaces_the_savings_on_a_price_trace(tmp_path: Path) -> None:
    config = with_metric(priced(tmp_path, [1.0, 0.5] * 6, np.full((12, 2), 4.0), split=6), "waited", "min")
    stored = compared(config.with_value("training.evaluation_episodes", 2), Full(), "random").to_dict()
    assert (stored["score_metric"], stored["verdict"]["unit"]) == ("waited", "in waited")
    assert stored["savings"]["rows"]
