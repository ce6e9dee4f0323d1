"""Find the user's own modules, as opposed to installed libraries and this package."""

import hashlib
import os
import re
import sys
import sysconfig
import traceback
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from pathlib import Path

from camac_dra.utils.upload.manifest import file_digest

OWN_PACKAGE = Path(__file__).resolve().parents[2]
_SCRIPT = "__main__"
_STANDARD_LIBRARY = Path(sysconfig.get_path("stdlib")).resolve()
_FRAMEWORKS = {"camac_dra", "ray", "torch", "numpy", "scipy", "gymnasium"}  # their versions are compared
_DOTTED_NAME = re.compile(r"(?:unimportable:)?([^\W\d]\w*)[.:][\w<]")  # or Gymnasium's module:id


@dataclass(frozen=True)
class UserCode:
    """The user's code that a run needs.

    Attributes:
        import_roots: the folders from which it is imported, in the order of the import path.
        paths: the files of its modules, as far as they are loaded or named.
        packages: the top-level packages and modules that hold those files.
        installed: the top-level modules that every node needs itself, such as a simulator from a wheel.
    """

    import_roots: list[Path]
    paths: set[Path]
    packages: set[Path]
    installed: set[str]


def find_user_code(names: Iterable[str]) -> UserCode:
    """Return the code that dotted ``names`` refer to, and the loaded modules near it. Nothing is imported.

    A loaded module counts if it is below the folder that encloses the current one, below that of a named
    module, or beside the main script. Any other that pip has not installed is listed as installed.
    """
    modules = set(filter(None, map(top_level_module, names)))
    found = [(module, root, path) for module in modules for root, path in code_of(module)]
    named = [(root, path) for _, root, path in found if is_users(path)]
    around = Path.cwd().parent if len(Path.cwd().parts) > 2 else Path.cwd()
    folders = [around, *(root for root, _ in named)]
    script_folder = Path(sys.path[0]).resolve()
    installed = {module for module, _, path in found if _is_installed(str(path))} - _FRAMEWORKS
    loaded = []
    for root, path in _loaded_code():
        if root == script_folder or any(map(root.is_relative_to, folders)):
            loaded.append((root, path))
        else:
            installed.add(path.relative_to(root).parts[0].partition(".")[0])
    order = [Path(entry).resolve() for entry in sys.path]
    roots = {root for root, _ in named + loaded}
    return UserCode(
        sorted(roots, key=lambda root: (order.index(root) if root in order else len(order), root)),
        {path for _, path in named + loaded if path.is_file()},
        {root / path.relative_to(root).parts[0] for root, path in named + loaded},
        installed,
    )


def is_loaded_user_code(name: str) -> bool:
    """Return whether a dotted name is defined in one of the user's own modules that is already imported."""
    parent, _, attribute = name.rpartition(".")
    contents = getattr(sys.modules.get(parent), "__dict__", {})
    is_defined = getattr(contents.get(attribute), "__module__", None) == parent
    return is_defined and "__file__" in contents and is_users(Path(contents["__file__"]).resolve())


def error_location(error: BaseException) -> str:
    """Return `` (FILE, line N)`` for the innermost frame in the user's code, or else outside this package."""
    lines = [(frame.f_code.co_filename, line) for frame, line in traceback.walk_tb(error.__traceback__)]
    outside = [(file, line) for file, line in lines if not file.startswith(str(OWN_PACKAGE))]
    if not outside:
        return ""
    own = [(file, line) for file, line in outside if is_users(Path(file))]
    file, line = (own or outside)[-1]
    return f" ({file}, line {line})"


def top_level_module(name: str) -> str | None:
    """Return the first part of a dotted name, or None if ``name`` is none."""
    match = _DOTTED_NAME.match(name)
    return None if match is None or os.path.exists(name) else match[1]


def code_of(module: str) -> Iterator[tuple[Path, Path]]:
    """Yield the import root and the path of a top-level module or package."""
    if module == _SCRIPT:  # its definitions are pickled, but may read the files beside it
        script = Path(getattr(sys.modules[_SCRIPT], "__file__", "notebook")).resolve()
        yield script.parent, script
    elif (spec := _find_spec(module)) is not None:
        files = [spec.origin] if spec.has_location and spec.origin else []
        for location in spec.submodule_search_locations or files:
            root = Path(location).parent.resolve()
            path = root / Path(location).name
            if spec.has_location or any(path.rglob("*.py")):  # any folder passes for a namespace package
                yield root, path


def source_digest(module: str) -> str | None:
    """Return a digest of the Python files of a top-level module or package, or None if it is missing."""
    if (spec := _find_spec(module)) is None or spec.origin is None:
        return None
    files = Path(spec.origin).parent.glob("**/*.py" if spec.submodule_search_locations else f"{module}.py")
    return hashlib.sha256("".join(sorted(map(file_digest, files))).encode()).hexdigest()


def _find_spec(module: str) -> ModuleSpec | None:
    try:
        return find_spec(module)
    except ValueError:  # a loaded module without a spec
        return None


def _loaded_code() -> Iterator[tuple[Path, Path]]:
    """Yield the import root and the file of each of the user's loaded modules that its name leads to."""
    for name, module in sys.modules.copy().items():
        file = getattr(module, "__dict__", {}).get("__file__")  # `getattr` would load a lazy module
        if not isinstance(file, str) or name.startswith("__") or _is_installed(file):
            continue
        path = Path(file)
        depth = name.count(".") + (path.stem == "__init__")
        if path.is_file() and depth < len(path.parents):
            relative = path.relative_to(path.parents[depth])
            if relative.parts[0].partition(".")[0] == name.partition(".")[0]:
                root = path.parents[depth].resolve()
                if is_users(root / relative):
                    yield root, root / relative


def is_users(path: Path) -> bool:
    """Return whether a file is neither a library's nor this package's."""
    is_library = _is_installed(str(path)) or path.is_relative_to(_STANDARD_LIBRARY)
    return not (is_library or path.is_relative_to(OWN_PACKAGE))


def _is_installed(file: str) -> bool:
    return "site-packages" in file or "dist-packages" in file
