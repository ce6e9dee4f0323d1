"""Inference of the columns' roles: time, agent, resource and amount.

Keys, sums, counters and dates are detected from the values. Values cannot distinguish a temperature from a
load, so headings are used too (`cells.vocabulary`). Each module's docstring states its rules:

- `roles` combines the other modules, and decides whether rows are readings or events.
- `time_columns`, `wide_layout`, ``durations`` and `steps`: the start, end and step of each row.
- `agent_columns`: agents and resources.
- `ranks`, `amounts` and `units`: amounts.
- `evidence` and `sums`: statistical tests on the values.
"""
