"""Parse and write YAML by the rules of version 1.2, rejecting duplicate keys.

PyYAML follows YAML 1.1, in which ``1e-3`` is a string, ``no`` is false, ``010`` is eight and ``2019-05-01``
is a date. In this module, ``1e-3`` is a number, ``010`` is ten, and ``no`` and ``2019-05-01`` are strings.
"""

import re
from collections.abc import Callable, Iterator
from typing import Any

import yaml

from camac_dra.config.schema.base import shown
from camac_dra.config.schema.python_values import KEY_TAGS, add_constructors, add_representers
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.imports import ScriptPath

MAX_DIGITS = 100  # longer integers are rejected without being parsed
MAX_NODES = 200_000  # with aliases expanded: a small file can expand to billions
MAX_DEPTH = 50

TEXT = "tag:yaml.org,2002:str"
_RESOLVERS = (
    ("tag:yaml.org,2002:null", r"~|null|Null|NULL|", ["~", "n", "N", ""]),
    ("tag:yaml.org,2002:bool", r"true|True|TRUE|false|False|FALSE", list("tTfF")),
    ("tag:yaml.org,2002:int", r"[-+]?[0-9][0-9_]*|0o[0-7]+|0x[0-9a-fA-F]+", list("-+0123456789")),
    (
        "tag:yaml.org,2002:float",
        r"[-+]?(\.[0-9]+|[0-9][0-9_]*(\.[0-9_]*)?)([eE][-+]?[0-9]+)?|[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)",
        list("-+0123456789."),
    ),
    ("tag:yaml.org,2002:merge", r"<<", ["<"]),
)


class _Loader(yaml.SafeLoader):
    """A loader that resolves scalars as YAML 1.2 does and rejects duplicate keys."""

    yaml_implicit_resolvers: dict[Any, Any] = {}  # noqa: RUF012 (PyYAML copies it on the first addition)

    def compose_mapping_node(self, anchor: Any) -> yaml.MappingNode:
        """Read a mapping. In ``{(1, 2): 3}`` the key is ``(1, 2)``, although YAML ends a key at a comma."""
        node = super().compose_mapping_node(anchor)
        entries: list[tuple[yaml.Node, yaml.Node]] = []
        for key, value in node.value:
            if entries and _is_open_key(*entries[-1]) and node.flow_style and isinstance(key.value, str):
                start, _ = entries.pop()
                key = yaml.ScalarNode(TEXT, f"{start.value}, {key.value}", start.start_mark, key.end_mark)
            entries.append((key, value))
        node.value = entries
        return node

    def construct_object(self, node: yaml.Node, deep: bool = False) -> Any:
        """Construct a node's value; if its text is invalid for its tag, raise an error with its position."""
        try:
            return super().construct_object(node, deep)
        except (ArithmeticError, AttributeError, LookupError, TypeError, ValueError) as error:
            value_text = shown(node.value) if isinstance(node, yaml.ScalarNode) else "this collection"
            kind = node.tag.replace("tag:yaml.org,2002:", "!!")
            reason = (
                str(error)
                if isinstance(error, ConfigurationError)
                else f"{value_text} is not a valid value for the YAML type {kind}"
            )
            raise yaml.constructor.ConstructorError(None, None, reason, node.start_mark) from None

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        """Construct a mapping, and reject duplicate keys, of which PyYAML would keep the last."""
        first: dict[Any, int] = {}
        for key, _ in node.value:
            if key.tag == "tag:yaml.org,2002:merge":
                continue
            name = self.construct_object(key, deep=True)
            try:
                is_duplicate = name in first
            except TypeError:
                problem = f"a key must be hashable, got {shown(name)}"
                raise yaml.constructor.ConstructorError(None, None, problem, key.start_mark) from None
            if is_duplicate:
                problem = f"duplicate key {name!r}. It first appears on line {first[name]}"
                raise yaml.constructor.ConstructorError(None, None, problem, key.start_mark)
            first[name] = key.start_mark.line + 1
        return super().construct_mapping(node, deep)

    def construct_int(self, node: yaml.ScalarNode) -> int:
        """Parse an integer. As in YAML 1.2, a leading zero does not mean octal; underscores are ignored."""
        text = str(self.construct_scalar(node)).replace("_", "")
        return parse_int(text, 0 if re.match("0[xo]", text) else 10)


def _is_open_key(key: yaml.Node, value: yaml.Node) -> bool:
    """Return whether a key without a value ends inside parentheses."""
    return isinstance(key.value, str) and value.value == "" and key.value.count("(") > key.value.count(")")


