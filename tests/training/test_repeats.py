"""Options for validation and the test, and the notices on episodes that repeat."""

import json
from dataclasses import replace

import numpy as np
import pytest
from gymnasium import spaces
from pettingzoo import ParallelEnv

from camac_dra.config.config_loader import build_config
from camac_dra.run import main
from camac_dra.training.environments import check_training_setup
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.third_party import repeats
from camac_dra.training.evaluation.third_party.random_play import RandomPolicy
from camac_dra.training.evaluation.third_party.repeats import audit_test, check_repeats
from camac_dra.training.evaluation.third_party.third_party_result import EpisodeReturns, ThirdPartyComparison
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.logger import warn_once
from camac_dra.utils.run_scope import run_scope

STEPS = 12


class Days(ParallelEnv):
    """Replays the loads of one of ``data["count"]`` days, from ``data["first"]`` on.

    The ``order`` of the days follows the ``seed``, or each ``reset`` moves on, or the ``instance`` draws one.
    The first ``quiet`` steps are the same on all days.
    """

    possible_agents = ["a", "b"]  # noqa: RUF012
    built = steps = 0

    def __init__(self, data, order="seed", quiet=0, size=1, source=None):
        Days.built += 1
        self.data, self.order, self.quiet, self.size = data, order, quiet, size
        self.resets = 0
        self.drawn = Days.built

    def observation_space(self, agent):
        return spaces.Box(0.0, 1.0, (self.size,), np.float32)

    def action_space(self, agent):
        return spaces.Discrete(2)

    def each(self, value):
        return dict.fromkeys(self.possible_agents, value)

    def reset(self, seed=None, options=None):
        index = {"seed": seed, "reset": self.resets, "instance": self.drawn}[self.order]
        self.day = self.data["first"] + index % self.data["count"]
        self.resets += 1
        self.agents, self.time = list(self.possible_agents), 0
        self.loads = np.random.default_rng(self.day).random((STEPS + 1, self.size), np.float32)
        self.loads[: self.quiet] = 0.0
        return self.each(self.loads[0]), self.each({})

    def step(self, actions):
        Days.steps += 1
        rewards = {agent: float(action * self.loads[self.time, 0]) for agent, action in actions.items()}
        self.time += 1
        is_over = self.time == STEPS
        self.agents = [] if is_over else self.agents
        infos = {"day": self.day}
        return self.each(self.loads[self.time]), rewards, self.each(False), self.each(is_over), infos


def settings(count=2**31, validation=None, test=None, **options):
    return {
        "environment": {
            "factory": f"{__name__}.Days",
            "factory_options": {"data": {"first": 0, "count": count}, **options},
            "validation_options": validation or {},
            "test_options": test or {},
            "max_episode_length": STEPS,
            "competitive": False,
            "metrics": {"day": "last"},
        },
        "training": {"name": "run", "num_episodes": 40, "total_envs": 4, "evaluation_episodes": 6},
    }


def starting(day):
    return {"data": {"first": day}}


def audit(**options):
    config = build_config(settings(**options))
    return audit_test(config, config)


@pytest.fixture
def warnings(monkeypatch):
    messages = []
    monkeypatch.setattr(repeats, "warn_once", messages.append)
    return messages


@pytest.mark.slow
def test_each_purpose_gets_its_options_and_evaluate_notices_training_days(tmp_path, capsys):
    chosen = settings(3, starting(100), starting(200))
    (tmp_path / "config.json").write_text(json.dumps(chosen))
    assert main(["--config", str(tmp_path / "config.json"), "--training.output_dir", str(tmp_path)]) == 0
    run = tmp_path / "run"
    metrics = json.loads((run / "metrics.json").read_text())
    comparison = json.loads((run / "comparison.json").read_text())
    assert metrics["curves"]["info/day"][-1] <= 2
    assert 100 <= metrics["evaluations"][-1]["info/day"] <= 102
    assert all(200 <= row["metrics"]["day"]["estimate"] <= 202 for row in comparison["rows"])
    assert not comparison["num_trained_on"]

    capsys.readouterr()
    evaluate = ["evaluate", "--checkpoint", str(run), "--trust", "--json", str(tmp_path / "again.json")]
    assert main([*evaluate, "--environment.test_options", "{}"]) == 0
    again = json.loads((tmp_path / "again.json").read_text())
    assert (again["held_out"], again["verdict"]["held_out"], again["num_trained_on"]) == (False, False, 6)
    (report,) = run.glob("*/**/report.html")
    for text in (" ".join(capsys.readouterr().out.split()), report.read_text()):
        assert "on training data" in text
        assert "environment.test_options" in text
        assert not any(claim in text for claim in ("held-out", "held out", "unseen", "not seen"))


