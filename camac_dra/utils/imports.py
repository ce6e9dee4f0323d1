"""Imports the code that settings name, and refuses names that come from an untrusted run.

A name in a stored run is never imported while the run's settings are validated (`importing_only`). If the
user does not trust it, it then stays an `UntrustedName` wherever the configuration goes.
"""

import importlib
import re
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any

from camac_dra.utils.errors import CheckpointError, ConfigurationError
from camac_dra.utils.upload.local_files import check_installed

# Every setting that can name code, mapped to the settings that hold the options for that code. The options
# matter because the code may import paths given in them. No other setting can import users' code.
CODE_SETTINGS: dict[str, tuple[str, ...]] = {
    "environment.factory": (
        "environment.factory_options",
        "environment.validation_options",
        "environment.test_options",
    ),
    "environment.baselines": (),
    "environment.topology": (),
    "environment.claims": (),
    "environment.reward_fn": (),
    "environment.mechanism": (),
    "coordination.conflict_resolver": (),
    "environment.dynamics.kind": ("environment.dynamics.options",),
    "model.type": ("model.options",),
    "model.body": (),
}
# Those that keep a callable as it is. In the others, it becomes its `portable_path`.
FUNCTIONS = (
    ("environment", "reward_fn"),
    ("environment", "mechanism"),
    ("coordination", "conflict_resolver"),
)
SCRIPT = "__main__."  # prefix of the path of a class or function in a script or notebook
LOCAL = f"{SCRIPT}_local."  # prefix of a path that leads nowhere, so that its code must be given again
HOW_TO_TRUST = "To trust the whole checkpoint, pass --trust (in Python: trust=True)"
_PACKAGE = "camac_dra."

_allowed_names: ContextVar[frozenset[str] | None] = ContextVar("allowed_names", default=None)


class UntrustedName(str):
    """The name of code in a stored run, which cannot be imported. It survives copying and pickling."""


class ScriptPath(str):
    """A dotted path that holds its class or function, which other processes cannot import.

    It survives validation. Cloudpickle sends the ``target`` along by value, while files store only the text.
    """

    target: Callable[..., Any]

    @classmethod
    def of(cls, path: str, target: Callable[..., Any]) -> ScriptPath:
        """Return ``path`` with ``target`` attached, so that `import_object` works in any process."""
        script_path = cls(path)
        script_path.target = target
        return script_path


def portable_path(code: Callable[..., Any]) -> str:
    """Return the dotted path of a class or function: a `ScriptPath` unless other processes can import it."""
    path = f"{getattr(code, '__module__', None)}.{getattr(code, '__qualname__', None)}"
    if is_at_path(code, path):
        if not path.startswith(SCRIPT):
            return path
        module = getattr(sys.modules["__main__"].__spec__, "name", "__main__")  # its own with python -m
        return ScriptPath.of(f"{module}.{path.removeprefix(SCRIPT)}", code)
    name = re.sub(r"\W", "", getattr(getattr(code, "func", code), "__name__", type(code).__name__))
    return ScriptPath.of(_assigned_path(code) or f"{LOCAL}{name}", code)


def _assigned_path(code: Callable[..., Any]) -> str | None:
    """Return where a module stores a callable, such as a class from ``make_multi_agent``.

    Ray's own modules come first, since every node has them, and the script comes last. A module whose top
    level is still running counts as the script, because its variables may yet change.
    """
    stack = traceback.walk_stack(sys._getframe())
    running = {frame.f_globals.get("__name__") for frame, _ in stack if frame.f_code.co_name == "<module>"}
    paths = [  # a module comes after those that it has imported
        f"{LOCAL}{name}" if module_name in running - {"__main__"} else f"{module_name}.{name}"
        for module_name, module in list(sys.modules.items())
        for name, value in list(getattr(module, "__dict__", {}).items())
        if value is code and name.strip("_")  # a prompt keeps its last results in _ and __
    ]
    return min(paths, key=lambda path: (path.startswith("__"), not path.startswith("ray.")), default=None)


