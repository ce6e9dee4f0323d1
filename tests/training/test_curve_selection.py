"""The metrics that get a curve in TensorBoard."""

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.environment import VectorEnvironment
from camac_dra.environment.scenarios.job_shop.dynamics import JobShop
from camac_dra.environment.score_metric import SHARED_METRICS
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.utils.errors import ConfigurationError

METRICS = dict.fromkeys([*SHARED_METRICS, "score", "avg_reward", "gap", "tardiness", "own"], 1.0)


def shown(config, overrides=None):
    """Return the names of a configuration's curves in the overview, and among the validations."""
    curves = task_for(build_config(config, overrides)).curves()
    groups = curves.overview(METRICS), curves.scalars("evaluation", METRICS)
    return [{tag.partition("/")[2] for tag in group} for group in groups]


def test_the_shared_metrics_are_those_of_an_episode():
    env = VectorEnvironment(build_config({}).environment)
    env.reset(0)
    assert sorted(env.measures()[0]) == sorted(SHARED_METRICS)


def test_a_scenario_that_declares_nothing_shows_everything():
    assert shown({}) == [{"0_gap", "0_tardiness", "1_score", "2_cost", "3_lost_share"}, set(METRICS)]


@pytest.mark.parametrize(("config", "objective"), [("job_shop", "0_gap"), ("order_book", "0_tardiness")])
def test_a_shop_shows_its_objective_its_declared_metrics_and_any_figure(config, objective):
    overview, validation = shown(config)
    assert overview == {objective, "5_utilisation", "6_waited"}
    assert validation == {"utilisation", "waited", "conflict_rate", "gap", "tardiness", "own"}


def test_the_score_is_shown_if_no_other_curve_stands_for_it():
    maximised = {"environment.score_metric": "utilisation", "environment.score_mode": "max"}
    overview, validation = shown("job_shop", maximised)
    assert "1_score" in overview
    assert "score" in validation


def test_a_simulators_minimised_metric_is_drawn_under_its_own_name_and_sign(root):
    curves = task_for(build_config(root / "examples" / "channel.yaml"), probe=False).curves()
    assert curves.overview({"score": -0.9, "info/delay": 0.9}) == {"0_overview/0_delay": 0.9}
    assert curves.shows("score")


def test_manufacturing_shows_no_metric_that_counts_steps():
    assert shown("manufacturing")[1] == {"score", "gap", "tardiness", "own"}


def test_progress_shows_a_scenarios_own_metric_with_its_own_sign(root):
    task = task_for(build_config(root / "examples" / "workshop.yaml"))
    assert task.describe_progress(None, {"score": -26.5}) == "validation tardiness 26.5"


@pytest.mark.parametrize("declared", [("utilization",), "waited"])
def test_an_unknown_shared_metric_is_refused(monkeypatch, declared):
    monkeypatch.setattr(JobShop, "shared_metrics", declared)
    with pytest.raises(ConfigurationError, match=r"JobShop\.shared_metrics: .* from reward, .*utilisation"):
        VectorEnvironment(build_config("job_shop").environment)
