"""Validation tries both most likely and sampled actions, and inference uses the better mode."""

import json
import pickle
import re
from typing import ClassVar

import numpy as np
import pytest
import torch
from gymnasium import spaces
from pettingzoo import ParallelEnv

from camac_dra.config.config_loader import build_config
from camac_dra.environment import Environment
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.models import JointPolicy, PolicyNetwork, load_policy
from camac_dra.models.checkpoints import MANIFEST, find_checkpoint, read_manifest
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.models.team import PolicyMapping
from camac_dra.reporting.progress import Display
from camac_dra.run import main
from camac_dra.training import Trainer
from camac_dra.training.evaluation.comparison import validate
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.evaluation.third_party.comparison import run_policy
from camac_dra.utils.errors import CheckpointError, ConfigurationError
from tests.training.small_runs import ITERATIONS, SHORT_EPISODES, SignalAfter, metrics_of, train

SENDERS = [f"sender_{index}" for index in range(4)]
SLOTS = 20
OBSERVATION = np.ones(1, np.float32)
BEST = SLOTS * 4 * 0.25 * 0.75**3  # 8.4 per agent, if each sends in a quarter of the slots
RANDOM = SLOTS * 4 * 0.5**4  # 5


class Channel(ParallelEnv):
    """Slotted ALOHA: equal senders all earn 1 in a slot in which exactly one of them sends."""

    metadata: ClassVar = {"name": "channel_v0"}
    possible_agents = SENDERS

    def observation_space(self, agent):
        return spaces.Box(0.0, 1.0, (1,))

    def action_space(self, agent):
        return spaces.Discrete(2)

    def reset(self, seed=None, options=None):
        self.agents = list(SENDERS)
        return dict.fromkeys(SENDERS, OBSERVATION), {}

    def step(self, actions):
        reward = float(sum(actions.values()) == 1)
        never = dict.fromkeys(SENDERS, False)
        return dict.fromkeys(SENDERS, OBSERVATION), dict.fromkeys(SENDERS, reward), never, never, {}


class Remarks(Display):
    def __init__(self):
        super().__init__()
        self.shown = []

    def update(self, done, rate, seconds_left, remark):
        self.shown.append(remark)


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    settings = {
        "environment": {"factory": f"{__name__}.Channel", "max_episode_length": SLOTS},
        "model": {"hidden_sizes": [8], "learning_rate": 0.01, "gamma": 0.1},
        "training": {
            "agent_ids": False,  # with ids, one sender could take the channel without sampling
            "num_episodes": 160,
            "num_envs": 16,
            "fragment_length": SLOTS,
            "batch_size": 320,
            "evaluation_interval": 5,
            "evaluation_episodes": 16,
            "output_dir": str(tmp_path_factory.mktemp("channel")),
        },
    }
    display = Remarks()
    return train(build_config(settings), display)[1], display.shown


@pytest.fixture
def run(trained):
    return trained[0]


def evaluated(run, folder, *options):
    file = folder / "figures.json"
    given = ["evaluate", "--checkpoint", str(run), "--trust", "--training.report", "false", *options]
    assert main([*given, "--json", str(file)]) == 0
    return json.loads(file.read_text())


@pytest.mark.slow
def test_checkpoint_records_the_action_mode_with_the_higher_validation_score(run):
    last = metrics_of(run)["evaluations"][-1]
    assert last["score_most_likely"] == 0.0
    assert last["score"] == last["score_sampled"] == pytest.approx(BEST, abs=1.5)
    assert read_manifest(find_checkpoint(run, prefer_best=True)).action_mode == "sampled"


