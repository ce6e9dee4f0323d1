"""Compilation ahead of the first plan."""

from unittest.mock import Mock

from camac_dra.apps.planning import backfilling, learning, queues
from camac_dra.apps.planning.report import precompile


def test_precompile_calls_every_compiled_loop(monkeypatch):
    spies = []
    for module, name in ((backfilling, "_schedule"), (learning, "_add_gains"), (queues, "simulate_steps")):
        spies.append(Mock(wraps=getattr(module, name)))
        monkeypatch.setattr(module, name, spies[-1])
    precompile()
    assert all(spy.called for spy in spies)
