"""Measure the message bus's throughput and latency, and compare with Ray's queue and Redis Streams.

Run it with ``python experiments/benchmarks/messaging.py [--quick] [--json FILE]``; it takes three minutes.

Throughput: 4 sending and 4 receiving threads in one process exchange single messages of about 100 bytes. A
message counts once its recipient acknowledges it. The bus and the baselines are timed in alternating rounds,
and ratios compare medians.

Latency: the time from before ``send`` to after ``receive``, with senders paced to a share of that throughput.

Journal: 8 threads in one process call ``send_many`` with 100 messages at a time, and every accepted message
is synced to disk. Meanwhile, 8 more threads of that process receive and acknowledge all messages. For Redis,
8 threads in one process append to 8 streams, each over a separate connection in prebuilt pipelines of 100.
Redis syncs once per second and has no readers.
"""

import os

os.environ.setdefault("OMP_NUM_THREADS", "1")

import argparse
import json
import pickle
import statistics
import tempfile
import time
from collections import defaultdict
from functools import partial
from pathlib import Path
from typing import Any

import _messaging_rivals as baselines
import numpy as np
import ray
from _messaging_rivals import BATCH, MESSAGE, run_threads

from camac_dra.cluster.ray_settings import start_ray
from camac_dra.coordination import MessageBus

PAIRS = 4
JOURNAL_SENDERS = 8
AGENTS = 1_000
NEIGHBOURS = 8
NUM_GROUPS = 4
TARGET_RATE = 50_000.0
TARGET_RATIO = 100.0
TARGET_JOURNAL = 0.3
TARGET_TICK = 0.5


def bus_rate(backend: str, count: int) -> float:
    """Return messages/s from ``send`` to acknowledgement, with four senders of ``count`` messages each."""
    with MessageBus(backend=backend, timeout=60.0) as bus:  # type: ignore[arg-type]
        for index in range(PAIRS):
            bus.register(f"s{index}")
            bus.register(f"r{index}")

        def send(index: int) -> None:
            sender = f"s{index}"
            recipient = f"r{index}"
            for _ in range(count):
                bus.send(sender, recipient, MESSAGE)

        def receive(index: int) -> None:
            recipient = f"r{index}"
            for _ in range(count):
                bus.receive(recipient)

        def measure_rate(number: int) -> float:
            tasks = [partial(send, i) for i in range(PAIRS)] + [partial(receive, i) for i in range(PAIRS)]
            nonlocal count
            count = number
            start = time.perf_counter()
            run_threads(tasks)
            bus.flush(60.0)
            return PAIRS * number / (time.perf_counter() - start)

        full = count
        measure_rate(min(2_000, full))  # warm-up: opens connections and obtains send credit
        return measure_rate(full)


def throughput(quick: bool) -> dict[str, list[float]]:
    """Return the messages/s of each transport, with one entry per round."""
    count, seconds = (10_000, 2.0) if quick else (50_000, 5.0)
    rates: dict[str, list[float]] = defaultdict(list)
    for _ in range(2 if quick else 5):
        rates["bus on ray"].append(bus_rate("ray", count))
        rates["ray.util.queue"].append(baselines.queue_rate(PAIRS, seconds))
        rates["bus, local"].append(bus_rate("local", count))
        rates["ray.util.queue, batches of 100"].append(baselines.queue_batch_rate(PAIRS, seconds))
        rates["actor calls, pipelined"].append(baselines.pipelined_rate(PAIRS, seconds))
    return rates


