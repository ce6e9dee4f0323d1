"""Check the guarantees of `deploy` on a real Kubernetes API server and on real control groups.

Run it with ``python experiments/benchmarks/plants.py [--quick] [--only PART] [--seeds FIRST LAST] [--json
FILE]``. It starts a private control plane (see ``tests/tools/kubernetes.sh``), and reports any part that
cannot run on this machine.

- days: simulates 20 days in 70 s each. Four namespaces share 8 cores, and `deploy` is killed three times.
- miscounts: repeats those days with quotas forced to miss a pod, which Kubernetes does on rare occasions.
- eviction: repeats the days that have miscounts, with ``--evict``.
- namespaces: measures seconds and API requests per decision for 100 namespaces with 500 pods.
- cgroups: repeats the days on four control groups. It needs root, and cgroup v2 with cpu and memory.

In a day on Kubernetes, four teams join and leave, and `deploy` decides once a second. They run Deployments,
Jobs and bare pods of 0.5 or 1 core. `deploy` is killed alone, with its clean-up process, and with that
process followed by `clean`; then it is stopped normally. The recount race is more likely when the control
plane is short of CPU, and other work shared its two cores during the manual's days and miscounts. Without
``--evict``, the audit log showed no eviction request, although the account has that permission.
"""

import argparse
import contextlib
import json
import os
import sys
import tempfile
import time
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from camac_dra.apps.plants import KubernetesPlant
from tests.apps.plants.cgroup_day import cgroup_day, cgroup_root
from tests.apps.plants.kubernetes_day import POD, kubernetes_day
from tests.apps.plants.kubernetes_teams import ACCOUNT, Team, account_token, cores_of, kubeconfig
from tests.coordination.small_plants import problem
from tests.real_kubernetes import ControlPlane, control_plane, eventually, why_unavailable

DAYS = ("days", "miscounts", "eviction")
PARTS = (*DAYS, "namespaces", "cgroups")
INTERVAL = 1.0  # seconds between the decisions of a day
MAX_STARVED_DECISIONS = 3  # one to see the demand, one to act, and one for another team's turn
Row = dict[str, Any]


def day_on_kubernetes(plane: ControlPlane, folder: Path, part: str, seed: int, decisions: int) -> Row:
    """Simulate a day on Kubernetes, and return its measurements and whether it met the targets."""
    force_miscounts = part != "days"
    evict = part == "eviction"
    day_result = kubernetes_day(
        plane, folder / f"{part}_{seed}", seed, decisions, INTERVAL, force_miscounts, evict
    )
    if evict:
        within_capacity = all(
            cores <= max(POD.values()) and seconds <= INTERVAL for cores, seconds in day_result.over
        )
    else:  # only a miscount may exceed the capacity, and nothing is evicted
        within_capacity = len(day_result.over) <= day_result.miscounts and not day_result.eviction_requests
    faults = day_result.late + day_result.unsafe + day_result.wronged
    met = (
        within_capacity
        and day_result.judged > 0
        and not faults
        and day_result.held_at_zero <= MAX_STARVED_DECISIONS
    )
    return {"seed": seed, **asdict(day_result), "met": met}


def day_in_cgroups(folder: Path, seed: int, decisions: int) -> Row:
    """Simulate a day on control groups, and return its measurements and whether it met the targets.

    The smallest limit takes the place of a pod.
    """
    day_result = cgroup_day(folder / f"cgroups_{seed}", seed, decisions, INTERVAL)
    met = (
        day_result.looks > 0
        and day_result.limits_over <= 1.0
        and day_result.held_at_zero <= MAX_STARVED_DECISIONS
    )
    return {"seed": seed, **asdict(day_result), "met": met}


