"""The driver's record of an upload, by which a worker finds or checks the files that the settings name."""

import hashlib
import os
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

PACKAGE = "_camac_dra_data"  # holds the manifest and data files; it is on each worker's import path
FILE = "manifest.pickle"
MAX_COMPARED_FILES = 10_000  # of a folder
MAX_COMPARED_BYTES = 2**30
LIMITS = f"{MAX_COMPARED_FILES:,} files or {MAX_COMPARED_BYTES // 2**30} GiB"
STARTED_NS = time.time_ns()  # of this process, or nearly: the package imports this module first


@dataclass(frozen=True)
class Original:
    """A file or folder of the driver, at an absolute path."""

    path: str
    inode: int
    changed_ns: int

    @classmethod
    def of(cls, path: Path) -> Original:
        """Record the present identity of ``path``."""
        status = path.stat()
        return cls(str(path), status.st_ino, status.st_ctime_ns)

    @classmethod
    def marked(cls, path: Path) -> Original:
        """Renew a folder's time of status change if possible, and record its identity.

        Editing a file leaves that time of its folder unchanged, so a clone of the disk would still match it.
        """
        if path.is_dir():
            with suppress(OSError):
                status = path.stat()
                os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
        return cls.of(path)

    def is_shared(self, since_ns: int) -> bool:
        """Return whether this machine sees the original itself, which may have changed after ``since_ns``.

        Only a clone of the disk keeps both the inode and the time of the last status change.
        """
        try:
            if os.path.isdir(self.path):
                os.close(os.open(self.path, os.O_RDONLY))  # makes NFS renew its cached attributes
            now = Original.of(Path(self.path))
        except OSError:
            return False
        return now.inode == self.inode and (now.changed_ns == self.changed_ns or now.changed_ns > since_ns)


@dataclass(frozen=True)
class NamedPath:
    """A path in the settings.

    Attributes:
        original: the file or folder that it names. For a pattern or a new file, this is the enclosing folder.
        local: the path for a worker: relative to its working directory, in `PACKAGE`, or the node's own.
        compared: where a worker finds ``original``, in the same terms, or None if it is uploaded.
        digests: the `digests_of` the original, if it is compared.
        is_output: whether it is an empty folder, ``runs``, or changed by the driver's process, as a log is.
    """

    original: Original
    local: str
    compared: str | None = None
    digests: dict[str, str] | None = None
    is_output: bool = False


@dataclass(frozen=True)
class Manifest:
    """The driver's description of an upload, for its workers.

    Attributes:
        created_ns: the driver's time, before it looked at any file.
        paths: the paths in the settings, by their text there.
        folders: the current folder, then the other uploaded folders and links. Empty in a Ray job.
        import_roots: the user's part of the import path, each with its place in the working directory.
        installed: the `source_digest` of the modules and packages in `UserCode.installed`.
        omitted: the lines of `Selection.describe_omitted`.
    """

    created_ns: int
    paths: dict[str, NamedPath]
    folders: list[Original]
    import_roots: dict[str, str]
    installed: dict[str, str | None]
    omitted: list[str]


def file_digest(path: str | Path) -> str:
    """Return the SHA-256 digest of a file's contents."""
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def digests_of(path: Path) -> dict[str, str] | None:
    """Return the digests of the readable files in a folder by relative path, or of one file under ``.``.

    Hidden files and Python's caches are skipped. A folder beyond the limits above gives None.
    """
    if not path.is_dir():
        return {".": file_digest(path)} if is_readable(path) else {}
    files: list[Path] = []
    entries = 0
    for folder, subfolders, names in os.walk(path, followlinks=True):
        subfolders[:] = [name for name in subfolders if name[0] != "." and name != "__pycache__"]
        entries += len(subfolders) + len(names)
        if entries > MAX_COMPARED_FILES:
            return None
        files += filter(is_readable, (Path(folder, name) for name in names if name[0] != "."))
    if sum(file.stat().st_size for file in files) > MAX_COMPARED_BYTES:
        return None
    return {file.relative_to(path).as_posix(): file_digest(file) for file in files}


def is_readable(path: Path) -> bool:
    """Return whether ``path`` is a regular file that this process may read."""
    return os.path.isfile(path) and os.access(path, os.R_OK)
