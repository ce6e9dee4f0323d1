"""Capacity planning from a demand table: required capacity, waiting times and savings from pooling."""

from camac_dra.planning.report import make_plan

__all__ = ["make_plan"]
