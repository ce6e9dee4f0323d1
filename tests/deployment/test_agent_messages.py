"""The delivery and the account of the messages of a user's agents, without Ray."""

import pickle
import random
import sys
from collections import Counter
from unittest.mock import Mock, call

import numpy as np
import pytest

from camac_dra.coordination import Agent, MessageBus
from camac_dra.deployment.runtime.chaos import ChaosSpec
from camac_dra.deployment.runtime.user_agents.batches import BatchExchange, send_batch
from camac_dra.deployment.runtime.user_agents.message_ledger import MAX_INTERRUPTIONS, MessageLedger
from camac_dra.deployment.runtime.user_agents.receipts import Batch, BatchId, Briefing, Receipt
from tests.deployment.own_agents import Greedy, Numbering, agents_of, counts_of, local_deployment
from tests.deployment.small_deployments import make_config


def received(agent, sender):
    """Return pairs of the recipient's decision and the message's number."""
    return [
        (event["number"], event["message"]["number"]) for event in agent.log if event.get("sender") == sender
    ]


@pytest.mark.parametrize("per_actor", [1, 2, 4])
def test_message_arrives_once_before_the_next_act_wherever_the_agents_run(per_actor):
    with local_deployment(Numbering, make_config(), per_actor=per_actor) as deployment:
        deployment.run(30)
        for agent in agents_of(deployment).values():
            for sender in agent.neighbors:
                assert received(agent, sender) == [(number + 1, number) for number in range(29)]
        assert counts_of(deployment) == {"sent": 240, "delivered": 232, "waiting": 8}


@pytest.mark.parametrize(("per_actor", "batches"), [(1, 8), (2, 2), (4, 0)])
def test_bus_carries_one_batch_per_pair_of_processes_and_forgets_delivered_ones(per_actor, batches):
    with local_deployment(Numbering, make_config(), per_actor=per_actor) as deployment:
        deployment.run(50)
        stats = deployment.bus.stats()
    assert 49 * batches <= stats["handed"] <= 50 * batches
    assert stats["outstanding"] <= 3 * batches


def test_both_signatures_of_receive_message_get_a_copy_of_the_message():
    class Listening(Agent):
        def receive_message(self, message):
            super().receive_message(message)

        def act(self, observation):
            content = {"values": [self.id]}
            self.bus.broadcast(self.id, content)
            content["values"].clear()
            return 0

    with local_deployment(Listening, make_config(), per_actor=2) as deployment:
        deployment.run(2)
        messages = list(agents_of(deployment)["agent_1"].messages)
    assert messages == [(name, {"values": [name]}) for name in ("agent_0", "agent_2", "agent_3")]


def test_messages_wait_for_a_busy_process_up_to_the_queues_limit():
    with local_deployment(Numbering, make_config(max_queue_size=6)) as deployment:
        deployment.fleet.paused = {0}
        deployment.run(5)
        deployment.fleet.paused = set()
        deployment.step()
        agents = agents_of(deployment)
        assert received(agents["agent_0"], "agent_1") == [(0, 0), (0, 1), (0, 2)]
        assert agents["agent_1"].get_status()["not_sent"] == 2
        assert "dead" not in counts_of(deployment)


def test_partition_holds_messages_back_until_it_heals():
    with local_deployment(Numbering, make_config(), per_actor=2) as deployment:
        deployment._cut = frozenset({"agent_0", "agent_1"})
        deployment.run(3)
        deployment._cut = frozenset()
        deployment.step()
        agent = agents_of(deployment)["agent_1"]
        assert received(agent, "agent_0") == [(1, 0), (2, 1), (3, 2)]
        assert received(agent, "agent_2") == [(3, 0), (3, 1), (3, 2)]
        assert counts_of(deployment)["late"] == 8


@pytest.mark.parametrize("seed", range(5))
def test_random_pauses_late_answers_and_partitions_lose_and_double_nothing(seed):
    rng = random.Random(seed)
    with local_deployment(Numbering, make_config()) as deployment:
        agents = agents_of(deployment)
        for step in range(60):
            is_calm = step == 59
            deployment.fleet.paused = set() if is_calm else set(rng.sample(range(4), rng.randrange(3)))
            deployment.fleet.slow = set() if step >= 58 else set(rng.sample(range(4), rng.randrange(3)))
            deployment._cut = frozenset(() if is_calm else rng.sample(sorted(agents), rng.randrange(3)))
            deployment.step()
        for agent in agents.values():
            for sender in agent.neighbors:
                numbers = [number for _, number in received(agent, sender)]
                assert numbers == list(range(agents[sender].number - 1))
        assert counts_of(deployment)["waiting"] == 8


