"""Numba's cache is never a reason to fail, or to run old code."""

import errno
import runpy
from pathlib import Path

import numba
import pytest
from numba.core.caching import IndexDataCacheFile

from camac_dra.planning.compilation import compiled


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Return a function that writes and loads a compiled function, as a new process would."""

    def load(increment):
        source = tmp_path / "loop.py"
        text = f"def advance(step):\n    return step + {increment}\n"
        if not source.exists() or source.read_text() != text:
            source.write_text(text)
        return compiled(runpy.run_path(str(source), run_name=__name__)["advance"])

    monkeypatch.setattr(numba.config, "CACHE_DIR", str(tmp_path / "cache"))
    return load


@pytest.mark.parametrize(
    ("pattern", "damage"),
    [
        ("*.nbi", lambda data: data.replace(b"Integer", b"Renamed")),
        ("*.nbi", lambda data: b""),
        ("*.nbc", lambda data: data.replace(b"advance", b"advanse")),
    ],
    ids=["renamed class", "empty index", "changed code"],
)
def test_an_unusable_file_is_replaced(load, tmp_path, pattern, damage):
    load(1)(1)
    (file,) = tmp_path.rglob(pattern)
    file.write_bytes(damage(file.read_bytes()))
    for hits in (0, 1):
        advance = load(1)
        assert advance(1) == 2
        assert advance.stats.cache_hits.total() == hits


def test_a_disk_that_fills_after_the_index_is_written_does_not_revive_old_code(load, monkeypatch):
    def open_unless_code(files, path):
        if Path(path).suffix == ".nbc":
            raise OSError(errno.ENOSPC, "No space left on device")
        return open_for_write(files, path)

    assert load(1)(1) == 2
    open_for_write = IndexDataCacheFile._open_for_write
    monkeypatch.setattr(IndexDataCacheFile, "_open_for_write", open_unless_code)
    assert [load(10)(1), load(10)(1)] == [11, 11]
