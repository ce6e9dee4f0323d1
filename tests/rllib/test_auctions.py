"""The auction as an action distribution of RLlib's PPO."""

from functools import partial
from unittest.mock import Mock

import numpy as np
import pytest
import torch
from ray.rllib.core.columns import Columns
from ray.rllib.policy.sample_batch import MultiAgentBatch, SampleBatch
from torch import nn

from camac_dra.config.config_loader import build_config
from camac_dra.models import BaseModel, load_policy
from camac_dra.rllib import (
    ConflictResolution,
    ObservationScaling,
    PPOAuctions,
    RLlibEnvironment,
    network_spec,
    policies,
    save_policies,
)
from camac_dra.rllib.auction_episodes import (
    SCORES,
    AuctionEpisodes,
    Bids,
    conflict_columns,
    rollout_advantages,
    sample_steps,
    scaled_by_problem,
)
from camac_dra.rllib.auction_runner import AuctionEnvRunner
from camac_dra.rllib.auctions import ConflictsToBatch
from camac_dra.rllib.distributions import Auction
from camac_dra.rllib.episodes import LOWER_BIDS, WEIGHTS
from camac_dra.rllib.minibatches import minibatches
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.experiment import Experiment
from camac_dra.training.starting_weights import with_starting_weights
from camac_dra.utils.errors import ConfigurationError

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own
LOWER = torch.tensor([2, 1, 0, 1, 0])


class Linear(BaseModel):
    def __init__(self, input_size, output_size):
        super().__init__(input_size, output_size)
        self.layer = nn.Linear(input_size, output_size)

    def forward(self, state):
        return self.layer(state)


def shop(orders=6, machines=4):
    return {
        "dynamics": {"kind": "job_shop", "options": {"shapes": [[orders, machines]]}},
        "observation_type": "field",
        "action_type": "priority",
        "mechanism": "highest_bid",
        "contention": 0.0,
        "holding_cost": 0.0,
    }


def configured(problem, num_envs=8):
    return (
        PPOAuctions()
        .environment(RLlibEnvironment, env_config=problem)
        .multi_agent(**policies(problem))
        .callbacks([partial(ConflictResolution, "highest_bid"), ObservationScaling])
        .env_runners(num_env_runners=0, num_envs_per_env_runner=num_envs)
        .training(train_batch_size_per_learner=512, minibatch_size=512, num_epochs=2, lr=0.05, gamma=1.0)
        .debugging(seed=0)
    )


def test_each_row_is_a_softmax_over_its_own_and_the_lower_bids():
    scores = torch.tensor([1.0, 3.0, -2.0, 900.0, 901.0], requires_grad=True)
    others = torch.tensor([0.5, 0.0, 1.0, 0.0, -1.0])
    auction, other = (Auction(Auction.inputs(each, LOWER)) for each in (scores, others))
    for row, lower in enumerate(LOWER):
        ours, theirs = (each[row : row + lower + 1].log_softmax(0) for each in (scores, others))
        torch.testing.assert_close(auction.logp(None)[row], ours[0])
        torch.testing.assert_close(auction.entropy()[row], -(ours.exp() * ours).sum())
        torch.testing.assert_close(auction.kl(other)[row], (ours.exp() * (ours - theirs)).sum())
        gradient = partial(torch.autograd.grad, inputs=scores, retain_graph=True)
        torch.testing.assert_close(gradient(auction.logp(None)[row]), gradient(ours[0]))


def test_conflicts_link_bids_by_capacity_and_rank_them_down_to_the_last_winner():
    # Auction 0 has two rivals and a lone bid. In auction 1, a bundle links four bids.
    uses = np.array([[1, 0], [0, 1], [1, 0], [1, 0], [1, 1], [0, 1], [0, 1]], bool)
    values = np.array([1.0, 9.0, 2.0, 8.0, 7.0, 5.0, 6.0])
    won = np.array([0, 1, 1, 1, 0, 0, 1], bool)
    bids = Bids(np.array([0, 0, 0, 1, 1, 1, 1]), np.arange(7), values, values, uses, won)
    columns = conflict_columns(bids, np.array([[10.0, 20.0]]))
    assert columns[Columns.OBS].tolist() == [2, 0, 3, 4, 6, 5]
    assert columns[LOWER_BIDS].tolist() == [1, 0, 3, 2, 1, 0]
    assert columns[Columns.LOSS_MASK].tolist() == [1, 0, 1, 1, 1, 0]
    assert columns[Columns.ADVANTAGES].tolist() == [10, 10, 20, 20, 20, 20]
    episodes = AuctionEpisodes(columns, 10, "shared")
    assert [part.agent_steps() for part in (episodes[:5], episodes[5:])] == [2, 4]


