"""Measure ``deploy --agent``: its overhead, its scaling, and its messages under kills.

Run it with ``python experiments/benchmarks/user_agents.py [--quick] [--only PART] [--json FILE]``. The
policies have random weights, and the deployments of one comparison take turns.

- overhead: ten agents that override nothing, against ``deploy`` without ``--agent``.
- junction: the same for the talking cars of ``examples/junction.py``.
- scaling: 100 and 1,000 agents on a ring in four processes, each with a message to both neighbours.
- kills: numbered messages among eight agents in four processes, during ten kills of agent and bus actors.
- topology: 1,000 agents with ``model.type: communication``, on the complete topology and on a grid.
"""

import argparse
import json
import os
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import ray
import torch
from _cpu_time import cpu_seconds

from camac_dra.cluster.ray_settings import start_ray
from camac_dra.config.config_loader import build_config
from camac_dra.coordination import Agent, SimulatedPlant
from camac_dra.deployment.runtime.deployment import Deployment, Options
from camac_dra.deployment.runtime.third_party.deployment import ThirdPartyDeployment
from camac_dra.deployment.runtime.third_party.plant import ThirdPartyPlant
from camac_dra.deployment.runtime.user_agents.host import AgentSpec
from camac_dra.models.acting import JointPolicy
from camac_dra.models.factory import make_actor
from camac_dra.models.team import PolicyMapping
from camac_dra.training.evaluation.tasks import task_for

ROOT = Path(__file__).resolve().parents[2]
ROUNDS = 5  # turns of each deployment in a comparison
WARM_UP = 3  # decisions


class Plain(Agent):
    """Overrides nothing."""


class Numbering(Agent):
    """Sends each neighbour a numbered message per decision, and raises if one is missing or doubled."""

    def __init__(self, agent_id: str, env: Any, model: Any) -> None:
        super().__init__(agent_id, env, model)
        self.number = 0
        self.heard: list[tuple[str | None, int]] = []

    def receive_message(self, message: dict[str, Any], sender_id: str | None = None) -> None:
        """Keep the message's sender and number."""
        self.heard.append((sender_id, message["number"]))

    def act(self, observation: np.ndarray) -> Any:
        """Check the last decision's messages, send the next, and return the policy's action."""
        expected = [(name, self.number - 1) for name in self.neighbors if self.number]
        assert sorted(self.heard) == sorted(expected), self.heard
        self.heard.clear()
        for neighbour in self.neighbors:
            assert self.send_message(neighbour, {"number": self.number})
        self.number += 1
        return super().act(observation)


class Logging(Agent):
    """Sends numbered messages, and logs those that it sends and receives to a file that outlives it."""

    def __init__(self, agent_id: str, env: Any, model: Any, folder: str) -> None:
        super().__init__(agent_id, env, model)
        self.path = Path(folder, f"{os.getpid()}.jsonl")
        self.number = 0

    def receive_message(self, message: dict[str, Any], sender_id: str | None = None) -> None:
        """Log the message."""
        self._log("received", sender_id, message["pid"], self.id, message["number"])

    def act(self, observation: np.ndarray) -> Any:
        """Send the next number to both neighbours."""
        for neighbour in self.neighbors:
            assert self.send_message(neighbour, {"pid": os.getpid(), "number": self.number})
            self._log("sent", self.id, os.getpid(), neighbour, self.number)
        self.number += 1
        return super().act(observation)

    def _log(self, *event: Any) -> None:
        with self.path.open("a") as file:
            file.write(json.dumps(event) + "\n")


def start(agent: Callable[..., Agent] | None, per_actor: int, **settings: Any) -> Deployment:
    """Return a deployment with a seeded policy; without a user's ``agent`` if that is None."""
    config = build_config(None, {"training.check_memory": False, **settings})
    plant = SimulatedPlant(config.environment, 0)
    team = PolicyMapping.of(plant.env)
    policy = JointPolicy([make_actor(config, team, torch.Generator().manual_seed(0))], team)
    return Deployment(
        plant, policy, config.coordination, Options(per_actor), agent=agent and AgentSpec(agent)
    )


@contextmanager
def start_junction(agent: Callable[..., Agent] | None, per_actor: int) -> Iterator[ThirdPartyDeployment]:
    """Deploy the talking cars of ``examples/junction.py``, as `start` does for the allocation problem."""
    config = build_config(ROOT / "examples" / "junction.yaml", {"training.check_memory": False})
    with closing(task_for(config, probe=False).make_env(1, 0)) as env:
        team = PolicyMapping.of(env)
    policy = JointPolicy(
        [make_actor(config, team, torch.Generator().manual_seed(0))], team, config, "sampled"
    )
    policy.seed(0)
    spec = agent and AgentSpec(agent)
    with (
        closing(ThirdPartyPlant(config.environment, None, 0, 60.0)) as plant,
        ThirdPartyDeployment(
            plant, policy, config.coordination, Options(per_actor), agent=spec
        ) as deployment,
    ):
        yield deployment


def side_by_side(starts: Sequence[Callable[[], Any]], decisions: int) -> list[dict[str, Any]]:
    """Return each deployment's median wall-clock and CPU seconds per decision over the rounds."""
    with ExitStack() as stack:
        deployments = [stack.enter_context(each()) for each in starts]
        seconds = np.zeros((len(starts), ROUNDS, 2))
        for deployment in deployments:
            deployment.run(WARM_UP)
        for turn in range(ROUNDS):
            for index, deployment in enumerate(deployments):
                began = time.perf_counter(), cpu_seconds()
                for _ in range(decisions):
                    deployment.step()
                seconds[index, turn] = time.perf_counter() - began[0], cpu_seconds() - began[1]
        summaries = [deployment.summary() for deployment in deployments]
    assert not any(summary.fallbacks for summary in summaries), [each.problems for each in deployments]
    medians = np.median(seconds, axis=1) / decisions
    return [
        {"wall": wall, "cpu": cpu, "reward": summary.reward, "messages": summary.agent_messages}
        for (wall, cpu), summary in zip(medians.tolist(), summaries, strict=True)
    ]


