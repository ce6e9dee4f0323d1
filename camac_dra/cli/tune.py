"""The ``tune`` command."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import TYPE_CHECKING, Any

from camac_dra.cli.options import CLUSTER, CONFIG, PROCESSES
from camac_dra.cli.output import format_command
from camac_dra.cli.session import cluster_address, prepare_session
from camac_dra.config.command_line import SETTINGS_HELP, Command, flag, option, output_option, path_option
from camac_dra.config.config_loader import build_config
from camac_dra.environment.score_metric import ScoreMetric
from camac_dra.utils.errors import ConfigurationError

if TYPE_CHECKING:
    from camac_dra.training.studies.search import Trial

MAX_ROWS = 20
OPTIONS = {
    "--space": path_option(
        "FILE",
        "Read the search space from this YAML file, with lines such as 'model.learning_rate: {loguniform: "
        "[1e-4, 1e-2]}'. The other distributions are uniform, randint, choice and grid.",
        required=True,
    ),
    "--samples": option(
        "N", "Draw N samples for each point of any grid. The default is 16.", type=int, default=16
    ),
    "--output": output_option(
        "DIR", "Store the search in this folder. The default is runs/search.", default="runs/search"
    ),
    "--resume": flag("Resume the search in the --output folder. Repeat all other options too."),
}


def _tune(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    if args.samples < 1:
        raise ConfigurationError(f"--samples: must be at least 1, got {args.samples}")
    config = build_config(args.config, overrides, args.size)
    display = prepare_session(quiet=args.quiet)
    from camac_dra.cluster.ray_session import ray_session
    from camac_dra.environment.dynamics_api import make_room_for_data
    from camac_dra.training.studies.search import BEST, RESULTS, Search, num_grid_points, read_space
    from camac_dra.training.studies.tuning import num_extra_processes, wait_for_trials

    config = make_room_for_data(config, overrides, trains=True)
    space = read_space(args.space, config)
    folder = Path(args.output)
    search = Search(config, space, folder, args.samples)
    num_trials = args.samples * num_grid_points(space)
    display.say(f"{num_trials} trials in {folder}; if interrupted, repeat the command with --resume")
    with ray_session(
        num_extra_processes([config]),
        cluster_address(args),
        check_memory=config.training.check_memory,
        configs=[config],
        say=display.say,
    ):
        wait_for_trials([config])
        trials = search.run(resume=args.resume)
    _print_trials(trials[:MAX_ROWS], list(space), ScoreMetric.of(config.environment))
    print(f"All trials:  {folder / RESULTS}\nBest config: {folder / BEST}")
    print(f"Train:       {format_command('--config', folder / BEST)}")
    return 0


def _print_trials(trials: list[Trial], settings: list[str], metric: ScoreMetric | None) -> None:
    name, factor = ("score", 1.0) if metric is None else (metric.key, metric.factor)
    print(f"Trials by their best {name} in validation:")
    headings = (f"{path.rpartition('.')[2]:>14}" for path in settings)
    print(f"{name:>10}", f"{'env steps':>10}", *headings, "status", sep="  ")
    for trial in trials:
        score = "" if trial.score is None else f"{trial.score / factor:.5g}"
        values = (trial.settings[path] for path in settings)
        cells = (f"{value:>14.4g}" if isinstance(value, float) else f"{value!s:>14}" for value in values)
        print(f"{score:>10}", f"{trial.env_steps:>10,}", *cells, trial.status, sep="  ")


COMMAND = Command(
    _tune,
    "Search for hyperparameters with Ray Tune, and stop weak trials early.",
    {**CONFIG, **OPTIONS, "--num_workers": PROCESSES["--num_workers"], **CLUSTER},
    epilog=SETTINGS_HELP,
)
