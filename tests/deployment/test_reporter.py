"""The curves of a deployment."""

from unittest.mock import Mock

from camac_dra.deployment.runtime.reporter import Reporter, omitted_tags
from camac_dra.training.evaluation.curve_selection import CurveSelection


def test_copies_are_omitted_and_traffic_is_logged_from_its_first_occurrence():
    writer = Mock()
    report = Reporter(lambda text: None, None, None, writer, omitted_tags(CurveSelection(), shadow=False))
    always = {"granted/cpu": 0.0, "processes/deaths": 0.0, "decision/latency": 0.1}
    for step, letters in enumerate([0, 2, 0]):
        report(step, {**always, "applied/cpu": 0.0, "bus/dead_letters": letters})
    logged = [call.args[0] for call in writer.add_scalars.call_args_list]
    assert logged == [always, {**always, "bus/dead_letters": 2}, {**always, "bus/dead_letters": 0}]
    assert "applied/cpu" in report.figures[-1]


def test_shadow_mode_shows_everything_that_the_scenario_declares():
    assert omitted_tags(CurveSelection(), shadow=True) == ()
    assert omitted_tags(CurveSelection(("granted", "reward")), shadow=True) == ("allocation/jain",)
