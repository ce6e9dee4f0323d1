"""CAMAC-DRA: multi-agent training and coordination for distributed resource allocation, on Ray."""

import random as _random
import time as _time
from importlib import import_module as _import_module
from typing import Any as _Any

from camac_dra.migrations.stored_names import register_stored_names as _register_stored_names

_IMPORT_TIME = _time.time()  # source files that change later may differ from the loaded code

__version__ = "0.6.0"

_register_stored_names()

__all__ = ["Run", "open_run", "train"]


def __getattr__(name: str) -> _Any:
    """Load `camac_dra.models` and the names of `camac_dra.api` on first use, since they import torch."""
    if name == "models":
        return _import_module(f"{__name__}.models")
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    state = _random.getstate()  # some libraries draw numbers when they are imported
    api = _import_module(f"{__name__}.api")
    _random.setstate(state)
    return getattr(api, name)
