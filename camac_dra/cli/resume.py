"""The ``resume`` command."""

import argparse
from typing import Any

from camac_dra.cli.options import CLUSTER, PROCESSES, TRUST, WAITING
from camac_dra.cli.output import print_location
from camac_dra.cli.session import cluster_address, prepare_session, resumable_path
from camac_dra.cli.train import DEPLOYMENT, deployment_request, train_and_evaluate
from camac_dra.config.command_line import SETTINGS_HELP, Command, path_option
from camac_dra.training.persistence.stores import is_url
from camac_dra.utils.errors import ConfigurationError

OPTIONS = {
    "path": path_option(
        "RUN_OR_CHECKPOINT",
        "Resume from this checkpoint. If you pass a run folder, the run's latest checkpoint is used.",
    )
}


def _resume(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    if is_url(args.path):
        raise ConfigurationError(
            "resume: takes a folder, not a URL. To resume a run that is stored at a URL, repeat the "
            "original training command, including --storage"
        )
    display = prepare_session(quiet=args.quiet)
    from camac_dra.training.evaluation.tasks.baselines import start_baselines
    from camac_dra.training.experiment import Experiment, SessionOptions

    options = SessionOptions(display, address=cluster_address(args), trust=args.trust)
    with (
        Experiment.resume(resumable_path(args.path), overrides, options) as experiment,
        start_baselines(experiment.config, options.address),
    ):
        request = deployment_request(args)
        code = train_and_evaluate(experiment, display, request)
    if options.address:
        print_location(experiment.run.path)
    return code


COMMAND = Command(
    _resume,
    "Resume training from a checkpoint.",
    {**OPTIONS, **DEPLOYMENT, **TRUST, **PROCESSES, **WAITING, **CLUSTER},
    epilog=SETTINGS_HELP,
)
