"""The contract of the bus, on both backends."""

import contextlib
import math
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import FrameType
from typing import Any

import numpy as np
import pytest
import torch

from camac_dra.coordination import MessageBus
from camac_dra.coordination.message_bus import Envelope
from camac_dra.utils.errors import (
    BusArgumentError,
    BusClosedError,
    DuplicateAgentError,
    MessageDeliveryTimeout,
    MessageError,
    UnknownAgentError,
)
from tests.coordination.message_histories import History

MakeBus = Callable[..., MessageBus]


@pytest.fixture(scope="module")
def shared_bus(ray_session: Any) -> Iterator[MessageBus]:
    """Share one bus between the tests that use default settings, because starting actors takes a second."""
    with MessageBus(num_shards=2) as bus:
        yield bus


@pytest.fixture(params=["local", pytest.param("ray", marks=pytest.mark.ray)])
def make_bus(request: pytest.FixtureRequest) -> Iterator[MakeBus]:
    """Return a factory for buses on the backend under test, with agents a, b and c by default."""
    buses: list[MessageBus] = []
    borrowed: list[MessageBus] = []
    if request.param == "ray":
        request.getfixturevalue("shared_bus")
        request.getfixturevalue("ray_cluster")

    def make(agents: str = "abc", **options: Any) -> MessageBus:
        if request.param == "ray" and not options:
            bus = request.getfixturevalue("shared_bus")
            borrowed.append(bus)
        else:
            bus = MessageBus(backend=request.param, **options)
            buses.append(bus)
        for agent in agents:
            bus.register(agent)
        return bus

    yield make
    for bus in buses:
        bus.close()
    for bus in borrowed:
        for agent in ("a", "b", "c", "m", "late"):
            with contextlib.suppress(UnknownAgentError):
                bus.unregister(agent)


on_one_backend = pytest.mark.parametrize("make_bus", ["local"], indirect=True)
"""Marks a test of behaviour that does not depend on the transport."""


def wait_until(condition: Callable[[], bool], seconds: float = 10.0) -> bool:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.01)
    return True


# -- reliable messages ----


@pytest.mark.slow
def test_messages_arrive_once_in_order_and_unchanged(make_bus: MakeBus) -> None:
    bus = make_bus(timeout=6.0)
    message = {"type": "request", "amount": [1.5]}
    assert bus.send("a", "b", message)
    message["amount"][0] = 9.9
    for number in range(300):
        assert bus.send("a", "b", {"number": number})
    assert bus.receive("b") == {"type": "request", "amount": [1.5]}
    assert [bus.receive("b") for _ in range(300)] == [{"number": number} for number in range(300)]
    assert bus.receive("b", timeout=0) is None
    bus.flush()
    assert bus.stats()["outstanding"] == 0


@on_one_backend
def test_an_agent_may_send_to_itself(make_bus: MakeBus) -> None:
    bus = make_bus()
    assert bus.send("a", "a", {"n": 1})
    assert bus.receive("a") == {"n": 1}


