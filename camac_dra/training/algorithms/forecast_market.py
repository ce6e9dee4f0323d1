"""Trains agents that bid from forecasts, by supervised regression on the prices and arrivals they observe."""

from collections.abc import Iterator
from typing import Any

import numpy as np
import torch

from camac_dra.config.problem_sizes import allocation_sizes, sizes_of
from camac_dra.config.requirements import MAX_OBSERVED_VALUES, envs_per_worker
from camac_dra.config.schema import Config
from camac_dra.environment.dynamics_api import day_length
from camac_dra.environment.observations.forecast_table import current_features
from camac_dra.environment.observations.timeline import HOURS
from camac_dra.models.actor import Actor
from camac_dra.models.factory import make_actor
from camac_dra.models.forecasting.network import ForecastNetwork
from camac_dra.training.algorithms.learner import Batch, Fragment, Learner, UpdateMetrics


class ForecastMarket(Learner[Actor]):
    """Fits the forecasters to the sampled days, each of which is one minibatch. Rewards play no part."""

    on_gpu = False
    reads_rewards = False

    def make_policy(self, generator: torch.Generator) -> Actor:
        """Return the forecasters with their starting weights."""
        return make_actor(self.config, self.team, generator)

    @classmethod
    def sampled(cls, config: Config) -> tuple[int, int]:
        """Return the environments per worker, and the fragment length: an episode, unless it is large."""
        problem = config.environment
        values_per_step = problem.num_agents * allocation_sizes(problem).observation
        max_steps = max(1, MAX_OBSERVED_VALUES // values_per_step)
        return envs_per_worker(config, 1), min(problem.max_episode_length, max_steps)

    @classmethod
    def stored_features(cls, config: Config) -> np.ndarray:
        """Leave out the histories, of which `watch` keeps one a day. The rest is checked for changes."""
        return current_features(config.environment.num_resources)

    @staticmethod
    def watch(env: Any) -> np.ndarray | None:
        """Return this step's observations (B, N, F) if they hold a new day of examples."""
        return env.observations if env.state.time % day_length(env.dynamics) == 0 else None

    @classmethod
    def watched_bytes(cls, config: Config) -> float:
        """Count one observation a day, as if steps were hours."""
        return 4 * sizes_of(config.environment).observation / HOURS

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
        for observations in (seen for seen in fragment.seen if seen is not None):
            view = network.view(observations[:, self.team.members(name)])
            if (examples := network.update_regressions(view.series)) is not None:
                features, targets = examples
                yield {"features": features, "targets": targets}
