"""The settings through which a configuration can refer to user code."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np

from camac_dra.utils.config.config_loader import import_path
from camac_dra.utils.schema import Config

# Every setting that can name code by dotted path, mapped to the settings that hold the options for that code.
# The options matter because the code may import paths given in them.
CODE_SETTINGS: dict[str, tuple[str, ...]] = {
    "environment.factory": (
        "environment.factory_options",
        "environment.validation_options",
        "environment.test_options",
    ),
    "environment.baselines": (),
    "environment.reward_fn": (),
    "environment.mechanism": (),
    "coordination.conflict_resolver": (),
    "environment.dynamics.kind": ("environment.dynamics.options",),
    "model.type": ("model.options",),
    "model.body": (),
}


def find_code_settings(config: Config) -> dict[str, Any]:
    """Return the names and values of the settings that may cause code to be imported.

    A setting listed in `CODE_SETTINGS` is included if its value contains a dot, as in
    ``package.module.Class``, or is a Gymnasium id. Such a setting may have a companion that holds its
    options: ``model.type`` has ``model.options``, for example. The companion is included too if it contains a
    non-empty string.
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
