"""Policy evaluation: held-out episodes, comparison with heuristics and the optimum, and reports."""

from camac_dra.migrations.names import moved_from

__getattr__ = moved_from(__name__)
