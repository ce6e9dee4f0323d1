"""``python -m camac_dra.utils``: exit code 0 or 2, no traceback, nothing half-written."""

import io
import json
import subprocess
import sys
from pathlib import Path

import pytest

from camac_dra import run
from camac_dra.config.command_line import run_command
from camac_dra.config.commands import main
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.utils.errors import ConfigurationError, OutputError


def test_validate_config_exits_with_0_for_a_valid_file(
    root: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = str(root / "rllib_configs" / "test.yaml")
    settings = ["--environment.num_agents", "20", "--training.batch_size=16"]
    assert main(["validate-config", path, *settings]) == 0
    assert main(["validate-config", *settings, path]) == 0
    assert main(["validate-config", *settings, "--config", path]) == 0
    assert capsys.readouterr().out == 3 * f"{path}: valid\n"
    assert main(["validate-config", path, "--config", path]) == 2


@pytest.mark.parametrize(("program", "command"), [(run.main, "validate"), (main, "validate-config")])
def test_validation_takes_a_scenario_and_a_size(program, command, capsys) -> None:
    assert program([command, "--scenario", "iot"]) == 0
    assert program([command, "--size", "full", "--scenario=iot"]) == 0
    assert capsys.readouterr().out == 2 * "iot: valid\n"
    assert program([command, "--scenario", "iot", "--size", "vast"]) == 2


@pytest.mark.parametrize(
    ("text", "arguments", "message"),
    [
        (
            "environment:\n  num_agents: -1\n",
            [],
            "environment.num_agents: must be a whole number of at least 1, got",
        ),
        ("environment: [\n", [], "line 2, column 1: not valid YAML"),
        ("", [], "the file is empty"),
        ("{}", ["--training.gama", "1"], "training.gama: is not a setting"),
        ("{}", ["stray"], "argument 'stray'. Settings are passed as --section.setting VALUE"),
    ],
)
def test_bad_input_exits_with_2_and_one_message(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], text: str, arguments: list[str], message: str
) -> None:
    path = tmp_path / "config.yaml"
    path.write_text(text)
    assert main(["validate-config", str(path), *arguments]) == 2
    captured = capsys.readouterr()
    assert captured.out == ""
    assert captured.err.startswith("error: ")
    assert message in captured.err


def test_schema_is_written_to_the_screen_or_a_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "new" / "schema.json"
    assert main(["schema", "--output", str(path)]) == 0
    assert main(["schema"]) == 0
    text = capsys.readouterr().out
    assert path.read_text() == text
    schema = json.loads(text)
    sections = {"environment", "model", "training", "coordination"}
    assert set(schema["properties"]) == {"about", "sizes", "rllib", *sections}
    assert schema["additionalProperties"] is False


def test_settings_page_is_printed(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["settings"]) == 0
    assert (
        "| `num_agents` | `10` | a whole number of at least 1 | Set the number of agents. |"
        in capsys.readouterr().out
    )


def test_default_config_output_loads_as_the_defaults(tmp_path: Path) -> None:
    path = tmp_path / "mine.yaml"
    assert main(["default-config", "--output", str(path)]) == 0
    assert "  num_agents: 10\n" in path.read_text()
    assert build_config(path) == Config()


def test_unwritable_output_file_exits_with_2(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "file").touch()
    assert main(["schema", "--output", str(tmp_path / "file" / "schema.json")]) == 2
    assert "cannot be written" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == [tmp_path / "file"]


def test_stray_arguments_are_rejected(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["schema", "--outptu=x"]) == 2
    assert "--outptu: is not a setting. Did you mean '--output'?" in capsys.readouterr().err
    assert main(["settings", "--training.seed=3"]) == 2
    assert "settings: does not accept settings, got training.seed" in capsys.readouterr().err


