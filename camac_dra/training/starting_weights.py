"""Trained agents as they were before training, which every comparison uses as a control."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, TypeGuard

import numpy as np

from camac_dra.environment.heuristic import RequestPolicy

if TYPE_CHECKING:
    from camac_dra.models.acting import JointPolicy  # the process of the baselines needs no torch


def policy_seed(seed: int, index: int) -> int:
    """Return the seed of a policy's starting weights in a run of RLlib's trainer."""
    return int(np.random.SeedSequence([seed, index]).generate_state(1)[0]) if index else seed


@contextmanager
def seeded_torch(seed: int) -> Iterator[None]:
    """Seed torch's global generator, from which RLlib's modules draw their weights, and restore it after."""
    import torch

    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(seed)
        yield


def has_starting_weights(policy: object) -> TypeGuard[JointPolicy]:
    """Return whether ``policy`` consists of trained agents whose configuration is known."""
    from camac_dra.models.acting import JointPolicy

    return isinstance(policy, JointPolicy) and policy.config is not None and policy.team is not None


def with_starting_weights(policy: RequestPolicy) -> JointPolicy | None:
    """Return trained agents' networks as their trainer builds them from their seed; None for a heuristic."""
    from camac_dra.models.acting import JointPolicy
    from camac_dra.models.factory import make_actor
    from camac_dra.training.algorithms.learner import learner_class_for

    if not has_starting_weights(policy):
        return None
    assert policy.config is not None
    assert policy.team is not None
    config = policy.config.with_value("training.num_gpus", 0.0)
    if config.training.trainer == "rllib":
        actors = []
        for index in range(len(policy.actors)):
            with seeded_torch(policy_seed(config.training.seed, index)):
                actors.append(make_actor(config, policy.team))
        return JointPolicy(actors, policy.team, config)
    learner = learner_class_for(config)(config, policy.team)
    return JointPolicy(list(learner.policies.values()), policy.team, config)
