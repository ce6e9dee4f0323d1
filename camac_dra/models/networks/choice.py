"""A network that scores each action from its own feature row, with weights shared across actions.

It therefore accepts any number of actions in any order: a policy trained with 8 reachable servers also
works with 100 (Zaheer et al. 2017, "Deep sets").
"""

from collections.abc import Sequence

import torch

from camac_dra.models.base import BaseModel
from camac_dra.models.distributions import MASKED_LOGIT
from camac_dra.models.layers import MLP, POLICY_GAIN, Seed, linear, make_generator


class ChoiceNetwork(BaseModel):
    """Scores each of L actions from the action's own features and the mean features of all valid actions.

    If ``output_size`` is 1, the network acts as a critic instead, and estimates a single value for the whole
    set of actions.
    """

    def __init__(
        self,
        input_size: int,
        output_size: int,
        hidden_sizes: Sequence[int] = (64, 64),
        activation: str = "tanh",
        seed: Seed = None,
    ) -> None:
        """Build the layers.

        ``input_size`` is the number of features per action. ``output_size`` is the number of actions, L, for
        an actor, and 1 for a critic.
        """
        super().__init__(input_size, output_size, hidden_sizes=list(hidden_sizes), activation=activation)
        generator = make_generator(seed)
        self.mlp = MLP(2 * input_size, hidden_sizes, activation, generator)
        gain = 1.0 if output_size == 1 else POLICY_GAIN
        self.score = linear(self.mlp.output_size, 1, gain, generator)

    def forward(self, state: torch.Tensor) -> torch.Tensor:
        """Map per-action features (..., L, input_size + 1) to action scores (..., L).

        A critic returns one value (..., 1) instead. The last input column is 1 for valid actions and 0 for
        invalid ones.
        """
        rows = state[..., :-1]
        valid = state[..., -1:] > 0.5
        num_valid = valid.sum(dim=-2, keepdim=True).clamp(min=1)
        mean_row = (rows * valid).sum(dim=-2, keepdim=True) / num_valid  # (..., 1, F)
        scores = self.score(self.mlp(torch.cat([rows, mean_row.expand_as(rows)], dim=-1)))  # (..., L, 1)
        if self.output_size == 1:
            return (scores * valid).sum(dim=-2) / num_valid[..., 0]
        return scores.masked_fill(~valid, MASKED_LOGIT)[..., 0]
