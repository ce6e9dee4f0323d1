"""Action selection from any model, with masks and hidden state, for one agent and for many."""

from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces
from torch import nn

from camac_dra.config.schema import Config
from camac_dra.models import (
    AttentionNetwork,
    CommunicationNetwork,
    DQNAgent,
    GraphNeuralNetwork,
    PolicyNetwork,
    QNetwork,
    ValueNetwork,
    as_policy,
)
from camac_dra.models.acting import JointPolicy
from camac_dra.models.factory import make_actor
from camac_dra.models.scaling import RunningMoments
from camac_dra.models.team import PolicyMapping
from camac_dra.utils.errors import ActionError, ModelError

RNG = np.random.default_rng(0)
STATE = RNG.normal(size=64).astype(np.float32)
MODELS: dict[str, Any] = {
    "dqn": lambda: DQNAgent(64, 10),
    "policy": lambda: PolicyNetwork(64, 10),
    "attention": lambda: AttentionNetwork(64, output_size=10),
    "gnn": lambda: GraphNeuralNetwork(64, output_size=10),
    "communication": lambda: CommunicationNetwork(64, output_size=10),
}


@pytest.mark.parametrize("name", MODELS)
def test_policy_picks_the_highest_scoring_action(name: str) -> None:
    model = MODELS[name]()
    action = as_policy(model, 10).act(STATE)
    assert type(action) is int
    assert action == model.outputs(torch.from_numpy(STATE)[None]).argmax()


def test_as_policy_adds_a_missing_output_layer() -> None:
    """The added output layer is determined by the seed."""
    body = AttentionNetwork(input_dim=64, num_heads=8, seed=1)
    agents = [as_policy(body, 10, seed=seed) for seed in (0, 0, 1, 2, 3)]
    actions = [[agent.act(state) for state in RNG.normal(size=(20, 64))] for agent in agents[:1]]
    assert all(type(action) is int and 0 <= action < 10 for action in actions[0])
    states = RNG.normal(size=(20, 64))
    first, same, *others = ([agent.act(state) for state in states] for agent in agents)
    assert first == same
    assert any(first != other for other in others)


def test_incompatible_models_are_rejected() -> None:
    with pytest.raises(ModelError, match=r"outputs of QNetwork do not match the action space Discrete\(10\)"):
        as_policy(QNetwork(6, 4), 10)
    with pytest.raises(ModelError, match=r"of ValueNetwork do not match the action space Discrete\(4\)"):
        as_policy(ValueNetwork(6), 4)
    with pytest.raises(ModelError, match=r"must be a torch module or have an act\(\) method, got dict"):
        as_policy({}, 4)
    with pytest.raises(ModelError, match=r"Linear must map observations of shape \(1, 6\) to \(1, 4\), got"):
        as_policy(nn.Linear(6, 3), 4).act(np.zeros(6))


def test_as_policy_accepts_plain_modules_and_existing_policies() -> None:
    layer = nn.Sequential(nn.Linear(6, 50), nn.Dropout(0.5), nn.Linear(50, 4))
    x = RNG.normal(size=6)
    policy = as_policy(layer, 4)
    layer.train()
    actions = {policy.act(x) for _ in range(50)}  # dropout is disabled when acting
    assert actions == {int(layer(torch.tensor(x, dtype=torch.float32)).argmax())}

    class ConstantPolicy:
        def act(self, observation: np.ndarray) -> int:
            return 3

    constant = ConstantPolicy()
    assert as_policy(constant, 4) is constant


def test_act_chooses_only_actions_that_the_mask_allows() -> None:
    policy = as_policy(QNetwork(6, 4), 4)
    for action, mask in enumerate(np.eye(4, dtype=bool)):
        assert policy.act(np.zeros(6), action_mask=mask) == action
    with pytest.raises(ActionError, match="action_mask must allow at least one action"):
        policy.act(np.zeros(6), action_mask=np.zeros(4))


def test_non_finite_observations_and_outputs_are_rejected() -> None:
    model = QNetwork(6, 4)
    state = np.zeros(6)
    state[5] = np.inf
    with pytest.raises(ModelError, match=r"^observation must be finite, got inf at \[5\]$"):
        as_policy(model, 4).act(state)
    with torch.no_grad():
        model.advantage.bias[1] = torch.nan  # weight changes take effect immediately
    with pytest.raises(ModelError, match="policy network's output contains NaN"):
        as_policy(model, 4).act(np.zeros(6))


# Per-agent policies

ACTION_SPACES = {
    "discrete": spaces.Discrete(4),
    "multi_discrete": spaces.MultiDiscrete([3, 5]),
    "box": spaces.Box(-1, 2, (2,), np.float32),
}


@pytest.mark.parametrize("action", list(ACTION_SPACES))
@pytest.mark.parametrize("assignment", [(0, 0, 0, 0), (0, 1, 2, 3), (1, 0, 0, 1)])
def test_each_agent_uses_its_assigned_network(action: str, assignment: tuple[int, ...]) -> None:
    space = ACTION_SPACES[action]
    count = max(assignment) + 1
    team = PolicyMapping(("a", "b", "c", "d"), tuple("pqrs"[:count]), assignment, (6,), space)
    actors = []
    for seed in range(count):
        actors.append(make_actor(Config(), team, torch.Generator().manual_seed(seed)))
        actors[-1].observation_scaler.set_moments(RunningMoments.of(torch.randn(50, 6) * 2 + 1))
    policy = JointPolicy(actors, team)
    observations = torch.randn(7, 4, 6)
    best = policy.actions(observations.numpy())
    drawn, log_probs = policy.sample(observations, torch.Generator().manual_seed(0))
    for agent, policy_index in enumerate(assignment):
        with torch.no_grad():
            distribution = actors[policy_index].head.distribution(
                actors[policy_index](observations[:, agent])
            )
        mode = actors[policy_index].head.to_environment(distribution.mode())
        np.testing.assert_allclose(best[:, agent], mode, rtol=1e-5)
        torch.testing.assert_close(log_probs[:, agent], distribution.log_prob(drawn[:, agent].clone()))
        alone = policy.actions(observations[:, [agent]].numpy(), [agent])
        np.testing.assert_allclose(alone[:, 0], mode, rtol=1e-5)
        single = policy.act(observations[0, agent].numpy(), "abcd"[agent])
        np.testing.assert_allclose(single, mode[0], rtol=1e-5)


def test_policies_keep_their_hidden_state_until_reset() -> None:
    team = PolicyMapping(("a", "b"), ("shared",), (0, 0), (6,), spaces.Discrete(400))
    actor = make_actor(
        Config().with_value("model.recurrent_size", 50), team, torch.Generator().manual_seed(0)
    )
    with torch.no_grad():
        actor.output.weight.mul_(100.0)
    policy = JointPolicy([actor], team)
    other = JointPolicy([actor], team)
    states = RNG.normal(size=(3, 6))
    first = policy.act(states[0], "a")
    second = policy.act(states[1], "a")
    assert other.act(states[1], "a") != second  # hidden state is per policy, not per model
    assert policy.act(states[0], "b") == first  # each agent has its own hidden state
    policy.reset()
    assert [policy.act(states[0], "a"), policy.act(states[1], "a")] == [first, second]
    with pytest.raises(ModelError, match=r"\(environments, agents\) changed from \(1, 2\) to \(3, 2\)"):
        policy.actions(np.zeros((3, 2, 6)))
    with pytest.raises(ModelError, match="agent_id must be one of the 2 agents"):
        policy.act(states[0])
