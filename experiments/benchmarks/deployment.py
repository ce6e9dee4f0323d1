"""Measure a deployment's decision latency, memory growth and resilience to faults.

Run it on Linux with ``python experiments/benchmarks/deployment.py [--quick] [--only PART] [--json FILE]``.
Agents request their whole demand and agree on a feasible allocation, so no trained policy is involved.

- overhead: measures the CPU time of a consensus among 30 agents in two processes, with and without Ray.
- sizes: measures seconds per decision and memory for 1,000 and 10,000 agents in four processes.
- memory: tracks the memory of this process and Ray's processes over 100,000 decisions.
- chaos: runs consensus among ten agents in ten processes, first without faults, then with message loss, and
  then with a tenth of the agents and one bus actor killed per minute. ``--quick`` puts two agents in each
  process and kills 20 times as often, and does not check the reward.
"""

import argparse
import itertools
import json
import tempfile
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import ray
from _cpu_time import cpu_seconds
from _memory import MIB, private_mib

from camac_dra.cluster.ray_settings import start_ray
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.config.validation import validated
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.deployment.runtime.allocation_host import AgentHost
from camac_dra.deployment.runtime.chaos import ChaosSpec
from camac_dra.deployment.runtime.decision import AgentAnswer, DecisionInputs
from camac_dra.deployment.runtime.deployment import Deployment, Options
from camac_dra.deployment.runtime.fleet import Fleet
from camac_dra.deployment.runtime.host import HostSpec
from camac_dra.deployment.runtime.telemetry import Summary

PACE = 0.1  # seconds from one decision to the next under chaos
PROTOCOLS = ("centralized", "distributed_consensus", "gossip")
WARM_UP = 5  # initial decisions, which open the connections and are excluded from the mean
TARGETS = {"5 % lost": (0.95, 3.0), "killed": (0.9, None)}
"""The minimum reward and maximum latency under each fault, as multiples of the fault-free values."""


@dataclass(frozen=True)
class Greedy:
    """A policy that always makes the largest request."""

    action: int

    def actions(self, observations: np.ndarray, agents: Any = None) -> np.ndarray:
        """Return the highest action for each of n agents, with shape (1, n)."""
        return np.full(observations.shape[:2], self.action)


def make_config(agents: int, protocol: str, topology: str, timeout: float) -> Config:
    """Return the default problem with the given agent count, protocol, topology and message timeout."""
    settings = {
        "environment.num_agents": agents,
        "environment.topology": topology,
        "environment.credit": "individual",
    }
    plain = build_config(None, settings).model_dump()
    return validated({**plain, "coordination": {"protocol": protocol, "message_timeout": timeout}})


@dataclass(frozen=True)
class DeploymentResult:
    """The measurements of one deployment run."""

    summary: Summary
    latency: float  # mean seconds per decision, excluding the warm-up
    start_seconds: float
    memory: float  # MiB


def deploy(config: Config, decisions: int, options: Options, seed: int = 0) -> DeploymentResult:
    """Run a deployment on a simulated plant."""
    plant = SimulatedPlant(config.environment, seed)
    began = time.perf_counter()
    policy = Greedy(config.environment.action_size - 1)
    with Deployment(plant, policy, config.coordination, options) as deployment:
        start_seconds = time.perf_counter() - began
        summary = deployment.run(decisions)
        latency = float(np.mean(list(deployment.telemetry.latencies)[WARM_UP:] or [summary.latency_p50]))
        return DeploymentResult(summary, latency, start_seconds, private_mib())


class ThreadFleet(Fleet):
    """A fleet whose agents run in threads of this process."""

    def __init__(self, specs: list[HostSpec], bus: MessageBus) -> None:
        super().__init__([], bus, 0.0, 0.0)
        self._hosts = [AgentHost(spec, bus) for spec in specs]
        self._threads = ThreadPoolExecutor(len(specs))

    @property
    def idle(self) -> list[int]:
        """All hosts, since none is ever late."""
        return list(range(len(self._hosts)))

    def request_decisions(
        self, inputs: Mapping[int, DecisionInputs], seconds: float
    ) -> dict[int, AgentAnswer]:
        """Let all hosts decide at once."""
        return dict(enumerate(self._threads.map(AgentHost.decide, self._hosts, inputs.values())))


