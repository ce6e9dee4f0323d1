"""The utilisation, waiting and conflicts of a floor, measured on its clock.

The metrics that all scenarios share count steps, and a shop's steps are auctions that take no time. These
replace them, and depend neither on the number of steps nor on the padding of a batch.

Axes: B environments, N orders, L operations per order, O options.
"""

import numpy as np

from camac_dra.environment.dynamics import World

_ROUNDING = 1e-9  # relative to the clock


def floor_metrics(world: World) -> dict[str, np.ndarray]:
    """Return these metrics, (B,) each, of the operations that have started.

    - ``utilisation``: the share of the machines' time, since the first release, spent on work and set-ups.
    - ``waited``: the mean time from an order's being ready for an operation to its start, in the shop's unit.
    - ``conflict_rate``: the share of the operations that had to wait.
    """
    clock = world["clock"]
    durations = _durations(world)
    starts = world["starts"][..., :-1]
    ends = starts + durations
    has_started = np.arange(starts.shape[2]) < world["begun"][..., None]  # (B, N, L)
    ready = np.concatenate([world["release"][..., None], ends[..., :-1]], axis=2)
    waits = np.where(has_started, starts - ready, 0.0)
    has_waited = waits > _ROUNDING * clock[:, None, None]
    num_started = np.maximum(world["begun"].sum(axis=1), 1)
    busy = (durations - (ends - clock[:, None, None]).clip(0.0)).sum(axis=(1, 2))
    machine_time = world["num_machines"] * (clock - world["release"].min(axis=1))
    return {
        "utilisation": np.divide(busy, machine_time, out=np.zeros(len(clock)), where=machine_time > 0.0),
        "waited": waits.sum(axis=(1, 2), where=has_waited) / num_started,
        "conflict_rate": has_waited.sum(axis=(1, 2)) / num_started,
    }


def _durations(world: World) -> np.ndarray:
    """Return each operation's real time (B, N, L) with its set-up, or 0 if it has not started."""
    by_option = world["chosen"] * (world["real_times"] + world["options"]["setup"] * world["paid_setup"])
    before_option = np.pad(by_option.cumsum(axis=1), [(0, 0), (1, 0)])  # (B, O + 1)
    envs = np.arange(len(by_option))[:, None, None]
    return np.diff(before_option[envs, world["first_option"]], axis=2)
