"""Models: torch networks, normalisation, policy inference, checkpoints and heuristics.

Imports are lazy, so heuristics do not need torch and models do not need Ray. A class that is not in
``__all__`` is imported from the submodule named after it: for example, ``CustomModel`` is imported from
``custom_model.py``.
"""

import re
from importlib import import_module
from importlib.util import find_spec
from typing import Any

import lazy_loader

_exported, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)


def __getattr__(name: str) -> Any:
    module = None if name in __all__ else _module_named_after(name)
    return getattr(import_module(f"{__name__}.{module}"), name) if module else _exported(name)


def _module_named_after(name: str) -> str | None:
    """Return the name of the submodule that is named after a class, or None if it does not exist."""
    if not re.fullmatch(r"[A-Z][A-Za-z0-9]*", name):
        return None
    snake_case = re.sub(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])", "_", name).lower()
    return snake_case if find_spec(f"{__name__}.{snake_case}") else None
