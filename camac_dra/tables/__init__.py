"""Readers for users' tables of orders, prices and traces. The public names load on first use.

- ``orders`` reads the shops of ``utils.shop``, with ``order_table/``, ``shop_formats`` and ``shop_limits``.
- ``prices/`` reads price tables, and ``event_times`` the time columns of events such as charging sessions.
- ``strict_csv`` reads the scenarios' traces, whose columns are fixed. ``trace_cache`` keeps the small ones.

They build on these layers, highest first:

- ``inference/``: the rules that find the time columns; ``options`` has the user's overrides.
- ``table``, ``columns``, ``job_steps``, ``slurm``: a `Table` of parsed columns.
- ``io/``: file formats, read into cells of text.
- ``cells/``: parsers for headings, numbers, timestamps and time zones.
- ``text/``: compression, workbooks, encodings, separators and decimal signs.
"""

import lazy_loader  # type: ignore[import-untyped]

__getattr__, __dir__, __all__ = lazy_loader.attach(
    "camac_dra",
    submod_attrs={"apps.planning.demand.reading": ["read_demand"], "tables.table": ["Table", "read_table"]},
)
