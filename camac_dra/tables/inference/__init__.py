"""Inference of each row's start, end and step. Each module's docstring states its rules."""
