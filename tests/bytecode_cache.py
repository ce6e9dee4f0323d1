"""Spare the workers on real nodes the compilation of this package, which jobs ship without bytecode."""

import _imp
import marshal
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType
from typing import Any


def reuse_bytecode(package: Path) -> None:
    """Make this process and its forks import unchanged copies of a package's modules without compiling."""
    compile_source = SourceFileLoader.source_to_code
    bytecode = {
        path.read_bytes(): marshal.dumps(SourceFileLoader(path.stem, str(path)).get_code(path.stem))
        for path in package.rglob("*.py")
    }

    def source_to_code(loader: SourceFileLoader, source: bytes, path: str, **options: Any) -> CodeType:
        if source not in bytecode:
            return compile_source(loader, source, path, **options)
        code = marshal.loads(bytecode[source])
        _imp._fix_co_filename(code, path)  # as for a .pyc file that has moved
        return code

    SourceFileLoader.source_to_code = source_to_code