@pytest.mark.slow
def test_evaluate_uses_the_action_mode_of_the_checkpoint_unless_overridden(run, tmp_path, capsys):
    followed = evaluated(run, tmp_path)
    assert followed["action_mode"] == "sampled"
    assert followed["rows"][0]["reward"] > 4 * (RANDOM + 2)
    assert "sample their actions" in capsys.readouterr().out
    assert evaluated(run, tmp_path) == followed
    assert evaluated(run, tmp_path, "--record", str(tmp_path / "steps.hdf5")) == followed
    assert evaluated(run, tmp_path, "--seed", "7")["rows"][0]["reward"] != followed["rows"][0]["reward"]
    overridden = evaluated(run, tmp_path, "--action_mode", "most_likely", "--episodes", "2")
    assert (overridden["action_mode"], overridden["rows"][0]["reward"]) == ("most_likely", 0.0)


@pytest.mark.slow
def test_act_uses_the_action_mode_of_the_checkpoint_unless_overridden(run):
    policy = load_policy(run)
    policy.seed(0)
    assert np.mean([policy.act(OBSERVATION) for _ in range(400)]) == pytest.approx(0.25, abs=0.12)
    assert {policy.act(OBSERVATION, action_mode="most_likely") for _ in range(40)} == {0}
    policy.action_mode = "most_likely"
    assert {policy.act(OBSERVATION) for _ in range(40)} == {0}
    with pytest.raises(ConfigurationError, match=r"action_mode must be one of most_likely, sampled"):
        policy.act(OBSERVATION, action_mode="greedy")


@pytest.mark.slow
def test_seeded_policy_samples_the_same_actions_per_agent_as_for_all_agents_at_once(run):
    policy = load_policy(run)
    policy.seed(3)
    copies = {agent: pickle.loads(pickle.dumps(policy)) for agent in SENDERS}
    apart = [[copies[agent].act(OBSERVATION, agent) for agent in SENDERS] for _ in range(50)]
    together = [policy.actions(np.tile(OBSERVATION, (1, 4, 1)))[0].tolist() for _ in range(50)]
    assert apart == together
    assert any(sum(actions) == 1 for actions in apart)


@pytest.mark.slow
def test_unseeded_policies_sample_independently(run):
    first, second = ([policy.act(OBSERVATION) for _ in range(200)] for policy in map(load_policy, [run, run]))
    assert first != second


@pytest.mark.slow
def test_sampled_actions_differ_between_batches_of_episodes(run):
    policy = load_policy(run)
    returns = run_policy(policy, ThirdPartyFactory.of(policy.config.environment), 64, 0).reward
    assert returns[:32].tolist() != returns[32:].tolist()


@pytest.mark.slow
def test_progress_line_shows_training_and_validation_scores_on_the_same_scale(trained):
    reward, validation = map(
        float, re.fullmatch(r"reward (\S+)  validation score (\S+)", trained[1][-1]).groups()
    )
    assert reward == pytest.approx(validation, abs=2.5)


@pytest.mark.slow
def test_progress_line_shows_efficiency_when_agents_are_trained_on_marginal_rewards(tiny):
    display = Remarks()
    _, run = train(tiny(environment__credit="marginal"), display)
    curves = metrics_of(run)["curves"]
    assert curves["reward"][-1] != pytest.approx(curves["efficiency"][-1], rel=0.1)
    assert display.shown[-1].startswith(f"reward {curves['efficiency'][-1]:.4g}  validation")


@pytest.mark.slow
def test_latest_checkpoint_is_chosen_as_the_best_when_scores_are_tied(tiny):
    constant = {"environment__reward_fn": f"{__name__}.constant_reward", "training__checkpoint_interval": 50}
    _, run = train(tiny(**constant, training__evaluation_interval=1))
    assert len({evaluation["score"] for evaluation in metrics_of(run)["evaluations"]}) == 1
    best = read_manifest(find_checkpoint(run, prefer_best=True))
    assert (best.iteration, best.action_mode) == (ITERATIONS, "most_likely")


def constant_reward(*_):
    return 1.0


@pytest.mark.slow
def test_sampled_action_mode_is_rejected_for_a_dqn_checkpoint(tiny, capsys):
    _, run = train(tiny(model__type="dqn", training__num_episodes=8))
    assert "score_sampled" not in metrics_of(run)["evaluations"][-1]
    assert main(["evaluate", "--checkpoint", str(run), "--action_mode", "sampled"]) == 2
    assert "trained with dqn" in capsys.readouterr().err


