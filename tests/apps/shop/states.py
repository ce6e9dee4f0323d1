"""Random mid-shift states of a shop."""

import numpy as np
import pandas as pd

MACHINES = ["saw", "mill", "lathe", "drill"]
FAMILIES = ["steel", "brass", "oak"]


def mid_shift(seed, *, plain=False, due=True, num_orders=7):
    """Return a table with running work, stopped machines and times of 0. A ``plain`` one has only routes."""
    rng = np.random.default_rng(seed)
    idle = list(rng.permutation(MACHINES))
    rows = []
    for order in range(num_orders):
        is_running = bool(idle) and rng.random() < 0.4
        shared = {"order": f"job {order}", "release": 0 if is_running else 4 * rng.integers(3)}
        shared |= {"due": rng.integers(-3, 40), "weight": rng.integers(1, 4)} if due else {}
        for step in range(1, rng.integers(2, 6)):
            machines = rng.choice(MACHINES, 1 if plain else rng.integers(1, 3), replace=False)
            state = {"step": step, "family": rng.choice(FAMILIES)}
            if is_running and step == 1:
                machines, state["running"] = [idle.pop()], "yes"
            for machine in machines:
                times = {
                    "time": rng.integers(order == 0, 70) // 10 * 1.1 + (order == 0),
                    "setup": rng.integers(4),
                }
                rows.append({**shared, **state, "machine": machine, **times})
    used = {row["machine"] for row in rows}
    for machine in sorted(used):
        stop = rng.choice([np.nan, np.nan, 2.5, 30.0])
        rows.append({"machine": machine, "family": rng.choice(FAMILIES), "unavailable_until": stop})
    table = pd.DataFrame(rows).convert_dtypes()
    return (
        table.drop(columns=["release", "due", "weight", "setup", "family"], errors="ignore")
        if plain
        else table
    )
