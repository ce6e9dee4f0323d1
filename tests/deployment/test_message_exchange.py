"""Tests of learned messages over the bus: parity with evaluation, delays, losses and costs."""

from collections.abc import Collection
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
import torch

from camac_dra.coordination.agreement import Channel, CommunicationCost, MessageFaults
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.deployment.runtime.decision import DecisionInputs
from camac_dra.deployment.runtime.message_exchange import MESSAGES, SENT_AT, MessageExchange
from camac_dra.environment.mailbox import Links, edge_delays
from camac_dra.environment.topology import Topology
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.networks.attention import attend, attend_once
from tests.coordination.virtual_time import VirtualBus, VirtualTime
from tests.deployment.own_agents import local_deployment
from tests.deployment.small_deployments import communication_config, communication_policy, decide, make_hosts

F32 = np.dtype(np.float32)


class TestAgainstEvaluation:
    """Tests that hosts act as in evaluation, although they get neighbours' information only by message."""

    @pytest.mark.slow
    @pytest.mark.parametrize("per_actor", [1, 2, 4])
    @pytest.mark.parametrize(
        "problem",
        [
            {},
            {"topology": "fully_connected"},
            {"message_delay": 1.0},
            {"message_delay": 1.4},
            {"topology": "star", "max_neighbors": 2},
        ],
        ids=["ring", "all", "late", "later", "nearest"],
    )
    def test_agent_hosts_compute_exactly_the_same_requests_as_evaluation(
        self, problem: dict[str, Any], per_actor: int
    ) -> None:
        config = communication_config(**problem)
        policy = communication_policy(config)
        env = VectorEnvironment(config.environment, 1, autoreset=True)
        env.reset(3)
        distinct = set()
        with MessageBus(backend="local") as bus:
            hosts = make_hosts(config, policy, bus, per_actor)
            plant = SimulatedPlant(config.environment, 3)
            for _ in range(24):  # one episode
                expected = env.requests_from_actions(policy.actions(env.observations))[0]
                env.step_requests(expected[None])
                requests, _ = decide(hosts, plant)
                np.testing.assert_array_equal(requests, expected)
                plant.apply(plant.allocate(requests))
                distinct.add(requests.tobytes())
        assert len(distinct) > 12

    def test_actions_of_the_test_policy_depend_on_its_messages(self) -> None:
        """Without this dependence, the comparison with evaluation would not test messages at all."""
        config = communication_config()
        policy = communication_policy(config)
        plant = SimulatedPlant(config.environment, 3)
        differs = 0
        for _ in range(10):
            full = plant.env.observations.copy()
            alone = full.copy()
            alone[:, :, 1:] = 0.0
            actions = policy.actions(full)
            differs += int((actions != policy.actions(alone)).sum())
            plant.apply(plant.allocate(plant.env.requests_from_actions(actions)[0]))
        assert differs > 10


class Ring:
    """Three single-agent processes in a ring, on a virtual clock."""

    def __init__(self, faults: MessageFaults | None = None, drop: float = 0.0, **problem: Any) -> None:
        config = communication_config(num_agents=3, **problem).environment
        names = config.agent_ids
        self.time = VirtualTime()
        self.bus = VirtualBus(self.time)
        self.step = 0
        topology = Topology.generate(config.topology, names, config.topology_options)
        self.senders, weight = topology.neighbor_arrays(config.max_neighbors)
        delay = edge_delays(weight, config.message_delay)
        mailboxes = dict(zip(names, names, strict=True))
        clock = self.time.clock
        channels = [
            Channel([agent], mailboxes, MESSAGES, self.bus, faults, clock=clock, sleep=self.time.sleep)
            for agent in range(3)
        ]
        self.exchanges = [MessageExchange(channel, delay, drop) for channel in channels]

    def decide(
        self, *, silent: Collection[int] = (), **options: Any
    ) -> tuple[float, dict[int, SimpleNamespace]]:
        """Run one exchange without the ``silent`` agents; return its duration and the received messages.

        Each agent sends ``agent + 10 * step``.
        """
        begun = self.time.now
        step = self.step
        senders = [agent for agent in range(3) if agent not in silent]

        def run(agent: int) -> SimpleNamespace:
            outgoing = np.full((1, 1, 2), agent + 10.0 * step, F32)
            inputs = DecisionInputs(SimpleNamespace(step=step), 2.0, **options)
            links = Links(self.senders[None, [agent]], np.ones((1, 1), bool), np.array([step]))
            heard, cost = self.exchanges[agent].run(outgoing, inputs, begun + 2.0, links)
            return SimpleNamespace(messages=heard.messages[0], mask=heard.mask[0], cost=cost)

        received = self.time.run([lambda agent=agent: run(agent) for agent in senders])
        self.step += 1
        return self.time.now - begun, dict(zip(senders, received, strict=True))


