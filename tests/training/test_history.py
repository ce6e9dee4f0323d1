"""The training history: aligned columns, bounded size and a lossless JSON round trip."""

import json
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from camac_dra.training.metrics import (
    MAX_BREAKDOWN_SIZE,
    RECENT_EPISODES,
    TrainingHistory,
    agent_breakdown,
    breakdown_scalars,
    iteration_row,
    policy_breakdown,
)
from camac_dra.utils.errors import CheckpointError
from camac_dra.utils.files import json_bytes

Numbers = st.floats(allow_nan=False, allow_infinity=False)


@pytest.mark.slow
@given(st.lists(st.dictionaries(st.sampled_from(["loss", "jain", "reward"]), Numbers), max_size=8))
def test_curves_have_one_entry_per_iteration(rows: list[dict[str, float]]) -> None:
    history = TrainingHistory()
    for i, row in enumerate(rows):
        history.add_iteration({"iteration": i + 1, **row}, [])
    assert history.iterations == len(rows)
    for name, column in history.curves.items():
        assert column == [{"iteration": i + 1, **row}.get(name) for i, row in enumerate(rows)]


def test_history_stays_bounded_and_spans_the_whole_run() -> None:
    """The history is written with every checkpoint, so unbounded growth would slow down long runs."""
    history = TrainingHistory()
    for iteration in range(1, 20_001):
        history.add_iteration({"iteration": iteration}, [{"reward": float(iteration)}])
        history.add_evaluation({"iteration": iteration, "score": 9.0 if iteration in (777, 888) else 1.0})
        if iteration == 5_000:
            history = TrainingHistory.from_metrics(json.loads(json_bytes(history.to_metrics())))
    kept = history.curves["iteration"]
    assert len(json_bytes(history.to_metrics())) < 500_000
    assert (history.iterations, kept[0]) == (20_000, 1)
    assert 500 <= len(kept) <= 1_000
    assert set(np.diff(kept)) == {kept[1] - kept[0]}
    assert kept[-1] > 19_900
    assert history.episode_rewards[-1] == 20_000
    evaluated = [evaluation["iteration"] for evaluation in history.evaluations]
    assert (evaluated[0], evaluated[-1]) == (1, 20_000)
    assert 250 <= len(evaluated) <= 1_000
    assert max(np.diff(evaluated)) < 20_000 / 100, "the whole run is covered"
    best = max(history.evaluations, key=lambda evaluation: evaluation["score"])
    assert best["iteration"] == 777, "the earliest best evaluation is always kept"


@given(st.lists(st.tuples(Numbers, st.floats(0, 1)), max_size=5))
def test_json_round_trip_is_exact(episodes: list[tuple[float, float]]) -> None:
    history = TrainingHistory(evaluations=[{"score": 0.1 + 0.2}], seconds=1 / 3)
    ended = [{"reward": reward, "success_rate": success} for reward, success in episodes]
    history.add_iteration({"iteration": 1, "loss": 1 / 7}, ended)
    assert TrainingHistory.from_metrics(json.loads(json_bytes(history.to_metrics()))) == history


def test_training_metrics_list_the_reward_and_loss_of_each_finished_episode() -> None:
    history = TrainingHistory()
    for loss in (2.0, 1.0):
        ended = [{"reward": 10.0 * loss, "success_rate": loss - 1.0}] * RECENT_EPISODES
        history.add_iteration({"iteration": 1, "loss": loss}, ended)
    training = history.to_metrics()["training"]
    assert training["episode_rewards"] == [20.0] * RECENT_EPISODES + [10.0] * RECENT_EPISODES
    assert training["episode_losses"] == [2.0] * RECENT_EPISODES + [1.0] * RECENT_EPISODES
    assert training["success_rate"] == 0.0


@pytest.mark.parametrize("damage", [{"curves": None}, {"timing": {}}, {"training": []}])
def test_damaged_metrics_are_rejected(damage: dict[str, Any]) -> None:
    with pytest.raises(CheckpointError, match=r"the checkpoint's metrics.json is damaged"):
        TrainingHistory.from_metrics({**TrainingHistory().to_metrics(), **damage})


def test_iteration_row_averages_over_policies_and_omits_non_finite_metrics() -> None:
    result = {
        "learners": {
            "agent_0": {"loss": 1.0, "entropy": float("nan")},
            "agent_1": {"loss": 3.0, "entropy": 1.0},
        },
    }
    counters = {"iterations": 4, "env_steps": 80}
    assert iteration_row(result, counters, []) == {"iteration": 4, "env_steps": 80, "loss": 2.0}
    row = iteration_row(result, counters, [{"jain": 0.5}, {"jain": 1.0}])
    assert row["jain"] == 0.75


def result_with(losses: list[float]) -> dict[str, Any]:
    metrics = {f"agent_{i}": {"loss": loss, "epsilon": 0.1} for i, loss in enumerate(losses)}
    return {"learners": metrics}


def test_metrics_are_broken_down_by_policy_and_by_agent() -> None:
    breakdown = policy_breakdown(result_with([1.0, 3.0, float("nan")]))
    assert breakdown == {"loss": {"agent_0": 1.0, "agent_1": 3.0}}
    assert breakdown_scalars("policy", ["agent_0", "agent_1", "agent_2"], breakdown) == {
        "loss_by_policy/agent_0": 1.0,
        "loss_by_policy/agent_1": 3.0,
    }
    returns = np.array(
        [[1.0, 2.0], [3.0, 4.0], [np.nan, 9.0]]
    )  # the last episode was not seen from its start
    assert agent_breakdown(["a", "b"], returns) == {"reward": {"a": 2.0, "b": 3.0}}
    assert agent_breakdown(["a", "b"], returns[2:]) == {}


def test_one_diverging_policy_among_a_thousand_is_identified() -> None:
    losses = [1.0 + i / 1000 for i in range(1000)]
    losses[517] = 1e6
    breakdown = policy_breakdown(result_with(losses))
    names = [f"agent_{i}" for i in range(1000)]
    assert breakdown_scalars("policy", names, breakdown) == {
        "loss_by_policy/least": 1.0,
        "loss_by_policy/least_of": 0,
        "loss_by_policy/most": 1e6,
        "loss_by_policy/most_of": 517,
    }
    history = TrainingHistory(by_policy=breakdown)
    written = json.loads(json_bytes(history.to_metrics()))["by_policy"]["loss"]
    assert len(written) == MAX_BREAKDOWN_SIZE
    assert list(written.items())[-1] == ("agent_517", 1e6)
    assert TrainingHistory.from_metrics(history.to_metrics()).to_metrics() == history.to_metrics()
