"""Re-exports from ``algorithm.py``."""

from camac_dra.training.algorithm import TrainingAlgorithm, make_algorithm, count_extra_processes

__all__ = ["TrainingAlgorithm", "make_algorithm", "other_processes"]
