"""Customisations of the classes in `camac_dra.models`."""

from pathlib import Path
from typing import Any

import torch
from gymnasium import spaces

from camac_dra.environment import Environment
from camac_dra.models import (
    AttentionNetwork,
    BaseModel,
    DQNAgent,
    GraphNeuralNetwork,
    PolicyNetwork,
    ValueNetwork,
)
from camac_dra.models.checkpoints import read_policy
from camac_dra.models.factory import wrap_in_actor
from camac_dra.models.layers import linear
from camac_dra.models.scaling import ObservationScaler, ReturnScaler
from camac_dra.models.value_networks import QNetwork
from camac_dra.training import Trainer
from tests.customisations.table import Subject

PROBLEM = {"num_agents": 3, "max_episode_length": 3, "action_size": 4}
SIZE = 64  # of the problem's observations
STATES = torch.randn(5, SIZE, generator=torch.Generator().manual_seed(0))
GRAPHS = torch.cat([STATES, torch.ones(5, 1)], dim=1)[None]  # (1, E, F + 1): five visible entities


def generator() -> torch.Generator:
    return torch.Generator().manual_seed(9)


def layer(inputs: int, outputs: int) -> Any:
    """Return a lambda that makes a seeded linear layer, for `Subject.assign`."""
    return lambda _: linear(inputs, outputs, 1.0, generator())


def outputs(model: BaseModel) -> torch.Tensor:
    width = model.input_size
    return model.outputs(STATES.repeat(1, 99)[:, :width])


def trainer_of(model: BaseModel) -> Trainer:
    return Trainer(Environment(PROBLEM), model, {})


def saved(model: BaseModel) -> None:
    model.save("model.pt")


def reloaded(model: BaseModel) -> None:
    model.save("model.pt")
    model.load("model.pt")


def loaded_from_checkpoint(model: BaseModel, **arguments: Any) -> None:
    trainer_of(model).save_checkpoint("checkpoint")
    model.load("checkpoint/model_weights.pt", **arguments)


def add_act_as(subject: Subject) -> None:
    """Add the rows of ``act_as``, which `BaseModel.load` calls for a checkpoint."""

    def acting_as(custom: bool) -> torch.Tensor:
        trainer_of(subject.build(seed=5 + custom)).save_checkpoint("checkpoint")
        model = subject.build()
        model.act_as(read_policy(Path("checkpoint"), None))
        return outputs(model)

    subject.override("act_as", loaded_from_checkpoint)
    subject.row("act_as(trained)", acting_as)


def shifted(scaler: Any) -> Any:
    for buffer in scaler.buffers():
        buffer.add_(2.0)
    return scaler


class Linear(BaseModel):
    def __init__(self, input_size: int, output_size: int, seed: int = 0, **options: Any) -> None:
        super().__init__(input_size, output_size, **options)
        self.layer = linear(input_size, output_size, 1.0, torch.Generator().manual_seed(seed))

    def forward(self, state: torch.Tensor) -> torch.Tensor:
        return self.layer(state)


def with_two_files(model: BaseModel, call: Any) -> torch.Tensor:
    for seed in (1, 2):
        base.build(seed=seed).save(f"{seed}.pt")
    call()
    return outputs(model)


base = Subject(BaseModel, outputs, lambda: {"input_size": SIZE, "output_size": 4})
base.concrete = Linear
base.called_by_users("save load")
base.passed_by_library("forward load_training_state make_decider")
base.constructor(input_size=3, output_size=3)
base.constructor(lambda one: one.get_config(), options=1)
base.override("forward outputs", lambda one: trainer_of(one).evaluate(1))
base.override("get_config training_state", saved)
base.override("load_training_state", reloaded)
base.override("make_decider", lambda one: wrap_in_actor(one, spaces.Discrete(4)).make_decider())
base.assign("input_size", 3, id, refused="input_size cannot be changed")
base.assign("output_size", 3, refused="output_size cannot be changed")
base.call("outputs", {"observations": STATES}, observations=-STATES)
base.call("load", {"path": "1.pt"}, with_two_files, path="2.pt")
base.call("save", {"path": "a.pt"}, lambda _, call: (call(), Path("a.pt").exists()), path="b.pt")
base.row(
    "load(policy)",
    lambda custom: loaded_from_checkpoint(base.build(), policy="nobody" if custom else None),
    refused="nobody",
)
base.row(
    "load(policy)",
    lambda custom: with_two_files(one := base.build(), lambda: one.load("1.pt", "red" if custom else None)),
    warns="policy 'red' has no effect",
)
add_act_as(base)

STEP = {"state": STATES[0], "action": 1, "reward": 0.5, "next_state": STATES[1], "done": False}


def learned(agent: DQNAgent, call: Any = None) -> torch.Tensor:
    """Update the agent a few times, and return its outputs."""
    if call:
        call()
    for step in range(4):
        states = 0.1 * STATES[:, : agent.input_size]  # the Huber loss has a constant slope for large errors
        agent.update(states[step], step % 3, 0.1 * step, states[step + 1], False)
    return outputs(agent)


def with_other_target(agent: DQNAgent) -> torch.Tensor:
    """Learn with two networks that prefer different actions, so that double Q-learning matters."""
    agent.target.advantage.weight.neg_()
    return learned(agent)


dqn = Subject(
    DQNAgent, learned, lambda: {"state_size": SIZE, "action_size": 4, "hidden_sizes": [4], "seed": 0}
)
dqn.results("updates")
dqn.constructor(
    state_size=3, action_size=3, learning_rate=0.1, hidden_sizes=[5], activation="tanh", gamma=0.1
)
dqn.constructor(dueling=False, target_update_freq=1, batch_size=1, replay_buffer_size=1, seed=1)
dqn.constructor(with_other_target, double=False)
dqn.constructor(lambda one: list(one.state_dict()), normalize_observations=True)
for name, number in {"learning_rate": 0.1, "gamma": 0.1, "target_update_freq": 1, "batch_size": 1}.items():
    dqn.assign(name, number, after=learned)