class DeploymentWithoutRay(Deployment):
    """The same loop, agents and protocol in one process, on a local bus."""

    def _start(self, specs: list[HostSpec], max_queue_size: int, say: Callable[[str], None]) -> None:
        super()._start([], max_queue_size, say)
        self.fleet = ThreadFleet(specs, self.bus)


class Echo:
    """An actor that does nothing, which shows the least that a call through Ray costs."""

    def echo(self, data: bytes) -> bytes:
        """Return the argument."""
        return data


def overhead(quick: bool) -> dict[str, float]:
    """Return the milliseconds of CPU time per decision with and without Ray, and per empty Ray call."""
    config = make_config(30, "distributed_consensus", "fully_connected", 60.0)
    policy = Greedy(config.environment.action_size - 1)
    on_ray, without_ray = (
        kind(SimulatedPlant(config.environment, 0), policy, config.coordination, Options(15))
        for kind in (Deployment, DeploymentWithoutRay)
    )
    actor = ray.remote(num_cpus=0, enable_task_events=False)(Echo).remote()
    ray.get(actor.echo.remote(b""), timeout=60.0)  # its start must not count towards the first variant
    variants: dict[str, tuple[Callable[[], object], Callable[[], float]]] = {
        "on_ray": (on_ray.step, cpu_seconds),
        "without_ray": (without_ray.step, time.process_time),
        "empty_call": (lambda: ray.get(actor.echo.remote(b""), timeout=60.0), cpu_seconds),
    }
    rounds, calls = (1, 20) if quick else (3, 300)
    milliseconds = dict.fromkeys(variants, 0.0)
    with on_ray, without_ray:
        for name, (call, clock) in list(variants.items()) * rounds:
            for _ in range(WARM_UP):
                call()
            began = clock()
            for _ in range(calls):
                call()
            milliseconds[name] += 1e3 * (clock() - began) / (rounds * calls)
        if on_ray.summary().granted_to != without_ray.summary().granted_to:
            raise RuntimeError("the agents decided differently without Ray")
    ray.kill(actor)
    added = milliseconds["on_ray"] - milliseconds["without_ray"]
    print(
        f"CPU time per decision: {milliseconds['on_ray']:.1f} ms on Ray, "
        f"{milliseconds['without_ray']:.1f} ms without. Ray and the bus add {added:.1f} ms, as much as "
        f"{added / milliseconds['empty_call']:.1f} empty calls of {milliseconds['empty_call']:.2f} ms",
        flush=True,
    )
    return {**milliseconds, "added": added}


