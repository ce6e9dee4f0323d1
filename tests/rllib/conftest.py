"""Fixtures for all RLlib tests."""

import inspect

import pytest


@pytest.fixture(autouse=True)
def _fast_stack_inspection(monkeypatch):
    """Tell `inspect` which frames have no source file.

    Every RLlib connector calls `inspect.stack` when it is built. For each frame of the test runner that has
    no file, that scans all loaded modules, which takes a third of the time of these tests.
    """
    for frame in inspect.stack(context=0):
        if frame.filename.startswith("<"):
            monkeypatch.setitem(inspect.modulesbyfile, frame.filename, "__main__")
