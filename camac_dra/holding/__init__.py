"""Keeps the command ``python -m camac_dra.holding.precompile``. See `camac_dra.apps.holding`."""
