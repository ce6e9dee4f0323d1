"""The source files of the code that a configuration names, and their digests."""

import ast
import glob
import hashlib
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import all_suffixes
from pathlib import Path

from camac_dra.utils.config.code_settings import find_code_settings, iter_strings
from camac_dra.utils.schema import Config
from camac_dra.utils.schema.base import UNIMPORTABLE
from camac_dra.utils.upload.user_code import code_of, is_users, top_level_module

_DOTTED_NAME = re.compile(r"[A-Za-z_]\w*([.:]\w+)+")  # as for importlib, or in a registry
_FILE_NAME = re.compile(r"(?![*/]\W)[\w ./~*-]{1,200}\.[A-Za-z]\w*")


def code_digests(config: Config) -> dict[str, str]:
    """Return the digests of the modules that ``config`` names, and of the user's modules that they import.

    Keys are paths below the import root. Nothing is imported, and comments and formatting are ignored.
    """
    return {name: hashlib.sha256(content).hexdigest() for name, _, content, _ in sorted(_modules(config))}


def paths_in_code(config: Config) -> Iterator[str]:
    """Yield the file names and patterns in the user's modules, also beside a module and in its subfolders."""
    for _, file, _, texts in _modules(config):
        for text in filter(_FILE_NAME.fullmatch, texts):
            beside = (*glob.glob(text, root_dir=file.parent), *glob.glob(f"*/{text}", root_dir=file.parent))
            yield from (text, *(os.path.relpath(file.parent / name) for name in beside))


def _modules(config: Config) -> Iterator[tuple[str, Path, bytes, frozenset[str]]]:
    """Yield each module's path below its import root, its file, its code, and the user's strings in it."""
    named = {
        text.removeprefix(UNIMPORTABLE)
        for text in iter_strings(find_code_settings(config))
        if top_level_module(text) not in (None, "camac_dra")
    }
    seen = set()
    pending = [file for name in named for file in _module_files(name)]
    while pending:
        root, file = pending.pop()
        if (relative := file.relative_to(root)) in seen:
            continue
        seen.add(relative)
        code, texts, imported = _parse(file.read_bytes(), relative.parent.parts)
        if not is_users(file):
            texts = imported = frozenset()
        pending += [found for name in imported for found in _module_files(name) if is_users(found[1])]
        yield relative.as_posix(), file, code, texts


@lru_cache(maxsize=1024)
def _parse(content: bytes, package: tuple[str, ...]) -> tuple[bytes, frozenset[str], frozenset[str]]:
    """Return a module's code without comments, its strings, and the dotted names that it may import."""
    with suppress(SyntaxError, ValueError, RecursionError):  # a compiled or generated module
        tree = ast.parse(content)
        for node in ast.walk(tree):
            if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):  # a docstring
                node.value = ast.Constant("")
        texts = frozenset(str(node.value) for node in ast.walk(tree) if isinstance(node, ast.Constant))
        names = filter(str.isidentifier, texts) if b"import_module" in content else ()
        imported = frozenset((*_imports(tree, package), *filter(_DOTTED_NAME.fullmatch, texts), *names))
        return ascii(_canonical(tree)).encode(), texts, imported
    return content, frozenset(), frozenset()


def _canonical(node: object) -> object:
    """Return a syntax tree as plain values. `ast.dump` and `ast.unparse` differ between Python versions."""
    if isinstance(node, ast.AST):
        fields = {name: _canonical(value) for name, value in ast.iter_fields(node) if value not in (None, [])}
        return type(node).__name__, fields
    return [_canonical(item) for item in node] if isinstance(node, list) else node


def _module_files(name: str) -> Iterator[tuple[Path, Path]]:
    """Yield the import root and the file of each module and package along a dotted name."""
    parts = re.split(r"[.:]", name)
    for root, top in code_of(parts[0]):
        stems = [root.joinpath(*parts[:depth]) for depth in range(1, len(parts) + 1)]
        endings = (*all_suffixes(), "/__init__.py")
        files = [top, *(Path(f"{stem}{ending}") for stem in stems for ending in endings)]
        yield from ((root, file) for file in files if os.path.isfile(file))


def _imports(tree: ast.AST, package: tuple[str, ...]) -> Iterator[str]:
    """Yield the dotted names that a module of ``package`` imports."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            parent = package[: len(package) + 1 - node.level] if node.level else ()
            yield from (".".join(filter(None, (*parent, node.module, alias.name))) for alias in node.names)
