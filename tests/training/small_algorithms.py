"""Helpers that build small algorithms on toy environments, without Ray."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import numpy as np
import torch
from gymnasium import spaces

from camac_dra.config.schema import Config
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithm import ArrayAlgorithm, build_algorithm
from camac_dra.training.algorithms.learner import Learner, learner_class
from tests.games.configured import configured
from tests.training.toy_environment import ToyVectorEnvironment

SMALL: dict[str, Any] = {
    "num_envs": 4,
    "fragment_length": 10,
    "batch_size": 32,
    "num_epochs": 2,
    "hidden_sizes": [16],
    "activation": "relu",
    "learning_rate": 5e-4,
    "entropy_coeff_end": 0.01,
}
EVERYTHING = {
    "normalize_observations": True,
    "normalize_returns": True,
    "learning_rate_schedule": "linear",
    "entropy_coeff_end": 0.0,
    "checkpoint_replay": True,
}
BOX = {"action_space": spaces.Box(-1, 1, (2,), np.float32)}
KINDS: dict[str, dict[str, Any]] = {"actor_critic": {}, "dqn": {}, "sac": BOX}  # environment options

Make = Callable[..., ArrayAlgorithm]  # (environment options, model type, environment class, **settings)


def config_of(kind: str = "actor_critic", env_steps: int = 400, **settings: Any) -> Config:
    """Return an unvalidated configuration with these ``model`` and ``training`` settings."""
    return configured(kind, env_steps, **{**SMALL, **settings})


def learner_of(
    kind: str = "actor_critic", space: spaces.Space[Any] | None = None, **settings: Any
) -> Learner:
    """Return a learner for the toy environment."""
    env = ToyVectorEnvironment(1, 0, action_space=space)
    config = config_of(kind, **settings)
    return learner_class(kind)(config, PolicyMapping.of(env, config.training.policies))


def algorithm_factory() -> Iterator[Make]:
    """Yield a function that builds algorithms, and stop them all afterwards."""
    built: list[ArrayAlgorithm] = []

    def build(
        environment: dict[str, Any] | None = None,
        kind: str = "actor_critic",
        factory: Any = ToyVectorEnvironment,
        **settings: Any,
    ) -> ArrayAlgorithm:
        options = {**KINDS.get(kind, {}), **(environment or {})}
        config = config_of(kind, **settings)
        built.append(build_algorithm(config, partial(factory, **options)))
        return built[-1]

    yield build
    for algorithm in built:
        algorithm.stop()


def weights(algorithm: ArrayAlgorithm) -> dict[str, torch.Tensor]:
    """Return all weights by policy and name."""
    learned = algorithm.learner.get_state()["weights"]
    return {f"{mid}.{name}": tensor for mid, state in learned.items() for name, tensor in state.items()}


def same(one: dict[str, torch.Tensor], other: dict[str, torch.Tensor]) -> bool:
    """Return whether two sets of weights are bit-identical."""
    return one.keys() == other.keys() and all(torch.equal(value, other[name]) for name, value in one.items())


def curve(algorithm: ArrayAlgorithm, iterations: int) -> list[tuple[Any, ...]]:
    """Train for ``iterations`` iterations, and return the exact episode and learner metrics of each."""
    points = []
    for _ in range(iterations):
        result = algorithm.train()
        losses = [(mid, k, float(v)) for mid, r in result["learners"].items() for k, v in sorted(r.items())]
        points.append((algorithm.episodes, losses))
    return points
