"""Measure the time from the command to the final report, optionally relative to another commit.

Run it with ``python experiments/benchmarks/time_to_report.py [--only CONFIG ...] [--against COMMIT]
[--repeats N] [--uncompiled] [--worker-check] [--quick] [--json FILE]`` in a clone, on idle cores. ``carbon``
is the carbon job. Every run starts with an empty cache of baselines. Two versions take turns, each with its
own settings.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from dataclasses import asdict, dataclass
from pathlib import Path

import psutil
from _training_runs import positive
from training_cost import ROOT, check_out

CARBON = "carbon"
CONFIGS = (CARBON, "fast", "market", "cloud", "edge", "iot", "manufacturing", "smart_grid", "supply_chain")
QUICK = ("--training.num_episodes", "8", "--training.evaluation_episodes", "2")
# Runs the command, and writes the seconds of its check of the workers to a file.
TIMED_CHECK = """
import pathlib, sys, time
from camac_dra.run import main
from camac_dra.training import experiment

def timed(*arguments, check=experiment.check_workers):
    started = time.perf_counter()
    check(*arguments)
    pathlib.Path("check_seconds").write_text(str(time.perf_counter() - started))

experiment.check_workers = timed
sys.exit(main(sys.argv[1:]))
"""


@dataclass(frozen=True)
class Run:
    """The time that a command took, and its policy's mean reward on the held-out episodes."""

    seconds: float
    cpu_seconds: float  # of the whole machine, which includes Ray's processes
    reward: float

    def __str__(self) -> str:
        return f"{self.seconds:.0f} s ({self.cpu_seconds:.0f} CPU s) for a reward of {self.reward:.5g}"


def busy_seconds() -> float:
    """Return the time that all cores have worked since the machine started."""
    times = psutil.cpu_times()
    return times.user + times.system + getattr(times, "nice", 0.0)


def arguments_of(name: str, source: Path, *, quick: bool) -> tuple[str, ...]:
    """Return the arguments that run one of the `CONFIGS` in the version in ``source``."""
    if name != CARBON:
        return ("--config", name, *(QUICK if quick else ()))
    # Older commits run the carbon job without arguments.
    return (CARBON,) if (source / "camac_dra/apps/carbon/cli/carbon.py").exists() else ()


def run_command(source: Path, *arguments: str, uncompiled: bool = False) -> Run:
    """Run ``python -m camac_dra.run`` from ``source``; if ``uncompiled``, with an empty cache for Numba."""
    command = [sys.executable, "-m", "camac_dra.run", *arguments]
    with tempfile.TemporaryDirectory() as folder:
        variables = {**os.environ, "PYTHONPATH": str(source), "CAMAC_DRA_CACHE_DIR": f"{folder}/cache"}
        if uncompiled:
            variables["NUMBA_CACHE_DIR"] = f"{folder}/numba"
        busy = busy_seconds()
        started = time.perf_counter()
        subprocess.run(command, cwd=folder, env=variables, stdout=subprocess.DEVNULL, check=True)
        seconds = time.perf_counter() - started
        (metrics,) = Path(folder).glob("runs/*/metrics.json")
        return Run(
            seconds, busy_seconds() - busy, json.loads(metrics.read_text())["evaluation"]["avg_reward"]
        )


def describe_worker_check(*arguments: str) -> str:
    """Run the command with two workers, and return the share of its time that their check takes."""
    command = [sys.executable, "-c", TIMED_CHECK, *arguments, "--num_workers", "2"]
    with tempfile.TemporaryDirectory() as folder:
        variables = {**os.environ, "PYTHONPATH": str(ROOT), "CAMAC_DRA_CACHE_DIR": f"{folder}/cache"}
        started = time.perf_counter()
        subprocess.run(command, cwd=folder, env=variables, stdout=subprocess.DEVNULL, check=True)
        seconds = time.perf_counter() - started
        check = float(Path(folder, "check_seconds").read_text())
    return f"the check of the workers takes {check:.2f} of {seconds:.0f} s, or {check / seconds:.2%}"


def precompile(source: Path) -> None:
    """Compile the package in ``source``, as its installation would."""
    subprocess.run([sys.executable, "-m", "compileall", "-q", "camac_dra"], cwd=source, check=True)
    # Older commits have one script per package.
    scripts = [*source.glob("camac_dra/precompile.py")] or source.glob("camac_dra/*/precompile.py")
    for script in scripts:
        module = ".".join(script.relative_to(source).with_suffix("").parts)
        subprocess.run([sys.executable, "-m", module], cwd=source, check=True)


def main() -> None:
    """Time the selected configurations, print the results, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("--only", choices=CONFIGS, nargs="+", help="Measure only these configurations.")
    parser.add_argument("--against", metavar="COMMIT", help="Also measure this commit.")
    parser.add_argument("--repeats", type=positive(int), default=1, metavar="N", help="Run each N times.")
    parser.add_argument("--uncompiled", action="store_true", help="Include Numba's compilation in each run.")
    parser.add_argument("--worker-check", action="store_true", help="Time only the check of two workers.")
    parser.add_argument("--quick", action="store_true", help="Run only a few episodes of one configuration.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    results = []
    with tempfile.TemporaryDirectory() as folder:
        sources = {"this version": ROOT}
        if options.against is not None:
            check_out(options.against, Path(folder))
            sources[options.against] = Path(folder)
        for source in sources.values():
            precompile(source)
        for name in (options.only or (["fast"] if options.quick else list(CONFIGS))) * options.repeats:
            if options.worker_check:
                # The carbon command takes no options.
                job = ("--config", "gpu_carbon", "--deploy")
                arguments = job if name == CARBON else arguments_of(name, ROOT, quick=options.quick)
                print(f"{name}: {describe_worker_check(*arguments)}", flush=True)
                continue
            runs = {
                version: run_command(
                    source, *arguments_of(name, source, quick=options.quick), uncompiled=options.uncompiled
                )
                for version, source in sources.items()
            }
            for version, run in runs.items():
                print(f"{name}, {version}: {run}", flush=True)
                results.append({"config": name, "version": version, **asdict(run)})
            if options.against is not None:
                print(
                    f"{name}: {runs['this version'].seconds / runs[options.against].seconds:.2f} of the time"
                )
    if options.json is not None:
        options.json.write_text(json.dumps(results, indent=2))


if __name__ == "__main__":
    main()
