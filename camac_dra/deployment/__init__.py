"""Deployment of agents, which run on Ray actors and allocate the resources of a real or simulated system.

This package holds the decision loop, online learning, and the adapters (*plants*) for real systems.
"""

from camac_dra.migrations.names import keep_importable

keep_importable(f"{__name__}.running_shop")
