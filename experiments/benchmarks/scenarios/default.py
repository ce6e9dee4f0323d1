"""Compare trained agents with untrained ones, rules and planners on the default problem.

Run it with ``python experiments/benchmarks/scenarios/default.py``; ``--help`` lists the options.
"""

import os
import sys
from pathlib import Path

os.environ.setdefault("OMP_NUM_THREADS", "1")
os.environ.setdefault("RAY_ENABLE_AUTO_CONNECT", "0")
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from _fields import parse_options, run

from camac_dra.config.command_line import run_command


def main() -> int:
    """Train each seed, compare the policies with the baselines, and report the results."""
    options, settings = parse_options(__doc__, {"config": "Train this configuration, such as market."})
    run(options.config or "default", options, settings, [])
    return 0


if __name__ == "__main__":
    raise SystemExit(run_command(main))
