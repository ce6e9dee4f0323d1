"""The exceptions of CAMAC-DRA, one per cause, and checks of arguments that raise them.

Every message names the thing, the rule, the value it got and what would be right. All of them pickle, because
they cross process borders on Ray: they are built from their message alone.
"""

from __future__ import annotations

import difflib
import math
from collections.abc import Iterable
from numbers import Integral
from typing import Any, ClassVar, TypeVar

import numpy as np
from numpy.typing import NDArray

MOST_NAMES = 30  # that a message lists
_MAX_WARNING_NAMES = 5  # that a warning lists
_T = TypeVar("_T")


class CamacError(Exception):
    """Root of all errors that CAMAC-DRA raises on purpose; commands that end with one exit with its code."""

    exit_code: ClassVar[int] = 2  # bad input


class ConfigurationError(CamacError, ValueError):
    """A setting is unknown, of the wrong type, out of range, or contradicts another one."""


class CapabilityError(ConfigurationError):
    """A setting that is known but whose capability this version does not have."""


class AllocationError(CamacError, ValueError):
    """Arguments of an allocation mechanism do not fit together or are out of range."""


class ActionError(CamacError, ValueError):
    """Actions are missing for present agents, given for unknown ones, out of range or not finite."""


class TraceError(CamacError, ValueError):
    """A data file cannot be read, or has missing columns, gaps, NaN or negative amounts; the message names
    file and line.
    """


class TopologyError(CamacError, ValueError):
    """A graph is malformed, or an edge names an agent that does not exist."""


class ResourceError(CamacError, ValueError):
    """A resource is unknown, or an amount is negative or not finite."""


class ProtocolError(CamacError, ValueError):
    """Agents cannot be coordinated together, or a strategy of coordination is unknown."""


class AgentError(CamacError, ValueError):
    """An agent is unknown or there twice, or what it is given as its state makes no sense."""


class StateSyncError(CamacError, ValueError):
    """An argument of `StateSync` is out of range or of the wrong type."""


class StatisticsError(CamacError, ValueError):
    """Numbers given to a statistic are empty, not finite, or of the wrong shape."""


class FleetError(CamacError, RuntimeError):
    """Processes of agents do not start on the cluster."""


class ClusterError(CamacError, RuntimeError):
    """A training lost processes that it cannot do without; its checkpoints are intact."""

    exit_code = 1


class PlantError(CamacError, RuntimeError):
    """What is measured of a real plant has the wrong shape, is negative or not finite."""

    exit_code = 1


class OracleError(CamacError, RuntimeError):
    """The linear programme of the clairvoyant optimum could not be solved."""

    exit_code = 1


class OutOfTimeError(CamacError, TimeoutError):
    """Work takes, or would take, longer than the time limit around it."""


class ModelError(CamacError, ValueError):
    """Inputs of a model have the wrong shape, or it cannot do what is asked of it."""


class ExperienceError(CamacError, ValueError):
    """An experience does not fit a replay buffer, or more are asked of it than it has."""


class CheckpointError(CamacError, RuntimeError):
    """A checkpoint is truncated, of another version, or belongs to another problem."""


class EpisodesLostError(CheckpointError):
    """Running episodes of somebody else's environment cannot be restored; new ones have to begin."""


class OutputError(CamacError, OSError):
    """Results cannot be written where they were asked for."""


class BusError(CamacError):
    """Root of the errors of the message bus."""


class BusArgumentError(BusError, ValueError):
    """An argument of the message bus is out of range or of the wrong type."""


class MessageError(BusError, ValueError):
    """A message is not a dict, cannot be encoded, or is larger than 16 MiB."""


class UnknownAgentError(BusError, LookupError):
    """An agent that is to be acknowledged, rejected or unregistered is not known in this process."""


class DuplicateAgentError(BusError, ValueError):
    """An agent of that name is registered and alive."""


class BusClosedError(BusError, RuntimeError):
    """The bus was closed, or its actors are gone for good."""


class BusPlacementError(BusError, RuntimeError):
    """The actors of the bus do not start."""


class JournalError(BusError, OSError):
    """The journal of a bus cannot be written or read."""


class MessageDeliveryTimeout(BusError, TimeoutError):  # noqa: N818  the name that users know
    """What was admitted was not acknowledged in time."""


class TrainingDivergedError(CamacError, ArithmeticError):
    """A loss, a gradient or a weight is not finite; training stopped and the last good state was kept."""

    exit_code = 1


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """Return ``" Did you mean 'x'?"`` for the known name nearest to ``name``, or an empty string."""
    names = {one.casefold(): one for one in reversed(list(known))}  # capital letters are no difference
    near = difflib.get_close_matches(name.casefold(), names, n=1, cutoff=0.5)
    return f" Did you mean {names[near[0]]!r}?" if near else ""


