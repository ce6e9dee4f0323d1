"""Edge cases in third-party environments: unusual action spaces, NaN, and equal treatment of baselines."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from gymnasium import spaces

from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.run import main
from camac_dra.training.evaluation.third_party.comparison import RandomActions, run_baseline
from camac_dra.training.training_loop import Status
from camac_dra.utils.errors import ActionError, ConfigurationError
from camac_dra.utils.logger import warn_once
from tests.training.foreign_environments import HERE
from tests.training.small_runs import SignalAfter, resume, train
from tests.training.test_third_party_training import third_party

STRICT = f"{HERE}.Strict"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("algorithm", "box"),
    [("actor_critic", [0.1, 0.3, "float64"]), ("sac", [-2, 3, "int32"])],
)
def test_training_resuming_and_evaluation_support_box_actions_of_any_dtype(
    algorithm: str, box: list[Any], tmp_path: Path
) -> None:
    settings = {"model__type": algorithm, "training__num_epochs": 1, "training__report": False}
    config = third_party(tmp_path, STRICT, environment__factory_options={"box": box}, **settings)
    _, stopped = train(config, SignalAfter(2))
    status, run = resume(stopped)
    assert status is Status.COMPLETE
    assert main(["evaluate", "--checkpoint", str(run), "--episodes", "2", "--trust"]) == 0


def test_non_finite_observation_ends_the_run(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match=r"observation of 'agent_1' must be finite.* in step 2"):
        train(third_party(tmp_path, STRICT, environment__factory_options={"spoiled": 2}))


def test_baseline_episode_ends_when_all_agents_have_terminated() -> None:
    result = run_baseline("random", RandomActions(0), ThirdPartyFactory(STRICT, max_episode_length=20), 2, 0)
    assert result.steps.tolist() == [3, 3]
    assert result.reward.tolist() == [-6.0, -6.0]


def test_baseline_observations_are_validated_as_in_training() -> None:
    with pytest.raises(ConfigurationError, match=r"baseline 'random': .* 'agent_1' must be finite"):
        run_baseline("random", RandomActions(0), ThirdPartyFactory(STRICT, {"spoiled": 2}, 20), 1, 0)


def run_constant(space: spaces.Space, actions: Any) -> Any:
    """Return the action that the environment got from a baseline that always returns ``actions``."""
    seen = []

    def constant(env: Any, observations: Any) -> Any:
        seen.append(env)
        return actions

    run_baseline("constant", constant, ThirdPartyFactory(STRICT, {"own": [space]}, 20), 1, 0)
    return seen[0].received["agent_0"]


@pytest.mark.parametrize(
    ("space", "action", "expected", "warned"),
    [
        (spaces.Box(0.1, 0.3, (1,)), 0.1, [np.float32(0.1)], False),
        (spaces.Box(0.1, 0.3, (1,), np.float64), [0.2], [0.2], False),
        (spaces.Box(0.0, 1.0, (2,)), [5, 0], [1.0, 0.0], True),
        (spaces.Discrete(2), np.True_, 1, False),
        (spaces.MultiDiscrete([2, 2], start=[-1, 0]), [-1.0, 1.0], [-1, 1], False),
    ],
)
def test_baseline_actions_are_cast_and_clipped(
    space: spaces.Space, action: Any, expected: Any, warned: bool, caplog: pytest.LogCaptureFixture
) -> None:
    warn_once.cache_clear()
    assert np.asarray(run_constant(space, {"agent_0": action})).tolist() == expected
    assert ("clipped" in caplog.text) == warned


@pytest.mark.parametrize(
    ("space", "actions", "message"),
    [
        (spaces.Discrete(2), {"agent_0": -1}, r"of 'agent_0' must be in Discrete\(2\), got -1"),
        (spaces.Box(0.0, 1.0, (2,)), {"agent_0": 0.5}, "of 'agent_0' must be in Box"),
        (spaces.Box(0.0, 1.0, (1,)), {"agent_0": np.nan}, "of 'agent_0' must be in Box"),
        (spaces.Discrete(2), {0: 1}, "the key 0, which is not in possible_agents"),
        (spaces.Discrete(2), None, "a dict keyed by agent, got None"),
    ],
)
def test_invalid_action_error_names_the_baseline(space: spaces.Space, actions: Any, message: str) -> None:
    with pytest.raises(ActionError, match=f"baseline 'constant': .*{message}"):
        run_constant(space, actions)


@pytest.mark.parametrize("limits", [np.iinfo(np.int64), np.finfo(np.float64)])
def test_random_baseline_supports_a_box_space_with_extreme_bounds(limits: Any) -> None:
    space = spaces.Box(limits.min, limits.max, (2,), limits.dtype.type)
    factory = ThirdPartyFactory(STRICT, {"own": [space]}, 20)
    assert run_baseline("random", RandomActions(0), factory, 1, 0).steps.tolist() == [3]
