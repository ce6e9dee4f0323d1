"""A `Trainer` either runs the user's overrides, or says that it does not."""

import copy
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces

from camac_dra.config.config_loader import build_config
from camac_dra.environment import Environment, Topology
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models import DQNAgent, PolicyNetwork, as_policy
from camac_dra.models.checkpoint_config import checkpoint_and_config
from camac_dra.models.policy_loading import load_policy
from camac_dra.training import Trainer
from camac_dra.training.algorithms.learner import Fragment
from camac_dra.training.environments import vector_factory
from camac_dra.training.experiment import Experiment
from camac_dra.utils.errors import CheckpointError, ConfigurationError, ModelError
from camac_dra.utils.logger import warn_once
from tests.priced import priced

AGENTS = 3
STEPS = 5
FEATURES = 64
LEVELS = 4
PROBLEM = {"num_agents": AGENTS, "max_episode_length": STEPS, "action_size": LEVELS}
PENALTY = -1000.0


@pytest.fixture(autouse=True)
def _warn_again() -> None:
    warn_once.cache_clear()


def policy(features: int = FEATURES) -> PolicyNetwork:
    return PolicyNetwork(features, LEVELS, hidden_sizes=(8,), seed=0)


def dqn() -> DQNAgent:
    return DQNAgent(FEATURES, LEVELS, hidden_sizes=(8,), seed=0)


def record_fragments(trainer: Trainer) -> list[Fragment]:
    """Return a list that collects the fragments that the trainer learns from."""
    seen: list[Fragment] = []
    learn = trainer._learner.learn

    def record(fragments: list[Fragment], env_steps: int) -> Any:
        seen.extend(fragments)
        return learn(fragments, env_steps)

    trainer._learner.learn = record  # type: ignore[method-assign]
    return seen


def penalized(step_result: Any) -> Any:
    observations, rewards, dones, info = step_result
    return observations, dict.fromkeys(rewards, PENALTY), dones, info


class Penalizing(Environment):
    def step(self, actions: Any) -> Any:
        return penalized(super().step(actions))


class Logging(Environment):
    """An environment that holds a lock, so it cannot be copied, and whose ``reset`` takes no seed."""

    def __init__(self, config: Any) -> None:
        super().__init__(config)
        self.lock = threading.Lock()
        self.log: list[float] = []

    def reset(self) -> Any:  # type: ignore[override]
        return super().reset()

    def step(self, actions: Any) -> Any:
        step_result = super().step(actions)
        self.log.append(sum(step_result[1].values()))
        return step_result


class Wrapper:
    def __init__(self, env: Environment) -> None:
        self.env = env

    def __getattr__(self, name: str) -> Any:
        return getattr(self.env, name)


class PenalizingWrapper(Wrapper):
    def step(self, actions: Any) -> Any:
        return penalized(self.env.step(actions))


def with_step(change: Callable[[Any], Any]) -> Environment:
    env = Environment(PROBLEM)
    step = env.step
    env.step = lambda actions: change(step(actions))  # type: ignore[method-assign]
    return env


# Environments

PENALIZING_ENVS: dict[str, Callable[[], Any]] = {
    "subclass": lambda: Penalizing(PROBLEM),
    "instance": lambda: with_step(penalized),
    "wrapper": lambda: PenalizingWrapper(Environment(PROBLEM)),
    "wrapped_subclass": lambda: Wrapper(Penalizing(PROBLEM)),
}


@pytest.mark.slow
@pytest.mark.parametrize("model", [policy, dqn])
@pytest.mark.parametrize("name", PENALIZING_ENVS)
def test_trainer_uses_the_rewards_returned_by_an_overridden_step_method(name: str, model: Any) -> None:
    training = {"num_epochs": 1, "num_envs": 2, "evaluation_episodes": 2}
    trainer = Trainer(PENALIZING_ENVS[name](), model(), {"training": training})
    fragments = record_fragments(trainer)
    total = PENALTY * AGENTS * STEPS
    assert trainer.train(4)["episode_rewards"] == [total] * 4
    assert trainer.train_episode()["episode_rewards"] == total
    assert all((fragment.rewards == PENALTY).all() for fragment in fragments)
    assert trainer.evaluate(2)["avg_reward"] == total
    assert trainer.score() == total


