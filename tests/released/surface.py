"""What programs written against this project rely on: names, arguments, commands, settings, files of a run.

``surface.json`` holds all that was ever offered. From the project's folder::

    python -m tests.released.surface add [RUN]     add what is new today
    python -m tests.released.surface check [RUN]   list what is gone or not stored yet; exit code 1 if any is

``add`` never takes anything out, so it cannot hide that something released is gone. RUN is a folder that a
training has just written, whose files are compared too.
"""

from __future__ import annotations

import argparse
import importlib
import inspect
import json
import math
import os
import pkgutil
import re
import runpy
import sys
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

from camac_dra.migrations.names import MOVED

ROOT = Path(__file__).resolve().parents[2]
STORED = Path(__file__).with_name("surface.json")
# Parts of a description that have a rule of their own, see `missing`; no argument has such a name.
REQUIRED = "must be given"  # arguments
BY_PLACE = "by place"  # arguments that may be given without their names, in order
LEAST, MOST = "at least", "at most"  # (number or null, whether it is excluded itself)


def surface(run: Path | None = None) -> dict[str, Any]:
    """Return today's surface; with the folder of a ``run``, the files in it too."""
    found = {"commands": commands(), "names": names(), "settings": settings()}
    return found if run is None else {**found, "files": files(run)}


# What there is today


def names() -> dict[str, Any]:
    """Describe the names in each ``__all__``, the imports of the docs and examples, and moved names."""
    package = importlib.import_module("camac_dra")
    below = [module.name for module in pkgutil.walk_packages(package.__path__, "camac_dra.") if module.ispkg]
    public = {(name, one) for name in below for one in getattr(importlib.import_module(name), "__all__", ())}
    for page in (ROOT / "README.md", *(ROOT / "docs").rglob("*.md"), *(ROOT / "examples").glob("*.py")):
        for module, listed in re.findall(r"^from (camac_dra[\w.]*) import ([\w, ]+)", page.read_text(), re.M):
            public |= {(module, name.split(" as ")[0].strip()) for name in listed.split(",")}
    public |= {(old, name) for old, new in MOVED.items() for names in new.values() for name in names.split()}
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        found = {
            f"{module}.{name}": getattr(importlib.import_module(module), name, None)
            for module, name in public
        }
    return {name: described(thing) for name, thing in found.items() if thing is not None}


def described(thing: Any) -> dict[str, Any]:
    """Describe how something is called, the keys of a mapping, and the public members of a class."""
    found = signature(thing) if callable(thing) else {}
    if hasattr(thing, "keys") and not isinstance(thing, type):
        found["keys"] = sorted(map(str, thing))
    members: set[str] = set()
    for kind in getattr(thing, "__mro__", ()):
        if kind.__module__.startswith("camac_dra"):
            assigned = re.findall(r"self\.([a-z]\w*)(?:: [^=\n]+)? = ", inspect.getsource(kind))
            members |= {*vars(kind), *getattr(kind, "__annotations__", ()), *assigned}
    public = {name: getattr(thing, name, None) for name in members if name[0] != "_"}
    if public:
        found["members"] = {
            name: signature(member) if inspect.isroutine(member) else {} for name, member in public.items()
        }
    return found


def signature(function: Any) -> dict[str, Any]:
    """Describe the arguments of a function or class; nothing where Python does not know them."""
    try:
        given = [one for one in inspect.signature(function).parameters.values() if one.name != "self"]
    except (TypeError, ValueError):
        return {}
    single = [one for one in given if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)]
    return {
        "accepts": [one.name for one in given],
        BY_PLACE: [one.name for one in single if one.kind is not one.KEYWORD_ONLY],
        REQUIRED: [one.name for one in single if one.default is one.empty],
        "defaults": {
            one.name: re.sub(r" at 0x\w+", "", repr(one.default))
            for one in single
            if one.default is not one.empty
        },
    }


class _Caught(BaseException):
    """Carries a parser out of its program before that does anything."""


def _catch(parser: argparse.ArgumentParser, *_: Any, **__: Any) -> Any:
    raise _Caught(parser)


def commands() -> dict[str, Any]:
    """Describe the arguments of all programs and their subcommands."""
    found = {}
    programs = ["camac_dra.run", "camac_dra.utils", *sorted((ROOT / "experiments").glob("*.py"))]
    for program in programs:
        run = runpy.run_path if isinstance(program, Path) else runpy.run_module
        name = str(program.relative_to(ROOT)) if isinstance(program, Path) else program
        with (
            mock.patch.object(argparse.ArgumentParser, "parse_known_args", _catch),
            mock.patch.object(argparse.ArgumentParser, "parse_args", _catch),
            mock.patch.object(sys, "argv", [name, "doctor"]),
        ):
            try:
                run(str(program), run_name="__main__")
            except _Caught as caught:
                for command, parser in _subcommands(caught.args[0]).items():
                    found[f"{name} {command}".strip()] = _options(parser)
    return found


def _subcommands(parser: argparse.ArgumentParser) -> dict[str, argparse.ArgumentParser]:
    below = [action for action in parser._actions if isinstance(action, argparse._SubParsersAction)]
    return dict(below[0].choices) if below else {"": parser}


