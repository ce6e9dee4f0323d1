"""Progress displays, TensorBoard logging, result tables and Ctrl-C handling for long-running commands.

Progress and status messages go to standard error, so that standard output contains only results.
"""

import contextlib
import io
import os
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, TextIO

from rich.box import SIMPLE_HEAD
from rich.console import Console
from rich.file_proxy import FileProxy
from rich.markup import escape
from rich.progress import BarColumn, Progress, TaskID, TaskProgressColumn, TextColumn, TimeElapsedColumn
from rich.table import Table
from rich.text import Text
from tensorboard.compat.proto.event_pb2 import Event, SessionLog
from tensorboard.compat.proto.summary_pb2 import Summary
from tensorboard.summary.writer.record_writer import RecordWriter
from torch.utils.tensorboard import summary

from camac_dra.utils.advice import for_caller
from camac_dra.utils.files import output_errors
from camac_dra.utils.signals import HANGUP, handling
from camac_dra.utils.streams import TolerantStream

SECONDS_BETWEEN_LINES = 10.0
FILE_VERSION = "brain.Event:2"  # of TensorBoard events
WIDTH = 80  # table width in characters; grows to fit long names
_MAX_WIDTH = 1000


class Display:
    """Prints a line of progress at regular intervals. Step counts are summed over environments."""

    shows_remarks = True  # such as the latest reward

    def __init__(self, stream: TextIO | None = None, seconds: float = SECONDS_BETWEEN_LINES) -> None:
        """Set up a display that writes to ``stream``. If ``stream`` is None, nothing is printed.

        Lines that cannot be written are dropped.
        """
        self._stream = None if stream is None else TolerantStream(stream)
        self._seconds = seconds
        self._total = 0
        self._last_printed_at = 0.0

    def begin(self, title: str, done: int, total: int) -> None:
        """Print the title and start tracking progress."""
        self._total = total
        self._last_printed_at = time.monotonic()
        self.say(title)

    def update(self, done: int, rate: float | None, seconds_left: float | None, remark: str) -> None:
        """Print a line with the percentage done, the text ``remark``, the speed and the time left.

        ``rate`` is the speed in agent steps per second. Figures that are None are left out. A call prints
        nothing if it comes too soon after the previous line. The final update is always printed.
        """
        now = time.monotonic()
        if now - self._last_printed_at < self._seconds and done < self._total:
            return
        self._last_printed_at = now
        share = min(1.0, done / self._total)
        parts = (f"{share:6.1%}", remark if self.shows_remarks else "", *_format_pace(rate, seconds_left))
        self.say("  ".join(filter(None, parts)))

    def end(self) -> None:
        """Stop showing progress."""

    def say(self, text: str) -> None:
        """Print a status message."""
        if self._stream is not None:
            self._stream.write(f"{for_caller(text)}\n")
            self._stream.flush()


class BarDisplay(Display):
    """A progress bar with rate and time left, for terminals."""

    def __init__(self, console: Console) -> None:
        super().__init__()
        self._console = console
        self._progress: Progress | None = None
        self._task = TaskID(0)

    def begin(self, title: str, done: int, total: int) -> None:
        """Draw the bar."""
        self.say(title)
        self._progress = Progress(
            TaskProgressColumn(),
            BarColumn(bar_width=None),
            TimeElapsedColumn(),
            TextColumn("{task.fields[left]}"),
            TextColumn("{task.fields[rate]}"),
            TextColumn("{task.description}", markup=False),
            console=self._console,
            expand=True,
            redirect_stdout=sys.stdout is not None and sys.stdout.isatty(),  # a file must get its output
        )
        self._task = self._progress.add_task("", total=total, completed=done, left="", rate="")
        self._progress.start()

    def update(self, done: int, rate: float | None, seconds_left: float | None, remark: str) -> None:
        """Update the bar."""
        if self._progress is not None:
            speed, left = _format_pace(rate, seconds_left)
            self._progress.update(
                self._task,
                completed=done,
                description=remark if self.shows_remarks else "",
                rate=speed,
                left=left,
                refresh=True,
            )

    def end(self) -> None:
        """Stop updating the bar and leave it on the screen."""
        if self._progress is not None:
            proxies = [stream for stream in (sys.stdout, sys.stderr) if isinstance(stream, FileProxy)]
            self._progress.stop()
            self._progress = None
            for proxy in proxies:  # Numba's and Ray's colorama may keep one, and would write to it at exit
                proxy.close()

    def say(self, text: str) -> None:
        """Write a line above the bar."""
        self._console.print(for_caller(text), markup=False, soft_wrap=True)


