"""Finds the code that a configuration names, and decides which of a stored run's code is trusted."""

import os
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

import numpy as np

from camac_dra.config.config_loader import build_config, import_callable, import_path, is_within
from camac_dra.config.schema import TWO_NAMES, Config
from camac_dra.config.validation import plain
from camac_dra.migrations.settings import drop_idle_resolver
from camac_dra.utils.imports import (
    CODE_SETTINGS,
    LOCAL,
    SCRIPT,
    ScriptPath,
    UntrustedName,
    importing_only,
    is_defined_in_script,
)
from camac_dra.utils.job_paths import relocated_job_path
from camac_dra.utils.upload.texts import map_paths
from camac_dra.utils.upload.user_code import is_loaded_user_code

Trust = bool | Config  # True trusts all code in a checkpoint; a Config trusts only the code that it names too


def stored_config(
    settings: Mapping[str, Any], overrides: Mapping[str, Any] | None = None, trust: Trust = False
) -> Config:
    """Validate a run's stored settings, with the user's overrides applied, and import no code that they name.

    In the result, each name in `untrusted_code` is an `UntrustedName`, and so is one with untrusted options.
    Paths in the temporary folder of the Ray job that stored them lead into the current folder.

    Raises:
        ConfigurationError: a setting is invalid.
    """
    with importing_only(iter_strings(overrides)):
        config = build_config(
            map_paths(drop_idle_resolver(settings), relocated_job_path), overrides, refuse_unused="overrides"
        )
    untrusted = untrusted_code(config, overrides, trust)
    trusted = _importable_code(trust) if isinstance(trust, Config) else {}
    for path, companions in CODE_SETTINGS.items():
        if untrusted.keys() & {path, *companions}:
            config = _with_names(config, path, UntrustedName)
        elif path in trusted and trusted[path] == config.value_at(path):
            config = config.with_value(path, trusted[path])  # which may be a `ScriptPath`
    return config


def with_script_code(config: Config) -> Config:
    """Return ``config`` with the objects that it names in this script or notebook, for other processes.

    Raises the errors of `import_callable`.
    """

    def attach(name: str, setting: str) -> str:
        return ScriptPath.of(name, import_callable(name, setting)) if name.startswith(SCRIPT) else name

    for path in CODE_SETTINGS:
        if any(iter_strings(config.value_at(path))):
            config = _with_names(config, path, partial(attach, setting=path))
    return config


def without_script_code(
    config: Config, overrides: Mapping[str, Any] | None, trust: Trust, *, keep_networks: bool
) -> Config:
    """Return a `stored_config` whose names in ``__main__`` lead nowhere, unless they are given again.

    By now such a name may hold another object: a loop's next one, an edited cell's, or another script's.
    With ``keep_networks``, a model's class is still found under its own name, though not under a variable's.
    """

    def detach(name: str, setting: str) -> str:
        if isinstance(name, ScriptPath) or not name.startswith(SCRIPT) or name.startswith(LOCAL):
            return name
        if keep_networks and setting.startswith("model.") and is_defined_in_script(name):
            return name
        return type(name)(LOCAL + name.removeprefix(SCRIPT))  # an `UntrustedName` stays one

    stored = untrusted_code(config, overrides, trust if isinstance(trust, Config) else False)
    for path in CODE_SETTINGS.keys() & stored.keys():
        config = _with_names(config, path, partial(detach, setting=path))
    return config


def _with_names(config: Config, path: str, convert: Callable[[str], str]) -> Config:
    value = config.value_at(path)
    return config.with_value(path, [*map(convert, value)] if isinstance(value, list) else convert(value))


def untrusted_code(config: Config, overrides: Mapping[str, Any] | None, trust: Trust) -> dict[str, Any]:
    """Return the `find_code_settings` of a stored configuration that the user has not vouched for.

    A setting is trusted if one of these conditions holds:

    - ``trust`` is True.
    - ``trust`` is a configuration that has the same value for the setting, and is trusted with it itself.
    - The value comes from ``overrides``.
    - The value is a function rather than a name, so there is nothing to import.
    """
    if trust is True:
        return {}
    trusted = _importable_code(trust) if isinstance(trust, Config) else {}
    return {
        path: value
        for path, value in find_code_settings(config).items()
        if plain(trusted.get(path)) != plain(value)
        and not _is_supplied(path, value, overrides or {})
        and not callable(config.value_at(path))
    }


def with_loaded_code_trusted(config: Config, untrusted: Mapping[str, Any]) -> Config:
    """Return a `stored_config` that may use the user's own, already imported code, if no text goes to it."""
    for path, companions in CODE_SETTINGS.items():
        names = [str(name) for name in iter_strings(untrusted.get(path))]
        if names and all(map(is_loaded_user_code, names)) and untrusted.keys().isdisjoint(companions):
            config = config.with_value(path, names if isinstance(untrusted[path], list) else names[0])
    return config


def _importable_code(config: Config) -> dict[str, Any]:
    code = find_code_settings(config)
    for path, companions in CODE_SETTINGS.items():
        if any(isinstance(name, UntrustedName) for name in iter_strings(code.get(path))):
            code = {other: value for other, value in code.items() if other not in (path, *companions)}
    return code


def _is_supplied(path: str, value: Any, overrides: Mapping[str, Any]) -> bool:
    """Return whether the overrides of a setting, or of a section around it, hold every name in its value."""
    paths = next((pair for pair in TWO_NAMES if path in pair), (path,))
    supplied = [given for name, given in overrides.items() if any(is_within(own, name) for own in paths)]
    return set(iter_strings(value)) <= set(iter_strings(supplied))


def find_code_settings(config: Config) -> dict[str, Any]:
    """Return the names and values of the settings that may cause code to be imported.

    These are the `CODE_SETTINGS` that hold a dotted path or a Gymnasium id, and any options that hold text.
    """
    settings = {}
    for path, companions in CODE_SETTINGS.items():
        value = config.value_at(path)
        value = import_path(value) if callable(value) else value
        if any("." in text or path == "environment.factory" for text in iter_strings(value)):
            settings[path] = value
            for options in companions:
                if any(iter_strings(config.value_at(options))):
                    settings[options] = config.value_at(options)
    return settings


def trust_arguments(config: Config) -> list[str]:
    """Return ``["--trust"]`` if a command needs that flag to load a run with this configuration, or []."""
    return ["--trust"] if find_code_settings(config) else []


def iter_strings(value: Any) -> Iterator[str]:
    """Yield every string and path in a nested value, except mapping keys."""
    if isinstance(value, str | os.PathLike):
        yield os.fspath(value)
    elif isinstance(value, np.ndarray):
        yield from iter_strings(value.tolist())
    elif isinstance(value, Mapping | list | tuple | set | frozenset):
        for part in value.values() if isinstance(value, Mapping) else value:
            yield from iter_strings(part)
