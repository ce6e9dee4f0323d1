"""Measure the CPU time of training, relative to an earlier commit.

Run it with ``python experiments/benchmarks/training_cost.py [--against COMMIT] [--quick] [--json FILE]`` in a
clone; it takes about 25 minutes. Each version trains the same runs in a separate process, with validation and
checkpoints at their default intervals. The two processes alternate after every iteration, so that temporary
slowdowns of the machine affect both.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import numpy as np

ROOT = Path(__file__).resolve().parents[2]
MAX_RATIO = 1.03
REPEATS = 5  # in new processes, whose speeds differ by a few per cent with their memory layout
PARTS = ("sampling and learning", "with validation and checkpoints")
# Per problem: the configuration, its overrides, and an iteration count that ends with a validation.
PROBLEMS: dict[str, tuple[str | None, dict[str, Any], int]] = {
    "default": (None, {}, 20),
    "per_agent": (None, {"training.policies": "per_agent"}, 20),
    "dqn": (None, {"model.type": "dqn", "training.num_episodes": 800}, 40),
    "simple_spread": (str(ROOT / "rllib_configs" / "simple_spread.yaml"), {}, 12),
}
# This program must use only APIs that also exist in released versions.
TRAINING = """
import json, sys, time
import torch
from camac_dra.training.experiment import Experiment
from camac_dra.training.training_loop import Status
from camac_dra.utils.config.config_loader import build_config  # as in older commits

def take_turns():
    global started
    print(iterated - started, time.process_time() - started, flush=True)
    status = None if sys.stdin.readline() else Status.COMPLETE
    started = time.process_time()
    return status

def note_iteration(row):
    global iterated
    iterated = time.process_time()

started = iterated = 0.0
torch.set_num_threads(1)
with Experiment.start(build_config(*json.loads(sys.argv[1]))) as experiment:
    experiment.loop.on_iteration = note_iteration
    experiment.loop.train(take_turns)
"""


class Training:
    """A training run in a subprocess, which is advanced one iteration at a time.

    Attributes:
        seconds: the sums of the times that the program has printed after its iterations.
        last_output: its output after the last iteration, once it is closed.
    """

    def __init__(
        self, source: Path, name: str | None, overrides: dict[str, Any], folder: Path, program: str = TRAINING
    ) -> None:
        """Start ``program`` with the package in ``source`` and the configuration ``name``; wait for it."""
        overrides = {**overrides, "training.output_dir": str(folder), "training.time_limit": None}
        self._process = subprocess.Popen(
            [sys.executable, "-c", program, json.dumps([name, overrides])],
            cwd=source,
            env={**os.environ, "PYTHONPATH": str(source), "OMP_NUM_THREADS": "1"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.seconds = np.zeros_like(self._read_times())
        self.last_output = ""

    def iterate(self) -> None:
        """Run one iteration, including validation and checkpointing if they are due."""
        print(file=self._process.stdin, flush=True)
        self.seconds += self._read_times()

    def _read_times(self) -> np.ndarray:
        assert self._process.stdout is not None
        return np.array(self._process.stdout.readline().split(), float)

    def close(self) -> None:
        """Stop the subprocess."""
        self.last_output = self._process.communicate(timeout=60)[0]


def measure_ratios(problem: str, earlier: Path, iterations: int, folder: Path) -> np.ndarray:
    """Return the current code's CPU time divided by the earlier commit's, for each of `PARTS`."""
    with ExitStack() as stack:
        trainings = []
        for source in (earlier, ROOT):
            trainings.append(Training(source, *PROBLEMS[problem][:2], folder))
            stack.callback(trainings[-1].close)
        for iteration in range(iterations):
            for training in reversed(trainings) if iteration % 2 else trainings:
                training.iterate()
    return trainings[1].seconds / trainings[0].seconds


def check_out(commit: str, folder: Path) -> None:
    """Write the package and the configurations of a commit into a folder."""
    command = ["git", "archive", commit, "camac_dra", "rllib_configs"]
    archive = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    subprocess.run(["tar", "-x", "-C", str(folder)], input=archive, check=True)


def main() -> None:
    """Measure the time ratios, print them, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument(
        "--against", default="HEAD", metavar="COMMIT", help="Compare with this commit (default: HEAD)."
    )
    parser.add_argument("--only", choices=PROBLEMS, help="Measure only this problem.")
    parser.add_argument(
        "--quick", action="store_true", help="Run only two iterations of the default problem."
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    repeats = 1 if options.quick else REPEATS
    problems = [options.only or "default"] if options.quick or options.only else list(PROBLEMS)
    results = {}
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        check_out(options.against, folder)
        print(f"CPU time relative to {options.against}: median [min, max] of {repeats} runs")
        print(f"{'':15}{PARTS[0]:24}{PARTS[1]}")
        for problem in problems:
            iterations = 2 if options.quick else PROBLEMS[problem][2]
            ratios = np.array(
                [measure_ratios(problem, folder, iterations, folder / "runs") for _ in range(repeats)]
            )
            results[problem] = dict(zip(PARTS, ratios.T.tolist(), strict=True))
            cells = [f"{np.median(part):.3f} [{part.min():.3f}, {part.max():.3f}]" for part in ratios.T]
            missed = not options.quick and np.median(ratios, axis=0).max() > MAX_RATIO
            remark = f"  missed the target of {MAX_RATIO}" if missed else ""
            print(f"{problem:15}{cells[0]:24}{cells[1]}{remark}", flush=True)
    if options.json is not None:
        options.json.write_text(json.dumps({"against": options.against, "ratios": results}, indent=2))


if __name__ == "__main__":
    main()
