"""Agreement objectives and communication partners."""

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.extra import numpy as arrays

from camac_dra.config.validation import validated
from camac_dra.coordination import make_agreement
from camac_dra.coordination.agreement import OBJECTIVES
from camac_dra.coordination.agreement.protocols import Partners
from camac_dra.environment.allocation.groups import Groups
from camac_dra.environment.allocation.market import clear_market
from camac_dra.environment.topology import Topology
from camac_dra.utils.errors import ConfigurationError

AMOUNTS = arrays.arrays(np.float64, (5, 2), elements=st.floats(0.0, 20.0))


def agreed(name, requests, weights=1.0, queues=None, capacity=np.inf, groups=None) -> np.ndarray:
    """Return the agreed amounts (1, N, R) for the requests (1, N, R)."""
    weights = np.broadcast_to(weights, requests.shape[:2])
    demand = OBJECTIVES[name].demand(requests, weights, np.ones_like(requests) if queues is None else queues)
    groups = groups or Groups.from_membership(np.ones((1, requests.shape[1])))
    shape = (1, groups.num_groups, requests.shape[2])
    return clear_market(demand, np.broadcast_to(capacity, shape), groups, np.array(OBJECTIVES[name].prices))[
        0
    ]


class TestObjectives:
    """How each objective reduces excess requests."""

    def test_proportional_agreement_scales_all_requests_equally(self) -> None:
        requests = np.array([[[6.0], [3.0], [1.0]]])
        kept = agreed("proportional", requests, capacity=5.0)
        np.testing.assert_allclose(kept.ravel(), [3.0, 1.5, 0.5])

    def test_weighted_agreement_favours_agents_with_higher_weights(self) -> None:
        """At high prices, the capacity is shared in proportion to the requests' values (4, 8 and 16)."""
        kept = agreed("weighted", np.full((1, 3, 1), 4.0), weights=[1.0, 2.0, 4.0], capacity=3.5)
        np.testing.assert_allclose(kept.ravel(), [0.5, 1.0, 2.0], rtol=1e-6)

    def test_max_weight_agreement_favours_agents_with_longer_queues(self) -> None:
        kept = agreed("max_weight", np.ones((1, 2, 1)), queues=np.array([[[4.0], [1.0]]]), capacity=1.0)
        assert kept[0, 0, 0] > 2.0 * kept[0, 1, 0]

    @pytest.mark.slow
    @pytest.mark.parametrize("name", OBJECTIVES)
    @given(
        AMOUNTS,
        arrays.arrays(np.float64, 5, elements=st.floats(0.01, 50.0)),
        AMOUNTS,
        arrays.arrays(np.float64, (3, 2), elements=st.floats(0.0, 60.0)),
        arrays.arrays(np.int8, (3, 5), elements=st.integers(0, 1)),
    )
    def test_agreed_requests_fit_the_capacity_without_waste(
        self, name, requests, weights, queues, capacity, members
    ) -> None:
        groups = Groups.from_membership(members)
        kept = agreed(name, requests[None], weights, queues[None], capacity, groups)[0]
        assert (kept <= requests * (1 + 1e-9)).all()
        load = members @ kept
        asked = members @ requests
        assert (load <= capacity * (1 + 1e-6) + 1e-9).all()
        if members.sum(axis=0).max() <= 1:  # with overlaps, a cut in one group leaves room in another
            np.testing.assert_allclose(load, np.minimum(asked, capacity), rtol=1e-6, atol=1e-6)

    def test_requests_for_an_unlimited_resource_are_granted_in_full(self) -> None:
        requests = np.full((1, 3, 2), 7.0)
        kept = agreed("weighted", requests, capacity=[[3.0, np.inf]])
        assert kept[..., 0].sum() == pytest.approx(3.0)
        np.testing.assert_array_equal(kept[..., 1], 7.0)


def test_agents_in_the_same_process_negotiate_as_one_party() -> None:
    names = [f"agent_{i}" for i in range(6)]
    partners = Partners.of(
        "distributed_consensus", Topology.generate("ring", names), np.array([0, 0, 1, 1, 2, 2])
    )
    assert partners.neighbors == [[1, 2], [0, 2], [0, 1]]
    grid = Topology.generate("grid", [f"agent_{i}" for i in range(16)])
    assert Partners.of("distributed_consensus", grid, np.arange(16) // 4).neighbors == [
        [1],
        [0, 2],
        [1, 3],
        [2],
    ]


def test_disconnected_topology_is_rejected() -> None:
    apart = Topology(["a", "b", "c", "d"], [("a", "b"), ("c", "d")])
    with pytest.raises(ConfigurationError, match="needs a connected topology, but this one is disconnected"):
        Partners.of("distributed_consensus", apart, np.arange(4))


def test_make_agreement_accepts_a_full_configuration() -> None:
    config = validated({"environment": {"num_agents": 3}, "coordination": {"protocol": "gossip"}})
    agreement = make_agreement(config)
    assert agreement is not None
    assert (agreement.rounds, agreement.messages) == (2, 6)
    assert make_agreement({"environment": {"num_agents": 3}}) is None
