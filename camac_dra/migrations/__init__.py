"""Convert configurations and stored files from earlier versions to the current formats.

Migrations take and return plain data (mappings, tensors, table rows). They import nothing else from the
package, so later code changes cannot break them. If a migration needs facts about the environment, such as
its capacities, the caller passes them in as arguments.
"""
