"""The base class, field types and helpers shared by all configuration sections."""

import logging
import math
import os
import re
from collections.abc import Callable, Iterator, Mapping
from functools import cache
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
    WrapValidator,
    model_validator,
)
from pydantic_core import CoreSchema

from camac_dra.config.schema.conditions import If
from camac_dra.utils.imports import ScriptPath
from camac_dra.utils.job_paths import find_earlier_output
from camac_dra.utils.upload.local_files import local_copy
from camac_dra.utils.urls import redact

logger = logging.getLogger(__name__)

MAX_VALUE_LENGTH = 80
BUILTIN = "builtin:"  # prefix of data sets and agents that come with the package
UNIMPORTABLE = "unimportable:"  # prefix of a function that was saved without an importable path
SECONDS = {"s": 1, "min": 60, "h": 3_600, "d": 86_400, "w": 604_800}  # per unit of duration
_DURATION = rf"(\d+\.?\d*) ?({'|'.join(SECONDS)})?"  # without a unit, in steps
_MAX_STEPS = 2**53  # stands for any longer duration, which would overflow NumPy's integers
DOTTED = r"[^\W\d]\w*(\.[^\W\d]\w*)+"  # a dotted path such as package.module.name


def _float_to_int(value: Any) -> Any:
    """Convert an integral float such as 1e6 to an int; leave other values to the strict type check."""
    return int(value) if type(value) is float and value.is_integer() and abs(value) < 2**63 else value


def _overflow_to_inf(value: Any) -> Any:
    """Convert a number that overflows float32 to infinity, so that the check for finite values rejects it."""
    return math.copysign(math.inf, value) if type(value) in (int, float) and abs(value) > 3.4e38 else value


def _find_file(path: str) -> str:
    """Return the path of an existing file, allowing for a project folder that has been moved.

    If ``path`` is absolute and does not exist, its trailing parts are tried relative to the current folder.
    For example, for ``/old/data/a.csv``, first ``data/a.csv`` is tried and then ``a.csv``. If no file is
    found, `ValueError` is raised.
    """
    path = os.path.expanduser(path)
    if path.startswith(BUILTIN) or Path(local_copy(path)).is_file():
        return path
    parts = Path(path).parts[1:] if Path(path).is_absolute() else ()
    for first in range(1, len(parts)):
        moved = Path.cwd().joinpath(*parts[first:])
        if moved.is_file():
            logger.warning("%s no longer exists; using %s instead", path, moved)
            return str(moved)
    raise ValueError(f"the file {redact(path)!r} does not exist (current folder: {Path.cwd()})")


def _absolute_checkpoint(path: str) -> str:
    """Return a checkpoint's path in a form that later commands find from any folder."""
    if "://" in path:
        raise ValueError("must be a folder or builtin:NAME, got a URL. Download the checkpoint first")
    return path if path.startswith(BUILTIN) else os.path.abspath(find_earlier_output(path))


def _check_dotted_path(path: str) -> str:
    if not re.fullmatch(DOTTED, path):
        raise ValueError(f"must be a dotted path such as package.module.function, got {path!r}")
    return path


def _keep_script_path(value: Any, validate: Callable[[Any], str]) -> str:
    text = validate(value)  # a plain copy
    return value if isinstance(value, ScriptPath) else text


def not_importable(path: str) -> str:
    """Return the error text for a saved setting whose function cannot be imported.

    ``path`` is the ``unimportable:NAME`` marker that was saved in place of the function. The text starts
    with "was NAME", so the caller must put a subject before it, such as "The function".
    """
    return (
        f"was {path.removeprefix(UNIMPORTABLE)}, which cannot be imported. Either pass the function again, "
        "or define it at the top level of a module and pass its dotted path"
    )


def in_seconds(length: str) -> float | None:
    """Convert a duration such as ``30min``, ``12h`` or ``2d`` to seconds; return None for other text."""
    parsed = re.fullmatch(_DURATION, length)
    return float(parsed[1]) * SECONDS[parsed[2]] if parsed and parsed[2] else None


