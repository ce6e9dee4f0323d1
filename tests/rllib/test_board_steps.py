"""AuctionPPO for agents that talk: whole steps in batches, and the gradient through the boards."""

import numpy as np
import pytest
import torch
from ray.rllib.core.columns import Columns
from ray.rllib.policy.sample_batch import MultiAgentBatch, SampleBatch

from camac_dra.environment.observations.board_rows import PackedRows
from camac_dra.models import BoardNetwork, Heard
from camac_dra.models.deciding import decide_together
from camac_dra.rllib import network_spec
from camac_dra.rllib.auction_runner import AuctionEnvRunner
from camac_dra.rllib.auctions import ConflictsToBatch
from camac_dra.rllib.board_steps import (
    OWN_SIZE,
    PERCENT_HEARD,
    STEP_ROWS,
    VIEW_SIZE,
    VIEW_START,
    check_rows,
    draw_losses,
    pack_step,
    score_spans,
)
from camac_dra.rllib.distributions import Auction
from camac_dra.rllib.episodes import LOWER_BIDS, WEIGHTS
from camac_dra.rllib.minibatches import minibatches
from camac_dra.utils.errors import ConfigurationError
from tests.rllib.test_auctions import configured, shop
from tests.talking import after_steps, random_agents, talking_config

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own


def talking(orders=6, **training):
    problem = shop(orders)
    problem["dynamics"]["options"]["observation"] = "own_route"
    config = configured(problem).training(**training)
    return config.rl_module(
        rl_module_spec=network_spec(type="timelines", hidden_sizes=[16], activation="relu")
    )


def batch_of(runner, episodes):
    runner.module["shared"].inference_only = False
    return ConflictsToBatch()(rl_module=runner.module, episodes=episodes)["shared"]


def ratios(runner, batch):
    inputs = runner.module["shared"].forward_train(batch)[Columns.ACTION_DIST_INPUTS]
    return (Auction(inputs).logp(batch[Columns.ACTIONS]) - batch[Columns.ACTION_LOGP]).exp()


@pytest.fixture(scope="module", params=[{}, {"message_dropout": 0.7, "update_share": 0.5}], ids=str)
def sampled(request):
    runner = AuctionEnvRunner(config=talking(**request.param))
    with torch.no_grad():
        for weight in runner.module["shared"].parameters():
            weight.mul_(2.0)
    return runner, runner.sample(num_episodes=16)


def test_training_scores_bids_as_the_trained_agents_do():
    config = talking_config(shapes=[[9, 5], [6, 3]])
    env = after_steps(config, 4, num_envs=4)
    decider = random_agents(config).actors[0].make_decider()
    bidders = np.nonzero(env.state.offer.most.any(axis=2))
    packed = PackedRows.of(env.observations)
    rows, spans = pack_step(packed, *bidders, np.zeros(4), np.random.default_rng(0))
    assert len(rows) == env.observations[..., -1].sum()
    scores = score_spans(decider.model, torch.from_numpy(rows), torch.from_numpy(spans))
    expected = decide_together(decider, env.observations)[..., 0][bidders]
    np.testing.assert_allclose(scores.detach(), expected, atol=1e-4)
    with pytest.raises(ConfigurationError, match="row at stake"):
        check_rows(packed, bidders[0][1:], bidders[1][1:])


def test_a_bidder_that_loses_notes_in_training_bids_as_its_actor_would():
    config = talking_config(shapes=[[11, 4]])
    env = after_steps(config, 3, num_envs=3)
    decider = random_agents(config).actors[0].make_decider()
    bidders = np.nonzero(env.state.offer.most.any(axis=2))
    losses = np.array([0.5, 0.0, 1.0])
    rows, spans = pack_step(PackedRows.of(env.observations), *bidders, losses, np.random.default_rng(0))
    scores = score_spans(decider.model, torch.from_numpy(rows), torch.from_numpy(spans)).tolist()
    for shop_index, agent, span, score in zip(*bidders, spans, scores, strict=True):
        view = rows[span[VIEW_START] : span[VIEW_START] + span[VIEW_SIZE]]
        everyone = env.observations[shop_index]
        is_heard = (everyone[:, None, 0] == view).all(axis=2).any(axis=1)
        share = (is_heard.sum() - 1) / 10
        heard = Heard(decider.prepare(everyone[None, is_heard]).message, share=share)
        assert decider.act(decider.prepare(everyone[None, [agent]]), heard) == pytest.approx(score, abs=1e-3)
        assert is_heard[agent]
    by_shop = [set(spans[bidders[0] == index, PERCENT_HEARD].tolist()) for index in range(3)]
    assert len(by_shop[0]) > 1
    assert by_shop[1:] == [{100}, {0}]