def values(received: SimpleNamespace) -> list[float | None]:
    return [float(m[0]) if ok else None for m, ok in zip(received.messages[0], received.mask[0], strict=True)]


def test_host_stops_waiting_for_a_silent_sender_after_one_timeout() -> None:
    ring = Ring()
    _, first = ring.decide()
    assert values(first[0]) == [1.0, 2.0]
    assert first[0].cost == CommunicationCost(learned_messages=2, learned_bytes=16)
    late, second = ring.decide(silent=[2])
    assert values(second[0]) == [11.0, 2.0]
    assert second[0].cost.missed_messages == 1
    again = [ring.decide(silent=[2])[0] for _ in range(3)]
    assert 0.1 < late < 0.5
    assert max(again) < 0.01
    back = [ring.decide() for _ in range(3)]
    assert max(seconds for seconds, _ in back) < 0.01
    assert values(back[-1][1][0]) == [71.0, 72.0]


def test_message_exchange_does_not_wait_for_dead_agents() -> None:
    ring = Ring()
    ring.decide()
    seconds, received = ring.decide(silent=[1], gone=frozenset(["agent_1"]))
    assert seconds < 0.01
    assert values(received[0]) == [1.0, 12.0]


def test_messages_arrive_after_the_configured_delay() -> None:
    ring = Ring(message_delay=2.0)
    received = [ring.decide()[1][0] for _ in range(6)]
    assert all(result.cost.missed_messages == 0 for result in received)
    assert [values(result) for result in received] == [[None, None]] * 2 + [
        [10.0 * step + 1, 10.0 * step + 2] for step in range(4)
    ]


def test_message_delay_lets_all_messages_from_a_slow_sender_arrive_in_time() -> None:
    """With a configured delay, older messages suffice, so the sender does not count as silent."""
    ring = Ring(message_delay=1.0)
    ring.bus.late["agent_2"] = 0.02
    received = [ring.decide()[1][0] for _ in range(6)]
    assert [result.cost.missed_messages for result in received] == [0] * 6


def test_malformed_messages_are_ignored() -> None:
    bad = [np.zeros((1, 2, 2), F32), np.full((1, 1, 2), np.nan, F32), np.zeros((1, 1, 2)), "hello"]
    for message in bad:
        ring = Ring()
        ring.bus.publish("agent_1", MESSAGES, {MESSAGES: message, SENT_AT: np.zeros((1, 1), int)}, version=0)
        assert values(ring.decide(silent=[1])[1][0]) == [None, 2.0]


def test_messages_do_not_cross_a_partition() -> None:
    received = Ring().decide(cut=frozenset(["agent_0", "agent_2"]))[1]
    assert values(received[0]) == [None, 2.0]


def test_slow_messages_are_awaited() -> None:
    ring = Ring(MessageFaults(delay=0.001, seed=4))
    for step in range(50):
        seconds, received = ring.decide()
        assert seconds < 0.2
        assert values(received[0]) == [10.0 * step + 1, 10.0 * step + 2]


