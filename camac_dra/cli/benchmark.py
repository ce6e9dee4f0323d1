"""The ``benchmark`` command."""

from __future__ import annotations

import argparse
import os
from pathlib import Path
from textwrap import fill
from typing import Any

from camac_dra.cli.options import CLUSTER, CONFIG, PROCESSES, WAITING
from camac_dra.cli.output import current_command, print_location
from camac_dra.cli.session import cluster_address, prepare_session
from camac_dra.utils.cluster.ray_settings import lasting
from camac_dra.utils.command_line import EXIT_FAILURE, Command, option, path_option

BENCHMARK = {
    "--scenarios": option("NAMES", "separated by commas, of our problems or files of yours", required=True),
    "--algorithms": option("NAMES", "values of model.type; without it, each scenario's own", default="own"),
    "--seeds": option("N", "runs of each (3)", type=int, default=3),
    "--size": CONFIG["--size"],
    "--output": path_option("DIR", "of the benchmark (runs/benchmark)", default="runs/benchmark"),
    "--loggers": option("NAMES", "wandb, mlflow: also write curves there", default=""),
}


def _benchmark(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    display = prepare_session(quiet=args.quiet)
    from camac_dra.training.studies.benchmark import carry_out, grid, loggers_of
    from camac_dra.training.studies.benchmark_report import NOTES, Findings
    from camac_dra.utils.reporting.progress import WIDTH, show

    folder = Path(lasting(args.output))
    address = cluster_address(args)
    scenarios, algorithms, loggers = (
        list(dict.fromkeys(filter(None, text.split(","))))
        for text in (args.scenarios, args.algorithms, args.loggers)
    )
    callbacks = loggers_of(loggers)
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
    display.say(f"{len(runs)} runs in {folder}; if stopped, the same command resumes")
    failed = carry_out(runs, folder, callbacks, display.say, address)
    for name, reason in failed.items():
        print(f"Failed:      {name}: {reason}")
    found = Findings.of(runs)
    found.write(folder, current_command())
    show(found.table())
    print(*(fill(line, WIDTH) for line in f"{NOTES}\n{found.answer()}".splitlines()), sep="\n")
    print(f"Report:      {folder / 'report.html'}\nTables:      {folder}/*.csv")
    if address:
        print_location(folder)
    return EXIT_FAILURE if failed else 0


COMMAND = Command(
    _benchmark,
    "compare algorithms on several problems, over several seeds",
    {**BENCHMARK, **PROCESSES, "--wait": WAITING["--wait"], **CLUSTER},
)