for name, number in {"gamma": 0.1, "target_update_freq": 7, "batch_size": 1, "double_q": False}.items():
    dqn.assign(name, number, trainer_of, warns=f"{name.removesuffix('_q')} of .* applies only to its update")
dqn.assign("double_q", False, with_other_target)
for name in ("online", "target"):
    dqn.assign(name, lambda _: QNetwork(SIZE, 4, hidden_sizes=[4], seed=9), after=learned)
dqn.assign("observation_scaler", lambda _: shifted(ObservationScaler(SIZE)))
dqn.override("forward")
dqn.override("outputs", lambda one: wrap_in_actor(one, spaces.Discrete(4))(STATES))
dqn.override("get_q_values", lambda one: one.select_action(STATES[0]))
dqn.override("update select_action get_q_values", trainer_of, refused="which a Trainer does not call")
dqn.override(
    "forward", trainer_of, by=lambda self, state: -self.online(state), refused="changes the Q-values"
)
dqn.override("get_config training_state", saved)
dqn.override("load_training_state", reloaded)
dqn.passed_by_library("load_training_state")
dqn.call("forward", {"state": STATES}, state=-STATES)
dqn.call("outputs", {"observations": STATES}, observations=-STATES)
dqn.call("get_q_values", {"state": STATES}, state=-STATES)
dqn.call(
    "select_action",
    {"state": STATES[0]},
    lambda _, call: [call() for _ in range(9)],
    state=-STATES[0],
    epsilon=1.0,
)
dqn.call("update", STEP, state=STATES[2], action=2, reward=-1.0, next_state=STATES[2], done=True)
add_act_as(dqn)

policy = Subject(
    PolicyNetwork,
    lambda one: (outputs(one), one.values(STATES[:, : one.input_size])),
    lambda: {"input_size": SIZE, "output_size": 4, "hidden_sizes": [4], "seed": 0},
)
policy.constructor(input_size=3, output_size=3, hidden_sizes=[5], activation="tanh", seed=1)
policy.constructor(lambda one: one.action_size, action_space=spaces.Box(0.0, 1.0, (4,)))
policy.constructor(lambda one: list(one.state_dict()), normalize_observations=True, normalize_returns=True)
policy.assign("actor", lambda _: policy.build(seed=1).actor)
policy.assign("value", lambda _: policy.build(seed=1).value)
policy.assign("return_scaler", lambda _: shifted(ReturnScaler()))
policy.assign("action_space", spaces.Discrete(3), refused="action_space cannot be changed")
policy.override(
    "forward",
    lambda one: trainer_of(one).evaluate(1),
    by=lambda self, state: -PolicyNetwork.forward(self, state),
)
policy.override("values", trainer_of, refused="values, which a Trainer does not call")
for method in ("forward", "values"):
    policy.call(method, {"state": STATES}, state=-STATES)
add_act_as(policy)

value = Subject(ValueNetwork, outputs, lambda: {"input_size": 36 * 36, "hidden_sizes": [4], "seed": 0})
value.called_by_users("set_activation")
PICTURE = {"height": 36, "width": 36, "channels": 1, "channels_first": False, "scale": 1.0}
value.constructor(input_size=3, output_size=2, hidden_sizes=[5], activation="tanh", picture=PICTURE, seed=1)
value.assign("torso", layer(36 * 36, 4))
value.assign("output", layer(4, 1))
value.override("forward")
value.call("forward", {"state": torch.ones(36 * 36)}, state=torch.zeros(36 * 36))
value.call("set_activation", {"name": "elu"}, lambda one, call: (call(), outputs(one)), name="tanh")


def graph_outputs(model: BaseModel) -> torch.Tensor:
    return model.outputs(GRAPHS[..., -1 - model.input_size :])


def entity_arguments() -> dict[str, Any]:
    return {"input_dim": SIZE, "output_size": 4, "hidden_sizes": [8], "seed": 0}


MASK = torch.tensor([True, False, True, True, True])
attention = Subject(AttentionNetwork, graph_outputs, entity_arguments)
attention.called_by_users("get_attention_weights")
attention.constructor(num_heads=2, width=16)
for name in ("query", "key", "value", "attended"):
    attention.assign(name, layer(SIZE, SIZE))
attention.assign("mixer", layer(2 * SIZE, 8))
attention.assign("num_heads", 2, refused="num_heads cannot be changed")
attention.assign("width", 16, refused="width cannot be changed")
attention.override("forward")
attention.call("forward", {"queries": STATES}, queries=-STATES, keys=-STATES, values=-STATES, mask=MASK)

graph = Subject(GraphNeuralNetwork, graph_outputs, entity_arguments)
graph.constructor(aggregation="mean", num_heads=2)
graph.assign("layers", lambda _: graph.build(seed=1).layers)
graph.override("forward", warns="forward is not used for observations")
EDGES = torch.tensor([[1, 2], [0, 0]])
graph.call("forward", {"nodes": STATES, "edges": EDGES}, nodes=-STATES, edges=None, mask=MASK)

for subject in (attention, graph):
    subject.constructor(input_dim=8, output_size=3, hidden_sizes=[4], activation="tanh", seed=1)
    subject.assign("output", layer(8, 4))
    subject.override("outputs", lambda one: trainer_of(one).evaluate(1))
    subject.override("get_config", saved)
    subject.call("outputs", {"observations": STATES}, observations=-STATES)

SUBJECTS = [base, dqn, policy, value, attention, graph]
