"""A shard's state machine, step by step and with explicit times: hosts, resends and restarts."""

from typing import Any

import pytest

from camac_dra.coordination.bus.client import NO_OFFSETS, BusClient
from camac_dra.coordination.bus.shard import CHALLENGE_SECONDS, DEAD_AFTER_SECONDS, Shard
from camac_dra.coordination.bus.wire import Ack, Download, EnvelopeRun, Hello, Segment, TopicValue, Upload


def connect(shard: Shard, client: str, now: float = 0.0, hosted: list[str] | None = None) -> None:
    shard.hello(now, Hello(client, 1, [], hosted or [], {}))


def push(shard: Shard, client: str, now: float = 0.0, **fields: Any) -> None:
    assert shard.push(now, Upload(client, 1, **fields))


def run(
    first: int, *, settled: int = 0, sender_session: str = "one", starts_resend: bool | None = None
) -> Segment:
    """Return a one-message segment for agent r. By default, the first unsettled segment starts a resend."""
    return Segment(
        "r",
        EnvelopeRun(sender_session, first, 1, b""),
        settled,
        first == settled + 1 if starts_resend is None else starts_resend,
    )


def collect(shard: Shard, client: str) -> Download:
    return shard.collect(client) or Download(1)


def arrived(shard: Shard, client: str) -> list[int]:
    return [segment.run.first for segment in collect(shard, client).segments]


@pytest.fixture
def shard() -> Shard:
    """Return a shard with the clients one, two and three. Client three hosts agent r."""
    new_shard = Shard(now=0.0)
    for client in ("one", "two", "three"):
        connect(new_shard, client)
    assert new_shard.register(0.0, "three", 1, "r") == "ok"
    new_shard.collect("three")
    return new_shard


def test_messages_to_an_unregistered_agent_are_resent_once_it_registers(shard: Shard) -> None:
    shard.forget("three")
    push(shard, "one", segments=[run(1), run(2)])
    assert shard.register(0.0, "two", 1, "r") == "ok"
    assert collect(shard, "one").resend == ["r"]
    push(shard, "one", segments=[run(3)])  # already in flight
    assert arrived(shard, "two") == []
    push(shard, "one", segments=[run(1), run(2), run(3)])
    assert arrived(shard, "two") == [1, 2, 3]
    push(shard, "two", acks=[Ack("r", "one", 3)])
    assert collect(shard, "one").acks == [Ack("r", "one", 3)]


def test_shard_requests_a_resend_when_a_message_stream_starts_midway(shard: Shard) -> None:
    push(shard, "one", segments=[run(4, starts_resend=False), run(5, starts_resend=False)])
    assert arrived(shard, "three") == []
    assert collect(shard, "one").resend == ["r"]


def test_acknowledgements_go_to_the_client_that_recovered_the_journal(shard: Shard) -> None:
    push(shard, "two", segments=[run(1, sender_session="dead")])
    push(shard, "three", acks=[Ack("r", "dead", 1)])
    assert collect(shard, "two").acks == [Ack("r", "dead", 1)]


def test_another_host_can_take_over_an_agent_only_from_an_unresponsive_host(shard: Shard) -> None:
    assert shard.register(5.0, "two", 1, "r") == "wait"
    assert collect(shard, "three").ping
    assert shard.alive(5.1, "three", 1)
    assert shard.register(5.2, "two", 1, "r") == "taken"
    assert shard.register(6.0, "two", 1, "r") == "wait"
    assert shard.register(6.0 + CHALLENGE_SECONDS + 0.1, "two", 1, "r") == "ok"
    assert collect(shard, "three").fenced == ["r"]
    push(shard, "one", 9.0, segments=[run(1)])
    push(shard, "three", 9.0, acks=[Ack("r", "one", 1)])  # a late acknowledgement from the replaced host
    assert collect(shard, "one").acks == []


def test_queued_messages_are_delivered_after_their_sender_dies(shard: Shard) -> None:
    push(shard, "one", segments=[run(1)])
    for client in ("two", "three"):
        assert shard.alive(DEAD_AFTER_SECONDS, client, 1)
    shard.tick(DEAD_AFTER_SECONDS + 1.0)
    assert not shard.knows("one", 1)
    assert arrived(shard, "three") == [1]


def test_undelivered_messages_are_rejected_when_the_recipient_unregisters(shard: Shard) -> None:
    push(shard, "one", segments=[run(1), run(2), run(3)])
    shard.unregister("three", "r", {"handed": {"one": 2}, "returned": [["one", 1, "no"]]})
    shard.tick(1.0)
    assert collect(shard, "one").resend == ["r"]
    assert arrived(shard, "three") == []
    push(shard, "one", segments=[run(1), run(2), run(3)])
    acks = collect(shard, "one").acks
    assert [ack.offset for ack in acks] == [1, 2, 3]
    assert {(r.number, r.reason) for ack in acks for r in ack.rejections} == {
        (1, "no"),
        (3, "recipient gone"),
    }
    assert shard.recipients() == []


