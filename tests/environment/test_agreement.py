"""Agreements that adjust requests before contention."""

import numpy as np

from camac_dra.environment.agreement import AgreementContext, PerfectAgreement, in_fair_shares
from camac_dra.environment.vector_environment import VectorEnvironment
from tests.environment.problems import EVENTFUL, problem


def test_perfect_agreement_protocol_lowers_requests_until_they_fit_the_capacity() -> None:
    groups = [{"name": "cell", "agents": [0, 1], "limits": {"cpu": 4.0}}]
    config = problem(EVENTFUL, constraints={"groups": groups})
    env = VectorEnvironment(config, 3, agreement=PerfectAgreement())
    env.reset()
    for _ in range(12):
        intended = env.requests_from_actions(np.full((3, 4), 9))
        result = env.step(np.full((3, 4), 9))
        info = result.info
        assert (info["requests"] <= intended).all()
        assert info["overload"].max() < 1e-9
        np.testing.assert_allclose(info["grants"], info["requests"], rtol=1e-8)
    assert all(metrics["conflict_rate"] == 0.0 for metrics in result.episodes)


class Greedy:
    """Returns more than was requested, and records its context."""

    rounds = 0
    messages = 0

    def __call__(self, requests: np.ndarray, context: AgreementContext) -> np.ndarray:
        self.context = context
        return requests * 2.0 + 1.0


def test_agreement_protocol_can_only_lower_requests() -> None:
    config = problem(EVENTFUL)
    env = VectorEnvironment(config, 2, agreement=Greedy())
    env.reset()
    for _ in range(12):
        intended = env.requests_from_actions(np.full((2, 4), 5))
        np.testing.assert_array_equal(env.step(np.full((2, 4), 5)).info["requests"], intended)


def test_agreement_protocol_receives_the_current_weights_capacities_and_queues() -> None:
    agreement = Greedy()
    env = VectorEnvironment(problem(EVENTFUL), 2, agreement=agreement)
    env.reset()
    for _ in range(12):
        state = env.state
        weights = state.weights
        capacity = state.capacity
        max_request = env.state.offer.most
        env.step(np.full((2, 4), 5))
        context = agreement.context
        assert context.groups is env.constraints.groups
        np.testing.assert_array_equal(context.weights, weights)
        np.testing.assert_array_equal(context.capacity, capacity)
        nominal = np.array([40.0, 8.0]) / 4  # of four agents, including absent ones
        np.testing.assert_allclose(context.queues, max_request / nominal, rtol=1e-12)


def test_dividing_by_a_zero_or_infinite_fair_share_gives_zero() -> None:
    fair_share = np.array([[2.0, 0.0, np.inf]])
    np.testing.assert_array_equal(in_fair_shares(np.array([[3.0, 3.0, 3.0]]), fair_share), [[1.5, 0.0, 0.0]])
