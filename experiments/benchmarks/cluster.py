"""Measure the overhead of a three-node Ray cluster, and the cost of faults on it.

Run it as root with ``python experiments/benchmarks/cluster.py [--only PART] [--quick]``; it takes 15
minutes. The nodes are network namespaces that share this machine's cores, with the settings of
``cluster/env.sh``. Times are in wall-clock seconds; speeds are ratios within this run.
"""

import argparse
import json
import statistics
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.cluster.jobs import ON_CLUSTER, RUN, Deploy, LearnersOnNodes, Training, train_to_deploy
from tests.cluster.nodes import Nodes, eventually, nodes, why_unavailable

CORES = {1: "--num-cpus=1", 2: "--num-cpus=1", 3: "--num-cpus=2"}
ONE_CORE_EACH = dict.fromkeys(CORES, "--num-cpus=1")
CUT_SECONDS = 30.0
RESULTS: dict[str, float] = {}


def record(label: str, value: float, met: bool, target: str) -> None:
    """Record a measurement, and print it next to its target."""
    RESULTS[label] = value
    print(f"{'met   ' if met else 'MISSED'}  {label}: {value:.3g} ({target})", flush=True)


def overhead(cluster: Nodes, seconds: float) -> None:
    """Compare the training speed of four workers on three nodes and on a local Ray, in alternating runs."""
    speeds: dict[str, list[float]] = {ON_CLUSTER: [], "": []}
    for address_option in [*speeds] * (1 if seconds < 10.0 else 3):
        with Training(cluster, f"--num_workers 4 {address_option}") as training:
            training.sampled_by(4)
            speeds[address_option].append(training.speed(seconds))
    cost = 100.0 * (1.0 - statistics.median(speeds[ON_CLUSTER]) / statistics.median(speeds[""]))
    record("per cent slower on three nodes than on one", cost, cost < 15.0, "under 15")


def lost_node(cluster: Nodes, seconds: float) -> None:
    """Power off the node that hosts two of the four workers, then restart it."""
    with Training(cluster, f"--num_workers 4 {ON_CLUSTER}") as training:
        training.sampled_by(4)
        lost_at = time.time()
        cluster.do("kill", 3)
        training.sampled_by(2)
        degraded_speed = training.speed(seconds)
        pause = training.longest_pause(lost_at)
        restarted_at = time.time()
        cluster.restart(3)
        recovery_seconds = training.sampled_by(4) - restarted_at
    with Training(cluster, f"--num_workers 2 {ON_CLUSTER}") as training:
        training.sampled_by(2)
        ratio = degraded_speed / training.speed(seconds)
    record("longest pause after a node is lost", pause, pause <= 15.0, "at most 15 s")
    record("speed against a fresh run with as many processes", ratio, ratio >= 0.8, "at least 0.8")
    record(
        "from the node's boot until all sample again",
        recovery_seconds,
        recovery_seconds <= 60.0,
        "at most 60 s",
    )


def cut_cable(cluster: Nodes, seconds: float) -> None:
    """Disconnect the node that hosts two of the four workers for 30 seconds."""
    with Training(cluster, f"--num_workers 4 {ON_CLUSTER}") as training:
        training.sampled_by(4)
        cut = time.time()
        cluster.do("cut", 3)
        time.sleep(CUT_SECONDS)
        cluster.do("heal", 3)
        recovery_seconds = training.sampled_by(4) - cut
        pause = training.longest_pause(cut)
    record("longest pause with a cable cut for 30 s", pause, pause <= 45.0, "at most 45 s")
    record("from the cut until all sample again", recovery_seconds, True, "no target")


def lost_learner(cluster: Nodes, fault: str) -> None:
    """Take a node from one of RLlib's two learners. Later, cut off another node and stop the stuck run."""
    with LearnersOnNodes(cluster) as training:
        training.sampled_by(1, 300.0)
        node = training.node_of_a_learner()
        lost_at = time.time()
        cluster.do(fault, node)
        pause = training.continues() - lost_at
        cluster.do("cut", 5 - node)
        stopped_at = time.time()
        training.signal("TERM")
        code = training.wait()
        exit_seconds = time.time() - stopped_at
    record(
        f"{fault}: until RLlib trains again without a learner's node", pause, pause <= 150.0, "at most 150 s"
    )
    met = code == 143 and exit_seconds <= 30.0
    record(f"{fault}: from SIGTERM until a stuck run has exited", exit_seconds, met, "at most 30 s")


