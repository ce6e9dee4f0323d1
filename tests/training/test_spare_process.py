"""Rows of a comparison that begin in a child process."""

import os
import time
from functools import partial

import psutil
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.training.evaluation.background.spare_process import plan_in_child
from camac_dra.training.evaluation.comparison import evaluate_against_baselines
from camac_dra.training.evaluation.tasks import scheduling
from tests.talking import random_agents, talking_config

pytestmark = pytest.mark.slow


def test_a_job_runs_in_another_process_and_its_error_is_raised_in_this_one():
    assert plan_in_child(os.getpid)() != os.getpid()
    with pytest.raises(ValueError, match="invalid literal"):
        plan_in_child(partial(int, "x"))()


def test_a_child_ends_when_its_result_is_no_longer_wanted():
    before = set(psutil.Process().children())
    planned = plan_in_child(partial(time.sleep, 600))
    (child,) = set(psutil.Process().children()) - before
    del planned
    assert not child.is_running()


@pytest.mark.parametrize(("num_shops", "is_in_child"), [(80, True), (10, False)])
def test_the_main_jobs_untrained_row_uses_a_child_unless_it_is_short(num_shops, is_in_child, monkeypatch):
    config = build_config("talking_shop", {"training.evaluation_episodes": num_shops})
    monkeypatch.setattr(scheduling, "available_cores", lambda: 2)
    monkeypatch.setattr(scheduling, "plan_in_child", lambda job: lambda: "child")
    planned = scheduling.SchedulingTask(config)._plan_control(random_agents(config), os.getpid)
    assert (planned() == "child") == is_in_child


def test_untrained_talking_agents_give_the_same_row_in_a_child(monkeypatch):
    config = talking_config(shapes=[[6, 4]]).with_value("training.evaluation_episodes", 4)
    agents = random_agents(config)
    agents.actors[0].torso.model.judge.register_forward_hook(lambda *_: None)  # plain pickle refuses it
    expected = evaluate_against_baselines(agents, config, ["spt"]).to_dict()["rows"]
    jobs = []
    monkeypatch.setattr(scheduling, "_MIN_CHILD_OPERATIONS", 0)
    monkeypatch.setattr(scheduling, "available_cores", lambda: 2)
    monkeypatch.setattr(scheduling, "plan_in_child", lambda job: jobs.append(job) or plan_in_child(job))
    played = []
    monkeypatch.setattr(
        "camac_dra.training.evaluation.episodes._log.debug", lambda _, name, *__: played.append(name)
    )
    assert evaluate_against_baselines(agents, config, ["spt"]).to_dict()["rows"] == expected
    assert len(jobs) == 1
    assert played.count("trained") == 1
