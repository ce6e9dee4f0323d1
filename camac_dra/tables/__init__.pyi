from camac_dra.apps.planning.demand.reading import read_demand as read_demand
from camac_dra.apps.planning.demand.series import Demand as Demand
from camac_dra.tables.columns import Kind as Kind
from camac_dra.tables.options import Columns as Columns
from camac_dra.tables.table import Table as Table
from camac_dra.tables.table import read_table as read_table