def test_checkpoint_of_an_environment_subclass_is_not_played_on_the_plain_class(tmp_path):
    Trainer(Environment(PROBLEM), policy(), {}).save_checkpoint(tmp_path / "plain")
    Trainer(Penalizing(PROBLEM), policy(), {}).save_checkpoint(own := tmp_path / "own")
    checkpoint_and_config(tmp_path / "plain", None, {})
    with pytest.raises(CheckpointError, match="Penalizing with a custom step"):
        checkpoint_and_config(own, None, {})
    with pytest.raises(CheckpointError, match="Penalizing with a custom step"):
        Experiment.resume(own)
    assert checkpoint_and_config(own, own / "config.yaml", {})[1].environment.num_agents == AGENTS


def test_saving_does_not_step_a_customised_environment(tmp_path):
    env, steps = Environment(PROBLEM), []
    env.step = steps.append
    Trainer(env, policy(), {}).save_checkpoint(tmp_path / "saved")
    assert steps == []


def test_customised_core_is_not_evaluated_on_its_training_data(tmp_path):
    def customised(config):
        env = Environment(config)
        env.core.rewarder.credit = "team"
        return env

    config = priced(tmp_path, [1.0] * 6 + [9.0] * 4, np.full((10, 2), 2.0), 6, max_episode_length=3)
    env = customised(config)
    model = PolicyNetwork(env.observation_space.shape[0], env.action_space.n, hidden_sizes=(8,), seed=0)
    trainer = Trainer(env, model, {})
    with pytest.raises(ConfigurationError, match=r"custom core\.rewarder"):
        trainer.evaluate(1)
    trainer.env = customised(trainer.config.held_out())
    assert trainer.evaluate(1) == Trainer(Environment(config), model, {}).evaluate(1)


class Varied(Environment):
    """Pays for each different action, which agents with one most likely action miss."""

    def step(self, actions):
        observations, rewards, dones, infos = super().step(actions)
        return observations, dict.fromkeys(rewards, float(len({*map(int, actions.values())}))), dones, infos


def test_evaluation_and_checkpoint_use_the_better_action_mode(tmp_path):
    model = policy()
    for parameter in model.parameters():
        parameter.data.zero_()
    trainer = Trainer(Varied(PROBLEM), model, {})
    assert trainer.evaluate(2, action_mode="most_likely")["avg_reward"] == AGENTS * STEPS
    assert trainer.evaluate(2) == trainer.evaluate(2, action_mode="sampled")
    trainer.save_checkpoint(tmp_path / "saved")
    assert load_policy(tmp_path / "saved").action_mode == "sampled"


def test_monkeypatched_environment_step_method_is_used(monkeypatch: pytest.MonkeyPatch) -> None:
    step = Environment.step
    monkeypatch.setattr(Environment, "step", lambda self, actions: penalized(step(self, actions)))
    assert Trainer(Environment(PROBLEM), policy(), {}).evaluate(1)["avg_reward"] == PENALTY * AGENTS * STEPS


@pytest.mark.slow
def test_agents_learn_the_action_rewarded_by_an_overridden_step_method() -> None:
    class Paying(Environment):
        def step(self, actions: Any) -> Any:
            observations, _, dones, info = super().step(actions)
            return observations, {agent: float(a == 2) for agent, a in actions.items()}, dones, info

    trainer = Trainer(
        Paying(PROBLEM),
        policy(),
        {"model": {"learning_rate": 0.02, "gamma": 0.0}, "training": {"num_envs": 4}},
    )
    trainer.train(40)
    assert trainer.evaluate(2)["avg_reward"] == AGENTS * STEPS


@pytest.mark.parametrize("protocol", ["none", "centralized"])
def test_credit_assignment_applies_to_an_environment_subclass_that_only_adds_logging(protocol: str) -> None:
    config = {"environment": PROBLEM, "coordination": {"protocol": protocol}}
    env = Logging(config)
    trainer = Trainer(env, policy(), config)
    fragments = record_fragments(trainer)
    reward = trainer.train_episode()["episode_rewards"]
    assert reward == pytest.approx(sum(env.log))

    twin = vector_factory(trainer.config)(1, 0)
    twin.set_state({**env.core.get_state(), "calls": {}})
    credited = np.stack([twin.step(actions).rewards for actions in fragments[0].actions])
    assert fragments[0].rewards == pytest.approx(credited)
    assert credited.sum() != pytest.approx(reward)


