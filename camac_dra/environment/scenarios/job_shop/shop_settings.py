"""The options that all shop scenarios have, and the episodes that they select."""

from abc import abstractmethod
from collections.abc import Sequence

import numpy as np
from pydantic import Field

from camac_dra.environment.scenarios.job_shop import events
from camac_dra.environment.scenarios.job_shop.order_file import OrderFile
from camac_dra.utils.shop import Shop

MAX_SIGMA = 2.0


class ShopSettings(OrderFile):
    """The source of a scenario's shops, and the uncertainty of their times."""

    sigma: float = Field(
        0.0,
        description="Multiply each time by a log-normal factor with mean 1 and this sigma. The real time "
        "is known only when the operation ends.",
        ge=0.0,
        le=MAX_SIGMA,
    )

    @property
    def replays_file(self) -> bool:
        """Whether every episode is an unchanged shop of the file."""
        return self.orders is not None

    @abstractmethod
    def shop(self, file: Sequence[Shop], number: int, rng: np.random.Generator) -> Shop:
        """Return the shop of episode ``number``. ``file`` is the result of `read`."""

    def draw(
        self, file: Sequence[Shop], numbers: Sequence[int], rng: np.random.Generator
    ) -> tuple[list[Shop], list[np.ndarray]]:
        """Return the shops of these episodes, and the real times of their options.

        The options of one operation deviate from their plan by the same factor.
        """
        shops, real_times = [], []
        for number in numbers:
            shops.append(shop := self.shop(file, number, rng))
            operation = shop.operation
            factors = events.draw_real_times(np.ones(operation[-1] + 1), self.sigma, rng)
            real_times.append(shop.time * factors[operation])
        return shops, real_times