def in_steps(length: float | str, step_seconds: float | None) -> int:
    """Convert a duration, given in steps or as ``30min``, ``12h`` or ``2d``, to whole steps.

    Raises:
        ValueError: the duration is malformed, is shorter than one step, or has a time unit although
            ``step_seconds`` is None.
    """
    parsed = re.fullmatch(_DURATION, str(length))
    if parsed is None:
        raise ValueError(f"must be a number of steps or a duration such as 30min, 12h or 2d, got {length!r}")
    steps = float(parsed[1])
    if parsed[2] is not None:
        if step_seconds is None:
            raise ValueError(
                f"must be a number of steps, got {length!r}. A duration cannot be converted to steps, "
                "because the step length is unknown"
            )
        steps *= SECONDS[parsed[2]] / step_seconds
    if steps < 1.0:
        unit = next((name for name in ("d", "h", "min") if (step_seconds or 1.0) % SECONDS[name] == 0), "s")
        minimum = "1" if step_seconds is None else f"1 or {step_seconds / SECONDS[unit]:g}{unit}"
        raise ValueError(f"must be at least one step, got {length!r}. The smallest valid value is {minimum}")
    return int(min(steps + 1e-9, _MAX_STEPS))


# Bounds must precede the validator, or pydantic leaves them out of the JSON schema.
Whole = Annotated[int, BeforeValidator(_float_to_int)]
Positive = Annotated[float, Field(gt=0, allow_inf_nan=False), BeforeValidator(_overflow_to_inf)]
NonNegative = Annotated[float, Field(ge=0, allow_inf_nan=False), BeforeValidator(_overflow_to_inf)]
Probability = Annotated[float, Field(ge=0, le=1)]
Count = Annotated[int, Field(ge=1), BeforeValidator(_float_to_int)]
CountOrZero = Annotated[int, Field(ge=0), BeforeValidator(_float_to_int)]
Levels = Annotated[int, Field(ge=2), BeforeValidator(_float_to_int)]
Seed = Annotated[int, Field(ge=0, le=2**32 - 1), BeforeValidator(_float_to_int)]
Text = Annotated[str, Field(min_length=1)]
Place = Annotated[Text, AfterValidator(os.path.expanduser)]  # a path that need not exist; ~ is expanded
File = Annotated[Text, AfterValidator(_find_file)]
CheckpointPath = Annotated[Place, AfterValidator(_absolute_checkpoint)]
KEEPS_CODE = WrapValidator(_keep_script_path)  # for every string in `CODE_SETTINGS`
CodePath = Annotated[str, KEEPS_CODE, AfterValidator(_check_dotted_path)]  # dotted path of code to import


def setting(default: Any, meaning: str, *when: If, resumable: bool = False, **checks: Any) -> Any:
    """Declare a field of a section. The declaration also provides the field's row in ``docs/settings.md``.

    Args:
        default: the default value, or a function that returns the default value.
        meaning: the description of the setting.
        when: the conditions under which the setting has an effect. See `If`.
        resumable: whether the setting may change when a run is resumed.
        checks: further arguments of `pydantic.Field`.
    """
    conditions = [str(condition) for condition in when]
    if conditions:
        meaning = f"{meaning.removesuffix('.')}. It applies only if {', and '.join(conditions)}."
    marks: dict[str, Any] = {"applies_if": conditions, "resumable": resumable}
    checks["default_factory" if callable(default) else "default"] = default
    return Field(description=meaning, json_schema_extra={k: v for k, v in marks.items() if v}, **checks)