@pytest.mark.slow
def test_logging_environment_subclass_gets_the_same_evaluation_results_as_its_parent() -> None:
    config = build_config("cloud", {"environment.max_episode_length": STEPS, "model.type": "actor_critic"})
    assert config.held_out() != config
    env = Logging(config.environment)
    size = int(np.prod(env.observation_space.shape))
    model = PolicyNetwork(size, int(env.action_space.n), seed=0)
    expected = Trainer(Environment(config.environment), model, {}).evaluate(1, action_mode="most_likely")
    assert Trainer(env, model, {}).evaluate(1, action_mode="most_likely") == pytest.approx(expected)
    assert len(env.log) == STEPS
    assert env.core.config == config.environment


@pytest.mark.slow
def test_training_in_one_environment_gives_a_reproducible_series_of_distinct_episodes() -> None:
    training = {"num_envs": 1, "num_workers": 1, "early_stopping": True, "evaluation_interval": 1}
    config = {"training": {**training, "evaluation_episodes": 1}}
    first, second = (Trainer(Logging(PROBLEM), policy(), config).train(3, 4) for _ in range(2))
    assert first == second
    assert len(set(first["episode_rewards"])) == 3


@pytest.mark.ray
def test_gradient_hooks_apply_when_workers_sample(ray_cluster: Any) -> None:
    model = policy()
    before = [parameter.detach().clone() for parameter in model.parameters()]
    next(model.parameters()).register_hook(torch.zeros_like)
    Trainer(Environment(PROBLEM), model, {"training": {"num_workers": 1}}).train(2)
    frozen, *others = map(torch.equal, model.parameters(), before, strict=True)
    assert frozen
    assert not all(others)


def test_overridden_observations_and_their_space_are_used() -> None:
    class Blind(Environment):
        def observations(self, everybody: bool = False) -> Any:
            return dict.fromkeys(super().observations(everybody), np.ones(2))

    env = Blind(PROBLEM)
    with pytest.raises(ConfigurationError, match=r"Blind.reset .*set observation_space"):
        Trainer(env, policy(), {}).train(1)
    env.observation_space = spaces.Box(0.0, 1.0, (2,))
    trainer = Trainer(env, policy(2), {})
    fragments = record_fragments(trainer)
    trainer.train(1)
    assert (fragments[0].observations == 1.0).all()


def test_custom_termination_is_distinguished_from_truncation() -> None:
    class Short(Environment):
        def step(self, actions: Any) -> Any:
            observations, rewards, _, info = super().step(actions)
            return observations, rewards, {"__all__": self.core.state.time == 2}, info

    trainer = Trainer(Short(PROBLEM), policy(), {})
    fragments = record_fragments(trainer)
    assert len(trainer.train(3)["episode_rewards"]) == 3
    assert trainer.env_steps == 3 * 2
    assert fragments[0].terminated.sum() == 3 * AGENTS
    trainer.train(3, num_steps=1)
    assert not fragments[1].terminated.any()


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda a: (*a, {}), "four dicts"),
        (
            lambda a: (a[0], {"nobody": 1.0}, *a[2:]),
            "rewards only for the agents listed in env.agent_ids.*'nobody' in step 1",
        ),
        (lambda a: (a[0], {"agent_1": np.nan}, *a[2:]), "finite number.*'agent_1' in step 1"),
        (lambda a: ({"agent_2": np.full(FEATURES, np.inf)}, *a[1:]), "finite observations.*'agent_2'"),
        (lambda a: ({"agent_2": np.full(FEATURES, 1e39)}, *a[1:]), "finite observations.*'agent_2'"),
    ],
)
def test_invalid_results_from_an_overridden_step_method_are_rejected(change: Any, message: str) -> None:
    env = with_step(change)
    rewarder = env.core.rewarder
    with pytest.raises(ConfigurationError, match=message):
        Trainer(env, policy(), {}).train(1)
    assert env.core.rewarder is rewarder


class PenalizingCore(VectorEnvironment):
    def step(self, actions: np.ndarray) -> Any:
        result = super().step(actions)
        result.rewards[:] = PENALTY
        return result


