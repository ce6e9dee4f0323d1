"""Deployment of agents, which run on Ray actors and allocate the resources of a real or simulated system.

This package holds the decision loop, online learning, and the adapters (*plants*) for real systems.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
