"""The patterns of ``.gitignore`` and ``.rayignore`` files, applied as git does, without needing git."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from pathspec import GitIgnoreSpec

FILES = (".git/info/exclude", ".gitignore", ".rayignore")  # a later one overrides an earlier one


@dataclass(frozen=True)
class IgnoreRules:
    """The patterns that apply in a folder, by the folder that states them, from the outermost."""

    specs: tuple[tuple[Path, GitIgnoreSpec], ...] = ()

    @classmethod
    def above(cls, folder: Path) -> IgnoreRules:
        """Return the rules that ``folder`` inherits from its repository, unless they ignore it whole."""
        top = next((path for path in (folder, *folder.parents) if os.path.exists(path / ".git")), folder)
        rules = cls()
        parent = top
        for name in folder.relative_to(top).parts:
            rules = rules.inside(parent)
            parent /= name
            if rules.ignores(parent, is_folder=True):
                rules = cls()
        return rules

    def inside(self, folder: Path) -> IgnoreRules:
        """Return these rules together with those that ``folder`` states."""
        lines = [line for name in FILES for line in _patterns(folder / name)]
        return IgnoreRules((*self.specs, (folder, GitIgnoreSpec.from_lines(lines)))) if lines else self

    def ignores(self, path: Path, *, is_folder: bool) -> bool:
        """Return whether the rules exclude ``path``, whose folder they do not exclude."""
        for folder, spec in reversed(self.specs):
            verdict = spec.check_file(path.relative_to(folder).as_posix() + "/" * is_folder).include
            if verdict is not None:
                return verdict
        return False


def _patterns(file: Path) -> list[str]:
    """Return the valid lines of an ignore file, if there is one. Git skips the others too."""
    if not (os.path.isfile(file) and os.access(file, os.R_OK)):
        return []
    patterns = []
    for line in file.read_text("utf-8-sig", "surrogateescape").splitlines():
        with suppress(ValueError, re.error):
            GitIgnoreSpec.from_lines([line])
            patterns.append(line)
    return patterns
