"""Ask git which paths the ``.gitignore`` and ``.rayignore`` files exclude.

Git reads no ``.rayignore``, follows no link and needs a repository. So it is asked about a temporary
repository that mirrors the user's folders, each with all of its rules in one ``.gitignore``.
"""

import os
import subprocess
from collections.abc import Iterable
from pathlib import Path

from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.upload.manifest import is_readable


class IgnoreRules:
    """The rules for the paths below ``root``, mirrored in the empty folder ``mirror``.

    Those of an enclosing repository count, unless they ignore the current folder, which the user has chosen.
    """

    def __init__(self, root: Path, mirror: Path) -> None:
        self._mirror = mirror
        self._git_lines: dict[Path, int] = {}  # in each file of the mirror, before those of .rayignore
        top = next((path for path in (root, *root.parents) if os.path.exists(path / ".git")), root)
        for folder in reversed([path for path in (root, *root.parents) if path.is_relative_to(top)]):
            if Path.cwd().is_relative_to(folder) and self.match([folder])[0]:
                while self._git_lines:
                    self._git_lines.popitem()[0].unlink()
            self.enter(folder)

    def enter(self, folder: Path) -> None:
        """Add the rules that ``folder`` states. Its ``.rayignore`` overrides git's."""
        of_git = [line for file in _git_files(folder) for line in _read_lines(folder / file)]
        if lines := of_git + _read_lines(folder / ".rayignore"):
            file = self._mirrored(folder) / ".gitignore"
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(b"\n".join(lines))
            self._git_lines[file] = len(of_git)

    def match(self, paths: Iterable[Path]) -> tuple[set[Path], set[Path]]:
        """Return the ignored ``paths``, and those that a ``.rayignore`` takes back in by their exact name."""
        ignored: set[Path] = set()
        included: set[Path] = set()
        if not self._git_lines:
            return ignored, included
        originals = {str(self._mirrored(path)): path for path in paths}
        for mirrored, path in originals.items():
            if os.path.isdir(path):  # some patterns match only folders
                os.makedirs(mirrored, exist_ok=True)
        repository = "--git-dir=.git", "--work-tree=.", "-c", f"core.excludesFile={os.devnull}"
        _git(self._mirror, *repository, "init", "--template=")
        query = "check-ignore", "--no-index", "--verbose", "--stdin", "-z"
        fields = _git(self._mirror, *repository, *query, stdin="\0".join(originals)).split("\0")
        for start in range(0, len(fields) - 1, 4):
            file, line, pattern, mirrored = fields[start : start + 4]
            path = originals[mirrored]
            if not pattern.startswith("!"):
                ignored.add(path)
            elif Path(pattern[1:]).name == path.name and int(line) > self._git_lines[self._mirror / file]:
                included.add(path)
        return ignored, included

    def _mirrored(self, path: Path) -> Path:
        return self._mirror.joinpath("root", *path.parts[1:])


def _git_files(folder: Path) -> list[str]:
    """Return git's ignore files for ``folder``. A later one overrides an earlier one."""
    if not os.path.exists(folder / ".git"):
        return [".gitignore"]
    settings = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    personal = _git(folder, "config", "--path", "core.excludesFile", check=False).strip()
    local = _git(folder, "rev-parse", "--git-path", "info/exclude", check=False).strip()
    return [personal or f"{settings}/git/ignore", local or ".git/info/exclude", ".gitignore"]


def _git(folder: Path, *arguments: str, stdin: str = "", check: bool = True) -> str:
    """Return git's output. The exit code 1, which means that nothing was found, passes the ``check``."""
    command, names = ["git", *arguments], os.fsencode(stdin)
    try:
        done = subprocess.run(command, cwd=folder, input=names, capture_output=True, check=False, timeout=30)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ConfigurationError(f"Install git, which the upload needs for ignore files: {error}") from None
    if check and done.returncode not in (0, 1):
        raise ConfigurationError(f"git check-ignore failed: {os.fsdecode(done.stderr).strip()}")
    return os.fsdecode(done.stdout)


def _read_lines(file: Path) -> list[bytes]:
    return file.read_bytes().removeprefix(b"\xef\xbb\xbf").splitlines() if is_readable(file) else []
