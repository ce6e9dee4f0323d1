"""The observation of an order that knows only its own route, in the layout of `board_rows`.

Times are in units of the shop's mean operation time. The offsets and scales centre the features of small
shops.

Axes: B environments, N orders, L operations per order, X columns.
"""

import numpy as np

from camac_dra.environment.observations.board_rows import NUM_MARKERS, PackedRows
from camac_dra.environment.scenarios.job_shop.outlook import ShopView
from camac_dra.utils.compilation import compiled

ROUTE_FEATURES = {
    "time": "t - 1, for the operation's time t, or its expected rest if it is running",
    "head": "h / 4 - 1, for the order's work h before it",
    "tail": "q / 4 - 1, for the order's work q after it",
    "nearness": "3 / (1 + h) - 1",
    "finality": "3 / (1 + q) - 1",
    "position": "k / 4 - 1, where k is 0 for the next operation, and -1 for a running one",
    "remaining": "n / 4 - 1, for the n operations from it to the route's end",
    "is_next": "2 if it is the next to start, and else 0",
    "is_running": "2 if it is running, and else 0",
}
NUM_ROUTE_COLUMNS = len(ROUTE_FEATURES) + NUM_MARKERS
_ROW = np.dtype([(name, np.float32) for name in (*ROUTE_FEATURES, "machine", "at_stake", "valid")])
_SCALE = 4.0  # a typical head, tail or number of operations


def describe_routes(shops: ShopView, bidding: np.ndarray, num_rows: int | None = None) -> np.ndarray:
    """Return each order's unfinished operations (B, N, num_rows, X), in route order.

    ``bidding`` (B, N) marks the orders whose next operation is at stake. ``num_rows`` is at least the
    length of the longest route.
    """
    num_rows = max(num_rows or 0, int(shops.length.max()))
    observations = np.zeros((*bidding.shape, num_rows, NUM_ROUTE_COLUMNS), np.float32)
    starts = num_rows * np.arange(bidding.size).reshape(bidding.shape)
    _describe_routes(shops, bidding, starts, observations.view(_ROW).reshape(-1))
    return observations


def pack_routes(shops: ShopView, bidding: np.ndarray) -> PackedRows:
    """Return the rows of `describe_routes` without padding."""
    is_running = (shops.arrival > 0.0) & (shops.begun > 0)
    sizes = shops.length - shops.begun + is_running
    starts = sizes.cumsum().reshape(sizes.shape) - sizes
    rows = np.empty((sizes.sum(), NUM_ROUTE_COLUMNS), np.float32)
    _describe_routes(shops, bidding, starts, rows.view(_ROW).reshape(-1))
    return PackedRows(rows, sizes)


@compiled
def _describe_routes(shops: ShopView, bidding: np.ndarray, starts: np.ndarray, rows: np.ndarray) -> None:
    """Fill each order's ``rows``, from the index in ``starts`` (B, N) on."""
    for env, order in np.ndindex(bidding.shape):
        upcoming, length = shops.begun[env, order], shops.length[env, order]
        rest = shops.arrival[env, order]
        first = upcoming - 1 if rest > 0.0 and upcoming > 0 else upcoming
        head = 0.0
        for step in range(first, length):
            time = rest if step < upcoming else shops.time[env, order, step]
            tail = shops.work[env, order, step + 1]
            row = rows[starts[env, order] + step - first]
            row.time = time - 1.0
            row.head = head / _SCALE - 1.0
            row.tail = tail / _SCALE - 1.0
            row.nearness = 3.0 / (1.0 + head) - 1.0
            row.finality = 3.0 / (1.0 + tail) - 1.0
            row.position = (step - upcoming) / _SCALE - 1.0
            row.remaining = (length - step) / _SCALE - 1.0
            row.is_next = 2.0 * (step == upcoming)
            row.is_running = 2.0 * (step < upcoming)
            row.machine = shops.route[env, order, step]
            row.at_stake = bidding[env, order] and step == upcoming
            row.valid = 1.0
            head += float(time)
