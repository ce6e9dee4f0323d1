"""The patterns of ``.gitignore`` and ``.rayignore`` files, applied as git does.

Git, if it is installed, tells where a repository's further patterns are. The matching is done here, so it
also works outside a repository, below links, and with ``.rayignore`` overriding git's patterns.

The pathspec library, which Ray uses, lets a pattern match everything below a folder. It therefore loses files
that a later pattern takes back in, as after ``data/**`` and ``!data/keep.csv``.
"""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from glob import escape
from pathlib import Path
from subprocess import DEVNULL

FILES = (".gitignore", ".rayignore")  # a later one overrides an earlier one
GIT_SECONDS = 30.0
_ANY_FOLDERS = "**"


@dataclass(frozen=True)
class _Pattern:
    folder: Path  # that states it
    parts: tuple[str, ...]  # for `fnmatchcase`, or `_ANY_FOLDERS`
    is_negated: bool
    is_for_folders: bool
    is_from_rayignore: bool

    @classmethod
    def parse(cls, line: str, folder: Path, file: str) -> _Pattern:
        text = re.sub(r"(?<!\\) +$", "", line.removeprefix("!"))
        glob = text.removesuffix("/")
        parts = [_for_fnmatch(part) for part in glob.removeprefix("/").split("/")]
        if "/" not in glob:
            parts.insert(0, _ANY_FOLDERS)
        if parts[-1] == _ANY_FOLDERS:  # at the end, it needs at least one name
            parts.append("*")
        return cls(folder, tuple(parts), line.startswith("!"), text.endswith("/"), file == ".rayignore")

    def matches(self, path: Path, is_folder: bool) -> bool:
        names = path.parts[len(self.folder.parts) :]
        return (is_folder or not self.is_for_folders) and _match(self.parts, names)


@dataclass(frozen=True)
class IgnoreRules:
    """The patterns that apply in a folder. The last one that matches a path decides."""

    patterns: tuple[_Pattern, ...] = ()

    @classmethod
    def above(cls, folder: Path) -> IgnoreRules | None:
        """Return the rules that ``folder`` inherits from its repository, or None if they ignore it whole.

        Rules that ignore the current folder are dropped, since the user has chosen to work in it.
        """
        top = next((path for path in (folder, *folder.parents) if os.path.exists(path / ".git")), folder)
        rules = cls()
        parent = top
        for name in folder.relative_to(top).parts:
            rules = rules.inside(parent)
            parent /= name
            if rules.ignores(parent, is_folder=True):
                if not Path.cwd().is_relative_to(parent):
                    return None
                rules = cls()
        return rules

    def inside(self, folder: Path) -> IgnoreRules:
        """Return these rules together with those that ``folder`` states."""
        files = *_exclude_files(folder), *FILES
        own = [_Pattern.parse(line, folder, file) for file in files for line in _read_lines(folder / file)]
        return IgnoreRules((*self.patterns, *own))

    def ignores(self, path: Path, *, is_folder: bool) -> bool:
        """Return whether the rules exclude ``path``, whose folder they do not exclude."""
        for pattern in reversed(self.patterns):
            if pattern.matches(path, is_folder):
                return not pattern.is_negated
        return False

    def includes_by_name(self, path: Path) -> bool:
        """Return whether a ``.rayignore`` takes ``path`` back in by its exact name."""
        return any(
            pattern.is_from_rayignore and pattern.is_negated and pattern.matches(path, path.is_dir())
            for pattern in self.patterns
            if pattern.parts[-1] == path.name
        )


def _exclude_files(folder: Path) -> list[str]:
    """Return the user's and the repository's exclude files, if ``folder`` is the top of a repository."""
    if not os.path.exists(folder / ".git"):
        return []
    settings = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return [
        _ask_git(folder, "config", "--path", "core.excludesFile") or f"{settings}/git/ignore",
        _ask_git(folder, "rev-parse", "--git-path", "info/exclude") or ".git/info/exclude",
    ]


def _ask_git(folder: Path, *arguments: str) -> str:
    """Return git's answer, which is empty if git is missing or fails."""
    try:
        answer = subprocess.check_output(["git", *arguments], cwd=folder, stderr=DEVNULL, timeout=GIT_SECONDS)
    except (OSError, subprocess.SubprocessError):
        return ""
    return os.fsdecode(answer).strip()


def _read_lines(file: Path) -> list[str]:
    if not (os.path.isfile(file) and os.access(file, os.R_OK)):
        return []
    lines = file.read_text("utf-8-sig", "surrogateescape").splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def _for_fnmatch(part: str) -> str:
    """Translate git's backslash escapes and ``[^a]``."""
    return re.sub(r"\\(.)", lambda match: escape(match[1]), re.sub(r"(?<!\\)\[\^", "[!", part))


def _match(parts: Sequence[str], names: Sequence[str]) -> bool:
    """Return whether a pattern's parts match all of a path's names."""
    if not fnmatchcase(names[-1], parts[-1]):  # decides nearly every case
        return False
    reached = {0}  # the numbers of names that the parts so far can match
    for part in parts:
        if part == _ANY_FOLDERS:
            reached = set(range(min(reached, default=len(names) + 1), len(names) + 1))
        else:
            reached = {
                count + 1 for count in reached if count < len(names) and fnmatchcase(names[count], part)
            }
    return len(names) in reached