def test_half_of_the_problems_with_dropout_lose_everything():
    losses = draw_losses(0.2, 100_000, np.random.default_rng(0))
    assert [(losses > 0.0).mean(), (losses == 1.0).mean()] == pytest.approx([0.2, 0.1], abs=0.005)


def test_only_exploration_loses_notes():
    runner = AuctionEnvRunner(config=talking(message_dropout=1.0))
    exploring, greedy = (runner.sample(num_episodes=8, explore=each)[0] for each in (True, False))
    assert exploring.columns[Columns.OBS][:, PERCENT_HEARD].mean() < 100
    assert greedy.columns[Columns.OBS][:, PERCENT_HEARD].min() == 100


def test_dropout_without_notes_is_refused():
    runner = AuctionEnvRunner(config=configured(shop()).training(message_dropout=0.1))
    with pytest.raises(ConfigurationError, match="message_dropout: must be 0 unless"):
        runner.sample(num_episodes=8)


def test_the_weights_of_sampled_steps_scale_their_advantages_and_entropy():
    runner = AuctionEnvRunner(config=talking(update_share=0.4))
    (episodes,) = runner.sample(num_episodes=8)
    batch = batch_of(runner, [episodes])
    episodes.columns[WEIGHTS] = np.ones_like(episodes.columns[WEIGHTS])
    plain = batch_of(runner, [episodes])

    def entropy(rows):
        return Auction(runner.module["shared"].forward_train(rows)[Columns.ACTION_DIST_INPUTS]).entropy()

    assert batch[WEIGHTS].std() > 0.1
    torch.testing.assert_close(batch[Columns.ADVANTAGES], batch[WEIGHTS] * plain[Columns.ADVANTAGES])
    torch.testing.assert_close(entropy(batch), batch[WEIGHTS] * entropy(plain))


def test_minibatches_hold_whole_steps_and_repeat_the_sampled_probabilities(sampled):
    runner, episodes = sampled
    batch = batch_of(runner, episodes)
    whole = MultiAgentBatch({"shared": SampleBatch(batch)}, 1)
    bids_per_step = torch.bincount(batch[Columns.OBS][:, VIEW_START])
    for part in (each["shared"] for each in minibatches(whole, 50, 4, True)):
        steps, counts = part[Columns.OBS][:, VIEW_START].unique(return_counts=True)
        assert torch.equal(counts, bids_per_step[steps])
        assert part[LOWER_BIDS][-1] == 0
        torch.testing.assert_close(ratios(runner, part), torch.ones(len(part)), atol=1e-4, rtol=0.0)
    assert ratios(runner, batch).std() < 1e-4 < batch[Columns.ACTION_LOGP].std()


def test_a_learners_share_holds_only_its_rows(sampled):
    runner, (episodes, _) = sampled
    half = episodes.slice(slice(len(episodes) // 2, len(episodes)))
    assert len(half.step_rows) < 0.6 * len(episodes.step_rows)
    found = ratios(runner, batch_of(runner, [half]))
    torch.testing.assert_close(found, torch.ones_like(found), atol=1e-4, rtol=0.0)


def test_a_workers_read_only_rows_are_copied_for_torch(sampled):
    runner, (episodes, _) = sampled
    received = episodes.slice(slice(None))
    received.step_rows.flags.writeable = False
    assert not np.shares_memory(batch_of(runner, [received])[STEP_ROWS].rows.numpy(), received.step_rows)


def test_the_gradient_reaches_the_rows_of_orders_that_do_not_bid(sampled):
    batch = batch_of(*sampled)
    spans = batch[Columns.OBS]
    span = spans[(spans[:, VIEW_SIZE] - spans[:, OWN_SIZE]).argmax()]
    rows = batch[STEP_ROWS].rows.clone().requires_grad_()
    score_spans(BoardNetwork(9), rows, span[None]).sum().backward()
    start, size, _, own_size, _ = span.tolist()
    assert size > own_size
    assert rows.grad.any(dim=1).nonzero()[:, 0].tolist() == list(range(start, start + size))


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