@pytest.mark.slow
def test_concurrent_threads_neither_lose_nor_duplicate_messages(make_bus: MakeBus) -> None:
    bus = make_bus(max_queue_size=50, num_shards=2, timeout=60.0)
    history = History()
    count = 400

    def send(sender: str) -> None:
        for value in range(count):
            for recipient in "bc":
                history.sent(sender, recipient, value, bus.send(sender, recipient, {"value": value}))

    def receive(recipient: str) -> None:
        for _ in range(count * 3 // 2):
            (envelope,) = bus.receive_envelopes(recipient, 1)
            history.received(envelope.sender, recipient, envelope.message["value"])

    threads = [threading.Thread(target=send, args=(name,)) for name in "abc"]
    threads += [threading.Thread(target=receive, args=(name,)) for name in "bbcc"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    bus.flush()
    report = history.check()
    assert report.lost == report.duplicated == report.never_sent == [], str(report)
    assert report.sent == 6 * count  # the bus does not order two threads of one recipient


def messages(envelopes: list[Envelope]) -> list[dict[str, Any]]:
    return [envelope.message for envelope in envelopes]


@on_one_backend
def test_messages_can_be_sent_and_received_in_batches(make_bus: MakeBus) -> None:
    bus = make_bus()
    items = [("b", {"n": 1}), ("c", {"n": 2}), ("b", {"n": 4})]
    assert bus.send_many("a", items) == [True, True, True]
    assert len(bus.get_message_queue("b")) == 2
    assert messages(bus.receive_envelopes("b", 1)) == [{"n": 1}]
    assert messages(bus.receive_envelopes("b")) == [{"n": 4}]
    assert messages(bus.receive_envelopes("c")) == [{"n": 2}]
    assert bus.receive_envelopes("c", timeout=0) == []


@pytest.mark.slow
def test_broadcast_reaches_every_agent_except_the_sender(make_bus: MakeBus) -> None:
    bus = make_bus("abcd", num_shards=2)
    assert bus.broadcast("b", {"hello": 1}) == ["a", "c", "d"]
    assert [bus.receive(name) for name in "acd"] == [{"hello": 1}] * 3
    assert bus.receive("b", timeout=0) is None


@on_one_backend
def test_envelopes_name_sender_and_recipient(make_bus: MakeBus) -> None:
    bus = make_bus()
    bus.send("a", "c", {"n": 1})
    bus.send("b", "c", {"n": 2})
    found = []
    while len(found) < 2:
        found += bus.receive_envelopes("c")
    assert [(e.sender, e.recipient, e.message) for e in found] == [("a", "c", {"n": 1}), ("b", "c", {"n": 2})]


@on_one_backend
def test_get_message_queue_does_not_consume_messages(make_bus: MakeBus) -> None:
    bus = make_bus()
    for number in range(3):
        bus.send("a", "b", {"n": number})
    assert bus.get_message_queue("b") == [{"n": 0}, {"n": 1}, {"n": 2}]
    assert bus.receive("b") == {"n": 0}
    assert bus.get_message_queue("b") == [{"n": 1}, {"n": 2}]


@on_one_backend
def test_arrays_and_tensors_arrive_unchanged(make_bus: MakeBus) -> None:
    bus = make_bus()
    large = np.random.default_rng(0).random((300, 300))
    message = {"large": large, "strided": large[::2, ::3], "nested": [{"tensor": torch.ones(2, 3)}]}
    copy = large.copy()
    assert bus.send("a", "b", message)
    large[:] = 0.0
    got = bus.receive("b")
    assert got is not None
    np.testing.assert_array_equal(got["large"], copy)
    np.testing.assert_array_equal(got["strided"], copy[::2, ::3])
    assert torch.equal(got["nested"][0]["tensor"], torch.ones(2, 3))
    got["large"] += 1.0  # the received array is a writable copy


# -- bounds ----


@pytest.mark.slow
def test_full_queue_applies_backpressure(make_bus: MakeBus) -> None:
    bus = make_bus(max_queue_size=3)
    assert [bus.send("a", "b", {"n": n}, timeout=0) for n in range(5)] == [True, True, True, False, False]
    assert not bus.send("c", "b", {"n": 5}, timeout=0.05), "the limit applies to all senders"
    assert bus.send("a", "c", {"n": 0}, timeout=0), "other recipients are unaffected"
    assert bus.receive("b") == {"n": 0}
    assert bus.send("c", "b", {"n": 6}, timeout=10.0)
    assert [bus.receive("b")["n"] for _ in range(3)] == [1, 2, 6]  # type: ignore[index]


@pytest.mark.slow
def test_send_blocks_until_the_queue_has_room(make_bus: MakeBus) -> None:
    bus = make_bus(max_queue_size=1)
    assert bus.send("a", "b", {"n": 0})
    sent: list[bool] = []
    thread = threading.Thread(target=lambda: sent.append(bus.send("c", "b", {"n": 1}, timeout=30.0)))
    thread.start()
    assert bus.receive("b") == {"n": 0}
    assert bus.receive("b", timeout=30.0) == {"n": 1}
    thread.join()
    assert sent == [True]


def test_batch_larger_than_the_queue_is_delivered_in_order() -> None:
    with MessageBus(backend="local", max_queue_size=7) as bus:
        bus.register("a")
        bus.register("b")
        items = [("b", {"n": n}) for n in range(100)]
        assert bus.send_many("a", items[:10], timeout=0.0) == [True] * 7 + [False] * 3
        admitted: list[bool] = []
        thread = threading.Thread(target=lambda: admitted.extend(bus.send_many("a", items, timeout=30.0)))
        thread.start()
        found = [bus.receive("b", timeout=10.0) for _ in range(107)]
        thread.join(10.0)
        assert admitted == [True] * 100
        assert found == [message for _, message in items[:7] + items]
        assert bus.stats()["outstanding"] == 0


@pytest.mark.slow
def test_agents_are_registered_on_first_use(make_bus: MakeBus) -> None:
    bus = make_bus("", timeout=6.0)
    assert bus.send("ann", "bob", {"n": 1})
    assert bus.receive("bob") == {"n": 1}
    assert bus.get_message_queue("cat") == []
    assert bus.broadcast("ann", {"n": 2}) == ["bob", "cat"]
    assert bus.broadcast("dog", {"n": 3}) == ["ann", "bob", "cat"]
    assert [bus.receive("ann"), bus.get_message_queue("cat")] == [{"n": 3}, [{"n": 2}, {"n": 3}]]
    bus.register("cat", acknowledge="manual")
    assert bus.receive("cat") == {"n": 2}
    with pytest.raises(
        UnknownAgentError, match=r"agent_id: must be an agent .* registered .* got 'bobby'.*'bob'"
    ):
        bus.unregister("bobby")


@pytest.mark.slow
def test_unregistering_turns_undelivered_messages_into_dead_letters(make_bus: MakeBus) -> None:
    bus = make_bus(timeout=6.0)
    for number in range(3):
        assert bus.send("a", "b", {"n": number})
    assert bus.receive("b") == {"n": 0}
    bus.unregister("b")
    bus.flush()
    assert [(letter.message, letter.reason) for letter in bus.dead_letters()] == [
        ({"n": 1}, "recipient gone"),
        ({"n": 2}, "recipient gone"),
    ]
    assert bus.send("a", "b", {"n": 3})
    bus.flush()
    assert [letter.message for letter in bus.dead_letters()] == [{"n": 1}, {"n": 2}, {"n": 3}]
    assert bus.broadcast("a", {}) == ["c"]
    bus.register("b")
    assert bus.receive("b", timeout=0.05) is None
    assert bus.send("a", "b", {"n": 4})
    assert bus.receive("b") == {"n": 4}


# -- acknowledging ----


@pytest.mark.slow
def test_manual_mode_keeps_messages_outstanding_until_they_are_acknowledged(
    make_bus: MakeBus,
) -> None:
    bus = make_bus("a", timeout=6.0)
    bus.register("m", acknowledge="manual")
    for number in range(3):
        bus.send("a", "m", {"n": number})
    received = [bus.receive("m") for _ in range(2)]
    marks = bus.marks("m")
    assert bus.receive("m") == {"n": 2}
    with pytest.raises(MessageDeliveryTimeout, match=r"flush: timed out .* with 3 unack.* 'm' .* of 3 of"):
        bus.flush(timeout=0.2)
    bus.acknowledge("m", marks)
    assert wait_until(lambda: bus.stats()["outstanding"] == 1)
    bus.acknowledge("m")
    bus.flush()
    assert received == [{"n": 0}, {"n": 1}]


@on_one_backend
def test_delivery_offsets_are_recorded_and_validated(make_bus: MakeBus) -> None:
    bus = make_bus("a")
    bus.register("m", acknowledge="manual")
    for number in range(4):
        bus.send("a", "m", {"n": number})
    assert [bus.receive("m") for _ in range(2)] == [{"n": 0}, {"n": 1}]
    assert bus.marks("m")["handed"]
    with pytest.raises(
        BusArgumentError, match=r"marks: must be a value returned by bus\.marks\(agent_id\), got \{'a': 3\}"
    ):
        bus.acknowledge("m", {"a": 3})


@on_one_backend
@pytest.mark.parametrize("mode", ["auto", "manual"])
def test_rejected_message_becomes_a_dead_letter(make_bus: MakeBus, mode: Any) -> None:
    bus = make_bus("a", timeout=6.0)
    bus.register("m", acknowledge=mode)
    for number in range(3):
        bus.send("a", "m", {"n": number})
    for _ in range(3):
        (envelope,) = bus.receive_envelopes("m", 1)
        if envelope.message["n"] == 1:
            bus.reject(envelope, "handler raised: boom")
    if mode == "manual":
        bus.acknowledge("m")
    bus.flush()
    assert wait_until(lambda: len(bus.dead_letters()) == 1)
    (letter,) = bus.dead_letters()
    assert letter == ("a", "m", "handler raised: boom", {"n": 1})


class Unreadable:
    """An object that pickles without error but raises when it is unpickled."""

    def __reduce__(self) -> tuple[Any, ...]:
        return int, ("not a number",)


@on_one_backend
def test_undecodable_message_becomes_a_dead_letter(make_bus: MakeBus) -> None:
    bus = make_bus(timeout=6.0)
    bus.send("a", "b", {"poison": Unreadable()})
    bus.send("a", "b", {"n": 1})
    assert bus.receive("b") == {"n": 1}
    assert wait_until(lambda: len(bus.dead_letters()) == 1)
    (letter,) = bus.dead_letters()
    assert letter.reason.startswith("the message cannot be decoded: invalid literal")
    assert letter.message is None


# -- interrupts and forks ----


def interrupt(call: Callable[[], object], at: int) -> bool:
    """Raise `KeyboardInterrupt` at the bus's n-th interruptible point; return whether it was reached."""
    remaining = at

    def on_event(frame: FrameType, event: str, _: object) -> None:
        nonlocal remaining
        if event in ("call", "c_return") and "coordination" in frame.f_code.co_filename:
            remaining -= 1
            if remaining == 0:
                sys.setprofile(None)
                raise KeyboardInterrupt

    sys.setprofile(on_event)
    try:
        call()
    except KeyboardInterrupt:
        return True
    finally:
        sys.setprofile(None)
    return False


def test_bus_survives_keyboard_interrupt_at_any_point() -> None:
    """No admitted message is lost, duplicated or reordered, and other agents keep working."""
    at = 0
    interrupted = True
    while interrupted:
        at += 1
        with MessageBus(backend="local", timeout=5.0) as bus:
            assert bus.send("a", "b", {"n": 0})
            got = []

            def talk(bus: MessageBus = bus, got: list[Any] = got) -> None:
                bus.send("a", "b", {"n": 1})
                got.append(bus.receive("b"))
                bus.publish("a", "t", {"n": 1})

            interrupted = interrupt(talk, at)
            assert bus.send("c", "d", {"n": 1})
            assert bus.receive("d") == {"n": 1}
            assert bus.send("a", "b", {"n": 2})
            while not got or got[-1] != {"n": 2}:
                got.append(bus.receive("b"))
            numbers = [message["n"] for message in got]
            # The interrupted call may lose one.
            assert numbers in ([0, 1, 2], [0, 2], [1, 2]), f"{at}: {numbers}"
            bus.flush()
    assert at > 50


@pytest.mark.slow
def test_forked_process_cannot_use_its_parents_bus(make_bus: MakeBus, tmp_path: Path) -> None:
    bus = make_bus("ab", journal=tmp_path / "journal")
    assert bus.send("a", "b", {"n": 1})
    child = os.fork()
    if child == 0:
        try:
            bus.send("a", "b", {"n": 2})
        except BusClosedError as error:
            (tmp_path / "error").write_text(str(error))
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    assert "opened by the parent of this forked process" in (tmp_path / "error").read_text()
    assert bus.send("a", "b", {"n": 3})
    assert [bus.receive("b"), bus.receive("b")] == [{"n": 1}, {"n": 3}]


@pytest.mark.slow
def test_byte_limit_applies_to_each_recipient_separately(make_bus: MakeBus) -> None:
    bus = make_bus(timeout=20.0)
    large = {"x": b"z" * (2**24 - 100)}
    admitted = [bus.send("a", "b", large, timeout=0) for _ in range(8)]
    assert sum(admitted) < 7, "64 MiB for one recipient"
    assert bus.send("a", "c", {"n": 1})
    assert bus.receive("c") == {"n": 1}
    for _ in range(sum(admitted)):
        assert bus.receive("b") == large
    assert bus.send("a", "b", large)


# -- latest values ----


@on_one_backend
def test_topic_keeps_only_the_value_with_the_highest_version(make_bus: MakeBus) -> None:
    bus = make_bus(num_shards=2)
    assert bus.latest("a", "state") is None
    bus.publish("a", "state", {"x": 1})
    bus.publish("a", "state", {"x": 2})
    assert bus.latest("a", "state") == (2, {"x": 2})
    bus.publish("a", "state", {"x": 7}, version=10)
    bus.publish("a", "state", {"x": 8}, version=9)
    bus.publish("b", "state", {"y": 1}, version=3)
    assert bus.latest_many([("a", "state"), ("b", "state"), ("c", "state")]) == [
        (10, {"x": 7}),
        (3, {"y": 1}),
        None,
    ]


@pytest.mark.slow
def test_unregistering_drops_an_agents_topics(make_bus: MakeBus) -> None:
    bus = make_bus(timeout=6.0, num_shards=1)
    for topic in "xyz":
        bus.publish("a", topic, {})
    assert wait_until(lambda: bus.stats()["shards"][0]["topics"] == 3)
    bus.unregister("a")
    assert bus.latest("a", "y") is None
    assert wait_until(lambda: bus.stats()["shards"][0]["topics"] == 0)


def test_least_recently_published_topic_is_dropped_when_the_topic_limit_is_exceeded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("camac_dra.coordination.bus.wire.MAX_TOPICS", 3)
    with MessageBus(backend="local") as bus:
        for topic in "xyzxu":
            bus.publish("a", topic, {})
        assert [topic for topic in "xyzu" if bus.latest("a", topic)] == ["x", "z", "u"]


@pytest.mark.slow
def test_infinite_timeout_waits_until_data_arrives(make_bus: MakeBus) -> None:
    bus = make_bus()
    sending = threading.Timer(0.2, lambda: bus.send("a", "b", {"x": 1}))
    sending.start()
    assert bus.receive("b", math.inf) == {"x": 1}
    sending.join()
    publishing = threading.Timer(0.2, lambda: bus.publish("a", "t", {"x": 2}))
    publishing.start()
    assert bus.latest_many([("a", "t")], at_least=1, timeout=math.inf) == [(1, {"x": 2})]
    publishing.join()


@pytest.mark.slow
def test_latest_many_waits_until_values_reach_the_requested_version(make_bus: MakeBus) -> None:
    bus = make_bus(timeout=6.0)
    bus.publish("a", "s", {"round": 1}, version=1)
    bus.publish("b", "s", {"round": 1}, version=1)
    keys = [("a", "s"), ("b", "s")]
    assert bus.latest_many(keys, at_least=2, timeout=0.05) == [(1, {"round": 1})] * 2
    thread = threading.Timer(0.1, lambda: [bus.publish(name, "s", {"round": 2}, version=2) for name in "ab"])
    thread.start()
    assert bus.latest_many(keys, at_least=2, timeout=30.0) == [(2, {"round": 2})] * 2
    thread.join()


# -- bad input ----


@on_one_backend
def test_invalid_messages_are_rejected(make_bus: MakeBus) -> None:
    bus = make_bus()
    with pytest.raises(MessageError, match=r"message: must be a dict, got list"):
        bus.send("a", "b", [1])  # type: ignore[arg-type]
    with pytest.raises(MessageError, match=r"cannot pickle the entry 'lock' \(of type lock\)"):
        bus.send("a", "b", {"fine": 1, "lock": threading.Lock()})
    with pytest.raises(MessageError, match=r"at most 16,777,216 bytes, got 24,000,"):
        bus.send("a", "b", {"data": np.zeros(3_000_000)})
    with pytest.raises(MessageError, match=r"at most 16,777,216 bytes"):
        bus.publish("a", "t", {"data": "x" * 2**25})
    assert bus.receive("b", timeout=0) is None


@on_one_backend
def test_out_of_range_arguments_are_rejected(make_bus: MakeBus) -> None:
    bus = make_bus()
    with pytest.raises(BusArgumentError, match=r"timeout: must be seconds of at least 0, got -1"):
        bus.receive("a", timeout=-1)
    with pytest.raises(BusArgumentError, match=r"timeout: must be seconds of at least 0, got nan"):
        bus.send("a", "b", {}, timeout=float("nan"))
    with pytest.raises(BusArgumentError, match=r"max_messages: .* got 0"):
        bus.receive_envelopes("a", 0)
    with pytest.raises(BusArgumentError, match=r"version: .* got -1"):
        bus.publish("a", "t", {}, version=-1)
    with pytest.raises(BusArgumentError, match=r"agent_id: must be a non-empty string, got ''"):
        bus.register("")
    with pytest.raises(BusArgumentError, match=r"acknowledge: must be 'auto' or 'manual', got 'never'"):
        bus.register("d", acknowledge="never")  # type: ignore[arg-type]
    with pytest.raises(
        DuplicateAgentError,
        match=r"agent_id: 'a' is already registered in this process",
    ):
        bus.register("a")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"timeout": -1.0}, "timeout: must be a positive number of seconds, got -1.0"),
        ({"backend": "carrier pigeon"}, "backend: must be 'ray' or 'local', got 'carrier pigeon'"),
        ({"max_queue_size": 0}, "max_queue_size: must be a whole number of at least 1, got 0"),
        ({"num_shards": 1.5}, "num_shards: must be a whole number of at least 1, or None .* got 1.5"),
    ],
)
def test_out_of_range_settings_are_rejected(options: dict[str, Any], message: str) -> None:
    with pytest.raises(BusArgumentError, match=message):
        MessageBus(**({"backend": "local"} | options))