def sizes(quick: bool) -> list[dict[str, Any]]:
    """Measure startup time, decision latency and memory for large numbers of agents."""
    rows = []
    for agents, protocol in itertools.product((1_000,) if quick else (1_000, 10_000), PROTOCOLS):
        config = make_config(agents, protocol, "grid", 60.0)
        result = deploy(config, 20, Options(agents_per_actor=agents // 4))
        rows.append(
            {
                "agents": agents,
                "protocol": protocol,
                "start_seconds": result.start_seconds,
                "decision_p50": result.summary.latency_p50,
                "memory_mib": result.memory,
                "fallbacks": result.summary.fallbacks,
            }
        )
        print(
            f"{agents:>7,} agents, {protocol}: started in "
            f"{result.start_seconds:5.1f} s, {result.summary.latency_p50:.3f} s per decision, "
            f"{result.memory:,.0f} MiB",
            flush=True,
        )
    return rows


def memory(quick: bool) -> list[dict[str, float]]:
    """Track the private memory of all processes while ten agents in two processes make decisions."""
    config = make_config(10, "gossip", "fully_connected", 60.0)
    part = 100 if quick else 10_000
    plant = SimulatedPlant(config.environment, 0)
    policy = Greedy(config.environment.action_size - 1)
    rows = []
    with (
        tempfile.TemporaryDirectory() as folder,
        Deployment(plant, policy, config.coordination, Options(5), folder=Path(folder)) as deployment,
    ):
        for _ in range(10):
            done = deployment.run(part).decisions
            rows.append({"decisions": done, "mib": private_mib()})
            print(f"{done:7,} decisions: {rows[-1]['mib']:6.0f} MiB", flush=True)
    growth = (rows[-1]["mib"] - rows[4]["mib"]) * MIB / (5 * part)
    print(f"Memory grew by {growth:.0f} bytes per decision in the second half of the run")
    return rows


def faults(quick: bool) -> dict[str, ChaosSpec]:
    """Return the fault specifications by name. The seeds make both kinds of kill occur within a minute."""
    often = {"killed often": ChaosSpec(kill_agents=2.0, kill_bus=6.0, seed=1)}
    kills = often if quick else {"killed": ChaosSpec(kill_agents=0.1, kill_bus=1.0, seed=2)}
    return {"nothing": ChaosSpec(), "5 % lost": ChaosSpec(drop=0.05), **kills}


def chaos(quick: bool) -> list[dict[str, Any]]:
    """Compare latency and reward under each fault with those of a fault-free run."""
    protocol = "distributed_consensus"
    config = make_config(10, protocol, "fully_connected", 5.0)
    decisions, per_actor = (60, 2) if quick else (600, 1)
    rows: list[dict[str, Any]] = []
    for fault, spec in faults(quick).items():
        result = deploy(config, decisions, Options(per_actor, interval=PACE, chaos=spec))
        summary = result.summary
        baseline = rows[0] if rows else {"latency": result.latency, "reward": result.summary.reward}
        row = {
            "protocol": protocol,
            "fault": fault,
            "latency": result.latency,
            "latency_ratio": result.latency / baseline["latency"],
            "reward": summary.reward,
            "reward_share": summary.reward / baseline["reward"],
            "longest_decision": summary.longest_step,
            "message_timeout": config.coordination.message_timeout,
            "over_capacity": summary.over_capacity,
            "deaths": summary.deaths,
            "recovery_p99": summary.recovery_p99,
            "fallbacks": summary.fallbacks,
            "decisions": decisions,
        }
        row["met"] = meets_targets(row)
        rows.append(row)
        over = "YES" if summary.over_capacity else "no"
        met = "yes" if row["met"] else "MISSED"
        print(
            f"{protocol:22} {fault:13} {result.latency * 1e3:7.1f} ms {row['latency_ratio']:6.2f} "
            f"{row['reward_share']:8.1%} {summary.longest_step:8.2f} s {over:>6} {summary.deaths:7} {met:>4}",
            flush=True,
        )
    return rows


def meets_targets(row: dict[str, Any]) -> bool:
    """Return whether a result row meets its targets."""
    min_reward_share, max_latency_ratio = TARGETS.get(row["fault"], (0.0, None))
    in_time = row["longest_decision"] <= row["message_timeout"] and (
        not max_latency_ratio or row["latency_ratio"] < max_latency_ratio
    )
    fault_occurred = row["fault"] != "killed" or row["deaths"] > 0
    return (
        fault_occurred and in_time and row["over_capacity"] == 0 and row["reward_share"] >= min_reward_share
    )


def main() -> None:
    """Run the selected parts, print the results, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="Use fewer sizes and decisions.")
    parser.add_argument("--json", metavar="FILE", type=Path, help="Also write the results to FILE as JSON.")
    parser.add_argument(
        "--only", choices=("overhead", "sizes", "memory", "chaos"), help="Run only this part."
    )
    arguments = parser.parse_args()
    start_ray(num_cpus=2)
    try:
        cpu_times = overhead(arguments.quick) if arguments.only in (None, "overhead") else {}
        size_rows = sizes(arguments.quick) if arguments.only in (None, "sizes") else []
        memory_rows = memory(arguments.quick) if arguments.only in (None, "memory") else []
        rows: list[dict[str, Any]] = []
        if arguments.only in (None, "chaos"):
            names = f"{'protocol':22} {'fault':13} {'latency':>10} {'ratio':>6} {'reward':>8} {'longest':>10}"
            print(f"\n{names} {'over':>6} {'deaths':>7} {'met':>4}", flush=True)
            rows = chaos(arguments.quick)
    finally:
        ray.shutdown()
    if arguments.json is not None:
        results = {"overhead": cpu_times, "sizes": size_rows, "memory": memory_rows, "chaos": rows}
        arguments.json.write_text(json.dumps(results, indent=2))


if __name__ == "__main__":
    main()
