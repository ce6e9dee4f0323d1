"""How fast a deployment decides, how its memory grows, and what faults cost it.

Run it on Linux with ``python experiments/benchmarks/deployment.py [--quick] [--only PART] [--json FILE]``.
Agents ask for all that they need and agree on what fits, so the figures do not depend on a trained policy.

- sizes: 1,000 and 10,000 agents in four processes; seconds per decision, and memory.
- memory: of this process and all of Ray's, over 100,000 decisions.
- chaos: ten agents in ten processes reach a consensus: undisturbed, with messages lost, and with a tenth of
  the agents and an actor of the bus killed per minute. ``--quick`` packs two agents into a process and kills
  20 times as often; the reward is not judged then.
"""

from __future__ import annotations

import argparse
import itertools
import json
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import ray
from _memory import MIB, private_mib

from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.deployment.runtime.chaos import ChaosSpec
from camac_dra.deployment.runtime.deployment import Deployment, Options
from camac_dra.deployment.runtime.telemetry import Summary
from camac_dra.utils.cluster.ray_settings import start_ray
from camac_dra.utils.config.config_loader import build_config
from camac_dra.utils.config.validation import validated
from camac_dra.utils.schema import Config

PACE = 0.1  # seconds from one decision to the next under chaos
PROTOCOLS = ("centralized", "distributed_consensus", "gossip")
WARM_UP = 5  # decisions that do not count: connections are made
TARGETS = {"5 % lost": (0.95, 3.0), "killed": (0.9, None)}
"""By fault: the least share of the undisturbed reward, and the most latency, as a multiple of that one."""


@dataclass(frozen=True)
class Greedy:
    """Asks for the most that an action can ask for."""

    action: int

    def actions(self, observations: np.ndarray, agents: Any = None) -> np.ndarray:
        """Return the highest level (1, n) for n agents."""
        return np.full(observations.shape[:2], self.action)


def configuration(agents: int, protocol: str, topology: str, timeout: float) -> Config:
    """Return the default problem with so many agents and a protocol."""
    settings = {
        "environment.num_agents": agents,
        "environment.topology": topology,
        "environment.credit": "individual",
    }
    plain = build_config(None, settings).model_dump()
    return validated({**plain, "coordination": {"protocol": protocol, "message_timeout": timeout}})


@dataclass(frozen=True)
class Ran:
    """How a deployment went."""

    summary: Summary
    latency: float  # mean seconds per decision, without the first ones
    started: float  # seconds that the start took
    memory: float  # MiB


def deploy(config: Config, decisions: int, options: Options, seed: int = 0) -> Ran:
    """Run a deployment on a simulated plant."""
    plant = SimulatedPlant(config.environment, seed)
    began = time.perf_counter()
    policy = Greedy(config.environment.action_size - 1)
    with Deployment(plant, policy, config.coordination, options) as deployment:
        started = time.perf_counter() - began
        summary = deployment.run(decisions)
        latency = float(np.mean(list(deployment.telemetry.latencies)[WARM_UP:] or [summary.latency_p50]))
        return Ran(summary, latency, started, private_mib())


