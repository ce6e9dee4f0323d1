"""The simulator's own metrics, from its infos to the results that they decide."""

import json
from dataclasses import replace
from pathlib import Path

import gymnasium
import numpy as np
import pytest
from gymnasium import spaces
from pettingzoo import ParallelEnv
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from camac_dra.config.config_loader import build_config
from camac_dra.environment.score_metric import ScoreMetric
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.environment.third_party.info_metrics import InfoMetrics
from camac_dra.models.checkpoints import find_checkpoint, read_checkpoint
from camac_dra.models.team import PolicyMapping
from camac_dra.reporting.progress import render_as_text
from camac_dra.run import main
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.third_party.comparison import RandomPolicy, run_baseline, run_policy
from camac_dra.training.evaluation.third_party.competition import comparable_score
from camac_dra.training.evaluation.third_party.sides import find_sides
from camac_dra.training.evaluation.third_party.third_party_result import EpisodeReturns, ThirdPartyComparison
from camac_dra.training.studies.benchmark import earned
from camac_dra.utils.errors import ConfigurationError

STEPS = 4


class Junctions(ParallelEnv):
    """Action 1 earns a reward, but adds to the agent's ``delay``. A ``duel`` is zero-sum."""

    def __init__(self, names=("2471", "cluster_10_24"), duel=False):
        self.possible_agents = list(names)
        self.duel = duel

    def observation_space(self, agent):
        return spaces.Box(0.0, 1.0, (1,), np.float32)

    def action_space(self, agent):
        return spaces.Discrete(2)

    def each(self, value):
        return dict.fromkeys(self.possible_agents, value)

    def reset(self, seed=None, options=None):
        self.agents, self.time = list(self.possible_agents), 0
        self.loads = np.random.default_rng(seed).random((STEPS + 1, 1), np.float32)
        return self.each(self.loads[0]), self.each({})

    def step(self, actions):
        self.time += 1
        is_over = self.time == STEPS
        self.agents = [] if is_over else self.agents
        mean = self.duel * np.mean(list(actions.values()))
        rewards = {agent: float(action - mean) for agent, action in actions.items()}
        infos = {agent: {"delay": int(action)} for agent, action in actions.items()}
        infos["__common__"] = {"steps": 70.0} if is_over else {}
        return self.each(self.loads[self.time]), rewards, self.each(False), self.each(is_over), infos


def patient(env, observations):
    return dict.fromkeys(observations, 0)


def eager(env, observations):
    return dict.fromkeys(observations, 1)


def settings(**environment):
    return {
        "environment": {
            "factory": f"{__name__}.Junctions",
            "max_episode_length": STEPS,
            "baselines": [f"{__name__}.patient", f"{__name__}.eager"],
            "metrics": {"delay": "sum", "steps": "last"},
            "score_metric": "delay",
            "score_mode": "min",
            **environment,
        },
        "training": {"name": "run", "num_episodes": 48, "total_envs": 4, "evaluation_episodes": 4},
    }


def train(folder, *arguments, **environment):
    (folder / "config.json").write_text(json.dumps(settings(**environment)))
    place = ["--config", str(folder / "config.json"), "--training.output_dir", str(folder)]
    assert main([*place, *arguments]) == 0
    return folder / "run"


def read(path: Path):
    return json.loads(path.read_text())


def reduced(reduction, *steps, deciding="x"):
    metrics = InfoMetrics({"x": reduction}, ["a", "b"], 1)
    metrics.deciding = deciding
    for infos in steps:
        metrics.add(0, infos)
    return metrics.finish(0).get("info/x")


@pytest.mark.parametrize(
    ("reduction", "expected"), [("last", 6.5), ("sum", 7.0), ("mean", 6.0), ("total", 14.0)]
)
def test_each_agent_is_reduced_over_its_own_steps_and_then_combined(reduction, expected):
    steps = [{"a": {"x": True}, "b": {"x": np.array([10.0])}}, {"a": {"x": 3}, "b": {}}, {"a": None}]
    assert reduced(reduction, *steps) == expected


@pytest.mark.parametrize("common", [{"x": 5}, {"__common__": {"x": 5}}])
@pytest.mark.parametrize("reduction", ["sum", "total"])
def test_a_common_value_takes_precedence(common, reduction):
    assert reduced(reduction, {"a": {"x": 100}, **common}, common) == 10


