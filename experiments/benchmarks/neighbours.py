"""Agents that talk in a user's simulator: messages and conflicts in docs/results.md.

    python experiments/benchmarks/neighbours.py [--only junction] [--release FOLDER]

Each row trains with the shipped configuration of examples/junction.py or experiments/simulators/radio.py, and
plays 500 test episodes per seed. The settings were chosen on seeds from 100. Silent agents are trained
alike, with ``actor_critic``. The CPU time is that of the whole command, with its start-up,
validation and a short comparison. The same command continues a stopped benchmark.
"""

import json
import os
import subprocess
import sys
import time
import tracemalloc
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
from _intervals import with_interval
from _memory import MIB, private_mib
from _resumable import Result, Resumable, argument_parser, main, run_command, target

from camac_dra.cluster.ray_session import ray_session
from camac_dra.config.config_loader import build_config
from camac_dra.deployment.runtime.loop import Options
from camac_dra.deployment.runtime.third_party.deployment import ThirdPartyDeployment
from camac_dra.deployment.runtime.third_party.plant import ThirdPartyPlant
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.environment.third_party.conflicts import Arbiter
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.evaluation.third_party.comparison import load_baselines, run_baseline, run_policy
from camac_dra.training.evaluation.verdict import margin_of_error
from camac_dra.training.evaluation.without_messages import WithoutMessages
from camac_dra.training.starting_weights import with_starting_weights

ROOT = Path(__file__).resolve().parents[2]
JUNCTION = ROOT / "examples" / "junction.yaml"
RADIO = ROOT / "experiments" / "simulators" / "radio.yaml"
CROWD = "experiments.simulators.crowd.Crowd"
LOSS = "environment.message_loss"
CAREFUL = {LOSS: 0.1, "model.gamma": 0.88}
CLAIMS = {"environment.claims": "examples.junction_team.claims", "environment.yield_action": 1}
RESOLVED = CLAIMS | {"environment.mechanism": "first_come", "training.num_episodes": 2560}
TEST_SEED = 2_000_000  # neither training nor validation plays these episodes
COMMANDS: dict[str, tuple[Path, dict[str, Any]]] = {
    "own": (JUNCTION, {}),
    "rllib": (JUNCTION, {"training.trainer": "rllib"}),
    "silent": (JUNCTION, {"model.type": "actor_critic"}),
    "lossy": (JUNCTION, CAREFUL),
    "memory": (JUNCTION, CAREFUL | {"model.recurrent_size": 32}),
    "resolved": (JUNCTION, RESOLVED),
    "resolved_silent": (JUNCTION, RESOLVED | {"model.type": "actor_critic"}),
    "radio": (RADIO, {}),
    "radio_silent": (RADIO, {"model.type": "actor_critic"}),
}
SCALED_RESOLVERS = {
    **{name: name for name in ("proportional", "first_come", "drf")},
    "ConflictResolver": "experiments.simulators.crowd.FirstListed",
    "function": "examples.resolver.smallest_first",
}
# The radio's first, untuned settings, with a fixed graph that earlier releases can read.
UNTUNED = {
    "environment.factory": "radio.Radio",  # another release has its own package of experiments
    "environment.baselines": "[radio.local_max]",
    "environment.topology": "edges",
    "environment.max_neighbors": "null",
    "environment.metrics": "{sent: sum, clash: mean, queue: mean}",
    "model.hidden_sizes": "[32]",
    "model.activation": "tanh",
    "model.attention_width": "16",
    "model.learning_rate": "0.01",
    "model.gamma": "0.5",
    "training.num_episodes": "1600",
    "training.total_envs": "16",
    "training.gae_lambda": "0.95",
    "training.entropy_coeff": "0.01",
    "training.evaluation_interval": "auto",
}


