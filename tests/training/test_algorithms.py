"""Behaviour common to all algorithms: learning, reproducibility, exact resume and divergence recovery."""

import io
from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces

from camac_dra.utils.errors import CapabilityError, ConfigurationError, TrainingDivergedError
from tests.training.cart_pole import CartPoles
from tests.training.small_algorithms import BOX, EVERYTHING, KINDS, Make, curve, same, weights
from tests.training.small_runs import assert_equal_states

INACTIVE_AGENTS = {"absent": True, "terminate": True}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "environment", "settings"),
    [
        ("actor_critic", {"absent": True}, {}),
        ("actor_critic", {"action_space": spaces.MultiDiscrete([3, 5])}, {"activation": "tanh"}),
        ("actor_critic", {"action_space": spaces.Box(-1, 1, (1,), np.float32)}, {"activation": "elu"}),
        ("policy_gradient", {}, {"num_epochs": 1, "batch_size": 128, "learning_rate": 2e-2}),
        ("dqn", INACTIVE_AGENTS, {"n_step": 3}),
        (
            "dqn",
            {"action_space": spaces.MultiDiscrete([3, 5])},
            {"policies": "per_agent", "batch_size": 128, "learning_rate": 1e-2},
        ),
        ("sac", {"absent": True}, {}),
    ],
)
def test_algorithm_learns_the_toy_task(
    make: Make, kind: str, environment: dict[str, Any], settings: dict[str, Any]
) -> None:
    algorithm = make(
        environment,
        kind,
        **{
            "num_envs": 16,
            "fragment_length": 20,
            "learning_rate": 8e-3,
            "batch_size": 320,
            "num_epochs": 4,
            "gamma": 0.8,
            "normalize_observations": True,
            "normalize_returns": True,
            "env_steps": 4_000,
            **settings,
        },
    )
    distances = []
    for _ in range(12):
        algorithm.train()
        distances.append(np.mean([episode["distance"] for episode in algorithm.episodes]))
    assert np.mean(distances[-3:]) < 0.7 * distances[0]


@pytest.mark.slow
@pytest.mark.parametrize("policies", ["shared", "per_agent"])
@pytest.mark.parametrize("kind", KINDS)
def test_the_same_seed_gives_the_same_learning_curve(make: Make, kind: str, policies: str) -> None:
    settings = {**EVERYTHING, "policies": policies, "num_epochs": 1}
    one, two = (make(INACTIVE_AGENTS, kind, seed=7, **settings) for _ in range(2))
    expected = curve(one, 4)
    assert curve(two, 4) == expected
    assert same(weights(one), weights(two))
    assert curve(make(INACTIVE_AGENTS, kind, seed=8, **settings), 1) != expected[:1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "settings"),
    [
        ("actor_critic", {"policies": "per_agent", **EVERYTHING, "optimizer": "rmsprop"}),
        ("actor_critic", {"optimizer": "sgd", "recurrent_size": 4}),
        ("dqn", {"policies": "per_agent", **EVERYTHING}),
        ("dqn", {"checkpoint_replay": True, "n_step": 3, "replay_buffer_size": 150}),
        ("sac", EVERYTHING),
    ],
)
def test_resume_is_bit_exact(make: Make, kind: str, settings: dict[str, Any]) -> None:
    whole = make({"absent": True}, kind, **settings)
    curve(whole, 3)
    file = io.BytesIO()
    torch.save(whole.get_training_state(), file)
    rest = curve(whole, 4)
    file.seek(0)
    resumed = make({"absent": True}, kind, **settings)
    curve(resumed, 1)  # this earlier training must not affect the result
    resumed.set_training_state(torch.load(file, weights_only=True))
    assert resumed.lost_on_resume() is None
    assert resumed.counters.iterations == 3
    assert curve(resumed, 4) == rest
    assert same(weights(whole), weights(resumed))
    assert resumed.counters == whole.counters
    assert resumed.counters.iterations == 7


def test_resume_without_the_replay_buffer_warns_and_continues(make: Make, monkeypatch) -> None:
    monkeypatch.setattr("camac_dra.training.algorithms.replay_learner.MAX_SAVED_BYTES", 100)
    algorithm = make(kind="dqn")
    resumed = make(kind="dqn")
    algorithm.train()
    resumed.train()
    resumed.set_training_state(algorithm.get_training_state())
    assert "checkpoint_replay: true" in str(resumed.lost_on_resume())
    curve(resumed, 2)
    assert resumed.lost_on_resume() is None


def test_saved_state_is_not_modified_by_further_training(make: Make) -> None:
    algorithm = make({"absent": True}, **EVERYTHING)
    algorithm.train()
    state = algorithm.get_training_state()
    file = io.BytesIO()
    torch.save(state, file)
    algorithm.train()
    file.seek(0)
    assert_equal_states(state, torch.load(file, weights_only=True))


