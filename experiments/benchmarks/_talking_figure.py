"""The manual's figure of the talking shop: the gap against the share of lost messages."""

from collections.abc import Mapping
from pathlib import Path

import numpy as np
from matplotlib.figure import Figure

_BLUE, _GREY = "#1f5fbf", "#666666"


def draw_losses(path: Path, curve: Mapping[float, np.ndarray], rule: float, silent: float) -> None:
    """Write an image file. ``curve`` maps a share of lost messages to each seed's gap, in per cent."""
    shares, by_seed = 100.0 * np.array(list(curve)), np.array(list(curve.values()))
    figure = Figure(figsize=(6.4, 3.4), layout="constrained")
    axes = figure.subplots()
    axes.fill_between(shares, by_seed.min(axis=1), by_seed.max(axis=1), color=_BLUE, alpha=0.15, linewidth=0)
    axes.plot(shares, by_seed.mean(axis=1), "o-", color=_BLUE, linewidth=2.5, label="talking agents")
    axes.axhline(rule, color=_GREY, linestyle="--", label="the best rule")
    axes.axhline(silent, color=_GREY, linestyle=":", label="agents trained without messages")
    axes.set(xlabel="lost messages (%)", ylabel="above the best known makespan (%)", ylim=(0.0, None))
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(loc="lower right", frameon=False)
    figure.savefig(path, dpi=120)
