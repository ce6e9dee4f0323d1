"""Building capacity groups, limits and access rights from the configuration."""

from typing import Any

import numpy as np
import pytest

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.utils.errors import ConfigurationError
from tests.environment.problems import problem

INF = np.inf


def build_constraints(**section: Any) -> Constraints:
    """Return the constraints of 4 agents that share 40 cpu and 8 memory."""
    return Constraints.from_config(problem(constraints=section))


def test_all_agents_share_one_pool_by_default() -> None:
    constraints = build_constraints()
    np.testing.assert_array_equal(constraints.membership, np.ones((1, 4)))
    np.testing.assert_array_equal(constraints.capacity, [[40.0, 8.0]])
    np.testing.assert_array_equal(constraints.fair_share, [[10.0, 2.0]] * 4)
    assert constraints.group_names == ("pool",)
    assert constraints.access is None
    assert np.isinf(constraints.agent_limit).all()


def test_racks_split_the_pool_in_proportion_to_their_size() -> None:
    constraints = Constraints.from_config(problem(num_agents=5, constraints={"num_groups": 2}))
    np.testing.assert_array_equal(constraints.membership, [[1, 1, 1, 0, 0], [0, 0, 0, 1, 1]])
    np.testing.assert_allclose(constraints.capacity, [[24.0, 4.8], [16.0, 3.2]])
    np.testing.assert_allclose(constraints.fair_share, [[8.0, 1.6]] * 5)
    assert constraints.group_names == ("rack_0", "rack_1")


def test_explicit_groups_are_created_in_addition_to_the_shared_pool() -> None:
    groups = [
        {"name": "cell", "agents": [0, "agent_1"], "limits": {"cpu": 6.0}},
        {"name": "feeder", "agents": [1], "limits": {"cpu": 50.0, "memory": 1.0}},
    ]
    constraints = build_constraints(groups=groups)
    assert constraints.num_groups == 3
    assert constraints.group_names == ("pool", "cell", "feeder")
    np.testing.assert_array_equal(constraints.membership, [[1, 1, 1, 1], [1, 1, 0, 0], [0, 1, 0, 0]])
    np.testing.assert_array_equal(constraints.capacity, [[40.0, 8.0], [6.0, INF], [50.0, 1.0]])
    np.testing.assert_allclose(constraints.fair_share, [[3.0, 2.0], [3.0, 1.0], [10.0, 2.0], [10.0, 2.0]])


def test_constraints_reflect_the_configured_agent_limits_and_resource_access() -> None:
    constraints = build_constraints(agent_limits={"memory": 1.5}, access={"cpu": [0, "agent_3"]})
    np.testing.assert_array_equal(constraints.agent_limit, [[INF, 1.5]] * 4)
    np.testing.assert_array_equal(constraints.access, [[1, 1], [0, 1], [0, 1], [1, 1]])
    np.testing.assert_array_equal(constraints.fair_share, [[20.0, 2.0]] * 4)  # among agents with access


def test_agents_lose_access_to_a_resource_when_their_group_has_zero_capacity_for_it() -> None:
    constraints = build_constraints(groups=[{"name": "cell", "agents": [0, 1], "limits": {"cpu": 0.0}}])
    np.testing.assert_array_equal(constraints.access, [[0, 1], [0, 1], [1, 1], [1, 1]])
    np.testing.assert_array_equal(constraints.fair_share[2:], [[20.0, 2.0]] * 2)
    assert (constraints.fair_share > 0.0).all()


def test_fair_share_is_the_agent_limit_if_capacity_is_unlimited() -> None:
    membership = np.array([[1.0, 0.0]])  # (K, N)
    constraints = Constraints.build(membership, np.array([[4.0, INF]]), np.array([[9.0, 3.0], [5.0, 6.0]]))
    np.testing.assert_array_equal(constraints.fair_share, [[4.0, 3.0], [5.0, 6.0]])


def test_racks_and_explicit_groups_are_mutually_exclusive() -> None:
    message = r"num_groups and groups cannot be used together.* is 2, and groups defines 1 group"
    with pytest.raises(ConfigurationError, match=message):
        build_constraints(num_groups=2, groups=[{"name": "a", "agents": [0], "limits": {}}])