def sizes(quick: bool) -> list[dict[str, Any]]:
    """Measure how many agents fit, and how long a decision of theirs takes."""
    rows = []
    for agents, protocol in itertools.product((1_000,) if quick else (1_000, 10_000), PROTOCOLS):
        config = configuration(agents, protocol, "grid", 60.0)
        ran = deploy(config, 20, Options(agents_per_actor=agents // 4))
        rows.append(
            {
                "agents": agents,
                "protocol": protocol,
                "start_seconds": ran.started,
                "decision_p50": ran.summary.latency_p50,
                "memory_mib": ran.memory,
                "fallbacks": ran.summary.fallbacks,
            }
        )
        print(
            f"{agents:>7,} agents, {protocol}: up in "
            f"{ran.started:5.1f} s, a decision takes {ran.summary.latency_p50:.3f} s, {ran.memory:,.0f} MiB",
            flush=True,
        )
    return rows


def memory(quick: bool) -> list[dict[str, float]]:
    """Follow the private memory of all processes while ten agents in two processes agree and decide."""
    config = configuration(10, "gossip", "fully_connected", 60.0)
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
    print(f"In the second half it grew by {growth:.0f} bytes per decision")
    return rows


def faults(quick: bool) -> dict[str, ChaosSpec]:
    """Return what goes wrong, by name. With its seed, both kinds of kill happen within the run's minute."""
    often = {"killed often": ChaosSpec(kill_agents=2.0, kill_bus=6.0, seed=1)}
    kills = often if quick else {"killed": ChaosSpec(kill_agents=0.1, kill_bus=1.0, seed=2)}
    return {"nothing": ChaosSpec(), "5 % lost": ChaosSpec(drop=0.05), **kills}


def chaos(quick: bool) -> list[dict[str, Any]]:
    """Compare latency and reward under each fault with the undisturbed ones."""
    protocol = "distributed_consensus"
    config = configuration(10, protocol, "fully_connected", 5.0)
    decisions, per_actor = (60, 2) if quick else (600, 1)
    rows: list[dict[str, Any]] = []
    for fault, spec in faults(quick).items():
        ran = deploy(config, decisions, Options(per_actor, interval=PACE, chaos=spec))
        summary = ran.summary
        calm = rows[0] if rows else {"latency": ran.latency, "reward": ran.summary.reward}
        row = {
            "protocol": protocol,
            "fault": fault,
            "latency": ran.latency,
            "latency_ratio": ran.latency / calm["latency"],
            "reward": summary.reward,
            "reward_share": summary.reward / calm["reward"],
            "longest_decision": summary.longest_step,
            "message_timeout": config.coordination.message_timeout,
            "over_capacity": summary.over_capacity,
            "deaths": summary.deaths,
            "recovery_p99": summary.recovery_p99,
            "fallbacks": summary.fallbacks,
            "decisions": decisions,
        }
        row["met"] = is_met(row)
        rows.append(row)
        over = "YES" if summary.over_capacity else "no"
        met = "yes" if row["met"] else "MISSED"
        print(
            f"{protocol:22} {fault:13} {ran.latency * 1e3:7.1f} ms {row['latency_ratio']:6.2f} "
            f"{row['reward_share']:8.1%} {summary.longest_step:8.2f} s {over:>6} {summary.deaths:7} {met:>4}",
            flush=True,
        )
    return rows


def is_met(row: dict[str, Any]) -> bool:
    """Return whether a row is within the targets."""
    least, most = TARGETS.get(row["fault"], (0.0, None))
    in_time = row["longest_decision"] <= row["message_timeout"] and (not most or row["latency_ratio"] < most)
    tried = row["fault"] != "killed" or row["deaths"] > 0
    return tried and in_time and row["over_capacity"] == 0 and row["reward_share"] >= least


def main() -> None:
    """Measure, print, and write JSON where asked."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="fewer sizes and decisions")
    parser.add_argument("--json", metavar="FILE", type=Path, help="also write the figures to FILE")
    parser.add_argument("--only", choices=("sizes", "memory", "chaos"), help="one part of it")
    arguments = parser.parse_args()
    start_ray(num_cpus=2)
    try:
        held = sizes(arguments.quick) if arguments.only in (None, "sizes") else []
        grown = memory(arguments.quick) if arguments.only in (None, "memory") else []
        rows: list[dict[str, Any]] = []
        if arguments.only in (None, "chaos"):
            names = f"{'protocol':22} {'fault':13} {'latency':>10} {'ratio':>6} {'reward':>8} {'longest':>10}"
            print(f"\n{names} {'over':>6} {'deaths':>7} {'met':>4}", flush=True)
            rows = chaos(arguments.quick)
    finally:
        ray.shutdown()
    if arguments.json is not None:
        figures = {"sizes": held, "memory": grown, "chaos": rows}
        arguments.json.write_text(json.dumps(figures, indent=2))


if __name__ == "__main__":
    main()