def make_display(*, quiet: bool) -> Display:
    """Return a progress bar if standard error is a terminal, otherwise a line-based display."""
    console = Console(stderr=True, highlight=False)
    if quiet or not console.is_terminal:
        return Display(None if quiet else sys.stderr)
    return BarDisplay(console)


def _format_pace(rate: float | None, seconds_left: float | None) -> tuple[str, str]:
    return (
        "" if rate is None else format_rate(rate),
        "" if seconds_left is None else f"{format_clock_time(seconds_left)} left",
    )


def format_rate(rate: float) -> str:
    """Format a rate compactly, such as ``84.2k agent steps/s``."""
    for size, unit in ((1e6, "M"), (1e3, "k")):
        if rate >= size:
            return f"{rate / size:.1f}{unit} agent steps/s"
    return f"{rate:.0f} agent steps/s"


def format_clock_time(seconds: float) -> str:
    """Return a duration as ``m:ss`` or ``h:mm:ss``."""
    minutes, rest = divmod(max(0, round(seconds)), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}:{minutes:02d}:{rest:02d}" if hours else f"{minutes}:{rest:02d}"


class StopRequest:
    """A context manager that records Ctrl-C, SIGTERM or SIGHUP, so that the caller can stop cleanly.

    The first signal does not interrupt the block. It sets ``signal_number``, which the caller should check
    between units of work. After that, a Ctrl-C or a second SIGTERM raises `KeyboardInterrupt` at once. SIGHUP
    never raises that exception. Under ``nohup``, SIGHUP is ignored entirely.

    Only the main thread can handle signals, so this class has no effect in other threads.
    """

    def __init__(self, on_request: Callable[[], None] | None = None) -> None:
        """Store ``on_request``, a callback that notifies the user when the first signal arrives."""
        self.signal_number: int | None = None
        self._on_request = on_request
        self._handlers = contextlib.ExitStack()
        self._received: list[int] = []

    def __enter__(self) -> StopRequest:
        numbers = (signal.SIGINT, signal.SIGTERM, *HANGUP)
        self._received = self._handlers.enter_context(handling(numbers, self._handle))
        return self

    def __exit__(self, *_: object) -> None:
        self._handlers.close()

    def __bool__(self) -> bool:
        """Return whether a stop was requested."""
        return self.signal_number is not None

    def _handle(self, number: int) -> None:
        if self.signal_number is None:
            self.signal_number = number
            if self._on_request is not None:
                self._on_request()
        # systemd ends a session with SIGTERM and SIGHUP together, and Python handles the latter first.
        elif number not in HANGUP and self._received != [*HANGUP, signal.SIGTERM]:
            raise KeyboardInterrupt