@dataclass(frozen=True)
class Benchmark(Resumable):
    """The parts of the benchmark."""

    release: Path | None
    deployed_episodes: int

    @property
    def episodes(self) -> int:
        """The number of test episodes."""
        return 2 if self.quick else 500

    def run(self, label: str, seed: int) -> tuple[Path, Result]:
        """Return the folder and the cost of a training command."""
        file, settings = COMMANDS[label]
        flags = [f"--{name}={value}" for name, value in settings.items()]
        return self.train(label, seed, "--config", file, *flags, "--environment.baselines=[]")

    def tested(self, label: str, seed: int, variant: str = "", **changes: Any) -> Result:
        """Return the metrics of each test episode, for a run's agents or their ``variant``."""
        file, settings = COMMANDS[label]
        problem = build_config(
            file, settings | {f"environment.{k}": v for k, v in changes.items()}
        ).environment

        def measure() -> Result:
            policy: Any = load_policy_for(self.run(label, seed)[0], problem, trust=True)
            variants = {"untrained": with_starting_weights, "no_messages": WithoutMessages.of}
            policy = variants[variant](policy) if variant else policy
            played = run_policy(
                policy, ThirdPartyFactory.of(problem), self.episodes, TEST_SEED, isolated=False
            )
            return {key: values.tolist() for key, values in played.metrics.items()}

        return self.stored("_".join([f"test_{label}_{seed}", *filter(None, [variant]), *changes]), measure)

    def row(self, name: str, label: str, variant: str = "", **changes: Any) -> str:
        """Return a line with each metric's mean over the seeds, and the deciding one's values by seed."""
        results = [self.tested(label, seed, variant, **changes) for seed in self.seeds]
        means = {key: [float(np.mean(result[key])) for result in results] for key in results[0]}
        deciding = np.array(next(iter(means.values())))
        figures = ", ".join(f"{key} {with_interval(values, 3)}" for key, values in means.items())
        return f"{name}: {figures}; median {np.median(deciding):.3f} of {deciding.round(3).tolist()}"

    def rule(self, file: Path) -> str:
        """Return a line on the configuration's baseline."""
        problem = build_config(file).environment
        ((name, rule),) = load_baselines(problem).items()

        def measure() -> Result:
            return run_baseline(name, rule, ThirdPartyFactory.of(problem), self.episodes, TEST_SEED).means()

        means = self.stored(f"test_{name}", measure)
        return f"{name}: " + ", ".join(f"{key} {means[f'info/{key}']:.3f}" for key in problem.metrics)

    def slowest(self, label: str) -> str:
        """Return a line on the CPU minutes of the slowest seed."""
        minutes = max(self.run(label, seed)[1]["CPU s"] for seed in self.seeds) / 60
        return target(f"{label}, CPU minutes", minutes, 5.0)

    def junction(self) -> Iterator[str]:
        """Compare talking cars of both trainers with silent ones, and on busier roads."""
        for label in ("own", "rllib"):
            yield self.row(label, label)
            yield self.slowest(label)
        yield self.row("20 cars", "own", factory_options={"cars": 20})
        yield self.row("20 cars, no_messages", "own", "no_messages", factory_options={"cars": 20})
        yield self.row("20 untrained cars", "own", "untrained", factory_options={"cars": 20})
        yield self.row("a tenth lost", "own", message_loss=0.1)
        yield self.row("no_messages", "own", "no_messages")
        yield self.row("silent", "silent")
        yield self.row("untrained", "own", "untrained")
        yield self.rule(JUNCTION)

    def loss(self) -> Iterator[str]:
        """Train and test with a tenth of the messages lost."""
        for label in ("lossy", "memory"):
            yield self.row(label, label)
            yield self.slowest(label)
        yield self.row("untrained", "lossy", "untrained")

    def resolver(self) -> Iterator[str]:
        """Train talking and silent cars that claim their cells."""
        yield self.row("talking", "resolved")
        yield self.row("no_messages", "resolved", "no_messages")
        yield self.row("silent", "resolved_silent")
        yield self.row("untrained", "resolved", "untrained")

    def claims(self) -> Iterator[str]:
        """Time the resolver in the junction's training, and on ten times as many agents."""
        seconds = self.stored("claims_cost", partial(_training_seconds, 1 if self.quick else 8))
        yield target(f"training with claims, {seconds}, ratio", seconds["with"] / seconds["without"], 1.25)
        sizes = (10, 100) if self.quick else (100, 1000)
        for name in SCALED_RESOLVERS:
            small, large = (
                self.stored(f"claims_{name}_{size}", partial(_settling_cost, name, size))["ms"]
                for size in sizes
            )
            yield target(f"{name}, {small:.3g} and {large:.3g} ms, ratio", large / small, 12)

    def actors(self) -> Iterator[str]:
        """Deploy the first seed's lossy cars with an actor each, and let the bus lose the messages."""
        seed = self.seeds[0]
        file = self.output / "deployed_summary.json"

        def measure() -> Result:
            steps = 40 * (1 if self.quick else self.deployed_episodes)
            options = f"--trust --agents_per_actor {7 if self.quick else 1} --chaos drop=0.1 --{LOSS} 0"
            outputs = "--json", file, "--log", self.output / "deployed"
            run = self.run("lossy", seed)[0]
            run_command(
                "deploy",
                "--checkpoint",
                run,
                "--steps",
                steps,
                "--seed",
                TEST_SEED,
                *options.split(),
                *outputs,
            )
            return json.loads(file.read_text())

        summary = self.stored("deployed", measure)
        lost = summary["missed_messages"] / summary["learned_messages"]
        yield f"{len(summary['episodes'])} episodes, {lost:.3f} lost, fallbacks {summary['fallbacks']}"
        yield f"without loss, episodes as in evaluation: {self.stored('lossless', self._lossless)}"
        for key, predicted in self.tested("lossy", seed).items():
            deployed = [episode[f"info/{key}"] for episode in summary["episodes"]]
            yield f"{key}: deployed {_over_episodes(deployed)}, evaluated {_over_episodes(predicted)}"

    def _lossless(self) -> Result:
        """Count the deployed episodes whose return is exactly that of an evaluation."""
        config = build_config(JUNCTION)
        problem, count = config.environment, 1 if self.quick else 20
        policy = load_policy_for(self.run("lossy", self.seeds[0])[0], problem, trust=True)
        expected = run_policy(policy, ThirdPartyFactory.of(problem), count, TEST_SEED).reward
        with (
            ray_session(2),
            closing(ThirdPartyPlant(problem, None, TEST_SEED, 60.0)) as plant,
            ThirdPartyDeployment(plant, policy, config.coordination, Options(4)) as deployment,
        ):
            episodes = deployment.run(40 * count).episodes[:count]
        return {"equal": int(np.isclose([each["reward"] for each in episodes], expected).sum()), "of": count}

    def radio(self) -> Iterator[str]:
        """Compare talking links with silent ones and the talking rule."""
        yield self.row("talking", "radio")
        yield self.row("silent", "radio_silent")
        yield self.row("untrained", "radio", "untrained")
        yield self.rule(RADIO)

    def scaling(self) -> Iterator[str]:
        """Compare the time and memory per step of ten times as many agents, with four moving neighbours."""
        sizes = (10, 100) if self.quick else (100, 1000)
        small, large = (self.stored(f"scaling_{size}", partial(_step_costs, size)) for size in sizes)
        for name in small:
            yield target(
                f"{name}, {small[name]:.3g} and {large[name]:.3g}, ratio", large[name] / small[name], 12
            )

    def speed(self) -> Iterator[str]:
        """Time the untuned radio with both trainers and, side by side, with another ``release``."""
        own, rllib = (
            self.stored(f"speed_{name}", partial(self._timed, ROOT, name)) for name in ("own", "rllib")
        )
        ratio = rllib["training s"] / own["training s"]
        yield target(
            f"RLlib's training, {rllib['training s']:.1f} s against {own['training s']:.1f} s", ratio, 1.25
        )
        if (release := self.release) is not None:
            before = self.stored("speed_release", lambda: self._timed(release, "own"))
            yield target(
                f"the run, {own['s']:.1f} s against {before['s']:.1f} s", own["s"] / before["s"], 1 / 1.5
            )

    def _timed(self, package: Path, trainer: str) -> Result:
        near = ThirdPartyFactory.of(build_config(RADIO).environment).make().near
        name = f"speed_{trainer}_{time.time_ns()}"
        edges = [{"agents": pair} for pair in np.argwhere(np.triu(near)).tolist()]
        settings = UNTUNED | {
            "environment.topology_options.edges": json.dumps(edges),
            "training.trainer": trainer,
        }
        settings |= {"training.output_dir": str(self.output.resolve()), "training.name": name}
        settings |= {
            "training.evaluation_episodes": "50",
            **({"training.num_episodes": "16"} if self.quick else {}),
        }
        command = [sys.executable, "-P", "-m", "camac_dra.run", "--quiet", "--config", str(RADIO)]
        command += [f"--{key}={value}" for key, value in settings.items()]
        started = time.perf_counter()
        variables = os.environ | {"PYTHONPATH": os.pathsep.join([str(package), str(RADIO.parent)])}
        subprocess.run(command, cwd=package, env=variables, check=True, stdout=subprocess.DEVNULL)
        seconds = time.perf_counter() - started
        metrics = json.loads((self.output / name / "metrics.json").read_text())
        return {"s": seconds, "training s": metrics["timing"]["seconds"]}


