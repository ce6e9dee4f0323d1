"""Readers for users' tables: `orders`, `prices`, and the scenarios' traces (`strict_csv`, `event_times`).

They build on these layers, highest first: `inference` finds time columns, `table` holds parsed columns, `io`
reads file formats, `cells` parses values, and `text` splits bytes into cells. The public names load lazily.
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
