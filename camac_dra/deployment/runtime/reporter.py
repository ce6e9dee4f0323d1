"""Passes a deployment's metrics to TensorBoard, the report and the screen."""

import time
from collections import deque
from collections.abc import Callable, Mapping

from camac_dra.deployment.learning.store import LearningStore
from camac_dra.reporting.progress import SECONDS_BETWEEN_LINES, EventWriter
from camac_dra.training.evaluation.curve_selection import CurveSelection

REWARD = "environment/reward"  # the tag of a step's total reward in a third-party environment
OPEN_ORDERS = "shop/open_orders"  # the tag of their number in a running shop
_PLOTTED = ("granted/", "applied/", REWARD, OPEN_ORDERS)
_SHADOW_TAGS = ("applied/", "allocation/shadow_gain")  # outside shadow mode, a copy of the grants, and 0
_TAGS_BY_METRIC = {  # the episode metrics whose steps these tags show
    "granted": ("granted/", "applied/", "allocation/conflict"),
    "jain": ("allocation/jain",),
    "reward": ("allocation/reward",),
}
_TRAFFIC_TAGS = ("bus/", "decision/")  # many deployments exchange no messages
_MAX_PLOTTED_DECISIONS = 5_000  # number of most recent decisions to plot


def omitted_tags(curves: CurveSelection, *, shadow: bool) -> tuple[str, ...]:
    """Return the prefixes of the tags that carry no information in a deployment of this kind."""
    undeclared = [tag for metric, tags in _TAGS_BY_METRIC.items() if not curves.shows(metric) for tag in tags]
    return (*undeclared, *(() if shadow else _SHADOW_TAGS))


class Reporter:
    """Logs each decision's metrics for TensorBoard and the HTML report, and prints progress periodically.

    Attributes:
        figures: the amounts granted, rewards or open orders of the latest decisions, for the HTML report.
    """

    def __init__(
        self,
        say: Callable[[str], None],
        steps: int | None,
        learning: LearningStore | None,
        writer: EventWriter | None,
        omitted: tuple[str, ...] = (),
    ) -> None:
        """Log no tag that starts with one of ``omitted``, and traffic only from its first occurrence."""
        self.figures: deque[Mapping[str, float]] = deque(maxlen=_MAX_PLOTTED_DECISIONS)
        self._say = say
        self._of_total = "" if steps is None else f" of {steps}"
        self._learning = learning
        self._writer = writer
        self._omitted = omitted
        self._has_been_nonzero: set[str] = set()
        self._last_line = time.monotonic()

    def __call__(self, step: int, metrics: dict[str, float]) -> None:
        """Take the metrics of one decision, keyed by TensorBoard tag."""
        self.figures.append({tag: metrics[tag] for tag in metrics if tag.startswith(_PLOTTED)})
        if time.monotonic() - self._last_line >= SECONDS_BETWEEN_LINES:
            self._last_line = time.monotonic()
            self._say(f"Decision {step + 1}{self._of_total}: {self._format_progress(metrics)}")
        if self._writer is not None:
            self._has_been_nonzero.update(tag for tag, value in metrics.items() if value)
            self._writer.add_scalars({tag: metrics[tag] for tag in metrics if self._is_logged(tag)}, step)

    def _is_logged(self, tag: str) -> bool:
        if tag.startswith(_TRAFFIC_TAGS):
            return tag in self._has_been_nonzero
        return not tag.startswith(self._omitted)

    def _format_progress(self, metrics: Mapping[str, float]) -> str:
        if self._learning is not None:
            return f"{self._learning.accepted:,} of {self._learning.updates:,} updates accepted"
        milliseconds = 1000.0 * metrics["decision/latency"]
        if OPEN_ORDERS in metrics:
            return f"{metrics[OPEN_ORDERS]:,.0f} open orders, latency {milliseconds:.0f} ms"
        tag = REWARD if REWARD in metrics else "allocation/reward"
        reward = f"reward {metrics[tag]:.4g}, " if self._is_logged(tag) else ""
        return f"{reward}latency {milliseconds:.0f} ms"
