"""The ``train`` command, and helper functions that the ``resume`` command and the main job also use."""

from __future__ import annotations

import argparse
from contextlib import AbstractContextManager, ExitStack
from typing import TYPE_CHECKING, Any

from camac_dra.cli.options import CLUSTER, CONFIG, PROCESSES, WAITING
from camac_dra.cli.output import current_command, curves_command, format_command, print_location
from camac_dra.cli.session import cluster_address, prepare_session
from camac_dra.training.persistence.stores import is_url
from camac_dra.utils.cluster.ray_settings import persistent_output_path
from camac_dra.utils.command_line import EXIT_SIGNAL_BASE, SETTINGS_HELP, Command, path_option
from camac_dra.utils.config.code_settings import trust_arguments
from camac_dra.utils.config.config_loader import build_config
from camac_dra.utils.errors import ConfigurationError

if TYPE_CHECKING:
    from camac_dra.training.evaluation.baseline_process import BaselineProcess
    from camac_dra.training.experiment import Experiment
    from camac_dra.utils.reporting.progress import Display
    from camac_dra.utils.schema import Config


OPTIONS = {
    "--storage": path_option(
        "DIR_OR_URL",
        "Store the run in this folder or at this URL, such as s3://bucket/runs. Repeating the same "
        "command resumes the run.",
    )
}


def _train(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    config = build_config(args.config, overrides, args.size)
    address = cluster_address(args)
    if args.storage is not None and not is_url(args.storage) and "training.output_dir" in overrides:
        raise ConfigurationError(
            "--storage: this option and --training.output_dir both set the output folder. "
            "Pass only one of them"
        )
    config = config.with_value("training.output_dir", persistent_output_path(config.training.output_dir))
    with ExitStack() as stack:
        if args.storage is None:  # start the baselines before torch loads, which takes seconds
            background = stack.enter_context(start_baselines(config, address))
        display = prepare_session(quiet=args.quiet)
        from camac_dra.training.experiment import Experiment, SessionOptions
        from camac_dra.training.persistence.storage import stored

        options = SessionOptions(display, address=address)
        if args.storage is None:
            experiment = stack.enter_context(Experiment.start(config, options))
            code = train_and_evaluate(experiment, display, background)
            url = None
        else:
            run = stack.enter_context(stored(config, args.storage))
            experiment = stack.enter_context(Experiment.begin_or_resume(run.config, options, run.changes))
            background = stack.enter_context(start_baselines(experiment.config, address))
            experiment.loop.resume_command = current_command()  # the resume command would not upload
            code = train_and_evaluate(experiment, display, background)
            url = run.url
    if address or args.storage:
        print_location(experiment.run.path, url)
    return code


def start_baselines(config: Config, address: str | None) -> AbstractContextManager[BaselineProcess | None]:
    """Start computing a run's baselines on a spare core. ``address`` is that of the run's cluster, if any."""
    from camac_dra.training.evaluation.baselines import baselines_in_background, select_heuristics

    local_workers = 0 if address else config.training.num_workers + config.training.num_learners
    return baselines_in_background(config, select_heuristics(config), local_workers)


def run_training(experiment: Experiment, display: Display) -> int:
    """Run the training, and return the exit code.

    If training is interrupted, this function prints a shell command with which the user can continue the run.
    """
    from camac_dra.training.training_loop import Status

    path = experiment.run.path
    display.say(f"Writing to {path}; curves: {curves_command(path)}")
    status = experiment.train()
    if status is Status.INTERRUPTED:
        latest = experiment.run.checkpoints.latest()
        print(f"Stopped with a checkpoint in {latest}\nResume:      {experiment.loop.resume_command}")
        return EXIT_SIGNAL_BASE + (experiment.loop.signal_number or 0)
    display.say(f"Training is {status.value} after {experiment.loop.history.iterations} iterations.")
    return 0


def train_and_evaluate(experiment: Experiment, display: Display, background: BaselineProcess | None) -> int:
    """Train, compare the policy with the baselines, print the result locations, and return the exit code."""
    if experiment.was_finished and experiment.is_evaluated():
        print(format_run_summary(experiment))
        return 0
    if code := run_training(experiment, display):
        return code
    from camac_dra.training.evaluation.baselines import select_heuristics
    from camac_dra.training.evaluation.progress import comparison_progress
    from camac_dra.training.evaluation.tasks import task_for
    from camac_dra.utils.reporting.progress import show

    config = experiment.config
    names = select_heuristics(config)
    episodes = config.training.evaluation_episodes
    title = (
        f"Comparing with {task_for(config).describe_baselines(names)} "
        f"on {episodes} held-out episode{'s' * (episodes > 1)}"
    )
    with comparison_progress(display, title):
        comparison = experiment.evaluate_against_baselines(names, background=background)
    show(comparison.table())
    print(format_run_summary(experiment))
    return 0


def format_run_summary(experiment: Experiment) -> str:
    """Return the locations of a run's results, and the commands that inspect them."""
    from camac_dra.training.persistence.run_directory import COMPARISON, REPORT

    run = experiment.run.path
    trust = trust_arguments(experiment.config)
    return "\n".join(
        [
            *([f"Report:      {run / REPORT}"] if (run / REPORT).exists() else []),
            f"Run:         {run} (all metrics: {COMPARISON})",
            f"Best policy: {experiment.best_checkpoint()}",
            f"Curves:      {curves_command(run)}",
            f"Evaluate:    {format_command('evaluate', '--checkpoint', run, *trust)}",
        ]
    )


COMMAND = Command(
    _train,
    "Train agents, then compare them with heuristics and the optimum.",
    {**CONFIG, **PROCESSES, **WAITING, **CLUSTER, **OPTIONS},
    epilog=SETTINGS_HELP,
)
