"""The auction learner, which learns the value of winning."""

from functools import partial

import numpy as np
import pytest
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.environment.dynamics import Dynamics, Offer, Outcome, World
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithm import ArrayAlgorithm, build_algorithm
from camac_dra.training.algorithms.auction import Auction
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.utils.errors import CapabilityError

AGENTS = 4
STEPS = 10


class Prizes(Dynamics):
    """One prize per step. Each agent observes its own value for it, and can win once per episode."""

    num_features = 2

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        return {"free": np.ones(self.cells)}

    def draw(self, rng: np.random.Generator, time: int) -> np.ndarray:
        return rng.random(self.cells)

    def offer(self, world: World, draw: np.ndarray) -> Offer:
        return Offer(world["free"], features=np.concatenate([draw, world["free"]], axis=2))

    def settle(self, world: World, draw: np.ndarray, grants: np.ndarray) -> tuple[World, Outcome]:
        nothing = np.zeros(self.cells)
        return {"free": world["free"] - grants}, Outcome(nothing, grants * draw, nothing, nothing)


def problem(**settings: object) -> Config:
    environment = {
        "num_agents": AGENTS,
        "num_resources": 1,
        "resource_limits": {"prize": 1.0},
        "max_episode_length": STEPS,
        "mechanism": "highest_bid",
        "observation_type": "field",
        "contention": 0.0,
        "max_multiple": None,
        "dynamics": {"kind": "tests.training.test_auction.Prizes"},
    }
    training = {"num_envs": 64, "num_episodes": 640, "gae_lambda": 1.0, "batch_size": 256}
    model = {"type": "auction", "hidden_sizes": [16], "gamma": 1.0, "learning_rate": 0.01}
    return build_config({"environment": {**environment, **settings}, "model": model, "training": training})


def build(config: Config) -> ArrayAlgorithm:
    return build_algorithm(config, partial(VectorEnvironment, config.environment))


@pytest.mark.slow
def test_trained_bids_increase_with_the_prize_value() -> None:
    config = problem()
    algorithm = build(config)
    before = evaluate(algorithm.joint_policy(), config, 200, 7).episodes["reward"].mean()
    for _ in range(10):
        algorithm.train()
    after = evaluate(algorithm.joint_policy(), config, 200, 7).episodes["reward"].mean()
    inputs = torch.tensor([[value, 1.0] for value in (0.1, 0.5, 0.9)])
    bids = algorithm.learner.policies["shared"].eval()(inputs)[0]
    algorithm.stop()
    assert (bids.diff() > 0.0).all()
    assert after > 1.2 * before


def test_winner_pays_the_second_price() -> None:
    algorithm = build(problem())
    fragment = algorithm.env_runner.sample()
    learner = algorithm.learner
    assert isinstance(learner, Auction)
    paid = learner._payments(fragment)
    pairs = learner._sample_pairs(fragment)
    policy = learner.policies["shared"]
    inputs = torch.from_numpy(fragment.observations[:-1])
    with torch.no_grad():
        win_value = policy(inputs.flatten(0, 2))[0].unflatten(0, inputs.shape[:3]).numpy()
    free = fragment.observations[:-1, ..., 1] > 0.0
    won = fragment.rewards > 0.0
    for t in range(AGENTS - 1):  # the last one wins without a rival
        for env_index in range(3):
            (winner,) = np.flatnonzero(won[t, env_index])
            rivals = free[t, env_index] & ~won[t, env_index]
            assert paid[t, env_index, winner] == pytest.approx(
                win_value[t, env_index, rivals].max(), abs=1e-6
            )
            assert pairs[t, env_index, winner] == 0.5
            assert (pairs[t, env_index, rivals] == -0.5).sum() == 1
    assert not paid[~won].any()
    assert not pairs[AGENTS - 1 :].any()
    algorithm.stop()


def test_agents_compete_only_within_their_group() -> None:
    groups = [
        {"name": "one", "agents": [0, 1], "limits": {"prize": 1.0}},
        {"name": "other", "agents": [2, 3], "limits": {"prize": 1.0}},
    ]
    algorithm = build(problem(constraints={"groups": groups}, resource_limits={"prize": 2.0}))
    fragment = algorithm.env_runner.sample()
    pairs = algorithm.learner._sample_pairs(fragment)  # type: ignore[attr-defined]
    algorithm.stop()
    assert (pairs[0].reshape(-1, 2, 2).sum(axis=2) == 0.0).all()  # each group has a winner and a loser
    assert (pairs[0] != 0.0).all()


def test_bids_stay_distinct_and_below_the_maximum_when_network_outputs_are_large() -> None:
    policy = build(problem()).joint_policy()
    with torch.no_grad():
        policy.actors[0].output.bias.fill_(3.0)  # type: ignore[union-attr]
        policy.actors[0].output.weight.mul_(100.0)  # type: ignore[union-attr]
    inputs = np.random.default_rng(0).random((1, 50, 2), np.float32)
    policy.team = None
    bids = policy.actions(inputs)[0, :, 0]
    assert len(np.unique(bids)) == 50
    assert 0.0 < bids.min() < bids.max() < 1.0


def test_always_inactive_agent_is_not_updated() -> None:
    algorithm = build(problem().with_value("training.policies", "per_agent"))
    fragment = algorithm.env_runner.sample()
    fragment.active[:, :, 0] = False
    metrics = algorithm.learner.learn([fragment], fragment.env_steps)
    algorithm.stop()
    assert set(metrics) == {"agent_1", "agent_2", "agent_3"}


def test_auction_requires_the_highest_bid_mechanism_and_multi_step_episodes() -> None:
    config = problem(mechanism="proportional")
    with pytest.raises(
        CapabilityError, match=r"requires environment\.mechanism to be 'highest_bid', got 'proportional'"
    ):
        Auction(config, PolicyMapping.of(VectorEnvironment(config.environment, 1)))
    config = problem(max_episode_length=1)
    with pytest.raises(CapabilityError, match="max_episode_length from 1 to at least 2"):
        Auction(config, PolicyMapping.of(VectorEnvironment(config.environment, 1)))
