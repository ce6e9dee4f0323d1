"""The ``deploy`` command."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import TYPE_CHECKING, Any

from camac_dra.cli.options import CLUSTER, CONFIG, JSON_OUTPUT, POLICY, TRUST
from camac_dra.cli.output import current_command, curves_command, print_location
from camac_dra.cli.session import cluster_address, prepare_session, resolve_checkpoint_and_config
from camac_dra.utils.cluster.ray_settings import lasting
from camac_dra.utils.command_line import EXIT_SIGNAL_BASE, Command, flag, option, path_option
from camac_dra.utils.config.config_loader import as_yaml, build_config
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.file_handler import atomic_write_bytes, json_bytes

if TYPE_CHECKING:
    from camac_dra.deployment.runtime.deploy import Request
    from camac_dra.deployment.runtime.report import Deployed
    from camac_dra.utils.schema import Config


_CHAOS = "faults on purpose: kill_agents=0.1,kill_bus=1,drop=0.05,delay=0.01,partitions=1,seed=3"


_PLANT = "http://HOST/PATH, cgroups:FOLDER, kubernetes:CONTEXT, or the dotted path of what makes your own"


DEPLOY = {
    "--protocol": option("P", "how agents agree", dest="coordination.protocol"),
    "--agents_per_actor": option(
        "K", "agents in one process; without it, one process for each core", type=int
    ),
    "--interval": option("SECONDS", "between decisions", type=float, default=0.0),
    "--steps": option("N", "decisions; without it, one episode", type=int),
    "--seed": option("S", "of the simulated plant", type=int),
    "--quorum": option("SHARE", "of answers, or fair share", type=float, default=0.5),
    "--shadow": flag("decide, write nothing to the plant, compare"),
    "--chaos": option("FAULTS", _CHAOS, default=""),
    "--plant": option("PLANT", _PLANT),
    "--evict": flag("on Kubernetes, evict a new pod that was admitted above its quota by mistake"),
    "--price": path_option(
        "FILE", "the plant's current price: one number, or a table of time and price; it is reread"
    ),
    "--learn": flag("let each agent keep learning in its actor; needs agents that bid by slack"),
    "--log": path_option(
        "DIR", "for the log, TensorBoard events and learned agents; without it, one in the run"
    ),
}


def _deploy(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    display = prepare_session(quiet=args.quiet)
    from camac_dra.deployment.runtime.deploy import deploy
    from camac_dra.deployment.runtime.ledger import FILE
    from camac_dra.deployment.trial import compare_trial
    from camac_dra.utils.reporting.progress import show

    config, request = _build_request(args, overrides)
    log = Path(str(request.log_dir))
    deployed = deploy(config, request, display.say)
    print(deployed.text())
    figures = {"checkpoint": str(request.checkpoint), **deployed.to_dict()}
    if deployed.finished and deployed.grants:
        display.say("Comparing with frozen agents, rules and the optimum on the same time\n")
        comparison = compare_trial(config, request, deployed.grants, current_command())
        show(comparison.table())
        figures["comparison"] = comparison.to_dict()
    elif config.training.report:
        deployed.page(log.name, current_command(), as_yaml(config, changed_only=True)).write(
            log / "report.html"
        )
    if args.json is not None:
        atomic_write_bytes(args.json, json_bytes(figures))
    if config.training.report:
        print(f"Report:      {log / 'report.html'}")
    if deployed.learned is not None:
        print(format_learned_line(deployed))
    print(f"Log:         {log / FILE}\nCurves:      {curves_command(log)}")
    if request.address:
        print_location(log)
    return deployment_exit_code(deployed)


def _build_request(args: argparse.Namespace, overrides: dict[str, Any]) -> tuple[Config, Request]:
    """Return the problem and the request that the options of ``deploy`` describe."""
    from camac_dra.deployment.runtime.chaos import ChaosSpec
    from camac_dra.deployment.runtime.deploy import Request, lasting_log_folder, log_folder
    from camac_dra.deployment.runtime.deployment import Options

    chaos = ChaosSpec.parse(args.chaos)
    names = ("agents_per_actor", "quorum", "interval", "shadow")
    try:
        options = Options(**{name: getattr(args, name) for name in names}, chaos=chaos)
    except ConfigurationError as error:  # begins with the option's name
        raise ConfigurationError(f"--{error}") from None
    settings = dict(overrides)
    learning_rate = None
    if args.learn and "model.learning_rate" in settings:
        rate = {"model.learning_rate": settings.pop("model.learning_rate")}
        learning_rate = build_config(None, rate).model.learning_rate
    folder, config = resolve_checkpoint_and_config(args, settings)
    log = args.log or log_folder(folder)
    if args.learn and args.log is None and args.plant is not None and folder is not None:
        log = lasting_log_folder(folder, args.plant, shadow=args.shadow)
    request = Request(
        checkpoint=folder,
        rule=args.policy,
        seed=args.seed,
        steps=args.steps,
        plant=args.plant,
        options=options,
        address=cluster_address(args),
        log_dir=Path(lasting(str(log))),
        trust=args.trust,
        learn=args.learn,
        learning_rate=learning_rate,
        price_file=args.price,
        action_mode=args.action_mode,
        evict=args.evict,
    )
    return config, request


def format_learned_line(deployed: Deployed) -> str:
    """Return the output line that names the checkpoint of the agents that learned while deployed."""
    assert deployed.learned is not None
    return f"Learned:     {deployed.learned.checkpoint} (a --checkpoint for evaluate and deploy)"


def deployment_exit_code(deployed: Deployed) -> int:
    """Return the exit code of a deployment, or raise its failure."""
    if deployed.failure is not None:
        raise deployed.failure
    return EXIT_SIGNAL_BASE + deployed.signal_number if deployed.signal_number else 0


COMMAND = Command(
    _deploy,
    "run trained agents as Ray actors around a plant",
    {**POLICY, **CONFIG, **DEPLOY, **JSON_OUTPUT, **CLUSTER, **TRUST},
)
