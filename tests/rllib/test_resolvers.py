"""`PPOAuctions` with a user's conflict resolver."""

from functools import partial
from itertools import permutations
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from ray.rllib.core.columns import Columns

from camac_dra.config.config_loader import build_config
from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.environment import VectorEnvironment
from camac_dra.environment.allocation import get_mechanism
from camac_dra.environment.dynamics import Dynamics, Offer, Outcome
from camac_dra.models import load_policy
from camac_dra.rllib import ConflictResolution, save_policies
from camac_dra.rllib.auction_episodes import SCORES
from camac_dra.rllib.auction_runner import AuctionEnvRunner
from camac_dra.rllib.distributions import Auction
from camac_dra.rllib.episodes import LOWER_BIDS
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.utils.errors import ConfigurationError
from tests.rllib.test_auctions import configured, shop
from tests.training.test_score_metric import compared

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own
SIZES = np.array([[1.0, 0.0], [2.0, 0.0], [1.0, 0.0], [0.0, 1.0]])  # the last job has a resource to itself
VALUES = np.array([1.0, 0.5, 4.0, 2.0])  # per unit
RANKINGS = np.array(list(permutations(range(4))))  # each from the highest bid down


class Jobs(Dynamics):
    """Four jobs, each of which observes only its one-hot id."""

    num_features = 4

    def begin(self, rng, episode):
        return {"size": np.tile(SIZES, (self.num_envs, 1, 1))}

    def draw(self, rng, time):
        return None

    def offer(self, world, draw):
        return Offer(world["size"], features=np.tile(np.eye(4), (len(world["size"]), 1, 1)))

    def settle(self, world, draw, grants):
        worth = VALUES[:, None]
        return world, Outcome(world["size"] * worth, grants * worth, 0.0 * grants, 0.0 * grants)


PROBLEM = {
    "dynamics": {"kind": f"{__name__}.Jobs"},
    "num_agents": 4,
    "num_resources": 2,
    "resource_limits": {"a": 2.0, "b": 2.0},
    "max_episode_length": 1,
    "observation_type": "field",
    "action_type": "priority",
    "contention": 0.0,
}


def bids_of(requests, most):
    return requests.sum(axis=2) / np.maximum(most.sum(axis=2), 1e-9)


def serve_ranks(ranks, requests, most):
    rank = (-bids_of(requests, most)).argsort(axis=1).argsort(axis=1)
    return requests * np.isin(rank, ranks)[..., None]


def delegate(requests, capacity, groups, **extras):
    return get_mechanism("highest_bid")(requests, capacity, groups, **extras)


def delegate_without_extras(requests, capacity, groups):
    return get_mechanism("highest_bid")(requests, capacity, groups)


def top_two(requests, capacity, groups, most):
    return serve_ranks([0, 1], requests, most)


def second(requests, capacity, groups, most):
    return serve_ranks([1], requests, most)


def lowest(requests, capacity, groups, most):
    return get_mechanism("whole")(most * (requests > 0.0), capacity, groups, order=bids_of(requests, most))


def remainder(requests, capacity, groups, most):
    return get_mechanism("first_come")(most, capacity, groups, order=-bids_of(requests, most))


def pro_rata(requests, capacity, groups):
    return get_mechanism("proportional")(requests, capacity, groups)


def reserve_price(requests, capacity, groups, most):
    return delegate(requests * (requests > 0.6 * most), capacity, groups, most=most)


def low_reserve_price(requests, capacity, groups, most):  # below the agents' bids, but not the baselines'
    return delegate(requests * (requests > 0.3 * most), capacity, groups, most=most)


def clear_margin(requests, capacity, groups, most):
    *_, runner_up, best = np.sort(bids_of(requests, most), axis=1).T
    return serve_ranks([0], requests, most) * (best - runner_up > 0.1)[:, None, None]


def runner_for(resolver, problem=PROBLEM):
    config = configured(problem, len(RANKINGS)).callbacks(partial(ConflictResolution, resolver))
    return AuctionEnvRunner(config=config.training(rollouts_per_problem=len(RANKINGS)))


