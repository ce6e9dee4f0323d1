"""Compare the time of PPO's learner with the time of its matrix products alone.

Run it with ``python experiments/benchmarks/learner.py [--quick] [--json FILE]``. The learner's time covers a
whole update: advantages, normalisers, and all minibatches. The matrix products are those that this update
executes, repeated on ready-made operands of the same shapes and layouts. Both are the best CPU times of
alternating rounds on one thread.

A profile of further updates shows where the time goes. There, the products take longer than alone, because
their operands and results are not already in the processor's cache.
"""

import os

os.environ.setdefault("OMP_NUM_THREADS", "1")

import argparse
import json
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
from torch.profiler import ProfilerActivity, profile
from torch.utils._python_dispatch import TorchDispatchMode

from camac_dra.config.config_loader import build_config
from camac_dra.training.algorithm import build_algorithm
from camac_dra.training.environments import vector_factory

TARGET = 2.0  # for the default configuration
ROUNDS = 10
# The operations whose cost grows with the width of the hidden layers, by their names in torch's profiler.
PARTS = {
    "products in place": ("aten::mm", "aten::addmm"),
    "tanh": ("_NumPyTanh", "aten::tanh", "aten::tanh_backward"),
    "copies and sums, chiefly for biases": ("aten::copy_", "aten::sum"),
}
Layout = tuple[tuple[int, ...], tuple[int, ...]]  # shape and strides


class ProductRecorder(TorchDispatchMode):
    """Counts the matrix products in a block, by the layouts of their two operands."""

    def __init__(self) -> None:
        super().__init__()
        self.counts: Counter[tuple[Layout, ...]] = Counter()

    def __torch_dispatch__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if function.overloadpacket in (torch.ops.aten.mm, torch.ops.aten.addmm):
            self.counts[tuple((tuple(operand.shape), operand.stride()) for operand in args[-2:])] += 1
        return function(*args, **(kwargs or {}))


def products_of(work: Callable[[], Any]) -> Callable[[], None]:
    """Return a function that computes only the matrix products of ``work``."""
    with ProductRecorder() as recorder:
        work()
    products = []
    for layouts, count in recorder.counts.items():
        left, right = (torch.empty_strided(*layout).normal_() for layout in layouts)
        products += [(left, right, left @ right)] * count

    def multiply() -> None:
        for left, right, result in products:
            torch.mm(left, right, out=result)

    return multiply


def profile_parts(work: Callable[[], Any]) -> dict[str, float]:
    """Return the seconds that ``work`` spends in each of `PARTS`."""
    with profile(activities=[ProfilerActivity.CPU]) as profiler:
        work()
    seconds = Counter({event.key: event.self_cpu_time_total / 1e6 for event in profiler.key_averages()})
    return {part: sum(seconds[name] for name in names) for part, names in PARTS.items()}


def measure(name: str, rounds: int) -> dict[str, float]:
    """Return the CPU seconds of one update of a configuration, of its matrix products, and of its parts."""
    config = build_config(name)
    algorithm = build_algorithm(config, vector_factory(config))
    assert algorithm.env_runner is not None
    fragment = algorithm.env_runner.sample()
    works: dict[str, Callable[[], Any]] = {"learner": lambda: algorithm.learner.learn([fragment], 0)}
    works["products"] = products_of(works["learner"])
    best = dict.fromkeys(works, float("inf"))
    for _ in range(rounds):
        for part, work in works.items():
            started = time.process_time()
            work()
            best[part] = min(best[part], time.process_time() - started)
    profiles = [profile_parts(works["learner"]) for _ in range(rounds)]
    algorithm.stop()
    return best | {part: min(each[part] for each in profiles) for part in PARTS}


def main() -> None:
    """Measure the ratios, print them, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("--quick", action="store_true", help="Measure only one round.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    results = {name: measure(name, 1 if options.quick else ROUNDS) for name in ("default", "fast")}
    for name, seconds in results.items():
        ratio = seconds["learner"] / seconds["products"]
        remark = f"; missed the target of {TARGET}" * (name == "default" and ratio > TARGET)
        print(f"{name}: {seconds['learner']:.3f} s, {ratio:.2f} times its matrix products{remark}")
        print("  of which", "; ".join(f"{part}: {seconds[part] / seconds['products']:.2f}" for part in PARTS))
    if options.json is not None:
        options.json.write_text(json.dumps(results, indent=2))


if __name__ == "__main__":
    main()