class EventWriter:
    """Writes TensorBoard events synchronously and in order to a new file in ``folder``.

    torch's ``SummaryWriter`` writes from a background thread, where a full disk causes a traceback and a
    blocked queue. With this class, the call that fails to write raises ``OutputError`` instead.

    A run that resumes from a checkpoint may repeat steps that it has already logged. To avoid duplicates,
    pass the first repeated step as ``purge_step``. TensorBoard then discards the previously logged events
    from that step onwards.
    """

    def __init__(self, folder: Path, purge_step: int | None = None) -> None:
        now = time.time()
        self.path = folder / f"events.out.tfevents.{now:017.6f}.{socket.gethostname()}.{os.getpid()}"
        with output_errors(self.path):
            self._file = self.path.open("xb")
        self._records = RecordWriter(self._file)
        self._write(Event(wall_time=now, file_version=FILE_VERSION))
        if purge_step is not None:
            start = SessionLog(status=SessionLog.START)
            self._write(Event(wall_time=now, step=purge_step, session_log=start))

    def add_scalars(self, values: Mapping[str, float], step: int) -> None:
        """Write one number per tag at ``step``.

        Raises:
            OutputError: the disk is full or the file cannot be written.
        """
        entries = [Summary.Value(tag=tag, simple_value=float(value)) for tag, value in values.items()]
        if entries:
            self._write(Event(wall_time=time.time(), step=step, summary=Summary(value=entries)))

    def add_settings(self, settings: Mapping[str, Any], text: str) -> None:
        """Log a run's configuration to TensorBoard, both as text and as hyperparameters.

        Args:
            settings: the nested settings. Each is logged under its dotted name, unless it is null or "auto":
                TensorBoard's filters drop runs if a column mixes numbers and text.
            text: the whole configuration as text.

        Raises:
            OutputError: the disk is full or the file cannot be written.
        """
        # Without an experiment summary, TensorBoard collects the columns of all runs, not of one of them.
        _, session, _ = summary.hparams(dict(_hyperparameters(settings)), {})
        self._write(Event(wall_time=time.time(), summary=session))
        self.add_text("configuration", text)

    def add_text(self, tag: str, text: str) -> None:
        """Log preformatted text, preserving its line breaks.

        Raises:
            OutputError: the disk is full or the file cannot be written.
        """
        indented = "".join(f"    {line}\n" for line in text.splitlines())  # code in Markdown
        self._write(Event(wall_time=time.time(), summary=summary.text(tag, indented)))

    def close(self) -> None:
        """Close the file, ignoring errors because failed writes have already been reported."""
        with contextlib.suppress(OSError):
            self._file.close()

    def _write(self, event: Event) -> None:
        with output_errors(self.path):
            self._records.write(event.SerializeToString())
            self._file.flush()


def _hyperparameters(settings: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for name, value in settings.items():
        if isinstance(value, Mapping):
            yield from _hyperparameters(value, f"{prefix}{name}.")
        elif value is not None and str(value) != "auto":
            yield f"{prefix}{name}", value if isinstance(value, int | float) else str(value)


class ResultTable(Table):
    """A table of results, optionally followed by shell commands for the user to run.

    Each command is printed without line wrapping, so that it can be pasted into a shell.
    """

    commands: Sequence[str] = ()


def make_result_table(
    headings: Sequence[str],
    rows: Sequence[Sequence[str]],
    highlight: str | None = None,
    *,
    title: str | None = None,
    caption: str | None = None,
    commands: Sequence[str] = (),
) -> Table:
    """Build a human-readable table, highlighting the row whose first cell equals ``highlight``."""
    table = ResultTable(
        title=title, caption=caption and escape(caption), box=SIMPLE_HEAD, padding=(0, 1, 0, 0)
    )
    table.commands = commands
    table.title_justify = table.caption_justify = "left"
    for index, column in enumerate(zip(headings, *rows, strict=True)):
        is_numeric = index > 0 and any(map(str.isdigit, column[1]))
        width = max(map(len, column))
        table.add_column(
            escape(column[0]), justify="right" if is_numeric else "left", no_wrap=True, min_width=width
        )
    for row in rows:
        table.add_row(*map(Text, row), style="bold" if row[0] == highlight else "")
    return table


def render_as_text(table: Table) -> str:
    """Return a table as plain text."""
    console = Console(file=io.StringIO(), color_system=None)
    console.width = max(WIDTH, _needed_width(console, table))
    with console.capture() as capture:
        console.print(table)
    return "\n".join(line.rstrip() for line in capture.get().splitlines()) + "\n" + _format_commands(table)


def _needed_width(console: Console, table: Table) -> int:
    return console.measure(table, options=console.options.update(width=_MAX_WIDTH)).minimum


def _format_commands(table: Table) -> str:
    return "".join(f"{line}\n" for line in table.commands) if isinstance(table, ResultTable) else ""


def show(table: Table) -> None:
    """Write a table to standard output."""
    console = Console(file=sys.stdout, highlight=False)
    if console.is_terminal:
        console.width = max(console.width, _needed_width(console, table))  # or Rich would cut the lines off
        console.print(table)
        sys.stdout.write(_format_commands(table))
    else:
        sys.stdout.write(render_as_text(table))
