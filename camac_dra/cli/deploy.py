"""The ``deploy`` command."""

from __future__ import annotations

import argparse
import hashlib
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from camac_dra.cli.data import DATA, SCHEDULE, print_data_notes, with_test_files
from camac_dra.cli.options import CLUSTER, CONFIG, JSON_OUTPUT, POLICY, SCHEDULER, TRUST
from camac_dra.cli.output import current_command, curves_command, print_location, training_entry
from camac_dra.cli.session import cluster_address, prepare_session, resolve_checkpoint_and_config
from camac_dra.config.command_line import (
    EXIT_SIGNAL_BASE,
    SETTINGS_HELP,
    Command,
    flag,
    option,
    output_option,
    path_option,
)
from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.utils.entry_points import load_entry_point
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.files import StrPath, atomic_write_bytes, is_stream, json_bytes

if TYPE_CHECKING:
    from camac_dra.config.schema import Config
    from camac_dra.deployment.runtime.deploy import Request
    from camac_dra.deployment.runtime.report import Deployed
    from camac_dra.models.run_status import TrainingStatus
    from camac_dra.reporting.progress import Display
    from camac_dra.utils.shop import Schedule

SCHEDULE_FILE = "schedule.csv"  # in the log folder
OPTIONS = {
    "--agent": option(
        "CLASS",
        "Run your subclass of Agent, given by its dotted path, in the Ray actors. Its act decides, and its "
        "messages travel over the bus. Without --checkpoint, it has no trained model.",
    ),
    "--protocol": option(
        "P",
        "Choose how agents agree on their requests: 'none', 'centralized', 'distributed_consensus' or "
        "'gossip'.",
        dest="coordination.protocol",
    ),
    "--agents_per_actor": option(
        "K",
        "Run K agents in each Ray actor process. By default, the agents are spread over one process per "
        "core. For a batch scheduler, the default is 100, with at most one process per core.",
        type=int,
    ),
    "--interval": option(
        "SECONDS",
        "Start decisions at least this many seconds apart. For a real plant with agents trained with "
        "model.bidding=forecast or slack, it is the step length used in training. For a batch "
        "scheduler, the default is 60, and for a running shop 5. Otherwise, it is 0.",
        type=float,
        default=0.0,
    ),
    "--steps": option(
        "N",
        "Stop after N decisions. The default is one episode, or no limit for a batch scheduler or a "
        "running shop.",
        type=int,
    ),
    "--seed": option("S", "Use this random seed for the simulated plant and for sampled actions.", type=int),
    "--quorum": option(
        "SHARE",
        "Require this fraction of the agents to respond before each decision. If fewer respond, every "
        "agent gets its fair share of the capacity. The default is 0.5. A shop needs no quorum.",
        type=float,
        default=0.5,
    ),
    "--shadow": flag(
        "Make decisions without applying them to the plant, and compare them with what actually happened. "
        "For a running shop, they are only logged."
    ),
    "--chaos": option(
        "FAULTS",
        "Inject faults to test resilience, as in 'kill_agents=0.1,drop=0.05,seed=3'. Set 'kill_agents' to "
        "the fraction of agent processes killed per minute. Set 'kill_bus' to the number of message bus "
        "crashes per minute. Set 'partitions' to the number of network partitions per minute. Set 'drop' to "
        "the fraction of messages lost, and 'delay' to the mean message delay in seconds.",
        default="",
    ),
    "--plant": option(
        "PLANT",
        "Control this real system: http://HOST/PATH, cgroups:FOLDER, kubernetes:CONTEXT, or the dotted path "
        "of a function that returns a custom plant. With environment.factory, give a second factory, which "
        "gets the same options. By default, the plant is simulated. For a batch scheduler (slurm: or "
        "kubernetes-jobs:CONTEXT), release held jobs when --price is low; this needs no checkpoint. With "
        "the order book's agents, give a running shop: http://HOST/PATH, or the dotted path of its class.",
    ),
    "--evict": flag(
        "Evict new pods that exceed their team's quota. Kubernetes sometimes admits such pods before it "
        "has recalculated quota usage."
    ),
    "--price": path_option(
        "FILE|URL",
        "Read the plant's current price from this file or URL, which holds one number or a table of times "
        "and prices. Future rows count as published prices. The source is reread during the deployment.",
    ),
    "--learn": flag(
        "Let each agent keep learning while it is deployed. This option requires agents trained with "
        "model.bidding=forecast or slack."
    ),
    "--log": output_option(
        "DIR",
        "Write the decision log, TensorBoard events and updated agents to this folder. The default is a "
        "folder inside the checkpoint's run, or inside runs/.",
    ),
}


