"""Tests of the agent process, without Ray."""

import pickle
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import numpy as np

from camac_dra.coordination.message_bus import MessageBus
from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.deployment.runtime.allocation_host import AgentHost
from camac_dra.deployment.runtime.decision import DecisionInputs
from camac_dra.deployment.runtime.host import HostSpec
from camac_dra.environment.allocation.market import PRICES, clear_market
from camac_dra.models import AttentionNetwork, as_policy
from tests.deployment.small_deployments import ConstantPolicy, make_config

MAILBOXES = {"agent_0": "agent_0", "agent_1": "agent_0", "agent_2": "agent_2", "agent_3": "agent_2"}


def test_absent_agents_request_nothing() -> None:
    config = make_config()
    state = SimulatedPlant(config.environment, 1).observe()
    with MessageBus(backend="local") as bus:
        host = AgentHost(
            HostSpec((0, 1), config.environment, config.coordination, ConstantPolicy(3), MAILBOXES), bus
        )
        host_state = replace(state.of(host.agent_indices), present=np.array([True, False]))
        requests = host.decide(DecisionInputs(host_state, 1.0)).requests
    assert requests[0].any()
    assert not requests[1].any()


def test_pickled_model_wrapped_with_as_policy_runs_in_the_host() -> None:
    config = make_config()
    policy = as_policy(AttentionNetwork(input_dim=64, num_heads=8, seed=1), 10, seed=1)
    plant = SimulatedPlant(config.environment, 3)
    state = plant.observe()
    expected = plant.env.requests_from_actions(policy.actions(state.observations[None]))[0]
    unpickled = pickle.loads(pickle.dumps(policy))
    with MessageBus(backend="local") as bus:
        spec = HostSpec((0, 1, 2, 3), config.environment, config.coordination, unpickled, MAILBOXES)
        requests = AgentHost(spec, bus).decide(DecisionInputs(state, 1.0)).requests
    np.testing.assert_allclose(requests, expected)
    assert requests.any()


def test_neighbour_states_are_shared_every_sync_interval() -> None:
    config = make_config(sync_interval=3)
    plant = SimulatedPlant(config.environment, 3)
    policy = ConstantPolicy(3)
    state = plant.observe()
    with MessageBus(backend="local") as bus:

        def host(*agents: int) -> AgentHost:
            return AgentHost(
                HostSpec(agents, config.environment, config.coordination, policy, MAILBOXES), bus
            )

        first = host(0, 1)
        second = host(2, 3)
        assert first.get_status(0)["known_states"] == 0
        for step in range(5):
            now = replace(state, step=step, askable=np.full_like(state.askable, step))
            for agent_host in (first, second):
                agent_host.decide(DecisionInputs(now.of(agent_host.agent_indices), 1.0))
        shared, newest = (dict.fromkeys(plant.env.resource_ids, amount) for amount in (3.0, 4.0))
        status = {
            "agent_id": "agent_1",
            "neighbors": 2,
            "known_states": 2,
            "decisions": 5,
            "neighbor_states": {"agent_0": newest, "agent_2": shared},  # the first is in its own process
        }
        assert first.get_status(1) == status
        for cut, known in ((frozenset(["agent_0", "agent_1"]), 1), (frozenset(), 2)):
            second.decide(DecisionInputs(now.of(second.agent_indices), 1.0, cut=cut))
            assert second.get_status(3)["known_states"] == known
        bus.unregister("agent_0")
        restarted = host(0, 1)
        assert restarted.get_status(1) == {
            **status,
            "known_states": 1,
            "decisions": 0,
            "neighbor_states": {"agent_2": newest},  # shared with its seventh decision
        }


class Bidder:
    """A policy that bids less at higher prices and records its observations."""

    def __init__(self) -> None:
        self.seen: list[np.ndarray] = []

    def actions(self, observations: np.ndarray, agents: Any = None) -> np.ndarray:
        self.seen.append(observations[0])
        sensitivity = 1.0 + np.asarray(agents)[:, None, None]
        bids = np.exp(-sensitivity * PRICES[:, None])  # (n, P, 1)
        return np.repeat(bids, 5, axis=2)[None]


def test_gossiping_agents_reach_the_same_price_as_a_central_market() -> None:
    config = make_config("gossip")
    config = config.with_value("environment.action_type", "bids")
    config = config.with_value("environment.dynamics.synthetic.load", 20.0)
    plant = SimulatedPlant(config.environment, 3)
    state = plant.observe()
    policies = [Bidder(), Bidder()]
    with MessageBus(backend="local") as bus, ThreadPoolExecutor(2) as threads:
        hosts = [
            AgentHost(HostSpec(agents, config.environment, config.coordination, policy, MAILBOXES), bus)
            for agents, policy in zip([(0, 1), (2, 3)], policies, strict=True)
        ]
        for step in range(2):
            now = replace(state, step=step)
            answers = threads.map(
                lambda host, now=now: host.decide(DecisionInputs(now.of(host.agent_indices), 2.0)), hosts
            )
            requests = np.concatenate([answer.requests for answer in answers])
    env = plant.env
    bids = Bidder().actions(state.observations[None], np.arange(4))
    taken, paid = clear_market(env.requests_from_actions(bids), env.state.capacity, env.constraints.groups)
    assert paid.min() > 0.0
    np.testing.assert_allclose(requests, taken[0])
    for policy in policies:
        np.testing.assert_allclose(policy.seen[1][:, 10:15], np.broadcast_to(paid[0], (2, 5)), rtol=1e-6)
        assert not policy.seen[0][:, 10:15].any()
