"""Customisations of the classes in `camac_dra.training`."""

from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import nn

from camac_dra.environment import Environment
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models import DQNAgent, PolicyNetwork
from camac_dra.models.layers import linear
from camac_dra.models.replay_buffer import Transitions
from camac_dra.training import (
    EpisodeManager,
    ExperienceBuffer,
    LearningScheduler,
    MetricsTracker,
    Optimizer,
    Trainer,
)
from camac_dra.training.algorithm import build_algorithm
from camac_dra.training.environments import vector_factory
from tests.customisations.table import Subject
from tests.training.test_reward_credit import EPISODES, LENGTH, Parallel
from tests.training.test_third_party_training import third_party

PROBLEM = {"num_agents": 3, "max_episode_length": 3, "action_size": 4}


def network(seed: int = 0) -> PolicyNetwork:
    return PolicyNetwork(64, 4, hidden_sizes=[4], seed=seed)


def other_env(_: Any = None) -> Environment:
    return Environment({**PROBLEM, "holding_cost": 0.9})


def episode(trainer: Trainer) -> Any:
    return trainer.train_episode()


def with_setting(path: str, value: Any) -> Any:
    return lambda one: one.config.with_value(path, value)


def with_two_checkpoints(one: Trainer, call: Any) -> Any:
    for seed in (1, 2):
        trainer.build(model=network(seed)).save_checkpoint(f"seed_{seed}")
    call()
    return one.model.state_dict()


def files(_: Any, call: Any) -> list[str]:
    call()
    return sorted(path.name for path in Path().iterdir())


def with_a_new_layer(custom: bool) -> Any:
    one = trainer.build()
    if custom:
        one.model.actor.output = nn.Linear(4, 4)
    return episode(one)


def with_a_new_rate(custom: bool) -> Any:
    one = trainer.build(model=DQNAgent(64, 4, hidden_sizes=[4], seed=0))
    episode(one)
    if custom:
        one.model.learning_rate = 0.1
    episode(one)
    return one._learner.optimizers["shared"].learning_rate


def stopping_early(one: Trainer) -> Any:
    one.config = one.config.with_value("training.early_stopping", True)
    one.config = one.config.with_value("training.evaluation_interval", 1)
    return one.train(2)


trainer = Subject(Trainer, episode, lambda: {"env": Environment(PROBLEM), "model": network(), "config": {}})
trainer.called_by_users("train save_checkpoint load_checkpoint")
trainer.results("episodes env_steps")
trainer.constructor(env=other_env(), model=network(1), config={"model": {"learning_rate": 0.1}})
for section, name, setting in (
    ("model", "type", "dqn"),
    ("model", "recurrent_size", 8),
    ("model", "hidden_sizes", [9]),
    ("training", "policies", "per_agent"),
    ("training", "factored_credit", True),
):
    trainer.row(
        "__init__(config)",
        lambda custom, config={section: {name: setting}}: trainer.build(config=config if custom else {}),
        warns=f"{section}.{name}: .* has no effect",
    )
trainer.assign("env", lambda _: other_env(), after=episode)
trainer.assign("model", lambda _: network(), refused="trainer.model was replaced")
trainer.row("model", with_a_new_layer, warns="were replaced after the Trainer was created")
trainer.row("model", with_a_new_rate)
trainer.assign("config", with_setting("model.learning_rate", 0.1), after=episode)
trainer.assign("config", with_setting("training.optimizer", "sgd"), refused="training.optimizer was changed")
trainer.assign("config", {}, refused="trainer.config must be a Config")
trainer.assign(
    "metrics_tracker",
    lambda _: MetricsTracker(),
    lambda one: (episode(one), len(one.metrics_tracker.series("training/episode_rewards")))[1],
    after=episode,
)
trainer.override("score", stopping_early)
trainer.override("train_episode", lambda one: one.train(1), refused="does not call Custom.train_episode")
trainer.override("evaluate", stopping_early, refused=r"uses score\(\), not Custom.evaluate")
trainer.call("train", {"num_episodes": 1}, num_episodes=2, num_steps=2)
trainer.row(
    "train(num_steps)",
    lambda custom: trainer.build().train(1, 3 + custom),
    warns="episodes end after 3 steps",
)
trainer.call("evaluate", {"num_episodes": 1}, num_episodes=2, action_mode="sampled")
trainer.call("save_checkpoint", {"path": "a"}, files, path="b")
trainer.call("load_checkpoint", {"path": "seed_1"}, with_two_checkpoints, path="seed_2")


