"""Run directories, locally and in remote storage."""