def test_messages_to_a_reregistered_agent_are_resent_after_its_host_crashes(shard: Shard) -> None:
    shard.unregister("three", "r", NO_OFFSETS)
    assert shard.register(1.0, "three", 1, "r") == "ok"
    shard.forget("three")
    push(shard, "one", 2.0, segments=[run(1)])
    shard.tick(3.0)
    assert collect(shard, "one").acks == []
    assert shard.register(4.0, "two", 1, "r") == "ok"
    assert collect(shard, "one").resend == ["r"]


def test_published_values_are_dropped_when_an_agent_moves_to_another_host(shard: Shard) -> None:
    """The old values may have higher versions than any that the new host publishes."""
    push(shard, "three", values=[TopicValue("r", "state", 100, b"old", "three")])
    assert shard.register(1.0, "two", 1, "r") == "wait"
    assert shard.register(1.1 + CHALLENGE_SECONDS, "two", 1, "r") == "ok"
    assert shard.topics.read([("r", "state")]) == [None]


def test_restarted_shard_waits_for_hosts_to_reconnect_before_rejecting_messages() -> None:
    shard = Shard(now=0.0, grace=1.0)
    shard.hello(0.0, Hello("one", 1, [], [], {"r": NO_OFFSETS}))
    connect(shard, "two")
    push(shard, "one", segments=[run(1)])
    shard.tick(0.5)
    assert shard.register(0.5, "two", 1, "r") == "wait"
    connect(shard, "three", 0.6, hosted=["r"])
    download = collect(shard, "one")
    assert (download.resend, download.acks, download.moved) == (["r"], [], ["r"])
    assert shard.register(1.5, "two", 1, "r") == "wait", "the current host is pinged first"


def test_only_an_agents_own_host_can_publish_its_values(shard: Shard) -> None:
    push(shard, "three", values=[TopicValue("r", "state", 1, b"new", "three")])
    old = TopicValue("r", "state", 9, b"old", "two")
    free = TopicValue("s", "state", 2, b"free", "two")
    push(shard, "two", values=[old, free])
    assert shard.topics.read([("r", "state"), ("s", "state")]) == [(1, b"new"), (2, b"free")]
    shard.forget("three")
    assert shard.topics.read([("r", "state")]) == [None]


def test_a_value_that_was_overtaken_does_not_replace_the_newer_one() -> None:
    shard = Shard(now=0.0)
    client = BusClient("client", 1, 10, lambda shard: None)
    shard.hello(0.0, client.begin_session(0))
    client.activate_session(0)
    uploads = []
    for payload in (b"old", b"new"):
        client.publish("a", "t", payload, 1)
        uploads.append(client.collect_values(0))
    for upload in reversed(uploads):
        assert shard.push(0.0, upload)
    assert shard.topics.read([("a", "t")]) == [(1, b"new")]


def test_held_values_wake_the_transport_only_when_the_block_ends() -> None:
    woken: list[int] = []
    client = BusClient("client", 1, 10, woken.append)
    with client.holding_values():
        client.publish("a", "t", b"", 1)
        assert woken == []
    assert woken == [0]


def test_uploads_from_before_a_client_restart_are_ignored(shard: Shard) -> None:
    assert not shard.push(0.0, Upload("one", 0, segments=[run(1)]))
    assert arrived(shard, "three") == []


def test_agent_stays_registered_after_moving_to_another_host() -> None:
    """The agent stays registered even if the shard and the new host both crash afterwards."""
    here, there, sender = (BusClient(name, 1, 10, lambda shard: None) for name in ("one", "two", "three"))

    def connect_all(shard: Shard, *clients: BusClient) -> None:
        for client in clients:
            shard.hello(0.0, client.begin_session(0))
            client.activate_session(0)

    shard = Shard(now=0.0)
    connect_all(shard, here, there, sender)
    for client in (here, there):
        inbox = client.open_inbox("r", True, NO_OFFSETS)
        assert shard.register(0.0, client.name, 1, "r") == "ok"
        assert client.confirm_registration(inbox, 1)
        if client is here:
            shard.unregister("one", "r", here.unregister("r"))
    here.deliver(0, collect(shard, "one"))
    shard = Shard(now=0.0)
    connect_all(shard, here, sender)
    assert sender.outbox.send("s", "r", [b""]) == 1
    upload = sender.collect(0)
    assert upload is not None
    assert shard.push(0.0, upload)
    shard.tick(1.0)
    assert collect(shard, "three").acks == []
