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

from camac_dra.utils.entry_points import lazy_names

__getattr__, __dir__, __all__ = lazy_names(
    __name__,
    {
        "apps.planning.demand.reading": ["read_demand"],
        "apps.planning.demand.series": ["Demand"],
        "tables.columns": ["Kind"],
        "tables.options": ["Columns"],
        "tables.table": ["Table", "read_table"],
    },
)
