"""Value-decomposition networks (Sunehag et al. 2018): the team's Q-value is the sum of the agents'."""

import torch
from torch.nn import functional

from camac_dra.models.replay_buffer import Transitions
from camac_dra.training.algorithms.dqn import DQN, QNetworks
from camac_dra.training.algorithms.learner import Batch, Fragment, UpdateMetrics
from camac_dra.training.algorithms.transitions import team_transitions


class VDN(DQN):
    """Trains the agents' shared Q-network on the TD error of the whole team.

    Agents act as in `DQN`, each on its own observation. A transition covers all N agents, and its reward is
    the sum of theirs. An agent that has left or not yet joined adds nothing to the team's value. Values and
    rewards are divided by N, so that they keep the scale of one agent's.
    """

    sums_rewards = True

    @property
    def agents_per_transition(self) -> int:
        """The number of agents in the team."""
        return len(self.team.agent_ids)

    def transitions(self, name: str, fragment: Fragment) -> Transitions:
        """Return the team's transitions in a fragment."""
        training = self.config.training
        return team_transitions(fragment, training.n_step, self.config.model.gamma, training.team_reward)

    def loss(self, name: str, batch: Batch) -> tuple[torch.Tensor, UpdateMetrics]:
        """Return the mean squared TD error of the team's Q-value for the chosen actions.

        A Huber loss, as in `DQN`, would treat the rare rewards of a sparse task as outliers.
        """
        networks = self.policies[name]
        targets = networks.from_returns(self.targets(name, batch))  # (rows,)
        chosen = networks.chosen_q(batch["states"], batch["actions"])  # (rows * N,)
        team_values = self.mix(networks, chosen.view_as(batch["active"]), batch, target=False)
        error = (targets - team_values.detach()).abs().mean()
        metrics = {"q_value": team_values.mean(), "td_error": error, "epsilon": self.epsilon}
        return functional.mse_loss(team_values, targets), metrics

    @torch.no_grad()
    def targets(self, name: str, batch: Batch) -> torch.Tensor:
        """Return the team's TD targets (rows,), in reward units per agent.

        The team's best joint action consists of each agent's best valid action, because `mix` never falls
        when an agent's value rises.
        """
        networks = self.policies[name]
        masks = batch["next_masks"].flatten(0, 1) if "next_masks" in batch else None
        best = networks.best_q(batch["next_states"], masks, double=self.config.model.double)  # (rows * N,)
        team_values = self.mix(networks, best.view_as(batch["next_active"]), batch, target=True)
        returns = networks.to_returns(team_values)
        return batch["rewards"] / self.agents_per_transition + batch["discounts"] * returns

    def mix(self, networks: QNetworks, values: torch.Tensor, batch: Batch, *, target: bool) -> torch.Tensor:
        """Combine the agents' values (rows, N) into the team's (rows,), both on the networks' scale.

        With ``target``, the values belong to the end of each transition, and otherwise to its start.
        """
        nothing = networks.from_returns(values.new_zeros(()))
        return torch.where(batch["next_active" if target else "active"], values, nothing).mean(1)
