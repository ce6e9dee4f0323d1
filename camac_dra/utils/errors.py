"""CAMAC-DRA's exception classes, and helper functions that validate arguments.

There is one exception class for each cause of failure. Every error message names the argument, the rule that
it breaks, its actual value and the remedy. Each exception's constructor takes only the message, so that the
exception can be pickled and sent between Ray processes.
"""

import difflib
import math
from collections.abc import Iterable, Sequence
from numbers import Integral
from typing import Any, ClassVar

import numpy as np
from numpy.typing import NDArray

_MAX_LISTED_CHOICES = 30
_MAX_WARNING_NAMES = 5


class CamacError(Exception):
    """Base class of all CAMAC-DRA errors.

    A command that fails with such an error exits with the error's ``exit_code``.
    """

    exit_code: ClassVar[int] = 2  # bad input


class ConfigurationError(CamacError, ValueError):
    """A setting is unknown, of the wrong type, out of range, or contradicts another one."""


class CapabilityError(ConfigurationError):
    """A setting is valid, but this version does not support it."""


class FactoryError(ConfigurationError):
    """A third-party environment cannot be imported, or its constructor has raised an exception."""


class ExitError(ConfigurationError):
    """The user's code has called ``sys.exit``, or raised `SystemExit`."""

    exit_code = 1


class WorkerStartError(ConfigurationError):
    """A worker process cannot build its environment or its model, for example for lack of a file."""


class AllocationError(CamacError, ValueError):
    """The arguments of an allocation mechanism are inconsistent or out of range."""


class ActionError(CamacError, ValueError):
    """The actions passed to an environment are incomplete or invalid.

    Either an active agent has no action, an action was given for an unknown agent, or an action is out of
    range or not finite.
    """


class TraceError(CamacError, ValueError):
    """A data file cannot be read, or has missing columns, gaps, NaN or negative amounts.

    The message names the file and the line.
    """


class SizeError(TraceError):
    """A file does not fit the size of a new run. A stored run keeps its size, and is not refused."""


class TopologyError(CamacError, ValueError):
    """A graph is malformed, or an edge names an agent that does not exist."""


class ResourceError(CamacError, ValueError):
    """A resource is unknown, or an amount is negative or not finite."""


class ProtocolError(CamacError, ValueError):
    """A coordination protocol cannot run with the given agents or strategy.

    For example, the agents do not share one environment and one message bus, or the strategy is unknown.
    """


class AgentError(CamacError, ValueError):
    """An agent is unknown or duplicated, or its state is invalid."""


class StateSyncError(CamacError, ValueError):
    """An argument of `StateSync` is out of range or of the wrong type."""


class StatisticsError(CamacError, ValueError):
    """The input of a statistical function is empty, has the wrong shape, or holds non-finite numbers."""


class FleetError(CamacError, RuntimeError):
    """The agents' processes failed to start on the cluster, or lost its head node."""


class ClusterError(CamacError, RuntimeError):
    """A training run cannot continue because its learner process or all its samplers became unreachable.

    The run's checkpoints are intact.
    """

    exit_code = 1


class PeerLostError(CamacError, RuntimeError):
    """An exchange between workers failed, because one of them has exited or stayed silent."""


class PlantError(CamacError, RuntimeError):
    """Measurements from the controlled system have the wrong shape, or are negative or not finite."""

    exit_code = 1


class OracleError(CamacError, RuntimeError):
    """The linear programme for the optimal allocation with perfect foresight could not be solved."""

    exit_code = 1


class OutOfTimeError(CamacError, TimeoutError):
    """An operation exceeded, or would exceed, the enclosing time limit."""


class ModelError(CamacError, ValueError):
    """A model's inputs have the wrong shape, or the model does not support the operation."""


class ExperienceError(CamacError, ValueError):
    """A transition is incompatible with the replay buffer, or more transitions were requested than exist."""


class CheckpointError(CamacError, RuntimeError):
    """A checkpoint is truncated, has an incompatible version, or was saved for a different problem."""


class EpisodesLostError(CheckpointError):
    """A third-party environment cannot resume its unfinished episodes from a checkpoint.

    The caller must start new episodes instead.
    """


class OutputError(CamacError, OSError):
    """Results cannot be written to the requested location."""


class BusError(CamacError):
    """Base class of the message bus's errors."""


class BusArgumentError(BusError, ValueError):
    """An argument of the message bus is out of range or of the wrong type."""


class MessageError(BusError, ValueError):
    """A message is not a dict, cannot be encoded, or is larger than 16 MiB."""


class UnknownAgentError(BusError, LookupError):
    """``acknowledge``, ``reject`` or ``unregister`` was called for an agent unknown to this process."""


class DuplicateAgentError(BusError, ValueError):
    """A live agent with the same name is already registered."""


class BusClosedError(BusError, RuntimeError):
    """The message bus was closed, or the Ray actors that run it have died and cannot be restarted."""


class BusPlacementError(BusError, RuntimeError):
    """The bus's actors failed to start."""


class JournalError(BusError, OSError):
    """The journal of a bus cannot be written or read."""


class MessageDeliveryTimeout(BusError, TimeoutError):  # noqa: N818  public name
    """A message was accepted for delivery but not acknowledged in time."""


class TrainingDivergedError(CamacError, ArithmeticError):
    """A loss, a gradient or a weight is not finite; training stopped and the last good state was kept."""

    exit_code = 1


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """Return ``" Did you mean 'x'?"`` for the most similar name in ``known``, or "" if none is similar."""
    names = {choice.casefold(): choice for choice in reversed(list(known))}  # ignore case
    near = difflib.get_close_matches(name.casefold(), names, n=1, cutoff=0.5)
    return f" Did you mean {names[near[0]]!r}?" if near else ""


