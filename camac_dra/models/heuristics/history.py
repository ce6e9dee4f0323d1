"""The recorded demand, prices and capacities that a scenario with a price trace uses for training.

The heuristic baselines use this data to tune their parameters and to initialise their forecasts.

Axes: T steps, N agents, R resources, K capacity groups, P coming steps.
"""

from dataclasses import dataclass, replace

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics.queues import Draw, Queues
from camac_dra.environment.dynamics_api import Dynamics, make_dynamics
from camac_dra.environment.rewards.objective import drawn_weights

DEFAULT_STEPS_PER_DAY = 24  # default steps per day, used if there is no clock and the prices have no cycle
MAX_STEPS = 20_000  # only this many of the most recent training steps are used
_MIN_CORRELATION = 0.2  # minimum autocorrelation for a lag to count as the price cycle


@dataclass(frozen=True)
class History:
    """Recorded demand, prices and capacities, in chronological order."""

    dynamics: Queues
    weights: np.ndarray  # (1, N)
    arrivals: np.ndarray  # (T, N, R)
    price: np.ndarray  # (T, R)
    capacity: np.ndarray  # (T, K, R)
    day: int  # length of the price cycle in steps
    published: np.ndarray | None = None  # (T, P, R) see `published_within_deadline`

    @classmethod
    def of(cls, training: EnvironmentConfig) -> History:
        """Build the history by replaying the whole trace from which training episodes are sampled.

        Raises:
            TraceError: a trace file is missing or malformed.
        """
        constraints = Constraints.from_config(training)
        dynamics = make_dynamics(training, constraints, 1)
        assert isinstance(dynamics, Queues)  # all dynamics with a price trace are queues
        length = dynamics.trace_length or training.max_episode_length
        if length != training.max_episode_length:
            dynamics = type(dynamics)(training.with_value("max_episode_length", length), constraints, 1)
        rng = np.random.default_rng(0)
        weights = drawn_weights(training, rng, 1)
        dynamics.begin(rng, 0)
        draws = []
        for step in range(max(length - MAX_STEPS, 0), length):
            draw = dynamics.draw(rng, step)
            draws.append(replace(draw, published=published_within_deadline(dynamics, draw)))
        price = np.concatenate([draw.price for draw in draws])
        capacity = [constraints.capacity if draw.capacity is None else draw.capacity[0] for draw in draws]
        day = steps_per_day(dynamics) or price_cycle(price)
        arrivals = np.concatenate([draw.arrivals for draw in draws])
        coming = [draw.published for draw in draws if draw.published is not None]
        published = np.concatenate(coming) if coming else None
        return cls(dynamics, weights, arrivals, price, np.stack(capacity), day, published)


def published_within_deadline(dynamics: Dynamics, draw: Draw) -> np.ndarray | None:
    """Return a copy of the published prices (B or 1, P, R) that new work could wait for, or None."""
    if draw.published is None:
        return None
    patience = getattr(dynamics, "patience", None)
    longest_wait = None if patience is None else patience.max() - 1
    return draw.published[:, :longest_wait].copy()


def steps_per_day(dynamics: Dynamics) -> int | None:
    """Return the rounded number of steps in a day; None without a daily cycle of at least two steps."""
    steps = getattr(dynamics, "steps_per_day", None)
    return None if steps is None or steps < 2.0 else round(steps)


def price_cycle(price: np.ndarray) -> int:
    """Estimate the number of steps after which the prices (T, R) repeat.

    The estimate is the lag with the highest autocorrelation. Very short lags always correlate well, so the
    search starts at the first lag whose autocorrelation is negative. If there is no clear cycle, the result
    is ``DEFAULT_STEPS_PER_DAY``.
    """
    centred = price.mean(axis=1) - price.mean()
    correlation = np.correlate(centred, centred, "full")[len(centred) - 1 :][: len(centred) // 2 + 1]
    negative = np.flatnonzero(correlation < 0.0)
    if not len(negative):
        return DEFAULT_STEPS_PER_DAY
    lag = int(negative[0] + correlation[negative[0] :].argmax())
    return lag if correlation[lag] > _MIN_CORRELATION * correlation[0] else DEFAULT_STEPS_PER_DAY
