"""The overview curves that TensorBoard shows first."""

import io
import re
from pathlib import Path
from typing import Any

import pytest
import yaml
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from camac_dra.config.config_loader import build_config
from camac_dra.models.heuristics import make_heuristic
from camac_dra.reporting.progress import Display
from camac_dra.training.algorithms.learner import learner_class_for, total_env_steps
from camac_dra.training.evaluation.episodes import evaluate, selection_seed
from camac_dra.training.evaluation.overview import preview_due
from camac_dra.training.experiment import Experiment, SessionOptions
from tests.training.small_runs import assert_same_training, event_steps, train

SCORE = "0_overview/1_score"


@pytest.mark.parametrize(
    ("settings", "previews"),
    [
        ({}, 11),
        ({"training.evaluation_interval": 2}, 0),
        ({"training.num_episodes": 100}, 12),
        ({"training.num_episodes": 9}, 0),
    ],
)
def test_number_of_extra_evaluations_for_the_score_curve_depends_on_the_settings(
    settings: dict[str, Any], previews: int
) -> None:
    config = build_config({}, {"training.evaluation_interval": None, **settings})
    assert sum(preview_due(config, i, i - 1, i, 24) for i in range(1, 25)) == previews


@pytest.mark.slow
def test_logging_overview_curves_does_not_change_training(tiny: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    config = tiny(training__num_episodes=40, training__evaluation_episodes=1, training__evaluation_interval=5)
    with Experiment.start(config) as experiment:
        experiment.train()
        run = experiment.run.path
        monkeypatch.setattr("camac_dra.training.training_loop.preview_due", lambda *_: False)
        assert_same_training(run, train(config)[1])
        experiment.evaluate_against_baselines(["fair_share"])
    steps = event_steps(run)
    assert min(steps) == SCORE
    assert len(set(steps[SCORE])) == len(steps[SCORE]) == 11
    assert steps[SCORE][0] == 0
    assert len(steps["evaluation/score"]) == 2
    reference = EventAccumulator(str(run / "best_rule_fair_share")).Reload().Scalars(SCORE)
    rule = evaluate(make_heuristic("fair_share", config), config, 1, selection_seed(config))
    assert [point.step for point in reference] == [0, steps[SCORE][-1]]
    assert [point.value for point in reference] == pytest.approx([rule.efficiency[0]] * 2)


@pytest.mark.slow
def test_every_shipped_run_has_previews_and_enough_iterations_for_ten_points(root: Path) -> None:
    too_short = []
    for file in (root / "rllib_configs").glob("*.yaml"):
        for size in (None, *yaml.safe_load(file.read_text()).get("sizes", ())):
            config = build_config(file, {}, size)
            assert preview_due(config, 0, 0, 0, 1), (file, size)
            num_envs, fragment_length = learner_class_for(config).sampled(config)
            if total_env_steps(config) < 10 * num_envs * fragment_length:
                too_short.append(file.stem)
    assert too_short == ["test"]  # the suite's own problem, with four iterations


@pytest.mark.slow
def test_short_run_draws_its_curve_and_its_rival_from_the_same_few_episodes(tiny: Any) -> None:
    for num_episodes, per_point in ((48, 4), (200, 5)):  # the second run must not reuse the cached line
        config = tiny(
            training__num_episodes=num_episodes, training__evaluation_episodes=8, training__report=False
        )
        with Experiment.start(config) as experiment:
            experiment.train()
            experiment.evaluate_against_baselines(["fair_share"])
            run = experiment.run.path
        steps = event_steps(run)[SCORE]
        assert len(set(steps)) == len(steps) == 13
        line = EventAccumulator(str(run / "best_rule_fair_share")).Reload().Scalars(SCORE)
        rule = evaluate(make_heuristic("fair_share", config), config, per_point, selection_seed(config))
        assert line[0].value == pytest.approx(rule.efficiency.mean())


def test_progress_shows_a_score_from_the_start_and_ends_once_with_the_validation(tiny: Any) -> None:
    config = tiny(
        training__num_episodes=12, training__evaluation_episodes=1, training__evaluation_interval=None
    )
    log = io.StringIO()
    with Experiment.start(config, SessionOptions(Display(log, seconds=0.0))) as experiment:
        experiment.train()
    first_score = EventAccumulator(str(experiment.run.path)).Reload().Scalars(SCORE)[1].value
    (shown,) = re.findall(r"33.3%.* validation score (\S+) \(estimate\)", log.getvalue())
    assert float(shown) == pytest.approx(first_score, abs=1e-3)
    (final,) = re.findall(r"100.0%.* validation score (\S+)  \S+ agent steps/s", log.getvalue())
    assert float(final) == pytest.approx(experiment.loop.history.evaluations[-1]["score"], abs=1e-3)
    assert log.getvalue().count("100.0%") == 1


@pytest.mark.slow
def test_third_party_run_has_a_curve(tmp_path: Path) -> None:
    settings = {"training.num_episodes": 240, "training.total_envs": 8, "training.output_dir": str(tmp_path)}
    assert len(event_steps(train(build_config("penalty_game", settings))[1])[SCORE]) >= 10