def _deploy(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    from camac_dra.deployment.runtime.connection import is_scheduler

    if "?" in (args.plant or ""):  # later errors would quote it
        raise ConfigurationError("--plant: must not have a query string. To authenticate, set PLANT_TOKEN")
    given = _given_options(args)
    with_settings = [*given, *(f"--{name}" for name in overrides)]
    if is_scheduler(args.plant):
        return load_entry_point("deploy_jobs")(args, with_settings)
    if refused := [name for name in given if name in SCHEDULER]:
        raise ConfigurationError(f"{refused[0]}: applies only to --plant slurm: or kubernetes-jobs:CONTEXT")
    return _deploy_agents(args, overrides, with_settings)


def _given_options(args: argparse.Namespace) -> list[str]:
    """Return the options on the command line. A parsed number may equal its default, but is a new object."""
    given = []
    for name, keywords in COMMAND.arguments.items():
        value = getattr(args, keywords.get("dest", name[2:]))
        if value is not False and value is not keywords.get("default"):
            given.append(name)
    return given


def _deploy_agents(args: argparse.Namespace, overrides: dict[str, Any], given: list[str]) -> int:
    display = prepare_session(quiet=args.quiet)
    from camac_dra.deployment.runtime.deploy import deploy
    from camac_dra.deployment.runtime.ledger import FILE

    config, request = _build_request(args, overrides)
    shop_request = load_entry_point("shop_request")
    shop = None
    if shop_request.is_running_shop(config, args.plant):
        shop = shop_request.build_request(args, given, config, request)
    else:
        config = _with_files(args, overrides, config)
        if args.plant is not None and args.policy is not None and config.environment.factory is None:
            shop_request.check_rule(config, args.policy)
    status = _policy_status(args, request)  # now, since a run that goes on may delete the checkpoint
    if shop is None:
        print_data_notes(config, trains=False)
    with _log_folder(args.log, config, request) as log:
        request = replace(request, log_dir=log)
        if shop is None:
            deployed = deploy(config, request, display.say)
        else:
            deploy_shop = load_entry_point("deploy_shop")
            deployed = deploy_shop(args.plant, replace(shop, log_dir=log), config=config, say=display.say)
        print(deployed.text())
        if deployed.schedule is not None:
            path = args.schedule or log / SCHEDULE_FILE
            save_schedule(deployed.schedule, args.agent or status.name, path)
            print(format_schedule_line(deployed.schedule, path))
        elif args.schedule is not None:
            print("Schedule:    not written, because the deployment ended before the shop was done")
        _write_results(deployed, config, request, status.caveats, args.json, display)
    if config.training.report:
        print(f"Report:      {log / 'report.html'}")
    if deployed.learned is not None:
        print(format_learned_line(deployed))
    print(f"Log:         {log / FILE}\nCurves:      {curves_command(log)}")
    if request.address:
        print_location(log)
    return deployment_exit_code(deployed)


def _policy_status(args: argparse.Namespace, request: Request) -> TrainingStatus:
    from camac_dra.models.run_status import TrainingStatus, training_status

    if args.policy or request.checkpoint is None:
        return TrainingStatus(args.policy or args.agent)
    return training_status(Path(request.checkpoint))


def _log_folder(chosen: str | None, config: Config, request: Request) -> AbstractContextManager[Path]:
    """Return a block that provides the deployment's log folder.

    Agents that learn or keep a history get the same folder whenever they are deployed on the same plant, so
    that they resume from it. Other deployments get a new one.
    """
    from camac_dra.deployment.learning.store import weights_digest
    from camac_dra.deployment.runtime.deploy import needs_history
    from camac_dra.training.persistence.output_folders import results_folder, timestamped_folder

    if chosen:
        return nullcontext(Path(chosen))
    checkpoint = None if request.checkpoint is None else Path(request.checkpoint)
    if checkpoint is None or request.plant is None or not (request.learn or needs_history(config)):
        return timestamped_folder(checkpoint, "deployed")
    identity = f"{weights_digest(checkpoint)} {request.plant} {request.options.shadow}"
    key = hashlib.sha256(identity.encode()).hexdigest()[:12]
    return nullcontext(results_folder(checkpoint) / f"deployed_{key}")


def _write_results(
    deployed: Deployed,
    config: Config,
    request: Request,
    caveats: Sequence[str],
    json: str | None,
    display: Display,
) -> None:
    """Write the JSON file and the report. A trial's comparison then replaces both, if it finishes."""
    from camac_dra.deployment.trial import compare_trial
    from camac_dra.models.checkpoints import checkpoint_name
    from camac_dra.reporting.progress import show
    from camac_dra.training.evaluation.progress import comparison_progress

    log = Path(str(request.log_dir))
    metrics = {
        "checkpoint": checkpoint_name(request.checkpoint),
        **deployed.to_dict(),
        **training_entry(caveats),
    }
    is_trial = deployed.finished and bool(deployed.grants)
    if json is not None and not (is_trial and is_stream(json)):  # a stream gets one document
        atomic_write_bytes(json, json_bytes(metrics))
    if config.training.report:
        page = deployed.page(log.name, current_command(), as_yaml(config, changed_only=True))
        findings = [replace(finding, cautions=[*caveats, *finding.cautions]) for finding in page.findings]
        replace(page, findings=findings).write(log / "report.html")
    if not is_trial:
        return
    title = "Comparing with frozen agents, baselines and the optimum over the same period"
    with comparison_progress(display, title):
        comparison = compare_trial(config, request, deployed.grants, current_command())
    display.say("")
    show(comparison.table())
    if json is not None:
        atomic_write_bytes(json, json_bytes({**metrics, "comparison": comparison.to_dict()}))


def _build_request(args: argparse.Namespace, overrides: dict[str, Any]) -> tuple[Config, Request]:
    """Build the configuration and the deployment request from the options of the ``deploy`` command."""
    from camac_dra.config.schema import HAS_AGENTS
    from camac_dra.deployment.runtime.chaos import ChaosSpec
    from camac_dra.deployment.runtime.deploy import Request, refuse_allocation_options
    from camac_dra.deployment.runtime.loop import Options

    chaos = ChaosSpec.parse(args.chaos)
    options = Options(
        args.agents_per_actor, args.quorum, interval=args.interval, shadow=args.shadow, chaos=chaos
    )
    settings = dict(overrides)
    learning_rate = None
    if args.learn and "model.learning_rate" in settings:
        rate = {"model.learning_rate": settings.pop("model.learning_rate")}
        learning_rate = build_config(None, rate).model.learning_rate
    with HAS_AGENTS.set(args.agent is not None):
        folder, config = resolve_checkpoint_and_config(args, settings)
    if config.environment.factory is not None:
        refuse_allocation_options(_given_options(args))
    request = Request(
        checkpoint=folder,
        rule=args.policy,
        seed=args.seed,
        steps=args.steps,
        plant=args.plant,
        options=options,
        address=cluster_address(args),
        trust=args.trust,
        learn=args.learn,
        learning_rate=learning_rate,
        price_file=args.price,
        action_mode=args.action_mode,
        evict=args.evict,
        agent=args.agent,
    )
    return config, request


def _with_files(args: argparse.Namespace, overrides: dict[str, Any], config: Config) -> Config:
    """Return ``config`` with ``--data``, and check the output files."""
    config = with_test_files(config, args, overrides)
    if args.schedule is not None and args.steps is not None:
        raise ConfigurationError("--schedule: needs the whole episode, so it cannot be used with --steps")
    return config


def save_schedule(schedule: Schedule, policy: str, path: StrPath) -> None:
    """Write a deployment's schedule and its Gantt chart, under the name of its ``policy``."""
    from camac_dra.training.evaluation.allocation.schedules import gantt_chart, write_schedules

    write_schedules(path, {policy: [schedule]}, gantt_chart({policy: schedule}))


def format_schedule_line(schedule: Schedule, path: StrPath) -> str:
    """Return a line of output about a deployment's schedule, which is saved at ``path``."""
    outcome = ", ".join(f"{label} {text}" for label, text in schedule.outcome().items())
    return f"Schedule:    {path} ({schedule.shop.name}, {outcome})"


def format_learned_line(deployed: Deployed) -> str:
    """Return a line of output that tells the user where online learning saved its checkpoint."""
    assert deployed.learned is not None
    return f"Learned:     {deployed.learned.checkpoint} (pass it as --checkpoint to evaluate or deploy)"


def deployment_exit_code(deployed: Deployed) -> int:
    """Return the exit code of a finished deployment, or raise the error that ended it."""
    if deployed.failure is not None:
        raise deployed.failure
    return EXIT_SIGNAL_BASE + deployed.signal_number if deployed.signal_number else 0


COMMAND = Command(
    _deploy,
    "Run agents as Ray actors that control a real or simulated system (the plant), or release a batch "
    "scheduler's held jobs.",
    {
        **POLICY,
        **CONFIG,
        **DATA,
        **SCHEDULE,
        **OPTIONS,
        **SCHEDULER,
        **JSON_OUTPUT,
        **CLUSTER,
        **TRUST,
    },
    epilog=SETTINGS_HELP,
)
