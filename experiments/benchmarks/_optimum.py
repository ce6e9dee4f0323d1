"""The clairvoyant optimum: an upper bound on the value of work that can be done on time."""

import numpy as np

from camac_dra.apps.planning.queues import Work
from camac_dra.environment.allocation.deadlines import max_waiting


def optimal_value(work: Work, capacity: float) -> float:
    """Return the maximum value of on-time work, an upper bound for every sharing rule.

    Raises:
        OracleError: the solver failed.
    """
    from camac_dra.environment.dynamics.queue_program import QueueData, QueueProgram  # SciPy is slow to load

    amounts = np.pad(
        work.amounts, ((0, int(work.patience.max()) - 1), (0, 0))
    )  # (T, N) padded to the last deadline
    steps, agents = amounts.shape
    waits = max_waiting(list(amounts[:, None, :, None]), work.patience, [None] * steps)[:, 0, :, 0]
    nothing = np.zeros_like(amounts)
    every = np.ones_like(amounts)
    program = QueueProgram(steps, agents, np.zeros(agents, int), np.arange(agents))
    found = program.solve(
        QueueData(
            arrivals=amounts,
            worth=every * work.worth,
            holding=nothing,
            losing=nothing,
            backlog_limit=waits,
            service_limit=every * np.inf,
            use=every,
            capacity=np.full((steps, 1), capacity),
        )
    )
    return found[1]
