"""The environment catches NaN and infinity from user-defined dynamics."""

import numpy as np
import pytest

from camac_dra.environment import VectorEnvironment
from camac_dra.environment.finite import all_finite
from camac_dra.utils.errors import ConfigurationError


@pytest.mark.parametrize(
    ("values", "expected"),
    [([], True), ([3e38, -3e38], True), ([0.0, np.nan], False), ([np.inf, -np.inf], False), ([1e39], False)],
)
def test_finiteness_check_fails_for_values_beyond_the_float32_range(
    values: list[float], expected: bool
) -> None:
    assert all_finite(np.array(values)) is expected
    with np.errstate(over="ignore"):
        single = np.array(values, np.float32)
    assert all_finite(single) is expected


@pytest.mark.parametrize("number", ["nan", "inf", "1e60"])
@pytest.mark.parametrize(
    ("array", "step", "message"),
    [
        ("features", 0, "Offer.features {} observations"),
        ("features", 3, "Offer.features {} observations"),  # the final observation
        ("served", 1, "Outcome.served {} rewards"),  # marginal credit spreads it to all agents
    ],
)
def test_non_finite_value_error_names_the_agent_and_the_step(
    array: str, step: int, message: str, number: str
) -> None:
    options = {"array": array, "step": step, "number": number}
    dynamics = {"kind": "tests.environment.spoiled.Spoiled", "options": options}
    env = VectorEnvironment({"num_agents": 3, "max_episode_length": 3, "dynamics": dynamics}, 2)

    def rollout() -> None:
        env.reset()
        for _ in range(3):
            env.step(np.ones((2, 3), int))

    with (
        np.errstate(all="ignore"),
        pytest.raises(ConfigurationError, match=message.format(f"of 'agent_2' .* step {step} .* All")),
    ):
        rollout()


def test_tiny_scenario_feature_keeps_its_value_in_the_observation():
    options = {"array": "features", "step": 0, "number": "1e-20"}
    dynamics = {"kind": "tests.environment.spoiled.Spoiled", "options": options}
    assert np.float32(1e-20) in VectorEnvironment({"num_agents": 3, "dynamics": dynamics}, 2).reset()