def test_batch_of_an_unanswered_decision_is_void_and_its_messages_reach_the_replacement():
    with local_deployment(Numbering, make_config()) as deployment:
        deployment.step()
        deployment.fleet.slow = {0}
        deployment.run(2)
        deployment.fleet.slow = set()
        deployment.fleet.kill(0)
        deployment.run(2)
        agents = agents_of(deployment)
        assert received(agents["agent_1"], "agent_0") == [(1, 0), (4, 0)]  # never the old process's 1
        assert received(agents["agent_0"], "agent_1") == [(0, 0), (0, 1), (0, 2), (1, 3)]
        assert counts_of(deployment) == {"sent": 36, "delivered": 28, "waiting": 8}


def test_batch_that_a_dying_process_took_before_its_senders_answer_is_resent():
    with local_deployment(Numbering, make_config()) as deployment:
        deployment.fleet.slow = {0}
        deployment.step()  # process 1 decides after process 0, and so takes its batch off the bus
        deployment.fleet.kill(1)
        deployment.fleet.slow = set()
        deployment.step()
        assert received(agents_of(deployment)["agent_1"], "agent_0") == [(0, 0)]


def test_partition_does_not_fill_the_queues_of_a_healthy_link():
    with local_deployment(Numbering, make_config()) as deployment:
        deployment._cut = frozenset({"agent_0"})
        deployment.run(30)
        assert deployment.bus.stats()["outstanding"] <= 8


def test_exit_in_receive_message_kills_only_that_message():
    class Quitting(Numbering):
        def receive_message(self, message, sender_id):
            if sender_id == "agent_0":
                sys.exit(1)

    with local_deployment(Quitting, make_config()) as deployment:
        deployment.run(2)
        assert counts_of(deployment).items() >= {("delivered", 6), ("dead", 2)}


@pytest.mark.parametrize(("limit", "dead"), [(1, 0), (None, 8)])
def test_override_of_poll_is_called_until_it_reads_nothing(limit, dead):
    class Polling(Numbering):
        def poll(self):
            return super().poll(max_messages=limit) if limit else 0

    with local_deployment(Polling, make_config()) as deployment:
        assert deployment.run(2).agent_messages.dead == dead
        assert any("poll left messages unread" in problem for problem in deployment.problems) == bool(dead)


def test_states_above_the_buses_limit_cause_a_warning_and_no_fallback(caplog):
    class Large(Numbering):
        def share_state(self):
            self.state = np.zeros(5 * 2**20, np.float32)
            super().share_state()

    with local_deployment(Large, make_config(), per_actor=2) as deployment:
        assert deployment.run(2).agent_messages.delivered == 8
    assert "Lower --agents_per_actor" in caplog.text


def test_message_that_raises_is_dead_and_its_recipient_falls_back(caplog):
    class Picky(Numbering):
        def receive_message(self, message, sender_id):
            if (self.id, sender_id, message["number"]) == ("agent_1", "agent_0", 0):
                raise ValueError("not from you")
            super().receive_message(message, sender_id)

    with local_deployment(Picky, make_config()) as deployment:
        summary = deployment.run(3)
        assert received(agents_of(deployment)["agent_1"], "agent_2") == [(1, 0), (1, 1)]
    assert (summary.agent_messages.dead, summary.fallbacks) == (1, {"error": 1})
    assert caplog.text.count('raise ValueError("not from you")') == 1


def test_messages_to_a_closed_agent_are_dead():
    with local_deployment(Numbering, make_config()) as deployment:
        agents_of(deployment)["agent_0"].close()
        deployment.run(3)
        assert counts_of(deployment) == {"sent": 24, "delivered": 12, "dead": 4, "waiting": 8}


def test_messages_that_a_full_mailbox_drops_are_dead():
    class Forgetful(Agent):
        def __init__(self, *arguments):
            super().__init__(*arguments, keep_messages=2)

        def act(self, observation):
            self.read = len(self.messages)
            self.messages.clear()
            self.bus.broadcast(self.id, {})
            return 0

    with local_deployment(Forgetful, make_config()) as deployment:
        assert deployment.run(2).fallbacks == {}
        assert sum(agent.read for agent in agents_of(deployment).values()) == 8
        assert counts_of(deployment) == {"sent": 24, "delivered": 8, "dead": 4, "waiting": 12}


