"""The ``deploy`` command for a batch scheduler, where it releases held jobs."""

from __future__ import annotations

import argparse
from collections.abc import Collection

from camac_dra.cli.options import PRICES, WAIT_COST_OPTION
from camac_dra.cli.output import curves_command, print_location
from camac_dra.cli.session import cluster_address, prepare_session
from camac_dra.utils.command_line import EXIT_SIGNAL_BASE, option
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.file_handler import atomic_write_bytes, json_bytes

OPTIONS = {
    **WAIT_COST_OPTION,
    "--unit": option(
        "cpu|gpu",
        "Weigh a batch scheduler's jobs by this resource, as in the command that 'plan' prints. The default "
        "is the log folder's unit, or else gpu on a cluster that uses GPUs.",
    ),
    **{name: PRICES[name] for name in ("--price_column", "--price_time", "--price_stamps", "--price_node")},
    "--price_timezone": option(
        "ZONE",
        "Read the price table's local times in this zone, such as Europe/Berlin. The default is the zone in "
        "the time column's heading, or else UTC.",
    ),
    "--price_forecast": option("COLUMN", "Read future prices from this column of the price table."),
}
"""The options that apply only to a scheduler."""

_REQUEST = ("--plant", "--shadow", "--wait_cost", "--interval", "--steps", "--agents_per_actor", "--log")
_ACCEPTED = (*OPTIONS, *_REQUEST, "--price", "--address", "--json", "--quiet")


def deploy_jobs(args: argparse.Namespace, given: Collection[str]) -> int:
    """Run the command. ``given`` names the options and settings on the command line."""
    if refused := [name for name in given if name not in _ACCEPTED]:
        raise ConfigurationError(
            f"{refused[0]}: does not apply to a batch scheduler, which needs no training or configuration. "
            f"Its options are {', '.join(sorted(set(_ACCEPTED)))}"
        )
    if not args.price:
        raise ConfigurationError("--price: is required to hold jobs. Pass a file or URL with current prices")
    display = prepare_session(quiet=args.quiet)
    from camac_dra.cli.prices import reading_options
    from camac_dra.deployment.holding.deploy import HoldingRequest, hold_jobs
    from camac_dra.deployment.holding.journal import RELEASES, REPORT
    from camac_dra.tables.prices.options import PriceOptions

    request = HoldingRequest(
        price=PriceOptions(args.price, **reading_options(vars(args))),
        unit=args.unit,
        address=cluster_address(args),
        **{name[2:]: getattr(args, name[2:]) for name in _REQUEST if name in given},
    )
    report, signal_number = hold_jobs(request, display.say)
    log = request.folder
    print(report.text())
    print(f"Report:      {log / REPORT}\nLog:         {log / RELEASES}\nCurves:      {curves_command(log)}")
    if request.address:
        print_location(log)
    if args.json is not None:
        atomic_write_bytes(args.json, json_bytes(report.to_dict()))
    return EXIT_SIGNAL_BASE + signal_number if signal_number else 0
