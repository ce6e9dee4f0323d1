"""Build the packaged demand table of GPU teams.

Run ``python experiments/data/make_gpu_teams_extract.py FOLDER``, where FOLDER holds ``gpus_wanted.csv``
(time, team, jobs, running, pending: hourly means of GPUs in use and of GPUs that jobs waited for) and
``quotas.csv`` (team, gpus), taken from the data of Hu et al. (SC '21).

It writes ``demand.csv``, with the GPU-hours of work that arrived in each hour, and ``quotas.csv``.
``ATTRIBUTION.md`` in the same folder explains how the demand is derived from the source.
"""

import argparse
import shutil
from pathlib import Path

import pandas as pd

MEAN_QUEUED_JOB_HOURS = 2.5  # mean runtime per GPU of a job that had to wait
TARGET = Path(__file__).resolve().parents[2] / "camac_dra" / "environment" / "data" / "gpu_teams"


def main() -> None:
    """Write the demand and quota tables."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument(
        "source", type=Path, metavar="FOLDER", help="Read the original files from this folder."
    )
    parser.add_argument(
        "--target",
        type=Path,
        default=TARGET,
        metavar="FOLDER",
        help="Write to this folder instead of the package's data folder.",
    )
    arguments = parser.parse_args()
    arguments.target.mkdir(parents=True, exist_ok=True)
    demand = estimate_arrivals(pd.read_csv(arguments.source / "gpus_wanted.csv"))
    demand.to_csv(arguments.target / "demand.csv", index=False, lineterminator="\n")
    shutil.copy(arguments.source / "quotas.csv", arguments.target)
    print(f"{arguments.target}: {len(demand)} rows")


def estimate_arrivals(levels: pd.DataFrame) -> pd.DataFrame:
    """Estimate the GPU-hours of work that arrived each hour, from the running work and the queue's growth."""
    running, pending = (
        levels.pivot(index="time", columns=["team", "jobs"], values=name).fillna(0.0)
        for name in ("running", "pending")
    )
    queue_growth = pending.shift(-1).fillna(pending.iloc[-1]) - pending
    arrivals = (running + MEAN_QUEUED_JOB_HOURS * queue_growth).clip(lower=0.0).round(2)
    rows = pd.DataFrame({"gpus": arrivals.stack(["team", "jobs"])}).reset_index()
    return rows[rows.gpus > 0.0]


if __name__ == "__main__":
    main()
