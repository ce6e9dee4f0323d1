"""Online learning for agents that bid from forecasts."""

import copy
from collections.abc import Callable

import numpy as np

from camac_dra.environment.observations.forecast_table import ForecastView
from camac_dra.models.deciding import Decider, decide_together
from camac_dra.models.forecasting.network import ForecastNetwork
from camac_dra.training.online.learner import AgentLearner, Update, assign_rows, select_rows


class ForecastLearner(AgentLearner[ForecastNetwork]):
    """Updates each agent's forecasters with the latest day. An observation holds all the history it needs."""

    updates_per_day = 1

    @property
    def decider(self) -> Decider:
        """The current networks, which no update mutates."""
        return self.acting

    def act(self, observations: np.ndarray) -> np.ndarray:
        """Return the bids (n, P, R) of agents that observe (n, F), and hear only each other."""
        return decide_together(self.decider, observations[None])[0]

    def observe(self, observations: np.ndarray) -> None:
        """Count a step, and keep its observations (n, F) until the next one."""
        self._latest = observations
        self.steps += 1

    def update(self, pause: Callable[[], object] = lambda: None) -> Update:
        """Train a copy of the networks with `ForecastNetwork.learn`, and then act with that copy.

        An agent whose work cannot wait has no use for prices, and only refits its forecast of arrivals.
        """
        network = copy.deepcopy(self.acting)
        view = network.view(self._latest[None])
        pause()
        if view.can_wait.any():
            update = self._learn(network, view)
        else:
            network.arrivals.update(view.series.arrivals)
            update = Update.of(view.can_wait)
        self.acting = network
        self._accepted += update.accepted
        return update

    def _learn(self, network: ForecastNetwork, view: ForecastView) -> Update:
        forecasters = network.price
        rows = np.flatnonzero(view.can_wait)
        # All agents see the same prices, so equal forecasters would compute the same update.
        are_equal = all(
            (tensor[rows] == tensor[rows[0]]).all() for tensor in forecasters.state_dict().values()
        )
        network.price = select_rows(forecasters, rows[:1] if are_equal else rows)
        loss, accepted = network.learn(view.series, self._settings.learning_rate)
        assign_rows(forecasters, rows, network.price)
        network.price = forecasters
        return Update.of(view.can_wait, loss, accepted)
