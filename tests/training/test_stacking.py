"""Stacks of policies act and learn as the same policies do one by one."""

import copy
import pickle
from dataclasses import replace
from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.models import acting, stacking
from camac_dra.models.acting import JointPolicy
from camac_dra.models.stacking import can_stack, plan_stacks
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.learner import learner_class_for
from camac_dra.training.algorithms.ppo import PPO, PolicyGradient
from camac_dra.training.environments import vector_factory
from camac_dra.utils.errors import ModelError, TrainingDivergedError
from tests.training.small_algorithms import BOX, EVERYTHING, Make, learner_of

GROUPS = {"policies": ("a", "b", "c"), "assignment": (1, 0, 2, 0, 1)}  # two groups of two, and one agent
ABSENT = {"absent": True, "terminate": True, "num_agents": 5}


@pytest.fixture
def products(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return a list that collects the number of networks in every later batched product."""
    sizes: list[int] = []
    baddbmm = torch.baddbmm
    monkeypatch.setattr(torch, "baddbmm", lambda *parts: sizes.append(len(parts[1])) or baddbmm(*parts))
    return sizes


def assert_close(actual: Any, expected: Any) -> None:
    torch.testing.assert_close(actual, expected, rtol=1e-4, atol=1e-5)


# Acting


def five_agents(settings: dict[str, Any]) -> Config:
    return build_config("default", {"environment.num_agents": 5, "model.hidden_sizes": [8], **settings})


def distinct_policies(config: Config) -> tuple[JointPolicy, np.ndarray]:
    """Return a policy per agent, which differ in every stored tensor, and observations (2, N, F)."""
    env = vector_factory(config)(2, 0)
    learner = learner_class_for(config)(config, PolicyMapping.of(env, "per_agent"))
    generator = torch.Generator().manual_seed(0)
    for actor in learner.policies.values():
        for tensor in actor.state_dict().values():
            tensor.add_(0.3 * torch.rand(tensor.shape, generator=generator) - 0.15)
    return JointPolicy(list(learner.policies.values()), learner.team), env.reset(seed=0)


def outputs(policy: JointPolicy, observations: np.ndarray, agents: list[int]) -> list[torch.Tensor]:
    """Return the networks' outputs (B, n, O) in the first two steps of an episode."""
    policy = copy.copy(policy)
    policy.choose = lambda inputs, *_: inputs  # type: ignore[method-assign]
    return [policy.actions(observations[:, agents], agents) for _ in range(2)]


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"environment.action_type": "continuous"},
        {"model.recurrent_size": 4},
        {"model.type": "dqn"},  # with layers by resource
        {"model.type": "sac", "environment.action_type": "continuous"},
        {"model.type": "vdn"},  # with layer normalisation
        {"model.type": "market"},
        {"model.type": "market", "model.bidding": "slack", "environment.patience": 3},
    ],
    ids=str,
)
def test_stacks_act_like_their_members(settings: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    assert_stacks_act_like_members(five_agents(settings), monkeypatch)


def test_stacked_forecasters_bid_like_their_members(monkeypatch: pytest.MonkeyPatch) -> None:
    assert_stacks_act_like_members(build_config("gpu_carbon"), monkeypatch)


def assert_stacks_act_like_members(config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    policy, observations = distinct_policies(config)
    assert can_stack(policy.actors)
    assert policy.team is not None
    grouped = JointPolicy(policy.actors[:3], replace(policy.team, **GROUPS))
    cases = [
        (policy, [0, 1, 2, 3, 4]),
        (policy, [4, 0, 3]),
        (grouped, [0, 1, 2, 3, 4]),
        (grouped, [4, 2, 1, 0]),
    ]
    stacked = [outputs(each, observations, agents) for each, agents in cases]
    monkeypatch.setattr(acting, "can_stack", lambda _: False)
    assert_close(stacked, [outputs(each, observations, agents) for each, agents in cases])


def test_a_stack_follows_its_members_weights_and_survives_pickling(products: list[int]) -> None:
    policy, observations = distinct_policies(five_agents({}))
    policy.actions(observations)
    assert set(products) == {5}
    policy.actors[3].output.bias.data[2] += 100.0
    for each in (policy, pickle.loads(pickle.dumps(policy))):
        assert (each.actions(observations)[:, 3] == 2).all()


def test_changes_to_one_actor_take_effect_after_a_stack_has_acted(products: list[int]) -> None:
    policy, observations = distinct_policies(five_agents({}))
    policy.actions(observations)
    rows = []
    hook = policy.actors[2].torso[0].register_forward_hook(lambda _, inputs, __: rows.append(len(inputs[0])))
    policy.actions(observations)
    assert rows == [len(observations)]
    hook.remove()
    products.clear()
    policy.actions(observations)
    assert products
    policy.actors[2].torso.set_activation("elu")
    products.clear()
    policy.actions(observations)
    assert not products


def test_observations_of_too_few_agents_are_rejected() -> None:
    policy, observations = distinct_policies(five_agents({}))
    with pytest.raises(ModelError, match=r"5 agents.* got \(2, 3, "):
        policy.actions(observations[:, :3])


class Doubled(torch.nn.Linear):
    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return 2.0 * super().forward(x)


@pytest.mark.parametrize("change", ["class", "hook", "shape", "option", "shared", "activation"])
def test_changed_or_unequal_networks_are_not_stacked(change: str) -> None:
    actors = list(learner_of(policies="per_agent", **EVERYTHING).policies.values())
    assert can_stack(actors)
    if change == "class":
        for actor in actors:
            actor.output = Doubled(16, 3)
    elif change == "hook":
        actors[1].torso[0].register_forward_hook(lambda *_: None)
    elif change == "shape":
        actors[2].output = torch.nn.Linear(16, 4)
    elif change == "shared":
        actors[1].torso = actors[0].torso
    elif change == "option":
        actors[2].observation_scaler.clip = 1.0
    else:
        actors[1].torso.set_activation("elu")
    assert not can_stack(actors)


def test_stacks_are_bounded_and_padded_to_at_most_twice_the_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stacking, "MAX_ROWS", 30)
    monkeypatch.setattr(stacking, "MAX_MEMBERS", 4)
    rows = dict(zip("abcdefghijkl", [8, 10, 10, 10, 40, 10, 4, 1, 1, 1, 1, 1], strict=True))
    assert ["".join(stack) for stack in plan_stacks(rows)] == ["e", "bcd", "f", "a", "g", "hijk", "l"]
    assert ["".join(stack) for stack in plan_stacks(rows, padded=True)] == [
        "e",
        "bcd",
        "fa",
        "g",
        "hijk",
        "l",
    ]


# Learning


@pytest.mark.slow
@pytest.mark.parametrize(
    ("environment", "settings", "mapping"),
    [
        ({}, {}, {}),
        (ABSENT, {}, {}),
        (
            ABSENT,
            {"batch_size": 2, "fragment_length": 5, "num_epochs": 1, "optimizer": "sgd"},
            {},
        ),  # some miss minibatches
        (ABSENT, {"critic": "centralized", "optimizer": "sgd"}, GROUPS),
        ({**ABSENT, **BOX}, {"kind": "policy_gradient"}, GROUPS),
        ({**ABSENT, "action_space": spaces.MultiDiscrete([3, 2])}, {"factored_credit": True}, {}),
    ],
)
def test_a_stacked_update_equals_the_loops(
    make: Make, products: list[int], environment: dict, settings: dict, mapping: dict
) -> None:
    settings = {**EVERYTHING, "learning_rate": 0.01, "grad_clip": 1.0, "policies": "per_agent", **settings}
    factored = settings.pop("factored_credit", False)
    algorithm = make(environment, **settings)
    fragments = [algorithm.env_runner.sample() for _ in range(3)]
    if factored:
        for fragment in fragments:
            fragment.rewards = fragment.rewards[..., None] * np.float32([1.0, -0.5])
            fragment.log_probs = fragment.log_probs[..., None] * np.float32([0.6, 0.4])
            fragment.discounts = None
    config = algorithm.learner.config.with_value("training.factored_credit", factored)
    kind = PolicyGradient if "kind" in settings else PPO
    results = []
    for learner_type in (kind, type("Loop", (kind,), {})):
        products.clear()
        learner = learner_type(config, replace(algorithm.team, **mapping))
        metrics = [learner.learn(fragments[:1], 40), learner.learn(fragments[1:], 120)]
        state = learner.get_state()
        results.append([metrics, state["weights"], [each["state"] for each in state["optimizers"].values()]])
        assert bool(products) == (learner_type is kind)
    assert_close(*results)


@pytest.mark.parametrize(("column", "problem"), [("rewards", "advantages"), ("log_probs", "loss")])
def test_a_divergence_in_a_stack_names_its_policy(make: Make, column: str, problem: str) -> None:
    algorithm = make(policies="per_agent")
    fragment = algorithm.env_runner.sample()
    getattr(fragment, column)[:, :, 1] = np.nan
    before = algorithm.learner.get_state()["weights"]["agent_1"]
    with pytest.raises(TrainingDivergedError, match=f"'agent_1': the {problem}"):
        algorithm.learner.learn([fragment], 40)
    torch.testing.assert_close(algorithm.learner.get_state()["weights"]["agent_1"], before, rtol=0, atol=0)
