"""The old path of `camac_dra.apps.planning`."""

from camac_dra.migrations.names import moved_from, moved_names

__all__ = list(moved_names(__name__))
__getattr__ = moved_from(__name__)
