"""Tables of orders for the order book's benchmark."""

from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pandas as pd

from camac_dra.utils.shop import Shop


def table_of(shops: Sequence[Shop], source: str | None) -> pd.DataFrame:
    """Return the rows of ``shops``. Those of a file come from that ``source``, and not through our reader."""
    if source is None:
        return pd.concat(map(_random_shop_rows, shops))
    instances = dict(list(pd.read_csv(source, dtype=str).groupby("instance")))
    tables = []
    for shop in shops:
        rows = instances[shop.name.partition(", variation")[0]]
        tables.append(rows[rows["order"].isin(shop.orders)].assign(instance=shop.name))
    return pd.concat(tables)


def _random_shop_rows(shop: Shop) -> pd.DataFrame:
    by_order = {"order": shop.orders, "release": shop.release, "due": shop.due, "weight": shop.weight}
    columns = {
        name: np.asarray(values)[shop.order] for name, values in by_order.items() if values is not None
    }
    return pd.DataFrame(
        {
            "instance": shop.name,
            "step": shop.position + 1,
            "machine": np.asarray(shop.machines)[shop.machine],
            "time": shop.time,
            "setup": shop.setup,
            "family": shop.family,
            **columns,
        }
    )


def write_stream(path: Path, num_orders: int, num_machines: int, utilisation: float | None) -> Path:
    """Write orders of three operations, a third of which have two machines.

    They arrive at random, at a rate that gives the ``utilisation``; with None, all are there at the start.
    """
    rng = np.random.default_rng(0)
    spacing = 3 * (50 + 10) / num_machines / (utilisation or 1.0)  # the mean time and the set-up
    rows = []
    for order, date in enumerate(rng.exponential(spacing, num_orders).cumsum().round()):
        shared = {
            "order": order,
            "setup": 10,
            "family": rng.integers(12),
            "due": date + rng.integers(150, 500),
        }
        shared |= {"release": date} if utilisation else {}
        for step in (1, 2, 3):
            time = rng.integers(1, 100)
            machines = rng.choice(num_machines, 1 + (rng.random() < 1 / 3), replace=False)
            rows += [{**shared, "step": step, "machine": f"m{machine}", "time": time} for machine in machines]
    pd.DataFrame(rows).assign(instance=path.stem).to_csv(path, index=False)
    return path