def test_message_that_a_thread_sends_while_a_batch_leaves_or_after_the_last_decision_is_not_lost(monkeypatch):
    with local_deployment(Greedy, make_config()) as deployment:
        agents = agents_of(deployment)
        interruptions = [{"number": 1}]

        def send_and_interrupt(*arguments):
            while interruptions:
                assert agents["agent_0"].send_message("agent_1", interruptions.pop())
            return send_batch(*arguments)

        monkeypatch.setattr("camac_dra.deployment.runtime.user_agents.batches.send_batch", send_and_interrupt)
        agents["agent_0"].send_message("agent_1", {"number": 0})
        deployment.run(3)
        agents["agent_0"].send_message("agent_1", {"number": 2})
    assert [message["number"] for _, message in agents["agent_1"].messages] == [0, 1]
    assert counts_of(deployment) == {"sent": 3, "delivered": 2, "waiting": 1}


def test_full_batch_refuses_further_messages_and_is_delivered():
    class Bulky(Greedy):
        def act(self, observation):
            if self.id == "agent_0" and not self.get_status()["sent"]:
                self.accepted = [self.send_message("agent_1", {"data": bytes(6 * 2**20)}) for _ in range(3)]
            return 0

    with local_deployment(Bulky, make_config()) as deployment:
        deployment.run(2)
        assert agents_of(deployment)["agent_0"].accepted == [True, True, False]
        assert counts_of(deployment) == {"sent": 2, "delivered": 2}


def test_dropping_reliable_messages_gets_a_warning(caplog):
    with local_deployment(Numbering, make_config(), chaos=ChaosSpec(drop=0.5)) as deployment:
        deployment.run(3)
        assert counts_of(deployment)["delivered"] == 16
    assert "Those of send_message are reliable" in caplog.text


FIRST = BatchId(1, 0)


def ledger_with_a_batch():
    """Return a ledger in which process 0 has sent two messages to process 1."""
    ledger = MessageLedger(2)
    ledger.brief([0, 1])
    ledger.add(0, Receipt(sent={1: Batch(b"two messages", Counter(b=2))}))
    ledger.add(1, Receipt())
    return ledger


def test_batch_of_a_slow_sender_is_kept_until_its_receipt_and_void_if_the_sender_dies():
    ledger = MessageLedger(2)
    ledger.brief([0, 1])
    ledger.add(1, Receipt())
    assert ledger.brief([1])[1].deferred == {FIRST}
    ledger.add(1, Receipt())
    ledger.note_loss(0)
    briefing = ledger.brief([1])[1]
    assert not briefing.deferred | briefing.due
    assert ledger.counts().sent == 0


def test_batch_of_a_dead_sender_is_resent_until_the_bus_accepts_it():
    ledger = ledger_with_a_batch()
    send = Mock(side_effect=[False, True])
    ledger.resend(send)
    send.assert_not_called()
    ledger.note_loss(0)
    for _ in range(3):
        ledger.resend(send)
    assert send.call_args_list == [call(FIRST, 1, b"two messages")] * 2


def test_batch_never_overtakes_a_missing_one_of_its_sender():
    second = BatchId(2, 0)
    with MessageBus(backend="local") as bus:
        exchange = BatchExchange(bus, 1, {"a": 0, "b": 1}, 10)
        briefing = Briefing(3, due=frozenset({FIRST, second}))
        send_batch(bus, second, 1, pickle.dumps([("a", "b", b"second")]))
        assert exchange.receive(briefing, 0.0) == []
        assert exchange.receipt.missed == [FIRST, second]
        send_batch(bus, FIRST, 1, pickle.dumps([("a", "b", b"first")]))
        assert [message.payload for message in exchange.receive(briefing, 0.0)] == [b"first", b"second"]


def test_batch_is_due_again_for_a_replacement_until_it_has_killed_several():
    ledger = ledger_with_a_batch()
    for _ in range(MAX_INTERRUPTIONS):
        assert ledger.brief([1])[1].due == {FIRST}
        ledger.note_loss(1)
    assert not ledger.brief([1])[1].due
    assert ledger.counts().dead == 2
