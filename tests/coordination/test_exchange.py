"""The demand exchange in virtual time: its cost, and the delay that silent parties cause."""

from collections.abc import Callable, Collection
from dataclasses import dataclass

import numpy as np
import pytest

from camac_dra.coordination import make_agreement
from camac_dra.coordination.agreement import (
    Channel,
    CommunicationCost,
    Exchange,
    MessageFaults,
    play_together,
)
from camac_dra.coordination.agreement.exchange import TOPIC
from camac_dra.coordination.agreement.protocols import Partners
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.environment.topology import Topology
from tests.coordination.virtual_time import VirtualBus, VirtualTime

SECONDS = 4.0  # time limit of a decision
SLACK_SECONDS = 0.01  # extra time to check on a silent party that is not waited for
both_protocols = pytest.mark.parametrize("protocol", ["distributed_consensus", "gossip"])


@dataclass
class Decision:
    """The result of one decision: its duration, and each party's total demand and communication cost."""

    seconds: float
    totals: dict[int, float]
    costs: dict[int, CommunicationCost]

    def knows_all(self) -> bool:
        return all(cost.residual == 0.0 for cost in self.costs.values())


class Parties:
    """Parties whose demand starts at their index plus one, and grows by ten in each decision."""

    def __init__(
        self, protocol: str, kind: str = "ring", count: int = 6, faults: MessageFaults | None = None
    ) -> None:
        self.names = [f"agent_{i}" for i in range(count)]
        self.time = VirtualTime()
        self.bus = VirtualBus(self.time)
        self.partners = Partners.of(protocol, Topology.generate(kind, self.names), np.arange(count))
        self.faults = faults
        self.step = 0
        self.exchanges = [self.start(party) for party in range(count)]

    def start(self, party: int) -> Exchange:
        usual = np.ones((len(self.names), 1, 1, 1))
        clock = self.time.clock
        sleep = self.time.sleep
        homes = dict(zip(self.names, self.names, strict=True))
        channel = Channel([party], homes, TOPIC, self.bus, self.faults, clock=clock, sleep=sleep)
        return Exchange(channel, self.partners, usual)

    def total_demand(self, excluding: Collection[int] = ()) -> float:
        """Return the true total demand in the last decision."""
        return sum(
            party + 10.0 * self.step - 9.0 for party in range(len(self.names)) if party not in excluding
        )

    def decide(
        self,
        silent: Collection[int] = (),
        gone: Collection[int] = (),
        cut: Collection[int] = (),
        seconds: Callable[[int], float] = lambda party: SECONDS,
    ) -> Decision:
        """Run one decision without the ``silent`` parties and those known to be ``gone``."""
        names = [frozenset(self.names[party] for party in parties) for parties in (gone, cut)]
        active = [party for party in range(len(self.names)) if party not in {*silent, *gone}]
        start_time = self.time.now
        step = self.step

        def run(party: int) -> tuple[np.ndarray, CommunicationCost]:
            own = np.full((1, 1, 1), party + 1.0 + 10.0 * step)
            deadline = start_time + seconds(party)
            play = self.exchanges[party].play(step, own, deadline, gone=names[0], cut=names[1])
            return play_together([play])[0]

        results = self.time.run([lambda party=party: run(party) for party in active])
        self.step += 1
        totals = {party: total.item() for party, (total, _) in zip(active, results, strict=True)}
        costs = {party: cost for party, (_, cost) in zip(active, results, strict=True)}
        return Decision(self.time.now - start_time, totals, costs)


@pytest.mark.slow
@both_protocols
@pytest.mark.parametrize(("kind", "count"), [("ring", 6), ("fully_connected", 5), ("star", 7), ("ring", 1)])
def test_parties_learn_the_total_demand_within_the_predicted_communication_cost(
    protocol, kind, count
) -> None:
    environment = {"num_agents": count, "topology": kind}
    agreement = make_agreement({"environment": environment, "coordination": {"protocol": protocol}})
    assert agreement is not None
    parties = Parties(protocol, kind, count)
    for _ in range(3):
        decision = parties.decide()
        assert set(decision.totals.values()) == {parties.total_demand()}
        assert decision.knows_all()
        assert max(cost.rounds for cost in decision.costs.values()) <= agreement.rounds
        assert sum(cost.messages for cost in decision.costs.values()) <= agreement.messages