def test_usage_error_exits_with_2(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main([])
    assert "COMMAND" in capsys.readouterr().err


@pytest.mark.slow
def test_closed_pipe_is_not_an_error(root: Path) -> None:
    command = f"{sys.executable} -m camac_dra.utils schema | head -1; exit ${{PIPESTATUS[0]}}"
    result = subprocess.run(["bash", "-c", command], cwd=root, capture_output=True, text=True, timeout=60)
    assert (result.returncode, result.stderr) == (0, "")


FULL = "error: standard output cannot be written: the disk is full\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("output", "code", "stderr_text"), [(">&-", 0, ""), (">&- 2>&-", 0, ""), ("> /dev/full", 2, FULL)]
)
def test_closed_or_full_stdout_causes_no_traceback(
    root: Path, output: str, code: int, stderr_text: str
) -> None:
    if output.endswith("full") and not Path("/dev/full").exists():
        pytest.skip("needs Linux")
    command = f"{sys.executable} -m camac_dra.utils schema {output}"
    result = subprocess.run(["bash", "-c", command], cwd=root, capture_output=True, text=True, timeout=60)
    assert (result.returncode, result.stderr) == (code, stderr_text)


@pytest.mark.parametrize(
    ("error", "code", "message"),
    [
        (ConfigurationError("a: is wrong"), 2, "error: a: is wrong\n"),
        (OutputError("out: the disk is full"), 2, "error: out: the disk is full\n"),
        (KeyboardInterrupt(), 130, "interrupted\n"),
    ],
)
def test_exceptions_map_to_exit_codes(
    capsys: pytest.CaptureFixture[str], error: BaseException, code: int, message: str
) -> None:
    def command() -> int:
        raise error

    assert run_command(command) == code
    assert capsys.readouterr().err == message


@pytest.mark.slow
def test_error_is_printed_last_when_stdout_and_stderr_are_combined(root: Path, monkeypatch) -> None:
    """Earlier output may still be buffered: Ray, for example, reports lost nodes without flushing."""
    program = """
from camac_dra.config.command_line import ConfigurationError, run_command
def command():
    print("earlier")
    raise ConfigurationError("a: is wrong")
run_command(command)
"""
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    log = subprocess.check_output(
        [sys.executable, "-c", program], cwd=root, stderr=subprocess.STDOUT, timeout=60
    )
    assert log == b"earlier\nerror: a: is wrong\n"


def test_unexpected_exceptions_propagate() -> None:
    def command() -> int:
        raise ZeroDivisionError("a defect")

    with pytest.raises(ZeroDivisionError, match="a defect"):
        run_command(command)


@pytest.mark.parametrize(
    ("encoding", "written"),
    [
        ("ascii", b"--- a - b... Jose \\u5317 \xff\n"),
        ("latin-1", b"--- a - b... Jos\xe9 \\u5317 \xff\n"),
        ("utf-8", "─━- a – b… José 北 ".encode() + b"\xff\n"),
    ],
)
def test_unencodable_characters_are_replaced(
    monkeypatch: pytest.MonkeyPatch, encoding: str, written: bytes
) -> None:
    for name in ("stdout", "stderr"):
        monkeypatch.setattr(sys, name, io.TextIOWrapper(io.BytesIO(), encoding=encoding))

    def command() -> int:
        print("─━- a – b… José 北 \udcff")  # the last one is a byte in the name of a file
        raise ConfigurationError("– 北")

    assert run_command(command) == 2
    sys.stdout.flush()
    sys.stderr.flush()
    assert sys.stdout.buffer.getvalue() == written  # type: ignore[attr-defined]
    assert sys.stderr.buffer.getvalue().startswith(b"error: ")  # type: ignore[attr-defined]


def test_tilde_expands_in_input_and_output_paths(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    assert main(["default-config", "--output=~/new/mine.yaml"]) == 0
    assert main(["validate-config", "--config=~/new/mine.yaml"]) == 0
    assert capsys.readouterr().out == f"{tmp_path}/new/mine.yaml: valid\n"
