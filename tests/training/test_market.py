"""The market learner, which learns the value of waiting."""

from dataclasses import replace
from functools import partial

import numpy as np
import pytest
import torch

from camac_dra.environment.allocation.market import PRICES
from camac_dra.environment.dynamics import Dynamics, Offer, Outcome, World
from camac_dra.environment.rewards.objective import Objective
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics import HEURISTICS
from camac_dra.models.networks.bidding import LENGTHS, served
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithm import build_algorithm
from camac_dra.training.algorithms.learner import Fragment
from camac_dra.training.algorithms.market import Market
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.utils.config.config_loader import build_config
from camac_dra.utils.errors import CapabilityError, ConfigurationError
from camac_dra.utils.schema import Config
from camac_dra.utils.time_limit import time_limit

STEPS = 12


class Machines(Dynamics):
    """A scenario without queues."""

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        return {}

    def draw(self, rng: np.random.Generator, time: int) -> None:
        return None

    def offer(self, world: World, draw: None) -> Offer:
        return Offer(np.ones(self.cells))

    def settle(self, world: World, draw: None, grants: np.ndarray) -> tuple[World, Outcome]:
        return {}, Outcome(np.ones(self.cells), grants, np.zeros(self.cells), np.zeros(self.cells))


def problem(**environment: object) -> Config:
    usual = {"num_agents": 3, "num_resources": 2, "resource_limits": {"a": 10.0, "b": 10.0}}
    whole = {**usual, "max_episode_length": STEPS, **environment}
    return build_config({"environment": whole, "model": {"type": "market"}})


def learner_and_episode(config: Config) -> tuple[Market, Fragment]:
    """Return a learner, and an episode in which all agents make the same bids."""
    env = VectorEnvironment(config.environment, 2, autoreset=False)
    learner = Market(config, PolicyMapping.of(env))
    shape = (2, env.num_agents, *env.single_action_space.shape)
    bids = np.broadcast_to((0.7 * np.exp(-PRICES))[:, None], shape).astype(np.float32)
    observations = [env.reset(4)]
    seen = []
    for _ in range(STEPS):
        seen.append(env.state)
        observations.append(env.step(bids).observations)
    cells = (STEPS, 2, env.num_agents)
    fragment = Fragment(
        observations=np.stack(observations),
        actions=np.stack([bids] * STEPS),
        log_probs=np.zeros(cells, np.float32),
        rewards=np.zeros(cells, np.float32),
        terminated=np.zeros(cells, bool),
        active=np.ones(cells, bool),
        done=np.arange(STEPS)[:, None].repeat(2, 1) == STEPS - 1,
        final_observations=observations[-1],
        episodes=[],
        seen=tuple(seen),
    )
    return learner, fragment


@pytest.mark.parametrize(
    "events", [{}, {"yield_low": 0.6, "leave_probability": 0.1, "outage_probability": 0.2}]
)
def test_hindsight_targets_equal_the_simulated_marginal_value_of_queued_work(
    events: dict[str, float],
) -> None:
    """Both methods are exact if the gain from service is the same at every queue length."""
    config = problem(dynamics={"synthetic": {"load": 0.8, **events}})
    learner, fragment = learner_and_episode(config)
    rng = np.random.default_rng(0)
    gain = np.repeat(rng.normal(0.05, 0.05, (STEPS, 2, 3, 2, 1)), LENGTHS + 1, -1)
    targets = learner._compute_targets(fragment, gain)
    dynamics = learner._dynamics
    constraints = learner._constraints
    mean = config.environment.mean_weight
    share = constraints.fair_share

    def earned(first: int, more: float) -> np.ndarray:
        """Return the reward from step ``first`` onwards, with 2 + ``more`` fair shares in each queue."""
        total = np.zeros((2, 3, 2))
        for t in range(first, STEPS):
            state = fragment.seen[t]
            draw = state.draw
            grants = np.zeros((2, 3, 2))
            paid = np.broadcast_to(learner._premium(fragment, t), grants.shape)
            if t == first:
                world = {"waiting": (2.0 + more) * np.ones((2, 1, 1)) * share}
                draw = replace(draw, arrivals=grants)
            else:
                offer = dynamics.offer(world, draw)
                tensors = (torch.from_numpy(a.copy()) for a in (gain[t], paid, offer.pending / share))
                taken = served(*tensors).numpy() * share / np.maximum(offer.pending, 1e-9)
                grants = np.minimum(taken * np.maximum(offer.most, offer.pending), offer.most)
            world, outcome = dynamics.settle(world, draw, grants)
            objective = Objective.of(state.weights, constraints, config.environment)
            price = state.price + paid * mean
            total += objective.by_resource(price, grants, outcome) / (objective.price * share * mean)
        return total

    for first in (0, 3, STEPS - 1):
        expected = (earned(first, 0.0) - earned(first, -1e-4)) / 1e-4
        np.testing.assert_allclose(targets[first, ..., 2], expected, atol=1e-5)


