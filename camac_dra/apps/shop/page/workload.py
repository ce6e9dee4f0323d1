"""The planned work per machine, as texts for the screen and the page."""

import math
from typing import NamedTuple

import numpy as np

from camac_dra.reporting.page.labels import printable
from camac_dra.utils.shop import Schedule

_HOUR = 3_600  # seconds


class Load(NamedTuple):
    """One machine's work, without set-ups."""

    machine: str
    amount: str
    percent: float  # of the busiest machine's


def workload(schedule: Schedule) -> tuple[str, list[Load]]:
    """Return a sentence on the total work, and every machine's load, the largest first.

    Amounts are in hours, or in the table's unit if its length is unknown.
    """
    shop, option = schedule.shop, schedule.option
    scale, unit = (1.0, "") if shop.unit is None else (shop.unit / _HOUR, " h")
    work = scale * np.bincount(shop.machine[option], shop.time[option], len(shop.machines))
    setups = scale * schedule.setups.sum()
    largest = work.max() or 1.0
    is_whole = not (np.append(work, setups) % 1.0).any()
    decimals = 0 if is_whole else max(2, 2 - math.floor(math.log10(largest)))

    def text(amount: float) -> str:
        return f"{amount:,.{decimals}f}{unit}"

    total = f"The work totals {text(work.sum())}"
    if shop.unit is None:
        total += " in the table's unit of time"
    if shop.setup is not None:
        total += f", not counting {text(setups)} of set-ups"
    return total, [
        Load(printable(shop.machines[index]), text(work[index]), round(100.0 * work[index] / largest, 1))
        for index in np.argsort(-work, kind="stable")
    ]
