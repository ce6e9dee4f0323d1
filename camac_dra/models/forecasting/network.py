"""The policy of agents that bid from forecasts. The central planner uses the same forecasts.

Axes: B environments, n agents, R resources, F observed values, P premiums.
"""

from functools import cache
from typing import Any, Self

import numpy as np
from torch import nn

from camac_dra.environment.observations.forecast_table import (
    ForecastView,
    Scalar,
    encode_series,
    observation_size,
)
from camac_dra.environment.observations.timeline import HOURS, Series, read_ring
from camac_dra.models.deciding import Audience, Decider, Heard, Prepared
from camac_dra.models.forecasting.arrivals import ArrivalForecaster
from camac_dra.models.forecasting.bids import announcements_of, make_bids
from camac_dra.models.forecasting.forecaster import Forecaster
from camac_dra.models.forecasting.prices import Examples, PriceForecast, forecast_prices, refit_regression
from camac_dra.models.forecasting.ties import tie_margin
from camac_dra.models.stacking import stackable


@stackable
class ForecastNetwork(nn.Module):
    """The forecasters of the price and of arrivals, and the bids they imply.

    One instance serves any number of agents. After `stack_networks`, it holds one set of weights per agent.
    It is its own `Decider`: all agents `announce`, and then they `bid`.
    """

    audience: Audience = "everyone"
    forecasts = True

    def __init__(self, num_resources: int) -> None:
        """Create the network with the starting weights."""
        super().__init__()
        self.num_resources = num_resources
        self.price = Forecaster.pretrained()
        self.arrivals = ArrivalForecaster()
        compile_loops()

    @classmethod
    def build(cls, model: object, num_resources: int, *unused: object) -> Self:
        """Return a network with the starting weights, which fix its size."""
        return cls(num_resources)

    def __setstate__(self, state: dict[str, Any]) -> None:
        super().__setstate__(state)
        compile_loops()

    def make_decider(self, actor: object) -> Decider:
        """Return this network, which needs no other part of its actor."""
        return self

    def prepare(self, observations: np.ndarray) -> Prepared:
        """Decode observations (B, n, F), and `announce`."""
        view = self.view(observations)
        return Prepared(view, self.announce(view))

    def act(self, prepared: Prepared, heard: Heard) -> np.ndarray:
        """Return bids (B, n, P, R)."""
        return self.bid(prepared.inputs, heard.messages)

    def view(self, observations: np.ndarray) -> ForecastView:
        """Decode observations (B, n, F)."""
        return ForecastView.of(observations, self.num_resources)

    def announce(self, view: ForecastView) -> np.ndarray:
        """Return each agent's forecast of its own arrivals, as a message (B, n, R, ...) to the others."""
        return announcements_of(view, self.arrivals(view.series.arrivals))

    def bid(self, view: ForecastView, announcements: np.ndarray) -> np.ndarray:
        """Return bids (B, n, P, R), given all announcements that were heard, joined along axis 1."""
        return make_bids(view, self.prices(view.series), announcements)

    def prices(self, series: Series) -> PriceForecast:
        """Return the expected price of each coming period."""
        return forecast_prices(series, self.price)

    def update_regressions(self, series: Series) -> Examples | None:
        """Refit the regressions with the latest day, and return its examples of the price, if it has any."""
        self.arrivals.update(series.arrivals)
        return refit_regression(self.price, np.concatenate(series.price))

    def learn(self, series: Series, learning_rate: float) -> tuple[np.ndarray, np.ndarray]:
        """Learn in place from the latest day.

        Returns the price network's loss on that day beforehand, or NaN without examples, and whether its new
        weights were accepted, with one entry per set of weights.
        """
        if (examples := self.update_regressions(series)) is not None:
            return self.price.descend(*examples, learning_rate)
        count = len(self.price.regression.prior)
        return np.full(count, np.nan), np.zeros(count, bool)


@cache
def compile_loops() -> None:
    """Compile the loops, or load them from disk, so that no decision's deadline has to cover that."""
    observations = np.ones((1, 1, observation_size(1)), np.float32)
    observations[..., [Scalar.DAY, Scalar.HORIZON, Scalar.PATIENCE]] = HOURS
    view = ForecastView.of(observations, 1)
    read_ring(view.series.price, 0, np.arange(1))
    encode_series(view.series, np.ones(1))
    tie_margin(np.ones(1), np.ones(1))  # the planner calls it from Python
    ArrivalForecaster().update(view.series.arrivals)
    announcements = announcements_of(view, ArrivalForecaster()(view.series.arrivals))
    make_bids(view, forecast_prices(view.series, Forecaster()), announcements)
