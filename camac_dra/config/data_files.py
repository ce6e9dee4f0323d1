"""The data files and the source files that a configuration names, and their digests."""

import ast
import glob
import hashlib
import os
import re
import stat
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import all_suffixes
from itertools import chain, islice
from pathlib import Path
from typing import Any

from camac_dra.config.code_settings import find_code_settings, iter_strings
from camac_dra.config.schema import Config
from camac_dra.config.schema.base import UNIMPORTABLE
from camac_dra.utils.imports import CODE_SETTINGS
from camac_dra.utils.upload.manifest import MAX_COMPARED_BYTES, MAX_COMPARED_FILES, file_digest
from camac_dra.utils.upload.texts import possible_paths
from camac_dra.utils.upload.user_code import code_of, is_users, top_level_module

_DOTTED_NAME = re.compile(r"[A-Za-z_]\w*([.:]\w+)+")  # as for importlib, or in a registry
_FILE_NAME = re.compile(r"(?![*/]\W)[\w ./~*-]{1,200}\.[A-Za-z]\w*")


def data_files(config: Config) -> list[str]:
    """Return the paths of the data files, such as traces and graphs, that the environment reads."""
    return _find_files(config.environment.model_dump(include={"dynamics", "topology_options"}))


def data_digests(config: Config) -> dict[str, str]:
    """Return the SHA-256 digest of each data file of a configuration, by path."""
    return {path: file_digest(path) for path in data_files(config)}


def input_digests(config: Config) -> dict[str, str]:
    """Return the digests of a configuration's data files, its options' files and its code, by path."""
    return option_digests(config) | data_digests(config) | code_digests(config)


def option_digests(config: Config) -> dict[str, str]:
    """Return the digests of the files and folders that the user's code or its options name, by path.

    The contents of folders and the matches of patterns are included, except hidden ones. Any may be outputs.
    If these exceed `MAX_COMPARED_BYTES`, only their sizes count.
    """
    digests = {}
    options = [config.value_at(name) for name in chain(*CODE_SETTINGS.values())]
    for text in sorted({*possible_paths(options), *paths_in_code(config)}):
        found = _paths_named_by(os.path.expanduser(text))
        is_large = len(found) > 1 and sum(status.st_size for status in found.values()) > MAX_COMPARED_BYTES
        for path, status in found.items():
            with suppress(OSError):  # unreadable, or a temporary file
                if stat.S_ISDIR(status.st_mode) and os.listdir(path):  # an empty one awaits outputs
                    digests[path] = _listing_digest(path)
                elif stat.S_ISREG(status.st_mode):
                    digests[path] = str(status.st_size) if is_large else file_digest(path)
    return digests


def _paths_named_by(text: str) -> dict[str, os.stat_result]:
    if not text.strip("./*") or "\0" in text:  # a decimal point, a separator or a wildcard
        return {}
    if text.isidentifier() and glob.glob("*.py", root_dir=text):  # a word such as "test" resembles a package
        return {}
    inside = os.path.join(glob.escape(text), "**") if os.path.isdir(text) else text
    named = os.path.dirname(text) if "*" in text else text  # a pattern's folder shows new matches
    found = {}
    for path in (named, *islice(glob.iglob(inside, recursive=True), MAX_COMPARED_FILES)):
        if "__pycache__" not in path:
            with suppress(OSError):
                found[os.path.normpath(path)] = os.stat(path)
    return found


def _listing_digest(folder: str) -> str:
    names = sorted({*glob.glob("*", root_dir=folder)} - {"__pycache__"})
    return hashlib.sha256(repr(names).encode()).hexdigest()


def _find_files(value: Any) -> list[str]:
    if isinstance(value, Mapping):
        return [file for part in value.values() for file in _find_files(part)]
    return [os.fspath(value)] if isinstance(value, str | Path) and os.path.isfile(value) else []


def replaced(settings: Any, paths: Mapping[str, str]) -> Any:
    """Return a copy of nested settings with new file paths. ``paths`` maps each old path to its new one."""
    if isinstance(settings, Mapping):
        return {name: replaced(value, paths) for name, value in settings.items()}
    return paths.get(settings, settings) if isinstance(settings, str) else settings


# Code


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