CHANGES: dict[str, Callable[[Environment], Any]] = {
    "mechanism": lambda env: env.core.set_mechanism("first_come"),
    "limit": lambda env: env.core.constraints.agent_limit.fill(1.0),
    "agreement": lambda env: setattr(env.core, "agreement", lambda requests, context: 0.1 * requests),
    "other_core": lambda env: setattr(env, "core", Environment({**env.config, "holding_cost": 0.9}).core),
    "core": lambda env: setattr(env, "core", PenalizingCore(env.core.config, autoreset=False)),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CHANGES)
def test_evaluation_reflects_environment_changes_made_after_the_trainer_was_created(
    name: str, tmp_path: Path
) -> None:
    env = Environment({**PROBLEM, "max_episode_length": 30, "constraints": {"agent_limits": {"cpu": 1e6}}})
    agent = dqn()
    with torch.no_grad():
        agent.online.advantage.bias[-1] = 100.0  # so that agents compete
    trainer = Trainer(env, agent, {})
    before = trainer.evaluate(1)["avg_reward"]
    CHANGES[name](env)
    env.reset(trainer.config.training.evaluation_seed)
    actions = dict.fromkeys(env.agent_ids, LEVELS - 1)
    by_hand = sum(sum(env.step(actions)[1].values()) for _ in range(30))
    assert trainer.evaluate(1)["avg_reward"] == pytest.approx(by_hand)
    assert by_hand != pytest.approx(before)
    trainer.save_checkpoint(tmp_path / "checkpoint")
    load_policy(tmp_path / "checkpoint")


def test_added_methods_and_plain_wrappers_do_not_affect_training(caplog: pytest.LogCaptureFixture) -> None:
    class Extended(Environment):
        def describe(self) -> str:
            return "mine"

        def render(self, mode: str = "human") -> None:
            pass

    envs: list[Any] = [Environment(PROBLEM), Extended(PROBLEM), Wrapper(Environment(PROBLEM))]
    plain, *others = (Trainer(env, policy(), {}).train(2) for env in envs)
    assert others == [plain, plain]
    assert not caplog.text


def test_trainer_refuses_environment_customizations_that_it_would_ignore() -> None:
    class Requesting(Environment):
        def step_requests(self, requests: Any) -> Any:
            return penalized(super().step_requests(requests))

    with pytest.raises(ConfigurationError, match=r"Requesting\.step_requests"):
        Trainer(Requesting(PROBLEM), policy(), {})
    env = Environment(PROBLEM)
    env.config["seed"] = 99
    with pytest.raises(ConfigurationError, match=r"env\.config\['seed'\]"):
        Trainer(env, policy(), {})
    env = Environment(PROBLEM)
    env.resources.capacities[env.resource_ids[0]] = 1.0
    with pytest.raises(ConfigurationError, match=r"env\.resources\.capacities"):
        Trainer(env, policy(), {})


def test_trainer_rejects_an_env_argument_that_is_not_an_environment() -> None:
    with pytest.raises(ConfigurationError, match="env must be an Environment"):
        Trainer(PROBLEM, policy(), {})  # type: ignore[arg-type]


# Models and trainers


class Forbidding(PolicyNetwork):
    def forward(self, state: torch.Tensor) -> torch.Tensor:
        return super().forward(state).masked_fill(torch.arange(LEVELS) < 2, -1e9)


def test_custom_forward_of_a_policy_network_is_trained_and_saved(tmp_path: Path) -> None:
    model = Forbidding(FEATURES, LEVELS, hidden_sizes=(8,), normalize_observations=True, seed=0)
    before = copy.deepcopy(model.state_dict())
    trainer = Trainer(Environment(PROBLEM), model, {})
    fragments = record_fragments(trainer)
    trainer.train(4)
    assert set(fragments[0].actions.flat) == {2, 3}
    assert not any(torch.equal(value, before[name]) for name, value in model.state_dict().items())

    trainer.save_checkpoint(tmp_path / "checkpoint")
    states = torch.from_numpy(fragments[0].observations).flatten(0, 2)
    model.save(tmp_path / "model.pt")
    for policy in (load_policy(tmp_path / "checkpoint"), load_policy(tmp_path / "model.pt"), trainer._policy):
        assert torch.equal(policy.actors[0](states).t(), model(states))


def negated_by_hook(model):
    model.register_forward_hook(lambda module, inputs, outputs: -outputs)


