"""User-defined allocation mechanisms."""

from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.extra.numpy import arrays

from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.environment import Environment, VectorEnvironment
from camac_dra.environment.allocation import get_mechanism
from camac_dra.environment.allocation.groups import Groups
from camac_dra.utils.errors import ConfigurationError

SMALL = {"num_agents": 3, "max_episode_length": 4}


def halves(requests: np.ndarray, capacity: np.ndarray, groups: Groups, weights: np.ndarray) -> np.ndarray:
    """Halve every request until it fits."""
    assert weights.shape == requests.shape[:2]
    while (groups.load(requests) > capacity).any():
        requests = requests / 2.0
    return requests


@pytest.mark.slow
@given(
    arrays(float, (2, 3, 1), elements=st.floats(0.0, 1e6, allow_subnormal=False)),
    arrays(float, (1, 2, 1), elements=st.floats(0.0, 1e6, allow_subnormal=False)),
)
def test_grants_never_exceed_requests_or_capacity(requests: np.ndarray, capacity: np.ndarray) -> None:
    groups = Groups.from_membership([[1, 1, 0], [0, 1, 1]])
    greedy = get_mechanism(lambda requests, *_: 2.0 * requests + 1.0)
    granted = greedy(requests, capacity, groups)
    assert (granted <= requests).all()
    assert (groups.load(granted) <= capacity * (1.0 + 1e-9)).all()


def test_mechanism_can_be_a_function_or_a_dotted_path() -> None:
    env = VectorEnvironment({**SMALL, "mechanism": halves, "contention": 0.0}, num_envs=2)
    env.reset(0)
    most = env.state.offer.most
    grants = env.grants_of(most)
    # All requests are halved together, so requests and grants differ by one power of 2.
    shares = (grants / most)[most > 0.0]
    assert np.allclose(shares, shares[0])
    assert np.log2(shares[0]) == np.rint(np.log2(shares[0])) < 0.0
    path = f"{__name__}.halves"
    by_path = VectorEnvironment({**SMALL, "mechanism": path, "contention": 0.0}, num_envs=2)
    by_path.reset(0)
    np.testing.assert_array_equal(by_path.grants_of(most), grants)
    assert f"mechanism: {path}" in as_yaml(build_config({"environment": {**SMALL, "mechanism": halves}}))


def serve_sequentially(
    requests: np.ndarray, capacity: np.ndarray, groups: Groups, weights: np.ndarray, most: np.ndarray
) -> np.ndarray:
    """Serve agents sequentially, modifying the arguments in place."""
    granted = np.zeros_like(requests)
    for agent in range(requests.shape[1]):
        granted[:, agent] = np.minimum(requests[:, agent], capacity[:, 0])
        capacity[:, 0] -= granted[:, agent]
    weights *= 0.0
    most -= granted
    return granted


def test_mechanism_may_modify_its_arguments() -> None:
    env = VectorEnvironment({**SMALL, "mechanism": serve_sequentially, "contention": 0.0})
    env.reset(0)
    capacity = env.constraints.capacity.copy()
    most = env.state.offer.most
    weights = env.state.weights.copy()
    asked = most.copy()
    served = VectorEnvironment({**SMALL, "mechanism": "first_come", "contention": 0.0})
    served.reset(0)
    np.testing.assert_allclose(env.grants_of(asked), served.grants_of(asked))
    np.testing.assert_array_equal(env.constraints.capacity, capacity)
    np.testing.assert_array_equal(env.state.offer.most, asked)
    np.testing.assert_array_equal(env.state.weights, weights)


@pytest.mark.parametrize(
    ("mechanism", "message"),
    [
        (
            lambda requests, *_: requests,
            r"must grant at most the capacity, but it granted 2000 where the limit is 1000",
        ),
        (lambda requests, *_: requests + 1.0, r"must grant at most each agent's request"),
        (lambda requests, *_: requests * np.nan, r"must return finite grants of 0 or more, got nan"),
        (lambda requests, *_: -requests, r"must return finite grants of 0 or more, got -"),
        (
            lambda requests, *_: requests[0],
            r"same shape as the requests\. Expected shape \(1, 3, 5\), got \(3, 5\)",
        ),
        (lambda requests: requests, r"\(requests, capacity, groups\) raised TypeError"),
        ("builtins.min", r"min\(requests, capacity, groups\) raised "),  # it has no signature
        ("camac_dra.no_such_rule", r"cannot import .* Pass the dotted path of an importable function"),
        ("fair_shares", r"must be one of proportional, equal, .* got 'fair_shares'"),
    ],
)
def test_invalid_mechanism_is_rejected_at_construction(mechanism: Any, message: str) -> None:
    with pytest.raises(ConfigurationError, match=rf"environment\.mechanism.*{message}"):
        VectorEnvironment({**SMALL, "mechanism": mechanism})


def test_mechanism_can_be_replaced_between_episodes() -> None:
    env = VectorEnvironment({**SMALL, "contention": 0.0})
    env.reset(0)
    most = env.state.offer.most
    proportional = env.grants_of(most)
    env.set_mechanism("equal")
    env.reset(0)
    assert env.config.mechanism == "equal"
    assert not np.allclose(env.grants_of(most), proportional)
    with pytest.raises(ConfigurationError, match="must grant at most"):
        env.set_mechanism(lambda requests, *_: requests)
    assert env.config.mechanism == "equal"


def test_episodes_report_the_denied_fraction_of_each_agents_requests() -> None:
    env = Environment({**SMALL, "contention": 0.0, "max_episode_length": 2})
    env.reset(0)
    asked, granted = np.zeros((2, 3))
    unit = env.core.constraints.unit
    for _ in range(2):
        result = env.advance(dict.fromkeys(env.agent_ids, 9))
        asked += (result.info["requests"][0] / unit).sum(axis=1)
        granted += (result.info["grants"][0] / unit).sum(axis=1)
    assert result.gave_way is not None
    np.testing.assert_allclose(result.gave_way[0], 1.0 - granted / asked)
    assert result.gave_way.max() > 0.1
