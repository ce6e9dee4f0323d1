"""What faults cost on a Ray cluster of three real nodes, and what the cluster itself costs.

Run it as root with ``python experiments/benchmarks/cluster.py [--only PART] [--quick]``; it takes ten
minutes. The nodes are network namespaces that share this machine's cores, with the settings of
``cluster/env.sh``. Times are wall-clock seconds; speeds are ratios within this run.
"""

from __future__ import annotations

import argparse
import json
import statistics
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.cluster.jobs import ON_CLUSTER, RUN, Deploy, Training, train_to_deploy
from tests.cluster.nodes import Nodes, eventually, nodes, why_unavailable

CORES = {1: "--num-cpus=1", 2: "--num-cpus=1", 3: "--num-cpus=2"}
CUT_SECONDS = 30.0
FIGURES: dict[str, float] = {}


def judge(what: str, figure: float, met: bool, target: str) -> None:
    """Print a figure beside its target."""
    FIGURES[what] = figure
    print(f"{'met   ' if met else 'MISSED'}  {what}: {figure:.3g} ({target})", flush=True)


def overhead(cluster: Nodes, seconds: float) -> None:
    """Train with four processes on three nodes, and on one with a Ray of its own, by turns."""
    speeds: dict[str, list[float]] = {ON_CLUSTER: [], "": []}
    for where in [*speeds] * (1 if seconds < 10.0 else 3):
        with Training(cluster, f"--num_workers 4 {where}") as training:
            training.sampled_by(4)
            speeds[where].append(training.speed(seconds))
    cost = 100.0 * (1.0 - statistics.median(speeds[ON_CLUSTER]) / statistics.median(speeds[""]))
    judge("per cent slower on three nodes than on one", cost, cost < 15.0, "under 15")


def lost_node(cluster: Nodes, seconds: float) -> None:
    """Switch off the node with two of four sampling processes, and on again."""
    with Training(cluster, f"--num_workers 4 {ON_CLUSTER}") as training:
        training.sampled_by(4)
        lost = time.time()
        cluster.do("kill", 3)
        training.sampled_by(2)
        left = training.speed(seconds)
        pause = training.longest_pause(lost)
        back = time.time()
        cluster.restart(3)
        full = training.sampled_by(4) - back
    with Training(cluster, f"--num_workers 2 {ON_CLUSTER}") as training:
        training.sampled_by(2)
        ratio = left / training.speed(seconds)
    judge("longest pause after a node is lost", pause, pause <= 15.0, "at most 15 s")
    judge("speed against a fresh run with as many processes", ratio, ratio >= 0.8, "at least 0.8")
    judge("from the node's boot until all sample again", full, full <= 60.0, "at most 60 s")


def cut_cable(cluster: Nodes, seconds: float) -> None:
    """Pull that node's cable for 30 seconds."""
    with Training(cluster, f"--num_workers 4 {ON_CLUSTER}") as training:
        training.sampled_by(4)
        cut = time.time()
        cluster.do("cut", 3)
        time.sleep(CUT_SECONDS)
        cluster.do("heal", 3)
        full = training.sampled_by(4) - cut
        pause = training.longest_pause(cut)
    judge("longest pause with a cable cut for 30 s", pause, pause <= 45.0, "at most 45 s")
    judge("from the cut until all sample again", full, True, "no target")


def deployment(cluster: Nodes, seconds: float) -> None:
    """Make 100 decisions through the loss of a node that holds agents: by a power cut, and by a cut cable."""
    train_to_deploy(cluster)
    for fault, node in (("kill", 2), ("cut", 3)):
        with Deploy(cluster, "--steps 100 --interval 0.3") as deploy:
            deploy.undisturbed()
            lost = time.time()
            cluster.do(fault, node)
            eventually(lambda: any(who != {"agents"} for who in deploy.decisions()))
            deploy.undisturbed(1)
            back = time.time() - lost
            summary = deploy.summary()
        over = summary["over_capacity"]
        late = summary["late_decisions"]
        judge(f"{fault}: decisions over capacity", over, over == 0, "none")
        judge(f"{fault}: late decisions", late, late <= 3, "at most 3")
        judge(f"{fault}: until all agents decide again", back, back <= 15.0, "at most 15 s")
        if fault == "kill":
            cluster.restart(node)


def refusals(cluster: Nodes, seconds: float) -> None:
    """Time commands that cannot work, from Enter to their message and exit code 2."""

    def refused(what: str, command: str) -> None:
        begun = time.time()
        code, output = cluster.run(1, command)
        took = time.time() - begun
        judge(f"{what}: refused after", took, code == 2 and took <= 15.0, "exit code 2 within 15 s")
        print(f"        {output.splitlines()[-1]}", flush=True)

    refused("wrong address", f"{RUN} --address 10.77.0.2:6379")
    refused("no token", f"env -u RAY_AUTH_TOKEN HOME=/tmp {RUN} {ON_CLUSTER}")
    refused("wrong token", f"RAY_AUTH_TOKEN={'0' * 64} {RUN} {ON_CLUSTER}")
    refused("too few cores", f"{RUN} {ON_CLUSTER} --num_workers 30 --min_workers 30")
    refused("no GPU", f"{RUN} {ON_CLUSTER} --num_gpus 1")
    refused("storage not writable", f"{RUN} {ON_CLUSTER} --storage /proc/runs")
    with Training(cluster, f"--num_workers 1 {ON_CLUSTER}") as training:
        training.sampled_by(1)
        refused("run in use", f"{RUN} resume runs/{training.name} {ON_CLUSTER}")


PARTS = {part.__name__: part for part in (overhead, lost_node, cut_cable, deployment, refusals)}


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("--only", choices=PARTS, action="append", help="this part; may be repeated")
    parser.add_argument("--quick", action="store_true", help="one brief round of the first part")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the figures to FILE")
    options = parser.parse_args()
    if reason := why_unavailable():
        print(f"Not run: {reason}")
        return
    for name in options.only or [*PARTS][: 1 if options.quick else None]:
        with nodes() as cluster:
            cluster.start_ray(CORES)
            PARTS[name](cluster, 5.0 if options.quick else 20.0)
    if options.json is not None:
        options.json.write_text(json.dumps(FIGURES, indent=2))


if __name__ == "__main__":
    main()
