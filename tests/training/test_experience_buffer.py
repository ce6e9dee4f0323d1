"""The replay buffer: storage, sampling, state and input validation."""

from typing import Any

import numpy as np
import pytest

from camac_dra.models.replay_buffer import ExperienceBuffer
from camac_dra.utils.errors import ConfigurationError, ExperienceError


def experience(t: int, done: bool = False) -> tuple[Any, ...]:
    """Return step ``t``: state t, action t modulo 3, reward t, next state t + 1."""
    return (np.full(2, t), t % 3, float(t), np.full(2, t + 1), done)


def filled(steps: int, **options: Any) -> ExperienceBuffer:
    buffer = ExperienceBuffer(seed=0, **options)
    for t in range(steps):
        buffer.add(experience(t))
    return buffer


def test_buffer_samples_only_from_the_most_recently_added_transitions() -> None:
    buffer = filled(50, max_size=20)
    drawn = [row for _ in range(20) for row in buffer.sample(20)]
    for state, action, reward, next_state, done in drawn:
        t = int(state[0])
        assert (state.shape, state.dtype, action, reward, done) == ((2,), np.float32, t % 3, t, False)
        assert next_state.tolist() == [t + 1, t + 1]
    assert {int(state[0]) for state, *_ in drawn} == set(range(30, 50))


def test_observation_shape_and_done_flag_are_preserved() -> None:
    buffer = ExperienceBuffer(10, seed=0)
    buffer.add((np.ones((3, 4)), 0, 1.0, np.zeros((3, 4)), True))
    state, _, _, next_state, done = buffer.sample(1)[0]
    assert (state.shape, next_state.shape, done) == ((3, 4), (3, 4), True)


def test_buffer_is_ready_only_while_it_contains_enough_transitions() -> None:
    buffer = filled(5)
    assert (len(buffer), buffer.is_ready(5), buffer.is_ready(6)) == (5, True, False)
    buffer.clear()
    assert (len(buffer), buffer.is_ready(1)) == (0, False)
    buffer.add((np.ones(7), 0, 0.0, np.ones(7), False))  # another shape
    assert len(buffer) == 1


def test_restored_buffer_draws_the_same_samples() -> None:
    one = filled(30, max_size=20)
    other = ExperienceBuffer(20, seed=5)
    other.set_state(one.get_state())
    for t in range(3):
        for buffer in (one, other):
            buffer.add(experience(40 + t))
        np.testing.assert_array_equal(one.draw(15).states, other.draw(15).states)
    with pytest.raises(ExperienceError, match=r"has max_size 20, but this buffer has 9"):
        ExperienceBuffer(9).set_state(one.get_state())


@pytest.mark.parametrize(
    ("wrong", "match"),
    [
        ((np.zeros(2), 0, 1.0), "must be .* got 3 entries"),
        ((np.zeros(3), 0, 1.0, np.zeros(3), False), r"must have shape \(2,\), got \(3,\) and \(3,\)"),
        ((np.zeros(2), 0, np.nan, np.zeros(2), False), "reward must be finite, got nan"),
        ((np.full(2, np.inf), 0, 1.0, np.zeros(2), False), "^state must be finite, got inf"),
    ],
)
def test_invalid_transition_is_rejected_and_not_stored(wrong: tuple[Any, ...], match: str) -> None:
    buffer = filled(3)
    with pytest.raises(ExperienceError, match=match):
        buffer.add(wrong)
    assert len(buffer) == 3


def test_invalid_sample_size_or_buffer_capacity_is_rejected() -> None:
    with pytest.raises(ExperienceError, match=r"must be between 1 and the buffer's length \(3\), got 4"):
        filled(3).sample(4)
    with pytest.raises(ConfigurationError, match="max_size must be a whole number of at least 1, got 0"):
        ExperienceBuffer(0)


def stored_actions(buffer: ExperienceBuffer, actions: list[Any]) -> set[str]:
    """Add a transition for each action, and return the distinct actions that are sampled afterwards."""
    for action in actions:
        buffer.add((np.zeros(2), action, 1.0, np.zeros(2), False))
    return {repr(row[1]) for _ in range(100) for row in buffer.sample(1)}


@pytest.mark.parametrize(
    ("added", "sampled"),
    [
        ([0, 0.75, 1], [0.0, 0.75, 1.0]),
        ([[0, 1], [0.5, 0.25]], [[0.0, 1.0], [0.5, 0.25]]),
        ([True, 3], [1, 3]),
        ([np.int8(1), 1000], [1, 1000]),
        ([np.uint8(1), -1], [1, -1]),
        (["up", "down"], ["up", "down"]),
        ([1, "wait", None], [1, "wait", None]),
        ([1, [2]], [1, 2]),
    ],
)
def test_first_action_does_not_narrow_the_type_of_later_ones(added: list[Any], sampled: list[Any]) -> None:
    assert stored_actions(ExperienceBuffer(8, seed=0), added) == set(map(repr, sampled))


@pytest.mark.parametrize(("first", "second"), [([1, 2], 0.5), ([1, 2], [3]), (1, [2, 3])])
def test_action_of_another_shape_is_refused_instead_of_broadcast(first: Any, second: Any) -> None:
    buffer = ExperienceBuffer(8, seed=0)
    with pytest.raises(ExperienceError, match="actions must have shape"):
        stored_actions(buffer, [first, second])
    assert stored_actions(buffer, []) == {repr(first)}


@pytest.mark.parametrize(("max_size", "kept"), [(2, "56"), (5, "23456"), (9, "23456")])
def test_assigned_max_size_keeps_the_latest_transitions(max_size: int, kept: str) -> None:
    buffer = ExperienceBuffer(4, seed=0)
    stored_actions(buffer, list(range(6)))
    buffer.max_size = max_size
    assert stored_actions(buffer, [6]) == set(kept)