def _over_episodes(values: list[float]) -> str:
    return f"{np.mean(values):.3f} ± {margin_of_error(np.array(values)) or 0.0:.3f}"


def _training_seconds(iterations: int) -> Result:
    """Return the CPU time of the junction's first iterations with and without claims, taken in turns."""
    algorithms = {
        "without": make_algorithm(build_config(JUNCTION)),
        "with": make_algorithm(build_config(JUNCTION, CLAIMS)),
    }
    seconds = dict.fromkeys(algorithms, 0.0)
    for _ in range(iterations):
        for name, algorithm in algorithms.items():
            started = time.process_time()
            algorithm.train()
            seconds[name] += time.process_time() - started
    return {name: round(value, 2) for name, value in seconds.items()}


def _settling_cost(resolver: str, size: int) -> Result:
    """Return the median CPU time of settling the claims of ``size`` agents in one step."""
    section = {"factory": CROWD, "factory_options": {"size": size}, "max_episode_length": 100}
    section |= {"claims": "experiments.simulators.crowd.claims", "yield_action": 0}
    problem = build_config({"environment": section | {"mechanism": SCALED_RESOLVERS[resolver]}}).environment
    env: Any = ThirdPartyFactory.of(problem)(1, 0)
    env.reset()
    arbiter = Arbiter(env.claims, env.envs[0], env.spaces)
    arbiter.begin()
    rng = np.random.default_rng(0)
    times = []
    for _ in range(50):
        actions = dict(zip(env.agent_ids, rng.integers(2, size=size).tolist(), strict=True))
        started = time.process_time()
        arbiter.settle(env.copies[0], actions)
        times.append(time.process_time() - started)
    return {"ms": 1e3 * float(np.median(times))}


