"""The ``train`` command, and helper functions that the ``resume`` command and the carbon job also use."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from camac_dra.cli import deploy
from camac_dra.cli.data import DATA, print_data_notes, with_data
from camac_dra.cli.options import CLUSTER, CONFIG, PROCESSES, WAITING
from camac_dra.cli.order_flags import order_flags
from camac_dra.cli.output import curves_command, format_command, print_location
from camac_dra.cli.session import cluster_address, prepare_session
from camac_dra.config.code_settings import trust_arguments
from camac_dra.config.command_line import (
    EXIT_SIGNAL_BASE,
    SETTINGS_HELP,
    Command,
    flag,
    option,
    output_option,
)
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema.scenarios import OPTIONS as OPTIONS_PATH
from camac_dra.config.schema.scenarios import READING
from camac_dra.training.persistence.stores import is_url
from camac_dra.utils.errors import ConfigurationError, TraceError, counted

if TYPE_CHECKING:
    from camac_dra.config.schema import Config
    from camac_dra.deployment.runtime.deploy import Request
    from camac_dra.deployment.runtime.report import Deployed
    from camac_dra.reporting.progress import Display
    from camac_dra.training.evaluation.result import ComparisonResult
    from camac_dra.training.experiment import Experiment

DEPLOYED = "deployed"  # the log folder of --deploy, inside the run
DEPLOYMENT = {
    "--deploy": flag(
        "After training, run the agents as Ray actors on the message bus, for one simulated test episode."
    ),
    "--agents_per_actor": option(
        "K",
        "With --deploy, run K agents in each Ray actor. By default, there is one actor per core.",
        type=int,
    ),
}
OPTIONS = {
    "--storage": output_option(
        "DIR_OR_URL",
        "Store the run in this folder or at this URL, such as s3://bucket/runs. Repeating the same "
        "command resumes the run.",
    )
}


def _config(args: argparse.Namespace, overrides: dict[str, Any]) -> Config:
    """Return the command's configuration. A run in ``--storage`` keeps its reading of its data."""
    from camac_dra.environment.dynamics_api import dynamics_class

    config = build_config(args.config, overrides, args.size)
    has_orders = READING in dynamics_class(config.environment).Settings.model_fields
    has_sessions = args.data is not None and config.environment.dynamics.family == "sessions"
    if args.storage is not None and (has_orders or has_sessions):
        from camac_dra.training.persistence.storage import holds_same_reading

        first = {READING: 1} if has_orders else {}
        earlier = config.with_value(OPTIONS_PATH, {**first, **config.environment.dynamics.options})
        with suppress(ConfigurationError, TraceError):  # then no earlier release has stored this run
            settings = {f"{OPTIONS_PATH}.{READING}": 1, **overrides}
            earlier = with_data(earlier, args.data, settings, order_flags(args), trains=True, is_stored=True)
            if holds_same_reading(earlier, args.storage):
                return earlier
    return with_data(config, args.data, overrides, order_flags(args), trains=True)


