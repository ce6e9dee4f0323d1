"""Re-exports from ``algorithm.py``."""

from camac_dra.training.algorithm import TrainingAlgorithm, make_algorithm

__all__ = ["TrainingAlgorithm", "make_algorithm", "other_processes"]