def with_code_paths(value: Any, path: str = "") -> Any:
    """Return settings, nested or by dotted path, with the `portable_path` of objects in `CODE_SETTINGS`."""
    if path in CODE_SETTINGS and tuple(path.split(".")) not in FUNCTIONS:
        if isinstance(value, list | tuple):
            return [portable_path(code) if callable(code) else code for code in value]
        return portable_path(value) if callable(value) else value
    if isinstance(value, Mapping) and any(f".{name}".startswith(f".{path}") for name in CODE_SETTINGS):
        return {key: with_code_paths(entry, f"{path}.{key}".lstrip(".")) for key, entry in value.items()}
    return value


@contextmanager
def importing_only(names: Iterable[str]) -> Iterator[None]:
    """Refuse to import anything but ``names`` and this package's own code in the block."""
    with _allowed_names.set(frozenset(names)):
        yield


def check_importable(name: str, setting: str) -> None:
    """Check that the code called ``name`` may be imported. Call this before a library imports it.

    ``setting`` is the setting that holds the name, or a command-line option such as ``--plant``.

    Raises:
        CheckpointError: the name comes from a stored run, and is not trusted.
        LookupError: the setting is missing from `CODE_SETTINGS`, so nothing has checked its stored value.
    """
    is_marked = isinstance(name, UntrustedName)
    if isinstance(name, ScriptPath) or (name.startswith(_PACKAGE) and not is_marked):
        return
    if setting not in CODE_SETTINGS and not setting.startswith("--"):
        raise LookupError(f"{setting}: must be listed in CODE_SETTINGS before it can import {name!r}")
    allowed = _allowed_names.get()
    if is_marked or (allowed is not None and name not in allowed):
        raise CheckpointError(
            f"{setting}: {name!r} is needed here, but it or its options come from a checkpoint that is not "
            f"trusted. {HOW_TO_TRUST}"
        )


def import_object(path: str, setting: str) -> Any:
    """Return the object at a dotted path, each part of which is a module or an attribute.

    Raises the errors of `check_importable`, and whatever the import raises.
    """
    check_importable(path, setting)
    if isinstance(path, ScriptPath):
        return path.target
    check_installed(path)
    with exit_as_error():
        return _resolve(path)


@contextmanager
def exit_as_error() -> Iterator[None]:
    """Raise `RuntimeError` if the block's code exits or is cancelled, as a worker would seem lost."""
    try:
        yield
    except SystemExit as error:
        if hasattr(error, "ray_terminate_msg"):  # Ray's answer to SIGTERM
            raise
        raise RuntimeError(f"called sys.exit({error.code!r})").with_traceback(error.__traceback__) from None
    except getattr(sys.modules.get("asyncio"), "CancelledError", ()) as error:  # a BaseException
        raise RuntimeError("raised asyncio.CancelledError").with_traceback(error.__traceback__) from None


def check_not_importing() -> None:
    """Raise `ConfigurationError` within `import_object`, where a script's top level runs once more."""
    if any(frame.f_code is import_object.__code__ for frame, _ in traceback.walk_stack(None)):
        raise ConfigurationError(
            'its module calls camac_dra when it is imported. Put the call under `if __name__ == "__main__":`'
        )


def is_defined_in_script(path: str) -> bool:
    """Return whether ``path`` is the own name of a class or function of this script, and not a variable's."""
    try:
        return f"{SCRIPT}{_resolve(path).__qualname__}" == path
    except ImportError, AttributeError:
        return False


def is_at_path(value: object, path: str) -> bool:
    """Return whether ``path``, which names the module that defined ``value``, leads back to it."""
    try:
        return _resolve(path) is value
    except ImportError, AttributeError:
        return False


def _resolve(path: str) -> Any:
    parent, _, name = path.rpartition(".")
    try:
        owner = importlib.import_module(parent)
    except ModuleNotFoundError as error:
        if "." not in parent or not f"{parent}.".startswith(f"{error.name}."):  # a module that it needs
            raise
        try:
            owner = _resolve(parent)  # a class, or a module that its package exports as an attribute
        except AttributeError:
            raise error from None
        return getattr(owner, name)
    with suppress(ImportError):  # unless the whole path is a module
        importlib.import_module(path)
    return getattr(owner, name)
