"""Capacity planning from a demand table: required capacity, waiting times and savings from pooling.

`make_plan` loads on first use, because it needs pandas and every command imports this package's ``cli``.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from camac_dra.apps.planning.report import make_plan

__all__ = ["make_plan"]


def __getattr__(name: str) -> Any:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.report"), name)