def test_sampled_steps_keep_the_mean_gradient_and_prefer_surprising_winners():
    rng = np.random.default_rng(0)
    count = 40_000  # steps, each with two rivals
    scores = rng.normal(0.0, 3.0, (count, 2)).astype(np.float32)
    values = scores + rng.gumbel(size=scores.shape)
    won = values == values.max(axis=1, keepdims=True)
    step = np.arange(count).repeat(2)
    bids = Bids(step, step, scores.ravel(), values.ravel(), np.ones((2 * count, 1), bool), won.ravel())
    columns = conflict_columns(bids, rng.normal(size=(count, 1)))
    kept = sample_steps(columns, 0.3, rng)

    def miss(rows):
        winner, loser = rows[SCORES].reshape(-1, 2).T
        return 1.0 / (1.0 + np.exp(winner - loser))

    assert kept[LOWER_BIDS].tolist() == [1, 0] * (len(kept[SCORES]) // 2)
    assert 0.2 < len(kept[SCORES]) / len(columns[SCORES]) <= 0.3
    assert miss(kept).mean() > 2.0 * miss(columns).mean()
    assert (kept[WEIGHTS][::2] * miss(kept)).mean() == pytest.approx(miss(columns).mean(), rel=0.03)
    assert kept[WEIGHTS].mean() == pytest.approx(1.0, abs=0.08)
    assert sample_steps(columns, 1.0, rng)[SCORES] is columns[SCORES]


def test_the_baseline_is_the_mean_of_the_rollouts_of_one_problem():
    rewards = np.array([[1.0, 100.0, 3.0, 100.0], [0.0, 8.0, 4.0, 0.0]])
    assert rollout_advantages(rewards, np.arange(8), 2, 0.5).tolist() == [[-2, 2, 2, -2], [-2, 4, 2, -4]]


def test_a_rollout_that_ends_early_stays_in_the_baseline():
    rewards = np.array([[0.0, 0.0], [100.0, 0.0], [0.0, 98.0]])
    assert rollout_advantages(rewards, np.array([0, 1, 2, 3, 5]), 2, 1.0).tolist() == [[1, -1]] * 3


@pytest.mark.slow
def test_the_rollouts_that_share_a_baseline_play_one_shop():
    runner = AuctionEnvRunner(config=configured(shop(), 12).training(rollouts_per_problem=4))
    runner.sample(num_episodes=12)
    times = runner.env.core.state.world["times"].reshape(4, 3, -1)  # as in rollout_advantages
    assert (times == times[0]).all()
    assert len(np.unique(times[0], axis=0)) == 3


def test_bids_are_counted_beside_the_nominal_steps_that_size_a_batch(monkeypatch):
    runner = AuctionEnvRunner(config=configured(shop()))
    scores = Mock(wraps=runner._scores)
    monkeypatch.setattr(runner, "_scores", scores)
    runner.sample(num_episodes=8)
    num_bids = sum(len(call.args[1]) for call in scores.call_args_list)
    nominal = sum(runner.metrics.peek("num_agent_steps_sampled").values())
    assert nominal == 8 * 24 * 6  # episodes, steps and agents
    assert 0 < runner.metrics.peek("num_bids_sampled") == num_bids < nominal / 2


@pytest.mark.slow
def test_the_probability_ratio_is_one_before_the_first_update():
    runner = AuctionEnvRunner(config=configured(shop()))
    module = runner.module["shared"]
    module.inference_only = False
    for parameter in module.parameters():  # the starting weights give almost equal scores
        nn.init.normal_(parameter, std=0.1, generator=torch.Generator().manual_seed(0))
    batch = ConflictsToBatch()(rl_module=runner.module, episodes=runner.sample(num_episodes=8))["shared"]
    logp = Auction(module.forward_train(batch)[Columns.ACTION_DIST_INPUTS]).logp(batch[Columns.ACTIONS])
    ratio = (logp - batch[Columns.ACTION_LOGP]).exp()[batch[Columns.LOSS_MASK]]
    assert len(ratio) > 8
    torch.testing.assert_close(ratio, torch.ones_like(ratio))


def test_minibatches_hold_whole_conflicts():
    rows = SampleBatch({Columns.ACTIONS: torch.arange(50), LOWER_BIDS: LOWER.repeat(10)})
    parts = [part["shared"] for part in minibatches(MultiAgentBatch({"shared": rows}, 1), 10, 5, True)]
    seen = torch.cat([part[Columns.ACTIONS] for part in parts]).tolist()
    assert sorted(seen) == list(range(50)) != seen
    for part in parts:
        indices, lower = part[Columns.ACTIONS], part[LOWER_BIDS]
        assert torch.equal(indices[torch.arange(len(lower)) + lower], indices + lower)


def test_a_users_network_learns_from_python_and_is_saved(ray_cluster, tmp_path):
    config = configured(shop(), 64).rl_module(rl_module_spec=network_spec(type=Linear))
    algorithm = config.debugging(seed=7).evaluation(evaluation_interval=8, evaluation_duration=1).build_algo()
    start = next(algorithm.get_module("shared").actor.parameters()).clone()
    results = [algorithm.train() for _ in range(8)]
    samples = algorithm.env_runner.sample(num_episodes=256)
    save_policies(algorithm, tmp_path / "saved")
    algorithm.stop()
    first, last = results[0]["env_runners"], results[-1]["evaluation"]["env_runners"]
    assert last["episode_return_mean"] > first["episode_return_mean"]
    assert 0.0 < first["conflicts"]["rate"] < 1.0
    policy = load_policy(tmp_path / "saved", trust=True)
    assert evaluate(policy, policy.config, 100, 0).means()["gap"] < 0.15  # random bids: 0.3
    assert torch.equal(next(with_starting_weights(policy).actors[0].parameters()), start)

    # The conflict resolver picks the favourite as often as the distribution says.
    scores, lower, won = (
        np.concatenate([each.columns[name] for each in samples])
        for name in (SCORES, LOWER_BIDS, Columns.ACTIONS)
    )
    conflicts = np.split(scores, np.flatnonzero(lower == 0)[:-1] + 1)
    assert won.sum() == len(conflicts)
    expected = np.mean([1.0 / np.exp(each - each.max()).sum() for each in conflicts])
    assert np.mean([each.argmax() == 0 for each in conflicts]) == pytest.approx(expected, abs=0.025)


def test_episodes_without_a_conflict_leave_the_weights_alone(ray_cluster):
    algorithm = configured(shop(orders=1), 128).build_algo()
    before = algorithm.get_module("shared").actor.inference_weights()
    algorithm.train()
    after = algorithm.get_module("shared").actor.inference_weights()
    algorithm.stop()
    torch.testing.assert_close(after, before)


@pytest.mark.parametrize("name", ["cloud", "manufacturing", "default"])
def test_other_scenarios_train_from_yaml(ray_cluster, tmp_path, name):
    settings = {
        "environment.mechanism": "highest_bid",
        "environment.contention": 0.0,
        "environment.max_episode_length": 48,
        "model": {"type": "tests.rllib.test_auctions.Linear"},
        "training": {"trainer": "rllib", "algorithm": "AuctionPPO", "total_envs": 5, "num_episodes": 16},
        "training.output_dir": str(tmp_path),
    }
    with Experiment.start(build_config(name, settings)) as experiment:
        result = experiment.algorithm.train()
        assert experiment.algorithm.counters.episodes == 8
    assert result["learners"]["shared"]["entropy"] > 0.0
    assert result["learners"]["shared"]["gradient_norm"] > 0.0


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("environment.mechanism", "proportional"),
        ("environment.contention", 1.0),
        ("training.policies", "per_agent"),
        ("training.rollouts_per_problem", 1),
        ("coordination.protocol", "gossip"),
        ("model.recurrent_size", 8),
    ],
)
def test_settings_that_break_the_auction_are_refused(setting, value):
    with pytest.raises(ConfigurationError, match=f"{setting}.*must be"):
        build_config("job_shop", {setting: value})


@pytest.mark.parametrize("options", [{"rollouts_per_problem": 3}, {"use_critic": True}])
def test_rllib_options_that_break_the_baseline_are_refused(options):
    with pytest.raises(ConfigurationError, match=next(iter(options))):
        configured(shop()).training(**options).validate()


def test_problems_of_any_scale_get_advantages_of_about_one():
    returns = np.array([[100.0, 10.0, 5.0, 300.0, 30.0, 5.0]])  # two rollouts of three problems
    scaled = scaled_by_problem(rollout_advantages(returns, np.arange(6), 2, 1.0), 2)
    np.testing.assert_allclose(scaled, [[-1, -1, 0, 1, 1, 0]], atol=0.1)
    assert not scaled_by_problem(np.zeros((1, 6)), 2).any()
