"""Tests of merging valid, late and invalid answers into one decision."""

from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from camac_dra.coordination.agreement import CommunicationCost
from camac_dra.coordination.plant import PlantState
from camac_dra.deployment.runtime.decision import AgentAnswer, merge_answers
from camac_dra.environment.allocation.groups import Groups
from camac_dra.utils.errors import PlantError

N = 4
R = 2
MEMBERS = [np.array([0, 1]), np.array([2]), np.array([3])]


def state(askable: float = 5.0, capacity: float = 8.0, present: list[bool] | None = None) -> PlantState:
    is_present = np.array(present or [True] * N)
    return PlantState(
        step=7,
        observations=np.arange(N * 3, dtype=np.float32).reshape(N, 3),
        present=is_present,
        askable=np.full((N, R), askable) * is_present[:, None],
        fair_share=np.full((N, R), capacity / N),
        capacity=np.full((1, R), capacity),
        weights=np.array([1.0, 2.0, 4.0, 1.0]),
    )


def answer(rows: list[float], **fields) -> AgentAnswer:
    return AgentAnswer(7, np.repeat(np.array(rows, float)[:, None], R, axis=1), **fields)


def merge(answers, quorum=0.5, dead=(), **changes):
    return merge_answers(
        state(**changes), MEMBERS, answers, dead, Groups.from_membership(np.ones((1, N))), quorum
    )


def test_each_process_receives_only_its_agents_state() -> None:
    host_state = state().of(MEMBERS[1])
    assert host_state.step == 7
    assert host_state.observations.tolist() == [[6.0, 7.0, 8.0]]
    assert host_state.weights.tolist() == [4.0]
    assert host_state.capacity.tolist() == [[8.0, 8.0]]


def test_valid_agent_answers_are_merged_without_fallbacks() -> None:
    decision = merge(
        {
            0: answer([3.0, 4.0], cost=CommunicationCost(5, 10, 99)),
            1: answer([1.0], cost=CommunicationCost(6, 5)),
            2: answer([9.0]),
        }
    )
    assert decision.requests[:, 0].tolist() == [3.0, 4.0, 1.0, 5.0]  # the last is clipped to its maximum
    assert not decision.fallbacks
    assert decision.cost == CommunicationCost(6, 15, 99)


def test_dead_and_late_agents_fall_back_to_their_fair_share() -> None:
    decision = merge({0: answer([1.0, 1.0])}, dead=[1])
    assert decision.requests[:, 0].tolist() == [1.0, 1.0, 2.0, 2.0]
    assert decision.fallbacks == {"dead": 1, "late": 1}


def test_answers_more_than_one_step_old_are_not_used() -> None:
    before = AgentAnswer(6, np.full((1, R), 1.0))
    older = AgentAnswer(5, np.full((1, R), 1.0))
    decision = merge({0: answer([1.0, 1.0]), 1: before, 2: older})
    assert decision.requests[:, 0].tolist() == [1.0, 1.0, 1.0, 2.0]
    assert decision.fallbacks == {"outdated": 1, "late": 1}


def test_only_the_agent_with_a_non_finite_observation_falls_back() -> None:
    plant_state = state()
    plant_state.observations[1, 2] = np.nan
    assert np.isfinite(plant_state.of(MEMBERS[0]).observations).all()
    answers = {0: answer([1.0, 1.0]), 1: answer([1.0]), 2: answer([1.0])}
    decision = merge_answers(plant_state, MEMBERS, answers, (), Groups.from_membership(np.ones((1, N))), 0.5)
    assert decision.requests[:, 0].tolist() == [1.0, 2.0, 1.0, 1.0]
    assert decision.fallbacks == {"not_finite": 1}


@pytest.mark.parametrize("name", ["askable", "fair_share", "weights", "capacity"])
def test_nan_in_the_plant_state_is_rejected(name: str) -> None:
    amounts = getattr(state(), name).copy()
    amounts[0] = np.nan
    with pytest.raises(PlantError, match=f"observed {name} must be non-negative and not NaN, got nan at"):
        replace(state(), **{name: amounts})


@pytest.mark.parametrize("bad", [np.nan, np.inf, -1.0])
def test_invalid_request_makes_only_that_agent_fall_back(bad: float) -> None:
    decision = merge({0: answer([bad, 1.0]), 1: answer([1.0]), 2: answer([1.0])})
    assert decision.requests[:, 0].tolist() == [2.0, 1.0, 1.0, 1.0]
    assert decision.fallbacks == {"not_finite": 1}


def test_agents_fall_back_to_their_fair_share_if_their_answer_has_the_wrong_shape() -> None:
    decision = merge({0: answer([1.0]), 1: answer([1.0]), 2: answer([1.0])}, quorum=0.25)
    assert decision.requests[:, 0].tolist() == [2.0, 2.0, 1.0, 1.0]
    assert decision.fallbacks == {"not_finite": 2}


def test_requests_are_scaled_to_capacity_after_a_fallback() -> None:
    decision = merge({0: answer([5.0, 5.0]), 2: answer([5.0])})
    np.testing.assert_allclose(decision.requests.sum(axis=0), 8.0)
    np.testing.assert_allclose(decision.requests[:, 0], np.array([5, 5, 2, 5]) * 8 / 17)


def test_requests_are_scaled_to_capacity_when_agents_fail_to_agree_fully() -> None:
    decision = merge(
        {0: answer([4.0, 4.0], cost=CommunicationCost(residual=0.3)), 1: answer([4.0]), 2: answer([4.0])}
    )
    assert decision.cost.residual == 0.3
    assert not decision.fallbacks
    np.testing.assert_allclose(decision.requests[:, 0], 2.0)


def test_all_agents_get_their_fair_share_without_a_quorum() -> None:
    decision = merge({0: answer([0.0, 0.0])}, quorum=0.6, dead=[1, 2])
    assert decision.requests[:, 0].tolist() == [2.0] * N
    assert decision.fallbacks == {"dead": 2, "no_quorum": 4}


def test_absent_agents_get_a_zero_request_instead_of_a_fallback() -> None:
    decision = merge({0: answer([1.0, np.nan]), 2: answer([1.0])}, present=[True, False, False, True])
    assert decision.requests[:, 0].tolist() == [1.0, 0.0, 0.0, 1.0]
    assert not decision.fallbacks


ANSWERS = st.lists(st.floats(allow_nan=True), min_size=1, max_size=3).map(answer)


@pytest.mark.slow
@given(
    st.dictionaries(st.integers(0, 2), ANSWERS),
    st.sets(st.integers(0, 2)),
    st.floats(0, 1),
    st.lists(st.booleans(), min_size=4, max_size=4),
)
def test_requests_are_valid_for_arbitrary_answers(answers, dead, quorum, present) -> None:
    expected_state = state(present=present)
    decision = merge(answers, quorum, dead, present=present)
    assert np.isfinite(decision.requests).all()
    assert (decision.requests >= 0.0).all()
    assert (decision.requests <= expected_state.askable).all()
    if decision.fallbacks:
        assert (decision.requests.sum(axis=0) <= 8.0 * (1 + 1e-9)).all()
