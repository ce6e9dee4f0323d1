"""The names by which settings, files and conflict resolvers know a simulator's resources and agents.

A simulator may use any hashable value, while a configuration stores text. Equal values have one name, in
every process: ``(np.int64(1), 2.0)`` and the named tuple ``Cell(x=1, y=2)`` are both ``(1, 2)``.
"""

import ast
import re
from collections.abc import Hashable, Iterable
from enum import Enum
from functools import lru_cache

import numpy as np

_ADDRESS = re.compile(r" at 0x[0-9a-fA-F]+")  # in the default repr of an object
_ENUM_REPR = re.compile(r"<(\w+\.\w+): [^<>]*>")  # as in <Machine.SAW: 1>
# Other text is left as it is, because Python would read 1_12 and 11_2, or 1.1 and 1.10, as one number.
_SPELLS_VALUE = re.compile(r".*[(\[{,].*|-?\d+\.0|True|False")


def canonical_name(value: Hashable) -> str:
    """Return the name of a resource or an agent. A string is its own name."""
    if isinstance(value, str):
        return str.__str__(value)  # of an enum's member, its value
    if isinstance(value, np.generic | int | float | tuple | frozenset | Enum):
        return _literal(value)
    return respelled(str(value))


def has_portable_name(value: Hashable) -> bool:
    """Return whether other processes give ``value`` the same name, which rules out an address in memory."""
    return isinstance(value, str) or not _ADDRESS.search(canonical_name(value))


def _literal(value: object) -> str:
    """Return the name of a value as a part of a tuple, where a string has quotes."""
    if isinstance(value, np.generic):
        value = value.item()
    if isinstance(value, str):
        return str.__repr__(value)
    if isinstance(value, int) or (isinstance(value, float) and value.is_integer()):
        return repr(int(value))
    if isinstance(value, float):
        return repr(float(value))
    if isinstance(value, tuple):
        return _tuple_name([_literal(part) for part in value])
    if isinstance(value, frozenset):
        return _set_name([_literal(part) for part in value])
    if isinstance(value, Enum):
        return f"{type(value).__name__}.{value.name}"
    return respelled(repr(value))


def _tuple_name(parts: list[str]) -> str:
    if len(parts) == 1:
        return f"({parts[0]},)"
    return f"({', '.join(parts)})"


def _set_name(parts: list[str]) -> str:
    if not parts:
        return "frozenset()"
    return f"frozenset({{{', '.join(sorted(parts))}}})"  # a set's own order depends on the hash seed


@lru_cache(maxsize=4096)  # a resolver needs the names in every step
def respelled(text: str) -> str:
    """Return the `canonical_name` of the value that ``text`` spells, or else ``text``. No code runs.

    Spaces and the kind of quotes do not matter, a list is a tuple, and a word needs no quotes. So
    ``[dock,1]`` and ``('dock', np.int64(1))`` both give ``('dock', 1)``.
    """
    source = _ENUM_REPR.sub(r"\1", text)
    if not _SPELLS_VALUE.fullmatch(source):
        return source
    try:
        return _expression_name(ast.parse(source, mode="eval").body, source)
    except SyntaxError, ValueError, RecursionError, MemoryError:  # the last two for very deep nesting
        return text


def _expression_name(node: ast.expr, source: str) -> str:
    """Return the `_literal` of the value that a part of ``source`` spells, or raise `ValueError`."""
    match node:
        case ast.Tuple(parts) | ast.List(parts):
            return _tuple_name([_expression_name(part, source) for part in parts])
        case ast.Set(parts) | ast.Call(ast.Name("frozenset"), [ast.Set(parts)]):
            return _set_name([_expression_name(part, source) for part in parts])
        case ast.Call(ast.Attribute(ast.Name("np")), [number]):
            return _expression_name(number, source)
        case ast.Call(ast.Name() | ast.Attribute() as kind, positional, named):  # as a dataclass prints
            arguments = [_expression_name(part, source) for part in positional]
            arguments += [f"{part.arg}={_expression_name(part.value, source)}" for part in named]
            return f"{ast.unparse(kind)}({', '.join(arguments)})"
        case ast.Attribute(ast.Name("np"), "True_" | "False_" as flag):
            return _literal(flag == "True_")
        case ast.Attribute():  # a member of an enum
            return ast.unparse(node)
        case ast.Name(word):
            return word if word in ("inf", "nan") else repr(word)
    value = ast.literal_eval(node)
    if isinstance(value, int) and "_" in (digits := ast.get_source_segment(source, node) or ""):
        return repr(digits)  # a word such as 1_12
    return _literal(value)


def spellings_of(value: Hashable) -> list[str]:
    """Return the `respelled` texts that stand for ``value``: its name, and then how it prints."""
    spellings = [canonical_name(value), respelled(str(value))]
    if not isinstance(value, str):
        spellings.append(respelled(repr(value)))
    if isinstance(value, Enum):
        spellings += [f"{type(value).__name__}.{value.name}", str(value.name)]
    return spellings


class Names:
    """Finds which of some texts, such as the keys of a setting, stands for a value.

    Of two texts that spell the same value, the later one counts, as an override does.
    """

    def __init__(self, texts: Iterable[str]) -> None:
        self._texts = dict.fromkeys(texts)
        self._by_spelling = {respelled(text): text for text in self._texts}

    def find(self, value: Hashable) -> str | None:
        """Return the text that stands for ``value``, or None. A string is best matched by itself."""
        if isinstance(value, str) and (name := canonical_name(value)) in self._texts:
            return name
        found = (self._by_spelling.get(spelling) for spelling in spellings_of(value))
        return next((text for text in found if text is not None), None)
