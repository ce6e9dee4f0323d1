"""Online learning for agents that bid from forecasts."""

from __future__ import annotations

import copy
from collections.abc import Callable

import numpy as np

from camac_dra.models.forecasting.network import ForecastNetwork
from camac_dra.training.online.learner import AgentLearner, Update


class ForecastLearner(AgentLearner[ForecastNetwork]):
    """Updates each agent's forecasters with the latest day. An observation holds all the history it needs."""

    def act(self, observations: np.ndarray) -> np.ndarray:
        """Return the bids (n, P, R) of agents that observe (n, F), and hear only each other."""
        network = self.acting
        view = network.view(observations[None])
        return network.bid(view, network.announce(view))[0]

    def observe(self, observations: np.ndarray) -> None:
        """Count a step, and keep its observations (n, F) until the next one."""
        self._latest = observations
        self.steps += 1

    def update(self, pause: Callable[[], object] = lambda: None) -> Update:
        """Train a copy of the networks with `ForecastNetwork.learn`, and then act with that copy."""
        network = copy.deepcopy(self.acting)
        series = network.view(self._latest[None]).series
        pause()
        update = Update(*network.learn(series, self._settings.learning_rate))
        self.acting = network
        self._accepted += update.accepted
        return update