def test_dropped_message_is_lost_at_once_and_leaves_the_previous_one() -> None:
    ring = Ring(drop=0.3)
    before, lost = [None, None], 0
    for step in range(200):
        seconds, received = ring.decide()
        now = values(received[0])
        kept = [slot for slot in (0, 1) if now[slot] != 10.0 * step + 1 + slot]
        assert [now[slot] for slot in kept] == [before[slot] for slot in kept]
        assert (received[0].cost.missed_messages, seconds < 0.01) == (len(kept), True)
        before, lost = now, lost + len(kept)
    assert lost / 400 == pytest.approx(0.3, abs=0.06)


@pytest.mark.parametrize("lag", [1, 3])
def test_sender_that_always_lags_is_heard_late(lag: int) -> None:
    ring = Ring(topology_options={"edges": [[0, 2, 2.0]]})  # its delay lengthens the history
    for step in range(8):
        if (sent := step - lag) >= 0:
            times = np.array([[sent], [sent - 1]])[:: -1 if sent % 2 else 1]
            payload = {MESSAGES: np.repeat(times[..., None], 2, 2).astype(F32), SENT_AT: times}
            ring.bus.publish("agent_1", MESSAGES, payload, version=sent)
        received = ring.decide(silent=[1])[1][0]
        assert (values(received)[0], received.cost.missed_messages) == (sent if sent >= 0 else None, 1)


def test_last_message_of_a_silent_process_reaches_no_new_neighbour() -> None:
    ring = Ring()
    ring.decide()
    ring.senders[0] = 2, -1
    for _ in range(3):
        ring.decide(silent=[1])
    ring.senders[0] = 2, 1
    assert values(ring.decide(silent=[1])[1][0]) == [42.0, None]


def test_new_neighbour_is_awaited_although_it_was_not_read_before() -> None:
    ring = Ring()
    ring.bus.late["agent_2"] = 0.02
    ring.senders[0] = 1, -1
    for _ in range(3):
        ring.decide()
    ring.senders[0] = 2, 1
    assert values(ring.decide()[1][0]) == [32.0, 31.0]


@pytest.mark.parametrize(("per_actor", "crossing"), [(1, 8), (2, 4), (4, 0)])
def test_deployment_loses_messages_as_configured_and_counts_those_between_processes(per_actor, crossing):
    config = communication_config(message_loss=0.25)
    with local_deployment(None, config, communication_policy(config), per_actor=per_actor) as deployment:
        summary = deployment.run(60)
    assert summary.learned_messages == crossing
    assert summary.missed_messages == pytest.approx(0.25 * crossing, rel=0.3)


def test_deployed_agents_that_hear_messages_get_only_their_own_rows_and_the_same_grants():
    config = communication_config(topology="fully_connected", num_agents=70)
    policy = communication_policy(config)
    env = VectorEnvironment(config.environment, 1)
    env.reset(3)
    with local_deployment(None, config, policy, per_actor=35) as deployment:
        for _ in range(30):
            assert deployment.plant.observe().observations.shape[:2] == (70, 1)
            expected = env.step(policy.actions(env.observations)).info["grants"][0]
            np.testing.assert_allclose(deployment.step().grants, expected, rtol=1e-9)
    np.testing.assert_array_equal(deployment.plant.env.observations, env.observations)


@pytest.mark.parametrize(("topology", "warns"), [("fully_connected", True), ("grid", False)])
def test_warning_names_a_topology_whose_cost_is_quadratic(topology, warns, caplog):
    config = communication_config(topology=topology, num_agents=101)
    local_deployment(None, config, communication_policy(config), per_actor=101).close()
    assert (f"environment.topology: {topology!r} gives each" in caplog.text) == warns


@pytest.mark.parametrize("count", [0, 3, 70])
def test_attention_of_one_query_equals_the_general_one(count):
    generator = torch.Generator().manual_seed(0)
    key, value = (torch.nn.Linear(5, 8).double() for _ in range(2))
    query, messages = (
        torch.randn(shape, generator=generator).double() for shape in ((4, 1, 8), (4, count, 5))
    )
    mask = torch.rand(4, count, generator=generator) < 0.5
    mask[0] = False
    torch.testing.assert_close(
        attend_once(query, messages, key, value, 2, mask),
        attend(query, key(messages), value(messages), 2, mask),
    )