def find_case_duplicates(names: Iterable[str]) -> tuple[str, str] | None:
    """Return the first two names that differ only in case; None if there are none."""
    seen: dict[str, str] = {}
    for name in names:
        if (first := seen.setdefault(name.casefold(), name)) != name:
            return first, name
    return None


def format_some_names(names: Iterable[str]) -> str:
    """Format the first few names for a message, followed by a count of the rest."""
    listed = [repr(str(name)) for name in names]
    others = len(listed) - _MAX_WARNING_NAMES
    return ", ".join(listed[:_MAX_WARNING_NAMES]) + f" and {others:,} more" * (others > 0)


def counted(count: int, noun: str) -> str:
    """Return a number with its noun, as in ``1 order`` or ``1,200 orders``."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def escape_unprintable(text: str) -> str:
    """Escape control characters, which a terminal would obey."""
    return "".join(sign if sign.isprintable() else repr(sign)[1:-1] for sign in text)


def refuse_doubts(doubts: Sequence[str], advice: str = "") -> None:
    """Raise `TraceError` with all ``doubts``, if there are any, so that one more command can settle them."""
    if doubts:
        raise TraceError("\n".join(filter(None, dict.fromkeys([*doubts, advice])))) from None


def float_or_nan(value: Any) -> float:
    """Convert a value to a float, or to NaN if it is not a number, so that any check of its range fails."""
    try:
        return float(value)
    except TypeError, ValueError:
        return math.nan


# Each check raises ``error`` with a message that starts with ``name``.


def check_text(name: str, value: Any, error: type[Exception]) -> str:
    """Check that ``value`` is a non-empty string, and return it."""
    if isinstance(value, str) and value:
        return value
    raise error(f"{name} must be a non-empty string, got {value!r}")


def first_line(error: BaseException) -> str:
    """Return the first line of an error's message."""
    return str(error).strip().partition("\n")[0]


def check_one_of(name: str, value: Any, known: Iterable[str], error: type[Exception]) -> Any:
    """Check that ``value`` is in ``known``, and return it; the error suggests the closest match."""
    names = list(known)
    if value in names:
        return value
    choice = ", ".join(names) if len(names) <= _MAX_LISTED_CHOICES else f"{names[0]} to {names[-1]}"
    raise error(f"{name} must be one of {choice}, got {value!r}.{did_you_mean(str(value), names)}")


def check_integer(
    name: str, value: Any, least: int, error: type[Exception], *, optional: str | None = None
) -> Any:
    """Check that ``value`` is an integer no smaller than ``least``, and return it.

    To accept None too, pass a phrase that explains its meaning as ``optional``, such as "for no limit".
    """
    if isinstance(value, Integral) and not isinstance(value, bool) and int(value) >= least:
        return int(value)
    if value is None and optional is not None:
        return None
    none = "" if optional is None else f", or None {optional}".rstrip()
    raise error(f"{name} must be a whole number of at least {least}{none}, got {value!r}")


def check_number(
    name: str, value: Any, error: type[Exception], *, least: float = -math.inf, of: str = "a number"
) -> float:
    """Return ``value`` as a float if it is at least ``least``, and not NaN. ``of`` describes it in errors."""
    if isinstance(value, int | float) and not math.isnan(value) and value >= least:
        return float(value)
    rule = of if least == -math.inf else f"{of} of at least {least:g}"
    raise error(f"{name} must be {rule}, got {value!r}")


def check_amount(name: str, value: Any, error: type[Exception]) -> float:
    """Convert ``value`` to a float, and check that it is finite and not negative."""
    if 0.0 <= (amount := float_or_nan(value)) < math.inf:
        return amount
    raise error(f"{name} must be a finite, non-negative number, got {value!r}")


def check_array(
    name: str, value: Any, error: type[Exception], shape: tuple[int, ...] | None = None
) -> NDArray[np.float64]:
    """Convert ``value`` to a float array, copying only if necessary, and check its ``shape`` if given."""
    try:
        array = np.asarray(value, np.float64)
    except TypeError, ValueError:
        raise error(f"{name} must be an array of numbers, got {value!r}") from None
    if shape is not None and array.shape != shape:
        raise error(f"{name} must have the shape {shape}, got {array.shape}")
    return array


def check_each(name: str, values: np.ndarray, fits: np.ndarray, rule: str, error: type[Exception]) -> None:
    """Raise ``error`` with the first element of ``values`` where ``fits`` is False, and its position."""
    if not fits.all():
        position = tuple(int(index) for index in np.argwhere(~fits)[0])
        raise error(f"{name} must be {rule}, got {values[position]} at {list(position)}")


def check_instance[T](name: str, value: Any, kind: type[T], error: type[Exception]) -> T:
    """Check that ``value`` is an instance of ``kind``, and return it."""
    if isinstance(value, kind):
        return value
    article = "an" if kind.__name__[0] in "AEIOU" else "a"
    raise error(f"{name} must be {article} {kind.__name__}, got {value!r}")


def check_list(name: str, value: Any, of: str, error: type[Exception]) -> list[Any]:
    """Convert an iterable other than a string to a list, or raise ``error``, which calls the items ``of``."""
    if isinstance(value, Iterable) and not isinstance(value, str | bytes):
        return list(value)
    raise error(f"{name} must be a list of {of}, got {value!r}")


def check_rows(name: str, value: Any, columns: tuple[str, ...], error: type[Exception]) -> list[Any]:
    """Return ``value`` as a list of rows. Raise ``error`` unless each row has one entry per column."""
    of = f"({', '.join(columns)})"
    rows = check_list(name, value, of, error)
    for row in rows:
        if not isinstance(row, tuple | list) or len(row) != len(columns):
            raise error(f"{name} must be a list of {of}, but contains {row!r}")
    return rows
