"""Simulators whose score cannot rank policies, and the ordinary ones that resemble them."""

import json
from contextlib import nullcontext

import numpy as np
import pytest
from gymnasium import spaces
from pettingzoo import ParallelEnv

from camac_dra.config.config_loader import build_config
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.run import main
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.third_party.history import depends_on_history
from camac_dra.training.evaluation.third_party.random_play import RandomPolicy
from camac_dra.training.studies import benchmark
from camac_dra.utils.errors import ConfigurationError

STEPS = 8


class Stalls(ParallelEnv):
    """A stall that opens sells to the day's customers. The ``quirk`` selects what else happens."""

    possible_agents = ["a", "b", "c"]  # noqa: RUF012

    def __init__(self, quirk=None):
        self.quirk = quirk
        self.days = self.sales = 0
        self.customers = 0.0

    def observation_space(self, agent):
        return spaces.Box(-np.inf, np.inf, (1,))

    def action_space(self, agent):
        return spaces.Discrete(2)

    def observe(self):
        scale = 1.0 + self.sales / 100 * (self.quirk == "scaling")
        return dict.fromkeys(self.possible_agents, np.float32([self.customers / scale]))

    def reset(self, seed=None, options=None):
        self.agents, self.time, self.days = list(self.possible_agents), 0, self.days + 1
        rng = np.random.default_rng(seed)
        if self.quirk == "sequence":
            self.customers = float(self.days)
        else:
            self.customers = 1.0 + rng.random() - 0.9 * (self.quirk == "curriculum" and self.days > 40)
        if self.quirk == "last_episode":  # as when a grid is not cleared
            self.customers = 1.0 + (self.customers + self.sales % 7 / 7) % 1.0
        self.listed = self.agents[: rng.integers(1, 4)]
        return self.observe(), {}

    def step(self, actions):
        self.time += 1
        self.sales += sum(map(int, actions.values()))
        rewards = {agent: float(action) * self.customers for agent, action in actions.items()}
        infos = {agent: {"sales": reward} if reward else {} for agent, reward in rewards.items()}
        for agent in self.listed:
            infos[agent]["takings"] = rewards[agent]
        if self.quirk == "opening_day" and self.days == 2:
            infos["a"]["fines"] = 1.0
        ends = dict.fromkeys(actions, self.time == STEPS)
        self.agents = [] if self.time == STEPS else self.agents
        return self.observe(), rewards, ends, dict.fromkeys(actions, False), infos


def settings(quirk=None, **metrics):
    deciding = {"score_metric": next(iter(metrics)), "score_mode": "max"} if metrics else {}
    return {
        "environment": {
            "factory": f"{__name__}.Stalls",
            "factory_options": {"quirk": quirk},
            "max_episode_length": STEPS,
            "competitive": False,
            "metrics": metrics,
            **deciding,
        },
        "model": {"hidden_sizes": [4]},
        "training": {"name": "run", "num_episodes": 24, "total_envs": 2, "evaluation_episodes": 4},
    }


def train(folder, chosen, *arguments):
    (folder / "config.json").write_text(json.dumps(chosen))
    return main(["--config", str(folder / "config.json"), "--training.output_dir", str(folder), *arguments])


def stored(folder):
    return json.loads((folder / "run/comparison.json").read_text())


@pytest.mark.parametrize(
    ("metrics", "fault"),
    [
        ({"sales": "mean"}, "sales is a mean over the . to 3 agents"),
        ({"sales": "total"}, None),
        ({"sleas": "total"}, "Did you mean 'sales'"),
        ({"salse": "total"}, "Did you mean 'sales'"),
        ({"takings": "sum", "Sales": "total"}, "Did you mean 'sales'"),
        ({"takings": "sum"}, None),  # the seed decides who reports it
        ({"resales": "total"}, None),
    ],
)
def test_metrics_are_checked_before_training(metrics, fault):
    task = task_for(build_config(settings(**metrics)))
    if fault is None:
        task.check_episodes()
        return
    with pytest.raises(ConfigurationError, match=fault):
        task.check_episodes()


def test_the_check_of_a_score_is_announced_before_it_plays(tmp_path, capsys):
    assert train(tmp_path, settings(sales="mean")) == 2
    assert "to check that sales can rank policies" in capsys.readouterr().err


@pytest.mark.slow
def test_a_deciding_total_that_nothing_reports_is_refused(tmp_path, capsys):
    assert train(tmp_path, settings(fines="total")) != 0
    assert "has 'fines' in its infos. The infos have these keys: 'sales'" in " ".join(
        capsys.readouterr().err.split()
    )


@pytest.mark.slow
@pytest.mark.parametrize("key", ["sales", "fines"])
def test_a_benchmark_refuses_a_deciding_total_that_training_never_counts(tmp_path, monkeypatch, key):
    monkeypatch.setattr(benchmark.tune, "report", lambda metrics: None)
    config = build_config(settings(**{key: "total"}), {"training.output_dir": str(tmp_path)})
    refusal = pytest.raises(ConfigurationError, match="'fines' was missing or 0")
    with refusal if key == "fines" else nullcontext():
        assert benchmark._train(config)["status"] == "complete"


@pytest.mark.slow
def test_a_deciding_total_that_only_training_reports_is_undecided(tmp_path):
    assert train(tmp_path, settings("opening_day", fines="total")) == 0
    assert stored(tmp_path)["verdict"]["outcome"] == "undecided"


@pytest.mark.parametrize(
    ("quirk", "age", "expected"),
    [
        ("scaling", 20, True),
        ("curriculum", 50, True),
        ("curriculum", 20, False),
        ("last_episode", 20, False),
        (None, 20, False),
    ],
)
def test_only_a_systematic_change_counts_as_history(quirk, age, expected):
    factory = ThirdPartyFactory(f"{__name__}.Stalls", {"quirk": quirk}, STEPS)
    assert depends_on_history(factory, RandomPolicy(), age, 4) == expected


@pytest.mark.slow
@pytest.mark.parametrize("quirk", ["scaling", "sequence"])
def test_history_is_named_beside_the_verdict_unless_it_is_a_sequence_of_data(tmp_path, quirk):
    assert train(tmp_path, settings(quirk)) == 0
    reasons = " ".join(stored(tmp_path)["verdict"]["undecided_because"])
    for text in (reasons, (tmp_path / "run/report.html").read_text()):
        assert ("change with their earlier episodes" in text) == (quirk == "scaling")


@pytest.mark.slow
def test_one_episode_has_no_interval_anywhere(tmp_path):
    assert train(tmp_path, settings(sales="total"), "--training.evaluation_episodes", "1") == 0
    comparison = stored(tmp_path)
    assert comparison["verdict"]["outcome"] == "undecided"
    for row in comparison["rows"]:
        assert row["return_per_agent"]["low"] is row["metrics"]["sales"]["high"] is None
    for name in ("comparison.txt", "report.html"):
        assert "95 %" not in (tmp_path / "run" / name).read_text()