def _step_costs(size: int) -> Result:
    """Return the time and memory of a step with ``size`` agents, in training and on two actors."""
    environment: Result = {"factory": CROWD, "factory_options": {"size": size}}
    environment |= {
        "max_episode_length": 20,
        "topology": "simulator",
        "max_neighbors": 4,
        "message_loss": 0.1,
    }
    training = {"total_envs": 2, "fragment_length": 20, "batch_size": 1000}
    config = build_config(
        {"environment": environment, "model": {"type": "communication"}, "training": training}
    )
    before = private_mib()
    algorithm = make_algorithm(config)
    algorithm.train()
    started = time.perf_counter()
    for _ in range(3):
        algorithm.train()
    costs = {
        "training ms": 1e3 * (time.perf_counter() - started) / 120,
        "training MiB": private_mib() - before,
    }
    policy = algorithm.joint_policy()
    algorithm.stop()
    with (
        ray_session(2),
        closing(ThirdPartyPlant(config.environment, None, 0, 60.0)) as plant,
        ThirdPartyDeployment(plant, policy, config.coordination, Options(size // 2)) as deployment,
    ):
        deployment.run(20)
        started = time.perf_counter()
        deployment.run(100)
        costs["deployed ms"] = 10 * (time.perf_counter() - started)
        tracemalloc.start()
        deployment.run(3)
        costs["deployed MiB, per step in the driver"] = tracemalloc.get_traced_memory()[1] / MIB
        tracemalloc.stop()
        costs["deployed MiB, all processes"] = private_mib()
    return costs


if __name__ == "__main__":
    os.chdir(ROOT)  # the configurations name their simulators from there
    sys.path.insert(0, str(ROOT))
    parser = argument_parser(__doc__, "neighbours")
    parser.set_defaults(seeds=None if "--quick" in sys.argv else list(range(5)))
    parser.add_argument("--release", type=Path, help="Also time the radio with the package in this folder.")
    parser.add_argument("--deployed_episodes", type=int, default=500, help="Deploy for about this many.")
    main(Benchmark, ("junction", "loss", "resolver", "claims", "actors", "radio", "scaling", "speed"), parser)
