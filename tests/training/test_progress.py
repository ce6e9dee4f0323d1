"""Progress displays, signal handling and TensorBoard events during training."""

import io
import os
import signal
import sys
import threading
from pathlib import Path

import pytest
from rich.console import Console
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from tensorboard.plugins.hparams.metadata import SESSION_START_INFO_TAG
from tensorboard.plugins.hparams.plugin_data_pb2 import HParamsPluginData

from camac_dra.config.command_line import run_command
from camac_dra.reporting.progress import (
    BarDisplay,
    Display,
    EventWriter,
    StopRequest,
    format_clock_time,
    format_rate,
    make_display,
)
from camac_dra.utils.errors import OutputError


@pytest.mark.parametrize(
    ("rate", "text"),
    [
        (0.0, "0 agent steps/s"),
        (999.4, "999 agent steps/s"),
        (84_210.0, "84.2k agent steps/s"),
        (2.5e6, "2.5M agent steps/s"),
    ],
)
def test_rates_are_formatted_compactly(rate: float, text: str) -> None:
    assert format_rate(rate) == text


@pytest.mark.parametrize(
    ("seconds", "text"), [(-3.0, "0:00"), (59.6, "1:00"), (3599.0, "59:59"), (7384.0, "2:03:04")]
)
def test_durations_are_formatted_compactly(seconds: float, text: str) -> None:
    assert format_clock_time(seconds) == text


def test_progress_lines_are_printed_periodically_and_at_the_end() -> None:
    stream = io.StringIO()
    display = Display(stream, seconds=3600.0)
    display.begin("Training", 0, 100)
    display.update(10, 50.0, 9.0, "reward 1")
    display.update(100, 50.0, 0.0, "reward 2")
    display.end()
    assert stream.getvalue().splitlines() == ["Training", "100.0%  reward 2  50 agent steps/s  0:00 left"]
    stream = io.StringIO()
    display = Display(stream, seconds=0.0)
    display.begin("Training", 0, 100)
    display.update(10, 50.0, 9.0, "reward 1")
    assert stream.getvalue().splitlines()[1] == " 10.0%  reward 1  50 agent steps/s  0:09 left"


def test_progress_bar_shows_percentage_rate_and_time_left() -> None:
    stream = io.StringIO()
    display = BarDisplay(Console(file=stream, force_terminal=True, width=120, color_system=None))
    display.begin("Training [bold]", 0, 100)
    display.update(40, 1234.0, 61.0, "reward [1]")
    display.say("a remark")
    display.end()
    shown = stream.getvalue()
    for text in ("Training [bold]", " 40%", "1.2k agent steps/s", "1:01 left", "reward [1]", "a remark"):
        assert text in shown


def test_a_stream_that_is_kept_from_under_the_bar_is_closed_and_still_writes() -> None:
    """Colorama writes to such a stream at exit unless it is closed, and that ends in a traceback."""
    screen = io.StringIO()
    display = BarDisplay(Console(file=screen, force_terminal=True))
    display.begin("Training", 0, 100)
    kept = sys.stderr
    display.end()
    print("a late warning", file=kept, flush=True)
    assert kept.closed
    assert not sys.stderr.closed
    assert not kept.isatty()
    assert "a late warning" in screen.getvalue()


def test_progress_bar_is_hidden_without_a_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    assert not isinstance(make_display(quiet=False), BarDisplay)
    make_display(quiet=True).say("nothing")
    assert not capsys.readouterr().err


# Signals


def test_second_stop_signal_raises_keyboard_interrupt() -> None:
    asked: list[int] = []
    before = signal.getsignal(signal.SIGINT)  # background jobs start with SIGINT ignored
    with pytest.raises(KeyboardInterrupt, match=r"^$"), StopRequest(lambda: asked.append(1)) as stop:
        assert not stop
        os.kill(os.getpid(), signal.SIGTERM)
        assert stop
        assert (stop.signal_number, asked) == (signal.SIGTERM, [1])
        os.kill(os.getpid(), signal.SIGINT)
    assert signal.getsignal(signal.SIGINT) is before


@pytest.mark.usefixtures("hangup_not_ignored")
@pytest.mark.parametrize("names", ["HUP HUP", "INT HUP HUP", "TERM HUP", "HUP TERM HUP"])
def test_sighup_always_requests_a_graceful_stop(names: str) -> None:
    numbers = [signal.Signals[f"SIG{name}"] for name in names.split()]
    with StopRequest() as stop:
        for number in numbers:
            signal.raise_signal(number)
    assert stop.signal_number == numbers[0]