def negated_on_the_instance(model):
    model.outputs = lambda states: -model(states)


@pytest.mark.parametrize("negate", [negated_by_hook, negated_on_the_instance])
def test_training_and_inference_both_use_the_customized_model_outputs(negate):
    model = PolicyNetwork(FEATURES, LEVELS, hidden_sizes=(8,), seed=0)
    negate(model)
    trainer = Trainer(Environment(PROBLEM), model, {})
    states = torch.randn(5, FEATURES)
    for policy in (trainer._policy, as_policy(model, LEVELS)):
        assert torch.equal(policy.actors[0](states).t(), model.outputs(states))


def test_checkpoint_still_loads_after_the_model_gains_a_custom_forward_method(tmp_path, monkeypatch, caplog):
    def trainer_of(seed):
        model = Forbidding(FEATURES, LEVELS, hidden_sizes=(8,), normalize_observations=True, seed=seed)
        return Trainer(Environment(PROBLEM), model, {})

    with monkeypatch.context() as released:
        released.setattr(Forbidding, "forward", PolicyNetwork.forward)
        earlier = trainer_of(0)
        earlier.train(4)
        earlier.save_checkpoint(tmp_path / "checkpoint")
    later = trainer_of(1)
    later.load_checkpoint(tmp_path / "checkpoint")
    for name, value in earlier.model.state_dict().items():
        assert torch.equal(later.model.state_dict()[name], value)
    assert "trained without Forbidding.forward" in caplog.text
    later.train(4)
    assert later.episodes == 8


def test_dqn_agent_with_modified_q_values_is_rejected() -> None:
    class Negated(DQNAgent):
        def forward(self, state: torch.Tensor) -> torch.Tensor:
            return -super().forward(state)

    with pytest.raises(ModelError, match=r"Negated.forward .* subclass BaseModel"):
        Trainer(Environment(PROBLEM), Negated(FEATURES, LEVELS), {})


@pytest.mark.parametrize("method", ["update", "select_action", "forward"])
def test_trainer_refuses_an_overridden_model_method_that_it_would_skip(method: str) -> None:
    subclass = type(
        "Own",
        (DQNAgent,),
        {
            method: lambda self, *args: getattr(DQNAgent, method)(self, *args)  # noqa: PLW0108
        },
    )
    with pytest.raises(ModelError, match=f"Own overrides {method}"):
        Trainer(Environment(PROBLEM), subclass(FEATURES, LEVELS), {})


@pytest.mark.parametrize("method", ["train_episode", "evaluate"])
def test_train_refuses_an_override_that_it_would_skip(method: str) -> None:
    own = type("Own", (Trainer,), {method: lambda *_: {}})
    with pytest.raises(ConfigurationError, match=rf"Own\.{method}"):
        own(Environment(PROBLEM), policy(), {"training": {"early_stopping": True}}).train(1)


def test_checkpoint_with_another_learning_rate_loads_and_the_own_rate_applies(tmp_path: Path) -> None:
    settings = {"training": {"learning_rate_schedule": "constant"}}
    first, second = (
        Trainer(Environment(PROBLEM), DQNAgent(FEATURES, LEVELS, rate, hidden_sizes=(8,)), settings)
        for rate in (0.01, 0.002)
    )
    first.train(1)
    first.save_checkpoint(tmp_path / "checkpoint")
    second.load_checkpoint(tmp_path / "checkpoint")
    assert torch.equal(second.model.online.advantage.weight, first.model.online.advantage.weight)
    assert second._learner.optimizers["shared"].learning_rate == 0.002


@pytest.mark.parametrize("kind", ["ring", "fully_connected", "edges"])
def test_trainer_trains_on_an_assigned_topology_as_on_a_configured_one(kind: str, tmp_path: Path) -> None:
    problem = {**PROBLEM, "num_agents": 5}
    env = Environment({**problem, "topology": "star", "topology_options": {"edges": [{"agents": [1, 3]}]}})
    assigned = Trainer(env, policy(), {})
    env.topology = Topology.generate(kind, env.agent_ids)
    configured = Trainer(Environment({**problem, "topology": kind}), policy(), {})
    assert assigned.train(2) == configured.train(2)
    assigned.save_checkpoint(tmp_path / "checkpoint")
    load_policy(tmp_path / "checkpoint")
