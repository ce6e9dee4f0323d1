"""The commands ``deploy`` and ``clean`` for a batch scheduler, where they release held jobs."""

import argparse
import time
from collections.abc import Collection
from contextlib import closing

from camac_dra.cli.options import SCHEDULER
from camac_dra.cli.output import curves_command, print_location
from camac_dra.cli.session import cluster_address, prepare_session
from camac_dra.config.command_line import EXIT_SIGNAL_BASE
from camac_dra.utils.errors import ConfigurationError, PlantError
from camac_dra.utils.files import atomic_write_bytes, json_bytes

_REQUEST = ("--plant", "--shadow", "--wait_cost", "--interval", "--steps", "--agents_per_actor", "--log")
_ACCEPTED = (*SCHEDULER, *_REQUEST, "--price", "--address", "--json", "--quiet")


def deploy_jobs(args: argparse.Namespace, given: Collection[str]) -> int:
    """Run ``deploy``. ``given`` names the options and settings on the command line."""
    if refused := [name for name in given if name not in _ACCEPTED]:
        raise ConfigurationError(
            f"{refused[0]}: does not apply to a batch scheduler, which needs no training or configuration. "
            f"Its options are {', '.join(sorted(set(_ACCEPTED)))}"
        )
    if not args.price:
        raise ConfigurationError("--price: is required to hold jobs. Pass a file or URL with current prices")
    display = prepare_session(quiet=args.quiet)
    from camac_dra.apps.holding.deployment.deploy import HoldingRequest, hold_jobs
    from camac_dra.apps.holding.deployment.journal import RELEASES, REPORT
    from camac_dra.apps.planning.cli.prices import reading_options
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


def release_jobs(plant: str) -> int:
    """Run ``clean``, which releases all held jobs of the scheduler ``plant``."""
    from camac_dra.apps.holding.deployment.controller import Controller
    from camac_dra.apps.holding.deployment.history import History
    from camac_dra.apps.holding.schedulers import open_scheduler

    with closing(open_scheduler(plant)) as scheduler:
        poll = Controller(scheduler, History()).release_all(time.time(), "`clean` was run")
    for release in poll.releases:
        print(
            f"Released job {release.job.id}, {release.job.name!r} of {release.job.team!r}: {release.reason}"
        )
    if poll.problems:
        raise PlantError("\n".join(poll.problems))
    print("No job that you may release is still held")
    return 0