def compared(title: str, first: dict[str, Any], second: dict[str, Any]) -> dict[str, Any]:
    """Print and return the times of two results of `side_by_side`, and their ratios."""
    row: dict[str, Any] = {"title": title}
    for clock in ("wall", "cpu"):
        row[clock] = first[clock], second[clock], second[clock] / first[clock]
        times = f"{1e3 * first[clock]:.1f} and {1e3 * second[clock]:.1f} ms"
        print(f"{title}, {clock} time: {times} per decision, ratio {row[clock][2]:.2f}", flush=True)
    return row


def overhead(quick: bool) -> list[dict[str, Any]]:
    """Compare ten agents without and with ``--agent``, whose rewards must be equal."""
    rows = []
    for per_actor in (5,) if quick else (5, 1):
        starts = [partial(start, agent, per_actor) for agent in (None, Plain)]
        without, plain = side_by_side(starts, 10 if quick else 200)
        assert without["reward"] == plain["reward"]
        rows.append(compared(f"without and with --agent, {10 // per_actor} processes", without, plain))
    return rows


def junction(quick: bool) -> list[dict[str, Any]]:
    """Compare the junction's 14 cars without and with ``--agent``, whose rewards must be equal."""
    rows = []
    for per_actor in (7,) if quick else (14, 7):
        starts = [partial(start_junction, agent, per_actor) for agent in (None, Plain)]
        without, plain = side_by_side(starts, 10 if quick else 120)
        assert without["reward"] == plain["reward"]
        rows.append(
            compared(f"junction without and with --agent, {per_actor} cars per process", without, plain)
        )
    return rows


def scaling(quick: bool) -> list[dict[str, Any]]:
    """Compare two numbers of agents that check their messages."""
    sizes = (8, 80) if quick else (100, 1000)
    ring = {"environment.topology": "ring"}
    starts = [partial(start, Numbering, n // 4, **ring, **{"environment.num_agents": n}) for n in sizes]
    small, large = side_by_side(starts, 5 if quick else 50)
    print(large["messages"])
    return [compared(f"{sizes[0]} and {sizes[1]} agents", small, large)]


def topology(quick: bool) -> list[dict[str, Any]]:
    """Compare learned messages on a grid and on the complete topology."""
    size = 40 if quick else 1000
    settings = {
        "environment.num_agents": size,
        "model.type": "communication",
        "coordination.message_timeout": 60,
    }
    kinds = ("grid", "fully_connected")
    starts = [partial(start, None, size // 2, **settings, **{"environment.topology": kind}) for kind in kinds]
    return [compared(f"{size} agents on a grid and fully connected", *side_by_side(starts, 4))]


def kills(quick: bool) -> list[dict[str, Any]]:
    """Kill agent and bus actors in turn, and compare the agents' logs with the summary."""
    rng = np.random.default_rng(0)
    settings = {"environment.num_agents": 8, "environment.topology": "ring"}
    count = 2 if quick else 10
    with tempfile.TemporaryDirectory() as folder:
        with start(partial(Logging, folder=folder), 2, **settings) as deployment:
            for kill in range(count):
                deployment.run(10)
                if kill % 3 == 1:
                    deployment.bus.kill_shard(0)
                else:
                    deployment.fleet.kill(int(rng.integers(4)))
                deployment.run(20)
                deployment.fleet.await_replacements(60.0, lambda: False)
            summary = deployment.run(10)
        logs = [list(map(json.loads, path.read_text().splitlines())) for path in Path(folder).iterdir()]
    row = {"kills": count, "deaths": summary.deaths, **vars(summary.agent_messages), **audit(logs)}
    print(row)
    return [row]


def audit(logs: list[list[list[Any]]]) -> dict[str, int]:
    """Return the counts of sent, received, repeated and reordered messages in all logs."""
    sent = {tuple(event[1:]) for log in logs for event in log if event[0] == "sent"}
    received = [tuple(event[1:]) for log in logs for event in log if event[0] == "received"]
    disordered = 0  # or doubled within one process
    for log in logs:
        numbers = defaultdict(list)
        for kind, *stream, number in log:
            numbers[kind, *stream].append(number)
        disordered += sum(int((np.diff(each) != 1).sum()) for each in numbers.values())
    return {
        "logged_as_sent": len(sent),
        "logged_as_received": len(set(received)),
        "repeated_for_a_replacement": len(received) - len(set(received)),
        "out_of_order": disordered,
    }


PARTS = {"overhead": overhead, "junction": junction, "scaling": scaling, "kills": kills, "topology": topology}


def main() -> None:
    """Run the selected parts, print the results, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="Use fewer agents, decisions and kills.")
    parser.add_argument("--json", metavar="FILE", type=Path, help="Also write the results to FILE as JSON.")
    parser.add_argument("--only", choices=PARTS, help="Run only this part.")
    arguments = parser.parse_args()
    sys.path.insert(0, str(ROOT))  # for the examples
    start_ray(num_cpus=2)
    try:
        results = {
            name: run(arguments.quick) for name, run in PARTS.items() if arguments.only in (None, name)
        }
    finally:
        ray.shutdown()
    if arguments.json is not None:
        arguments.json.write_text(json.dumps(results, indent=2))


if __name__ == "__main__":
    main()
