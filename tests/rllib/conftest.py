"""Fixtures for all RLlib tests."""

import inspect
import sys
from types import SimpleNamespace

import pytest


def _two_frames():
    """Return the first two entries of the caller's `inspect.stack`, without looking up their source."""
    return [SimpleNamespace(frame=sys._getframe(1)), SimpleNamespace(frame=sys._getframe(2))]


@pytest.fixture(autouse=True)
def _fast_stack_inspection(monkeypatch):
    """Spare RLlib's connectors a lookup of the source of every frame of the test runner.

    Each connector calls `inspect.stack` when it is built, and reads only its caller's frame.
    """
    fast = SimpleNamespace(**{**vars(inspect), "stack": _two_frames})
    monkeypatch.setattr("ray.rllib.connectors.connector_v2.inspect", fast)
