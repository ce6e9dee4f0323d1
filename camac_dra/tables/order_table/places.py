"""Expand a work centre with several places, such as an oven, into alternative machines.

Shapes: O rows, with one machine each.
"""

import numpy as np
import pandas as pd

from camac_dra.config.schema.base import shown
from camac_dra.tables.order_table.headings import listed
from camac_dra.tables.order_table.table import OrderTable
from camac_dra.tables.shop_limits import check_rows

_MACHINE = ["instance", "machine"]
_MAX_LEGACY = 7  # releases up to 0.5.0 ignored a guessed column with a larger number


def read_places(table: OrderTable, rows: pd.DataFrame) -> np.ndarray:
    """Return the number of places (O,) of each row's machine, but no more than there are orders for it.

    Raises:
        TraceError: ``--columns`` names a column whose cells are not one whole number for each machine.
    """
    heading = table.headings["places"]
    stating = table.with_cells(pd.concat([table.cells, table.machine_cells]))
    keys = stating.cells[[role for role in _MACHINE if role in table]]
    stated = np.ones(len(rows))
    with table.deferring("places"):
        stated = _stated_places(stating, keys.groupby(list(keys)).ngroup().to_numpy())[: len(rows)]
    places = np.minimum(stated, rows.groupby(_MACHINE)["order"].transform("nunique").to_numpy()).astype(int)
    check_rows(table.path, places.sum())
    if (places > 1).any():
        centres = rows["machine"][places > 1].unique().tolist()
        is_place = rows["machine"].str.replace(r" #[0-9]+$", "", regex=True).isin(centres)
        rule = f"must not be named like a place of another machine (see {shown(heading)})"
        table.refuse(is_place & ~rows["machine"].isin(centres), "machine", rule)
        table.note(
            f"{shown(heading)} is the number of orders that a machine takes at once, for {listed(centres)}. "
            f"Each place counts as a machine, as in {shown(f'{centres[0]} #2')}."
        )
    return places


def seat_running(rows: pd.DataFrame, running: np.ndarray) -> pd.DataFrame:
    """Give each ``running`` (O,) row one of its machine's ``places``. Any surplus shares the last one."""
    turn = rows.assign(turn=running).groupby(_MACHINE)["turn"].cumsum().clip(upper=rows["places"])
    is_seated = running & (rows["places"] > 1)
    machine = rows["machine"].mask(is_seated, rows["machine"] + " #" + turn.astype(str))
    return rows.assign(machine=machine, places=rows["places"].mask(running, 1))


def expand_places(rows: pd.DataFrame) -> pd.DataFrame:
    """Replace each row by one for each of its ``places``, as alternatives in one step."""
    if "places" not in rows:
        return rows
    if "step" not in rows and (rows["places"] > 1).any():
        position = rows.groupby(["instance", "order"])["rank"].rank(method="dense")
        rows = rows.assign(step=position.astype(int).astype(str))
    rows = rows.loc[rows.index.repeat(rows["places"])]
    place = (rows.groupby(level=0).cumcount() + 1).astype(str)
    machine = np.where(rows["places"] > 1, rows["machine"] + " #" + place, rows["machine"])
    return rows.assign(machine=machine).drop(columns="places").reset_index(drop=True)


def _stated_places(table: OrderTable, machine: np.ndarray) -> np.ndarray:
    """Return the places of each row's ``machine``. One row suffices to state them, and the default is 1."""
    stated = pd.Series(table.numbers("places", optional=True))
    table.refuse((stated % 1 > 0) | (stated == 0), "places", "must be a whole number, 1 or more")
    table.refuse(
        table.is_listed() & (stated > 1), "places", "must stand in a row with one machine, not a list"
    )
    if table.options.legacy and table.headings["places"] != "places" and not table.is_named("places"):
        table.refuse(stated > _MAX_LEGACY, "places", "could also be hours, a mass or pieces")
    return table.common_values("places", stated, machine, "for a machine").fillna(1).to_numpy()
