"""Your own algorithm: REINFORCE, with the mean return as its baseline.

    python -m camac_dra.run --config fast --model.type examples.learner.Reinforce --model.learning_rate 0.01

Expect a table after about a minute, in which the agents have risen from about 40 to 70 % of the optimum on
the default problem. The best rule reaches 97 %.
"""

from typing import Any

import torch

from camac_dra.models.factory import make_actor
from camac_dra.training import Fragment, Learner

Batch = dict[str, torch.Tensor]
Metrics = dict[str, Any]


class Reinforce(Learner):
    """Sampling, validation, checkpoints and resuming come from `Learner`. Hidden states are ignored."""

    def make_policy(self, generator: torch.Generator) -> Any:
        """Return the `Actor` of one policy."""
        return make_actor(self.config, self.team, generator)

    def learn(self, fragments: list[Fragment], env_steps: int) -> dict[str, Metrics]:
        """Take one optimiser step on each fragment."""
        batches = [{name: self.rows(f, self.team.members(name)) for name in self.policies} for f in fragments]
        metrics = self.update(batches, env_steps)
        self.scale_observations(fragments)  # afterwards, so that the loss sees the scaling of the samples
        return metrics

    def rows(self, fragment: Fragment, agents: Any) -> Batch:
        """Return a row for each action of the selected ``agents``."""
        returns = fragment.rewards.copy()  # (steps, environments, agents)
        discounts = self.config.model.gamma**fragment.active * ~fragment.done[..., None]
        for t in reversed(range(len(returns) - 1)):
            returns[t] += discounts[t] * returns[t + 1]
        columns = {
            "observations": fragment.observations[:-1],
            "actions": fragment.actions,
            "returns": returns,
        }
        if fragment.masks is not None:
            columns["masks"] = fragment.masks[:-1]
        active = fragment.active[:, :, agents]
        return {
            key: torch.tensor(column[:, :, agents][active], device=self.device)
            for key, column in columns.items()
        }

    def loss(self, name: str, batch: Batch) -> tuple[torch.Tensor, Metrics]:
        """Return the policy gradient's loss, under the same action masks as in sampling."""
        policy = self.policies[name]
        outputs = policy(batch["observations"])  # (outputs, rows)
        if "masks" in batch:
            distribution = policy.head.masked_distribution(outputs, batch["masks"].T)
        else:
            distribution = policy.head.distribution(outputs)
        log_probs = distribution.log_prob(batch["actions"])
        advantages = batch["returns"] - batch["returns"].mean()
        return -(advantages * log_probs).mean(), {"mean_return": batch["returns"].mean()}
