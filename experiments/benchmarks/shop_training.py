"""Measure the speed of training the three shops: against an earlier commit, and with further processes.

Run it with ``python experiments/benchmarks/shop_training.py [--against COMMIT] [--only SHOP ...] [--quick]
[--json FILE]`` in a clone, on two idle cores; it takes about 20 minutes. Each setting trains the shipped
configuration in a process of its own. The processes take turns by iteration, so that a change in the
machine's speed affects all. Times are wall-clock times with validations and checkpoints, but without the
start and the first iteration. The serial share is the time without workers that is neither sampling nor
validation.
"""

import argparse
import json
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import numpy as np
from _intervals import with_interval
from _resumable import QUICK
from training_cost import ROOT, Training, check_out

SEEDS = 3
ITERATIONS = {"job_shop": 20, "order_book": 28, "talking_shop": 13}  # these end with a validation or a point
TARGETS = {"job_shop": 1.5, "order_book": 1.2}  # against version 0.4.0
WORKERS_AIM = 1.6
EARLIER, ALONE, WORKERS, LEARNERS = "earlier", "alone", "two workers", "two learners"
PROCESSES = {WORKERS: {"training.num_workers": 2}, LEARNERS: {"training.num_learners": 2}}
# This program must use only APIs that also exist in version 0.4.0.
PROGRAM = """
import hashlib, json, sys, time
import torch
from camac_dra.rllib.auction_runner import AuctionEnvRunner
from camac_dra.training import training_loop
from camac_dra.training.experiment import Experiment
from camac_dra.utils.config.config_loader import build_config  # as in older commits

def time_calls(owner, name):
    function = getattr(owner, name)
    def timed(*arguments, **keywords):
        global divisible
        begun = time.perf_counter()
        result = function(*arguments, **keywords)
        divisible += time.perf_counter() - begun
        return result
    setattr(owner, name, timed)

def take_turns():
    global started, divisible
    print(time.perf_counter() - started, divisible, flush=True)
    status = None if sys.stdin.readline() else training_loop.Status.COMPLETE
    started, divisible = time.perf_counter(), 0.0
    return status

started = divisible = 0.0
torch.set_num_threads(1)
with Experiment.start(config := build_config(*json.loads(sys.argv[1]))) as experiment:
    for call in (AuctionEnvRunner, "_collect"), (training_loop, "validate"), (training_loop, "plan_preview"):
        time_calls(*call)
    with training_loop.spread_over(experiment.algorithm, config):
        experiment.loop.train(take_turns)
    weights = experiment.algorithm.joint_policy().actors[0].inference_weights().values()
    print(hashlib.sha256(b"".join(each.numpy().tobytes() for each in weights)).hexdigest())
"""


def measure(shop: str, seed: int, earlier: Path, *, quick: bool) -> dict[str, dict[str, Any]]:
    """Return each setting's seconds per iteration, its serial share and a digest of its final weights."""
    sources = {EARLIER: earlier} if (earlier / "rllib_configs" / f"{shop}.yaml").exists() else {}
    sources |= dict.fromkeys([ALONE] if quick else [ALONE, WORKERS], ROOT)
    if shop == "talking_shop" and not quick:  # it spends the most on learning
        sources[LEARNERS] = ROOT
    iterations = 1 if quick else ITERATIONS[shop] - 1
    with ExitStack() as stack:
        trainings = {}
        for name, source in sources.items():
            overrides = {"training.seed": seed, **PROCESSES.get(name, {}), **(QUICK if quick else {})}
            trainings[name] = Training(source, shop, overrides, earlier / "runs", PROGRAM)
            stack.callback(trainings[name].close)
            trainings[name].iterate()  # loads the compiled loops
            trainings[name].seconds[:] = 0.0
        for iteration in range(iterations):
            for name in reversed(trainings) if iteration % 2 else trainings:
                trainings[name].iterate()
    return {
        name: {
            "seconds": training.seconds[0] / iterations,
            "serial": 1.0 - training.seconds[1] / training.seconds[0],
            "weights": training.last_output,
        }
        for name, training in trainings.items()
    }


def report(shop: str, runs: list[dict[str, dict[str, Any]]], against: str) -> None:
    """Print a shop's figures, with 95 % intervals over the seeds."""

    def speedups(slow: str, fast: str) -> list[float]:
        return [run[slow]["seconds"] / run[fast]["seconds"] for run in runs]

    def remark(values: list[float], aim: float | None) -> str:
        return f"; missed the aim of {aim}" if aim and len(runs) > 1 and np.mean(values) < aim else ""

    serial = with_interval([100.0 * run[ALONE]["serial"] for run in runs], 0)
    print(f"{shop}: {with_interval([run[ALONE]['seconds'] for run in runs], 2)} s per iteration")
    print(f"  serial share: {serial} %")
    if EARLIER in runs[0]:
        values = speedups(EARLIER, ALONE)
        num_same = sum(run[EARLIER]["weights"] == run[ALONE]["weights"] for run in runs)
        aim = None if against == "HEAD" else TARGETS.get(shop)
        print(f"  against {against}: {with_interval(values, 2)} times as fast{remark(values, aim)}")
        print(f"  the same weights for {num_same} of {len(runs)} seeds")
    for name in (name for name in PROCESSES if name in runs[0]):
        values = speedups(ALONE, name)
        aim = WORKERS_AIM if name == WORKERS else None
        print(f"  {name}: {with_interval(values, 2)} times as fast{remark(values, aim)}", flush=True)


def main() -> None:
    """Measure the selected shops, print the results, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument(
        "--against", default="HEAD", metavar="COMMIT", help="Compare with this commit (default: HEAD)."
    )
    parser.add_argument("--only", choices=ITERATIONS, nargs="+", help="Measure only these shops.")
    parser.add_argument("--quick", action="store_true", help="Time one small iteration of the job shop.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    results = {}
    with tempfile.TemporaryDirectory() as folder:
        check_out(options.against, Path(folder))
        for shop in options.only or (["job_shop"] if options.quick else ITERATIONS):
            seeds = range(1, 2 if options.quick else SEEDS + 1)
            results[shop] = [measure(shop, seed, Path(folder), quick=options.quick) for seed in seeds]
            report(shop, results[shop], options.against)
    if options.json is not None:
        options.json.write_text(json.dumps({"against": options.against, "runs": results}, indent=2))


if __name__ == "__main__":
    main()
