"""AuctionPPO for agents that talk: whole steps in batches, and the gradient through the boards."""

import numpy as np
import pytest
import torch
from ray.rllib.core.columns import Columns
from ray.rllib.policy.sample_batch import MultiAgentBatch, SampleBatch

from camac_dra.models import BoardNetwork
from camac_dra.models.deciding import decide_together
from camac_dra.rllib import network_spec
from camac_dra.rllib.auction_runner import AuctionEnvRunner
from camac_dra.rllib.auctions import ConflictsToBatch
from camac_dra.rllib.board_steps import STEP_ROWS, STEP_START, pack_step, score_spans
from camac_dra.rllib.distributions import Auction
from camac_dra.rllib.minibatches import minibatches
from camac_dra.utils.errors import ConfigurationError
from tests.rllib.test_auctions import configured, shop
from tests.talking import after_steps, random_agents, talking_config

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own


def talking(orders=6, **training):
    problem = shop(orders)
    problem["dynamics"]["options"]["observation"] = "own_route"
    config = configured(problem).training(**training)
    return config.rl_module(rl_module_spec=network_spec(type=BoardNetwork, hidden_sizes=[16]))


def batch_of(runner, episodes):
    runner.module["shared"].inference_only = False
    return ConflictsToBatch()(rl_module=runner.module, episodes=episodes)["shared"]


def ratios(runner, batch):
    inputs = runner.module["shared"].forward_train(batch)[Columns.ACTION_DIST_INPUTS]
    return (Auction(inputs).logp(batch[Columns.ACTIONS]) - batch[Columns.ACTION_LOGP]).exp()


@pytest.fixture(scope="module")
def sampled():
    runner = AuctionEnvRunner(config=talking())
    with torch.no_grad():
        for weight in runner.module["shared"].parameters():
            weight.mul_(2.0)
    return runner, runner.sample(num_episodes=16)


def test_training_scores_bids_as_the_trained_agents_do():
    config = talking_config(shapes=[[9, 5], [6, 3]])
    env = after_steps(config, 4, num_envs=4)
    decider = random_agents(config).actors[0].make_decider()
    bidders = np.nonzero(env.state.offer.most.any(axis=2))
    rows, spans = pack_step(env.observations, *bidders)
    assert len(rows) == env.observations[..., -1].sum()
    scores = score_spans(decider.model, torch.from_numpy(rows), torch.from_numpy(spans))
    expected = decide_together(decider, env.observations)[..., 0][bidders]
    np.testing.assert_allclose(scores.detach(), expected, atol=1e-4)
    with pytest.raises(ConfigurationError, match="row at stake"):
        pack_step(env.observations, bidders[0][1:], bidders[1][1:])


def test_minibatches_hold_whole_steps_and_repeat_the_sampled_probabilities(sampled):
    runner, episodes = sampled
    batch = batch_of(runner, episodes)
    whole = MultiAgentBatch({"shared": SampleBatch(batch)}, 1)
    bids_per_step = torch.bincount(batch[Columns.OBS][:, STEP_START])
    for part in (each["shared"] for each in minibatches(whole, 50, 4, True)):
        steps, counts = part[Columns.OBS][:, STEP_START].unique(return_counts=True)
        assert torch.equal(counts, bids_per_step[steps])
        torch.testing.assert_close(ratios(runner, part), torch.ones(len(part)), atol=1e-4, rtol=0.0)
    assert ratios(runner, batch).std() < 1e-4 < batch[Columns.ACTION_LOGP].std()


def test_a_learners_share_holds_only_its_rows(sampled):
    runner, (episodes, _) = sampled
    half = episodes.slice(slice(len(episodes) // 2, len(episodes)))
    assert len(half.step_rows) < 0.6 * len(episodes.step_rows)
    found = ratios(runner, batch_of(runner, [half]))
    torch.testing.assert_close(found, torch.ones_like(found), atol=1e-4, rtol=0.0)


def test_the_gradient_reaches_the_rows_of_orders_that_do_not_bid(sampled):
    runner, episodes = sampled
    batch = batch_of(runner, episodes)
    step_start, step_end, own_start, own_end = batch[Columns.OBS][0].tolist()
    rows = batch[STEP_ROWS].rows.clone().requires_grad_()
    score_spans(runner.module["shared"].actor.torso.model, rows, batch[Columns.OBS][:1]).sum().backward()
    assert step_end - step_start > own_end - own_start
    assert rows.grad.any(dim=1).nonzero()[:, 0].tolist() == list(range(step_start, step_end))


def test_scaling_by_problem_gives_every_shop_advantages_of_about_one():
    def spread(**training):
        (episodes,) = AuctionEnvRunner(config=talking(**training)).sample(num_episodes=8)
        return episodes.columns[Columns.ADVANTAGES].std()

    assert spread(scale_by_problem=True) == pytest.approx(1.0, abs=0.2)
    assert spread() != pytest.approx(1.0, abs=0.2)


def test_episodes_without_a_conflict_leave_the_weights_alone(ray_cluster):
    algorithm = talking(orders=1, train_batch_size_per_learner=32, minibatch_size=32).build_algo()
    before = algorithm.get_module("shared").actor.inference_weights()
    algorithm.train()
    after = algorithm.get_module("shared").actor.inference_weights()
    algorithm.stop()
    torch.testing.assert_close(after, before)
