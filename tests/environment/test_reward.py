"""Custom reward functions, team credit and fairness rewards."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from camac_dra.environment.rewards.reward import load_reward_fn, share_among_team
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ConfigurationError
from tests.environment.problems import CONSTANT, problem

NOT_CALLABLE = 3


def array_reward(agent_id: str, allocation: np.ndarray, resources: np.ndarray) -> np.ndarray:
    """Return an array reward, and overwrite the arguments to check that they are copies."""
    share = allocation / resources + float(agent_id[-1])
    allocation[:] = resources[:] = np.nan
    return share


WEIGHT = torch.ones(1, requires_grad=True)  # cannot be converted to an array


def stepped(level: int = 5, **settings: Any) -> Any:
    env = VectorEnvironment(problem(max_episode_length=3, **settings), 2)
    env.reset()
    return env.step(np.full((2, 4), level))


@pytest.mark.parametrize("reward_fn", [array_reward, f"{__name__}.array_reward"])
def test_custom_reward_function_receives_grants_divided_by_the_fair_share(reward_fn: Any) -> None:
    result = stepped(reward_fn=reward_fn)
    expected = (result.info["grants"] / np.array([10.0, 2.0])).mean(axis=2) + np.arange(4)
    np.testing.assert_allclose(result.rewards, expected)
    assert np.isfinite(result.info["backlog"]).all()


def test_custom_reward_supports_team_credit() -> None:
    own = stepped(reward_fn=array_reward)
    team = stepped(reward_fn=array_reward, credit="team")
    np.testing.assert_allclose(team.rewards, np.repeat(own.rewards.mean(axis=1, keepdims=True), 4, axis=1))


@pytest.mark.parametrize("returned", [np.nan, np.inf, None, "much", [], [1.0, np.nan], {}, WEIGHT])
def test_custom_reward_must_be_finite(returned: Any) -> None:
    with pytest.raises(
        ConfigurationError, match=r"reward_fn: must return a finite number .* agent_id='agent_0' and"
    ):
        stepped(reward_fn=lambda *_: returned)


def broken(agent_id: str, allocation: np.ndarray, resources: np.ndarray) -> float:
    raise KeyError("cpu")


def of_two_arguments(agent_id: str, allocation: np.ndarray) -> float:
    return 0.0


@pytest.mark.parametrize(
    ("reward_fn", "message"),
    [
        (
            broken,
            r"broken\(agent_id, allocation, resources\) raised KeyError: 'cpu'",
        ),
        (
            of_two_arguments,
            r"of_two_arguments\(.*\) raised TypeError: .* 2 positional",
        ),
    ],
)
def test_custom_reward_errors_name_the_setting(reward_fn: Any, message: str) -> None:
    with pytest.raises(ConfigurationError, match=rf"environment\.reward_fn: {message}") as raised:
        stepped(reward_fn=reward_fn)
    assert isinstance(raised.value.__cause__, KeyError | TypeError)


@pytest.mark.parametrize("path", ["nowhere", "nowhere.at_all", f"{__name__}.missing", "", "math."])
def test_reward_function_path_must_be_importable(path: str) -> None:
    with pytest.raises(
        ConfigurationError, match=r"environment\.reward_fn: cannot import .* Pass the dotted path"
    ):
        load_reward_fn(path)


@pytest.mark.parametrize("text", ["def reward(:", "raise RuntimeError('no key')"])
def test_import_error_names_the_setting(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    (tmp_path / "broken_rewards.py").write_text(text)
    monkeypatch.syspath_prepend(tmp_path)
    message = (
        r"environment\.reward_fn: cannot import 'broken_rewards\.reward' \((SyntaxError|RuntimeError: no)"
    )
    with pytest.raises(ConfigurationError, match=message):
        load_reward_fn("broken_rewards.reward")


def test_reward_function_path_must_refer_to_a_callable() -> None:
    with pytest.raises(ConfigurationError, match=r"NOT_CALLABLE' must be callable, got int"):
        load_reward_fn(f"{__name__}.NOT_CALLABLE")


def test_team_reward_is_averaged_over_the_present_agents() -> None:
    rewards = np.array([[1.0, 2.0, 6.0], [1.0, 2.0, 3.0]])  # (B, N)
    np.testing.assert_allclose(share_among_team(rewards, None), [[3.0] * 3, [2.0] * 3])
    present = np.array([[True, True, False], [False, False, False]])
    np.testing.assert_allclose(share_among_team(rewards, present), [[1.5] * 3, [0.0] * 3])


def total_reward(requests: list[list[float]], reward_function: str) -> float:
    """Return the total reward of two agents that share 10 units and each demand 2.5 per step.

    That is half a fair share. The price of a unit is half its value.
    """
    section = {"num_agents": 2, "num_resources": 1, "resource_limits": {"cpu": 10.0}, "credit": "team"}
    config = problem(
        {**CONSTANT, "load": 0.5, "price_base": 0.5},
        **section,
        weights=[1.0, 1.0],
        holding_cost=0.0,
        max_episode_length=len(requests),
        reward_function=reward_function,
    )
    env = VectorEnvironment(config, 1)
    env.reset()
    return sum(float(env.step_requests(np.array(r)[None, :, None]).rewards.sum()) for r in requests)


@pytest.mark.parametrize(
    ("requests", "fairness", "efficiency"),
    [
        ([[0, 0], [0, 0]], 0.0, 0.0),  # no service earns no fairness reward
        ([[2.5, 2.5], [2.5, 2.5]], 2.0, 1.0),  # both are fully served, two fair shares in total
        ([[1.25, 1.25], [1.25, 1.25]], 1.0, 0.5),  # all get half
        ([[2.5, 0], [2.5, 0]], 0.5, 0.5),  # the same total, but all to one agent: half as good
        ([[2.5, 0], [2.5, 2.5]], 1.5 * 1.5**2 / (2 * 1.25), 0.75),  # one has all, the other half
        ([[2.5, 0], [2.5, 5]], 2.0, 1.0),  # the waiting agent has caught up
    ],
)
def test_fairness_reward_favours_even_service(
    requests: list[list[float]], fairness: float, efficiency: float
) -> None:
    assert total_reward(requests, "efficiency") == pytest.approx(efficiency)
    assert total_reward(requests, "fairness") == pytest.approx(fairness)
    assert total_reward(requests, "hybrid") == pytest.approx(0.7 * efficiency + 0.3 * fairness)
