"""The applications on top of the core: `shop`, `carbon`, `holding`, `planning` and `plants`.

The core imports none of them. It reaches their commands by the names in `camac_dra.utils.entry_points`.
"""