@pytest.mark.slow
@pytest.mark.parametrize("resolver", ["highest_bid", delegate, top_two, second, lowest, remainder])
def test_the_expected_gradient_is_that_of_the_expected_return(resolver, monkeypatch):
    scores = torch.tensor([0.3, -0.5, 0.9, 0.1], requires_grad=True)
    ranked = scores[torch.from_numpy(RANKINGS)]
    probabilities = (ranked - ranked.flip(1).logcumsumexp(1).flip(1)).sum(1).exp()
    returns = []

    def weighted_returns(rewards, *_):
        returns.append(torch.tensor(rewards[0]))
        return rewards * probabilities.detach().numpy()

    # Each environment plays one of the rankings.
    monkeypatch.setattr("camac_dra.rllib.auction_runner.rollout_advantages", weighted_returns)
    runner = runner_for(resolver)
    runner._scores = lambda *_: np.tile(np.arange(4, dtype=np.float32), len(RANKINGS))  # to identify the jobs
    noise = -10.0 * RANKINGS.argsort(axis=1).ravel()
    runner._noise = SimpleNamespace(gumbel=lambda size: noise, random=np.random.default_rng(0).random)
    (episodes,) = runner.sample(num_episodes=len(RANKINGS))

    rows = {name: torch.from_numpy(column) for name, column in episodes.columns.items()}
    logp = Auction(Auction.inputs(scores[rows[SCORES].long()], rows[LOWER_BIDS])).logp(None)
    (estimate,) = torch.autograd.grad(
        (logp * rows[Columns.ADVANTAGES])[rows[Columns.LOSS_MASK]].sum(), scores
    )
    (exact,) = torch.autograd.grad((probabilities * returns[0]).sum(), scores)
    assert exact.abs().max() > 0.01
    torch.testing.assert_close(estimate, exact)


@pytest.mark.slow
@pytest.mark.parametrize(
    "resolver", [pro_rata, reserve_price, low_reserve_price, clear_margin, delegate_without_extras]
)
def test_a_resolver_that_uses_the_values_of_bids_is_refused(resolver):
    with pytest.raises(ConfigurationError, match=f"{resolver.__name__}.*only on the ranking"):
        runner_for(resolver).sample(num_episodes=len(RANKINGS))


@pytest.mark.parametrize("resolver", [delegate, delegate_without_extras])
def test_a_resolver_that_calls_highest_bid_makes_its_schedules(resolver):
    build_config("job_shop", {"environment.mechanism": f"{__name__}.{resolver.__name__}"})
    makespans = []
    for mechanism in ("highest_bid", resolver):
        env = VectorEnvironment({**shop(), "mechanism": mechanism}, 8, autoreset=False)
        env.reset(0)
        rng = np.random.default_rng(0)
        while not (result := env.step(rng.random((8, env.num_agents, 1)))).done.any():
            pass
        makespans.append([episode["makespan"] for episode in result.episodes])
    assert makespans[0] == makespans[1]


def test_the_comparison_says_that_baselines_expect_the_highest_bid_to_win():
    config = build_config({"environment": {**PROBLEM, "mechanism": second, "custom_auction": True}})
    comparison = compared(config, task_for(config).heuristics()["random"]())
    assert "as if the highest bid won" in " ".join(comparison.data_caveats())


def test_a_partial_grant_that_equals_the_bid_stays_partial():
    env = VectorEnvironment({**PROBLEM, "mechanism": remainder, "custom_auction": True})
    env.reset()
    grants = env.step(np.array([[[0.9], [0.5], [0.1], [0.1]]])).info["grants"]
    assert grants[0].sum(axis=1).tolist() == [1, 1, 0, 1]


def test_without_an_auction_a_resolver_grants_at_most_the_requests():
    grants = []
    for mechanism in ("proportional", pro_rata):
        env = VectorEnvironment({**PROBLEM, "mechanism": mechanism})
        env.reset()
        grants.append(env.step(np.full((1, 4, 1), 0.2)).info["grants"])
    np.testing.assert_allclose(*grants)
    assert (grants[1] < SIZES).any()


def test_auction_ppo_implies_the_auction_and_other_settings_refuse_it():
    settings = {"environment": {**PROBLEM, "mechanism": f"{__name__}.second"}}
    auctions = {"training.trainer": "rllib", "training.algorithm": "AuctionPPO"}
    assert not build_config(settings).environment.has_auctions
    assert build_config(settings, auctions).environment.has_auctions
    with pytest.raises(ConfigurationError, match=r"contention: must be 0\.0 with custom_auction"):
        build_config(settings, {"environment.custom_auction": True, "environment.contention": 1.0})


@pytest.mark.slow
def test_agents_learn_to_bid_second_and_keep_their_resolver(ray_cluster, tmp_path):
    config = configured(PROBLEM, 128).callbacks(partial(ConflictResolution, second))
    algorithm = config.training(train_batch_size_per_learner=128, minibatch_size=128, lr=0.01).build_algo()
    for _ in range(15):
        algorithm.train()
    save_policies(algorithm, tmp_path / "saved")
    algorithm.stop()
    policy = load_policy(tmp_path / "saved", trust=True)
    plant = SimulatedPlant(policy.config.environment, seed=0)
    requests = policy.requests(plant.env)[0]
    assert plant.allocate(requests).sum(axis=1).tolist() == [0, 0, 1, 0]
    assert evaluate(policy, policy.config, 2, 0).means()["earned"] == pytest.approx(
        plant.apply(plant.allocate(requests)).rewards.sum()
    )