@pytest.mark.slow
def test_closed_bus_raises_an_error_in_both_waiting_and_new_calls(make_bus: MakeBus) -> None:
    bus = make_bus(timeout=6.0)
    raised: list[str] = []

    def wait() -> None:
        try:
            bus.receive("a", timeout=30.0)
        except BusClosedError as error:
            raised.append(str(error))

    thread = threading.Thread(target=wait)
    thread.start()
    time.sleep(0.1)
    bus.close()
    thread.join(20.0)
    assert len(raised) == 1
    assert "closed" in raised[0]
    bus.close()
    for call in (
        lambda: bus.send("a", "b", {}),
        lambda: bus.receive("a", timeout=0),
        lambda: bus.register("z"),
        bus.flush,
        lambda: bus.latest("a", "t"),
        bus.stats,
    ):
        with pytest.raises(BusClosedError, match="the message bus cannot be used: it was closed"):
            call()


# -- the journal ----


@pytest.mark.slow
def test_journaled_messages_survive_closing_the_bus(make_bus: MakeBus, tmp_path: Path) -> None:
    bus = make_bus("ab", journal=tmp_path / "journal")
    assert bus.send_many("a", [("b", {"n": n}) for n in range(5)]) == [True] * 5
    assert messages(bus.receive_envelopes("b", 2)) == [{"n": 0}, {"n": 1}]
    assert wait_until(lambda: bus.stats()["outstanding"] == 3)
    bus.close()
    second = make_bus("ab", journal=tmp_path / "journal")
    assert [second.receive("b") for _ in range(3)] == [{"n": 2}, {"n": 3}, {"n": 4}]
    second.flush()
    second.close()
    assert list((tmp_path / "journal").iterdir()) == [], "a fully settled journal leaves no file"


def test_local_bus_has_no_shard_actor_to_kill() -> None:
    with MessageBus(backend="local") as bus:
        assert "shards" not in bus.stats(shards=False)
        with pytest.raises(BusArgumentError, match=r"kill shard 0, because a local bus has no"):
            bus.kill_shard(0)