def test_training_does_not_use_the_global_random_number_generators(make: Make) -> None:
    algorithm = make({"absent": True})
    before = torch.get_rng_state(), np.random.get_state()[1].tolist()  # noqa: NPY002
    algorithm.train()
    assert torch.equal(before[0], torch.get_rng_state())
    assert before[1] == np.random.get_state()[1].tolist()  # noqa: NPY002


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_non_finite_rewards_stop_training_at_the_last_good_state(make: Make, kind: str) -> None:
    algorithm = make({"poison": 25}, kind, **EVERYTHING)
    for _ in range(2):
        algorithm.train()
    good = algorithm.learner.get_state()
    counters = algorithm.counters
    with pytest.raises(TrainingDivergedError, match=r"contain NaN or infinity"):
        algorithm.train()
    assert algorithm.counters == counters
    assert_equal_states(algorithm.learner.get_state(), good)


@pytest.mark.slow
@pytest.mark.parametrize("quantity", ["loss", "gradient"])
@pytest.mark.parametrize("kind", KINDS)
def test_an_update_that_diverges_is_rolled_back(
    make: Make, monkeypatch: pytest.MonkeyPatch, kind: str, quantity: str
) -> None:
    algorithm = make(kind=kind, **EVERYTHING)
    algorithm.train()
    good = algorithm.learner.get_state()
    original = algorithm.learner.loss
    calls = []

    def poisoned(name: str, batch: dict[str, torch.Tensor]) -> tuple[torch.Tensor, dict[str, Any]]:
        calls.append(1)
        loss, metrics = original(name, batch)
        if len(calls) < 4:  # some minibatches have changed the weights by then
            return loss, metrics
        weight = next(algorithm.learner.policies[name].parameters()).flatten()[0]
        root = (weight - weight.detach()).sqrt()  # 0, with an infinite slope
        return (loss * torch.inf if quantity == "loss" else loss + root), metrics

    monkeypatch.setattr(algorithm.learner, "loss", poisoned)
    subject = "loss" if quantity == "loss" else "gradient norm"
    with pytest.raises(TrainingDivergedError, match=f"the {subject} must be finite"):
        algorithm.train()
    monkeypatch.undo()
    assert_equal_states(algorithm.learner.get_state(), good)
    algorithm.train()
    assert algorithm.counters.iterations == 2


def test_iteration_updates_the_counters_and_returns_metrics(make: Make) -> None:
    algorithm = make({"absent": True})
    result = algorithm.train()
    assert algorithm.counters.iterations == 1
    assert algorithm.counters.env_steps == 40
    assert 0 < algorithm.counters.agent_steps < 120
    assert algorithm.counters.episodes == len(algorithm.episodes) > 0
    assert {"policy_loss", "value_loss", "entropy", "gradient_norm"} <= result["learners"]["shared"].keys()


# PPO


def test_schedules_reach_their_final_values(make: Make) -> None:
    algorithm = make(learning_rate=0.1, entropy_coeff=0.2, **{**EVERYTHING, "env_steps": 120})
    seen = []
    for _ in range(4):
        algorithm.train()
        learner: Any = algorithm.learner
        seen.append((learner.optimizers["shared"].learning_rate, learner.entropy_coeff))
    expected = [(0.1 * f, 0.2 * f) for f in (2 / 3, 1 / 3, 0.0, 0.0)]  # after 40, 80, 120 and 160 steps
    np.testing.assert_allclose(seen, expected, atol=1e-6)


def record_minibatches(algorithm: Any) -> list[tuple[str, dict[str, torch.Tensor]]]:
    """Return a list that collects every later minibatch."""
    seen = []
    original = algorithm.learner.loss

    def recording_loss(name: str, batch: dict[str, torch.Tensor]) -> Any:
        seen.append((name, batch))
        return original(name, batch)

    algorithm.learner.loss = recording_loss
    return seen


def test_each_per_agent_policy_learns_only_from_the_transitions_of_its_agent(make: Make) -> None:
    algorithm = make({"absent": True, "length": 100}, policies="per_agent")
    before = weights(algorithm)
    seen = record_minibatches(algorithm)
    algorithm.train()
    rows = dict.fromkeys(("agent_0", "agent_1", "agent_2"), 0)
    for name, batch in seen:
        rows[name] += len(batch["observations"])
        assert (batch["observations"][:, 6] == int(name[-1])).all()  # the last feature is the agent's index
        assert (batch["observations"][:, 5] == 1).all()  # present
    # 2 epochs over 10 steps of 4 environments; agent 1 is absent in two of those steps.
    assert rows == {"agent_0": 80, "agent_1": 64, "agent_2": 80}
    assert not any(
        torch.equal(before[name], now) for name, now in weights(algorithm).items() if "weight" in name
    )


