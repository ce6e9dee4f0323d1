"""Trains agents that bid from forecasts, by supervised regression on the prices and arrivals they observe."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import torch

from camac_dra.environment.dynamics_api import day_length
from camac_dra.models.actor import Actor
from camac_dra.models.factory import make_actor
from camac_dra.models.forecasting.network import ForecastNetwork
from camac_dra.training.algorithms.learner import Batch, Fragment, Learner, UpdateMetrics
from camac_dra.utils.config.problem_sizes import allocation_sizes
from camac_dra.utils.config.requirements import MAX_OBSERVED_VALUES, envs_per_worker
from camac_dra.utils.schema import Config


class ForecastMarket(Learner[Actor]):
    """Fits the forecasters to the sampled days, each of which is one minibatch. Rewards play no part."""

    on_gpu = False
    reads_rewards = False

    def make_policy(self, generator: torch.Generator) -> Actor:
        """Return the forecasters with their starting weights."""
        return make_actor(self.config, self.team, generator)

    @classmethod
    def sampled(cls, config: Config) -> tuple[int, int]:
        """Return the environments per worker, and the fragment length: an episode, if memory allows."""
        sizes = allocation_sizes(config.environment)
        max_steps = max(1, MAX_OBSERVED_VALUES // (sizes.agents * sizes.observation))
        return envs_per_worker(config, 1), min(config.environment.max_episode_length, max_steps)

    @staticmethod
    def watch(env: Any) -> bool:
        """Return whether this step's observations hold a new day of examples."""
        return env.state.time % day_length(env.dynamics) == 0

    def learn(self, fragments: list[Fragment], env_steps: int) -> dict[str, UpdateMetrics]:
        """Refit the regressions once, and train the networks for ``num_epochs``."""
        minibatches = [
            {name: batch}
            for fragment in fragments
            for name in self.policies
            for batch in self._fit_regressions(name, fragment)
        ]
        return self.update(minibatches * self.num_epochs, env_steps)

    def loss(self, name: str, batch: Batch) -> tuple[torch.Tensor, UpdateMetrics]:
        """Return the price network's loss."""
        return self.policies[name].torso.price.loss(batch["features"], batch["targets"]).sum(), {}

    def _fit_regressions(self, name: str, fragment: Fragment) -> Iterator[Batch]:
        """Add each day of a fragment to a policy's regressions, and yield the day's examples."""
        network: ForecastNetwork = self.policies[name].torso
        for observations in fragment.observations[:-1][list(fragment.seen)]:
            view = network.view(observations[:, self.team.members(name)])
            if (examples := network.update_regressions(view.series)) is not None:
                features, targets = examples
                yield {"features": features, "targets": targets}