@pytest.mark.usefixtures("hangup_not_ignored")
def test_second_sighup_does_not_interrupt_cleanup() -> None:
    def command() -> int:
        with StopRequest():
            signal.raise_signal(signal.SIGHUP)
        signal.raise_signal(signal.SIGHUP)
        return 7

    assert run_command(command) == 7


@pytest.mark.usefixtures("hangup_not_ignored")
def test_sighup_stays_ignored_under_nohup() -> None:
    def command() -> int:
        with StopRequest() as stop:
            signal.raise_signal(signal.SIGHUP)
        return int(bool(stop))

    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    assert run_command(command) == 0


def test_stop_request_is_a_no_op_outside_the_main_thread() -> None:
    seen: list[bool] = []

    def enter() -> None:
        with StopRequest() as stop:
            seen.append(bool(stop))

    thread = threading.Thread(target=enter)
    thread.start()
    thread.join()
    assert seen == [False]


# Events


def steps(folder: Path) -> dict[str, list[tuple[int, float]]]:
    events = EventAccumulator(str(folder))
    events.Reload()
    return {
        tag: [(event.step, event.value) for event in events.Scalars(tag)] for tag in events.Tags()["scalars"]
    }


def test_reopened_event_writer_discards_events_from_a_given_step_onward(tmp_path: Path) -> None:
    first = EventWriter(tmp_path)
    for step in (10, 20, 30):
        first.add_scalars({"loss": float(step), "early": 0.0}, step)
    first.close()
    second = EventWriter(tmp_path, purge_step=21)
    for step in (30, 40):
        second.add_scalars({"loss": -float(step)}, step)
    second.close()
    assert steps(tmp_path) == {
        "loss": [(10, 10.0), (20, 20.0), (30, -30.0), (40, -40.0)],
        "early": [(10, 0.0), (20, 0.0)],
    }


def test_event_writer_records_settings_and_text_for_tensorboard(tmp_path: Path) -> None:
    settings = {"model": {"gamma": 0.9, "options": {"sizes": [8, 8]}, "limit": None, "interval": "auto"}}
    writer = EventWriter(tmp_path)
    writer.add_settings(settings, "model:\n  type: dqn")
    writer.add_text("report", "who  how much\nwe   97 %")
    writer.close()
    events = EventAccumulator(str(tmp_path)).Reload()
    (text,) = events.Tensors("configuration/text_summary")
    assert text.tensor_proto.string_val[0] == b"    model:\n      type: dqn\n"
    (text,) = events.Tensors("report/text_summary")
    assert text.tensor_proto.string_val[0] == b"    who  how much\n    we   97 %\n"
    summaries = events.PluginTagToContent("hparams")
    assert list(summaries) == [SESSION_START_INFO_TAG]  # an experiment summary hides other runs' columns
    found = HParamsPluginData.FromString(summaries[SESSION_START_INFO_TAG]).session_start_info.hparams
    assert {name: value.number_value or value.string_value for name, value in found.items()} == {
        "model.gamma": 0.9,
        "model.options.sizes": "[8, 8]",
    }


def test_events_are_readable_after_an_interrupted_write(tmp_path: Path) -> None:
    """Each event is flushed immediately, so the file is readable without being closed."""
    writer = EventWriter(tmp_path)
    writer.add_scalars({"loss": 1.0}, 10)
    assert steps(tmp_path) == {"loss": [(10, 1.0)]}
    with writer.path.open("ab") as file:
        file.write(b"\x18\x00\x00")  # the beginning of a record
    assert steps(tmp_path) == {"loss": [(10, 1.0)]}
    writer.close()


def test_failed_event_write_raises_output_error(tmp_path: Path) -> None:
    with pytest.raises(OutputError, match=r"nowhere/events.*cannot be written: No such file"):
        EventWriter(tmp_path / "nowhere")
    writer = EventWriter(tmp_path)
    writer.close()
    writer._file = Path("/dev/full").open("wb")  # noqa: SIM115
    writer._records._writer = writer._file
    with pytest.raises(OutputError, match=r"events.*cannot be written, the disk is full"):
        writer.add_scalars({"loss": 1.0}, 1)
    writer.close()
