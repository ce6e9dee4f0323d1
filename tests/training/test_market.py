"""The market learner, which learns the value of waiting."""

from dataclasses import replace
from functools import partial

import numpy as np
import pytest
import torch
from scipy.special import expit

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.environment.allocation.market import PRICES, clear_market, demand_curves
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
from camac_dra.utils.errors import CapabilityError, ConfigurationError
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


def served_unit_by_unit(gain: np.ndarray, price: float, pending: float) -> float:
    """Compute `served` for one queue, with a loop over its units."""
    share = expit((gain - price) / 0.025)
    total = max(pending - (LENGTHS - 1), 0.0) * share[-1]
    for unit in range(LENGTHS - 1):
        total += np.clip(pending - unit, 0.0, 1.0) * (share[unit] + share[unit + 1]) / 2.0
    return float(total)


@pytest.mark.parametrize("price_shape", [(), (4,), (7, 1), (2, 1, 1)])
def test_served_work_equals_the_sum_over_the_units_of_the_queue(price_shape: tuple[int, ...]) -> None:
    rng = np.random.default_rng(0)
    gain = np.sort(rng.normal(0.1, 0.1, (4, LENGTHS + 1))) * np.array([1.0, 1.0, 50.0, -50.0])[:, None]
    price = rng.uniform(0.0, 0.2, price_shape)
    pending = np.array([0.0, 0.3, 1.0, 4.6, 7.9, 8.0, 20.5])[:, None]
    expected = np.vectorize(served_unit_by_unit, signature="(l),(),()->()")(gain, price, pending)
    found = served(torch.tensor(gain), torch.tensor(price), torch.tensor(pending))
    np.testing.assert_allclose(found, expected, atol=1e-10)


def test_bids_are_the_served_share_of_each_queue_by_price_and_resource() -> None:
    learner, fragment = learner_and_episode(problem())
    network = learner.policies["shared"].torso
    x = torch.from_numpy(fragment.observations[STEPS - 1, 0])  # (n, F)
    gain = 0.3 * torch.rand((3, 2, LENGTHS + 1), generator=torch.Generator().manual_seed(0))
    bids = network.bids(x, gain).unflatten(1, (len(PRICES), 2))
    queues = fragment.seen[-1].pending[0] / learner._constraints.fair_share / float(network.queue_unit)
    for agent, price, resource in np.ndindex(*bids.shape):
        queue = queues[agent, resource]
        taken = served_unit_by_unit(gain[agent, resource].numpy(), PRICES[price], queue)
        assert bids[agent, price, resource] == pytest.approx(taken / max(queue, 1e-6), abs=1e-5)


def test_gains_computed_in_chunks_equal_those_of_each_step(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("camac_dra.training.algorithms.market._CHUNK_ROWS", 5)
    learner, fragment = learner_and_episode(problem())
    network = learner.policies["shared"].torso
    _, gains = learner._inputs_and_gains("shared", fragment)
    memory = torch.zeros(6, network.memory_size)
    for observed, found in zip(torch.from_numpy(fragment.observations[:-1]), gains, strict=True):
        x = observed.flatten(0, 1)
        features, memory = network.build_features(x, memory)
        expected = network.gain(x, network.waiting(features)).unflatten(0, (2, 3))
        np.testing.assert_allclose(found, expected, atol=1e-6)


OVERLAPPING_GROUPS = [
    {"name": "left", "agents": ["agent_0", "agent_1"], "limits": {"a": 4.0}},
    {"name": "right", "agents": ["agent_1", "agent_2"], "limits": {"a": 5.0, "b": 3.0}},
]


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"environment.constraints.groups": OVERLAPPING_GROUPS},
        {"environment.constraints.agent_limits": {"a": 4.0}},
        {"environment.dynamics.synthetic.yield_low": 0.6},
        {"environment.dynamics.synthetic.leave_probability": 0.2},
        {"environment.dynamics.synthetic.outage_probability": 0.3},
        {"environment.message_loss": 0.3},
        {"coordination.protocol": "distributed_consensus"},
        {"coordination.protocol": "distributed_consensus", "environment.topology": "ring"},
    ],
    ids=lambda settings: ",".join(name.rpartition(".")[2] for name in settings),
)
def test_recorded_premiums_equal_those_from_clearing_the_bids_again(settings: dict[str, object]) -> None:
    scarce = {"environment.dynamics.synthetic.load": 4.0, "environment.weights": [3.0, 4.0, 5.0]}
    overrides = {**scarce, "model.hidden_sizes": [8], "training.num_envs": 2, **settings}
    config = build_config(problem().model_dump(exclude_defaults=True), overrides)
    algorithm = build_algorithm(config, partial(VectorEnvironment, config.environment))
    learner = algorithm.learner
    for _ in range(2):  # the second episode follows an automatic reset
        fragment = algorithm.env_runner.sample()
        premiums = [learner._premium(fragment, t) for t in range(STEPS)]
        assert np.any(premiums[:-1])
        for state, bids, premium in zip(fragment.seen, fragment.actions, premiums, strict=True):
            demand = demand_curves(bids, state.offer.most, state.pending)
            expected = clear_market(demand, state.capacity, learner._constraints.groups)[1]
            np.testing.assert_allclose(premium, expected, atol=1e-6)
    algorithm.stop()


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
    config = build_config(requested, refuse_unused="none")
    assert config.environment.observation_type == "partial"
    assert config.environment.mechanism == "proportional"
    assert config.environment.reward_function == "efficiency"
    assert (config.model.gamma, config.training.gae_lambda) == (
        Config().model.gamma,
        Config().training.gae_lambda,
    )


def test_network_body_settings_are_applied_and_validated(capsys: pytest.CaptureFixture[str]) -> None:
    model = {"type": "market", "body": "gnn", "num_heads": 2, "hidden_sizes": [6], "message_size": 3}
    config = build_config({"model": model}, refuse_unused="none")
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
            "model.learning_rate": 0.01,
            "training.num_episodes": 200,
            "training.num_epochs": 4,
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
