"""The source files of the code that a configuration names, and their digests."""

from __future__ import annotations

import ast
import hashlib
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from importlib.machinery import all_suffixes
from pathlib import Path

from camac_dra.utils.config.code_settings import find_code_settings, iter_strings
from camac_dra.utils.schema import Config
from camac_dra.utils.schema.base import UNIMPORTABLE
from camac_dra.utils.upload.user_code import code_of, is_users, top_level_module


def code_digests(config: Config) -> dict[str, str]:
    """Return the digests of the modules that ``config`` names, and of the user's modules that they import.

    Keys are paths below the import root. Nothing is imported, and comments and formatting are ignored.
    """
    named = {
        text.removeprefix(UNIMPORTABLE)
        for text in iter_strings(find_code_settings(config))
        if top_level_module(text) not in (None, "camac_dra")
    }
    digests: dict[str, str] = {}
    pending = [file for name in named for file in _module_files(name)]
    while pending:
        root, file = pending.pop()
        relative = file.relative_to(root)
        if relative.as_posix() in digests:
            continue
        content = file.read_bytes()
        with suppress(SyntaxError, ValueError, RecursionError):  # a compiled or generated module
            tree = ast.parse(content)
            content = ast.unparse(tree).encode()
            imported = set(_imports(tree, relative.parent.parts)) if is_users(file) else ()
            pending += [found for name in imported for found in _module_files(name) if is_users(found[1])]
        digests[relative.as_posix()] = hashlib.sha256(content).hexdigest()
    return dict(sorted(digests.items()))


def _module_files(name: str) -> Iterator[tuple[Path, Path]]:
    """Yield the import root and the file of each module and package along a dotted name."""
    parts = re.split(r"[.:]", name)
    for root, top in code_of(parts[0]):
        stems = [root.joinpath(*parts[:depth]) for depth in range(1, len(parts) + 1)]
        endings = (*all_suffixes(), "/__init__.py")
        files = [top, *(Path(f"{stem}{ending}") for stem in stems for ending in endings)]
        yield from ((root, file) for file in files if os.path.isfile(file))


def _imports(tree: ast.AST, package: tuple[str, ...]) -> Iterator[str]:
    """Yield the dotted names that a module of ``package`` imports, or registers as ``module:name``."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            parent = package[: len(package) + 1 - node.level] if node.level else ()
            yield from (".".join(filter(None, (*parent, node.module, alias.name))) for alias in node.names)
        elif isinstance(node, ast.Constant) and re.fullmatch(r"\w[\w.]*:\w+", str(node.value)):
            yield str(node.value)
