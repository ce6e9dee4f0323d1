"""The rows of the table of customisations, and the introspection that lists the members to cover.

A member is named ``method`` (an override), ``attribute`` (an assignment) or ``method(argument)``. A module of
rows has a list ``SUBJECTS``, with one `Subject` per class.
"""

import ast
import inspect
import textwrap
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from camac_dra.utils.errors import CamacError


@dataclass(frozen=True)
class Row:
    """One customisation. ``run(True)`` applies it and ``run(False)`` does not; both return the outcome.

    The outcomes must differ, unless the row names the warning or the error that the customisation causes.
    """

    member: str
    run: Callable[[bool], Any]
    warns: str | None = None  # a pattern
    refused: str | None = None  # a pattern
    error: type[Exception] = CamacError


class Reached(BaseException):
    """Raised by an override, to show that the library called it. No handler of errors can swallow it."""


def _reach(*_: Any, **__: Any) -> Any:
    raise Reached


class Subject:
    """The rows of one class.

    ``arguments()`` returns the usual arguments of the constructor, and ``use(instance)`` returns the outcome.
    Each method that adds rows takes another ``use``, and the ``warns`` or ``refused`` of a `Row`.
    """

    def __init__(
        self, owner: type, use: Callable[[Any], Any] = repr, arguments: Callable[[], dict[str, Any]] = dict
    ) -> None:
        self.owner = owner
        self.concrete = owner  # replace it with a subclass if the class is abstract
        self.use = use
        self.arguments = arguments
        self.rows: list[Row] = []
        self.exempt: set[str] = set()

    def build(self, kind: type | None = None, /, **changes: Any) -> Any:
        """Return an instance of the class, or of its subclass ``kind``."""
        return (kind or self.concrete)(**{**self.arguments(), **changes})

    def row(self, member: str, run: Callable[[bool], Any], **expected: Any) -> None:
        """Add a row that the other methods cannot express."""
        self.rows.append(Row(member, run, **expected))

    def constructor(self, use: Any = None, /, **values: Any) -> None:
        """Add a row for each keyword, which passes that argument to the constructor."""
        for name, value in values.items():

            def run(custom: bool, change: dict[str, Any] = {name: value}) -> Any:  # noqa: B006
                return (use or self.use)(self.build(**(change if custom else {})))

            self.row(f"__init__({name})", run)

    def call(self, method: str, usual: dict[str, Any], use: Any = None, /, **values: Any) -> None:
        """Add a row for each keyword, which replaces that argument in a call with the ``usual`` ones.

        ``use(instance, call)`` makes the call and returns the outcome. By default that is the call's result.
        """
        for name, value in values.items():

            def run(custom: bool, change: dict[str, Any] = {name: value}) -> Any:  # noqa: B006
                instance = self.build()

                def call() -> Any:
                    return getattr(instance, method)(**{**usual, **(change if custom else {})})

                return use(instance, call) if use else call()

            self.row(f"{method}({name})", run)

    def assign(self, name: str, value: Any, use: Any = None, *, after: Any = None, **expected: Any) -> None:
        """Add a row that assigns an attribute, optionally ``after(instance)`` has run.

        If ``value`` is a lambda, it is called with the instance, so that each run gets its own object.
        """

        def run(custom: bool) -> Any:
            instance = self.build()
            if after:
                after(instance)
            if custom:
                is_lambda = getattr(value, "__name__", "") == "<lambda>"
                setattr(instance, name, value(instance) if is_lambda else value)
            return (use or self.use)(instance)

        self.row(name, run, **expected)

    def override(self, names: str, use: Any = None, *, by: Any = _reach, **expected: Any) -> None:
        """Add a row for each method in ``names``, which a subclass replaces. ``use`` must not call it itself.

        By default the override ends the run, so the outcome differs only if the library calls it.
        """
        for name in names.split():

            def run(custom: bool, name: str = name) -> Any:
                kind = type("Custom", (self.concrete,), {name: by} if custom else {})
                return (use or self.use)(self.build(kind))

            self.row(name, run, **expected)

    def called_by_users(self, names: str) -> None:
        """Declare methods that are entry points: the caller gets the override, as Python guarantees."""
        self.exempt.update(names.split())

    def results(self, names: str) -> None:
        """Declare attributes that the class writes for users to read. They are no settings."""
        self.exempt.update(names.split())

    def needs_ray(self, names: str) -> None:
        """Declare members that only code inside Ray reads. This table does not show that they count."""
        self.exempt.update(names.split())

    def passed_by_library(self, methods: str) -> None:
        """Declare hooks whose arguments the library passes to the user's code, and not the reverse."""
        calls = tuple(f"{method}(" for method in methods.split())
        self.exempt.update(member for member in members(self.owner) if member.startswith(calls))


def members(owner: type, known: tuple[type, ...] = ()) -> set[str]:
    """Return a class's public methods, their arguments, and its assignable attributes.

    Members are left out if they are inherited from other libraries, or from the ``known`` classes. So are
    properties without a setter, since Python refuses to assign them.
    """
    found: set[str] = set()
    covered = {base for other in known if other in owner.__mro__[1:] for base in other.__mro__}
    for kind in owner.__mro__:
        if kind in covered or not kind.__module__.startswith(("camac_dra.", "tests.")):
            continue
        found |= _assigned(kind) | set(inspect.get_annotations(kind))
        for name, value in vars(kind).items():
            if name == "__annotate_func__":  # Python's own, which a subclass does not inherit
                continue
            if not (isinstance(value, property) and value.fset is None):
                found.add(name)
            if inspect.isfunction(value) or isinstance(value, staticmethod | classmethod):
                found |= {f"{name}({one})" for one in inspect.signature(getattr(owner, name)).parameters}
    public = {member for member in found if not member.startswith("_") or member.startswith("__init__(")}
    return {member for member in public if not member.endswith("(self)")}


def _assigned(kind: type) -> set[str]:
    """Return the attributes of ``self`` that a class's source assigns."""
    nodes = ast.walk(ast.parse(textwrap.dedent(inspect.getsource(kind))))
    stores = (node for node in nodes if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store))
    return {node.attr for node in stores if getattr(node.value, "id", None) == "self"}
