"""The package works under simulated Windows restrictions."""

import errno
import fcntl
import io
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pytest
from pyarrow import parquet

from camac_dra.apps.plants import CgroupPlant, clean
from camac_dra.apps.plants.guard import Guard
from camac_dra.config.command_line import module_command
from camac_dra.coordination import MessageBus
from camac_dra.tables.io.formats import from_parquet
from camac_dra.utils import files, shell
from camac_dra.utils.errors import ConfigurationError, OutputError, PlantError
from camac_dra.utils.files import atomic_directory, atomic_write_text, writable_directory
from camac_dra.utils.streams import TolerantStream
from tests.coordination.small_plants import problem
from tests.real_kubernetes import eventually

GUARDED = """
import os, shutil, signal, sys
from camac_dra.apps.plants.guard import Guard
from tests.apps.plants.plant_day import children_of

def refuse_other_programs(event, arguments):
    assert event != "subprocess.Popen" or arguments[0] == sys.executable, arguments

sys.addaudithook(refuse_other_programs)
guard = Guard(shutil.rmtree, sys.argv[1])
(child,) = children_of(os.getpid())
print(open(f"/proc/{child}/comm").read(), flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture
def windows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "platform", "win32")


def make_os_call_fail(monkeypatch: pytest.MonkeyPatch, function: str, times: float) -> None:
    """Make an `os` function fail ``times`` times, as on Windows while another program has the file open."""
    real = getattr(os, function)
    calls = []

    def failing(*arguments: Any) -> Any:
        calls.append(arguments)
        if len(calls) <= times:
            raise PermissionError(errno.EACCES, "used by another process")
        return real(*arguments)

    monkeypatch.setattr(os, function, failing)


@pytest.mark.slow
def test_package_runs_without_unix_modules_and_with_cp1252_output(root: Path, tmp_path: Path) -> None:
    command = [sys.executable, str(Path(__file__).with_name("without_unix.py"))]
    variables = {**os.environ, "PYTHONPATH": str(root), "PYTHONIOENCODING": "cp1252"}
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, encoding="cp1252")
    assert done.returncode == 0, done.stderr
    assert done.stdout.endswith("passed: plan\n")


@pytest.mark.usefixtures("windows")
def test_only_files_open_for_writing_are_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    modes = []
    monkeypatch.setattr(os, "fsync", lambda file: modes.append(fcntl.fcntl(file, fcntl.F_GETFL)))
    atomic_write_text(writable_directory(tmp_path) / "file", "text")
    with atomic_directory(tmp_path / "folder") as folder:
        (folder / "file").write_text("text")
    assert [mode & os.O_ACCMODE for mode in modes] == [os.O_RDWR] * 3


@pytest.mark.usefixtures("windows")
def test_atomic_writes_retry_a_rename_that_fails_temporarily(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_os_call_fail(monkeypatch, "replace", 2)
    make_os_call_fail(monkeypatch, "rename", 2)
    with atomic_directory(tmp_path / "folder") as folder:
        atomic_write_text(folder / "file", "text")
    assert (tmp_path / "folder" / "file").read_text() == "text"


@pytest.mark.usefixtures("windows")
def test_failed_overwrite_keeps_the_contents_of_a_file_open_in_another_program(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    atomic_write_text(tmp_path / "file", "old")
    monkeypatch.setattr(files, "OPEN_SECONDS", 0.1)
    make_os_call_fail(monkeypatch, "replace", float("inf"))
    with pytest.raises(OutputError, match="file: cannot be written, another program has it open"):
        atomic_write_text(tmp_path / "file", "new")
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]


def test_message_bus_closes_even_if_another_process_has_its_journal_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with MessageBus(backend="local", journal=tmp_path):
        make_os_call_fail(monkeypatch, "unlink", 1)
    assert list(tmp_path.iterdir())
    with MessageBus(backend="local", journal=tmp_path):
        pass
    assert not list(tmp_path.iterdir())


@pytest.mark.usefixtures("windows")
def test_write_to_a_closed_pipe_is_silently_ignored() -> None:
    class ClosedPipe(io.StringIO):
        def write(self, text: str) -> int:
            raise OSError(errno.EINVAL, "Invalid argument")

    stream = TolerantStream(ClosedPipe())
    stream.write("result")
    assert stream.loss() is None


@pytest.mark.usefixtures("windows")
@pytest.mark.parametrize(
    ("word", "printed"),
    [
        (r"C:\runs\first", r"C:\runs\first"),
        (r"C:\my runs\first", r'"C:\my runs\first"'),
        ("C:\\my runs\\", r'"C:\my runs\\"'),
        ("s3://runs?region=a&scheme=http", '"s3://runs?region=a&scheme=http"'),
        ('{"a": 1}', '"{""a"": 1}"'),
        ("", '""'),
    ],
)
def test_printed_commands_are_quoted_for_cmd(word: str, printed: str) -> None:
    assert module_command("camac_dra.run", word).endswith(f" -m camac_dra.run {printed}")


@pytest.mark.parametrize("platform", ["win32", "darwin"])
def test_cgroups_are_rejected_on_platforms_other_than_linux(
    platform: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = problem(cpu=2.0)
    monkeypatch.setattr(sys, "platform", platform)
    with pytest.raises(ConfigurationError, match=f"control groups need Linux, but .* is {platform}"):
        CgroupPlant(str(tmp_path), config, 1.0)
    with pytest.raises(ConfigurationError, match="control groups need Linux"):
        clean(f"cgroups:{tmp_path}")


@pytest.mark.slow
def test_guard_process_runs_under_its_own_process_name(root: Path, tmp_path: Path) -> None:
    limits = writable_directory(tmp_path / "limits")
    done = subprocess.run([sys.executable, "-c", GUARDED, limits], cwd=root, capture_output=True, text=True)
    assert done.stdout.strip() == "limits-guard", done.stderr
    eventually(lambda: not limits.exists())


@pytest.mark.slow
def test_guard_process_that_exits_immediately_raises_plant_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", "false")
    with pytest.raises(PlantError, match=r"could not start the background process .*\(false\) exited"):
        Guard(print)


@pytest.mark.usefixtures("windows")
def test_printed_commands_stay_on_one_line() -> None:
    assert shell.line_break("    ") == " "


@pytest.mark.parametrize("zone", [None, "UTC", "Europe/Berlin", "America/St_Johns", "+05:30"])
def test_parquet_timestamps_are_read_without_the_pyarrow_time_zone_database(
    zone: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    times = pa.array([1_735_689_600_000_001_000, 1_751_328_000_000_000_000, None], pa.timestamp("ns", zone))
    form = "%Y-%m-%dT%H:%M:%S" + ("%z" if zone else "")
    expected = pc.strftime(times.cast(pa.timestamp("us", zone)), format=form).to_pylist()
    file = io.BytesIO()
    parquet.write_table(pa.table({"time": times}), file)
    monkeypatch.delattr(pc, "strftime")
    assert from_parquet("file", file.getvalue())["time"].to_pylist() == expected
