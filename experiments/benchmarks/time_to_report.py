"""Measure the time from the command to the final report, relative to an earlier commit.

Run it with ``python experiments/benchmarks/time_to_report.py [--only CONFIG ...] [--seeds N] [--quick]
[--json FILE]`` in a clone, on two idle cores. Both versions run ``python -m camac_dra.run --config CONFIG``
with their own settings, one after the other. Every run starts with an empty cache of baselines.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from dataclasses import asdict, dataclass
from pathlib import Path

from _training_runs import positive
from training_cost import ROOT, check_out

BEFORE_TUNING = "a348a846"
SCENARIOS = ("cloud", "edge", "iot", "manufacturing", "smart_grid", "supply_chain")
TARGET_SECONDS = {"market": 45.0, "fast": 30.0}
TARGET_RATIO = 0.5  # for the scenarios
EARLIER_NAMES = {"fast": "default"}
QUICK = ("--training.num_episodes", "8", "--training.evaluation_episodes", "2")


@dataclass(frozen=True)
class Run:
    """The wall time of a command, and its policy's results on the held-out episodes."""

    seconds: float
    share: float | None  # of the optimum, unless that is not positive
    reward: float

    def __str__(self) -> str:
        quality = f"a reward of {self.reward:.5g}" if self.share is None else f"{self.share:.1%}"
        return f"{self.seconds:.0f} s for {quality}"


def run_command(source: Path, name: str, seed: int, *options: str) -> Run:
    """Train and evaluate a configuration with the package in ``source``."""
    command = [
        sys.executable,
        "-m",
        "camac_dra.run",
        "--config",
        name,
        "--training.seed",
        str(seed),
        *options,
    ]
    with tempfile.TemporaryDirectory() as folder:
        variables = {**os.environ, "PYTHONPATH": str(source), "CAMAC_DRA_CACHE_DIR": f"{folder}/cache"}
        started = time.perf_counter()
        subprocess.run(command, cwd=folder, env=variables, stdout=subprocess.DEVNULL, check=True)
        seconds = time.perf_counter() - started
        (metrics,) = Path(folder).glob("runs/*/metrics.json")
        evaluation = json.loads(metrics.read_text())["evaluation"]
        return Run(seconds, evaluation["share_of_oracle"], evaluation["avg_reward"])


def describe(name: str, earlier: Run, current: Run) -> str:
    """Return a line that compares two runs with each other and with the target."""
    target = TARGET_SECONDS.get(name, TARGET_RATIO * earlier.seconds)
    remark = f"; missed the target of {target:.0f} s" * (current.seconds > target)
    return f"{current}, against {earlier}: {current.seconds / earlier.seconds:.2f} of the time{remark}"


def main() -> None:
    """Time the selected configurations, print the results, and optionally write them as JSON."""
    names = (*TARGET_SECONDS, *SCENARIOS)
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("--only", choices=names, nargs="+", help="Measure only these configurations.")
    parser.add_argument("--seeds", type=positive(int), default=1, metavar="N", help="Run N seeds of each.")
    parser.add_argument("--quick", action="store_true", help="Run only a few episodes of one configuration.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    shortening = QUICK if options.quick else ()
    results = []
    with tempfile.TemporaryDirectory() as folder:
        check_out(BEFORE_TUNING, Path(folder))
        subprocess.run([sys.executable, "-m", "compileall", "-q", folder], check=True)
        for name in options.only or (["fast"] if options.quick else names):
            for seed in range(options.seeds):
                earlier = run_command(Path(folder), EARLIER_NAMES.get(name, name), seed, *shortening)
                current = run_command(ROOT, name, seed, *shortening)
                print(f"{name}, seed {seed}: {describe(name, earlier, current)}", flush=True)
                results.append({"config": name, "earlier": asdict(earlier), "current": asdict(current)})
    if options.json is not None:
        options.json.write_text(json.dumps(results, indent=2))


if __name__ == "__main__":
    main()
