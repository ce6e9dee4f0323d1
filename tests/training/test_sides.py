"""Which simulators are games, and the matches that decide them."""

import json
from functools import partial
from typing import ClassVar

import numpy as np
import pytest
from gymnasium import spaces
from pettingzoo import ParallelEnv

import camac_dra
from camac_dra.config.config_loader import build_config
from camac_dra.environment.score_metric import ScoreMetric
from camac_dra.models.acting import JointPolicy
from camac_dra.models.checkpoints import checkpoints_in, read_manifest
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.evaluation.comparison import evaluate_against_baselines
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.third_party import sides
from camac_dra.training.evaluation.third_party.competitive_result import CompetitiveComparison, SideResult
from camac_dra.training.evaluation.third_party.sides import find_sides
from camac_dra.training.evaluation.third_party.third_party_result import EpisodeReturns
from camac_dra.utils.run_scope import run_scope
from tests.training.small_runs import resume, train
from tests.training.test_third_party_training import third_party

STEPS = 5
SOLID, BOLD, CARELESS = range(3)
DUEL = np.array([[0, 1, 1], [-1, 0, 10], [-1, -10, 0]])  # the payoffs of the row's player


def share_of_pool(actions, capacity):
    requests = actions + 0.5
    return requests * min(1.0, capacity / requests.sum())


PAYOFFS = {  # by the agents' actions (N,) from 0 to 2
    "duel": lambda a: np.array([1, -1]) * DUEL[*a],
    "chase": lambda a: np.array([10, -2]) * (a[0] == a[1]),
    "survival": lambda a: [10, 0] if a[0] == a[1] else [0, 1],
    "tiring chase": lambda a: np.array([10, -2]) * (a[0] == a[1]) - a,
    "pack": lambda a: [*(10 * (a[:2] == a[2])), -2 * (a[:2] == a[2]).sum()],
    "one point": lambda a: [1, 0] if a[0] > a[1] else [0, 1],
    "costly duel": lambda a: np.array([1, -1]) * np.sign(a[0] - a[1]) - 0.05 * a,
    "channel": lambda a: (a > 0) * ((a > 0).sum() == 1),
    "refusals": lambda a: np.where(np.arange(2) == a.argmax(), 1.0, -0.5) * (a > 0),
    "pool": partial(share_of_pool, capacity=2.0),
    "costs": lambda a: share_of_pool(a, 2.0) - 3.0,
    "unrelated": lambda a: a * [1, -1],
    "shared": lambda a: np.full(len(a), a @ [1, 3]),
}


class Repeated(ParallelEnv):
    """Repeats one of the `PAYOFFS`."""

    metadata: ClassVar = {}
    resets = 0

    def __init__(self, payoff, names):
        self.payoff, self.possible_agents = PAYOFFS[payoff], names.split()

    def observation_space(self, agent):
        return spaces.Box(0.0, 1.0, (1,), np.float32)

    def action_space(self, agent):
        return spaces.Discrete(3)

    def each(self, value):
        return dict.fromkeys(self.possible_agents, value)

    def reset(self, seed=None, options=None):
        Repeated.resets += 1
        self.rng, self.time, self.agents = np.random.default_rng(seed), 0, list(self.possible_agents)
        return self.each(self.rng.random(1, np.float32)), self.each({})

    def step(self, actions):
        payoffs = self.payoff(np.array([actions[name] for name in self.agents]))
        rewards = dict(zip(self.agents, map(float, payoffs), strict=True))
        self.time += 1
        is_over = self.time == STEPS
        self.agents = [] if is_over else self.agents
        observations = self.each(self.rng.random(1, np.float32))
        return observations, rewards, self.each(is_over), self.each(False), self.each({})


def game(payoff, names, folder="unused", **settings):
    options = {"payoff": payoff, "names": names}
    return third_party(
        folder, f"{__name__}.Repeated", STEPS, environment__factory_options=options, **settings
    )


def solid(env, observations):
    return dict.fromkeys(observations, SOLID)


def no_claims(env, agent, action):
    return {}


@pytest.mark.parametrize(
    ("payoff", "names", "expected"),
    [
        ("chase", "hunter_0 prey_0", "hunter prey"),
        ("chase", "agent_0 agent_1", ""),  # the same rewards as for a costly favour
        ("survival", "hunter prey", "hunter prey"),
        ("tiring chase", "hunter prey", "hunter prey"),
        ("pack", "wolf_0 wolf_1 deer_0", "wolf deer"),
        ("one point", "player_0 player_1", "player_0 player_1"),
        ("costly duel", "player_0 player_1", "player_0 player_1"),
        ("channel", "phone laptop", ""),
        ("refusals", "car truck", ""),
        ("pool", "web batch", ""),
        ("pool", "web_0 web_1 batch_0 batch_1", ""),  # always full
        ("pool", "team_0 team_1 team_2 team_3", ""),
        ("costs", "north east", ""),
        ("unrelated", "seller buyer", ""),
    ],
)
def test_opposed_groups_are_sides_but_sharers_of_a_resource_are_not(payoff, names, expected):
    assert list(find_sides(game(payoff, names).environment)) == expected.split()


def test_a_rare_catch_shows_beside_a_larger_penalty():
    pytest.importorskip("mpe2")
    tag = {"factory": "mpe2.simple_tag_v3.parallel_env", "max_episode_length": 25}
    assert list(find_sides(build_config({"environment": tag}).environment)) == ["adversary", "agent"]


