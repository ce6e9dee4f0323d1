"""Deep Q-learning: explicitly computed targets, and convergence on a small problem."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from camac_dra.models import DQNAgent, QNetwork
from camac_dra.utils.errors import ActionError, ModelError, TrainingDivergedError

# A two-room MDP. In the left room, going left ends the episode with reward 0.2 and going right changes rooms.
# In the right room, going right ends it with reward 1 and going left returns to the left room.

GAMMA = 0.9
OPTIMAL_Q = np.array([[0.2, 0.9], [0.81, 1.0]])
ROOMS = np.eye(2, dtype=np.float32)


def make_agent(**options: Any) -> DQNAgent:
    return DQNAgent(2, 2, 0.02, hidden_sizes=(16,), gamma=GAMMA, target_update_freq=20, seed=0, **options)


def train_on_random_walk(agent: DQNAgent, steps: int) -> list[float]:
    room = 0
    losses = []
    rng = np.random.default_rng(0)
    for _ in range(steps):
        action = int(rng.integers(2))
        next_room, reward, done = {
            (0, 0): (0, 0.2, True),
            (0, 1): (1, 0.0, False),
            (1, 0): (0, 0.0, False),
            (1, 1): (1, 1.0, True),
        }[room, action]
        losses.append(agent.update(ROOMS[room], action, reward, ROOMS[next_room], done))
        room = 0 if done else next_room
    return losses


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"double": False}, {"dueling": False}, {}])
def test_agent_learns_the_optimal_q_values(options: dict[str, bool]) -> None:
    agent = make_agent(**options)
    losses = train_on_random_walk(agent, 600)
    np.testing.assert_allclose(agent.get_q_values(ROOMS), OPTIMAL_Q, atol=0.05)
    assert np.mean(losses[-50:]) < 0.1 * np.mean(losses[:50])
    assert [agent.select_action(room) for room in ROOMS] == [1, 1]


@pytest.mark.parametrize(("double", "next_value"), [(False, 9.0), (True, 7.0)])
def test_single_update_moves_the_q_value_towards_the_expected_target(double: bool, next_value: float) -> None:
    """In the next state, the target network's best Q-value is 9, and 7 for the online network's choice."""
    agent = DQNAgent(2, 3, hidden_sizes=(), dueling=False, gamma=0.5, double=double, target_update_freq=2)
    with torch.no_grad():
        agent.online.advantage.weight.copy_(torch.tensor([[1.0, 5.0], [2.0, 4.0], [3.0, 0.0]]))
        agent.target.advantage.weight.copy_(torch.tensor([[10.0, 7.0], [20.0, 8.0], [30.0, 9.0]]))
    before = agent.get_q_values(np.eye(2))
    error = 0.25 + 0.5 * next_value - 1.0
    assert agent.update(np.array([1, 0]), 0, 0.25, np.array([0, 1]), False) == pytest.approx(error - 0.5)
    moved = agent.get_q_values(np.eye(2)) - before
    assert moved[0, 0] > 0.0 == moved[0, 1] == moved[0, 2]  # only the chosen action's value changes
    assert not torch.equal(agent.target.advantage.weight, agent.online.advantage.weight)
    agent.update(np.array([1, 0]), 0, 0.25, np.array([0, 1]), True)
    assert torch.equal(agent.target.advantage.weight, agent.online.advantage.weight)  # target was synced


def test_dueling_q_value_is_state_value_plus_centred_advantage() -> None:
    network = QNetwork(4, 3, hidden_sizes=(8,), seed=0)
    x = torch.randn(5, 4)
    features = network.torso(x)
    advantage = network.advantage(features)
    torch.testing.assert_close(
        network(x), network.value(features) + advantage - advantage.mean(1, keepdim=True)
    )


def test_weights_are_shared_across_resources() -> None:
    """The input has two features per resource plus one global feature. Three resources have four levels."""
    network = QNetwork(7, 12, hidden_sizes=(8,), branches=3, columns=2, seed=0)
    observations = torch.randn(5, 7)
    swapped = observations[:, [1, 0, 2, 4, 3, 5, 6]]
    values, others = (network(x).unflatten(-1, (3, 4)) for x in (observations, swapped))
    torch.testing.assert_close(others, values[:, [1, 0, 2]])
    assert not torch.allclose(values[:, 0], values[:, 1])


@pytest.mark.slow
def test_seeded_agent_trains_reproducibly_with_its_own_random_generator() -> None:
    first = make_agent()
    second = make_agent()
    before = torch.get_rng_state()
    assert train_on_random_walk(first, 60) == train_on_random_walk(second, 60)
    drawn = [[agent.select_action(ROOMS[0], 1.0) for _ in range(100)] for agent in (first, second)]
    assert drawn[0] == drawn[1]
    assert 25 < sum(drawn[0]) < 75  # exploration is uniform
    assert torch.equal(before, torch.get_rng_state())


@pytest.mark.parametrize(
    ("call", "error", "match"),
    [
        (lambda a: a.update(ROOMS[0], 2, 0, ROOMS[0], False), ActionError, "integer from 0 to 1, got 2"),
        (lambda a: a.update(ROOMS[0], 0.5, 0, ROOMS[0], False), ActionError, "from 0 to 1, got 0.5"),
        (lambda a: a.update(np.ones(3), 0, 0, ROOMS[0], False), ModelError, "state must have 2 elements"),
        (lambda a: a.update(ROOMS[0], 0, np.nan, ROOMS[0], False), ModelError, "reward must be finite"),
        (lambda a: a.select_action(np.array([np.nan, 0])), ModelError, "state must be finite, got nan"),
    ],
)
def test_invalid_input_is_rejected(call: Any, error: type[Exception], match: str) -> None:
    agent = make_agent()
    with pytest.raises(error, match=match):
        call(agent)
    assert agent.updates == 0


def test_non_finite_loss_aborts_the_update() -> None:
    agent = make_agent()
    with torch.no_grad():
        agent.online.advantage.bias[0] = torch.nan
    before = agent.online.advantage.weight.clone()
    with pytest.raises(TrainingDivergedError, match="Q-learning loss must be finite, got nan"):
        agent.update(ROOMS[0], 0, 1.0, ROOMS[0], True)
    assert torch.equal(agent.online.advantage.weight, before)


def test_loading_keeps_own_hyperparameters_and_restores_the_optimiser(tmp_path: Path) -> None:
    transition = (np.ones(4), 1, 1.0, np.ones(4), True)
    trained = DQNAgent(4, 3, 0.01, gamma=0.5, batch_size=2, replay_buffer_size=9, double=False, seed=0)
    trained.update(*transition)
    trained.save(tmp_path / "agent.pt")
    loaded = DQNAgent(4, 3, learning_rate=0.0)
    config = loaded.get_config()
    loaded.load(tmp_path / "agent.pt")
    loaded.update(*transition)
    assert loaded.get_config() == config
    assert np.array_equal(loaded.get_q_values(np.ones(4)), trained.get_q_values(np.ones(4)))
    assert loaded.training_state()["optimizer"]["state"][0]["step"] == 2


def test_update_trains_a_layer_that_was_assigned_after_the_first_update() -> None:
    transition = (np.ones(4), 1, 1.0, np.ones(4), True)
    agent = DQNAgent(4, 3, hidden_sizes=[8], seed=0)
    agent.update(*transition)
    agent.online.advantage = torch.nn.Linear(8, 3)
    before = agent.online.advantage.bias.clone()
    agent.update(*transition)
    assert not torch.equal(agent.online.advantage.bias, before)
