"""The ``carbon`` command."""