def test_the_critic_learns_normalised_returns(make: Make) -> None:
    algorithm = make({"noise": False}, normalize_returns=True, batch_size=200)
    seen = record_minibatches(algorithm)
    algorithm.train()
    targets = seen[0][1]["targets"]
    assert targets.mean().item() == pytest.approx(0.0, abs=1e-4)
    assert targets.std(correction=0).item() == pytest.approx(1.0, abs=1e-4)


def test_requesting_a_missing_gpu_is_rejected(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 0)
    with pytest.raises(ConfigurationError, match="is 1, but torch finds no GPU"):
        make(num_gpus=1.0)


# With replay


def test_target_network_updates_at_the_configured_frequency_and_rate(make: Make) -> None:
    algorithm = make(kind="dqn", target_update_freq=4, batch_size=40, num_epochs=1, learning_rate=0.01)
    networks = algorithm.learner.policies["shared"]
    for updates in (3, 6, 9, 12):  # 120 rows in an iteration: three updates
        algorithm.train()
        assert algorithm.learner.updates == updates  # type: ignore[attr-defined]
        assert same(networks.online.state_dict(), networks.target.state_dict()) == (updates % 4 == 0)
    before = networks.target.advantage.weight.clone()
    algorithm.learner.update_targets(0.25)  # type: ignore[attr-defined]
    expected = before + 0.25 * (networks.online.advantage.weight - before)
    torch.testing.assert_close(networks.target.advantage.weight, expected)


@pytest.mark.slow
def test_env_runners_follow_the_epsilon_schedule(make: Make) -> None:
    sizes = {"num_envs": 64, "fragment_length": 4, "env_steps": 5 * 256}  # epsilon decays in 256 steps
    algorithm = make(kind="dqn", epsilon_end=0.0, **sizes)
    runner: Any = algorithm.env_runner
    shares = []
    for _ in range(2):
        fragment = runner.sample()
        rows = torch.from_numpy(fragment.observations[:-1].reshape(-1, 7).copy())
        best = runner.policy.actors[0](rows).argmax(0).numpy()
        shares.append((fragment.actions.reshape(-1) == best).mean())
        algorithm.train()
    assert shares == [pytest.approx(1 / 3, abs=0.06), 1.0]  # of 768 uniform actions


def test_epsilon_decays_once_per_step_of_the_vectorized_environment(make: Make) -> None:
    algorithm = make(kind="dqn", epsilon_start=0.8, epsilon_end=0.1, epsilon_decay=0.5, fragment_length=1)
    epsilons = [algorithm.train()["learners"]["shared"]["epsilon"] for _ in range(5)]
    assert epsilons == pytest.approx([0.8, 0.4, 0.2, 0.1, 0.1])


@pytest.mark.slow
def test_dqn_solves_cart_pole(make: Make) -> None:
    """Episodes last at most 200 steps, and a mean of 195 counts as solved."""
    algorithm = make(
        kind="dqn",
        factory=CartPoles,
        num_envs=8,
        fragment_length=16,
        hidden_sizes=[64, 64],
        activation="tanh",
        batch_size=128,
        num_epochs=8,
        gamma=0.99,
        n_step=3,
        learning_rate=2e-3,
        target_update_rate=0.02,
        env_steps=40_000,
        replay_buffer_size=20_000,
        grad_clip=10.0,
    )
    best = 0.0
    for iteration in range(300):
        algorithm.train()
        if iteration >= 50 and iteration % 10 == 0:
            best = max(best, mean_length(algorithm))
            if best >= 195:
                break
    assert best >= 195


def mean_length(algorithm: Any, num_envs: int = 20) -> float:
    """Return the mean length of episodes of the greedy policy."""
    env = CartPoles(num_envs, 12345)
    policy = algorithm.joint_policy()
    observations = env.reset()
    lengths = np.zeros(num_envs)
    over = np.zeros(num_envs, bool)
    for _ in range(200):
        result = env.step(policy.actions(observations))
        lengths += ~over
        over |= result.done
        observations = result.observations
    return float(lengths.mean())


@pytest.mark.parametrize(
    ("kind", "environment", "match"),
    [
        ("dqn", BOX, "model.type: 'dqn' needs discrete or multi_discrete actions"),
        ("sac", {"action_space": spaces.Discrete(3)}, "model.type: 'sac' needs continuous actions"),
    ],
)
def test_unsupported_action_space_is_rejected(
    make: Make, kind: str, environment: dict[str, Any], match: str
) -> None:
    with pytest.raises(CapabilityError, match=match):
        make(environment, kind)
