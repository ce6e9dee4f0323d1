"""Failed output never stops a command, and exit code 0 means that the command finished."""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import redirect_stderr, redirect_stdout, suppress
from pathlib import Path
from typing import TextIO

import pytest
from rich.console import Console
from rich.table import Table

from camac_dra.config.command_line import run_command
from camac_dra.config.commands import main
from camac_dra.reporting.progress import Display, show

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /dev/full and Linux's terminals")

WRITERS: dict[str, Callable[[TextIO], object]] = {
    "print": lambda stream: print("line", file=stream, flush=True),
    "unflushed": lambda stream: stream.writelines(["line"]),
    "bytes": lambda stream: stream.buffer.write(b"x" * 100_000),
    "rich": lambda stream: Console(file=stream).print("line"),
}


@pytest.fixture
def broken(request: pytest.FixtureRequest) -> Iterator[tuple[TextIO, Callable[[], None]]]:
    """Yield a pipe, terminal or full-disk stream, and a function that closes its reader."""
    if request.param == "full disk":
        reader = os.open(os.devnull, os.O_RDONLY)
        writer = os.open("/dev/full", os.O_WRONLY)
    else:
        reader, writer = os.pipe() if request.param == "pipe" else os.openpty()
    with suppress(OSError), open(writer, "w") as stream:
        yield stream, lambda: os.close(reader)


@pytest.mark.parametrize("writer", WRITERS)
@pytest.mark.parametrize("name", ["stdout", "stderr"])
@pytest.mark.parametrize("broken", ["pipe", "terminal", "full disk"], indirect=True)
def test_broken_output_stream_fails_a_command_only_if_stdout_is_on_a_full_disk(
    broken: tuple[TextIO, Callable[[], None]], name: str, writer: str, request: pytest.FixtureRequest
) -> None:
    stream, close_reader = broken
    finished = []

    def command() -> int:
        close_reader()
        for _ in range(2):
            WRITERS[writer](getattr(sys, name))
        finished.append(True)
        return 0

    with {"stdout": redirect_stdout, "stderr": redirect_stderr}[name](stream):
        code = run_command(command)
        assert getattr(sys, name) is stream
    stream.flush()  # as Python does at exit
    lost = name == "stdout" and request.node.callspec.params["broken"] == "full disk"
    assert (finished, code) == ([True], 2 if lost else 0)


@pytest.mark.parametrize("broken", ["pipe", "full disk"], indirect=True)
def test_interrupted_command_keeps_its_exit_code(broken: tuple[TextIO, Callable[[], None]]) -> None:
    stream, close_reader = broken
    close_reader()

    def command() -> int:
        print("Stopped with a checkpoint")
        return 143

    with redirect_stdout(stream), redirect_stderr(stream):
        assert run_command(command) == 143


@pytest.mark.parametrize("broken", ["full disk"], indirect=True)
def test_help_exits_with_2_if_stdout_is_on_a_full_disk(broken: tuple[TextIO, Callable[[], None]]) -> None:
    stream, close_reader = broken
    close_reader()
    with redirect_stdout(stream):
        assert main(["--help"]) == 2


@pytest.mark.parametrize("broken", ["pipe"], indirect=True)
def test_progress_display_tolerates_a_broken_pipe(broken: tuple[TextIO, Callable[[], None]]) -> None:
    stream, close_reader = broken
    close_reader()
    Display(stream).say("progress")
    with pytest.raises(BrokenPipeError, match="Broken pipe"):
        stream.flush()


def test_broken_pipe_in_user_code_propagates() -> None:
    def command() -> int:
        raise BrokenPipeError("the simulator is gone")

    with pytest.raises(BrokenPipeError, match="simulator"):
        run_command(command)


@pytest.mark.parametrize("status", [None, 0])
def test_sys_exit_in_user_code_is_a_failure(capsys: pytest.CaptureFixture[str], status: int) -> None:
    assert run_command(lambda: sys.exit(status)) == 1
    assert Path(__file__).name in capsys.readouterr().err


def test_narrow_terminal_cuts_off_no_number_and_no_word_of_the_verdict(monkeypatch, capsys):
    monkeypatch.setenv("TTY_COMPATIBLE", "1")
    monkeypatch.setenv("COLUMNS", "30")
    verdict = " ".join(f"word{number}" for number in range(20))
    table = Table("policy", caption=verdict)
    table.add_column("return", no_wrap=True, min_width=40)
    table.add_row("trained", "1" * 39 + "2")
    show(table)
    output = capsys.readouterr().out
    assert all(word in output for word in ("1" * 39 + "2", *verdict.split()))
