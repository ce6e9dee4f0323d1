"""The main job: an end-to-end example that runs when the program is started without arguments."""

from __future__ import annotations

import atexit
import gc
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from camac_dra.cli.deploy import deployment_exit_code, format_learned_line
from camac_dra.cli.output import curves_command, format_command
from camac_dra.cli.session import prepare_session
from camac_dra.cli.train import format_run_summary, run_training
from camac_dra.utils.cluster.ray_settings import persistent_output_path
from camac_dra.utils.config.config_loader import build_config
from camac_dra.utils.reporting.page import PageSection

if TYPE_CHECKING:
    from camac_dra.deployment.runtime.report import Deployed
    from camac_dra.training.evaluation.baseline_process import BaselineProcess
    from camac_dra.training.evaluation.priced_result import PricedComparison
    from camac_dra.training.evaluation.result import ComparisonResult
    from camac_dra.training.experiment import Experiment
    from camac_dra.utils.reporting.progress import Display

EXAMPLE = "gpu_teams"  # the main job's demand, by its example name in `plan`
MAIN_JOB = "gpu_carbon"  # the main job's configuration


def run_main_job() -> int:
    """Train agents, deploy them on Ray and compare them with baselines; return the exit code.

    The screen shows the progress, the table, the verdict and the next step. The report has the rest.
    """
    atexit.register(gc.freeze)  # saves a second; no code of the user's is left to finalise
    config = build_config(MAIN_JOB)
    config = config.with_value("training.output_dir", persistent_output_path(config.training.output_dir))
    from camac_dra.training.evaluation.baselines import baselines_in_background, select_heuristics

    names = select_heuristics(config)
    with baselines_in_background(config, names, awaits_policy=True) as background:
        display = prepare_session(quiet=False)
        display.shows_remarks = False
        from camac_dra.training.experiment import Experiment, SessionOptions

        with Experiment.start(config, SessionOptions(display)) as experiment:
            code = run_training(experiment, display)
            return code or _deploy_and_compare(experiment, names, background, display)


def _deploy_and_compare(
    experiment: Experiment, heuristics: list[str], background: BaselineProcess | None, display: Display
) -> int:
    """Deploy the trained agents while the ``background`` evaluates frozen ones; return the exit code."""
    from camac_dra.deployment.runtime.deploy import Request, deploy
    from camac_dra.deployment.runtime.deployment import Options
    from camac_dra.deployment.trial import RecordedGrants
    from camac_dra.training.evaluation.day_ahead import DAY_AHEAD_JOB
    from camac_dra.training.evaluation.policy_jobs import PolicyJob
    from camac_dra.training.evaluation.progress import comparison_progress

    checkpoint = experiment.best_checkpoint()
    if background is not None:  # this process needs them in the reverse order, so the two meet
        jobs = (DAY_AHEAD_JOB, PolicyJob(untrained=True), PolicyJob())
        background.add([replace(job, checkpoint=checkpoint) for job in jobs])
    log = experiment.run.path / "deployed"
    request = Request(checkpoint, options=Options(agents_per_actor=None), log_dir=log, learn=True)
    deployed = deploy(experiment.config, request, display.say)
    if not deployed.finished:
        display.say(deployed.text())
        print(format_learned_line(deployed))
        return deployment_exit_code(deployed)
    for problem in deployed.problem_lines():
        display.say(f"Problem: {problem}")
    title = "Comparing with frozen agents, baselines and the optimum over the same period"
    with comparison_progress(display, title):
        comparison = experiment.evaluate_against_baselines(
            heuristics, learning=RecordedGrants(deployed.grants), background=background
        )
    display.say("")
    _show_result(experiment, comparison, deployed, background, display)
    return 0


def _show_result(
    experiment: Experiment,
    comparison: ComparisonResult,
    deployed: Deployed,
    background: BaselineProcess | None,
    display: Display,
) -> None:
    from camac_dra.training.evaluation.priced_result import PricedComparison
    from camac_dra.utils.reporting.progress import show

    if not isinstance(comparison, PricedComparison):  # the baselines ran out of time
        show(comparison.table())
        print(format_run_summary(experiment))
        return
    show(comparison.table(brief=True))
    print("\nThis simulates work that can pause. The report lists the assumptions.\n", flush=True)
    display.say("Completing the report")
    report = _write_report(experiment, comparison, deployed, background)
    print(f"Report:      {report}\nCurves:      {curves_command(experiment.run.path)}\n\n{_next_step()}")


def _next_step() -> str:
    options = ("--patience", "12h", "--price", "carbon.csv", "--output", "my.yaml")
    return f"Next, try your own demand and prices:\n  {format_command('init', 'demand.csv', *options)}"


def _write_report(
    experiment: Experiment,
    comparison: PricedComparison,
    deployed: Deployed,
    background: BaselineProcess | None,
) -> Path:
    """Extend the run's report by the saving with published carbon, the deployment and the capacity plan."""
    from camac_dra.models.policy_loading import load_policy
    from camac_dra.training.evaluation.day_ahead import day_ahead_saving, describe_day_ahead

    policy = load_policy(experiment.best_checkpoint(), trust=experiment.config)
    saving = day_ahead_saving(policy, experiment.config, comparison.savings, background)
    day_ahead = PageSection("The saving with day-ahead carbon data", [describe_day_ahead(saving)])
    return experiment.write_report(policy, comparison, [day_ahead, _deployment(deployed), _capacity_plan()])


def _deployment(deployed: Deployed) -> PageSection:
    assert deployed.learned is not None
    heading = f"The agents made {deployed.summary.decisions:,} decisions as Ray actors"
    saved = f"They are saved in {deployed.learned.checkpoint}; pass it as --checkpoint to evaluate or deploy."
    return PageSection(heading, [saved, *deployed.problem_lines()], table=deployed.metrics_table())


def _capacity_plan() -> PageSection:
    """Plan the capacity for the same teams, and write the plan's own report."""
    from camac_dra.planning.report import CapacityPlan

    plan = CapacityPlan.of_options({"file": EXAMPLE})
    path = plan.write(persistent_output_path(f"runs/plan_{EXAMPLE}"), None, format_command("plan", EXAMPLE))
    return PageSection(
        "The capacity that these teams need", [plan.headline(), f"The full plan is in {path}."]
    )
