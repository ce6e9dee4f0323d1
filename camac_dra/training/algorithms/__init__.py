"""Learning algorithms in plain torch, one per file, and their shared base classes."""
