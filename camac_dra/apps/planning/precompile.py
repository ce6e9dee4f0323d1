"""Compilation of the simulators ahead of the first plan."""

import tempfile
from pathlib import Path

from camac_dra.apps.planning.report import make_plan


def precompile() -> None:
    """Fill Numba's cache by computing a plan for a small job log that exercises every compiled loop."""
    jobs = [f"2025-01-{1 + n // 2:02d} 08:{n:02d},team{n % 2},{1 + n % 3},{5_000 + n % 7}" for n in range(60)]
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "jobs.csv"
        path.write_text("\n".join(["submit,team,gpus,run_seconds", *jobs]))
        make_plan(str(path), patience="4h", worth="team0=2,1")