@pytest.mark.slow
@both_protocols
@pytest.mark.parametrize("kind", ["ring", "star", "fully_connected"])
@pytest.mark.parametrize("count", [2, 4, 10])
def test_unresponsive_party_delays_only_one_decision(protocol, kind, count) -> None:
    parties = Parties(protocol, kind, count)
    usual = max(parties.decide().seconds for _ in range(5))
    late, *others = [parties.decide(silent=[1]) for _ in range(10)]
    assert late.seconds < SECONDS / 4
    assert max(decision.seconds for decision in others) < usual + SLACK_SECONDS
    for decision in (late, *others):  # only the silent party's demand is missing
        assert {round(cost.residual * count) for cost in decision.costs.values()} == {1}
    last_known_demand = 2.0 + 40.0
    assert set(others[-1].totals.values()) == {parties.total_demand(excluding=[1]) + last_known_demand}
    back = [parties.decide() for _ in range(6)]
    assert max(decision.seconds for decision in back) < usual + SLACK_SECONDS
    assert all(decision.knows_all() for decision in back[2:])


@pytest.mark.slow
@both_protocols
def test_bus_outage_delays_only_one_decision(protocol) -> None:
    parties = Parties(protocol, "fully_connected", 8)
    usual = max(parties.decide().seconds for _ in range(5))
    parties.bus.down = True
    late, *others = [parties.decide() for _ in range(5)]
    assert late.seconds < SECONDS / 4
    assert max(decision.seconds for decision in others) < usual + SLACK_SECONDS
    parties.bus.down = False
    back = [parties.decide() for _ in range(6)]
    assert max(decision.seconds for decision in back) < usual + SLACK_SECONDS
    assert all(decision.knows_all() for decision in back[2:])


@both_protocols
def test_dead_party_counts_as_zero_demand_until_it_is_replaced(protocol) -> None:
    parties = Parties(protocol)
    usual = max(parties.decide().seconds for _ in range(5))
    dead = [parties.decide(gone=[2]) for _ in range(3)]
    assert max(decision.seconds for decision in dead) < usual + SLACK_SECONDS
    assert set(dead[-1].totals.values()) == {parties.total_demand(excluding=[2])}
    parties.exchanges[2] = parties.start(2)
    back = [parties.decide() for _ in range(6)]
    assert max(decision.seconds for decision in back) < usual + SLACK_SECONDS
    assert all(decision.knows_all() for decision in back[2:])


@pytest.mark.slow
@both_protocols
@pytest.mark.parametrize("count", [6, 10])
def test_lost_and_late_messages_cause_little_delay(protocol, count) -> None:
    parties = Parties(protocol, "ring", count, MessageFaults(drop=0.2, delay=0.001, seed=1))
    for _ in range(10):
        decision = parties.decide()
        assert set(decision.totals.values()) == {parties.total_demand()}
        assert decision.seconds < 0.2
    silent = [parties.decide(silent=[0]) for _ in range(20)]
    assert sum(decision.seconds > 0.2 for decision in silent) <= 2


@both_protocols
def test_each_side_of_a_network_partition_reaches_its_own_agreement(protocol) -> None:
    parties = Parties(protocol, "fully_connected", 6)
    late, *others = [parties.decide(cut=[0, 1, 2]) for _ in range(4)]
    assert late.seconds < SECONDS / 4
    assert {others[-1].totals[party] for party in range(3)} == {6.0 + 90.0 + 3.0}  # 1 per unreachable party
    assert {others[-1].totals[party] for party in range(3, 6)} == {15.0 + 90.0 + 3.0}
    assert all(decision.knows_all() for decision in [parties.decide() for _ in range(6)][2:])


@both_protocols
@pytest.mark.parametrize("kind", ["fully_connected", "star"])
@pytest.mark.parametrize("count", [2, 5])
def test_party_that_missed_its_deadline_catches_up(protocol, kind, count) -> None:
    parties = Parties(protocol, kind, count)
    parties.decide(seconds=lambda party: 0.0 if party == 0 else SECONDS)
    later = [parties.decide() for _ in range(6)]
    assert all(decision.knows_all() for decision in later[2:])
    assert max(decision.seconds for decision in later) < SECONDS / 100


@pytest.mark.parametrize(
    "message",
    [
        {},
        {"step": 0, "parties": np.array([1]), "demand": np.array([[[[np.nan]]]])},
        {"step": 0, "parties": np.array([9]), "demand": np.ones((1, 1, 1, 1))},
        {"step": 0, "parties": np.array([1]), "demand": np.ones((1, 3, 1, 1))},
        {"step": "soon", "parties": [1], "demand": None},
    ],
)
def test_malformed_messages_are_ignored(message) -> None:
    names = ["agent_0", "agent_1"]
    partners = Partners.of("distributed_consensus", Topology.generate("ring", names), np.arange(2))
    with MessageBus(backend="local") as bus:
        for name in names:
            bus.register(name)
        bus.publish("agent_1", "demand", message, version=10**6)
        exchange = Exchange(
            Channel([0], dict(zip(names, names, strict=True)), TOPIC, bus), partners, np.ones((2, 1, 1, 1))
        )
        ((total, cost),) = play_together([exchange.play(0, np.full((1, 1, 1), 5.0), 0.0)])
    assert (total.item(), cost.residual, cost.messages) == (6.0, 0.5, 0)