def test_trainer_evaluates_with_sampled_actions_on_request():
    env = Environment({"num_agents": 3, "max_episode_length": 10})
    trainer = Trainer(env, PolicyNetwork(64, 10, hidden_sizes=(8,), seed=0), {})
    sampled = trainer.evaluate(2, action_mode="sampled")
    assert (
        trainer.evaluate(2, action_mode="sampled")
        == sampled
        != trainer.evaluate(2, action_mode="most_likely")
    )


def test_trainer_score_is_the_better_of_the_sampled_and_most_likely_action_scores():
    model = PolicyNetwork(64, 10, hidden_sizes=(8,), seed=0)
    with torch.no_grad():
        model.actor.output.bias[0] = 0.5  # the most likely action is to request nothing
    env = Environment({"num_agents": 3, "max_episode_length": 10})
    trainer = Trainer(env, model, {"training": {"evaluation_seed": 1, "evaluation_episodes": 2}})
    scores = validate(trainer.config, JointPolicy([model.actor], PolicyMapping.of(env.core)))
    assert trainer.score() == scores["score_sampled"] > scores["score_most_likely"]


def test_action_mode_option_is_rejected_for_a_heuristic(capsys):
    assert main(["evaluate", "--policy", "greedy", "--action_mode", "sampled"]) == 2
    assert "--action_mode" in capsys.readouterr().err


def set_mode(run, mode):
    file = find_checkpoint(run, prefer_best=True) / MANIFEST
    file.write_text(json.dumps({**json.loads(file.read_text()), "action_mode": mode}))


@pytest.mark.slow
def test_policy_keeps_its_action_mode_when_loaded_for_more_agents(finished):
    set_mode(finished, "sampled")
    problem = load_policy(finished).config.environment.with_value("num_agents", 5)
    policy = load_policy_for(finished, problem)
    sampled = evaluate(policy, problem, 2, 0).efficiency
    assert evaluate(policy, problem, 2, 0).efficiency.tolist() == sampled.tolist()
    policy.action_mode = "most_likely"
    assert evaluate(policy, problem, 2, 0).efficiency.tolist() != sampled.tolist()


@pytest.mark.slow
def test_checkpoint_with_an_unknown_action_mode_is_reported_as_damaged(finished):
    checkpoint = find_checkpoint(finished, prefer_best=True)
    set_mode(finished, "boldest")
    with pytest.raises(CheckpointError, match=r"damaged.*action_mode"):
        load_policy(checkpoint)


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_deploy_and_evaluate_give_the_same_efficiency_in_each_action_mode(finished, tmp_path):
    set_mode(finished, "sampled")
    earned = {}
    for options in ([], ["--action_mode", "most_likely"]):
        file = tmp_path / "deployed.json"
        given = ["deploy", "--checkpoint", str(finished), "--agents_per_actor", "2", "--json", str(file)]
        assert main([*given, *options]) == 0
        results = evaluated(finished, tmp_path, "--episodes", "1", "--heuristics", "none", *options)
        earned[results["action_mode"]] = json.loads(file.read_text())["episodes"][0]["efficiency"]
        assert earned[results["action_mode"]] == pytest.approx(results["rows"][0]["measures"]["efficiency"])
    assert earned["sampled"] != earned["most_likely"]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "mode"), [("actor_critic", "sampled"), ("dqn", "most_likely")])
def test_a_checkpoint_that_was_never_validated_acts_as_in_training(tmp_path, kind, mode):
    settings = {"model.type": kind, "training.output_dir": str(tmp_path), "training.evaluation_interval": 100}
    _, run = train(build_config("test", SHORT_EPISODES | settings), SignalAfter(1))
    last = find_checkpoint(run, prefer_best=False)
    assert read_manifest(last).score is None
    assert load_policy(last).action_mode == mode