def setting_metadata(section: type[Section], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the path and the `setting` metadata of every setting in a section and its subsections."""
    for name, field in section.model_fields.items():
        yield prefix + name, field.json_schema_extra or {}
        for kind in (field.annotation, *get_args(field.annotation)):
            if isinstance(kind, type) and issubclass(kind, Section):
                yield from setting_metadata(kind, f"{prefix}{name}.")


@cache
def _not_nullable(section: type[Section]) -> frozenset[str]:
    """Return the settings for which ``null`` selects the default: the optional ones that cannot be None."""
    return frozenset(
        name
        for name, field in section.model_fields.items()
        if not field.is_required() and type(None) not in get_args(field.annotation)
    )


def shown(value: Any) -> str:
    """Format a value for a message, spelled as in a configuration file and truncated if long."""
    if value is None or isinstance(value, bool):
        return {None: "null", True: "true", False: "false"}[value]
    text = repr(value)
    return text if len(text) <= MAX_VALUE_LENGTH else f"{text[:MAX_VALUE_LENGTH]}..."


def _accept_lists(schema: Any) -> None:
    """Make a pydantic core schema's tuples and sets accept YAML's lists. Elements stay strictly typed."""
    if isinstance(schema, dict):
        if schema.get("type") in ("tuple", "set", "frozenset"):
            schema["strict"] = False
        schema = [part for key, part in schema.items() if key != "default" or "type" not in schema]
    if isinstance(schema, list | tuple):
        for part in schema:
            _accept_lists(part)


class ContradictionError(ValueError):
    """Settings are valid individually but conflict with each other.

    ``problems`` is a list of (path, message) pairs. Each path is relative to the section.
    """

    def __init__(self, problems: list[tuple[str, str]]) -> None:
        super().__init__("; ".join(f"{path}: {rule}" for path, rule in problems))
        self.problems = problems


def _without_arrays(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {key: _without_arrays(entry) for key, entry in value.items()}
    if isinstance(value, list | tuple):
        return list(map(_without_arrays, value))
    return value.tolist() if hasattr(value, "tolist") else value


class Section(BaseModel):  # noqa: PLW1641 (pydantic adds the hash)
    """A configuration section: immutable, strict about names and types, and checked for conflicts.

    Neither ``True`` nor ``"20"`` counts as a number. If a setting cannot be null, ``null`` selects its
    default.
    """

    model_config = ConfigDict(
        extra="forbid", frozen=True, strict=True, arbitrary_types_allowed=True, protected_namespaces=()
    )

    @classmethod
    def __get_pydantic_core_schema__(cls, source: Any, handler: GetCoreSchemaHandler, /) -> CoreSchema:
        """Return this section's pydantic schema, modified so that tuple and set fields also accept lists."""
        schema = handler(source)
        _accept_lists(schema)
        return schema

    def __eq__(self, other: object) -> bool:
        """Compare the settings. Arrays among the arguments of users' code are compared by their values."""
        try:
            return super().__eq__(other)
        except ValueError:  # the truth of an array
            return bool(_without_arrays(vars(self)) == _without_arrays(vars(other)))

    def settle(self) -> dict[str, str]:
        """Fill in derived settings, and return a dict of the settings that are ignored.

        The dict maps each ignored setting's path to the reason why that setting has no effect.
        """
        return {}

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Yield (path in this section, message) for each conflict between settings."""
        yield from ()

    @model_validator(mode="before")
    @classmethod
    def _null_means_default(cls, data: Any) -> Any:
        if not isinstance(data, Mapping):
            return {} if data is None else data
        defaults = _not_nullable(cls)
        return {name: value for name, value in data.items() if value is not None or name not in defaults}

    @model_validator(mode="after")
    def _check_contradictions(self, info: ValidationInfo) -> Section:
        ignored = self.settle()
        if info.context is not None:
            info.context.update(ignored)
        if problems := list(self.contradictions()):
            raise ContradictionError(problems)
        return self

    def value_at(self, path: str) -> Any:
        """Return the value at a dotted path, or None if any part of the path is missing."""
        value: Any = self
        for name in path.split("."):
            value = value.get(name) if isinstance(value, Mapping) else getattr(value, name, None)
        return value

    def default_at(self, path: str) -> Any:
        """Return the default of the setting at a dotted path, or None if its section is absent."""
        parent, _, name = path.rpartition(".")
        section = self.value_at(parent) if parent else self
        if section is None:
            return None
        field = type(section).model_fields[name]
        factory: Any = field.default_factory
        # get_default would inspect the factory's signature on every call.
        return factory() if factory else field.get_default()

    def with_value(self, path: str, value: Any) -> Any:
        """Return a copy of this section with a new value at a dotted path. The copy is not validated."""
        name, _, rest = path.partition(".")
        return self.model_copy(update={name: getattr(self, name).with_value(rest, value) if rest else value})
