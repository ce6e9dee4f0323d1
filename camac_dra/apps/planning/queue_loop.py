"""The compiled step loop behind `queues.simulate_queues`, for one sharing rule at one capacity.

The loop saves time in four ways:

- It visits only the agents that have a backlog.
- It skips a step if no work is waiting and the arriving work fits within the capacity.
- It simulates consecutive steps together if the service rates are constant during them.
- It uses unsigned indices where possible, so that Numba omits its check for negative indices.

A sharing rule ranks the waiting work by priority. This ranking is called the *service order*. In each step,
work is served in that order until the capacity runs out. The position in the order at which it runs out is
called the *marginal position*.

Axes: N agents, K teams, W weeks, C classes of agents, E steps with arrivals, H steps until all work is
done or overdue, P steps of the longest deadline, X loads, L positions in the service order.
"""

from typing import Any, NamedTuple

import numpy as np

from camac_dra.utils.compilation import compiled, inlined

_ROUNDING = 1e-13  # relative tolerance by which work may exceed the capacity and still fit
_VISITS = 1_000_000  # maximum queue visits per call, since Ctrl-C takes effect only between calls

QUEUE = np.dtype(
    [
        ("agent", np.uint32),
        ("team", np.uint32),
        ("column", np.uint32),  # of the agent's class in the order
        ("slack", np.uint32),  # steps that new work can wait
        ("position", np.int64),  # the previous marginal position within the agent's team
        ("quota", np.float64),  # units of the agent's team
        ("arrived", np.float64),  # all work so far
        ("missed", np.float64),  # all work that became overdue so far
        ("waiting", np.float64),  # work that can still be on time
        ("undone", np.float64),  # overdue work
        ("served", np.float64),  # waiting work served in the current step
        ("caught_up", np.float64),  # overdue work served in the current step
        ("first", np.float64, (3,)),  # waiting work ahead of each of three search positions
    ]
)
Queue = Any  # one record of a `QUEUE` array


class Arrivals(NamedTuple):
    """The arriving work of all agents, with one row for each step in which work arrives."""

    steps: np.ndarray  # (E + 1,) the step of each row, followed by H
    amounts: np.ndarray  # (E, N)
    totals: np.ndarray  # (E,)
    cumulative: np.ndarray  # (E + 1, N) sums of the first 0, 1, ... rows
    weeks: np.ndarray  # (E + 1,) the week of the last row in each sum
    rows_until: np.ndarray  # (H + P,) number of rows up to each step, backwards from step H - 1
    steps_in_week: int


class CompiledRule(NamedTuple):
    """A sharing rule in a form that compiled code can read."""

    newest: np.ndarray  # (X, L + 1, C), see `Order`
    loads: np.ndarray  # (X - 1,)
    fixed: bool
    lent: bool
    max_span: int  # steps for which waiting work keeps its order


class Cursor(NamedTuple):
    """The position at which one call of `simulate_steps` stopped and the next call resumes."""

    step: int  # the next step to simulate
    row: int  # of the next arrivals
    busy: int  # queues with a backlog
    position: int  # the previous marginal position


