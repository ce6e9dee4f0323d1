"""The ``benchmark`` command."""

import argparse
import os
from pathlib import Path
from textwrap import fill
from typing import Any

from camac_dra.cli.options import CLUSTER, CONFIG, PROCESSES, WAITING
from camac_dra.cli.output import current_command, print_location
from camac_dra.cli.session import cluster_address, prepare_session
from camac_dra.config.command_line import EXIT_FAILURE, SETTINGS_HELP, Command, option, output_option

OPTIONS = {
    "--scenarios": option(
        "NAMES",
        "Train on these built-in scenarios or configuration files, separated by commas.",
        required=True,
    ),
    "--algorithms": option(
        "NAMES",
        "Compare these algorithms (values of model.type), separated by commas. The default value, 'own', "
        "selects the algorithm that each scenario is configured with.",
        default="own",
    ),
    "--seeds": option(
        "N",
        "Train each algorithm on each scenario with N random seeds. The default is 3.",
        type=int,
        default=3,
    ),
    "--size": CONFIG["--size"],
    "--output": output_option(
        "DIR",
        "Write the runs and the report to this folder. The default is runs/benchmark.",
        default="runs/benchmark",
    ),
    "--loggers": option(
        "NAMES",
        "Also send the training curves to these services, separated by commas. The choices are 'wandb' and "
        "'mlflow'.",
        default="",
    ),
}


def _benchmark(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    display = prepare_session(quiet=args.quiet)
    from camac_dra.reporting.progress import WIDTH, show
    from camac_dra.training.studies.benchmark import execute_runs, grid, make_loggers
    from camac_dra.training.studies.benchmark_report import NOTES, BenchmarkResults

    folder = Path(args.output)
    address = cluster_address(args)
    scenarios, algorithms, loggers = (
        list(dict.fromkeys(filter(None, text.split(","))))
        for text in (args.scenarios, args.algorithms, args.loggers)
    )
    callbacks = make_loggers(loggers)
    scenarios = list(map(os.path.expanduser, scenarios))
    runs = grid(
        scenarios,
        algorithms,
        args.seeds,
        folder,
        overrides,
        args.size,
        display.say,
        on_cluster=bool(address),
    )
    display.say(f"{len(runs)} runs in {folder}; if interrupted, repeat the command to resume")
    failed = execute_runs(runs, folder, callbacks, display.say, address)
    for name, reason in failed.items():
        print(f"Failed:      {name}: {reason}")
    findings = BenchmarkResults.of(runs)
    findings.write(folder, current_command())
    show(findings.table())
    for paragraph in filter(None, [*NOTES.splitlines(), *findings.caveats, " ".join(findings.verdict)]):
        print(fill(paragraph, WIDTH))
    print(f"Report:      {folder / 'report.html'}\nTables:      {folder}/*.csv")
    if address:
        print_location(folder)
    return EXIT_FAILURE if failed else 0


COMMAND = Command(
    _benchmark,
    "Compare algorithms across several scenarios and random seeds.",
    {**OPTIONS, **PROCESSES, "--wait": WAITING["--wait"], **CLUSTER},
    epilog=SETTINGS_HELP,
)