@pytest.mark.parametrize(
    "team",
    [
        {"environment__competitive": False},
        {"environment__claims": f"{__name__}.no_claims"},
        {
            "environment__metrics": {"x": "total"},
            "environment__score_metric": "x",
            "environment__score_mode": "max",
        },
    ],
)
def test_settings_for_a_team_keep_opposed_groups_together(team):
    assert not find_sides(game("chase", "hunter prey", **team).environment)


@pytest.mark.parametrize(
    ("payoff", "names", "episodes"), [("shared", "a b", 1), ("pool", "a_0 a_1 a_2", 1), ("channel", "a b", 5)]
)
@run_scope()
def test_a_team_is_recognised_in_few_episodes_and_only_once(payoff, names, episodes):
    Repeated.resets = 0
    for _ in range(2):
        assert not find_sides(game(payoff, names).environment)
    assert Repeated.resets <= episodes + 4  # two more for each set of episodes


@pytest.mark.parametrize(("action", "outcome", "lead"), [(BOLD, "loss", -2 * STEPS), (SOLID, "tie", 0)])
def test_the_match_decides_whatever_is_taken_from_random_play(action, outcome, lead, monkeypatch, tmp_path):
    config = game("duel", "player_0 player_1", environment__baselines=[f"{__name__}.solid"])
    policy = make_algorithm(config).joint_policy()
    monkeypatch.setattr(JointPolicy, "actions_in", lambda self, env: np.full(env.present.shape, action))
    comparison = evaluate_against_baselines(policy, config, [])
    stored = comparison.to_dict()
    assert [stored["verdict"][key] for key in ("rival", "outcome", "lead")] == ["solid", outcome, lead]
    match = {
        row["side"]: row["return"]["estimate"] for row in stored["matches"] if row["opponent"] == "solid"
    }
    assert match == {"player_0": lead / 2, "player_1": lead / 2}
    page = comparison.report(config, policy, "run").write(tmp_path / "page.html").read_text()
    assert f"Trained agents {'lose to' if lead else 'tie with'} the solid baseline." in page


def compared(metric=None, **matches):
    """Return the comparison of matches, given as each side's own and opposing values (2, E)."""
    results = {
        name: [
            SideResult(f"side_{i}", *pair, {"x": pair[0]}, {"x": pair[1]})
            for i, pair in enumerate(np.array(pairs, float))
        ]
        for name, pairs in matches.items()
    }
    returns = np.array([[10.0, -2.0], [0.0, 0.0], [0.0, 0.0]])
    row = EpisodeReturns("trained", ["a", "b"], returns, np.ones(3), {"x": returns}, info_keys=frozenset("x"))
    idle = [SideResult("side_0", *np.full((2, 3), -1.0), {"x": np.full(3, -1.0)})]
    against_random = {"trained": results["random"], "random": idle}
    return CompetitiveComparison(
        [row], 3, 0, score_metric=metric, matches=results, against_random=against_random
    )


def test_a_side_with_larger_rewards_gives_no_lead():
    hunter, prey = [[10] * 3, [-2] * 3], [[-2] * 3, [10] * 3]
    comparison = compared(random=[hunter, prey])
    assert (comparison.verdict.outcome, comparison.verdict.lead) == ("tie", 0)
    assert "won" not in comparison.cells()[0]


def test_a_win_needs_every_match():
    verdict = compared(random=[[[1, 1, 1], [0, 0, 0]]], rule=[[[30, -10, -10], [0, 0, 0]]]).verdict
    assert (verdict.rival, verdict.outcome) == ("rule", "undecided")


@pytest.mark.parametrize(("theirs", "outcome"), [(3, "win"), (1, "loss"), (2, "undecided")])
def test_a_metric_decides_a_match_unless_all_sides_share_it(theirs, outcome):
    assert compared(ScoreMetric("x", "min"), random=[[[2] * 3, [theirs] * 3]]).verdict.outcome == outcome


@pytest.mark.slow
def test_a_game_that_was_stored_as_a_team_is_validated_again_on_resuming(tmp_path, monkeypatch):
    settings = {"training__num_episodes": 8}
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(sides, "_has_opposed_sides", lambda factory: False)
        _, run = train(game("chase", "hunter prey", tmp_path, **settings))
    resume(run, training__num_episodes=16)
    evaluations = json.loads((run / "metrics.json").read_text())["evaluations"]
    assert ["against_random" in row for row in evaluations] == [True, True]
    scores = {read_manifest(path).score for path in checkpoints_in(run / "checkpoints")}
    assert scores - {None} == {row["score"] for row in evaluations}


@pytest.mark.parametrize("summing", [{"training__team_reward": True}, {"model__type": "vdn"}])
def test_agents_that_learn_from_the_sum_of_their_rewards_are_a_team(summing):
    assert type(task_for(game("chase", "hunter prey"))).__name__ == "CompetitiveTask"
    assert type(task_for(game("chase", "hunter prey", **summing))).__name__ == "ThirdPartyTask"


@pytest.mark.slow
def test_evaluate_returns_the_matches_beside_the_games_against_random_play(tmp_path):
    run = camac_dra.train(game("chase", "hunter prey", tmp_path, training__num_episodes=8), quiet=True)
    table = run.evaluate().set_index("side", append=True)
    matches = json.loads((run.folder / "comparison.json").read_text())["matches"]
    assert matches
    for match in matches:
        row = table.loc[match["opponent"], match["side"]]
        assert row["match.return.estimate"] == pytest.approx(match["return"]["estimate"])
