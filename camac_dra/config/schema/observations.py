"""The observation types of work with deadlines, as one row of plain data each."""

from dataclasses import KW_ONLY, dataclass


@dataclass(frozen=True)
class ObserverSpec:
    """An observation type's traits. The defaults describe the types that are not in ``DEADLINE_OBSERVERS``.

    Attributes:
        observer: the dotted path of its `Observer`, whose ``size(num_resources, patience)`` is the length of
            an observation.
        max_size_per_resource: an upper bound on that length, if there is one for all deadlines.
        needs_history: an observation holds days of prices and arrivals, which must outlive a deployment.
        scales_prices: it centres and scales prices, so that they may have any unit and offset.
        hide_price: the dotted path of a function that marks the current price in observations as unknown.
    """

    observer: str | None = None
    _: KW_ONLY
    max_size_per_resource: int | None = None
    needs_history: bool = False
    scales_prices: bool = False
    hide_price: str | None = None


DEADLINE_OBSERVERS = {  # by ``environment.observation_type``
    "slack": ObserverSpec(
        "camac_dra.environment.observations.slack.SlackObserver",
        hide_price="camac_dra.environment.observations.slack.hide_price",
    ),
    "forecast": ObserverSpec(
        "camac_dra.environment.observations.forecast.ForecastObserver",
        max_size_per_resource=1600,
        needs_history=True,
        scales_prices=True,
    ),
}


def observer_spec(observation_type: str) -> ObserverSpec:
    """Return the row of an ``environment.observation_type``."""
    return DEADLINE_OBSERVERS.get(observation_type) or ObserverSpec()