def test_a_total_without_values_is_zero():
    assert reduced("total", {"a": {}}) == 0


def compared(reduction, **revenues):
    """Return the comparison of two like episodes per policy, given the revenue of each reporting agent."""
    rows = []
    for name, by_agent in revenues.items():
        metrics = InfoMetrics({"x": reduction}, "ab", 1)
        metrics.add(0, {agent: {"x": value} for agent, value in zip("ab", by_agent, strict=False)})
        metrics.finish(0)
        values = {"x": metrics.by_agent[[0, 0], 0]}
        rows.append(EpisodeReturns(name, ["a", "b"], np.ones((2, 2)), np.ones(2), values, 0, metrics.seen))
    return ThirdPartyComparison(rows, 2, 0, score_metric=ScoreMetric("x", "max"))


def test_a_total_ranks_changing_teams_and_a_mean_over_them_does_not():
    total, mean = (compared(each, trained=[1], one=[3], both=[3, 2]).verdict for each in ("total", "sum"))
    assert (total.baseline, total.lead, total.outcome) == ("both", -4, "loss")
    assert mean.outcome == "undecided"
    assert "x is a mean over the 1 to 2 agents that report it" in mean.text()
    assert compared("sum", trained=[1, 1], both=[3, 2]).verdict.outcome == "loss"


def test_equal_scores_for_all_policies_decide_nothing():
    (reason,) = compared("sum", trained=[0], random=[0], rule=[0]).verdict.undecided_because
    assert "vector_index, which starts at 500" in reason
    assert compared("sum", trained=[0], random=[0], rule=[1]).verdict.outcome == "loss"


def test_a_total_that_no_policy_reports_is_named():
    assert "No test episode has 'x'" in compared("total", trained=[], random=[]).caption()
    assert compared("total", trained=[], random=[1]).caveats() == []


def test_a_total_cannot_decide_a_competitive_game():
    config = build_config(settings(metrics={"delay": "total"}, factory_options={"duel": True}))
    with pytest.raises(ConfigurationError, match="a total adds up all sides"):
        find_sides(config.environment)


@pytest.mark.parametrize("placeholder", [None, np.nan])
def test_only_the_last_value_has_to_be_finite(placeholder):
    assert reduced("last", {"x": placeholder}, {"x": 2}) == 2
    with pytest.raises(ConfigurationError, match="'x' in the infos of 'b' must be a finite number"):
        reduced("sum", {"b": {"x": placeholder}}, {"b": {"x": 2}})


@pytest.mark.parametrize("value", ["3", [1, 2], {"a": 1}, 1j])
def test_a_value_must_be_one_number(value):
    with pytest.raises(ConfigurationError, match="'x' in the infos must be one number, got"):
        reduced("last", {"x": value})


@pytest.mark.parametrize("reduction", ["last", "sum", "mean"])
@pytest.mark.parametrize("missing", [{}, {"x": None}, {"x": np.nan}])
def test_a_step_without_a_value_is_left_out_of_a_plotted_metric(reduction, missing):
    assert reduced(reduction, missing, {"x": 2}, missing, deciding=None) == 2
    assert reduced(reduction, missing, deciding=None) is None


def test_each_world_of_a_batch_leaves_out_its_own_missing_values():
    metrics = InfoMetrics({"x": "mean"}, ["a"], 2)
    for values in ([4.0, np.nan], [np.nan, np.nan]):
        metrics.add(slice(None), {"a": {"x": np.array(values)}})
    assert [metrics.finish(world) for world in range(2)] == [{"info/x": 4.0}, {}]


class QuietDays(Junctions):
    """Reports the episode's first load as ``wait``, unless it is low."""

    def step(self, actions):
        *results, infos = super().step(actions)
        if self.loads[0, 0] > 0.5:
            infos["wait"] = self.loads[0, 0]
        return *results, infos