class _Dumper(yaml.SafeDumper):
    """A dumper that quotes any string that YAML 1.1 or 1.2 would read as another type."""

    def ignore_aliases(self, data: Any) -> bool:
        """Disable YAML anchors and aliases, so that a repeated object is written in full each time."""
        return True

    def represent_text(self, text: str) -> yaml.ScalarNode:
        """Return the YAML node for a string, escaping any unprintable characters and line breaks."""
        style = None if text.isprintable() else '"'
        return self.represent_scalar(TEXT, text, style=style)


for _tag, _pattern, _first in _RESOLVERS:
    _Loader.add_implicit_resolver(_tag, re.compile(rf"(?:{_pattern})\Z"), _first)
    _Dumper.add_implicit_resolver(_tag, re.compile(rf"(?:{_pattern})\Z"), _first)
_Dumper.add_representer(str, _Dumper.represent_text)
_Dumper.add_representer(ScriptPath, lambda dumper, path: dumper.represent_text(str(path)))
_Loader.add_constructor("tag:yaml.org,2002:int", _Loader.construct_int)
add_constructors(_Loader)


class _ExactDumper(_Dumper):
    """A dumper that tags tuples, arrays and the other values of ``python_values.py``."""


add_representers(_ExactDumper)


def parse_int(text: str, base: int = 10) -> int:
    """Parse an integer; raise `ConfigurationError` unless its magnitude is below 2^63."""
    if len(text) <= MAX_DIGITS and abs(number := int(text, base)) < 2**63:
        return number
    raise ConfigurationError(f"an integer with {len(text)} digits is too large. Integers must be below 2^63")


def parse_yaml(
    text: str,
    name: str,
    places: dict[str, str] | None = None,
    retype: Callable[[yaml.Node], None] | None = None,
) -> Any:
    """Parse a YAML document, and record the line of each setting in ``places`` by dotted path.

    ``retype`` is called with the root node, and may change the tags of scalars before they are converted.

    Raises:
        ConfigurationError: the text is malformed, has a duplicate key, or is too deep or too large.
    """
    try:
        loader = _Loader(text)
        node = loader.get_single_node()
        if node is None:
            return None
        for count, (path, line) in enumerate(_walk(node, "", 0)):
            if count > MAX_NODES:
                raise ConfigurationError(
                    f"{name}: is too large. It has more than {MAX_NODES} entries, including those repeated "
                    "by YAML aliases (*name)"
                )
            if places is not None:
                places.setdefault(path, f"line {line}")
        if retype is not None:
            retype(node)
        return loader.construct_document(node)
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        where = f", line {mark.line + 1}, column {mark.column + 1}" if mark else ""
        raise ConfigurationError(f"{name}{where}: not valid YAML: {error.problem or error.context}") from None
    except yaml.YAMLError as error:
        raise ConfigurationError(f"{name}: not valid YAML: {error}") from None
    except RecursionError:
        raise ConfigurationError(f"{name}: is nested more than {MAX_DEPTH} levels deep") from None


def plain_tag(text: str) -> str:
    """Return the YAML type tag that ``text`` would get if it were written without quotes.

    For example, ``abc`` gets the string tag (`TEXT`), and ``null`` gets the null tag.
    """
    return str(_Loader("").resolve(yaml.ScalarNode, text, (True, False)))


def dump_yaml(data: Any) -> str:
    """Return data as YAML that ``parse_yaml`` reads back with the same types; keys keep their order."""
    return yaml.dump(data, Dumper=_ExactDumper, sort_keys=False, allow_unicode=True, width=100)


def inline_yaml(value: Any, *, exact: bool = False) -> str:
    """Return one value as YAML on one line. Tuples become lists, unless ``exact`` is set."""
    dumper = _ExactDumper if exact else _Dumper
    text = yaml.dump(
        value, Dumper=dumper, default_flow_style=True, sort_keys=False, allow_unicode=True, width=10**6
    )
    return text.removesuffix("\n").removesuffix("\n...")


def _walk(node: yaml.Node, path: str, depth: int) -> Iterator[tuple[str, int]]:
    if depth > MAX_DEPTH:
        raise RecursionError
    if isinstance(node, yaml.MappingNode):
        for key, value in node.value:
            is_name = isinstance(key, yaml.ScalarNode)
            if not is_name and key.tag not in KEY_TAGS:
                problem = f"a key must be a name, got a {'list' if key.id == 'sequence' else key.id}"
                raise yaml.constructor.ConstructorError(None, None, problem, key.start_mark)
            name = key.value if is_name else key.tag
            child_path = f"{path}.{name}" if path else name
            yield child_path, key.start_mark.line + 1
            yield from _walk(key, child_path, depth + 1)
            yield from _walk(value, child_path, depth + 1)
    elif isinstance(node, yaml.SequenceNode):
        for i, value in enumerate(node.value):
            yield f"{path}.{i}", value.start_mark.line + 1
            yield from _walk(value, f"{path}.{i}", depth + 1)
