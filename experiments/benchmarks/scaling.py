"""Measure weak and strong scaling of training over sampling processes and nodes, and fit a cost model.

Run it as root with ``python experiments/benchmarks/scaling.py [--quick] [--json FILE]``; it takes about eight
minutes. The three nodes are real Ray nodes that share this machine's cores, so the simulator's cost is
emulated: it sleeps for each agent-step, as if every process had a dedicated core. Learning, Ray and
serialisation are real. An iteration of P processes with n rows each takes

    max(sample * n, fixed + per_process * P + learn * n * P)

seconds, since processes sample while the learner learns. The default problem's real costs are measured last.
"""

from __future__ import annotations

import argparse
import json
import pickle
import sys
import time
from pathlib import Path
from typing import Any

import numpy as np
from scipy.optimize import least_squares

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from camac_dra.training.algorithm import build_algorithm
from camac_dra.training.environments import vector_factory
from camac_dra.utils.config.config_loader import build_config
from tests.cluster.jobs import ON_CLUSTER, STEPS, Training
from tests.cluster.nodes import PROJECT, Nodes, nodes, why_unavailable

AGENTS = 4
ENVS_PER_PROCESS = 4  # in weak scaling
TOTAL_ENVS = 24  # in strong scaling
PROCESSES = (1, 2, 4, 8, 12)
SLOW = """
import time

def reward(agent_id, allocation, resources):
    time.sleep(0.0002)
    return 1.0
"""
TERMS = ("sample", "fixed", "per_process", "learn")


def iteration_seconds(
    cluster: Nodes, address_option: str, processes: int, num_envs: int, seconds: float
) -> float:
    """Return the seconds per training iteration, on the cluster or on a single-node Ray instance."""
    problem = f"--environment.num_agents {AGENTS} --environment.reward_fn slow.reward"
    problem += " --environment.credit individual"  # one call for each agent-step
    with Training(
        cluster, f"{problem} --num_workers {processes} {address_option}", num_envs=num_envs
    ) as training:
        training.sampled_by(processes)
        return processes * num_envs * STEPS / training.speed(seconds)


def predict_seconds(costs: Any, processes: Any, rows: Any) -> Any:
    """Return the predicted seconds per iteration for ``processes`` processes with ``rows`` rows each."""
    sample, fixed, per_process, learn = costs
    return np.maximum(sample * rows, fixed + per_process * processes + learn * rows * processes)


def fit(points: list[dict[str, Any]]) -> tuple[np.ndarray, float]:
    """Fit the cost model, and return its coefficients in seconds and its largest relative error."""
    processes, rows, seconds = (
        np.array([sample_point[key] for sample_point in points]) for key in ("processes", "rows", "seconds")
    )
    guess = np.array([(seconds / rows).min(), 0.01, 0.005, (seconds / rows / processes).min() / 2])
    solution = least_squares(
        lambda x: predict_seconds(x * guess, processes, rows) / seconds - 1, np.ones(4), bounds=(0, 50)
    )
    return solution.x * guess, float(np.abs(solution.fun).max())


def measure_default_problem() -> dict[str, float]:
    """Return the default problem's per-row sampling time, learning time and serialized size."""
    config = build_config(None)
    algorithm = build_algorithm(config, vector_factory(config))
    sample = learn = np.inf
    for _ in range(5):
        start = time.process_time()
        assert algorithm.env_runner is not None
        fragment = algorithm.env_runner.sample()
        sampled = time.process_time()
        algorithm.learner.learn([fragment], 0)
        sample = min(sample, sampled - start)
        learn = min(learn, time.process_time() - sampled)
    rows = fragment.agent_steps
    return {"sample": sample / rows, "learn": learn / rows, "bytes": len(pickle.dumps(fragment)) / rows}


def main() -> None:
    """Measure the scaling, fit the cost model, and report the results."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument(
        "--quick", action="store_true", help="Make short measurements with one and two processes only."
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    if reason := why_unavailable():
        print(f"Not run: {reason}")
        return
    sizes, seconds = (PROCESSES[:2], 5.0) if options.quick else (PROCESSES, 12.0)
    series = {"weak, 3 nodes": ON_CLUSTER, "weak, 1 node": "", "strong, 3 nodes": ON_CLUSTER}
    points: list[dict[str, Any]] = []
    with nodes() as cluster:
        cluster.start_ray(dict.fromkeys((1, 2, 3), "--num-cpus=4"))
        (cluster.home() / PROJECT / "slow.py").write_text(SLOW)
        for name, address_option in series.items():
            rates = []
            for processes in sizes:
                num_envs = ENVS_PER_PROCESS if name.startswith("weak") else TOTAL_ENVS // processes
                rows = num_envs * STEPS * AGENTS
                elapsed = iteration_seconds(cluster, address_option, processes, num_envs, seconds)
                points.append({"series": name, "processes": processes, "rows": rows, "seconds": elapsed})
                rates.append(processes * rows / elapsed)
                print(f"{name}, {processes:2} processes: {rates[-1] / rates[0]:4.1f} x speedup", flush=True)
    costs, error = fit([point for point in points if "3 nodes" in point["series"]])
    print(
        "Fitted:", ", ".join(f"{term} {1e6 * cost:,.0f} us" for term, cost in zip(TERMS, costs, strict=True))
    )
    print(f"The model is within {error:.0%} of every point on 3 nodes")
    real = measure_default_problem()
    print(
        f"Default problem: sample {1e6 * real['sample']:.1f} us, learn {1e6 * real['learn']:.1f} us", end=""
    )
    print(f", {real['bytes']:.0f} bytes for each row")
    for count in (10, 100, 1000):
        processes = 4 * count
        rows = ENVS_PER_PROCESS * STEPS * AGENTS
        min_sample_seconds = predict_seconds([0.0, *costs[1:]], processes, rows) / rows
        print(
            f"{count} nodes of 4 cores stay busy if a row takes {1e3 * min_sample_seconds:.3g} ms to sample"
        )
    if options.json is not None:
        results = {"points": points, "costs": dict(zip(TERMS, costs, strict=True)), "default": real}
        options.json.write_text(json.dumps(results, indent=2))


if __name__ == "__main__":
    main()
