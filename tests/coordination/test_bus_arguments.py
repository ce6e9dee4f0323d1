"""Invalid bus arguments raise the package's own errors and have no side effects."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from camac_dra.coordination import MessageBus
from camac_dra.utils.errors import BusArgumentError, BusError, JournalError, UnknownAgentError

WRONG_NAMES: list[Any] = [5, None, [], {}, ("a",)]
WRONG_ITEMS: list[Any] = [None, 5, "ab", [5], [("b",)], [("b", {}, 3)], [(5, {})], [([], {})], ["ab"]]


@pytest.fixture
def bus() -> Iterator[MessageBus]:
    with MessageBus(backend="local", timeout=0.2) as opened:
        opened.register("a")
        opened.register("b")
        yield opened


@pytest.mark.parametrize("name", WRONG_NAMES)
@pytest.mark.parametrize(
    "call",
    [
        lambda bus, name: bus.send(name, "b", {}),
        lambda bus, name: bus.send("a", name, {}),
        lambda bus, name: bus.send_many("a", [("b", {}), (name, {})]),
        lambda bus, name: bus.broadcast(name, {}),
        lambda bus, name: bus.receive(name),
        lambda bus, name: bus.receive_envelopes(name),
        lambda bus, name: bus.register(name),
        lambda bus, name: bus.unregister(name),
        lambda bus, name: bus.acknowledge(name),
        lambda bus, name: bus.marks(name),
        lambda bus, name: bus.get_message_queue(name),
        lambda bus, name: bus.publish(name, "topic", {}),
        lambda bus, name: bus.publish("a", name, {}),
        lambda bus, name: bus.latest(name, "topic"),
        lambda bus, name: bus.latest("a", name),
        lambda bus, name: bus.reject(name, "no"),
    ],
)
def test_non_string_names_are_rejected(bus: MessageBus, call: Callable[..., Any], name: Any) -> None:
    with pytest.raises(BusError, match=r"\w+: must be .*got "):
        call(bus, name)


@pytest.mark.parametrize("number", WRONG_NAMES)
def test_kill_shard_raises_an_error_on_a_local_bus(bus: MessageBus, number: Any) -> None:
    with pytest.raises(BusError, match=r"number: cannot kill shard .*, because a local bus has no shard"):
        bus.kill_shard(number)
    assert bus.receive("b", timeout=0.0) is None


@pytest.mark.parametrize("items", WRONG_ITEMS)
@pytest.mark.parametrize("method", ["send_many", "latest_many"])
def test_malformed_item_lists_are_rejected(bus: MessageBus, method: str, items: Any) -> None:
    call = getattr(bus, method)
    with pytest.raises((BusArgumentError, UnknownAgentError), match=r": must be .*(got|but contains) "):
        call("a", items) if method == "send_many" else call(items)
    assert bus.receive("b", timeout=0.0) is None


@pytest.mark.parametrize("value", ["1", [], float("nan"), -1])
@pytest.mark.parametrize(
    ("name", "call"),
    [
        ("timeout", lambda bus, value: bus.send("a", "b", {}, timeout=value)),
        ("timeout", lambda bus, value: bus.receive("a", value)),
        ("max_messages", lambda bus, value: bus.receive_envelopes("a", value)),
        ("timeout", lambda bus, value: bus.flush(value)),
        ("at_least", lambda bus, value: bus.latest_many([("a", "t")], at_least=value)),
        ("timeout", lambda bus, value: bus.latest_many([("a", "t")], timeout=value)),
        ("version", lambda bus, value: bus.publish("a", "t", {}, version=value)),
        ("marks", lambda bus, value: bus.acknowledge("a", value)),
    ],
)
def test_invalid_numeric_arguments_are_rejected(
    bus: MessageBus, name: str, call: Callable[..., Any], value: Any
) -> None:
    with pytest.raises(BusArgumentError, match=rf"^{name}: must be .*, got "):
        call(bus, value)
    assert bus.receive("b", timeout=0.0) is None
    assert bus.latest("a", "t") is None


@pytest.mark.parametrize("value", ["x", -1, True, [1]])
def test_settings_of_the_wrong_type_are_rejected(value: Any) -> None:
    with pytest.raises(BusArgumentError, match=r"num_shards: must be .*, got "):
        MessageBus(backend="local", num_shards=value)
    if value != "x":
        with pytest.raises(JournalError, match=r"journal: cannot use .* as the journal folder: "):
            MessageBus(backend="local", journal=value)


def test_invalid_timeout_is_rejected_even_if_a_message_is_waiting() -> None:
    with MessageBus(backend="local") as bus:
        bus.register("b")
        bus.send("a", "b", {"said": 1})
        assert bus.get_message_queue("b") == [{"said": 1}]
        with pytest.raises(BusArgumentError, match="timeout"):
            bus.receive("b", timeout=-1.0)
        assert bus.receive("b") == {"said": 1}
