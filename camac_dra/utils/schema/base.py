"""What all sections of the configuration share."""

from __future__ import annotations

import logging
import math
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Annotated, Any, get_args

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    GetCoreSchemaHandler,
    ValidationInfo,
    model_validator,
)
from pydantic.fields import FieldInfo
from pydantic_core import CoreSchema

from camac_dra.utils.schema.conditions import If
from camac_dra.utils.shipped_data import local_copy

logger = logging.getLogger(__name__)

LONGEST_VALUE = 80
BUILTIN = "builtin:"  # prefix of data sets that come with the package
UNIMPORTABLE = "unimportable:"  # prefix of a function that a saved configuration could not name
SCRIPT = "__main__."  # prefix of the path of a class or function in a script or notebook
SECONDS = {"s": 1, "min": 60, "h": 3_600, "d": 86_400, "w": 604_800}  # by the unit of a length of time
_LENGTH = rf"(\d+\.?\d*) ?({'|'.join(SECONDS)})?"  # without a unit, in steps
DOTTED = r"[^\W\d]\w*(\.[^\W\d]\w*)+"  # a dotted path such as package.module.name


def _whole(value: Any) -> Any:
    """Take 1e6 for a whole number, because it is one; leave all else to the strict check that follows."""
    return int(value) if type(value) is float and value.is_integer() and abs(value) < 2**63 else value


def _in_32_bits(value: Any) -> Any:
    """Take numbers that are infinite to a network for infinite, which the check that follows refuses."""
    return math.copysign(math.inf, value) if type(value) in (int, float) and abs(value) > 3.4e38 else value


def _must_be_there(path: str) -> str:
    """Return the path of a file, which may have moved together with the folder from which it is used now."""
    path = os.path.expanduser(path)
    if path.startswith(BUILTIN) or Path(local_copy(path)).is_file():
        return path
    parts = Path(path).parts[1:] if Path(path).is_absolute() else ()
    for first in range(1, len(parts)):
        moved = Path.cwd().joinpath(*parts[first:])
        if moved.is_file():
            logger.warning("%s is gone: %s is taken in its place", path, moved)
            return str(moved)
    raise ValueError(f"must be a file, got {path!r}, which is not there (seen from {Path.cwd()})")


def _must_be_path(path: str) -> str:
    if not re.fullmatch(DOTTED, path):
        raise ValueError(f"must be a dotted path such as package.module.function, got {path!r}")
    return path


def not_importable(path: str) -> str:
    """Return the complaint about a function that a saved configuration could not name."""
    return (
        f"was {path.removeprefix(UNIMPORTABLE)}, which cannot be imported: pass the function again, or "
        "define it at the top level of a module and give its dotted path"
    )


def in_seconds(length: str) -> float | None:
    """Return the seconds in a time such as ``30min``, ``12h`` or ``2d``; None for any other text."""
    lasting = re.fullmatch(_LENGTH, length)
    return float(lasting[1]) * SECONDS[lasting[2]] if lasting and lasting[2] else None


def in_steps(length: float | str, step_seconds: float | None) -> int:
    """Return how many whole steps a time lasts, given in steps or as ``30min``, ``12h`` or ``2d``.

    Raises:
        ValueError: it is no such time, less than a step, or nobody knows how long a step is (None).
    """
    lasting = re.fullmatch(_LENGTH, str(length))
    if lasting is None:
        raise ValueError(f"must be a time such as 30min, 12h or 2d, or steps, got {length!r}")
    steps = float(lasting[1])
    if lasting[2] is not None:
        if step_seconds is None:
            raise ValueError(f"must be in steps, since nobody knows how long a step is, got {length!r}")
        steps *= SECONDS[lasting[2]] / step_seconds
    if steps < 1.0:
        unit = next((name for name in ("d", "h", "min") if (step_seconds or 1.0) % SECONDS[name] == 0), "s")
        least = "1" if step_seconds is None else f"1 or {step_seconds / SECONDS[unit]:g}{unit}"
        raise ValueError(f"must be at least a step ({least}), got {length!r}")
    return int(steps + 1e-9)


# Bounds stand before the conversion: pydantic shows only those in the JSON schema.
Whole = Annotated[int, BeforeValidator(_whole)]
Positive = Annotated[float, Field(gt=0, allow_inf_nan=False), BeforeValidator(_in_32_bits)]
NonNegative = Annotated[float, Field(ge=0, allow_inf_nan=False), BeforeValidator(_in_32_bits)]
Probability = Annotated[float, Field(ge=0, le=1)]
Count = Annotated[int, Field(ge=1), BeforeValidator(_whole)]
CountOrZero = Annotated[int, Field(ge=0), BeforeValidator(_whole)]
Levels = Annotated[int, Field(ge=2), BeforeValidator(_whole)]
Seed = Annotated[int, Field(ge=0, le=2**32 - 1), BeforeValidator(_whole)]
Text = Annotated[str, Field(min_length=1)]
Place = Annotated[Text, AfterValidator(os.path.expanduser)]  # of a file or folder, there or not; ~ is home
File = Annotated[Text, AfterValidator(_must_be_there)]
CodePath = Annotated[str, AfterValidator(_must_be_path)]  # dotted, of code that is imported


