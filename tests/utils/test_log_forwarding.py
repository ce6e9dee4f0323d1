"""Collected log records can be pickled, and are emitted once under their logger's name."""

import logging
import pickle
import threading

from camac_dra.utils.logger import LogCollector, emit_records


def test_records_are_forwarded_once_even_if_their_arguments_do_not_pickle(monkeypatch, caplog):
    monkeypatch.setattr(logging.getLogger("forwarded"), "handlers", [])
    collector = LogCollector("forwarded")
    lock = threading.Lock()
    logging.getLogger("forwarded.part").warning("holding %s", lock)
    logging.getLogger("unrelated").warning("not collected")
    sent = pickle.dumps(collector.take())
    assert collector.take() == []
    caplog.clear()
    emit_records(pickle.loads(sent))
    assert caplog.record_tuples == [("forwarded.part", logging.WARNING, f"holding {lock}")]