def transition(action: Any) -> tuple[Any, ...]:
    return np.zeros(1), action, 0.0, np.zeros(1), False


def batch(action: int) -> Transitions:
    return Transitions(np.zeros((1, 1)), np.full(1, action), np.zeros(1), np.zeros((1, 1)), np.ones(1))


def filled(buffer: ExperienceBuffer, call: Any = list) -> Any:
    """Add four transitions, make a call, and return its result and some samples."""
    for action in range(4):
        buffer.add(transition(action))
    return call(), [buffer.sample(1) for _ in range(20)]


def state_with(action: int) -> dict[str, Any]:
    other = buffer.build()
    other.add(transition(action))
    return other.get_state()


buffer = Subject(ExperienceBuffer, filled, lambda: {"max_size": 8, "seed": 0})
buffer.called_by_users("add sample get_state set_state")
buffer.constructor(max_size=2, seed=1)
buffer.assign("max_size", 2, after=filled)
buffer.assign("max_size", 0, refused="max_size")
buffer.override("extend draw is_ready clear")
buffer.call("add", {"experience": transition(0)}, filled, experience=transition(0.5))
buffer.call("extend", {"new": batch(7)}, filled, new=batch(8))
buffer.call("set_state", {"state": state_with(7)}, filled, state=state_with(8))
for method in ("sample", "draw", "is_ready"):
    buffer.call(method, {"batch_size": 1}, filled, batch_size=2 if method != "is_ready" else 5)


def module() -> nn.Module:
    return linear(2, 2, 1.0, torch.Generator().manual_seed(0))


def loss_of(optimizer: Optimizer, scale: float = 1.0) -> torch.Tensor:
    return scale * sum((parameter - 3.0).square().sum() for parameter in optimizer.parameters)


def stepped(optimizer: Optimizer, call: Any = list) -> Any:
    call()
    for _ in range(2):
        optimizer.step(loss_of(optimizer))
    return optimizer.parameters


def in_parts(custom: bool, names: tuple[str, ...] = ("weight", "bias")) -> Any:
    layer = module()
    parts = [getattr(layer, name) for name in names] if custom else ()
    return stepped(Optimizer(layer, "sgd", grad_clip=0.1, parts=parts))


def gradients(method: str, custom: bool) -> Any:
    one = optimizer.build()
    getattr(one, method)(loss_of(one, 1.0 + custom))
    return [parameter.grad for parameter in one.parameters]


optimizer = Subject(Optimizer, stepped, lambda: {"module": module(), "kind": "sgd"})
optimizer.called_by_users("step state_dict load_state_dict")
optimizer.constructor(module=nn.LayerNorm(2), kind="adam", learning_rate=0.1, grad_clip=0.1)
optimizer.row("__init__(parts)", in_parts)
optimizer.row(
    "__init__(parts)", lambda custom: in_parts(custom, ("bias",)), warns="omits trainable parameters"
)
optimizer.assign("learning_rate", 0.1, after=stepped)
optimizer.assign("parameters", lambda one: one.parameters[:1], refused="parameters cannot be changed")
optimizer.override("compute_gradients apply_gradients")
for method in ("step", "compute_gradients"):
    optimizer.row(f"{method}(loss)", lambda custom, method=method: gradients(method, custom))
optimizer.call(
    "load_state_dict",
    {"state": optimizer.build().state_dict()},
    stepped,
    state=optimizer.build(learning_rate=0.1).state_dict(),
)

SCHEDULE = {"kind": "cosine", "start": 2.0, "end": 0.5, "duration": 2.0}
schedule = Subject(LearningScheduler, lambda one: one.value(0.25), lambda: {"kind": "linear", "start": 1.0})
schedule.called_by_users("value")
schedule.constructor(**SCHEDULE)
for name, setting in SCHEDULE.items():
    schedule.assign(name, setting)