@compiled
def simulate_steps(
    arrivals: Arrivals,
    policy: CompiledRule,
    units: float,
    queues: np.ndarray,
    active: np.ndarray,
    overdue: np.ndarray,
    waits: np.ndarray,
    margins: np.ndarray,
    cursor: Cursor,
) -> Cursor:
    """Simulate a short batch of steps, accumulate the results, and return the cursor to resume from.

    Args:
        arrivals: the arriving work of all agents.
        policy: the sharing rule.
        units: the capacity.
        queues: (N,) the agents' queues, sorted by team. They are empty before the first call.
        active: (N,) buffer for the indices of the queues with a backlog.
        overdue: (W, K) accumulates each team's overdue work, by the week in which the work arrived.
        waits: (W, K) accumulates each team's waiting time, by week.
        margins: (H, 2) receives two numbers for each simulated step. The first is the load level (see
            `_load_level`). The second is the priority rank at which the capacity ran out. Pass an array with
            no rows to record nothing.
        cursor: the state to start from.
    """
    rows = len(arrivals.totals)
    horizon = arrivals.steps[rows]
    step, row, count, position = cursor
    for _ in range(1 + _VISITS // len(queues)):
        if count == 0:
            while row < rows and not policy.fixed and _fits(arrivals.totals[row], units):
                row += 1
            step = arrivals.steps[row]
        if step == horizon:
            break
        if step == arrivals.steps[row]:
            count = _admit(queues, active, arrivals.amounts[row], arrivals.cumulative[row + 1])
            row += 1
        busy = active[:count]
        ago = arrivals.rows_until[horizon - 1 - step :]
        spare = units
        load = _load_level(queues, busy, policy.loads, units)
        newest = policy.newest[load]
        if policy.fixed or policy.lent:
            spare -= _serve_from_quotas(queues, busy, newest, ago, arrivals.cumulative)
        borrowers = 0
        if not policy.fixed:
            spare = spare if spare > _ROUNDING * units else 0.0
            position, borrowers = _serve(queues, busy, newest, ago, arrivals.cumulative, spare, position)
        if step < len(margins):
            margins[step, 0] = load
            margins[step, 1] = position
        week = step // arrivals.steps_in_week
        span = min(arrivals.steps[row] - step, (week + 1) * arrivals.steps_in_week - step, policy.max_span)
        if span > 1:
            drifts = policy.lent and borrowers > 1  # unequal quotas shift the borrowers' shares each step
            span = 1 if drifts else _constant_allocation_span(queues, busy, ago, arrivals.cumulative, span)
        step += span
        ago = arrivals.rows_until[horizon - step :]
        this_week = waits[min(week, len(waits) - 1)]
        count = _advance(queues, busy, span, ago, arrivals.cumulative, arrivals.weeks, overdue, this_week)
    return Cursor(step, row, count, position)


@inlined
def _fits(work: float, units: float) -> bool:
    return work <= units * (1.0 + _ROUNDING)


@inlined
def _admit(queues: np.ndarray, active: np.ndarray, amounts: np.ndarray, arrived: np.ndarray) -> int:
    """Add a step's arrivals, list the non-empty queues in ``active``, and return their number."""
    count = 0
    for index in range(len(queues)):
        queue = queues[index]
        queue.waiting += amounts[queue.agent]
        queue.arrived = arrived[queue.agent]
        active[count] = index
        count += queue.waiting + queue.undone > 0.0
    return count


@inlined
def _load_level(queues: np.ndarray, busy: np.ndarray, loads: np.ndarray, units: float) -> int:
    """Return how many thresholds in ``loads`` the ratio of waiting work to capacity exceeds."""
    load = 0
    if len(loads):
        waiting = 0.0
        for at in range(len(busy)):
            waiting += queues[busy[at]].waiting
        while load < len(loads) and loads[load] < waiting / units:
            load += 1
    return load


@inlined
def _serve_from_quotas(
    queues: np.ndarray, busy: np.ndarray, newest: np.ndarray, ago: np.ndarray, cumulative: np.ndarray
) -> float:
    """Serve each team from its quota; return the capacity used, excluding that for overdue work."""
    used = 0.0
    start = 0
    while start < len(busy):
        queue = queues[busy[start]]
        stop = start + 1
        while stop < len(busy) and queues[busy[stop]].team == queue.team:
            stop += 1
        if stop == start + 1:  # one queue needs no order
            queue.served = min(queue.waiting, queue.quota)
            queue.caught_up = min(queue.undone, queue.quota - queue.served)
            used += queue.served
        else:
            team = busy[start:stop]
            queue.position, _ = _serve(queues, team, newest, ago, cumulative, queue.quota, queue.position)
            for at in range(len(team)):
                used += queues[team[at]].served
        start = stop
    return used


@inlined
def _serve(
    queues: np.ndarray,
    busy: np.ndarray,
    newest: np.ndarray,
    ago: np.ndarray,
    cumulative: np.ndarray,
    units: float,
    guess: int,
) -> tuple[int, int]:
    """Serve waiting work in priority order, then serve overdue work from any capacity that is left.

    Returns the priority rank at which the capacity runs out, and the number of queues that have work of that
    rank. These queues share the remaining capacity, in proportion to their work of that rank.

    The rank changes little between steps, so it is found by an exponential search that starts at ``guess``.
    ``cumulative[ago[n]]`` is each agent's total arrived work as of ``n`` steps ago.
    """
    low = 0  # this many positions fit
    high = len(newest) - 1  # this many do not
    at_low = np.uint32(0)  # this index and the next two are slots in `first`
    at_high = np.uint32(1)
    at_trial = np.uint32(2)
    work_low = work_high = undone = 0.0
    for at in range(len(busy)):
        queue = queues[busy[at]]
        queue.first[at_low] = 0.0
        queue.first[at_high] = queue.waiting - queue.served
        work_high += queue.waiting - queue.served
        undone += queue.undone
    if _fits(work_high, units):
        share = min((units - work_high) / undone, 1.0) if units > work_high and undone > 0.0 else 0.0
        for at in range(len(busy)):
            queue = queues[busy[at]]
            queue.served = queue.waiting
            queue.caught_up = share * queue.undone
        return high, 0
    trial = min(max(guess, 1), high - 1)
    stride = 1
    while high - low > 1:
        work = 0.0
        steps = newest[trial]
        for at in range(len(busy)):
            queue = queues[busy[at]]
            behind = queue.arrived - cumulative[ago[steps[queue.column]], queue.agent]
            first = max(queue.waiting - queue.served - behind, 0.0)
            queue.first[at_trial] = first
            work += first
        if work <= units:
            low = trial
            work_low = work
            at_low, at_trial = at_trial, at_low
            trial = min(low + stride, (low + high) // 2)
        else:
            high = trial
            work_high = work
            at_high, at_trial = at_trial, at_high
            trial = max(high - stride, (low + high) // 2)
        stride *= 2
    share = (units - work_low) / (work_high - work_low)
    cut = 0
    for at in range(len(busy)):
        queue = queues[busy[at]]
        part = share * (queue.first[at_high] - queue.first[at_low])
        queue.served += queue.first[at_low] + part
        queue.caught_up = 0.0
        cut += part > 0.0
    return low, cut


@inlined
def _constant_allocation_span(
    queues: np.ndarray, busy: np.ndarray, ago: np.ndarray, cumulative: np.ndarray, limit: int
) -> int:
    """Return the number of steps, at most ``limit``, for which all queues keep their current service rates.

    The caller must choose ``limit`` so that no work arrives during these steps. The rates change when a
    queue's oldest waiting work is finished or reaches its deadline. They also change when a queue finishes
    all of its overdue work.
    """
    span = float(limit)
    for at in range(len(busy)):
        queue = queues[busy[at]]
        if queue.caught_up > 0.0:
            span = min(span, queue.undone / queue.caught_up)
        if queue.waiting > 0.0:
            age, oldest = _oldest(queue, ago, cumulative)
            span = min(span, queue.slack + 1.0 - age)
            if queue.served > 0.0:
                span = min(span, oldest / queue.served)
        if span < 2.0:
            return 1
    return int(span)


@inlined
def _oldest(queue: Queue, ago: np.ndarray, cumulative: np.ndarray) -> tuple[int, float]:
    """Find the oldest work waiting in a queue, and return its age in steps and its amount."""
    low = 0
    high = queue.slack + 1
    oldest = queue.waiting
    while high - low > 1:
        age = (low + high) // 2
        older = queue.waiting - (queue.arrived - cumulative[ago[age], queue.agent])
        if older > 0.0:
            low = age
            oldest = older
        else:
            high = age
    return low, oldest


@inlined
def _advance(
    queues: np.ndarray,
    busy: np.ndarray,
    span: int,
    ago: np.ndarray,
    cumulative: np.ndarray,
    weeks: np.ndarray,
    overdue: np.ndarray,
    waits: np.ndarray,
) -> int:
    """Serve the queues at their current rates for ``span`` steps, and return how many are still non-empty.

    The indices of the non-empty queues are moved to the front of ``busy``. ``cumulative[ago[n]]`` is each
    agent's total arrived work as of ``n`` steps before the last simulated step.
    """
    count = 0
    for at in range(len(busy)):
        queue = queues[busy[at]]
        waiting = max(queue.waiting - span * queue.served, 0.0)
        undone = max(queue.undone - span * queue.caught_up, 0.0)
        waits[queue.team] += span * (waiting + undone + 0.5 * (span - 1) * (queue.served + queue.caught_up))
        row = ago[queue.slack]
        due = max(waiting - (queue.arrived - cumulative[row, queue.agent]), 0.0)
        overdue[weeks[row], queue.team] += due
        queue.missed += due
        queue.waiting = waiting - due
        queue.undone = undone + due
        queue.served = 0.0
        busy[count] = busy[at]
        count += waiting + undone > 0.0
    return count
