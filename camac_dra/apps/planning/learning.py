"""A rule that shares capacity by auction, with bids learned from simulations of the same workload.

Each unit of work has a value. Its *gain* is that value minus the price paid when it is served, or zero if it
misses its deadline. In each step, a unit bids its value minus the gain that it expects if it waits instead.
The highest bids are served first. All served work pays the same price, which is the lowest served bid.

The expected gains are learned by repeated simulation. The prices recorded in one simulation show when a
waiting unit would have been served, and hence its actual gain. The expected gains are then moved towards the
mean actual gains, and the workload is simulated again.

An agent observes only its own queue and the *load*, which is the total waiting work divided by the capacity.
The load is broadcast to all agents. *Slack* is the number of steps that work can still wait.

Axes: X load levels, V distinct values of work, P slack values, T steps, B capacities, C classes.
"""

import math
from dataclasses import replace

import numpy as np

from camac_dra.apps.planning.queues import Rule, Work, simulate_queues
from camac_dra.environment.allocation.deadlines import Order
from camac_dra.utils.compilation import compiled

_LOADS = np.array([0.09, 0.125, 0.21, 0.33, 0.5, 0.67, 0.83])  # backlog / capacity / longest deadline
_CAPACITIES = np.geomspace(0.6, 1.7, 12)  # multiples of mean demand, simulated together
_ITERATIONS = 8
_MAX_GAINS = 1e8  # largest T x V x P learned at full resolution; run time grows with this product
_COARSE_PATIENCE = 48  # longest deadline after coarsening, in steps
TRAINING_FRACTION = 2.0 / 3.0  # fraction of the table used for learning; the rest is held out


def learn_bidding_rule(work: Work) -> Rule:
    """Return a sharing rule that serves the highest bids first, with bids learned from ``work``.

    Only the first two thirds of the workload are used for learning. Learning is slow if the workload has
    many steps and its deadlines are long. In that case, several steps are merged into one for learning, and
    the resulting rule also updates its bids less often.
    """
    longest = int(work.patience.max())
    size = len(work.amounts) * len(np.unique(work.worth)) * longest
    hold = 1 if size <= _MAX_GAINS else math.ceil(longest / _COARSE_PATIENCE)
    training = replace(work, amounts=work.amounts[: max(1, round(TRAINING_FRACTION * len(work.amounts)))])
    gains = _learn_gains(training if hold == 1 else _coarsen(training, hold))
    return Rule(_order_by_bid(work, np.repeat(gains, hold, axis=2)), hold=hold)


def _coarsen(work: Work, steps: int) -> Work:
    """Return the workload resampled to a step that is ``steps`` times as long."""
    amounts = np.add.reduceat(work.amounts, np.arange(0, len(work.amounts), steps), axis=0) / steps
    patience = np.ceil(work.patience / steps).astype(int)
    return replace(work, amounts=amounts, patience=patience, steps_in_week=len(amounts))


def _learn_gains(training: Work) -> np.ndarray:
    """Learn the gain (value minus price paid) that a unit of work can expect if it waits one more step.

    The result (X, V, P) is indexed by load level, by the work's value, and by steps left until the deadline.
    """
    values = np.unique(training.worth)  # (V,)
    longest = int(training.patience.max())
    capacities = training.mean_demand * _CAPACITIES
    # Start from the optimistic estimate that nearly all waiting work is served later.
    gains = np.tile(values[:, None] * 0.9 ** (1.0 / np.arange(1, longest + 1)), (len(_LOADS) + 1, 1, 1))
    gains[..., 0] = 0.0
    for iteration in range(_ITERATIONS):
        order = _order_by_bid(training, gains)
        history: list[tuple[np.ndarray, np.ndarray]] = []
        simulate_queues(training, Rule(order), capacities, history)
        load, rank = map(np.array, zip(*history[: len(training.amounts)], strict=True))  # (T, B) each
        prices = np.maximum(-order.keys[load, rank], 0.0)
        observed, realized = _hindsight_gains(values, gains, load, prices)
        gains[observed] += (realized[observed] - gains[observed]) / (1.0 + 0.3 * iteration)
    return gains


def _order_by_bid(work: Work, gains: np.ndarray) -> Order:
    """Return a priority order in which waiting work with a higher bid is served first."""
    values, value_index = np.unique(work.classes.worth, return_inverse=True)  # (V,), (C,)
    bids = np.minimum.accumulate(values[:, None] - gains, axis=2)
    return Order.of(work.classes.patience, list(-bids[:, value_index]), _LOADS * work.patience.max())


def _hindsight_gains(
    values: np.ndarray, gains: np.ndarray, load: np.ndarray, prices: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Compute the mean gain (value minus price paid) that waiting work obtained in a finished simulation.

    Args:
        values: (V,) the distinct amounts that a unit of work can be worth.
        gains: (X, V, P) the expected gains from which the simulation's bids were computed. They are indexed
            by load level, by the work's value, and by steps left until the deadline.
        load: (T, B) the load level in each step.
        prices: (T, B) the clearing price in each step.

    Returns:
        A mask (X,) of the load levels that occurred, and the mean gains (X, V, P).
    """
    steps, capacities = load.shape
    total = np.zeros_like(gains)
    for index, worth in enumerate(values):
        by_deadline = np.hstack([np.zeros((capacities, steps)), gains[load[-1], index]])
        sums = np.zeros((len(gains), gains.shape[2]))
        _add_gains(float(worth), worth - gains[:, index], load, prices, by_deadline, sums)
        total[:, index] = sums
    counts = np.bincount(load.ravel(), minlength=len(gains))
    mean = total / np.maximum(counts, 1.0)[:, None, None]
    return counts > 0, np.maximum.accumulate(mean, axis=2)


@compiled
def _add_gains(
    worth: float,
    bids: np.ndarray,
    load: np.ndarray,
    prices: np.ndarray,
    by_deadline: np.ndarray,
    sums: np.ndarray,
) -> None:
    """Add to ``sums`` (X, P) the gains that waiting work obtained in a simulation.

    ``worth`` is the value of one unit of the work. Its gain is ``worth`` minus the price at which the unit is
    eventually served. The gain depends on later prices, so the steps are visited from last to first.

    ``by_deadline`` (B, T + P) is a working array, indexed by capacity and deadline. Each entry is the gain
    of a unit of work that is still waiting after the step being visited.
    """
    for step in range(len(load) - 1, -1, -1):
        for capacity in range(load.shape[1]):
            now = load[step, capacity]
            price = prices[step, capacity]
            gains = by_deadline[capacity, step:]
            for slack in range(bids.shape[1]):
                sums[now, slack] += gains[slack]
                gains[slack] = worth - price if bids[now, slack] > price else gains[slack]
