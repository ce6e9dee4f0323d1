"""A small trace is parsed once, and a stale or modified result is never returned."""

import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from camac_dra.tables.trace_cache import read_cached


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "trace.csv").write_text("1")
    return tmp_path / "trace.csv"


def test_file_is_read_again_only_for_other_contents_or_arguments(file: Path) -> None:
    read = Mock(side_effect=lambda factor: [factor * int(file.read_text())])
    read_cached([str(file)], read, 2).append("changed by the caller")
    assert (read_cached([str(file)], read, 2), read.call_count) == ([2], 1)
    assert read_cached([str(file)], read, 3) == [3]
    before = file.stat()
    file.write_text("5")
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert read_cached([str(file)], read, 3) == [15]


def test_large_missing_and_irregular_files_are_left_to_the_reader(file: Path) -> None:
    os.truncate(file, 2**23)
    read = Mock(return_value=0)
    for path in (file, file.parent, file.with_name("missing"), "builtin:missing") * 2:
        read_cached([str(path)], read)
    assert read.call_count == 8