@pytest.mark.parametrize("purpose", ["validation", "test"])
@pytest.mark.parametrize(
    ("options", "problem"), [({"size": 2}, "these differ: observations"), ({"typo": 1}, "TypeError.*typo")]
)
def test_unfit_options_are_refused_before_training(purpose, options, problem):
    with pytest.raises(ConfigurationError, match=f"^environment.{purpose}_options: .*{problem}"):
        check_training_setup(build_config(settings(**{purpose: options})))


@pytest.mark.parametrize("options", [{}, {"quiet": STEPS - 1}, {"order": "instance"}])
def test_episodes_that_differ_at_any_step_raise_no_alarm(options, warnings):
    check_repeats(build_config(settings(**options)))
    assert [*warnings, *audit(**options).caveats(trained=True)] == []


@run_scope()
def test_a_simulator_that_follows_its_seed_is_checked_in_few_instances_and_steps():
    config = build_config(settings(2**30))
    check_training_setup(config)  # measures the spaces
    Days.built = Days.steps = 0
    check_repeats(config)
    audit_test(config, config)
    assert Days.built <= 6
    assert Days.steps < config.training.evaluation_episodes * STEPS


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"order": "reset"}, {"order": "reset", "quiet": 10}, {"count": 1}])
def test_copies_that_ignore_their_seeds_are_reported(options, warnings):
    check_repeats(build_config(settings(**options)))
    (copies,) = warnings
    assert "parallel instances" in copies
    assert "seed passed to reset()" in copies


def test_validation_plays_different_days_of_a_sequence():
    config = build_config(settings(order="reset", validation=starting(100)))
    task = task_for(config).variant(config.for_validation())
    means = task._plan_metrics(RandomPolicy(), 6, 1, None)()
    assert means["info/day"] == 102.5


def test_workers_with_one_environment_each_are_compared(warnings):
    check_repeats(build_config(settings(order="reset"), {"training.num_workers": 4}))
    assert "parallel instances" in warnings[0]


def test_a_game_with_one_opening_position_is_not_reported(warnings):
    task = task_for(build_config(settings(1), {"environment.competitive": True}))
    task.check_episodes()
    assert [*warnings, *task.audit().caveats(trained=True)] == []


def test_copies_that_agree_by_chance_are_not_reported(warnings):
    check_repeats(build_config(settings(2)))
    assert warnings == []


def test_validation_options_that_select_no_data_are_accepted(caplog):
    warn_once.cache_clear()
    check_repeats(build_config(settings(3, {"source": "same"})))
    assert "training episodes too" in caplog.text


def test_validation_options_that_select_training_days_are_refused():
    with pytest.raises(
        ConfigurationError, match=r"^environment.validation_options: .* training episodes too"
    ):
        check_repeats(build_config(settings(3, starting(1))))


@pytest.mark.parametrize(
    "chosen", [settings(3, starting(3)), settings(3, test=starting(3)), settings(1, {"source": "same"})]
)
def test_other_days_and_validation_on_the_only_data_are_accepted(chosen):
    check_repeats(build_config(chosen))


@pytest.mark.parametrize(("first", "expected"), [(0, 6), (8, 2), (10, None)])
def test_only_the_days_that_training_reaches_count(first, expected):
    assert audit(order="reset", test=starting(first)).num_trained_on == expected  # 10 days in each copy


def test_days_that_the_seed_draws_are_found_behind_a_common_start():
    result = audit(count=3, quiet=10)
    assert result.num_trained_on == 6
    assert "Only 3 of the first 6 episodes differ" in " ".join(result.caveats(trained=False))


def test_the_options_of_an_untrusted_training_are_not_used():
    config = build_config(settings(3))
    assert audit_test(config, build_config(settings(3, source="other.code"))).num_trained_on is None


@pytest.mark.parametrize("options", [{"count": 1}, {"order": "reset", "quiet": 1}])
def test_replays_of_one_episode_give_no_interval(options):
    rows = [
        EpisodeReturns(name, ["a"], np.full((6, 1), value), np.ones(6))
        for name, value in (("trained", 2.0), ("rule", 1.0))
    ]
    comparison = ThirdPartyComparison(rows, 6, 0)
    assert comparison.verdict.interval == (1.0, 1.0)
    audited = replace(comparison, audit=audit(test=starting(100), **options))
    assert (audited.verdict.interval, audited.verdict.outcome) == (None, "undecided")
    assert audited.cells()[1][0][1] == "2"
    assert "all the same episode" in audited.caption()
