"""The bus on real Ray processes: killed actors and recipients, sharing between processes, and shutdown."""

import json
import os
import pickle
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.coordination import MessageBus
from camac_dra.coordination.agreement import TOPIC
from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.deployment.runtime.allocation_host import AgentHost
from camac_dra.deployment.runtime.decision import DecisionInputs
from camac_dra.deployment.runtime.host import HostSpec
from camac_dra.utils.errors import BusClosedError, DuplicateAgentError
from tests.coordination.bus_recipient import Caller, Recipient
from tests.coordination.message_histories import History
from tests.deployment.small_deployments import ConstantPolicy, make_config

MESSAGES = 20_000
pytestmark = pytest.mark.ray


def wait_until(condition: Callable[[], bool], seconds: float = 30.0) -> bool:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.02)
    return True


def actor_pids(class_name: str) -> list[int]:
    """Return the process IDs of the live actors of a class."""
    from ray._private import state

    return [
        actor["Pid"]
        for actor in state.actors().values()
        if actor["ActorClassName"] == class_name and actor["State"] == "ALIVE"
    ]


def kill_one(class_name: str) -> None:
    """Wait for a live actor of the class, and kill its process with SIGKILL."""
    assert wait_until(lambda: bool(actor_pids(class_name)))
    os.kill(actor_pids(class_name)[0], signal.SIGKILL)


@pytest.fixture(scope="module")
def shared_bus(ray_session: Any) -> Iterator[MessageBus]:
    """Share one bus between tests, because starting it takes longer than running them."""
    with MessageBus(timeout=60.0, num_shards=1) as opened:
        yield opened


@pytest.fixture
def bus(shared_bus: MessageBus, ray_cluster: Any) -> MessageBus:
    return shared_bus


def remote(cluster: Any, cls: type, *arguments: Any, **options: Any) -> Any:
    return cluster.remote(cls).options(num_cpus=0, **options).remote(*arguments)