def latencies(full_rate: float, share: float, seconds: float) -> tuple[float, float]:
    """Return p50 and p99 milliseconds from ``send`` to ``receive`` at a share of the full rate."""
    samples: list[float] = []
    per_sender = full_rate * share / PAIRS
    with MessageBus(timeout=30.0) as bus:
        for index in range(PAIRS):
            bus.register(f"s{index}")
            bus.register(f"r{index}")

        def send(index: int) -> None:
            start = time.perf_counter()
            sent = 0
            while (now := time.perf_counter()) < start + seconds:
                due = int((now - start) * per_sender)
                while sent < due:
                    bus.send(f"s{index}", f"r{index}", {**MESSAGE, "at": time.perf_counter()})
                    sent += 1
                time.sleep(0.001)
            bus.send(f"s{index}", f"r{index}", {"at": None})

        def receive(index: int) -> None:
            while (message := bus.receive(f"r{index}")) is not None and message["at"] is not None:
                samples.append(time.perf_counter() - message["at"])

        run_threads([partial(send, i) for i in range(PAIRS)] + [partial(receive, i) for i in range(PAIRS)])
    steady = np.array(samples[len(samples) // 4 :])  # skip the warm-up, which opens connections
    return float(np.percentile(steady, 50) * 1e3), float(np.percentile(steady, 99) * 1e3)


def journal_rate(folder: Path, seconds: float) -> float:
    """Return accepted messages/s with a synced journal, while receivers read and acknowledge concurrently."""
    counts = [0] * JOURNAL_SENDERS
    with MessageBus(timeout=60.0, journal=folder, max_queue_size=20_000) as bus:
        for index in range(JOURNAL_SENDERS):
            bus.register(f"s{index}")
            bus.register(f"r{index}")
            bus.send(f"s{index}", f"r{index}", MESSAGE)
        deadline = time.perf_counter() + seconds

        def send(index: int) -> None:
            notes = (f"{index:4}{number:16}" for number in range(BATCH))  # no two messages are alike
            items = [(f"r{index}", {**MESSAGE, "note": note}) for note in notes]
            while time.perf_counter() < deadline:
                counts[index] += sum(bus.send_many(f"s{index}", items))
            bus.send(f"s{index}", f"r{index}", {})

        def receive(index: int) -> None:
            while all(envelope.message for envelope in bus.receive_envelopes(f"r{index}")):
                pass

        senders = range(JOURNAL_SENDERS)
        elapsed = run_threads([partial(send, i) for i in senders] + [partial(receive, i) for i in senders])
        bus.flush(60.0)
    return sum(counts) / elapsed


def journal(quick: bool) -> dict[str, list[float]]:
    """Return messages/s of the bus with a journal and of Redis, on the same disk, round by round."""
    rates: dict[str, list[float]] = defaultdict(list)
    with tempfile.TemporaryDirectory(dir=".") as name, baselines.redis_server(Path(name)) as socket_path:
        for index in range(1 if quick else 3):
            seconds = 3.0 if quick else 8.0
            rates["bus with journal"].append(journal_rate(Path(name) / f"journal{index}", seconds))
            if socket_path is not None:
                payload = pickle.dumps(MESSAGE, 5)
                rates["redis streams"].append(
                    baselines.redis_rate(socket_path, JOURNAL_SENDERS, seconds, payload)
                )
    return rates


class AgentGroup:
    """A group of agents in one process. Each publishes its state and reads its neighbours' states."""

    def __init__(self, bus: MessageBus, first: int, count: int) -> None:
        self._bus = bus
        self._agents = [f"agent_{index}" for index in range(first, first + count)]
        self._state = {"state": np.zeros(8, dtype=np.float32)}
        for agent in self._agents:
            bus.register(agent)
        step = AGENTS // NEIGHBOURS
        self._keys = [
            (f"agent_{(first + offset + 1 + step * other) % AGENTS}", "state")
            for offset in range(count)
            for other in range(NEIGHBOURS)
        ]

    def tick(self, version: int) -> int:
        """Exchange states once, and return the number of neighbour states that are from this tick."""
        for agent in self._agents:
            self._bus.publish(agent, "state", self._state, version=version)
        values = self._bus.latest_many(self._keys, at_least=version, timeout=30.0)
        return sum(value is not None and value[0] == version for value in values)


def tick_seconds(quick: bool) -> list[float]:
    """Return the duration of each tick in which 1,000 agents read the latest states of 8 neighbours each."""
    with MessageBus(timeout=60.0) as bus:
        count = AGENTS // NUM_GROUPS
        factory: Any = ray.remote(num_cpus=0)(AgentGroup)
        groups = [factory.remote(bus, index * count, count) for index in range(NUM_GROUPS)]
        times = []
        for version in range(1, 8 if quick else 25):
            start = time.perf_counter()
            fresh = sum(ray.get([group.tick.remote(version) for group in groups]))
            times.append(time.perf_counter() - start)
            if fresh != AGENTS * NEIGHBOURS:
                raise RuntimeError(
                    f"only {fresh} of {AGENTS * NEIGHBOURS} neighbour states are from tick {version}"
                )
        for group in groups:
            ray.kill(group)
    return times[2:]


def measure(quick: bool) -> dict[str, Any]:
    """Run all measurements and return the results."""
    rates = throughput(quick)
    full = statistics.median(rates["bus on ray"])
    shares = (0.1, 0.5, 0.9)
    seconds = 2.0 if quick else 6.0
    return {
        "messages_per_second": dict(rates),
        "latency_ms": {f"{share:.0%}": latencies(full, share, seconds) for share in shares},
        "journal_messages_per_second": dict(journal(quick)),
        "tick_seconds": tick_seconds(quick),
    }


def targets(results: dict[str, Any]) -> list[tuple[str, str, bool]]:
    """Return each target's description, its measured value, and whether it was met."""
    rates = {name: statistics.median(values) for name, values in results["messages_per_second"].items()}
    rate = rates["bus on ray"]
    ratio = rates["bus on ray"] / rates["ray.util.queue"]
    tick = statistics.median(results["tick_seconds"])
    rows = [
        (f"at least {TARGET_RATE:,.0f} messages/s", f"{rate:,.0f}", rate >= TARGET_RATE),
        (f"at least {TARGET_RATIO:g} x ray.util.queue", f"{ratio:,.0f} x", ratio >= TARGET_RATIO),
        (
            f"a tick of {AGENTS:,} agents with {NEIGHBOURS} neighbours each takes under {TARGET_TICK} s",
            f"{tick:.3f} s",
            tick < TARGET_TICK,
        ),
    ]
    journals = {name: statistics.median(v) for name, v in results["journal_messages_per_second"].items()}
    if "redis streams" in journals:
        share = journals["bus with journal"] / journals["redis streams"]
        text = f"at least {TARGET_JOURNAL} x the rate of Redis Streams with a journal"
        rows.append((text, f"{share:.2f} x", share >= TARGET_JOURNAL))
    return rows


def show(results: dict[str, Any]) -> None:
    """Print the tables and whether the targets are met."""
    print(
        f"Messages/s, {PAIRS} senders and {PAIRS} receivers, about {len(pickle.dumps(MESSAGE, 5))} bytes each"
    )
    tables = {**results["messages_per_second"], **results["journal_messages_per_second"]}
    print(f"{'':<34}{'median':>12}{'min':>12}{'max':>12}")
    for name, values in tables.items():
        print(f"{name:<34}{statistics.median(values):>12,.0f}{min(values):>12,.0f}{max(values):>12,.0f}")
    if "redis streams" not in tables:
        print("redis streams: not run, redis-server is not installed (Debian: apt-get install redis-server)")
    print("\nLatency in ms, by load as a share of the bus's peak throughput")
    for share, (p50, p99) in results["latency_ms"].items():
        print(f"{share:>6}   p50 {p50:8.1f}   p99 {p99:8.1f}")
    print()
    for text, value, met in targets(results):
        print(f"{'met   ' if met else 'MISSED'}  {text}: {value}")


def main() -> None:
    """Run the benchmark, print the results, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--quick", action="store_true", help="Run a few short rounds, in under a minute.")
    parser.add_argument("--json", metavar="FILE", type=Path, help="Also write the results to FILE as JSON.")
    arguments = parser.parse_args()
    start_ray()
    results = measure(arguments.quick)
    show(results)
    results["targets"] = [
        {"target": text, "value": value, "met": met} for text, value, met in targets(results)
    ]
    if arguments.json:
        arguments.json.write_text(json.dumps(results, indent=2) + "\n")
    ray.shutdown()


if __name__ == "__main__":
    main()
