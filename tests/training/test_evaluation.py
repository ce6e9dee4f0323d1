"""Evaluation: identical episodes for all policies, shares of the optimum, intervals and tables."""

import io
import json
from dataclasses import replace
from typing import Any

import numpy as np
import pytest
from rich.console import Console

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.agreement import Agreement
from camac_dra.environment.oracle import record_episodes, solve_oracle
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics import HEURISTICS
from camac_dra.reporting.progress import render_as_text
from camac_dra.training.evaluation.comparison import Comparison, compare
from camac_dra.training.evaluation.episodes import (
    EvaluationResult,
    Reference,
    evaluate,
    reference_points,
    summarise,
)
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.time_limit import time_limit
from tests.environment.problems import problem

SEED = 11
EPISODES = 3


def result(efficiency: list[float], name: str = "some", **measures: list[float]) -> EvaluationResult:
    measures = {"efficiency": efficiency, "reward": efficiency, **measures}
    episodes = {name: np.array(values) for name, values in measures.items()}
    return EvaluationResult(name=name, decides="alone", episodes=episodes)


class ByObservation:
    """Computes its requests from its observations, as a trained policy does."""

    name = "ppo"

    def __init__(self, agreement: Agreement | None = None) -> None:
        self.agreement = agreement

    def begin(self, env: VectorEnvironment) -> None:
        self.decisions = 0

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        # The first column is the new demand of the first resource, in fair shares.
        new = env.state.draw.arrivals[..., 0] / env.constraints.fair_share[:, 0]
        np.testing.assert_allclose(env.observations[..., 0], new, rtol=1e-5)
        self.decisions += 1
        return env.state.offer.most * np.minimum(env.observations[..., :1], 1.0)


# Running -----------------------------------------------------------------------------------------


def test_evaluation_matches_manual_stepping_with_the_same_seed() -> None:
    config = problem()
    env = VectorEnvironment(config, EPISODES, autoreset=False)
    env.reset(SEED)
    while True:
        played = env.step_requests(env.state.offer.most)
        if played.episodes:
            break
    evaluated = evaluate(HEURISTICS["greedy"](), config, EPISODES, SEED)
    assert evaluated.name == "greedy"
    assert set(evaluated.episodes) == set(played.episodes[0])
    for name in played.episodes[0]:
        np.testing.assert_array_equal(
            evaluated.episodes[name], [episode[name] for episode in played.episodes]
        )
    assert (
        evaluated.efficiency != evaluate(HEURISTICS["greedy"](), config, EPISODES, SEED + 1).efficiency
    ).all()


def test_reward_is_measured_before_credit_assignment() -> None:
    marginal = problem(credit="marginal", action_type="discrete")
    evaluated = evaluate(HEURISTICS["greedy"](), marginal, EPISODES, SEED)
    np.testing.assert_allclose(evaluated.episodes["reward"], evaluated.efficiency)
    fair = evaluate(HEURISTICS["greedy"](), problem(reward_function="fairness"), EPISODES, SEED)
    assert (fair.episodes["reward"] != fair.efficiency).all()


def test_trained_policy_is_evaluated_with_its_own_agreement_protocol() -> None:
    config = problem()
    policy = ByObservation()
    alone = evaluate(policy, config, EPISODES, SEED)
    assert policy.decisions == config.max_episode_length
    assert (alone.name, alone.decides, alone.rounds, alone.messages) == ("ppo", "alone", 0, 0)
    agreement = HEURISTICS["greedy_agreed"]().agreement
    agreed = evaluate(ByObservation(agreement), config, EPISODES, SEED)
    assert (agreed.decides, agreed.rounds) == ("together", 1)
    assert (agreed.episodes["conflict_rate"] == 0.0).all()
    assert (alone.episodes["conflict_rate"] > 0.0).any()


def test_central_planner_exchanges_two_messages_per_agent() -> None:
    evaluated = evaluate(HEURISTICS["myopic"](), problem(), 1, SEED)
    assert (evaluated.decides, evaluated.rounds, evaluated.messages) == ("centrally", 2, 8)


# Shares ------------------------------------------------------------------------------------------


def test_share_of_optimum_is_total_efficiency_divided_by_total_optimum() -> None:
    reference = Reference(optimum=np.array([10.0, 20.0]))
    row = summarise([result([4.0, 20.0], jain=[0.5, 1.0])], reference)
    assert row.share_of_oracle == pytest.approx(24.0 / 30.0)
    assert (row.measures["efficiency"], row.measures["jain"]) == (12.0, 0.75)


