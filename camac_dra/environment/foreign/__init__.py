"""Third-party environments wrapped in the vector environment interface."""

from camac_dra.environment.foreign.environment import (
    ForeignFactory,
    ForeignVectorEnvironment,
    draw_seed,
    group_of,
)

__all__ = ["ForeignFactory", "ForeignVectorEnvironment", "draw_seed", "group_of"]
