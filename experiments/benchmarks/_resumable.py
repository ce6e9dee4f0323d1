"""The frame of the shops' benchmarks, which keep each finished measurement and so can resume."""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil
import torch

from camac_dra.utils.files import atomic_write_text

Result = dict[str, Any]
QUICK = {"training.num_episodes": 16, "training.total_envs": 16, "training.evaluation_episodes": 2}


def run_command(*arguments: object) -> Result:
    """Run ``camac_dra.run`` without cached baselines; return the time and memory of all its processes."""
    command = [sys.executable, "-m", "camac_dra.run", *map(str, arguments), "--quiet"]
    started = time.perf_counter()
    peak = 0
    cpu_seconds: dict[int, float] = {}
    with psutil.Popen(
        command, env=os.environ | {"CAMAC_DRA_CACHE_DIR": ""}, stdout=subprocess.DEVNULL
    ) as main:
        while main.poll() is None:
            with suppress(psutil.Error):  # a process has just ended
                processes = [main, *main.children(recursive=True)]
                cpu_seconds |= {process.pid: sum(process.cpu_times()[:2]) for process in processes}
                memory = [process.memory_full_info() for process in processes]
                peak = max(peak, sum(getattr(each, "pss", each.rss) for each in memory))
            time.sleep(1.0)
    if main.returncode:
        raise subprocess.CalledProcessError(main.returncode, command)
    return {"s": time.perf_counter() - started, "CPU s": sum(cpu_seconds.values()), "MB": peak / 1e6}


def cost(result: Result) -> str:
    """Format the result of `run_command`."""
    return ", ".join(f"{value:.0f} {unit}" for unit, value in result.items())


def target(name: str, value: float, limit: float) -> str:
    """Return a line that says whether a value stays within its limit."""
    return f"{name}: {value:.4g}, target {limit:g}: {'met' if value <= limit else 'MISSED'}"


@dataclass(frozen=True)
class Resumable:
    """A benchmark whose parts are methods that yield lines of results."""

    output: Path
    seeds: list[int]
    quick: bool

    def stored(self, name: str, measure: Callable[[], Result]) -> Result:
        """Return the result of ``measure``, from an earlier call if there was one."""
        file = self.output / f"{name}.json"
        if not file.exists():
            atomic_write_text(file, json.dumps(measure()))
        return json.loads(file.read_text())

    def train(self, label: str, seed: int, *arguments: object) -> tuple[Path, Result]:
        """Run a whole training command, and return the run's folder and its cost."""
        run = self.output / f"{label}_{seed}"
        settings = {"training.output_dir": self.output, "training.name": run.name, "training.seed": seed}
        settings |= QUICK if self.quick else {}

        def measure() -> Result:
            shutil.rmtree(run, ignore_errors=True)  # the time of an interrupted run is unknown
            return run_command(*arguments, *(f"--{name}={value}" for name, value in settings.items()))

        return run, self.stored(f"cost_{run.name}", measure)


def argument_parser(docstring: str | None, name: str) -> argparse.ArgumentParser:
    """Return a parser with an option for each field of `Resumable`."""
    parser = argparse.ArgumentParser(description=(docstring or "").partition("\n\n")[0])
    parser.add_argument("--seeds", type=int, nargs="+", help="Train with these seeds instead of 0, 1 and 2.")
    parser.add_argument(
        "--output",
        type=Path,
        default=f"runs/{name}_benchmark",
        help="Keep runs and results here, unless --quick.",
    )
    parser.add_argument("--quick", action="store_true", help="Train one iteration, and test on two shops.")
    return parser


def main(kind: type[Resumable], parts: Sequence[str], parser: argparse.ArgumentParser) -> None:
    """Run the selected parts, print their results, and optionally write them as JSON."""
    torch.set_num_threads(1)
    parser.add_argument("--only", choices=parts, nargs="+", default=parts, help="Run only these parts.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = vars(parser.parse_args())
    results: dict[str, list[str]] = {part: [] for part in options.pop("only")}
    json_file = options.pop("json")
    options["seeds"] = options["seeds"] or ([0] if options["quick"] else [0, 1, 2])
    with tempfile.TemporaryDirectory() as scratch:
        if options["quick"]:
            options["output"] = Path(scratch)
        benchmark = kind(**options)
        for part, lines in results.items():
            for line in getattr(benchmark, part)():
                print(f"{part}: {line}", flush=True)
                lines.append(line)
    if json_file is not None:
        json_file.write_text(json.dumps(results, indent=2))
