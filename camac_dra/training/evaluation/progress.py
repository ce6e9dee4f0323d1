"""Shows how far an evaluation has come. It has one stage per policy or baseline, and all count equally.

Outside a block of `comparison_progress` or `validation_progress`, the other functions do nothing.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:  # it loads torch, which the baselines' process avoids
    from camac_dra.reporting.progress import Display

_TOTAL = 1000  # units of progress in a comparison
_MAX_UNFINISHED = 0.99
_REFRESH_SECONDS = 0.5
_LONG_SECONDS = 2.0  # after which a validation shows its progress


class _Tracker:
    """The state of one evaluation. A thread shows it, also while a solver or another process works."""

    def __init__(self, show: Callable[[float, str], None]) -> None:
        self.expected = 0  # stages
        self.begun = 0  # stages
        self.name = ""  # of the current stage
        self.share = 0.0  # of the whole evaluation
        self._show = show
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._refresh, name="progress", daemon=True)
        self._thread.start()

    def advance(self, stage_share: float) -> None:
        share = (self.begun - 1 + stage_share) / max(1, self.expected)
        self.share = min(max(self.share, share), _MAX_UNFINISHED)

    def show(self) -> None:
        with self._lock:
            self._show(self.share, self.name)

    def close(self) -> None:
        self._stopped.set()
        self._thread.join()

    def _refresh(self) -> None:
        while not self._stopped.wait(_REFRESH_SECONDS):
            self.show()


_tracker: ContextVar[_Tracker | None] = ContextVar("comparison", default=None)


@contextmanager
def comparison_progress(display: Display, title: str) -> Iterator[None]:
    """Show ``title``, and then the progress of the comparison that runs in the block."""

    def show(share: float, stage: str) -> None:
        display.update(round(share * _TOTAL), None, None, stage and f"working on {stage}")

    display.begin(title, 0, _TOTAL)
    try:
        with _tracked(show):
            yield
        display.update(_TOTAL, None, None, "done")
    finally:
        display.end()


@contextmanager
def validation_progress(display: Display, done: int, restore: Callable[[], None]) -> Iterator[None]:
    """Show a long validation's progress as the remark of training's at ``done``, and then ``restore``."""
    long_from = time.monotonic() + _LONG_SECONDS

    def show(share: float, stage: str) -> None:
        if time.monotonic() > long_from:
            display.update(done, None, None, f"validating, {share:.0%} done")

    with _tracked(show):
        yield
    if time.monotonic() > long_from:
        restore()


@contextmanager
def _tracked(show: Callable[[float, str], None]) -> Iterator[None]:
    """Call ``show`` regularly with the finished share of the block's evaluation, and the current stage."""
    with closing(_Tracker(show)) as tracker, _tracker.set(tracker):
        yield


@contextmanager
def unreported() -> Iterator[None]:
    """Ignore the progress that the block reports."""
    with _tracker.set(None):
        yield


def expect_stages(count: int) -> None:
    """Announce ``count`` further stages."""
    if (tracker := _tracker.get()) is not None:
        tracker.expected += count


def begin_stage(name: str) -> None:
    """End the current stage, and begin the one called ``name``."""
    if (tracker := _tracker.get()) is not None:
        tracker.begun += 1
        tracker.name = name
        tracker.advance(0.0)
        tracker.show()


def advance_stage(share: float) -> None:
    """Report that ``share`` of the current stage is done."""
    if (tracker := _tracker.get()) is not None:
        tracker.advance(share)