def _train(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    config = _config(args, overrides)
    address = cluster_address(args)
    if args.storage is not None and not is_url(args.storage) and "training.output_dir" in overrides:
        raise ConfigurationError(
            "--storage: this option and --training.output_dir both set the output folder. "
            "Pass only one of them"
        )
    from camac_dra.training.evaluation.tasks.baselines import start_baselines

    with ExitStack() as stack:
        if args.storage is None:  # start the baselines before torch loads, which takes seconds
            stack.enter_context(start_baselines(config, address))
        display = prepare_session(quiet=args.quiet)
        from camac_dra.training.experiment import Experiment, SessionOptions
        from camac_dra.training.persistence.storage import stored
        from camac_dra.training.resume_command import resume_command

        request = deployment_request(args)
        options = SessionOptions(display, address=address)
        if args.storage is None:
            experiment = stack.enter_context(Experiment.start(config, options))
            code = train_and_evaluate(experiment, display, request)
            url = None
        else:
            run = stack.enter_context(stored(config, args.storage))
            experiment = stack.enter_context(Experiment.begin_or_resume(run.config, options, run.changes))
            stack.enter_context(start_baselines(experiment.config, address))
            # The resume command would not upload.
            experiment.loop.resume_command = resume_command(sys.argv[1:], address)
            code = train_and_evaluate(experiment, display, request)
            url = run.url
    if address or args.storage:
        print_location(experiment.run.path, url)
    return code


def run_training(experiment: Experiment, display: Display) -> int:
    """Train and return the exit code. If interrupted, print the command that resumes the run."""
    from camac_dra.training.training_loop import Status

    print_data_notes(experiment.config, trains=True)
    path = experiment.run.path
    display.say(f"Writing to {path}; curves: {curves_command(path)}")
    status = experiment.train()
    if status is Status.INTERRUPTED:
        latest = experiment.run.checkpoints.latest()
        print(f"Stopped with a checkpoint in {latest}\nResume:      {experiment.loop.resume_command}")
        return EXIT_SIGNAL_BASE + (experiment.loop.signal_number or 0)
    count = experiment.loop.history.iterations
    display.say(f"Training is {status.value} after {counted(count, 'iteration')}.")
    return 0


def deployment_request(args: argparse.Namespace) -> Request | None:
    """Return the deployment that ``--deploy`` asks for, checked but still without a checkpoint."""
    if not args.deploy:
        if args.agents_per_actor is not None:
            raise ConfigurationError(
                "--agents_per_actor: needs --deploy, because training starts no agent actors"
            )
        return None
    from camac_dra.deployment.runtime.deploy import Request
    from camac_dra.deployment.runtime.loop import Options

    return Request(None, options=Options(args.agents_per_actor), address=cluster_address(args))


def show_results(experiment: Experiment, comparison: ComparisonResult, deployed: Deployed | None) -> None:
    """Print the table, the verdict, the locations of the results and the next step."""
    from camac_dra.deployment.runtime.runtime_telemetry import format_traffic
    from camac_dra.environment.dynamics_api import dynamics_class
    from camac_dra.reporting.progress import show

    run = experiment.run.path
    show(comparison.table())
    print()
    if deployed is not None:
        summary = deployed.summary
        latency = f"{1e3 * summary.latency_p50:.1f} ms each"
        print(f"Deployed:    {summary.decisions:,} decisions by Ray actors, {latency}")
        if summary.learned_messages:
            print(f"Exchanged:   {format_traffic(summary)}")
        if deployed.schedule is not None:
            print(deploy.format_schedule_line(deployed.schedule, run / DEPLOYED / deploy.SCHEDULE_FILE))
        if deployed.learned is not None:
            print(deploy.format_learned_line(deployed))
    print(format_run_summary(experiment))
    if (closing_advice := dynamics_class(experiment.config.environment).closing_advice) is not None:
        advice, command = closing_advice
        checkpoint = [run, *trust_arguments(experiment.config)]
        words = [part for word in command.split() for part in (checkpoint if word == "RUN" else [word])]
        print(f"\n{advice}:\n  {format_command(*words)}")


def train_and_evaluate(
    experiment: Experiment,
    display: Display,
    request: Request | None = None,
    *,
    show: Callable[[Experiment, ComparisonResult, Deployed | None], None] = show_results,
) -> int:
    """Train, deploy if there is a ``request``, compare, ``show`` the results, and return the exit code."""
    if experiment.was_finished and experiment.is_evaluated() and request is None:
        print(format_run_summary(experiment))
        return 0
    if request is not None and "--deploy" not in experiment.loop.resume_command.split():
        per_actor = request.options.agents_per_actor
        experiment.loop.resume_command += " --deploy" + f" --agents_per_actor {per_actor}" * bool(per_actor)
    if code := run_training(experiment, display):
        return code
    deployed = None if request is None else _deploy(experiment, request, display)
    if deployed is not None and not deployed.finished:
        display.say(deployed.text())
        if deployed.learned is not None:
            print(deploy.format_learned_line(deployed))
        return deploy.deployment_exit_code(deployed)
    show(experiment, _compare(experiment, deployed, display), deployed)
    if (advice := experiment.advice_to_continue()) is not None:
        print(f"\n{advice}")
    return 0


def _deploy(experiment: Experiment, request: Request, display: Display) -> Deployed:
    """Run the best checkpoint's agents as actors for one held-out episode. They learn online if they can."""
    from camac_dra.deployment.runtime.deploy import deploy as run_deployment
    from camac_dra.models.policy_loading import load_policy
    from camac_dra.training.online_learning import learns_online

    checkpoint = experiment.best_checkpoint()
    policy = load_policy(checkpoint, trust=experiment.config)
    learn = learns_online(policy)
    request = replace(request, checkpoint=checkpoint, log_dir=experiment.run.path / DEPLOYED, learn=learn)
    deployed = run_deployment(experiment.config, request, display.say)
    if deployed.schedule is not None:  # now, since the comparison may be interrupted
        path = experiment.run.path / DEPLOYED / deploy.SCHEDULE_FILE
        deploy.save_schedule(deployed.schedule, policy.name, path)
        display.say(f"Wrote {path}")
    for problem in deployed.problem_lines() if deployed.finished else ():
        display.say(f"Problem: {problem}")
    return deployed


def _compare(experiment: Experiment, deployed: Deployed | None, display: Display) -> ComparisonResult:
    learning = None
    if deployed is not None and deployed.grants and experiment.config.training.evaluation_episodes == 1:
        from camac_dra.deployment.trial import RecordedGrants

        learning = RecordedGrants(deployed.grants)  # the deployment played the whole test
    appendix = [] if deployed is None else [deployed.section()]
    return experiment.compare(display, learning=learning, appendix=appendix)


def format_run_summary(experiment: Experiment) -> str:
    """Return the locations of a run's results, and the commands that use them."""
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
            f"Deploy:      {format_command('deploy', '--checkpoint', run, *trust)}",
        ]
    )


COMMAND = Command(
    _train,
    "Train agents, then compare them with heuristics and the optimum.",
    {**CONFIG, **DATA, **DEPLOYMENT, **PROCESSES, **WAITING, **CLUSTER, **OPTIONS},
    epilog=SETTINGS_HELP,
)
