"""A run's lock is compatible with the ``flock`` of released versions, and is freed when its process exits."""

import errno
import fcntl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from camac_dra.training.persistence.run_directory import LOCK, lock_directory
from camac_dra.utils.errors import CheckpointError

RELEASED = """
import fcntl, sys
file = open(sys.argv[1], "w")
fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
print(flush=True)
sys.stdin.read()
"""


@pytest.mark.slow
def test_folder_stays_locked_while_an_older_package_version_holds_the_lock(
    tmp_path: Path,
) -> None:
    command = [sys.executable, "-c", RELEASED, tmp_path / LOCK]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as released:
        assert released.stdout.readline()
        with pytest.raises(CheckpointError, match="another process is working in this folder"):
            lock_directory(tmp_path)
        released.kill()
    lock_directory(tmp_path).close()


def test_folder_lock_blocks_older_package_versions_until_it_is_closed(tmp_path: Path) -> None:
    with ThreadPoolExecutor(1) as pool:
        lock = pool.submit(lock_directory, tmp_path).result()
    with (tmp_path / LOCK).open("w") as file:
        with lock, pytest.raises(BlockingIOError, match="unavailable"):
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    assert (tmp_path / LOCK).exists()


@pytest.mark.parametrize("code", [errno.ENOSYS, errno.ENOLCK, errno.EOPNOTSUPP])
def test_locking_is_skipped_on_file_systems_without_lock_support(
    code: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unsupported(*_: object) -> None:
        raise OSError(code, "no locks")

    monkeypatch.setattr(fcntl, "flock", unsupported)
    with lock_directory(tmp_path), lock_directory(tmp_path):
        assert [path.name for path in tmp_path.iterdir()] == [LOCK]
