"""Training: torch learners, sampling, runs with checkpoints and exact resume, evaluation, and `Trainer`.

The package's exports are imported lazily, since Ray takes a second to load.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
