"""The commands ``plan`` and ``init``."""
