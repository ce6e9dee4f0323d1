"""The main job: an end-to-end example that runs when the program is started without arguments."""

from __future__ import annotations

from textwrap import fill
from typing import TYPE_CHECKING

from camac_dra.cli.deploy import deployment_exit_code, format_learned_line
from camac_dra.cli.output import format_command
from camac_dra.cli.session import prepare_session
from camac_dra.cli.train import format_run_summary, run_training
from camac_dra.utils.cluster.ray_settings import persistent_output_path
from camac_dra.utils.config.config_loader import build_config

if TYPE_CHECKING:
    from camac_dra.training.evaluation.result import ComparisonResult
    from camac_dra.training.experiment import Experiment

EXAMPLE = "gpu_teams"  # the main job's demand, by its example name in `plan`
MAIN_JOB = "gpu_carbon"  # the main job's configuration


def run_main_job() -> int:
    """Run the built-in example from start to finish, and return the exit code.

    The job plans the capacity, trains agents, deploys the agents on Ray, and compares them with baselines.
    """
    from camac_dra.planning.report import CapacityPlan

    plan = CapacityPlan.of_options({"file": EXAMPLE})
    print(plan.headline())
    print(f"Plan:        {plan.write(None, None, format_command('plan', EXAMPLE))}\n", flush=True)
    config = build_config(MAIN_JOB)
    config = config.with_value("training.output_dir", persistent_output_path(config.training.output_dir))
    display = prepare_session(quiet=False)
    from camac_dra.deployment.runtime.deploy import Request, deploy
    from camac_dra.deployment.runtime.deployment import Options
    from camac_dra.deployment.trial import RecordedGrants, assumptions
    from camac_dra.training.evaluation.baselines import baselines_in_background, select_heuristics
    from camac_dra.training.experiment import Experiment, SessionOptions
    from camac_dra.utils.reporting.progress import show

    print(*assumptions(config), "", sep="\n", flush=True)
    names = select_heuristics(config)
    with (
        baselines_in_background(config, names) as background,
        Experiment.start(config, SessionOptions(display)) as experiment,
    ):
        if code := run_training(experiment, display):
            return code
        options = Options(agents_per_actor=None)
        log = experiment.run.path / "deployed"
        request = Request(experiment.best_checkpoint(), options=options, log_dir=log, learn=True)
        deployed = deploy(config, request, display.say)
        display.say(deployed.text())
        if not deployed.finished:
            print(format_learned_line(deployed))
            return deployment_exit_code(deployed)
        display.say("Comparing with frozen agents, baselines and the optimum over the same twelve weeks\n")
        comparison = experiment.evaluate_against_baselines(
            names, learning=RecordedGrants(deployed.grants), background=background
        )
        show(comparison.table())
        _print_day_ahead_saving(experiment, comparison)
        print(format_run_summary(experiment), format_learned_line(deployed), sep="\n")
    return 0


def _print_day_ahead_saving(experiment: Experiment, comparison: ComparisonResult) -> None:
    """Print what the trained agents would save if they knew the next day's carbon."""
    from camac_dra.models.policy_loading import load_policy
    from camac_dra.training.evaluation.comparison import Comparison
    from camac_dra.training.evaluation.day_ahead import day_ahead_saving, describe_day_ahead
    from camac_dra.utils.reporting.progress import WIDTH

    assert isinstance(comparison, Comparison)
    if comparison.savings is None:  # the baselines ran out of time
        return
    policy = load_policy(experiment.best_checkpoint(), trust=experiment.config)
    saving = day_ahead_saving(policy, experiment.config, comparison.savings)
    print(f"\n{fill(describe_day_ahead(saving), WIDTH)}\n")