def killed_learner(cluster: Nodes, seconds: float) -> None:
    """Power off the node of a learner."""
    lost_learner(cluster, "kill")


def cut_off_learner(cluster: Nodes, seconds: float) -> None:
    """Disconnect the node of a learner."""
    lost_learner(cluster, "cut")


def deployment(cluster: Nodes, seconds: float) -> None:
    """Make 100 decisions while a node that hosts agents is powered off, then while one is disconnected."""
    train_to_deploy(cluster)
    for fault, node in (("kill", 2), ("cut", 3)):
        with Deploy(cluster, "--steps 100 --interval 0.3") as deploy:
            deploy.undisturbed()
            lost_at = time.time()
            cluster.do(fault, node)
            eventually(lambda: any(deciders != {"agents"} for deciders in deploy.decisions()))
            deploy.undisturbed(1)
            recovery_seconds = time.time() - lost_at
            summary = deploy.summary()
        over = summary["over_capacity"]
        late = summary["late_decisions"]
        record(f"{fault}: decisions over capacity", over, over == 0, "none")
        record(f"{fault}: late decisions", late, late <= 3, "at most 3")
        record(
            f"{fault}: until all agents decide again",
            recovery_seconds,
            recovery_seconds <= 15.0,
            "at most 15 s",
        )
        if fault == "kill":
            cluster.restart(node)


def refusals(cluster: Nodes, seconds: float) -> None:
    """Measure how long invalid commands take to print an error and exit with code 2."""

    def time_rejection(label: str, command: str) -> None:
        started_at = time.time()
        code, output = cluster.run(1, command)
        elapsed = time.time() - started_at
        record(f"{label}: refused after", elapsed, code == 2 and elapsed <= 15.0, "exit code 2 within 15 s")
        print(f"        {output.splitlines()[-1]}", flush=True)

    time_rejection("wrong address", f"{RUN} --address 10.77.0.2:6379")
    time_rejection("no token", f"env -u RAY_AUTH_TOKEN HOME=/tmp {RUN} {ON_CLUSTER}")
    time_rejection("wrong token", f"RAY_AUTH_TOKEN={'0' * 64} {RUN} {ON_CLUSTER}")
    time_rejection("too few cores", f"{RUN} {ON_CLUSTER} --num_workers 30 --min_workers 30")
    time_rejection("no GPU", f"{RUN} {ON_CLUSTER} --num_gpus 1")
    time_rejection("storage not writable", f"{RUN} {ON_CLUSTER} --storage /proc/runs")
    with Training(cluster, f"--num_workers 1 {ON_CLUSTER}") as training:
        training.sampled_by(1)
        time_rejection("run in use", f"{RUN} resume runs/{training.name} {ON_CLUSTER}")


LEARNER_PARTS = (killed_learner, cut_off_learner)
PARTS = {
    part.__name__: part for part in (overhead, *LEARNER_PARTS, lost_node, cut_cable, deployment, refusals)
}


def main() -> None:
    """Run the selected parts and print the results."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument(
        "--only", choices=PARTS, action="append", help="Run only this part. Repeat the option to run several."
    )
    parser.add_argument("--quick", action="store_true", help="Run one short round of the first part.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    if reason := why_unavailable():
        print(f"Not run: {reason}")
        return
    for name in options.only or [*PARTS][: 1 if options.quick else None]:
        with nodes() as cluster:
            cluster.start_ray(ONE_CORE_EACH if PARTS[name] in LEARNER_PARTS else CORES)
            PARTS[name](cluster, 5.0 if options.quick else 20.0)
    if options.json is not None:
        options.json.write_text(json.dumps(RESULTS, indent=2))


if __name__ == "__main__":
    main()
