"""Allocation mechanisms: rules that turn requests into grants."""

from camac_dra.environment.allocation.interface import (
    STRATEGIES,
    Mechanism,
    allocate,
    get_mechanism,
    is_deterministic,
)

__all__ = [
    "STRATEGIES",
    "Mechanism",
    "allocate",
    "get_mechanism",
    "is_deterministic",
]
