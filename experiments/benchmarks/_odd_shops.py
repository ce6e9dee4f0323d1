"""Random job shops of kinds that the talking shop does not train on."""

from dataclasses import dataclass
from pathlib import Path

import numpy as np

from camac_dra.utils.files import atomic_write_text


@dataclass(frozen=True)
class OddShops:
    """A kind of shop. Unless a field says otherwise, it is like Taillard's."""

    orders: int
    machines: int
    length: int | None = None  # of a route, which then revisits machines
    is_ragged: bool = False  # a route has between 2 and ``length`` operations
    sigma: float = 0.0  # of log-normal times

    def write(self, path: Path, count: int) -> Path:
        """Write a table of ``count`` shops, which is the same in every call."""
        rng = np.random.default_rng(2_000_000)
        lines = ["instance,order,machine,time"]
        for shop, order in np.ndindex(count, self.orders):
            route = rng.permutation(self.machines)
            if self.length is not None:
                length = rng.integers(2, self.length + 1) if self.is_ragged else self.length
                route = rng.integers(self.machines, size=length)
            times = rng.integers(1, 100, len(route))
            if self.sigma:
                times = np.ceil(rng.lognormal(np.log(50.0), self.sigma, len(route)))
            lines += [f"s{shop},o{order},m{at},{time:.0f}" for at, time in zip(route, times, strict=True)]
        atomic_write_text(path, "\n".join(lines))
        return path


ODD_SHOPS = {
    "revisits": OddShops(12, 12, length=60),
    "60_machines": OddShops(15, 60),
    "ragged": OddShops(30, 15, length=20, is_ragged=True),
    "log_normal_1.0": OddShops(20, 15, sigma=1.0),
    "log_normal_1.5": OddShops(20, 15, sigma=1.5),
}
