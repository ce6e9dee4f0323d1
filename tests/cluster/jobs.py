"""Run project commands on real nodes and monitor them through their output files."""

import csv
import json
import secrets
import shutil
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

from tensorboard.backend.event_processing.event_file_loader import LegacyEventFileLoader

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from tests.cluster.nodes import FORKED_PYTHON, HEAD, PROJECT, Nodes, eventually
from tests.training.small_runs import train

RUN = f"{FORKED_PYTHON} -m camac_dra.run"
ON_CLUSTER = f"--address {HEAD}"
STEPS = 50  # per fragment
ENDLESS = (
    f"--training.fragment_length {STEPS} --training.num_episodes 10000000 "
    "--training.evaluation_interval null "
    "--training.evaluation_time_limit 0"  # no baselines in the background: these runs never compare
)


class Job:
    """A command that runs on a node until the ``with`` block ends. ``{name}`` expands to a unique name."""

    def __init__(self, nodes: Nodes, command: str, node: int = 1, **variables: str) -> None:
        self.name = f"job_{secrets.token_hex(4)}"
        self.folder: Path = nodes.home(node) / PROJECT / "runs" / self.name
        self._nodes = nodes
        self._node = node
        self._log = nodes.home(node) / f"{self.name}.log"
        line = f"echo $$ > ~/{self.name}.pid; exec {command.replace('{name}', self.name)}"
        self._process = nodes.start(node, line, self._log, **variables)

    def output(self) -> str:
        """Return the job's output so far."""
        return self._log.read_text()

    def expect(self, text: str, times: int = 1) -> None:
        """Wait until ``text`` appears at least ``times`` times in the output."""
        eventually(lambda: self.check() and self.output().count(text) >= times)

    def check(self) -> bool:
        """Return True if the job is running, otherwise raise `RuntimeError` with its output."""
        if self._process.poll() is not None:
            raise RuntimeError(f"the job exited with code {self._process.returncode}: {self.output()}")
        return True

    def signal(self, name: str) -> None:
        """Send the job a signal, such as TERM."""
        self._nodes.run(self._node, f"kill -{name} $(cat ~/{self.name}.pid)")

    def wait(self, seconds: float = 240.0) -> int:
        """Wait for the job to finish and return its exit code."""
        return self._process.wait(seconds)

    def __enter__(self) -> Any:
        return self

    def __exit__(self, *_: object) -> None:
        if self._process.poll() is None:
            self.signal("TERM")
            try:
                self.wait(60.0)
            except subprocess.TimeoutExpired:
                self.signal("KILL")
                self.wait()


class Training(Job):
    """A training job that runs until it is stopped."""

    def __init__(self, nodes: Nodes, options: str, num_envs: int = 8) -> None:
        super().__init__(
            nodes, f"{RUN} {ENDLESS} --training.num_envs {num_envs} --training.name {{name}} {options}"
        )
        self._fragment = num_envs * STEPS  # env steps
        self._loader: LegacyEventFileLoader | None = None
        self._iterations: list[tuple[float, int]] = []
        self._steps = 0

    def iterations(self, since: float = 0.0) -> list[tuple[float, int]]:
        """Return the end time and number of workers of each iteration after ``since``."""
        self.check()
        if self._loader is None and (files := list(self.folder.glob("events.out.*"))):
            self._loader = LegacyEventFileLoader(str(files[0]))
        for event in self._loader.Load() if self._loader else ():
            if event.step > self._steps:
                self._iterations.append((event.wall_time, (event.step - self._steps) // self._fragment))
                self._steps = event.step
        return [(at, processes) for at, processes in self._iterations if at > since]

    def sampled_by(self, processes: int, seconds: float = 120.0) -> float:
        """Wait for an iteration with the given number of workers, and return its end time."""
        now = time.time()
        return eventually(lambda: [at for at, count in self.iterations(now) if count == processes], seconds)[
            0
        ]

    def speed(self, seconds: float) -> float:
        """Measure environment steps per second for the given duration."""
        now = time.time()
        time.sleep(seconds)
        (first, _), *rest = self.iterations(now)
        return sum(processes for _, processes in rest) * self._fragment / (rest[-1][0] - first)

    def longest_pause(self, since: float) -> float:
        """Return the longest gap between iterations after ``since``."""
        times = [since, *(at for at, _ in self.iterations(since))]
        return max(later - earlier for earlier, later in zip(times, times[1:], strict=False))  # noqa: RUF007


class LearnersOnNodes(Training):
    """RLlib's PPO with one worker and two learners, for three nodes with one core each."""

    def __init__(self, nodes: Nodes) -> None:
        processes = "--num_workers 1 --training.num_learners 2"
        super().__init__(nodes, f"--training.trainer rllib {processes} {ON_CLUSTER}")

    def node_of_a_learner(self, among: tuple[int, ...] = (2, 3)) -> int:
        """Return the first of the nodes that runs a learner."""
        return next(node for node in among if self._nodes.run(node, "pgrep -f '^ray::_Wrapped'")[0] == 0)

    def continues(self) -> float:
        """Wait for the first iteration after the report of a lost learner, and return its end time."""
        self.expect("Lost a learner")
        return self.sampled_by(1, 300.0)


class Deploy(Job):
    """A deployment of a run in ``runs``."""

    def __init__(
        self, nodes: Nodes, options: str, node: int = 1, *, run: str = "trained", **variables: str
    ) -> None:
        paths = f"--checkpoint runs/{run} --log runs/{{name}} --json runs/{{name}}/summary.json"
        super().__init__(nodes, f"{RUN} deploy {ON_CLUSTER} {paths} {options}", node, **variables)

    def decisions(self) -> list[set[str]]:
        """Return the set of ``decided_by`` values for each step so far."""
        by_step: dict[str, set[str]] = {}
        path = self.folder / "decisions.csv"
        for row in csv.DictReader(path.read_text().rpartition("\n")[0].splitlines() if path.exists() else ()):
            by_step.setdefault(row["step"], set()).add(row["decided_by"])
        return [deciders - {"absent"} for deciders in by_step.values()]

    def undisturbed(self, count: int = 3) -> None:
        """Wait for ``count`` consecutive steps in which every agent made its own decision."""
        before = len(self.decisions())
        eventually(lambda: self.check() and self.decisions()[before:][-count:] == [{"agents"}] * count)

    def summary(self) -> dict[str, Any]:
        """Wait for the deployment to finish and return its summary metrics."""
        code, file = self.wait(), self.folder / "summary.json"
        assert file.exists(), f"exit code {code}: {self.output()}"
        return json.loads(file.read_text())


def train_to_deploy(nodes: Nodes, node: int = 1) -> None:
    """Create ``runs/trained`` on a node by training twelve agents under distributed consensus."""
    problem = {"environment.num_agents": 12, "coordination.protocol": "distributed_consensus"}
    short_run = {"training.num_episodes": 8, "training.evaluation_episodes": 1}
    copy_trained_run(nodes, node, "trained", build_config(None, problem | short_run))


def copy_trained_run(nodes: Nodes, node: int, name: str, config: Config) -> None:
    """Train in this process, without a comparison, and copy the run to ``runs/NAME`` on a node."""
    with tempfile.TemporaryDirectory() as folder:
        _, run = train(config.with_value("training.output_dir", folder))
        shutil.copytree(run, nodes.home(node) / PROJECT / "runs" / name)
