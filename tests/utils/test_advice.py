"""A caller in Python is told of arguments and settings, and never of flags that only a command takes."""

import ast
import logging
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from camac_dra.config.command_line import run_command
from camac_dra.config.config_loader import build_config
from camac_dra.reporting.progress import make_display
from camac_dra.utils.advice import for_python
from camac_dra.utils.calls import python_call
from camac_dra.utils.errors import ConfigurationError

ADVICE = "Use --num_workers 0, or --training.check_workers false"
REWORDED = "Use training.num_workers 0, or training.check_workers false"
# The code that a call from Python reaches, and the parts of it that only a command reaches.
REACHED = ("cluster/*.py", "config/c*_loader.py", "coordination/**/*.py", "deployment/**/*.py")
REACHED += ("environment/**/*.py", "models/*.py", "rllib/*.py", "tables/order*/*.py", "training/**/*.py")
COMMAND_FILES = r"studies/|own_site|smart_grid/prices|persistence/(storage|inputs)|resume_command|verdict\.py"
COMMAND_TEXTS = (
    r"--(learn|evict|protocol|policy|video|heuristics|schedule|episodes|log)\b|--price:|^--price$|--output"
    r"|--storage\S|^--storage|same --storage|when a run is resumed|cannot be resumed|left to train"
    r"|ray start --address|^command( line)?$|python -m camac_dra\.run|^resume$"
)


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("--model.gamma: is a training setting", "model.gamma: is a training setting"),
        ("Add --shadow, or omit --plant.", "Add shadow=True, or omit plant."),
        ("pass --trust (in Python: trust=True)", "pass trust=True"),
        ("choose one with --sheet.", "choose one with environment.dynamics.options.sheet."),
        *((text, text) for text in ("sumo --no-gui --begin 0", "ray start --address x", "runs/a--data")),
    ],
)
def test_flags_become_arguments_and_settings(message, expected):
    assert for_python(message) == expected


def texts_in(file: Path) -> Iterator[str]:
    """Yield a module's strings except its docstrings, with ``a.b`` in place of each formatted value."""
    pending = [ast.parse(file.read_text("utf-8"))]
    for node in pending:
        if isinstance(node, ast.JoinedStr):
            yield "".join(part.value if isinstance(part, ast.Constant) else "a.b" for part in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value
        elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
            pending.extend(ast.iter_child_nodes(node))


@pytest.mark.slow
def test_no_message_keeps_a_flag_or_a_command(root):
    files = {file for pattern in REACHED for file in (root / "camac_dra").glob(pattern)}
    kept = {
        reworded
        for file in files
        if not re.search(COMMAND_FILES, file.as_posix())
        for reworded in map(for_python, texts_in(file))
        if re.search(r"(?<![\w-])--[a-z]|\bcommand\b|\bresume\b", reworded)
        if not re.search(COMMAND_TEXTS, reworded)
    }
    assert not kept, "add the flag or the remedy to camac_dra/utils/advice.py"


def advise():
    logging.getLogger("camac_dra.any.module").warning("%s", ADVICE)
    make_display(quiet=False).say(ADVICE)
    raise ConfigurationError(ADVICE) from ConfigurationError(ADVICE)


def test_errors_warnings_and_notes_fit_the_outermost_caller(caplog, capsys):
    with pytest.raises(ConfigurationError, match=REWORDED) as caught:
        python_call()(advise)()
    assert [str(caught.value.__cause__), *caplog.messages, capsys.readouterr().err.strip()] == [REWORDED] * 3
    caplog.clear()
    assert run_command(python_call()(advise)) == 2
    assert [*caplog.messages, *capsys.readouterr().err.splitlines()] == [ADVICE, ADVICE, f"error: {ADVICE}"]


def test_a_warning_is_printed_once_if_logging_is_not_configured(monkeypatch, capsys):
    logger = logging.getLogger("camac_dra")
    monkeypatch.setattr(logger, "propagate", False)
    monkeypatch.setattr(logger, "handlers", [])
    with python_call():
        logger.warning(ADVICE)
    assert (capsys.readouterr().err, logger.handlers) == (f"{REWORDED}\n", [])


def test_only_a_command_blames_the_command_line(capsys):
    def configure():
        return build_config(None, {"model.gamma": 2.0})

    with pytest.raises(ConfigurationError, match=r"got 2\.0 \(overrides\)"):
        configure()
    run_command(configure)
    assert "got 2.0 (command line)" in capsys.readouterr().err
