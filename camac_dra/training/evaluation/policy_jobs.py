"""The evaluations of a run's policy that a background process can take over once training has ended."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.training.evaluation.episodes import EvaluationResult, evaluate
from camac_dra.utils.schema import Config


@dataclass(frozen=True)
class PolicyJob:
    """The evaluation of a run's best policy on the held-out episodes, without online learning."""

    untrained: bool = False  # whether the agents go back to their starting weights
    price_published: str | None = None  # replaces the scenario's option of this name
    checkpoint: Path | None = field(default=None, compare=False)  # the policy, for another process

    def run(self, config: Config, policy: RequestPolicy | None = None) -> EvaluationResult:
        """Evaluate ``policy``, or else the checkpoint.

        Raises:
            OutOfTimeError: the active time limit is exceeded.
        """
        from camac_dra.models.policy_loading import load_policy  # the baselines need no torch

        if policy is None:
            assert self.checkpoint is not None
            policy = load_policy(self.checkpoint)
        if self.untrained:
            policy = with_starting_weights(policy) or policy
        held_out = config.held_out()
        if self.price_published is not None:
            options = {**held_out.environment.dynamics.options, "price_published": self.price_published}
            held_out = held_out.with_value("environment.dynamics.options", options)
        training = config.training
        return evaluate(policy, held_out, training.evaluation_episodes, training.evaluation_seed)


def with_starting_weights(policy: RequestPolicy) -> RequestPolicy | None:
    """Return trained agents' networks as their trainer builds them from their seed; None for a heuristic."""
    import torch

    from camac_dra.models.acting import JointPolicy
    from camac_dra.models.factory import make_actor
    from camac_dra.training.algorithms.learner import learner_class_for

    if not isinstance(policy, JointPolicy) or policy.config is None or policy.team is None:
        return None
    config = policy.config.with_value("training.num_gpus", 0.0)
    if config.training.trainer == "rllib":
        with torch.random.fork_rng(devices=[]):  # RLlib's learner draws from the global generator
            torch.default_generator.manual_seed(config.training.seed)
            return JointPolicy([make_actor(config, policy.team) for _ in policy.actors], policy.team, config)
    learner = learner_class_for(config)(config, policy.team)
    return JointPolicy(list(learner.policies.values()), policy.team, config)