def test_an_episode_without_a_plotted_metric_is_left_out_of_its_mean():
    factory = ThirdPartyFactory(f"{__name__}.QuietDays", metrics={"wait": "last", "fire": "sum"})
    row = run_baseline("eager", eager, factory, 8, 0)  # one after another, in the same buffers
    waits = row.metrics["wait"][~np.isnan(row.metrics["wait"])]
    assert 1 < len(set(waits)) == len(waits) < 8
    assert row.means()["info/wait"] == pytest.approx(waits.mean())
    assert "info/fire" not in row.means()
    comparison = ThirdPartyComparison([row, replace(row, name="random")], 8, 0)
    shown = comparison.to_dict()["rows"][0]["metrics"]
    assert (shown["wait"]["estimate"], shown["fire"]["estimate"]) == (pytest.approx(waits.mean()), None)
    assert comparison.cells()[1][0][2] == "–"
    assert "No test episode has 'fire'" in comparison.caption()


def test_a_misspelt_plotted_metric_is_refused_before_training():
    config = build_config(settings(metrics={"delay": "sum", "stepz": "last"}))
    with pytest.raises(ConfigurationError, match="Did you mean 'steps'"):
        task_for(config).check_episodes()


def test_a_missing_score_is_an_error_in_the_first_episode_that_lists_the_other_keys():
    env = ThirdPartyFactory(f"{__name__}.Junctions", metrics={"dealy": "last"}, score_metric="dealy")(1, 0)
    env.reset()
    for _ in range(STEPS - 1):
        env.step(np.zeros((1, 2), int))
    with pytest.raises(ConfigurationError, match=r"had 'dealy'.*these keys: 'delay', 'steps'\. Every"):
        env.step(np.zeros((1, 2), int))


def test_a_restored_episode_keeps_its_sums_and_the_next_starts_from_zero():
    factory = ThirdPartyFactory(f"{__name__}.Junctions", metrics={"delay": "sum", "steps": "last"})
    env, restored = factory(1, 0), factory(1, 1)
    actions = np.ones((1, 2), int)
    for each in (env, restored):
        each.reset()
        each.step(actions)
    restored.set_state(env.get_state())
    episodes = [episode for _ in range(2 * STEPS - 1) for episode in restored.step(actions).episodes]
    assert [(e["info/delay"], e["info/steps"], e["steps"]) for e in episodes] == [(STEPS, 70, STEPS)] * 2


def noting_tictactoe():
    """Return a game that reports each player's final reward in its infos."""
    game = pytest.importorskip("pettingzoo.classic.tictactoe.tictactoe").raw_env()
    move = game.step

    def step(action):
        move(action)
        game.infos = {agent: {"points": game.rewards[agent]} for agent in game.agents}

    game.step = step
    return game


def test_a_turn_based_game_reports_every_players_last_infos():
    factory = ThirdPartyFactory(f"{__name__}.noting_tictactoe", metrics={"points": "last"})
    episodes = run_policy(RandomPolicy(), factory, 3, 0)
    assert episodes.returns.any()
    np.testing.assert_array_equal(episodes.agent_metrics["points"], episodes.returns)


class Ticking(gymnasium.Env):
    """Reports a cost in each of six steps, and asks its agent to act in every third."""

    observation_space = spaces.Dict({"a": spaces.Discrete(1)})
    action_space = spaces.Dict({"a": spaces.Discrete(2)})

    def reset(self, seed=None, options=None):
        self.time = 0
        return {"a": 0}, {}

    def step(self, actions):
        self.time += 1
        observations = {} if self.time % 3 else {"a": 0}
        return observations, {"a": 0.0}, {"__all__": self.time == 6}, {}, {"a": {"cost": self.time}}


def test_steps_in_which_nobody_acts_count():
    episodes = run_policy(
        RandomPolicy(), ThirdPartyFactory(f"{__name__}.Ticking", metrics={"cost": "sum"}), 1, 0
    )
    assert episodes.metrics["cost"] == [21]


def homing(env, observations):
    return {agent: (-5 * batch[:, 4:6]).clip(-1, 1) for agent, batch in observations.items()}