schedule.assign("kind", "cosinus", refused="schedule kind")
schedule.call("value", {"done": 0.0}, done=0.5)


def summary(tracker: MetricsTracker, call: Any = list) -> Any:
    tracker.record("loss", 1.0)
    return call(), tracker.get_summary()


def trainer_with(tracker: MetricsTracker) -> Trainer:
    one = trainer.build()
    one.metrics_tracker = tracker
    return one


def scored(tracker: MetricsTracker) -> Any:
    return trainer_with(tracker).evaluate(1)


def resumed(tracker: MetricsTracker) -> None:
    trainer.build().save_checkpoint("checkpoint")
    trainer_with(tracker).load_checkpoint("checkpoint")


tracker = Subject(MetricsTracker, summary)
tracker.called_by_users("record series get_summary reset export")
tracker.override("to_dict")
tracker.override("set_value", scored)
tracker.override("load_dict", resumed)
for method in ("record", "set_value"):
    tracker.call(method, {"metric_name": "a", "value": 1.0}, summary, metric_name="loss/actor", value=2.0)
tracker.call("series", {"metric_name": "a"}, summary, metric_name="loss")
tracker.call("load_dict", {"content": {}}, summary, content={"a": [1.0]})
tracker.call("export", {"path": "a.json"}, files, path="a.csv")


def playing(seed: int = 0) -> dict[str, Any]:
    """Return the arguments of `EpisodeManager.play`."""
    policy = trainer.build(model=network(seed))._policy
    return {
        "policy": policy,
        "steps": 3,
        "generator": torch.Generator().manual_seed(0),
        "watch": lambda env: 0,
    }


def fragment(manager: EpisodeManager, **changes: Any) -> Any:
    if manager.observations is None:
        manager.begin()
    return manager.play(**{**playing(), **changes})


def begun(manager: EpisodeManager, call: Any = list) -> Any:
    manager.begin()
    return call()


def credited(has_credit: bool = True, **arguments: Any) -> Any:
    """Play a third-party environment that also pays absent agents."""
    EPISODES.clear()
    config = third_party(
        Path("unused"), f"{Parallel.__module__}.Parallel", LENGTH, environment__competitive=False
    )
    algorithm = build_algorithm(config, vector_factory(config))
    one = EpisodeManager(vector_factory(config)(2, 0), **arguments)
    if not has_credit:
        one.credit = None
    one.begin(0)
    played = fragment(one, policy=algorithm.joint_policy(), steps=12)
    return played.rewards, played.team_observations is None


manager = Subject(EpisodeManager, fragment, lambda: {"env": VectorEnvironment(PROBLEM)})
manager.called_by_users("begin play")
manager.results("returns")
manager.row(
    "__init__(env)", lambda custom: fragment(manager.build(env=VectorEnvironment(PROBLEM, 1 + custom)))
)
manager.constructor(stored_features=slice(2))
manager.row("__init__(gamma)", lambda custom: credited(gamma=0.5 if custom else 1.0))
manager.row("__init__(centralized_critic)", lambda custom: credited(centralized_critic=custom))
manager.row("credit", lambda custom: credited(has_credit=not custom))
manager.assign("env", lambda _: VectorEnvironment(PROBLEM), refused="env cannot be changed")
manager.assign("observations", lambda one: -one.observations, after=begun)
manager.assign("earned", lambda one: one.earned + 1.0, after=begun)
manager.override("step")
manager.call("begin", {}, seed=7)
manager.call("step", {"actions": np.zeros((1, 3), int)}, begun, actions=np.ones((1, 3), int))
for name, make in {
    "policy": lambda: playing(1)["policy"],
    "steps": lambda: 2,
    "generator": lambda: torch.Generator().manual_seed(1),
    "watch": lambda: lambda env: env.elapsed,
    "check": lambda: lambda fragment: fragment.rewards.fill(0.0),
}.items():
    manager.row(
        f"play({name})",
        lambda custom, name=name, make=make: fragment(manager.build(), **({name: make()} if custom else {})),
    )

SUBJECTS = [trainer, buffer, optimizer, schedule, tracker, manager]
