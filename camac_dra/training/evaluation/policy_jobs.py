"""The evaluations of a run's policy that a background process can take over once training has ended."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.training.evaluation.episodes import EvaluationResult, evaluate
from camac_dra.training.evaluation.verdict import UNTRAINED, UNTRAINED_DESCRIPTION
from camac_dra.training.starting_weights import with_starting_weights
from camac_dra.utils.schema import Config


@dataclass(frozen=True)
class PolicyJob:
    """The evaluation of a run's best policy on the held-out episodes, without online learning."""

    untrained: bool = False  # whether the agents go back to their starting weights
    price_published: str | None = None  # replaces the scenario's option of this name
    checkpoint: Path | None = field(default=None, compare=False)  # the policy, for another process

    def run(self, config: Config, policy: RequestPolicy | None = None) -> EvaluationResult:
        """Evaluate ``policy``, or else the checkpoint. Untrained agents count in their better action mode.

        Raises:
            OutOfTimeError: the active time limit is exceeded.
        """
        from camac_dra.models.policy_loading import load_policy  # the baselines need no torch

        if policy is None:
            assert self.checkpoint is not None
            policy = load_policy(self.checkpoint)
        held_out = config.held_out()
        if self.price_published is not None:
            options = {**held_out.environment.dynamics.options, "price_published": self.price_published}
            held_out = held_out.with_value("environment.dynamics.options", options)
        training = config.training
        play = partial(
            evaluate,
            config=held_out,
            num_episodes=training.evaluation_episodes,
            seed=training.evaluation_seed,
        )
        untrained = with_starting_weights(policy) if self.untrained else None
        if untrained is None:
            return play(policy)
        results = []
        for mode in untrained.action_modes:
            untrained.action_mode = mode
            results.append(play(untrained))
        best = max(results, key=lambda result: result.efficiency.mean())
        return replace(best, name=UNTRAINED, description=UNTRAINED_DESCRIPTION)
