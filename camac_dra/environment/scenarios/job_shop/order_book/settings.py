"""The order book's options, and the shops that they select."""

from collections.abc import Iterator, Sequence
from typing import Annotated, Literal

import numpy as np
from pydantic import Field

from camac_dra.config.schema.base import CountOrZero
from camac_dra.environment.scenarios.job_shop.order_book.history import (
    TEST_SHARE,
    sample_orders,
    split_history,
    training_variation,
)
from camac_dra.environment.scenarios.job_shop.order_book.random_shops import random_order_book
from camac_dra.environment.scenarios.job_shop.shop_settings import ShopSettings
from camac_dra.utils.errors import ConfigurationError, counted
from camac_dra.utils.shop import Shop

MAX_SIZE = 5_000

Size = Annotated[int, Field(ge=1, le=MAX_SIZE)]


class Settings(ShopSettings):
    """The options of the order book: its shops, the uncertainty of their times, and the search's budget."""

    half: Literal["earlier", "later"] | None = Field(
        None, description="Treat the file as a history, and play variations of this half of it."
    )
    sizes: list[Size] = Field(
        [150],
        description="List the numbers of operations of the random shops, or the largest ones of the earlier "
        "half's variations.",
        min_length=1,
    )
    makespan_share: float = Field(
        0.0, description="Give this share of the random shops no due dates.", ge=0.0, le=1.0
    )
    search_moves: CountOrZero = Field(1000, description="Set the local search's moves per operation.")

    @property
    def replays_file(self) -> bool:
        """Whether there is a file, and it is no history."""
        return self.orders is not None and self.half is None

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Also report a filter on a history, with which training and test could divide it differently."""
        yield from super().contradictions()
        if self.half and self.instances:
            yield "instances", "cannot filter a history. Remove the others from it, or use evaluate --data"

    def read(self) -> tuple[Shop, ...]:
        """Return the selected shops of the file or of its half, or none without a file.

        Raises:
            TraceError: the file is malformed or too large, or has no halves.
            ConfigurationError: an instance is not in the file, or a half has no file.
        """
        if self.half is None:
            return super().read()
        earlier, later = self._halves()
        return earlier if self.half == "earlier" else later

    def notes(self) -> tuple[str, ...]:
        """Also say how a history is divided."""
        if self.half is None:
            return super().notes()
        earlier, later = map(_describe_half, self._halves())
        return (*super().notes(), f"Training and validation use {earlier}; the test uses {later}.")

    def _halves(self) -> tuple[tuple[Shop, ...], tuple[Shop, ...]]:
        if self.orders is None:
            raise ConfigurationError(
                "--data: is missing. These agents adapt to one shop, so pass the table of its past orders, "
                "as in --data history.csv. To train on random shops, use --config order_book"
            )
        return split_history(super().read(), self.orders)

    def has_due_dates(self) -> bool:
        """Return whether policies are ranked by their tardiness, and not by their makespans."""
        shops = self.read()
        return any(shop.due is not None for shop in shops) if shops else self.makespan_share < 1.0

    def shop(self, file: Sequence[Shop], number: int, rng: np.random.Generator) -> Shop:
        """Return a random shop, one of the file or a variation. The later half begins with its real ones."""
        size = self.sizes[number % len(self.sizes)]
        if not file:
            return random_order_book(
                f"random_{number}", size, rng, due_dates=rng.random() >= self.makespan_share
            )
        if self.half == "earlier":
            source = file[int(rng.integers(len(file)))]
            return training_variation(source, f"{source.name}, variation {number}", size, rng)
        repeat, index = divmod(number, len(file))
        if self.half is None or not repeat:
            return file[index]
        return sample_orders(file[index], f"{file[index].name}, variation {repeat}", TEST_SHARE, rng)


def _describe_half(shops: Sequence[Shop]) -> str:
    names = shops[0].name if len(shops) == 1 else f"{shops[0].name} to {shops[-1].name}"
    return f"{names} ({counted(sum(len(shop.orders) for shop in shops), 'order')})"
