"""One plan for a table of orders, from the agents, the dispatching rules and a local search.

`schedule_orders` is the entry point. It needs no Ray, and imports torch only once the table has been read.
"""

from camac_dra.apps.shop.scheduling.plan import Plan
from camac_dra.apps.shop.scheduling.planner import schedule_orders

__all__ = ["Plan", "schedule_orders"]
