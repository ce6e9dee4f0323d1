"""Network architectures other than MLPs, each defined in its own Python module."""
