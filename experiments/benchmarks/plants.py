"""Whether `deploy` keeps its promises on a real Kubernetes API server and on real control groups.

Run it with ``python experiments/benchmarks/plants.py [--quick] [--only PART] [--seeds FIRST LAST] [--json
FILE]``. It starts its own control plane (see ``tests/tools/kubernetes.sh``), and says so where a part cannot
run on this machine.

- days: 20 days in fast motion, 70 s each. Four namespaces share 8 cores, and `deploy` is killed three times.
- miscounts: the same days, with quotas that are made to miss a pod, as Kubernetes' own recounts rarely do.
- eviction: the days with miscounts, and with ``--evict``.
- namespaces: seconds and requests per decision for 100 namespaces with 500 pods.
- cgroups: the same days with four control groups. Needs root and version 2 with cpu and memory.
"""

from __future__ import annotations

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

from camac_dra.deployment.plants import KubernetesPlant
from tests.coordination.small_plants import problem
from tests.deployment.cgroup_day import cgroup_day, cgroup_root
from tests.deployment.kubernetes_day import POD, kubernetes_day
from tests.deployment.kubernetes_teams import ACCOUNT, Team, account_token, cores_of, kubeconfig
from tests.real_kubernetes import ControlPlane, control_plane, eventually, why_unavailable

DAYS = ("days", "miscounts", "eviction")
PARTS = (*DAYS, "namespaces", "cgroups")
INTERVAL = 1.0  # seconds between the decisions of a day
SHUT_OUT = 3  # decisions: one to see the demand, one to act, and one turn of somebody else
Row = dict[str, Any]


def day_on_kubernetes(plane: ControlPlane, folder: Path, part: str, seed: int, decisions: int) -> Row:
    """Return the findings of a day, and whether it met the targets."""
    provoke = part != "days"
    evict = part == "eviction"
    found = kubernetes_day(plane, folder / f"{part}_{seed}", seed, decisions, INTERVAL, provoke, evict)
    if evict:
        kept = all(cores <= max(POD.values()) and seconds <= INTERVAL for cores, seconds in found.over)
    else:  # only a miscount may exceed the capacity, and nothing is evicted
        kept = len(found.over) <= found.miscounts and not found.eviction_requests
    faults = found.late + found.unsafe + found.wronged
    met = kept and found.judged > 0 and not faults and found.held_at_zero <= SHUT_OUT
    return {"seed": seed, **asdict(found), "met": met}


def day_in_cgroups(folder: Path, seed: int, decisions: int) -> Row:
    """Return the findings of a day, and whether it met the targets. The smallest limit stands for a pod."""
    found = cgroup_day(folder / f"cgroups_{seed}", seed, decisions, INTERVAL)
    met = found.looks > 0 and found.limits_over <= 1.0 and found.held_at_zero <= SHUT_OUT
    return {"seed": seed, **asdict(found), "met": met}


def many_namespaces(plane: ControlPlane, folder: Path, count: int) -> list[Row]:
    """Time decisions without any pause between them: the first, settled ones, and while all teams change."""
    os.environ["KUBECONFIG"] = kubeconfig(plane, folder / "kubeconfig", {"token": account_token(plane)})
    teams = [Team(plane, "team") for _ in range(count)]
    names = [team.name for team in teams]

    def held() -> list[float]:
        pods = plane.request("GET", "/api/v1/pods")["items"]
        return [sum(cores_of(pod) for pod in pods if pod["metadata"]["namespace"] == name) for name in names]

    def phase(name: str, least: int, replicas: list[int]) -> Row:
        steps: list[tuple[float, int]] = []
        while len(steps) < least or held() != replicas:
            assert len(steps) < 200, "the pods never started"
            with plane.audit(ACCOUNT) as requests:
                begun = time.monotonic()
                plant.apply(plant.allocate(plant.observe().askable))
                took = time.monotonic() - begun
            steps.append((took, len(requests)))
        seconds = np.array(steps)[:, 0]
        most = max(requests for _, requests in steps) / count
        row = {
            "phase": name,
            "decisions": len(steps),
            "median_s": np.median(seconds),
            "longest_s": seconds.max(),
        }
        return {**row, "requests_per_namespace": most, "met": bool(seconds.max() < 2.0 and most <= 3.0)}

    for team in teams:
        team.run("replicasets", "web", 1, replicas=5)
    eventually(lambda: held() == [5.0] * count, 300.0)
    with contextlib.closing(KubernetesPlant("", problem(names, cpu=5.0 * count), 0.0)) as plant:
        plant.check_writable()
        rows = [phase("first", 10, [5] * count), phase("settled", 10, [5] * count)]
        changed = [3, 7] * (count // 2)
        for team, replicas in zip(teams, changed, strict=True):
            team.patch("replicasets/web", {"spec": {"replicas": replicas}})
        return [*rows, phase("all change", 1, changed)]


def shown(row: Row) -> Row:
    """Print a row as soon as it is known, and return it."""
    cells = (
        f"{name} {value:.2f}" if isinstance(value, float) else f"{name} {value}"
        for name, value in row.items()
        if name != "met"
    )
    print("met   " if row["met"] else "MISSED", ", ".join(cells), flush=True)
    return row


def main() -> None:
    """Run the parts that were asked for."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="one short day, and 10 namespaces")
    parser.add_argument("--only", choices=PARTS)
    parser.add_argument("--seeds", nargs=2, type=int, metavar=("FIRST", "LAST"))
    parser.add_argument("--json", type=Path, metavar="FILE")
    given = parser.parse_args()
    first, last = given.seeds or (1, 1 if given.quick else 20)
    seeds = range(first, last + 1)
    decisions = 4 if given.quick else 12
    parts = [given.only] if given.only else list(PARTS)
    results: dict[str, list[Row]] = {part: [] for part in parts}
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch)
        if parts != ["cgroups"] and (reason := why_unavailable()):
            print(f"Kubernetes was not run: it {reason}")
        elif parts != ["cgroups"]:
            with control_plane(folder / "plane") as plane:
                for part in (part for part in DAYS if part in parts):
                    day = partial(day_on_kubernetes, plane, folder, part)
                    results[part] = [shown(day(seed, decisions)) for seed in seeds]
                if "namespaces" in parts:
                    results["namespaces"] = [
                        *map(shown, many_namespaces(plane, folder, 10 if given.quick else 100))
                    ]
        if "cgroups" in parts and cgroup_root() is None:
            print("Control groups were not run: they need root, and version 2 with cpu and memory")
        elif "cgroups" in parts:
            results["cgroups"] = [shown(day_in_cgroups(folder, seed, decisions)) for seed in seeds]
    if given.json:
        given.json.write_text(json.dumps(results, indent=1))


if __name__ == "__main__":
    main()
