"""Tests of deployment metrics against worked examples."""

from collections import Counter
from dataclasses import replace

import numpy as np
import pytest

from camac_dra.coordination.agreement import CommunicationCost
from camac_dra.coordination.plant import Effect
from camac_dra.deployment.runtime import telemetry as module
from camac_dra.deployment.runtime.decision import Decision
from camac_dra.deployment.runtime.ledger import CAPACITY_EXHAUSTED, SHADOW_ONLY, Shortfall
from camac_dra.deployment.runtime.telemetry import Telemetry, format_lines, summary_lines


def outcome(served: list[float], load: float = 0.5) -> Effect:
    amounts = np.array(served)[:, None]
    return Effect(np.array([1.0, 2.0]), amounts, amounts, np.full((2, 1), 4.0), np.array([[load]]))


def summary_of(telemetry: Telemetry):
    return telemetry.summary(telemetry.runtime_summary(9.0, 2, [3.0], {"admitted": 5}))


def test_metrics_match_the_recorded_decisions() -> None:
    telemetry = Telemetry(["cpu"], ["a", "b"], shadow=True)
    decision = Decision(np.zeros((2, 1)), Counter(late=1), cost=CommunicationCost(4, 10, 80, 0.5))
    decision.cost += CommunicationCost(learned_messages=8, learned_bytes=4096, missed_messages=1)
    grants = np.array([[1.0], [2.0]])
    metrics = telemetry.add(decision, grants, outcome([4.0, 2.0]), 0.1, 0.2, over_capacity=False)
    assert (metrics["granted/cpu"], metrics["applied/cpu"]) == (3.0, 6.0)
    assert (metrics["decision/latency"], metrics["fallback/late"]) == (0.1, 1)
    assert (metrics["decision/learned_messages"], metrics["decision/missed_messages"]) == (8, 1)
    second = Decision(np.zeros((2, 1)))
    telemetry.add(second, grants, outcome([4.0, 2.0], 1.5), 0.3, 0.1, over_capacity=True)
    summary = summary_of(telemetry)
    assert (summary.decisions, summary.reward) == (2, 6.0)
    assert (summary.latency_p50, summary.longest_step) == (0.2, 0.2)
    assert summary.jain == pytest.approx(1.5**2 / (2 * 1.25))
    assert (summary.conflict_rate, summary.over_capacity, summary.fallbacks) == (0.5, 1, {"late": 1})
    assert (summary.rounds, summary.messages, summary.message_bytes) == (2.0, 5.0, 40.0)
    learned = (summary.learned_messages, summary.learned_bytes, summary.missed_messages)
    assert learned == (4.0, 2048.0, 0.5)
    assert (summary.deaths, summary.restarts, summary.recovery_p99) == (2, 1, 3.0)
    assert (summary.granted, summary.applied) == ({"cpu": 3.0}, {"cpu": 6.0})
    assert (summary.granted_to, summary.waiting) == (
        {"cpu": {"a": 1.0, "b": 2.0}},
        {"cpu": {"a": 0.0, "b": 2.0}},
    )
    assert "proposed by the agents, per decision: cpu 3 (actual 6)" in format_lines(summary_lines(summary))
    assert "4.0 learned messages, 2.0 KiB per decision; 0.50 late or lost" in format_lines(
        summary_lines(summary)
    )
    assert "2 deaths, 1 restarts, back after 3.0 s" in format_lines(summary_lines(summary))


@pytest.mark.parametrize(
    ("cost", "count"), [(CommunicationCost(learned_messages=8), 0), (CommunicationCost(2, 4, 64), 1)]
)
def test_the_agreement_has_a_line_only_with_a_protocol(cost: CommunicationCost, count: int) -> None:
    telemetry = Telemetry(["cpu"], ["a", "b"])
    grants = np.zeros((2, 1))
    telemetry.add(Decision(grants, cost=cost), grants, outcome([4.0, 2.0]), 0.1, 0.2, over_capacity=False)
    assert format_lines(summary_lines(summary_of(telemetry))).count("Agreement:") == count


def test_latency_history_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("camac_dra.deployment.runtime.runtime_telemetry._MAX_HISTORY", 3)
    telemetry = Telemetry(["cpu"], ["a", "b"])
    for number in range(5):
        decision = Decision(np.zeros((2, 1)))
        grants = np.zeros((2, 1))
        telemetry.add(decision, grants, outcome([4.0, 4.0]), float(number), 0.1, over_capacity=False)
    assert summary_of(telemetry).decisions == 5
    assert summary_of(telemetry).latency_p50 == 3.0


def test_summary_has_default_values_before_the_first_decision() -> None:
    summary = summary_of(Telemetry(["cpu"], ["a", "b"]))
    assert (summary.decisions, summary.latency_p50, summary.jain) == (0, 0.0, 1.0)
    assert "late or lost" not in format_lines(summary_lines(summary))


@pytest.mark.parametrize(
    ("shadow", "line", "why"),
    [
        (False, "99.9% of the work", CAPACITY_EXHAUSTED),
        (True, "99.9% of the work, under the plant's own allocation", SHADOW_ONLY),
    ],
)
def test_share_of_work_done_on_time_is_reported_when_work_has_deadlines(
    shadow: bool, line: str, why: str
) -> None:
    telemetry = Telemetry(["cpu"], ["a", "b"], shadow=shadow)
    no_grants = np.zeros((2, 1))
    shares = []
    for on_time, late in [(0.0, 0.0), (9_999.0, 0.0), (0.0, 1.0)]:
        effect = replace(outcome([0.0, 0.0]), on_time=no_grants + on_time, late=no_grants + late)
        shares.append(
            telemetry.add(Decision(no_grants), no_grants, effect, 0.1, 0.1, False)["allocation/on_time"]
        )
    assert shares == [1.0, 1.0, 0.9999]
    summary = telemetry.summary(
        telemetry.runtime_summary(1.0, 0, [], {}), [Shortfall("b", "cpu", 0.75, CAPACITY_EXHAUSTED)]
    )
    assert summary.on_time == 0.9999
    lines = module.summary_lines(summary)
    assert lines["On time"] == line
    assert lines["Got least"] == f"b: 75% of its cpu work on time; late mostly because {why}"


def test_share_of_work_done_on_time_is_omitted_when_work_has_no_deadlines() -> None:
    telemetry = Telemetry(["cpu"], ["a", "b"])
    no_grants = np.zeros((2, 1))
    assert "allocation/on_time" not in telemetry.add(
        Decision(no_grants), no_grants, outcome([1.0, 1.0]), 0, 0, False
    )
    assert summary_of(telemetry).on_time is None
    assert "On time" not in format_lines(summary_lines(summary_of(telemetry)))


@pytest.mark.parametrize(("leftover", "jain"), [(1e-15, 1.0), (1e-3, 0.9)])
def test_rounding_residue_in_a_queue_is_no_demand(leftover, jain):
    telemetry = Telemetry(["cpu"], ["a", "b"])
    unserved = replace(outcome([4.0, 0.0]), demand=np.array([[4.0], [leftover]]))
    for effect in (outcome([4.0, 4.0]), unserved):
        telemetry.add(Decision(effect.grants), effect.grants, effect, 0.1, 0.1, over_capacity=False)
    assert telemetry.jain() == pytest.approx(jain)
