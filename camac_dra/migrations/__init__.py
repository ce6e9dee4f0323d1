"""Convert configurations and stored files from earlier versions to the current formats.

Migrations map plain data (mappings, tensors, table rows) to plain data. They import nothing else from
the package, so later code changes cannot break them. Any facts about a problem are passed in as
arguments.
"""
