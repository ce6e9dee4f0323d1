"""Search hyperparameters with Ray Tune, using ASHA to stop trials that fall behind on held-out episodes.

::

    python experiments/tune.py --config rllib_configs/default.yaml --space experiments/spaces/default.yaml
                               [--samples N] [--output DIR] [--resume] [--address ADDRESS]

Any setting can be overridden (``--training.num_episodes 400``), and then applies to all trials. Trials run in
parallel as cores allow: each needs one core, plus one per ``training.num_workers``. Each trial is an ordinary
run in ``DIR/trials``, and has a row in ``DIR/results.csv``. ``DIR/best.yaml`` is the best trial's
configuration, for ``python -m camac_dra.run --config DIR/best.yaml``. Its score is slightly optimistic, since
it is the best of many on the same held-out episodes. To resume an interrupted search, repeat the command with
``--resume``; trials continue from their latest checkpoints.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path

os.environ.setdefault("OMP_NUM_THREADS", "1")

from camac_dra.environment.dynamics_api import make_room_for_data
from camac_dra.training.studies.search import BEST, RESULTS, Search, Trial, num_grid_points, read_space
from camac_dra.utils.cluster.ray_session import quiet_ray, ray_session
from camac_dra.utils.command_line import SIZE, output_option, parse_arguments, path_option, run_command
from camac_dra.utils.config.config_loader import build_config
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.machine import available_cores

MAX_ROWS = 20


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the search and return its exit code."""
    return run_command(partial(_run, list(sys.argv[1:] if arguments is None else arguments)))


def _run(arguments: list[str]) -> int:
    options, overrides = parse_arguments(_parser(), arguments)
    if options.samples < 1:
        raise ConfigurationError(f"--samples: must be at least 1, got {options.samples}")
    config = make_room_for_data(build_config(options.config, overrides, options.size), overrides, trains=True)
    space = read_space(options.space, config)
    folder = Path(options.output)
    search = Search(config, space, folder, options.samples)
    trials = options.samples * num_grid_points(space)
    print(f"{trials} trials of {search.processes} processes each, in {folder}", flush=True)
    quiet_ray()
    processes = max(available_cores(), search.processes) - 1
    check_memory = config.training.check_memory
    with ray_session(processes, options.address, check_memory=check_memory, configs=[config], say=print):
        ranked_trials = search.run(resume=options.resume)
    show(ranked_trials, list(space))
    print(f"All trials:  {folder / RESULTS}\nBest config: {folder / BEST}")
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0], allow_abbrev=False)
    parser.add_argument(
        "--config",
        "--scenario",
        **path_option("FILE", "Tune this configuration instead of the default problem."),
    )
    parser.add_argument("--size", **SIZE)
    parser.add_argument("--space", **path_option("FILE", "Read the search space from FILE.", required=True))
    parser.add_argument(
        "--samples",
        type=int,
        default=16,
        metavar="N",
        help="Draw N samples from the search space (default: 16).",
    )
    parser.add_argument(
        "--output",
        **output_option("DIR", "Store the search in DIR (default: runs/search).", default="runs/search"),
    )
    parser.add_argument("--resume", action="store_true", help="Resume the search in DIR.")
    parser.add_argument(
        "--address", help="Connect to the running Ray cluster at HOST:PORT, or pass auto to find it."
    )
    return parser


def show(trials: list[Trial], names: list[str]) -> None:
    """Print the best trials, best first."""
    headings = [name.rpartition(".")[2] for name in names]
    print(
        "  ".join([f"{'score':>10}", f"{'env steps':>10}", *(f"{head:>14}" for head in headings), "status"])
    )
    for trial in trials[:MAX_ROWS]:
        score = "" if trial.score is None else f"{trial.score:.5g}"
        values = [trial.settings[name] for name in names]
        cells = [f"{v:.4g}" if isinstance(v, float) else str(v) for v in values]
        print(
            "  ".join([f"{score:>10}", f"{trial.env_steps:>10,}", *(f"{c:>14}" for c in cells), trial.status])
        )


if __name__ == "__main__":
    sys.exit(main())
