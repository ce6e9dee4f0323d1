"""What trains in a run: an algorithm of this project, or one of RLlib's."""

from __future__ import annotations

from importlib import import_module
from typing import Any, Protocol

import numpy as np

from camac_dra.models.acting import JointPolicy
from camac_dra.models.team import Team
from camac_dra.training.algorithm import build_algorithm
from camac_dra.training.algorithms.learner import learner_of
from camac_dra.training.environments import vector_factory
from camac_dra.training.metrics import Counters
from camac_dra.utils.schema import Config

# Stands above this package, since people use it without runs.
RLLIB = "camac_dra.rllib.runs.RLlibTraining"


class TrainingAlgorithm(Protocol):
    """What `TrainingLoop` asks of it.

    Attributes:
        counters: how far it came.
        episodes: measures of the episodes that ended in the last iteration.
        returns: (episodes, N) what each agent was rewarded in these.
        stopping: set where the process is to end soon.
    """

    counters: Counters
    episodes: list[dict[str, float]]
    returns: np.ndarray
    stopping: bool

    @property
    def team(self) -> Team:
        """Who acts, and which policy decides for whom."""
        ...

    @property
    def num_envs(self) -> int:
        """Copies of the environment in each process that samples."""
        ...

    def train(self) -> dict[str, Any]:
        """Make an iteration; return figures by policy, under ``learners``."""
        ...

    def joint_policy(self) -> JointPolicy:
        """Return a copy of the policies as they are now, to act with."""
        ...

    def get_training_state(self) -> dict[str, Any]:
        """Return what the rest of the training depends on; ``learner`` has ``weights`` and ``optimizers``."""
        ...

    def set_training_state(self, state: dict[str, Any]) -> None:
        """Continue from what ``get_training_state`` returned; raise whatever comes where it does not fit."""
        ...

    def lost_on_resume(self) -> str | None:
        """Say what a training that was just resumed begins without, None where it is exact."""
        ...

    def stop(self) -> None:
        """End all its processes."""
        ...


def make_algorithm(config: Config, team: Team | None = None) -> TrainingAlgorithm:
    """Return what ``training.trainer`` names, ready to train; ``team`` is that of a checkpoint to go on from.

    Raises:
        ConfigurationError: no sampling process started.
    """
    factory = vector_factory(config)
    if config.training.trainer == "own":
        learner = None if team is None else learner_of(config)(config, team)
        return build_algorithm(config, factory, learner=learner)
    if team is None:
        env = factory(1, config.training.seed)
        team = Team.of(env, config.training.policies)
        env.close()
    module, _, name = RLLIB.rpartition(".")
    return getattr(import_module(module), name)(config, team)


def other_processes(config: Config) -> int:
    """Return how many processes a training has besides its main one; RLlib's needs Ray for none, too."""
    training = config.training
    return training.num_workers + (training.num_learners or 1) * (training.trainer == "rllib")