def many_namespaces(plane: ControlPlane, folder: Path, count: int) -> list[Row]:
    """Time back-to-back decisions at startup, in the steady state, and while all teams change demand."""
    os.environ["KUBECONFIG"] = kubeconfig(plane, folder / "kubeconfig", {"token": account_token(plane)})
    teams = [Team(plane, "team") for _ in range(count)]
    names = [team.name for team in teams]

    def requested_cores() -> list[float]:
        pods = plane.request("GET", "/api/v1/pods")["items"]
        return [sum(cores_of(pod) for pod in pods if pod["metadata"]["namespace"] == name) for name in names]

    def phase(name: str, min_decisions: int, replicas: list[int]) -> Row:
        steps: list[tuple[float, int]] = []
        while len(steps) < min_decisions or requested_cores() != replicas:
            assert len(steps) < 200, "the pods never started"
            with plane.audit(ACCOUNT) as requests:
                begun = time.monotonic()
                plant.apply(plant.allocate(plant.observe().askable))
                elapsed = time.monotonic() - begun
            steps.append((elapsed, len(requests)))
        seconds = np.array(steps)[:, 0]
        max_requests = max(requests for _, requests in steps) / count
        row = {
            "phase": name,
            "decisions": len(steps),
            "median_s": np.median(seconds),
            "longest_s": seconds.max(),
        }
        return {
            **row,
            "requests_per_namespace": max_requests,
            "met": bool(seconds.max() < 2.0 and max_requests <= 3.0),
        }

    for team in teams:
        team.run("replicasets", "web", 1, replicas=5)
    eventually(lambda: requested_cores() == [5.0] * count, 300.0)
    with contextlib.closing(KubernetesPlant("", problem(names, cpu=5.0 * count), 0.0)) as plant:
        plant.check_writable()
        rows = [phase("first", 10, [5] * count), phase("settled", 10, [5] * count)]
        changed = [3, 7] * (count // 2)
        for team, replicas in zip(teams, changed, strict=True):
            team.patch("replicasets/web", {"spec": {"replicas": replicas}})
        return [*rows, phase("all change", 1, changed)]


def print_row(row: Row) -> Row:
    """Print a result row immediately, and return it."""
    cells = (
        f"{name} {value:.2f}" if isinstance(value, float) else f"{name} {value}"
        for name, value in row.items()
        if name != "met"
    )
    print("met   " if row["met"] else "MISSED", ", ".join(cells), flush=True)
    return row


def main() -> None:
    """Run the selected parts and print the results."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--quick", action="store_true", help="Simulate one short day, and use only 10 namespaces."
    )
    parser.add_argument("--only", choices=PARTS, help="Run only this part.")
    parser.add_argument(
        "--seeds",
        nargs=2,
        type=int,
        metavar=("FIRST", "LAST"),
        help="Simulate one day for each seed from FIRST to LAST (default: 1 to 20).",
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    first, last = options.seeds or (1, 1 if options.quick else 20)
    seeds = range(first, last + 1)
    decisions = 4 if options.quick else 12
    parts = [options.only] if options.only else list(PARTS)
    results: dict[str, list[Row]] = {part: [] for part in parts}
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch)
        if parts != ["cgroups"] and (reason := why_unavailable()):
            print(f"Kubernetes was not run: it {reason}")
        elif parts != ["cgroups"]:
            with control_plane(folder / "plane") as plane:
                for part in (part for part in DAYS if part in parts):
                    day = partial(day_on_kubernetes, plane, folder, part)
                    results[part] = [print_row(day(seed, decisions)) for seed in seeds]
                if "namespaces" in parts:
                    results["namespaces"] = [
                        *map(print_row, many_namespaces(plane, folder, 10 if options.quick else 100))
                    ]
        if "cgroups" in parts and cgroup_root() is None:
            print("Control groups were not run: they need root, and cgroup v2 with cpu and memory enabled")
        elif "cgroups" in parts:
            results["cgroups"] = [print_row(day_in_cgroups(folder, seed, decisions)) for seed in seeds]
    if options.json:
        options.json.write_text(json.dumps(results, indent=1))


if __name__ == "__main__":
    main()
