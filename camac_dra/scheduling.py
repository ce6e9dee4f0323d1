"""The old path of `camac_dra.apps.shop.scheduling`."""

from camac_dra.migrations.names import keep_importable, moved_from, moved_names

__all__ = list(moved_names(__name__))
__getattr__ = moved_from(__name__)
keep_importable(f"{__name__}.plan")