def test_share_of_optimum_is_none_if_the_optimum_is_not_positive() -> None:
    reference = Reference(optimum=np.array([-2.0, 4.0]))
    row = summarise([result([-2.5, 2.0])], reference)
    assert row.share_of_oracle == pytest.approx(-0.25)
    hopeless = Reference(optimum=np.array([-2.0]))
    row = summarise([result([-2.5])], hopeless)
    assert (row.share_of_oracle, row.interval) == (None, None)


def test_confidence_interval_is_robust_to_an_episode_with_a_near_zero_optimum() -> None:
    reference = Reference(optimum=np.array([30.0, 0.04, 40.0]))
    row = summarise([result([15.0, -5.0, 20.0])], reference)
    assert row.interval is not None
    assert row.interval.low == pytest.approx(0.5)


def test_single_episode_of_a_single_run_has_no_confidence_interval() -> None:
    row = summarise([result([5.0])], Reference(optimum=np.array([10.0])))
    assert (row.share_of_oracle, row.interval) == (0.5, None)


def test_confidence_interval_is_computed_across_runs_when_there_are_several() -> None:
    reference = Reference(optimum=np.full(8, 10.0))
    efficiency = np.arange(1.0, 9.0)
    one = summarise([result(list(efficiency))], reference)
    assert one.runs == 1
    assert one.interval is not None
    assert one.interval.estimate == pytest.approx(0.45)  # the middle half: 3, 4, 5, 6
    assert one.interval.low < 0.4 < 0.5 < one.interval.high
    alike = summarise([result(list(efficiency))] * 5, reference)
    assert alike.runs == 5
    assert alike.interval is not None
    assert alike.interval.estimate == pytest.approx(0.45)
    assert alike.interval.low == pytest.approx(alike.interval.high)  # runs that do not differ


def test_policies_with_the_same_name_share_a_row() -> None:
    reference = Reference(np.ones(EPISODES))
    policies = [
        ByObservation(),
        HEURISTICS["greedy"](),
        ByObservation(),
    ]
    comparison = compare(policies, problem(), EPISODES, SEED, reference)
    assert list(comparison.rows) == ["ppo", "greedy"]
    assert comparison.rows["ppo"].runs == 2


# Comparing ---------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def compared() -> tuple[EnvironmentConfig, Comparison]:
    config = problem()
    return config, compare([make() for make in HEURISTICS.values()], config, EPISODES, SEED)


@pytest.mark.slow
def test_all_policies_are_measured_against_the_same_optimum(compared: Any) -> None:
    config, comparison = compared
    solution = solve_oracle(record_episodes(config, EPISODES, SEED))
    np.testing.assert_allclose(comparison.reference.optimum, solution.efficiency)
    for row in comparison.rows.values():
        assert row.share_of_oracle <= 1.0
        assert row.share_of_oracle == pytest.approx(
            row.measures["efficiency"] / np.mean(comparison.reference.optimum)
        )


@pytest.mark.slow
def test_comparison_serialises_to_json(compared: Any) -> None:
    _, comparison = compared
    data = json.loads(json.dumps(comparison.to_dict(), allow_nan=False))
    assert data["num_episodes"] == EPISODES
    assert [row["name"] for row in data["rows"]] == list(HEURISTICS)
    assert data["rows"][0]["measures"]["lost_share"] > 0.0
    assert data["rows"][0]["interval"]["level"] == 0.95


def printed(comparison: Comparison, width: int = 200) -> str:
    console = Console(file=io.StringIO(), width=width)
    console.print(comparison.table())
    return console.file.getvalue()  # type: ignore[attr-defined]


@pytest.mark.slow
def test_the_table_has_a_line_for_each_policy(compared: Any) -> None:
    _, comparison = compared
    text = printed(comparison)
    table = text.partition("Optimum:")[0]
    text = " ".join(text.split())
    lines = {line.split()[0]: line for line in table.splitlines() if line.strip()}
    assert [name for name in lines if name in HEURISTICS] == list(HEURISTICS)
    assert max(map(len, printed(comparison, width=80).splitlines())) <= 80
    share = comparison.rows["price"].share_of_oracle
    assert f"{100 * share:.1f} %" in lines["price"]
    assert "central" in lines["myopic"]
    assert lines["market_planner"].split()[1] == "jointly"  # the word also fits agents that only talk
    assert "3 held-out episodes, seed 11" in text
    assert "The optimum is" in text
    assert "myopic knows which agents leave in the current step; the agents do not." in text
    assert text.count("; the agents do not.") == 1


