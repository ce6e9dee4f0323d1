"""Agents, the message bus between them, agreement protocols, and the interface to the controlled system.

The exported classes and functions are imported lazily, so that the bus's actor processes do not have to
load the environment package.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
