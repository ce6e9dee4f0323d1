"""The ``carbon`` command: ``--config gpu_carbon --deploy``, with a short screen and a long report."""

from __future__ import annotations

import argparse
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from camac_dra.cli.output import curves_command, format_command
from camac_dra.cli.session import prepare_session
from camac_dra.cli.train import show_results, train_and_evaluate
from camac_dra.config.command_line import Command, check_no_settings
from camac_dra.config.config_loader import build_config
from camac_dra.reporting.page import PageSection

if TYPE_CHECKING:
    from camac_dra.deployment.runtime.report import Deployed
    from camac_dra.reporting.progress import Display
    from camac_dra.training.evaluation.allocation.priced_result import PricedComparison
    from camac_dra.training.evaluation.result import ComparisonResult
    from camac_dra.training.experiment import Experiment

EXAMPLE = "gpu_teams"  # the job's demand, by its example name in `plan`


def _carbon(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    """Train agents, deploy them on Ray and compare them with baselines; return the exit code.

    The screen shows the progress, the table, the verdict and the next step. The report has the rest.
    """
    check_no_settings(args, overrides)
    config = build_config("gpu_carbon")
    from camac_dra.training.evaluation.tasks.baselines import baselines_in_background, select_heuristics

    with baselines_in_background(config, select_heuristics(config)):
        display = prepare_session(quiet=False)
        display.shows_remarks = False
        from camac_dra.deployment.runtime.deploy import Request
        from camac_dra.deployment.runtime.loop import Options
        from camac_dra.training.experiment import Experiment, SessionOptions

        with Experiment.start(config, SessionOptions(display)) as experiment:
            request = Request(None, options=Options(agents_per_actor=None))
            show = partial(_show_result, display=display)
            return train_and_evaluate(experiment, display, request, show=show)


def _show_result(
    experiment: Experiment, comparison: ComparisonResult, deployed: Deployed | None, display: Display
) -> None:
    from camac_dra.reporting.progress import show
    from camac_dra.training.evaluation.allocation.priced_result import PricedComparison

    assert deployed is not None
    display.say("")
    if not isinstance(comparison, PricedComparison):  # the baselines ran out of time
        show_results(experiment, comparison, deployed)
        return
    show(comparison.table(brief=True))
    print("\nThis simulates work that can pause. The report lists the assumptions.\n", flush=True)
    display.say("Completing the report")
    report = _write_report(experiment, comparison, deployed)
    print(f"Report:      {report}\nCurves:      {curves_command(experiment.run.path)}\n")
    options = ("--patience", "12h", "--price", "carbon.csv", "--output", "my.yaml")
    print(f"Next, try your own demand and prices:\n  {format_command('init', 'demand.csv', *options)}")


def _write_report(experiment: Experiment, comparison: PricedComparison, deployed: Deployed) -> Path:
    """Extend the run's report by the saving with published carbon, the deployment and the capacity plan."""
    from camac_dra.apps.carbon.day_ahead import day_ahead_section
    from camac_dra.models.policy_loading import load_policy

    policy = load_policy(experiment.best_checkpoint(), trust=experiment.config)
    day_ahead = day_ahead_section(policy, experiment.config, comparison.savings)
    return experiment.write_report(policy, comparison, [day_ahead, deployed.section(), _capacity_plan()])


def _capacity_plan() -> PageSection:
    """Plan the capacity for the same teams, and write the plan's own report."""
    from camac_dra.apps.planning.report import make_plan

    plan = make_plan(EXAMPLE)
    path = plan.write(None, None, format_command("plan", EXAMPLE))
    return PageSection(
        "The capacity that these teams need", [plan.headline(), f"The full plan is in {path}."]
    )


COMMAND = Command(
    _carbon,
    "Train and deploy GPU teams that move work to cleaner hours (make run).",
    epilog="To change a setting, use: python -m camac_dra.run --config gpu_carbon --deploy",
)
