"""Runs Ray Tune, and restores this process's signal handlers afterwards."""

from __future__ import annotations

import signal

from ray.tune import ResultGrid, Tuner

from camac_dra.utils.signals import preserve_handlers

# Tune never removes its handler for these, which would swallow the next Ctrl-C. Windows has no SIGUSR1.
TUNE_SIGNALS = [getattr(signal, name) for name in ("SIGINT", "SIGUSR1") if hasattr(signal, name)]


def run_tuner(tuner: Tuner) -> ResultGrid:
    """Call ``tuner.fit()`` and return its results.

    If the user presses Ctrl-C, Tune returns normally instead of raising `KeyboardInterrupt`.
    """
    with preserve_handlers(TUNE_SIGNALS):
        return tuner.fit()
