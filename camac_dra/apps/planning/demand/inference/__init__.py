"""Inference of the columns' roles: agent, resource and amount. `roles` combines the other modules.

Keys, sums, counters and dates are detected from the values. Values cannot distinguish a temperature from a
load, so headings are used too (`tables.cells.vocabulary`). Each module's docstring states its rules.
"""
