"""A measured plant on a virtual clock, and a matching problem with a dated trace."""

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.coordination.plant import Effect, MeasuredPlant, Measurement

NOON = datetime(2024, 7, 1, 12, tzinfo=UTC).timestamp()
HOUR = 3600.0


def traced(
    folder: Path, *, slack: bool = False, replay: dict | None = None, **more: Any
) -> EnvironmentConfig:
    """Return a problem with agents a and b, 10 GPUs, hourly steps, prices, and a 3-hour deadline."""
    times = [f"2024-05-01T{hour:02}:00:00" for hour in range(8)]
    demand = folder / "demand.csv"
    price = folder / "trained_price.csv"
    rows = "".join(f"{t},a,gpu,1\n{t},b,gpu,0\n" for t in times)
    demand.write_text(f"timestamp,agent_id,resource_type,amount\n{rows}")
    price.write_text("timestamp,resource_type,price\n" + "".join(f"{t},gpu,0.5\n" for t in times))
    section = {
        "agent_names": ["a", "b"],
        "num_resources": 1,
        "resource_limits": {"gpu": 10.0},
        "weights": [0.5, 0.5],
        "patience": "3h",
        "max_episode_length": 4,
        "dynamics": {
            "kind": "replay",
            "replay": {"demand": str(demand), "price": str(price), **(replay or {})},
        },
    }
    problem = EnvironmentConfig.model_validate(section | more)
    return problem.with_value("observation_type", "slack") if slack else problem


class Service(MeasuredPlant):
    """Reports agent a's ``pending`` and ``used`` GPUs and a ``price``, as the test sets them."""

    def __init__(
        self,
        problem: EnvironmentConfig,
        interval: float = HOUR,
        pending: float = 0.0,
        price: Any = None,
        now: float = NOON,
    ) -> None:
        self.now = now
        self.pending = pending
        self.price = price
        self.future_prices: Any = None
        self.used: float | None = None
        super().__init__(problem, interval, clock=self._read, sleep=self._wait, wall_clock=self._read)

    def _read(self) -> float:
        return self.now

    def _wait(self, seconds: float) -> None:
        self.now += seconds

    def measure(self) -> Measurement:
        used = None if self.used is None else np.array([[self.used], [0.0]])
        return Measurement(
            np.array([[self.pending], [0.0]]), used=used, price=self.price, future_prices=self.future_prices
        )

    def actuate(self, grants: np.ndarray) -> None:
        pass

    def step(self, grant: float = 0.0, then: float | None = None) -> Effect:
        """Give agent a ``grant`` GPUs. ``then`` is its next pending demand, by default the remainder."""
        self.pending = self.pending - grant if then is None else then
        return self.apply(np.array([[grant], [0.0]]))

    @property
    def shown_price(self) -> tuple[float, bool]:
        """The model's price, and whether it is known."""
        return self.env.state.price.item(), self.observe().price_known

    @property
    def published(self) -> np.ndarray:
        """The published prices of the coming steps."""
        return self.env.state.draw.published.ravel()

    @property
    def past(self) -> Any:
        """The `Past` that the agents start with, or None."""
        return self._measured_queues.past()


def service(problem: EnvironmentConfig, seed: int) -> Service:
    """Return a plant without an interval or a price, for ``--plant``."""
    return Service(problem, 0.0)
