"""Console output during planning: immediate messages and a progress bar."""

import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TextIO

from camac_dra.utils.streams import TolerantStream

_DELAY = 2.0  # seconds before the bar appears
_REDRAW = 0.5  # seconds between updates in a terminal
_NEW_LINE = 5.0  # seconds between updates in a log
_BAR = 20  # characters


class StageProgress:
    """Tracks a task's progress through a known number of stages, for display in a progress bar."""

    def __init__(self, stages: int = 1) -> None:
        self.stages = stages
        self._stages_started = 0
        self._stage_share = 0.0
        self._title = ""

    def begin(self, title: str) -> None:
        """Enter the next stage."""
        self._stage_share = 0.0
        self._stages_started += 1
        self._title = title

    def advance(self, share: float) -> None:
        """Record the share of the current stage that is done, from 0 to 1."""
        self._stage_share = share

    def line(self, seconds: float) -> str:
        """Return a line of text that shows the progress bar, the elapsed time and the current stage."""
        share = min((max(self._stages_started - 1, 0) + self._stage_share) / self.stages, 1.0)
        bar = ("#" * round(_BAR * share)).ljust(_BAR, "-")
        return f"[{bar}] {100.0 * share:3.0f} %  {seconds:.0f} s  {self._title}"


@dataclass(frozen=True)
class Screen:
    """The output streams for results and for progress. Setting a stream to None suppresses its output."""

    results: TextIO | None = None
    progress: TextIO | None = None

    def show(self, lines: Sequence[str]) -> None:
        """Print lines and flush immediately."""
        if self.results is not None:
            print(*lines, sep="\n", file=self.results, flush=True)

    @contextmanager
    def working(self, stages: int = 1) -> Iterator[StageProgress]:
        """Show a progress bar during the block: redrawn in place in a terminal, line by line in a log."""
        progress = StageProgress(stages)
        if self.progress is None:
            yield progress
            return
        done = threading.Event()
        thread = threading.Thread(target=_draw, args=(progress, self.progress, done), daemon=True)
        thread.start()
        try:
            yield progress
        finally:
            done.set()
            thread.join()


def _draw(progress: StageProgress, stream: TextIO, done: threading.Event) -> None:
    started = time.monotonic()
    if done.wait(_DELAY):
        return
    terminal = stream.isatty()
    output = TolerantStream(stream)
    while True:
        line = progress.line(time.monotonic() - started)
        output.write(f"\r{line[:79]}\x1b[K" if terminal else f"{line}\n")
        output.flush()
        if done.wait(_REDRAW if terminal else _NEW_LINE):
            break
    if terminal:
        output.write("\r\x1b[K")
        output.flush()
