"""Rewords advice for a caller in Python. Messages are written once, for the command line."""

import logging
import re
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Literal

from camac_dra.utils.errors import CamacError

CALLER: ContextVar[Literal["command", "python"] | None] = ContextVar("caller", default=None)
"""The interface of the outermost call in progress, or None outside a call."""

_ORDERS = "environment.dynamics.options"
_ARGUMENTS = "action_mode address agent agents_per_actor chaos checkpoint interval plant quorum size steps"
# The argument or setting that each flag stands for. The flag of a setting, which has a dot, loses its dashes.
_FLAGS = {
    **{name: name for name in _ARGUMENTS.split()},
    **{name: f"{name}=True" for name in ("shadow", "trust")},
    **{name: f"training.{name}" for name in ("min_workers", "num_gpus", "num_workers")},
    **{
        name: f"{_ORDERS}.{name}"
        for name in ("columns", "holidays", "hours", "now", "sheet", "time_unit", "time_zone")
    },
    "config": "the configuration",
    "data": f"{_ORDERS}.orders",
    "seed": "training.evaluation_seed",
    "wait": "training.wait_limit",
}
_FLAG = re.compile(r"(?<![\w/-])(?<!ray start )--([a-z]\w*(?:\.\w+)*)(?![\w-])")
_TRAIN_ON = "train again, with the run as training.initial_checkpoint"
# Remedies that only a command offers, and what Python offers instead.
_REMEDIES = {
    r"then resume: .*": f"then {_TRAIN_ON}",
    r"To resume (on this machine alone:|it,) .*": f"To go on, {_TRAIN_ON}",
    r"Resume that with": "Train again with",
    r"continue it with: resume .*": "continue from it with training.initial_checkpoint",
    r"Start a new run with: train --config .*": "Train again",
    r"To allow only this code, pass .*(?=\. To trust)": (
        "To allow only this code, give it among the overrides of camac_dra.open_run, as you must for any "
        "code of a script or notebook"
    ),
    r"--trust \(in Python: trust=True\)": "trust=True",
    r"choose another problem with --config": "give deploy_agent another problem as its config",
    r"Add --price FILE, or have": "Have",
    r"`schedule FILE .*? --data FILE`": "--config order_book or own_shop",
    r"the command schedule": "camac_dra.run.main(['schedule', FILE])",
    r"deploy --chaos": "run.deploy with chaos",
    r"the evaluate command": "run.evaluate()",
    r"on the command line is kept": "among the overrides is kept",
    r" \(--action_mode sampled\)": "",
    r", or use --price FILE": "",
    r", or use evaluate --data": "",
    r" or --storage": "",
    r": see init --price": "",
    r", as on the command line": "",
}


def for_caller(message: str) -> str:
    """Return ``message`` as it is, or `for_python` during a call from Python."""
    return for_python(message) if CALLER.get() == "python" else message


def for_python(message: str) -> str:
    """Return ``message`` with arguments and settings in place of flags. Other programs' flags are kept."""
    for remedy, replacement in _REMEDIES.items():
        message = re.sub(remedy, replacement, message)
    return _FLAG.sub(_without_flag, message)


def _without_flag(flag: re.Match[str]) -> str:
    name = flag[1]
    return name if "." in name else _FLAGS.get(name, flag[0])


@contextmanager
def advising_python() -> Iterator[None]:
    """Reword this package's errors and log records during the block, unless an outer call has its caller."""
    if CALLER.get() is not None:
        yield
        return
    logger, handler = logging.getLogger("camac_dra"), _Rewording()
    logger.handlers = [handler, *logger.handlers]
    try:
        with CALLER.set("python"):
            yield
    except CamacError as error:
        _reword(error)
        raise
    finally:
        logger.removeHandler(handler)


def _reword(error: BaseException | None) -> None:
    """Reword an error in place, and its causes, which a traceback shows too."""
    while error is not None:
        if isinstance(error, CamacError):
            error.args = tuple(for_python(text) if isinstance(text, str) else text for text in error.args)
        error = error.__cause__


class _Rewording(logging.Handler):
    """Rewords each record for the handlers after it. Unlike a filter, it sees those of child loggers too."""

    def emit(self, record: logging.LogRecord) -> None:
        if (message := for_python(record.getMessage())) != record.getMessage():
            record.msg, record.args = message, None
        fallback = logging.lastResort  # which Python uses only if it finds no handler at all
        if fallback is not None and record.levelno >= fallback.level and _handlers_of(record) == [self]:
            fallback.handle(record)


def _handlers_of(record: logging.LogRecord) -> list[logging.Handler]:
    handlers = []
    logger: logging.Logger | None = logging.getLogger(record.name)
    while logger is not None:
        handlers += logger.handlers
        logger = logger.parent if logger.propagate else None
    return handlers