def setting(default: Any, meaning: str, *when: If, resumable: bool = False, **checks: Any) -> Any:
    """Declare a field of a section; its row in ``docs/settings.md`` is generated from this.

    Args:
        default: the value, or a function that makes it.
        meaning: the description.
        when: conditions that must all hold; otherwise the setting is reset to its default, with a warning.
        resumable: whether the setting may change when a run is resumed.
        checks: further arguments of `pydantic.Field`.
    """
    conditions = [str(condition) for condition in when]
    if conditions:
        meaning = f"{meaning.removesuffix('.')}. It applies only if {', and '.join(conditions)}."
    marks: dict[str, Any] = {"applies_if": conditions, "resumable": resumable}
    checks["default_factory" if callable(default) else "default"] = default
    return Field(description=meaning, json_schema_extra={k: v for k, v in marks.items() if v}, **checks)


def marks_of(section: type[Section], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the path of every setting in and below a section, with the marks that `setting` gave it."""
    for name, field in section.model_fields.items():
        yield prefix + name, field.json_schema_extra or {}
        for kind in (field.annotation, *get_args(field.annotation)):
            if isinstance(kind, type) and issubclass(kind, Section):
                yield from marks_of(kind, f"{prefix}{name}.")


def _takes_null(field: FieldInfo) -> bool:
    """Return whether null is a value of its own there, or there is no default that it could stand for."""
    return field.is_required() or type(None) in get_args(field.annotation)


def shown(value: Any) -> str:
    """Return the value as it reads in a configuration, cut where it is long."""
    if value is None or isinstance(value, bool):
        return {None: "null", True: "true", False: "false"}[value]
    text = repr(value)
    return text if len(text) <= LONGEST_VALUE else f"{text[:LONGEST_VALUE]}..."


def _accept_lists(schema: Any) -> None:
    """Let the tuples and sets in a core schema be given as lists, as YAML has them; entries stay strict."""
    if isinstance(schema, dict):
        if schema.get("type") in ("tuple", "set", "frozenset"):
            schema["strict"] = False
        schema = [part for key, part in schema.items() if key != "default" or "type" not in schema]
    if isinstance(schema, list | tuple):
        for part in schema:
            _accept_lists(part)


class ContradictionError(ValueError):
    """Settings that are right each by itself but not together; ``problems`` has (path in section, rule)."""

    def __init__(self, problems: list[tuple[str, str]]) -> None:
        super().__init__("; ".join(f"{path}: {rule}" for path, rule in problems))
        self.problems = problems


class Section(BaseModel):
    """A section of the configuration: frozen, strict about names and types, free of contradictions.

    ``True`` is no number, nor is ``"20"``. ``null`` stands for the default where a setting does not take it.
    """

    model_config = ConfigDict(
        extra="forbid", frozen=True, strict=True, arbitrary_types_allowed=True, protected_namespaces=()
    )

    @classmethod
    def __get_pydantic_core_schema__(cls, source: Any, handler: GetCoreSchemaHandler, /) -> CoreSchema:
        """Return pydantic's schema, in which tuples and sets accept lists."""
        schema = handler(source)
        _accept_lists(schema)
        return schema

    def settle(self) -> dict[str, str]:
        """Fill in what follows from other settings; return, by path, why some that were given do not act."""
        return {}

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Yield (path in this section, rule and values) for settings that do not go together."""
        yield from ()

    @model_validator(mode="before")
    @classmethod
    def _null_means_default(cls, data: Any) -> Any:
        if not isinstance(data, Mapping):
            return {} if data is None else data
        defaults = {name for name, field in cls.model_fields.items() if not _takes_null(field)}
        return {name: value for name, value in data.items() if value is not None or name not in defaults}

    @model_validator(mode="after")
    def _free_of_contradictions(self, info: ValidationInfo) -> Section:
        ignored = self.settle()
        if info.context is not None:
            info.context.update(ignored)
        if problems := list(self.contradictions()):
            raise ContradictionError(problems)
        return self

    def value_at(self, path: str) -> Any:
        """Return the value at a dotted path, None where something on the way is left out."""
        value: Any = self
        for name in path.split("."):
            value = value.get(name) if isinstance(value, Mapping) else getattr(value, name, None)
        return value

    def default_at(self, path: str) -> Any:
        """Return the default of the setting at a dotted path, None where its section is left out."""
        parent, _, name = path.rpartition(".")
        section = self.value_at(parent) if parent else self
        return section and type(section).model_fields[name].get_default(call_default_factory=True)

    def with_value(self, path: str, value: Any) -> Any:
        """Return a copy with another value at a dotted path; nothing is checked."""
        name, _, rest = path.partition(".")
        return self.model_copy(update={name: getattr(self, name).with_value(rest, value) if rest else value})
