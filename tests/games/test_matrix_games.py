"""Matrix games yield the expected payoffs and follow the vector environment interface."""

import numpy as np
import pytest

from camac_dra.utils.errors import ActionError, ConfigurationError
from tests.games.matrix_games import CommonPayoffGame, two_step_game


def test_two_step_game_has_the_expected_transitions_and_payoffs() -> None:
    env = two_step_game(6, 0)
    observations = env.reset(0)
    np.testing.assert_array_equal(observations[0], [[1, 0, 0, 1, 0], [1, 0, 0, 0, 1]])  # state, then agent
    first = env.step(np.array([[0, 0], [0, 1], [1, 0], [1, 0], [1, 1], [1, 1]]))
    assert (first.rewards == 0).all()
    assert not first.done.any()
    assert not first.terminated.any()
    # The first agent's action alone chose the matrix.
    np.testing.assert_array_equal(first.observations[:, 0, :3].argmax(1), [1, 1, 2, 2, 2, 2])
    second = env.step(np.array([[0, 0], [1, 1], [0, 0], [0, 1], [1, 0], [1, 1]]))
    np.testing.assert_array_equal(second.rewards[:, 0], [7, 7, 0, 1, 1, 8])
    np.testing.assert_array_equal(second.rewards[:, 1], second.rewards[:, 0])
    assert second.terminated.all()
    assert second.done.all()
    assert not second.truncated.any()
    assert [episode["reward"] for episode in second.episodes] == [7, 7, 0, 1, 1, 8]
    np.testing.assert_array_equal(second.observations, observations)  # of the next episode
    assert second.final_observations.shape == (6, 2, 5)


def test_game_resumes_from_a_saved_state() -> None:
    one = two_step_game(2, 0)
    two = two_step_game(2, 1)
    one.step(np.array([[1, 0], [0, 0]]))
    two.set_state(one.get_state())
    actions = np.array([[1, 1], [1, 1]])
    first = one.step(actions)
    second = two.step(actions)
    np.testing.assert_array_equal(first.rewards, second.rewards)
    np.testing.assert_array_equal(first.rewards[:, 0], [8, 7])
    assert second.episodes == first.episodes


@pytest.mark.parametrize(
    ("actions", "message"),
    [([[0, 1]], r"shape \(2, 2\), got \(1, 2\)"), ([[0, 2], [0, 0]], r"from 0 to 1, got 0 to 2")],
)
def test_invalid_actions_are_rejected(actions: list[list[int]], message: str) -> None:
    with pytest.raises(ActionError, match=message):
        two_step_game(2, 0).step(np.array(actions))


def test_invalid_game_definitions_are_rejected() -> None:
    with pytest.raises(ConfigurationError, match=r"payoffs must have shape \(S, A, A\), got \(1, 2, 3\)"):
        CommonPayoffGame(1, 0, payoffs=np.zeros((1, 2, 3)))
    with pytest.raises(ConfigurationError, match=r"successors must be from 0 to 0, got 1"):
        CommonPayoffGame(1, 0, payoffs=np.zeros((1, 2, 2)), successors=np.ones((1, 2, 2), int))
    with pytest.raises(ConfigurationError, match=r"num_envs must be at least 1, got 0"):
        two_step_game(0, 0)