def test_vmas_reports_each_world_up_to_its_own_end():
    pytest.importorskip("vmas")
    options = {"scenario": "navigation", "n_agents": 1, "collisions": False}
    factory = ThirdPartyFactory("vmas.make_env", options, 40, metrics={"pos_rew": "sum", "final_rew": "sum"})
    episodes = run_baseline("homing", homing, factory, 8, 0)
    assert len(set(episodes.steps)) > 1
    np.testing.assert_allclose(sum(episodes.metrics.values()), episodes.per_agent, atol=1e-5)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        (
            {"score_metric": "wait"},
            r"score_metric: must be a key of environment.metrics \['delay', 'steps'\]",
        ),
        ({"score_mode": None}, "score_mode: is required"),
        ({"score_metric": None}, "score_mode: needs environment.score_metric"),
        ({"metrics": {"delay": "median"}}, "metrics.delay"),
    ],
)
def test_incomplete_settings_are_refused(changes, message):
    with pytest.raises(ConfigurationError, match=message):
        build_config(settings(**changes))


@pytest.mark.slow
def test_the_metric_decides_the_checkpoint_and_the_verdict_against_the_return(tmp_path):
    run = train(tmp_path, "--training.evaluation_interval", "1", "--training.fragment_length", str(STEPS))
    evaluations = read(run / "metrics.json")["evaluations"]
    delays = [evaluation["info/delay"] for evaluation in evaluations]
    assert min(delays) < delays[-1]
    assert read_checkpoint(find_checkpoint(run, prefer_best=True)).score == -min(delays)
    assert max(map(comparable_score, evaluations)) == max(map(earned, evaluations)) == -min(delays)

    comparison = read(run / "comparison.json")
    rows = {row["name"]: row for row in comparison["rows"]}
    assert (comparison["verdict"]["rival"], comparison["verdict"]["unit"]) == ("patient", "in delay")
    assert comparison["verdict"]["lead"] == -rows["trained"]["metrics"]["delay"]["estimate"]
    assert rows["random"]["metrics"]["delay"]["low"] < rows["random"]["metrics"]["delay"]["high"]
    assert (rows["eager"]["steps"], rows["eager"]["metrics"]["steps"]["estimate"]) == (STEPS, 70)
    assert "delay (lower is better)" in (run / "report.html").read_text()
    assert all(heading in (run / "comparison.txt").read_text() for heading in ("delay [95 %]", "(numbered)"))
    tags = EventAccumulator(str(run)).Reload().Tags()["scalars"]
    assert {"training/info/delay", "evaluation/info/delay"} <= set(tags)


@pytest.mark.parametrize("duel", [False, True])
def test_benchmarks_rank_the_baselines_by_the_metric(duel):
    rows = task_for(build_config(settings(factory_options={"duel": duel}))).baselines()["rows"]
    assert {row["name"]: earned(row["measures"]) for row in rows[1:]} == {"patient": 0, "eager": -STEPS}


@pytest.mark.slow
def test_each_side_of_a_game_has_its_own_metrics(tmp_path):
    run = train(tmp_path, "--training.num_episodes", "4", factory_options={"duel": True})
    comparison = read(run / "comparison.json")
    eager_rows = [row for row in comparison["against_random"] if row["name"] == "eager"]
    delays = {row["side"]: row["metrics"]["delay"]["estimate"] for row in eager_rows}
    assert delays == {"(numbered)": STEPS, "cluster_10": STEPS}
    assert comparison["verdict"]["rival"] == "patient"
    assert "delay [95 %]" in (run / "comparison.txt").read_text()


def test_agents_named_by_numbers_share_a_policy_with_a_name():
    env = ThirdPartyFactory(f"{__name__}.Junctions", {"names": ["2471", "cluster_10_24", "3208"]})(1, 0)
    mapping = PolicyMapping.of(env, "by_group")
    assert (mapping.policies, mapping.assignment) == (("(numbered)", "cluster_10"), (0, 1, 0))


def test_a_key_stays_text(tmp_path):
    key = "[/b] <script>a/b"
    rows = [
        EpisodeReturns(name, ["a"], np.ones((2, 1)), np.ones(2), {key: np.array([[1.0], [value]])})
        for name, value in (("trained", 2.0), ("random", 3.0))
    ]
    comparison = ThirdPartyComparison(rows, 2, 0, score_metric=ScoreMetric(key, "max"))
    text = " ".join(render_as_text(comparison.table()).split())
    assert f"{key} [95 %]" in text
    assert f"Policies are ranked by {key}" in text
    assert "<script>" not in comparison.report(None, None, "run").write(tmp_path / "page.html").read_text()
