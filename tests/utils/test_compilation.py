"""Numba's cache is never a reason to fail, or to run old code."""

import errno
import runpy
import subprocess
import sys
from enum import IntEnum
from pathlib import Path

import numba
import numpy as np
import pytest
from numba.core.caching import IndexDataCacheFile

from camac_dra.utils.compilation import compiled
from camac_dra.utils.compilation_cache import _announce_compilation
from camac_dra.utils.vectors import median


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Return a function that writes and loads a compiled function, as a new process would."""

    def load(increment, file="loop.py", **imported):
        source = tmp_path / file
        text = f"def advance(step):\n    return step + {increment}\n"
        if not source.exists() or source.read_text() != text:
            source.write_text(text)
        return compiled(runpy.run_path(str(source), imported, run_name=__name__)["advance"])

    monkeypatch.setattr(numba.config, "CACHE_DIR", str(tmp_path / "cache"))
    return load


@pytest.mark.slow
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
        assert advance.dispatcher.stats.cache_hits.total() == hits


def test_a_disk_that_fills_after_the_index_is_written_does_not_revive_old_code(load, monkeypatch):
    def open_unless_code(files, path):
        if Path(path).suffix == ".nbc":
            raise OSError(errno.ENOSPC, "No space left on device")
        return open_for_write(files, path)

    assert load(1)(1) == 2
    open_for_write = IndexDataCacheFile._open_for_write
    monkeypatch.setattr(IndexDataCacheFile, "_open_for_write", open_unless_code)
    assert [load(10)(1), load(10)(1)] == [11, 11]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("expression", "make"),
    [
        ("other(0)", lambda load, size: load(size, "other.py")),
        ("other", lambda load, size: size),
        ("other[0]", lambda load, size: np.array([size])),
        ("other.SIZE.value", lambda load, size: IntEnum("Sizes", {"SIZE": size})),
    ],
    ids=["function", "number", "array", "enumeration"],
)
def test_a_change_in_another_file_compiles_again(load, expression, make):
    for size, hits in [(1, 0), (1, 1), (10, 0)]:
        advance = load(expression, other=make(load, size))
        assert advance(1) == 1 + size
        assert advance.dispatcher.stats.cache_hits.total() == hits


def test_a_process_with_old_source_does_not_cache_its_code_for_the_new(load):
    old, new = load(1), load(10)
    assert [old(1), new(1)] == [2, 11]


@pytest.mark.slow
def test_importing_compiled_functions_does_not_load_numba():
    code = "import sys, camac_dra.apps.planning.queue_loop; assert 'numba' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True, timeout=120)


@pytest.mark.slow
def test_cached_code_runs_without_loading_the_compiler():
    median(np.ones(3))
    code = (
        "import sys, numpy; from camac_dra.utils.vectors import median; "
        "assert median(numpy.arange(4.0)) == 1.5; assert 'numba.np.arraymath' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", code], check=True, timeout=120)


@pytest.mark.slow
def test_code_that_a_concurrent_writer_saved_under_the_same_name_is_not_used(load, tmp_path):
    assert [load(1)(1), load(1)(0.5)] == [2, 1.5]
    for_integers, for_floats = sorted(tmp_path.rglob("*.nbc"))
    for_floats.write_bytes(for_integers.read_bytes())
    assert load(1)(0.5) == 1.5


def test_a_terminal_is_told_once_and_only_if_code_is_compiled(load, capsys, monkeypatch):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    for notices in (1, 0):
        _announce_compilation.cache_clear()
        load(1)(1)
        load(1)(0.5)
        assert capsys.readouterr().err.count("Compiling") == notices
