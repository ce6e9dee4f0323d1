"""Trained agents as they were before training, which every comparison uses as a control."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeGuard

from camac_dra.environment.heuristic import RequestPolicy

if TYPE_CHECKING:
    from camac_dra.models.acting import JointPolicy  # the process of the baselines needs no torch


def has_starting_weights(policy: object) -> TypeGuard[JointPolicy]:
    """Return whether ``policy`` consists of trained agents whose configuration is known."""
    from camac_dra.models.acting import JointPolicy

    return isinstance(policy, JointPolicy) and policy.config is not None and policy.team is not None


def with_starting_weights(policy: RequestPolicy) -> JointPolicy | None:
    """Return trained agents' networks as their trainer builds them from their seed; None for a heuristic."""
    from camac_dra.models.acting import JointPolicy
    from camac_dra.models.policy_loading import make_actors
    from camac_dra.training.algorithms.learner import learner_class_for

    if not has_starting_weights(policy):
        return None
    assert policy.config is not None
    assert policy.team is not None
    config = policy.config.with_value("training.num_gpus", 0.0)
    if config.training.trainer == "rllib":
        actors, _ = make_actors(config, policy.team)
        return JointPolicy(actors, policy.team, config)
    learner = learner_class_for(config)(config, policy.team)
    return JointPolicy(list(learner.policies.values()), policy.team, config)
