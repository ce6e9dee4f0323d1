"""Turn plain data into a typed configuration, or raise one error that lists every problem.

Each problem is reported with the setting's path, the broken rule, the actual value and, if known, the
location of the value. For example:
``environment.num_agents: must be a whole number of at least 1, got -3 (line 4)``.
"""

import os
import re
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import numpy as np
from pydantic import ValidationError

from camac_dra.config.config_file import Origin
from camac_dra.config.requirements import check_requirements, estimate_episode
from camac_dra.config.schema import Config, ContradictionError, Section
from camac_dra.config.schema.base import UNIMPORTABLE, not_importable, shown
from camac_dra.config.schema.catalog import (
    Node,
    describe_values,
    inlined_schema,
    nearest,
    section_of,
    step_into,
)
from camac_dra.migrations.settings import WITHOUT_EFFECT, migrate
from camac_dra.utils.errors import ConfigurationError, did_you_mean
from camac_dra.utils.imports import UntrustedName, with_code_paths
from camac_dra.utils.logger import warn_once

_TAG = re.compile(r"[\[(]")  # occurs in pydantic's tags for union members that have no simple name
# The settings whose values reach users' code as they are.
ARGUMENTS = (
    "environment.factory_options",
    "environment.validation_options",
    "environment.test_options",
    "model.options",
)
_NEVER_REFUSED = {  # if they have no effect
    *WITHOUT_EFFECT,
    "environment.agreement",  # saved configurations hold it as a copy of the protocol's objective
    # The specification sets these beside any model.type.
    *("environment.observation_type", "model.target_update_freq", "training.replay_buffer_size"),
    *("training.batch_size", "training.epsilon_start", "training.epsilon_end", "training.epsilon_decay"),
}


def validated(
    data: Any, origin: Origin | None = None, is_inherited: Callable[[str], bool] | None = None
) -> Config:
    """Validate plain data and return the typed configuration, with defaults filled in.

    Tuples and NumPy values are converted to lists and Python numbers, except in the `ARGUMENTS` of users'
    code, and classes and functions to their paths. Settings from earlier versions are migrated. A setting
    that has no effect is refused, unless it ``is_inherited`` from a configuration that it was meant for. Then
    it is reset, with a warning.

    Raises:
        ConfigurationError: lists every unknown, mistyped, out-of-range, contradictory or unused setting, or
            reports that an episode would exceed the memory or time limit.
    """
    if isinstance(data, Config):
        return data
    config, ignored = settled(data, origin)
    report_unused(ignored, origin, is_inherited or getattr(data, "is_inherited", None))  # see `LoadedConfig`
    return config


def report_unused(
    ignored: Mapping[str, str], origin: Origin | None, is_inherited: Callable[[str], bool] | None
) -> None:
    """Raise `ConfigurationError` for the settings that `settled` ignored, or warn of inherited ones."""
    chosen = (
        path for path in ignored if not (path in _NEVER_REFUSED or (is_inherited and is_inherited(path)))
    )
    if refused := {path: f"{ignored[path]}. Remove the setting" for path in chosen}:
        raise invalid(refused, origin)
    for path, reason in ignored.items():
        warn_once(f"{path}: {reason}{(origin or Origin()).place_of(path)}")


def settled(data: Any, origin: Origin | None = None) -> tuple[Config, dict[str, str]]:
    """Validate plain data, and return the typed configuration and a dict of the ignored settings.

    The dict maps the dotted path of each ignored setting to the reason why that setting has no effect. Unlike
    `validated`, this function neither refuses nor logs them.

    Raises:
        ConfigurationError: a setting is invalid, or an episode would exceed the memory or time limit.
    """
    origin = origin or Origin()
    if not isinstance(data, Mapping):
        raise invalid({"": f"must be a mapping of sections, got {shown(data)}"}, origin)
    settings, retired = migrate(with_code_paths(plain_settings(data)))
    problems = retired.refused
    ignored = retired.ignored
    try:
        config = Config.model_validate(settings, context=ignored)
    except ValidationError as error:
        problems |= problems_of(error, Config)
    if problems:
        raise invalid(problems, origin)
    check_requirements(config, estimate_episode)
    return config, ignored


def checked[AnySection: Section](
    kind: type[AnySection], options: Mapping[str, Any], path: str, origin: Origin | None = None
) -> AnySection:
    """Validate the settings in ``options`` against the pydantic class ``kind``, and return an instance of it.

    Use this for groups of settings that `Config` does not validate, such as a file's ``about`` section.

    In error messages, the name of each setting is prefixed with ``path``.

    Raises:
        ConfigurationError: lists every setting that is unknown to ``kind`` or has an invalid value.
    """
    try:
        return kind.model_validate(plain(options))
    except ValidationError as error:
        problems = problems_of(error, kind).items()
        raise invalid({f"{path}.{name}".rstrip("."): rule for name, rule in problems}, origin) from None


def plain(value: Any) -> Any:
    """Recursively convert mappings to dicts, tuples and arrays to lists, and NumPy scalars to built-ins."""
    if isinstance(value, Mapping):
        return {key if isinstance(key, tuple) else plain(key): plain(entry) for key, entry in value.items()}
    if isinstance(value, list | tuple):
        return [plain(entry) for entry in value]
    if isinstance(value, np.ndarray | np.generic):
        return value.tolist()
    if isinstance(value, UntrustedName):
        return str(value)
    return os.fspath(value) if isinstance(value, os.PathLike) else value


