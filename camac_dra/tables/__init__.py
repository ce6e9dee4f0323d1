"""Readers for tables of demand and prices. `read_demand` is the entry point.

The package's layers are listed below, highest first. A layer imports only from itself and from lower layers,
so there are no import cycles.

- ``event_times``: the time columns of a trace of events, such as charging sessions.
- ``prices/``: price tables, aligned with the steps of the demand.
- ``reading``: the pipeline from a file to a `Demand`.
- ``row_forms``, ``step_length``, ``summary``, ``demand``: the choice of time steps, the resulting `Demand`
  and its summary.
- ``rows/``: selection and repair of rows.
- ``inference/``: the rules that find the time, agent, resource and amount columns.
- ``options``: the user's overrides of those rules.
- ``table``, ``columns``, ``job_steps``, ``slurm``: a `Table` of parsed columns.
- ``io/``: file formats, read into cells of text.
- ``cells/``: parsers for headings, numbers, timestamps and time zones.

``strict_csv`` belongs to no layer. It reads the trace files of scenarios. These files have fixed columns, so
the columns' roles need not be inferred. ``trace_cache`` keeps what was read from the small ones.
``orders`` reads the shops of ``utils.shop``, with ``order_table/``, ``shop_formats`` and ``shop_limits``.
"""

from camac_dra.tables.columns import Kind
from camac_dra.tables.demand import Demand
from camac_dra.tables.options import Columns
from camac_dra.tables.reading import read_demand
from camac_dra.tables.table import Table, read_table

__all__ = ["Columns", "Demand", "Kind", "Table", "read_demand", "read_table"]
