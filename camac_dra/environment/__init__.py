"""The decision problem: agents that share scarce resources.

The exports are imported lazily, since some need Ray or PettingZoo.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
