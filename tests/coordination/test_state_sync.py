"""States that agents share over a bus."""

import numpy as np
import pytest

from camac_dra.coordination import MessageBus, StateSync
from camac_dra.utils.errors import StateSyncError


def test_states_are_exchanged_every_sync_interval() -> None:
    with MessageBus(backend="local") as bus:
        first, second = (StateSync(name, bus, sync_interval=5) for name in "ab")
        first.update({"load": 1.0, "queue": np.arange(3)})
        seen = []
        for step in range(11):
            first.tick(step, ["b"])
            second.tick(step, ["a", "nobody"])
            first.update({"load": float(step)})
            state = second.get("a")
            assert state is not None
            assert state["queue"].tolist() == [0, 1, 2]
            seen.append(state["load"])
    assert seen == [1.0] * 5 + [4.0] * 5 + [9.0]
    assert first.get("b") == {}
    assert second.get("nobody") is None


def test_agent_does_not_see_states_published_on_other_topics() -> None:
    with MessageBus(backend="local") as bus:
        first, second, third = (StateSync(name, bus, topic=topic) for name, topic in ("ax", "bx", "cy"))
        for sync in (first, second, third):
            sync.update({"of": sync.agent_id})
            sync.share()
        second.read("abc")
    assert [second.get(name) for name in "abc"] == [{"of": "a"}, {"of": "b"}, None]


def test_invalid_interval_and_state_are_rejected() -> None:
    with MessageBus(backend="local") as bus:
        with pytest.raises(StateSyncError, match="sync_interval must be a whole number of at least 1, got 0"):
            StateSync("a", bus, 0)
        with pytest.raises(StateSyncError, match="state must be a dict, got 5"):
            StateSync("a", bus).update(5)  # type: ignore[arg-type]
