"""Time the polls of a deployment that holds 5,000 jobs of 200 teams.

Run it with ``python experiments/benchmarks/holding_live.py [--quick] [--json FILE]``. The agents run in Ray
actors. The scheduler is a list in memory, so the time that a real one takes to answer is not included.
"""

import argparse
import json
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import numpy as np

from camac_dra.apps.holding.deployment.agents import Agents
from camac_dra.apps.holding.deployment.controller import Controller
from camac_dra.apps.holding.deployment.history import History
from camac_dra.apps.holding.policy import WAIT_COST
from camac_dra.apps.holding.prices import HISTORY, HourlyPrices
from camac_dra.apps.holding.schedulers.scheduler import Job, JobState, Listing
from camac_dra.cluster.ray_session import ray_session
from camac_dra.config.command_line import run_command
from camac_dra.tables.cells.timestamps import HOUR

TEAMS = 200
TARGET_SECONDS = 5.0
START = HISTORY * HOUR
POLLS = {"first, which starts the actors": 0.0, "within the hour": 60.0, "with a new forecast": HOUR}


class HeldJobs:
    """A scheduler whose jobs stay held, so that every poll decides on all of them."""

    unit = "CPUs"

    def __init__(self, count: int) -> None:
        self.reads = 0
        self._jobs = [
            Job(
                str(n),
                "job",
                str(n % TEAMS),
                JobState.HELD,
                1 + n % 64,
                HOUR * (1 + n % 23),
                START,
                START + 12 * HOUR,
            )
            for n in range(count)
        ]

    def read(self) -> Listing:
        """List the jobs."""
        self.reads += 1
        return Listing(self._jobs, np.inf)

    def release(self, jobs: Sequence[Job]) -> dict[str, str]:
        """Report success."""
        return {}

    def close(self) -> None:
        """Do nothing."""


def main() -> int:
    """Print the wall-clock time of each kind of poll."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="hold 500 jobs")
    parser.add_argument("--json", type=Path, help="also write the results to this file")
    args = parser.parse_args()
    count = 500 if args.quick else 5_000
    scheduler = HeldJobs(count)
    controller = Controller(scheduler, History())
    prices = HourlyPrices(0.0, 300.0 + 150.0 * np.cos(np.arange(HISTORY + 2) * np.pi / 12))
    prices.forecasts(0, 1)  # loads torch, which the command does before its first poll
    seconds = {}
    print(f"Polls of {count:,} held jobs of {TEAMS} teams (target: {TARGET_SECONDS:g} s)")
    with ray_session(1), closing(Agents(WAIT_COST)) as agents:
        for name, offset in POLLS.items():
            began = time.perf_counter()
            poll = controller.step(START + offset, prices, agents.decide)
            seconds[name] = time.perf_counter() - began
            print(f"{name:32}{seconds[name]:6.2f} s{poll.held:8,} stay held")
    if args.json:
        args.json.write_text(
            json.dumps({"jobs": count, "seconds": seconds, "reads_per_poll": scheduler.reads / len(POLLS)})
        )
    return 0


if __name__ == "__main__":
    raise SystemExit(run_command(main))
