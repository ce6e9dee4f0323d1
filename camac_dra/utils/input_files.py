"""Read ordinary files of a bounded size: not devices or pipes, which may never end."""

from __future__ import annotations

import errno
import os
import stat


def checked_size(path: str | os.PathLike[str], max_bytes: int) -> int:
    """Return the size of an ordinary file, in bytes.

    Raises:
        OSError: there is none, or it has more than ``most`` bytes.
    """
    found = os.stat(path)
    if not stat.S_ISREG(found.st_mode):
        what = "it is a folder" if stat.S_ISDIR(found.st_mode) else "it is no ordinary file"
        raise OSError(errno.EINVAL, what)
    if found.st_size > max_bytes:
        raise OSError(errno.EFBIG, f"it has {found.st_size} bytes, and may have {max_bytes}")
    return found.st_size


def read_file(path: str | os.PathLike[str], max_bytes: int) -> bytes:
    """Return the content of an ordinary file.

    Raises:
        OSError: there is none, it cannot be read, or has more than ``most`` bytes.
    """
    size = checked_size(path, max_bytes)
    with open(path, "rb") as file:
        return file.read(size)