@pytest.mark.slow
def test_messages_arrive_once_and_in_order_despite_process_crashes(ray_cluster: Any, tmp_path: Path) -> None:
    kills = {MESSAGES // 6: "ShardActor", MESSAGES // 3: "Recipient", MESSAGES // 2: "ShardActor"}
    kills |= {2 * MESSAGES // 3: "Recipient", 5 * MESSAGES // 6: "ShardActor"}
    history = History()
    with MessageBus(timeout=60.0, num_shards=2) as bus:
        bus.register("s0")
        bus.register("s1")
        recipients = [
            remote(ray_cluster, Recipient, bus, name, str(tmp_path), max_restarts=-1)
            for name in ("r0", "r1", "r2")
        ]
        ray_cluster.get([recipient.pid.remote() for recipient in recipients])
        for value in range(MESSAGES):
            sender = f"s{value % 2}"
            recipient = f"r{value % 3}"
            history.sent(sender, recipient, value, bus.send(sender, recipient, {"value": value}))
            if value in kills:
                kill_one(kills[value])
        bus.flush(timeout=60.0)
        bus_stats = bus.stats()
        assert bus.dead_letters() == []
        for recipient in recipients:
            ray_cluster.kill(recipient)
    for path in tmp_path.glob("*.json"):
        for sender, value in json.loads(path.read_text())["received"]:
            history.received(sender, path.stem, value)
    report = history.check()
    assert report.ok, str(report)
    assert report.sent == report.received == MESSAGES
    assert bus_stats["shard_restarts"] >= 1


def test_killed_shard_does_not_block_callers_and_recovers_its_state(
    bus: MessageBus, ray_cluster: Any
) -> None:
    for number in range(5_000):  # 20 MB, which must be resent to the restarted actor
        bus.publish("a", f"topic {number}", {"x": "y" * 4_000}, version=4)
    assert bus.send("a", "b", {"n": 0})
    assert bus.receive("b") == {"n": 0}
    restarts = bus.stats()["shard_restarts"]
    shards = set(actor_pids("ShardActor"))
    bus.kill_shard(0)
    assert wait_until(lambda: not shards.issubset(actor_pids("ShardActor")))
    start = time.monotonic()
    assert bus.send_many("a", [(f"r{n}", {"n": n}) for n in range(8)], timeout=0.0) == [True] * 8
    assert bus.latest_many([("nobody", "t")], at_least=5, timeout=0.05) == [None]
    assert time.monotonic() - start < 10.0  # the bus's own timeout is 60
    assert [bus.receive(f"r{n}") for n in range(8)] == [{"n": n} for n in range(8)]
    assert bus.stats()["shard_restarts"] == restarts + 1
    caller = remote(ray_cluster, Caller, bus)
    last = [("a", "topic 4999")]
    latest = ray_cluster.get(caller.call.remote("latest_many", last, at_least=4, timeout=30.0))
    assert latest == [(4, {"x": "y" * 4_000})]
    ray_cluster.kill(caller)


class CountedShard:
    """A shard's handle that counts the calls made through it."""

    def __init__(self, bus: MessageBus, patch: pytest.MonkeyPatch) -> None:
        self.calls = Counter[str]()
        (self._actor,) = bus._transport.handle()
        patch.setattr(bus._transport, "_actors", [self])

    def __getattr__(self, name: str) -> Any:
        self.calls[name] += 1
        return getattr(self._actor, name)


def test_a_decision_takes_one_round_trip_to_the_bus(
    bus: MessageBus, ray_cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = make_config("distributed_consensus", message_timeout=60.0)
    plant = SimulatedPlant(config.environment, 0)
    homes = dict(zip(plant.env.agent_ids, ["near", "near", "far", "far"], strict=True))
    host = AgentHost(HostSpec((0, 1), config.environment, config.coordination, ConstantPolicy(), homes), bus)
    state = plant.observe().of(host.agent_indices)
    peer = remote(ray_cluster, Caller, bus)
    shard = CountedShard(bus, monkeypatch)
    read = bus.latest_many

    def read_after_other_threads(*arguments: Any, **options: Any) -> Any:
        time.sleep(0.002)
        return read(*arguments, **options)

    monkeypatch.setattr(bus, "latest_many", read_after_other_threads)
    for step in range(20):
        demand = {"step": step, "parties": np.array([0]), "demand": host._negotiator._exchange._demand[:1]}
        ray_cluster.get(peer.call.remote("publish", "far", TOPIC, demand, version=3 * step + 2))
        assert host.decide(DecisionInputs(replace(state, step=step), 60.0)).cost.residual == 0.0
    assert shard.calls["exchange"] == 20
    assert shard.calls["push"] < 15  # the periodic upload may come first
    [(_, heard)] = ray_cluster.get(
        peer.call.remote("latest_many", [("near", TOPIC)], at_least=59, timeout=30.0)
    )
    assert heard["step"] == 19
    ray_cluster.kill(peer)


def test_a_value_is_uploaded_again_if_the_read_that_carries_it_fails(
    bus: MessageBus, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bus._transport, "_query", lambda *_: {})  # no shard receives the call
    with bus.batched():
        bus.publish("carried", "t", {})
        assert bus.latest("nobody", "t") is None
    monkeypatch.undo()
    assert bus._transport.read_latest([("carried", "t")], 1, 30.0)["carried", "t"] is not None


def test_a_read_outlasts_the_death_of_the_shard_on_which_it_waits(
    bus: MessageBus, ray_cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    peer = remote(ray_cluster, Caller, bus)

    def kill_and_wait(replies: list[Any], deadline: float) -> None:
        monkeypatch.undo()
        bus.kill_shard(0)
        bus._transport._wait_for(replies, deadline)
        peer.call.remote("publish", "survivor", "t", {}, version=1)

    bus.register("reader")  # waits for the connection
    monkeypatch.setattr(bus._transport, "_wait_for", kill_and_wait)
    assert bus.latest_many([("survivor", "t")], at_least=1, timeout=60.0) == [(1, {})]
    ray_cluster.kill(peer)


def test_bus_can_be_shared_with_other_processes(bus: MessageBus, ray_cluster: Any) -> None:
    assert pickle.loads(pickle.dumps(bus)) is bus
    caller = remote(ray_cluster, Caller, bus)
    ray_cluster.get(caller.call.remote("register", "there"))
    assert bus.send("here", "there", {"n": 1})
    assert ray_cluster.get(caller.call.remote("receive", "there")) == {"n": 1}
    assert ray_cluster.get(caller.call.remote("send", "there", "here", {"n": 2}))
    assert bus.receive("here") == {"n": 2}
    assert "here" in ray_cluster.get(caller.call.remote("broadcast", "there", {"n": 3}))
    with pytest.raises(DuplicateAgentError, match="'there' is already registered in another live process"):
        bus.register("there")
    ray_cluster.get(caller.call.remote("close"))
    assert bus.receive("here") == {"n": 3}, "closing a handle does not close the bus"
    ray_cluster.kill(caller)


def test_agent_can_register_elsewhere_after_its_process_is_killed(bus: MessageBus, ray_cluster: Any) -> None:
    caller = remote(ray_cluster, Caller, bus)
    ray_cluster.get(caller.call.remote("register", "m", acknowledge="manual"))
    assert bus.send_many("a", [("m", {"n": n}) for n in range(3)]) == [True] * 3
    assert ray_cluster.get(caller.call.remote("receive", "m")) == {"n": 0}
    marks = ray_cluster.get(caller.call.remote("marks", "m"))
    assert ray_cluster.get(caller.call.remote("receive", "m")) == {"n": 1}
    os.kill(ray_cluster.get(caller.pid.remote()), signal.SIGKILL)
    bus.register("m", acknowledge="manual", marks=marks)
    assert [bus.receive("m"), bus.receive("m")] == [{"n": 1}, {"n": 2}]
    bus.acknowledge("m")


def test_close_stops_all_shard_actors(ray_cluster: Any) -> None:
    before = set(actor_pids("ShardActor"))
    bus = MessageBus(num_shards=3)
    assert len(set(actor_pids("ShardActor")) - before) == 3
    caller = remote(ray_cluster, Caller, bus)
    ray_cluster.get(caller.call.remote("register", "there"))
    bus.close()
    assert wait_until(lambda: set(actor_pids("ShardActor")) <= before)
    with pytest.raises(Exception, match=r"cannot be used: the actor for shard .* has stopped permanently"):
        wait_until(lambda: ray_cluster.get(caller.call.remote("stats")) is None)
    ray_cluster.kill(caller)


@pytest.mark.slow
def test_shards_import_no_large_package(root: Path) -> None:
    program = (
        "import sys; import camac_dra.coordination.bus.shard_actor; "
        "print([n for n in ('torch', 'ray.rllib', 'scipy', 'camac_dra.utils') if n in sys.modules])"
    )
    result = subprocess.run(
        [sys.executable, "-c", program], cwd=root, capture_output=True, text=True, timeout=60
    )
    assert result.stdout.strip() == "[]", result.stdout + result.stderr


def in_another_process(cluster: Any, script: str) -> subprocess.CompletedProcess[str]:
    """Run a script in a subprocess that joins the tests' Ray cluster."""
    return subprocess.run(
        [sys.executable, "-c", script],
        env={**os.environ, "RAY_ADDRESS": cluster.get_runtime_context().gcs_address},
        capture_output=True,
        text=True,
        timeout=120,
    )


def test_bus_calls_raise_an_error_after_ray_shuts_down(ray_cluster: Any) -> None:
    # The bus's threads notice the shutdown only after one second.
    script = """
import threading, time, ray
from camac_dra.coordination import MessageBus
from camac_dra.coordination.bus.ray_transport import RayTransport
from camac_dra.utils.errors import BusClosedError
failed = []
threading.excepthook = failed.append
look, noticed = RayTransport._ray_is_shutting_down, threading.Event()
def notice(transport):
    return (noticed.is_set() or threading.current_thread() not in transport._threads) and look(transport)
RayTransport._ray_is_shutting_down = notice
bus = MessageBus(timeout=30.0)
bus.register("a")
bus.register("b")
receiver = threading.Thread(target=lambda: errors.append(call(bus.receive, "b")))
errors = []
def call(function, *arguments):
    try:
        return function(*arguments)
    except BusClosedError as error:
        return str(error)
receiver.start()
ray.shutdown()
threading.Timer(1.0, noticed.set).start()
receiver.join(10.0)
for function, *arguments in (
    (bus.send, "a", "b", {}), (bus.register, "c"), (bus.broadcast, "a", {}), (bus.latest, "a", "t"),
    (bus.stats,), (bus.flush,),
):
    errors.append(call(function, *arguments))
bus.close()
for thread in threading.enumerate():
    if "camac" in thread.name:
        thread.join(20.0)
print(set(errors), failed, ray.is_initialized(), [t.name for t in threading.enumerate() if "camac" in t.name])
"""
    completed = in_another_process(ray_cluster, script)
    reason = (
        "the message bus cannot be used: ray.shutdown() was called while the bus was open. "
        "Close the bus first"
    )
    assert completed.stdout.splitlines()[-1:] == [f"{ {reason} } [] False []"], (
        completed.stdout + completed.stderr
    )


SHUTS_DOWN = """
import sys, threading, time, traceback, ray
from ray._private import worker
from camac_dra.coordination import MessageBus
def inside_ray():
    frames = sys._current_frames()
    return sorted(
        thread.name for thread in threading.enumerate()
        if thread.name.startswith(("camac-bus-_poll", "reader")) and thread.ident in frames
        and any(frame.filename == worker.__file__ for frame in traceback.extract_stack(frames[thread.ident]))
    )
bus = MessageBus(num_shards=1)
bus.register("a")
options = {"keys": [("a", "topic")], "at_least": 1, "timeout": 600.0}
reader = threading.Thread(target=bus.latest_many, kwargs=options, name="reader", daemon=True)
reader.start()
while len(inside_ray()) < 2:
    time.sleep(0.01)
reset = worker._internal_kv_reset  # the last step of ray.shutdown before it frees the core worker
worker._internal_kv_reset = lambda: (print("inside Ray:", inside_ray(), flush=True), reset())
ray.shutdown()
worker._internal_kv_reset = reset
reader.join(20.0)
print("reader waits:", reader.is_alive())
"""


def test_ray_shutdown_waits_until_bus_threads_return_from_ray_calls(ray_cluster: Any) -> None:
    """A thread still inside a Ray call would wake up in freed memory, and then hang or crash."""
    completed = in_another_process(ray_cluster, SHUTS_DOWN)
    assert (completed.returncode, completed.stdout) == (0, "inside Ray: []\nreader waits: False\n"), (
        completed.stderr
    )


SENDS_ITS_CLASSES = """
import collections, dataclasses, enum, ray
from camac_dra.coordination import MessageBus
class Side(enum.Enum):
    BUY = 1
Price = collections.namedtuple("Price", "amount")
@dataclasses.dataclass
class Offer:
    side: Side
    price: Price
    def total(self):
        return self.price.amount + FEE
def local_value():
    class Local:
        units = 3
    return Local()
@ray.remote(num_cpus=0)
def answer(bus):
    message = bus.receive("buyer")
    (offer,) = message["offers"][Side.BUY]
    bus.send("buyer", "seller", {"offer": Offer(Side.BUY, Price(2))})
    _, state = bus.latest_many([("seller", "state")], at_least=1, timeout=30.0)[0]
    return type(offer) is Offer, offer.total(), message["local"].units, state["side"] is Side.BUY
FEE = 10
with MessageBus(timeout=30.0, num_shards=1) as bus:
    bus.publish("seller", "state", {"side": Side.BUY})
    bus.send("seller", "buyer", {"offers": {Side.BUY: [Offer(Side.BUY, Price(5))]}, "local": local_value()})
    print(*ray.get(answer.remote(bus)))
    FEE = 20
    reply = bus.receive("seller")["offer"]
    print(reply == Offer(Side.BUY, Price(2)), reply.total(), bus.dead_letters())
"""


def test_classes_defined_in_a_script_survive_a_round_trip_to_another_process(ray_cluster: Any) -> None:
    completed = in_another_process(ray_cluster, SENDS_ITS_CLASSES)
    assert completed.stdout.splitlines()[-2:] == ["True 15 3 True", "True 22 []"], (
        completed.stdout + completed.stderr
    )


def test_local_bus_cannot_be_unpickled_once_closed() -> None:
    with MessageBus(backend="local") as bus:
        passed = pickle.dumps(bus)
        assert pickle.loads(passed) is bus
    with pytest.raises(
        BusClosedError, match="a closed message bus cannot be pickled or passed to another process"
    ):
        pickle.dumps(bus)
    with pytest.raises(
        BusClosedError, match=r"local bus: it is closed or belongs to another process .* backend='ray'"
    ):
        pickle.loads(passed)


ENDS = """
from camac_dra.coordination import MessageBus  # imported before Ray, so Ray's exit handler would run first
import atexit, threading, ray
def look(): print("left:", [t.name for t in threading.enumerate() if t.name.startswith("camac-bus")])
atexit.register(look)
bus = MessageBus()
bus.send("a", "b", {"n": 1})
"""


def test_bus_closes_before_ray_at_interpreter_exit(ray_cluster: Any) -> None:
    """A thread that calls Ray after its shutdown would end the process with exit code 1."""
    completed = in_another_process(ray_cluster, ENDS)
    assert (completed.returncode, completed.stdout) == (0, "left: []\n"), completed.stderr
