"""Application scenarios. Each defines its dynamics, its baseline policies and, if known, its optimal plan."""

from camac_dra.migrations.names import keep_importable

keep_importable(f"{__name__}.gpu_carbon")