def case_twins(names: Iterable[str]) -> tuple[str, str] | None:
    """Return the first two names that differ only in case; None if there are none."""
    seen: dict[str, str] = {}
    for name in names:
        if (first := seen.setdefault(name.casefold(), name)) != name:
            return first, name
    return None


def some_names(names: Iterable[str]) -> str:
    """Return the first names for a message, and the number of the others."""
    listed = [repr(str(name)) for name in names]
    others = len(listed) - _MAX_WARNING_NAMES
    return ", ".join(listed[:_MAX_WARNING_NAMES]) + f" and {others:,} more" * (others > 0)


# Each check returns the value, or raises ``error``. ``name`` comes first in the message, before "must".


def check_text(name: str, value: Any, error: type[Exception]) -> str:
    """Return text that is not empty."""
    if isinstance(value, str) and value:
        return value
    raise error(f"{name} must be text that is not empty, got {value!r}")


def check_one_of(name: str, value: Any, known: Iterable[str], error: type[Exception]) -> Any:
    """Return one of the ``known`` names; of these, the message has the one nearest to what it got."""
    names = list(known)
    if value in names:
        return value
    choice = ", ".join(names) if len(names) <= MOST_NAMES else f"{names[0]} to {names[-1]}"
    raise error(f"{name} must be one of {choice}, got {value!r}.{did_you_mean(str(value), names)}")


def check_whole(
    name: str, value: Any, least: int, error: type[Exception], *, optional: str | None = None
) -> Any:
    """Return a whole number from ``least``, or None where it is ``optional`` (which says what None means)."""
    if isinstance(value, Integral) and not isinstance(value, bool) and int(value) >= least:
        return int(value)
    if value is None and optional is not None:
        return None
    none = "" if optional is None else f", or None {optional}".rstrip()
    raise error(f"{name} must be a whole number of at least {least}{none}, got {value!r}")


def check_number(
    name: str, value: Any, error: type[Exception], *, least: float = -math.inf, of: str = "a number"
) -> float:
    """Return a number that is not NaN, from ``least``; ``of`` says of what."""
    if isinstance(value, int | float) and not math.isnan(value) and value >= least:
        return float(value)
    rule = of if least == -math.inf else f"{of} of at least {least:g}"
    raise error(f"{name} must be {rule}, got {value!r}")


def check_array(
    name: str, value: Any, error: type[Exception], shape: tuple[int, ...] | None = None
) -> NDArray[np.float64]:
    """Return numbers as an array of floats, of that ``shape`` where one is given; not a copy of an array."""
    try:
        array = np.asarray(value, np.float64)
    except (TypeError, ValueError):
        raise error(f"{name} must be an array of numbers, got {value!r}") from None
    if shape is not None and array.shape != shape:
        raise error(f"{name} must have the shape {shape}, got {array.shape}")
    return array


def check_each(name: str, values: np.ndarray, fits: np.ndarray, rule: str, error: type[Exception]) -> None:
    """Refuse an array unless each number ``fits`` the rule; the message has the first that does not."""
    if not fits.all():
        place = tuple(int(index) for index in np.argwhere(~fits)[0])
        raise error(f"{name} must be {rule}, got {values[place]} at {list(place)}")


def check_kind(name: str, value: Any, kind: type[_T], error: type[Exception]) -> _T:
    """Return an instance of ``kind``."""
    if isinstance(value, kind):
        return value
    article = "an" if kind.__name__[0] in "AEIOU" else "a"
    raise error(f"{name} must be {article} {kind.__name__}, got {value!r}")


def check_list(name: str, value: Any, of: str, error: type[Exception]) -> list[Any]:
    """Return a list of what can be iterated over; text, though it can be, is none. ``of`` says of what."""
    if isinstance(value, Iterable) and not isinstance(value, str | bytes):
        return list(value)
    raise error(f"{name} must be a list of {of}, got {value!r}")


def check_rows(name: str, value: Any, columns: tuple[str, ...], error: type[Exception]) -> list[Any]:
    """Return a list of tuples or lists with one entry for each of ``columns``."""
    of = f"({', '.join(columns)})"
    rows = check_list(name, value, of, error)
    for row in rows:
        if not isinstance(row, tuple | list) or len(row) != len(columns):
            raise error(f"{name} must be a list of {of}, got {row!r} in it")
    return rows
