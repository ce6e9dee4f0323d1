"""Cgroup limits cap the cores and memory that are reported as available."""

import os
from pathlib import Path

import pytest

from camac_dra.utils import machine

GIB = 2**30
V1 = "4:memory:/slurm/job/step\n2:cpu,cpuacct:/slurm/job/step\n1:name=systemd:/other\n0::/\n"
V2 = "0::/user.slice/job.scope\n"


def quota(folder: str, microseconds: int) -> dict[str, object]:
    return {f"{folder}/cpu.cfs_quota_us": microseconds, f"{folder}/cpu.cfs_period_us": 100_000}


CASES = {
    "no groups": (None, {}, 16, 64),
    "container": ("0::/\n", {"cpu.max": "200000 100000", "memory.max": GIB}, 2, 1),
    "no limit": (V2, {"cpu.max": "max 100000", "memory.max": "max"}, 16, 64),
    "above the machine": (V2, {"cpu.max": "9900000 100000", "memory.max": 99 * GIB}, 16, 64),
    "fraction": (None, {"cpu.max": "125000 50000"}, 2, 64),
    "below one core": (V2, {"cpu.max": "50000 100000"}, 1, 64),
    "garbage": ("?", {"cpu.max": "1 0", "memory.max": ""}, 16, 64),
    "own group": (V2, {"user.slice/job.scope/cpu.max": "300000 100000"}, 3, 64),
    "parent": (V2, {"user.slice/memory.max": 2 * GIB, "user.slice/job.scope/memory.max": 8 * GIB}, 16, 2),
    "sibling": (V2, {"user.slice/other.scope/memory.max": GIB}, 16, 64),
    "v1 container": (V1, {**quota("cpu", 400_000), "memory/memory.limit_in_bytes": GIB}, 4, 1),
    "v1 no limit": (V1, {**quota("cpu", -1), "memory/memory.limit_in_bytes": 2**63 - 4096}, 16, 64),
    "v1 parent": (
        V1,
        {**quota("cpu,cpuacct/slurm/job", 350_000), "memory/slurm/job/memory.limit_in_bytes": 3 * GIB},
        3,
        3,
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_smallest_limit_in_the_cgroup_hierarchy_applies(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, case: str
) -> None:
    membership, files, cores, gibibytes = CASES[case]
    for name, content in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{content}\n")
    if membership is not None:
        (tmp_path / "membership").write_text(membership)
    monkeypatch.setattr(machine, "CGROUPS", tmp_path)
    monkeypatch.setattr(machine, "OWN_CGROUPS", tmp_path / "membership")
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(16)), raising=False)
    monkeypatch.setattr(machine, "physical_memory_bytes", lambda: 64 * GIB)
    assert (machine.available_cores(), machine.memory_bytes()) == (cores, gibibytes * GIB)