def _options(parser: argparse.ArgumentParser) -> dict[str, Any]:
    options = {
        option: action for action in parser._actions for option in action.option_strings or [action.dest]
    }
    return {
        REQUIRED: [option for option, action in options.items() if action.required],
        "options": {
            option: {
                "type": None if action.type is os.path.expanduser else getattr(action.type, "__name__", None),
                "choices": list(action.choices or ()),
                "default": str(action.default).replace(f"{ROOT}/", ""),
                "nargs": action.nargs,
            }
            for option, action in options.items()
        },
    }


def settings() -> dict[str, Any]:
    """Describe each setting: the types, choices and range that it takes, and its default."""
    from camac_dra.utils.schema.catalog import settings as known

    return {path: _accepted(node) for path, node in known().items()}


def _accepted(node: dict[str, Any]) -> dict[str, Any]:
    options = node.get("anyOf", [node])
    choices = [option.get("enum", [option["const"]] if "const" in option else []) for option in options]
    return {
        "types": sorted({option["type"] for option in options if "type" in option}),
        "choices": [choice for listed in choices for choice in listed],
        "default": node.get("default"),
        LEAST: _bound(options, "minimum", "exclusiveMinimum"),
        MOST: _bound(options, "maximum", "exclusiveMaximum"),
    }


def _bound(options: list[dict[str, Any]], inclusive: str, exclusive: str) -> list[Any]:
    for option in options:
        for name in (inclusive, exclusive):
            if name in option:
                return [option[name], name == exclusive]
    return [None, False]


def files(run: Path) -> dict[str, Any]:
    """List the files of a run, with the names in those that are JSON, and the columns of tables."""
    found: dict[str, Any] = {}
    for path in sorted({*run.rglob("*.*")} - {*run.glob("pictures/*")}):
        name = re.sub(r"\d{6,}|tfevents.*", "*", path.relative_to(run).as_posix())
        if path.suffix == ".json":
            found[name] = _names_in(json.loads(path.read_text()))
        else:
            found[name] = path.read_text().splitlines()[0].split(",") if path.suffix == ".csv" else {}
    return found


def _names_in(data: Any) -> dict[str, Any]:
    """Return the names in JSON data, of a list those of its first entry."""
    if isinstance(data, list) and data:
        return _names_in(data[0])
    if not isinstance(data, dict):
        return {}
    return {name: {} if name == "packages" else _names_in(value) for name, value in data.items()}


# Then and now


def missing(then: Any, now: Any, path: str) -> Iterator[str]:
    """Yield what a program that relies on ``then`` misses ``now``, a line each."""
    name = path.rpartition(": ")[2]
    if name == REQUIRED:
        yield from (f"{path}: {one}, which was not" for one in now if one not in then)
    elif name in (LEAST, MOST):
        if _excludes(then, name) < _excludes(now, name):
            yield f"{path}: was {then[0]}, is {now[0]}"
    elif name == BY_PLACE:
        if now[: len(then)] != then:
            yield f"{path}: was {then}, is {now}"
    elif isinstance(then, dict) and isinstance(now, dict):
        yield from (f"{path}: {key} is gone" for key in then if key not in now)
        for key in then.keys() & now.keys():
            yield from missing(then[key], now[key], f"{path}: {key}")
    elif isinstance(then, list) and isinstance(now, list):
        yield from (f"{path}: {one} is gone" for one in then if one not in now)
    elif then != now:
        yield f"{path}: was {then}, is {now}"


def unpinned(then: Any, now: Any, path: str) -> Iterator[str]:
    """Yield the names, arguments and choices that exist ``now`` but are not stored, a line each."""
    if path.rpartition(": ")[2] in (REQUIRED, BY_PLACE, LEAST, MOST):
        return
    if isinstance(now, dict | list) and isinstance(then, type(now)):
        yield from (f"{path}: {one} is not in {STORED.name}; run add" for one in now if one not in then)
    if isinstance(then, dict) and isinstance(now, dict):
        for key in then.keys() & now.keys():
            yield from unpinned(then[key], now[key], f"{path}: {key}")


def _excludes(bound: list[Any], name: str) -> tuple[float, bool]:
    """Return what is the greater, the more numbers a bound excludes."""
    number, itself = bound
    return (-math.inf if number is None else number if name == LEAST else -number), itself


def together(then: Any, now: Any, path: str = "") -> Any:
    """Return ``then`` with what is new ``now``, and all as it was where ``now`` something is missing."""
    if isinstance(then, dict) and isinstance(now, dict):
        both = {key: together(then[key], now[key], f"{path}: {key}") for key in then.keys() & now.keys()}
        return {**then, **now, **both}
    return then if any(missing(then, now, path)) else now


def main() -> int:
    """Add to the stored surface, or compare with it."""
    action, *run = sys.argv[1:]
    today = json.loads(json.dumps(surface(*map(Path, run))))
    stored = json.loads(STORED.read_text()) if STORED.exists() else {}
    if action == "add":
        text = json.dumps(together(stored, today), indent=1, sort_keys=True, ensure_ascii=False)
        STORED.write_text(f"{text}\n", encoding="utf-8")
        return 0
    lines = sorted(
        line for part in stored.keys() & today.keys() for line in missing(stored[part], today[part], part)
    )
    for part in ("commands", "names", "settings"):  # a run's files vary with its results
        lines += sorted(unpinned(stored[part], today[part], part))
    sys.stdout.writelines(f"{line}\n" for line in lines)
    return int(bool(lines))


if __name__ == "__main__":
    sys.exit(main())
