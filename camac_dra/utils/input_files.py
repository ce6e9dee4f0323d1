"""Read regular files, subject to a size limit.

Devices and pipes are rejected, because they can supply an endless stream of data.
"""

import errno
import os
import stat


def checked_size(path: str | os.PathLike[str], max_bytes: int) -> int:
    """Return the size in bytes of a regular file of at most ``max_bytes``, or raise `OSError`."""
    status = os.stat(path)
    if not stat.S_ISREG(status.st_mode):
        reason = "the path is a folder" if stat.S_ISDIR(status.st_mode) else "the path is not a regular file"
        raise OSError(errno.EINVAL, reason)
    if status.st_size > max_bytes:
        raise OSError(errno.EFBIG, f"the file has {status.st_size} bytes, but the limit is {max_bytes}")
    return status.st_size


def read_file(path: str | os.PathLike[str], max_bytes: int) -> bytes:
    """Return the contents of a regular file of at most ``max_bytes``, or raise `OSError`."""
    size = checked_size(path, max_bytes)
    with open(path, "rb") as file:
        return file.read(size)