@pytest.mark.slow
@pytest.mark.parametrize(
    "body", [None, "attention", "gnn", "communication", "tests.training.custom_model.CustomModel"]
)
def test_bids_decrease_with_price_and_never_exceed_the_queue(body: str | None) -> None:
    learner, fragment = learner_and_episode(problem().with_value("model.body", body))
    learner.learn([fragment], 2 * STEPS)
    policy = learner.policies["shared"]
    observations = torch.from_numpy(fragment.observations[:-1]).flatten(0, 2)
    with torch.no_grad():
        bids = policy(observations).t().unflatten(1, (len(PRICES), 2))
    assert ((bids >= 0.0) & (bids <= 1.0)).all()
    assert (bids.diff(dim=1) <= 1e-6).all()


def test_attention_across_resources_is_permutation_equivariant() -> None:
    learner, fragment = learner_and_episode(problem().with_value("model.body", "attention"))
    seen, _ = learner._inputs_and_gains("shared", fragment)  # (rows, R, S)
    network = learner.policies["shared"].torso
    changed = seen.clone()
    changed[:, 1] += 1.0
    with torch.no_grad():
        before, after, turned = (network.waiting(x) for x in (seen, changed, seen.flip(1)))
    assert not torch.allclose(before[:, 0], after[:, 0])
    torch.testing.assert_close(turned.flip(1), before)


def test_scenario_without_queues_is_rejected() -> None:
    config = problem(dynamics={"kind": "tests.training.test_market.Machines"})
    with pytest.raises(CapabilityError, match="learns the value of waiting in a queue"):
        Market(config, PolicyMapping.of(VectorEnvironment(config.environment, 1)))


def test_settings_that_the_market_model_ignores_are_reset_to_their_defaults() -> None:
    requested = {
        "environment": {"observation_type": "graph", "mechanism": "equal", "reward_function": "fairness"},
        "model": {"type": "market", "gamma": 0.5},
        "training": {"gae_lambda": 0.3},
    }
    config = build_config(requested)
    assert config.environment.observation_type == "partial"
    assert config.environment.mechanism == "proportional"
    assert config.environment.reward_function == "efficiency"
    assert (config.model.gamma, config.training.gae_lambda) == (
        Config().model.gamma,
        Config().training.gae_lambda,
    )


def test_network_body_settings_are_applied_and_validated(capsys: pytest.CaptureFixture[str]) -> None:
    model = {"type": "market", "body": "gnn", "num_heads": 2, "hidden_sizes": [6], "message_size": 3}
    config = build_config({"model": model})
    assert (config.model.num_heads, config.model.message_size) == (2, Config().model.message_size)
    with pytest.raises(ConfigurationError, match=r"num_heads: must divide model\.hidden_sizes \(\[5\]\)"):
        build_config({"model": {**model, "hidden_sizes": [5]}})
    with pytest.raises(ConfigurationError, match=r"model\.body: must be one of attention, gnn"):
        build_config({"model": {"type": "market", "body": "atention"}})


def test_settings_implied_by_the_market_model_are_accepted_silently(
    capsys: pytest.CaptureFixture[str],
) -> None:
    config = build_config("rllib_configs/market.yaml")
    assert build_config(config.model_dump()).model_dump() == config.model_dump()
    assert "no effect" not in "".join(capsys.readouterr())
    assert problem().coordination.protocol == "centralized"


def test_bid_actions_require_the_market_model() -> None:
    config = build_config({"environment": {"action_type": "bids"}})
    with pytest.raises(ConfigurationError, match=r"'bids' needs model\.type market, got actor_critic"):
        build_algorithm(config, partial(VectorEnvironment, config.environment))


def test_leontief_coupling_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match="coupling: 'leontief' cannot be used when agents trade"):
        problem(coupling="leontief")


@pytest.mark.slow
def test_trained_agents_beat_coordinated_greedy_agents() -> None:
    config = build_config(
        None,
        {
            "environment.num_resources": 1,
            "environment.resource_limits": {"cpu": 100.0},
            "environment.max_episode_length": 50,
            "model.type": "market",
            "model.hidden_sizes": [64, 64],
            "model.learning_rate": 0.005,
            "training.num_episodes": 200,
            "training.num_epochs": 10,
            "training.batch_size": 512,
        },
    )
    algorithm = build_algorithm(config, partial(VectorEnvironment, config.environment))
    for _ in range(4):
        algorithm.train()
    trained, greedy = (
        evaluate(policy, config, 20, 7).episodes["efficiency"].mean()
        for policy in (algorithm.joint_policy(), HEURISTICS["greedy_agreed"]())
    )
    algorithm.stop()
    assert trained > 1.05 * greedy


def test_sampling_starts_new_episodes_after_being_interrupted_by_the_time_limit() -> None:
    config = problem().with_value("training.num_envs", 2)
    algorithm, resumed = (
        build_algorithm(config, partial(VectorEnvironment, config.environment)) for _ in range(2)
    )
    with time_limit(0.0):
        assert len(algorithm.env_runner.sample().done) == 1
    resumed.set_training_state(algorithm.get_training_state())
    for one in (algorithm, resumed):
        assert one.env_runner.sample().done[-1].all()
        one.stop()
