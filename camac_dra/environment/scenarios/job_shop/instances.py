"""The job shop's options, and the shops that they select: random ones, or those of a file."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby
from typing import Annotated, ClassVar, Literal

import numpy as np
from pydantic import Field

from camac_dra.config.schema.base import Count, CountOrZero
from camac_dra.environment.scenarios.dispatching import MAX_DURATION
from camac_dra.environment.scenarios.job_shop.shop_settings import ShopSettings
from camac_dra.environment.scenarios.job_shop.tabu_search import DEFAULT_MOVES
from camac_dra.tables.shop_limits import MAX_OPERATIONS
from camac_dra.utils.shop import Shop

_SLOWDOWNS = (1.5, 5.0)  # the range of the factor on a bottleneck's times
_MAX_BATCH_CELLS = 50_000  # operations, or pairs of an order and a machine, in one batch of shops

Shape = Annotated[list[Count], Field(min_length=2, max_length=2)]


class Settings(ShopSettings):
    """The options of the job shop: its orders, their times and observations, and the planner's budget."""

    plain: ClassVar[bool] = True

    shapes: list[Shape] = Field(
        [[15, 10]], description="List the [orders, machines] of the random shops.", min_length=1
    )
    bottleneck_share: float = Field(
        0.0,
        description="Give this share of the random shops one machine that is much slower.",
        ge=0.0,
        le=1.0,
    )
    observation: Literal["features", "own_route"] = Field(
        "features",
        description="Show a bidder hand-made features of the whole shop, or every order only its own route.",
    )
    tabu_moves: CountOrZero = Field(DEFAULT_MOVES, description="Set the tabu search's moves per shop.")
    replanning_moves: CountOrZero = Field(
        500, description="Set its further moves whenever an operation ends, if sigma is above 0."
    )

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Also report shapes above the size limit."""
        yield from super().contradictions()
        orders, machines = map(max, zip(*self.shapes, strict=True))
        if orders * machines > MAX_OPERATIONS:
            yield "shapes", f"orders x machines must be at most {MAX_OPERATIONS:,}, got {orders} x {machines}"

    def shop(self, file: Sequence[Shop], number: int, rng: np.random.Generator) -> Shop:
        """Return a shop of the file, or a random one of each shape in turn."""
        if file:
            return file[number]
        orders, machines = self.shapes[number % len(self.shapes)]
        shop = random_shop(f"random_{number}", orders, machines, rng)
        return with_bottleneck(shop, rng) if rng.random() < self.bottleneck_share else shop


def random_shop(name: str, num_orders: int, num_machines: int, rng: np.random.Generator) -> Shop:
    """Draw a shop from Taillard's distribution: every order visits every machine, in a random sequence."""
    return Shop(
        name,
        orders=tuple(f"order_{index}" for index in range(num_orders)),
        machines=machine_names(num_machines),
        order=np.repeat(np.arange(num_orders), num_machines),
        machine=rng.random((num_orders, num_machines)).argsort(axis=1).ravel(),
        time=rng.integers(1, MAX_DURATION + 1, num_orders * num_machines).astype(float),
    )


def with_bottleneck(shop: Shop, rng: np.random.Generator) -> Shop:
    """Return ``shop`` with longer times at one random machine. Whole times stay whole."""
    is_slow = shop.machine == rng.integers(len(shop.machines))
    return replace(shop, time=np.where(is_slow, np.ceil(shop.time * rng.uniform(*_SLOWDOWNS)), shop.time))


def machine_names(count: int) -> tuple[str, ...]:
    """Return the default names of ``count`` machines."""
    return tuple(f"machine_{index}" for index in range(count))


def batches_of(shops: Sequence[Shop]) -> Iterator[list[Shop]]:
    """Split ``shops`` into runs of one shape, so that no small shop is padded to the size of a large one."""
    for (orders, machines), group in groupby(shops, lambda shop: (len(shop.orders), len(shop.machines))):
        alike = list(group)
        width = max(machines, *(shop.position.max() + 1 for shop in alike))
        size = max(1, _MAX_BATCH_CELLS // (orders * width))
        yield from (alike[first : first + size] for first in range(0, len(alike), size))
