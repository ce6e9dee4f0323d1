"""Every adapter rejects invalid seeds with the same error, and without side effects."""

from collections.abc import Callable
from typing import Any

import numpy as np
import pytest

from camac_dra.environment import (
    Environment,
    RLlibEnvironment,
    ThirdPartyVectorEnvironment,
    VectorEnvironment,
    parallel_env,
)
from camac_dra.utils.errors import ConfigurationError
from tests.environment.problems import problem, random_actions

CONFIG = problem().model_dump()
INVALID_SEEDS = [-1, np.int64(-3), 1.5, 1.0, True, "1", float("nan"), [1, 2], np.array([1])]
ADAPTERS: dict[str, Callable[[], Any]] = {
    "vector": lambda: VectorEnvironment(CONFIG, 2),
    "dicts": lambda: Environment(CONFIG),
    "pettingzoo": lambda: parallel_env(CONFIG),
    "rllib": lambda: RLlibEnvironment(CONFIG),
    "third_party": lambda: ThirdPartyVectorEnvironment(lambda: parallel_env(CONFIG), 2),
}


@pytest.mark.slow
@pytest.mark.parametrize("seed", INVALID_SEEDS, ids=repr)
@pytest.mark.parametrize("adapter", ADAPTERS)
def test_reset_rejects_invalid_seeds(adapter: str, seed: Any) -> None:
    env = ADAPTERS[adapter]()
    with pytest.raises(ConfigurationError, match=r"seed must be a whole number of at least 0, got "):
        env.reset(seed=seed)


@pytest.mark.parametrize("seed", INVALID_SEEDS, ids=repr)
@pytest.mark.parametrize(
    "make",
    [
        VectorEnvironment,
        lambda config, seed: ThirdPartyVectorEnvironment(lambda: parallel_env(config), 1, seed),
    ],
    ids=["vector", "third_party"],
)
def test_constructors_reject_invalid_seeds(make: Callable[..., Any], seed: Any) -> None:
    with pytest.raises(ConfigurationError, match=r"seed must be a whole number of at least 0, got "):
        make(CONFIG, seed=seed)


@pytest.mark.parametrize("adapter", ["vector", "third_party"])
def test_rejected_seed_changes_nothing(adapter: str) -> None:
    shown = []
    for wrong in (False, True):
        env = ADAPTERS[adapter]()
        env.reset(seed=7)
        rng = np.random.default_rng(0)
        env.step(random_actions(problem(), 2, rng))
        if wrong:
            with pytest.raises(ConfigurationError, match="got -1"):
                env.reset(seed=-1)
        shown.append(env.step(random_actions(problem(), 2, rng)).observations)
        shown.append(env.reset())
    np.testing.assert_array_equal(shown[0], shown[2])
    np.testing.assert_array_equal(shown[1], shown[3])


@pytest.mark.parametrize("adapter", ADAPTERS)
def test_python_and_numpy_integers_are_equivalent_seeds(adapter: str) -> None:
    seen = []
    for seed in (2**40, np.uint64(2**40)):
        result = ADAPTERS[adapter]().reset(seed=seed)
        result = result[0] if isinstance(result, tuple) else result
        seen.append(np.stack(list(result.values())) if isinstance(result, dict) else result)
    np.testing.assert_array_equal(seen[0], seen[1])