@pytest.mark.parametrize(
    ("trained", "rule", "sentences"),
    [
        (
            0.80,
            0.90,
            [
                "a loss against greedy. The mean difference is 10.0 points, in favour of greedy",
                "To beat the baseline",
            ],
        ),
        (0.90, 0.80, ["a win against greedy. The mean difference is 10.0 points, in favour of trained"]),
        (0.902, 0.90, ["a tie with greedy", "To beat the baseline"]),
        (
            1.0,
            0.999,
            [
                "a tie with greedy",
                "There is nothing to learn here",
                "order of service did not matter",
            ],
        ),
    ],
)
def test_table_reports_whether_the_trained_policy_beats_the_best_rule(
    trained: float, rule: float, sentences: list[str]
) -> None:
    reference = Reference(optimum=np.ones(2))
    result = evaluate(HEURISTICS["greedy"](), problem(), 2, SEED)

    def earning(name: str, share: float) -> Any:
        return replace(result, name=name, episodes={**result.episodes, "efficiency": np.full(2, share)})

    runs = [earning("trained", trained), earning("greedy", rule)]
    rows = {run.name: summarise([run], reference) for run in runs}
    comparison = Comparison(rows, reference, 2, SEED)
    text = " ".join(printed(comparison).split())
    assert all(sentence in text for sentence in sentences)
    assert ("--policy greedy" in render_as_text(comparison.table())) is (len(sentences) > 1)
    others_first = dict(reversed(rows.items()))
    assert "simple baseline" not in printed(Comparison(others_first, reference, 1, SEED))


@pytest.mark.parametrize(
    ("served", "guess"), [(1.0, "because it was a weekend."), (0.0, "that no policy can do better.")]
)
def test_table_suggests_checking_the_capacities_when_a_heuristic_is_optimal(
    served: float, guess: str
) -> None:
    result = evaluate(HEURISTICS["greedy"](), problem(), 1, SEED)
    idle = {
        **result.episodes,
        "efficiency": np.ones(1),
        "waited": np.zeros(1),
        "success_rate": np.full(1, served),
    }
    reference = Reference(optimum=np.ones(1))
    rows = {
        name: summarise([replace(result, name=name, episodes=idle)], reference)
        for name in ("trained", "greedy")
    }
    text = " ".join(printed(Comparison(rows, reference, 1, SEED)).split())
    assert f"{guess} If capacities were guessed, put the real ones" in text


def test_table_reports_the_optimality_gap() -> None:
    exact = Reference(optimum=np.ones(1))
    row = summarise([evaluate(HEURISTICS["greedy"](), problem(), 1, SEED)], exact)
    loose = Reference(optimum=np.ones(1), gap=0.034)
    text = " ".join(printed(Comparison({"greedy": row}, loose, 1, SEED)).split())
    assert "the true one is at most 3.4 % lower" in text
    assert "upper bound" not in printed(Comparison({"greedy": row}, exact, 1, SEED))


def test_table_explains_a_missing_optimum() -> None:
    config = problem(coupling="leontief")
    reference = reference_points(config, 1, SEED)
    assert reference.optimum is None
    comparison = compare([HEURISTICS["greedy"]()], config, 1, SEED, reference)
    row = comparison.rows["greedy"]
    assert (row.share_of_oracle, row.interval) == (None, None)
    assert comparison.to_dict()["optimum"] is None
    text = printed(comparison)
    assert "No optimum: environment.backlog_limit" in text
    assert "earned" in text


def test_empty_policy_list_and_zero_episodes_are_rejected() -> None:
    with pytest.raises(ConfigurationError, match=r"policies is empty\. Pass at least one policy"):
        compare([], problem(), 1, SEED)
    with pytest.raises(ConfigurationError, match="num_envs must be at least 1, got 0"):
        evaluate(HEURISTICS["greedy"](), problem(), 0, SEED)


@pytest.mark.slow
def test_optimum_of_the_edge_scenario_is_computed_within_the_time_limit() -> None:
    with time_limit(20.0):
        assert reference_points(build_config("edge").environment, 1, 0).optimum is not None
