"""Network architectures other than MLPs, one per module."""