def plain_settings(value: Any, path: str = "") -> Any:
    """Return `plain` of a configuration, or of its part at ``path``, but keep the types in `ARGUMENTS`."""
    if path in ARGUMENTS:
        return _copy_argument(value)
    if not isinstance(value, Mapping) or "." in path:
        return plain(value)
    return {plain(key): plain_settings(entry, f"{path}.{key}".lstrip(".")) for key, entry in value.items()}


def dumped(config: Config, *, changed_only: bool = False) -> dict[str, Any]:
    """Return the `plain_settings` of a configuration. With ``changed_only``, default values are omitted."""
    data: dict[str, Any] = plain_settings(config.model_dump(exclude_defaults=changed_only))
    for path in ARGUMENTS:  # pydantic would turn dataclasses and ordered dicts in them into dicts
        section, _, name = path.partition(".")
        if name in data.get(section, ()):
            data[section][name] = _copy_argument(config.value_at(path))
    return data


def _copy_argument(value: Any) -> Any:
    """Copy nested containers. Other libraries' mappings, sequences and paths get the built-in types."""
    if isinstance(value, Mapping):
        kind = OrderedDict if type(value) is OrderedDict else dict
        return kind((key, _copy_argument(entry)) for key, entry in value.items())
    if isinstance(value, list | tuple):
        return (list if isinstance(value, list) else tuple)(map(_copy_argument, value))
    if isinstance(value, np.ndarray):
        return value.tolist() if value.dtype == object else np.array(value)
    return os.fspath(value) if isinstance(value, os.PathLike) and not isinstance(value, Path) else value


def invalid(problems: Mapping[str, str], origin: Origin | None = None) -> ConfigurationError:
    """Return one error that lists every validation problem, along with the path of the setting concerned."""
    origin = origin or Origin()
    lines = [
        (f"{path}: " if path else "") + message + origin.place_of(path) for path, message in problems.items()
    ]
    head = f"Invalid configuration {origin.name}".rstrip()
    if len(lines) == 1:
        return ConfigurationError(f"{head}: {lines[0]}")
    return ConfigurationError("\n  ".join([f"{head} ({len(lines)} problems):", *lines]))


def problems_of(error: ValidationError, kind: type[Section]) -> dict[str, str]:
    """Convert pydantic's errors for a section into a dict of messages, keyed by setting path.

    Several errors about the same value, one for each member of a union, are merged into one.
    """
    problems_by_path: dict[str, str] = {}
    for detail in error.errors(include_url=False):
        for path, message in _translate(detail, kind):
            problems_by_path.setdefault(path, message)
    # If a union includes a section, the errors inside that section make the outer error redundant.
    return {
        path: message
        for path, message in problems_by_path.items()
        if not path or not any(other.startswith(f"{path}.") for other in problems_by_path)
    }


def _translate(detail: Any, kind: type[Section]) -> Iterator[tuple[str, str]]:
    cause = detail.get("ctx", {}).get("error")
    value = detail["input"]
    names, node = _locate(detail["loc"], inlined_schema(kind))
    path = ".".join(names)
    if isinstance(cause, ContradictionError):
        yield from ((f"{path}.{below}".lstrip("."), rule) for below, rule in cause.problems)
    elif isinstance(value, str) and value.startswith(UNIMPORTABLE):
        yield path, not_importable(value)
    elif cause is not None:
        yield path, str(cause)
    elif detail["type"] == "extra_forbidden":
        yield path, f"is not a setting.{nearest(path, kind)}"
    elif detail["type"] == "missing" and node is not None:
        yield path, f"is missing; it must be {describe_values(node)}"
    elif detail["type"] == "invalid_key" or (detail["loc"] and detail["loc"][-1] == "[key]"):
        yield path, f"must be a string, got {shown(value)}. Put it in quotes"
    elif node is None:
        yield path, f"{detail['msg']}, got {shown(value)}"
    else:
        yield path, f"must be {describe_values(node)}, got {shown(value)}{_hint(node, value)}"


def _locate(location: tuple[int | str, ...], node: Node | None) -> tuple[list[str], Node | None]:
    """Find the setting that a pydantic validation error refers to.

    Returns the setting's path as a list of names, and the setting's node in the JSON schema. If a setting has
    a union type, pydantic adds a tag such as ``int`` to ``location``. Such tags are left out of the path.
    """
    names: list[str] = []
    for i, key in enumerate(location):
        below = step_into(node, key) if node is not None else None
        last = i == len(location) - 1
        if key == "[key]":
            break
        if node is not None and "anyOf" in node and _TAG.search(str(key)):
            continue
        if below is None and not (last and node is not None and section_of(node)):
            continue  # the tag of an alternative of a union, such as 'int' or 'callable'
        names.append(str(key))
        node = below
    return names, node


def _hint(node: Node, value: Any) -> str:
    """Return a hint to add quotes, remove them or use the closest valid choice; else an empty string."""
    if not isinstance(value, str):
        takes_text = any(
            option.get("type") == "string" and "const" not in option
            for option in (node, *node.get("anyOf", ()))
        )
        return " (text needs quotes)" if takes_text and isinstance(value, int | float) else ""
    options = [option for part in (node, *node.get("anyOf", ())) for option in part.get("enum", ())]
    if options:
        near = did_you_mean(value, options)
        return f".{near}" if near else ""
    try:
        float(value)
    except ValueError:
        return ""
    return " (this is a string; remove the quotes)"
