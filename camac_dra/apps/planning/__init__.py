"""Capacity planning from a demand table: required capacity, waiting times and savings from pooling.

`make_plan` loads on first use, because it needs pandas and every command imports this package's ``cli``.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
