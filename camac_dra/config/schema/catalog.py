"""Metadata about each setting, for error messages, editors and ``docs/settings.md``.

The metadata is read from the JSON schema that pydantic generates, so it always matches the validation rules.
"""

import difflib
from collections.abc import Iterator
from functools import cache
from typing import Any

from pydantic import BaseModel
from pydantic.json_schema import GenerateJsonSchema, NoDefault
from pydantic_core.core_schema import WithDefaultSchema

from camac_dra.config.schema import About, Config, Section
from camac_dra.config.schema.algorithms import ALGORITHM_SPECS
from camac_dra.config.schema.model import NETWORKS, required_settings
from camac_dra.config.schema.yaml_format import inline_yaml

Node = dict[str, Any]  # of a JSON schema

MAX_LISTED = 12  # most names that a message lists when there is no close match
_SCALARS = {"boolean": "true or false", "string": "a string", "null": "null"}
_SIZES = "Define other sizes of the problem as named sets of overrides. Select one with --size NAME."
_RLLIB = "Override settings if training.trainer is rllib. They apply after a size, which may change them."

PAGE = """# Settings

`make configs` generates this page from the fields in `camac_dra/config/schema/`.

Your file only needs the settings that differ from the defaults; [default.yaml](../rllib_configs/default.yaml)
has the most common ones. Paths such as `./demand.csv` are relative to the file, `demand.csv` to the current
folder, and `~/demand.csv` to your home folder. If a setting cannot be null, `null` selects its default.

On the command line, use the dotted name: `--environment.num_agents 20`. Write lists and mappings as in YAML:
`--model.hidden_sizes "[64, 64]"`. Strings are taken literally, except `null` for a setting that can be null:
to name a run `null`, pass `--training.name '"null"'`.

- **It applies only if**: when the condition does not hold, the setting is
  [refused](custom.md#overrides-and-assignments).
  *The learner* is dqn or sac when you train with RLlib's DQN or SAC, and `model.type` otherwise.
  *The network* is `model.body` if set, and `model.type` otherwise. With `training.trainer: own`, conditions
  on `training.algorithm` always hold.
- **On resume**: only settings marked *can change* may be overridden when you resume a run.
"""
TABLE = "| setting | default | value | meaning | on resume |\n|---|---|---|---|---|"


class _WithAllDefaults(GenerateJsonSchema):
    """A JSON schema generator that also records the defaults that come from a ``default_factory``.

    A default that is itself a whole configuration section is left out.
    """

    def get_default_value(self, schema: WithDefaultSchema) -> Any:
        make = schema.get("default_factory")
        value = schema.get("default", NoDefault) if make is None else make()  # type: ignore[call-arg]
        return NoDefault if isinstance(value, BaseModel) else value


def file_schema() -> Node:
    """Return the JSON schema of configuration files, for editors and other tools."""
    schema = Config.model_json_schema(schema_generator=_WithAllDefaults)
    parts = {name: {"$ref": f"#/properties/{name}"} for name in schema["properties"]}
    sections = {"type": "object", "properties": parts, "additionalProperties": False}
    schema["properties"]["rllib"] = {**sections, "type": ["object", "null"], "description": _RLLIB}
    size = {**sections, "properties": {**parts, "rllib": {"$ref": "#/properties/rllib"}}}
    schema["properties"]["sizes"] = {
        "type": "object",
        "description": _SIZES,
        "additionalProperties": size,
    }
    schema["properties"]["about"] = inlined_schema(About)
    head = {"$schema": "https://json-schema.org/draft/2020-12/schema", "title": "CAMAC-DRA configuration"}
    return {**schema, **head}


@cache
def inlined_schema(kind: type[Section]) -> Node:
    """Return the JSON schema of a section, with all references inlined."""
    schema = kind.model_json_schema(schema_generator=_WithAllDefaults)
    return _inline_refs(schema, schema.pop("$defs", {}))


def _inline_refs(node: Any, definitions: Node) -> Any:
    if isinstance(node, list):
        return [_inline_refs(part, definitions) for part in node]
    if not isinstance(node, dict):
        return node
    if "$ref" in node:
        target = definitions[node["$ref"].rpartition("/")[2]]
        # Keys next to the reference take precedence, so a setting's description overrides its class's.
        node = {"about": target.get("description"), **target, **node}
    return {key: _inline_refs(value, definitions) for key, value in node.items() if key != "$ref"}


def alternatives(node: Node) -> list[Node]:
    """Return the alternative types that a JSON schema node allows.

    For a union (``anyOf``), these are the union's members. For any other node, the result is ``[node]``.
    """
    return list(node.get("anyOf", [node]))


def section_of(node: Node) -> Node | None:
    """Return a JSON schema node if it describes a configuration section, and None otherwise.

    An optional section is described by a union of the section and null. For such a union, the member that
    describes the section is returned.
    """
    return next((option for option in alternatives(node) if "properties" in option), None)


def describe_values(node: Node) -> str:
    """Describe in words the values that a JSON schema node accepts.

    An example is "a whole number of at least 1 or null".
    """
    options = alternatives(node)
    if any(option.get("type") in ("array", "object") for option in options):
        options.sort(key=lambda option: option.get("type") != "null")  # "null or a list, each entry a or b"
    *others, last = map(_describe_type, options)
    return "".join(f"{text}{';' * (', each ' in text)} or " for text in others) + last


def _describe_type(node: Node) -> str:
    if "enum" in node:
        return "one of " + ", ".join(map(str, node["enum"]))
    if "const" in node:
        return str(node["const"])
    kind = node.get("type")
    if kind is None:
        return "any value"
    if kind in ("integer", "number"):
        return ("a whole number" if kind == "integer" else "a number") + _describe_bounds(node)
    if kind == "array":
        return _describe_list(node)
    if kind == "object":
        if "properties" in node:
            return "a section (a mapping of settings)"
        values = node.get("additionalProperties", True)
        return "a mapping by name" + ("" if values is True else f", each value {describe_values(values)}")
    return _SCALARS[kind] + (" that is not empty" if node.get("minLength") else "")


def _describe_list(node: Node) -> str:
    min_items = node.get("minItems")
    max_items = node.get("maxItems")
    if "prefixItems" in node:  # a tuple of fixed length
        rules = [describe_values(entry) for entry in node["prefixItems"]]
        entries = f", each entry {rules[0]}" if len(set(rules)) == 1 else f" ({'; '.join(rules)})"
    else:
        entries = f", each entry {describe_values(node['items'])}" if node.get("items") else ""
    if max_items is not None and min_items == max_items:
        return f"a list of {max_items}{entries}"
    if max_items is not None:
        return f"a list of {min_items or 0} to {max_items}{entries}"
    return f"a list of at least {min_items}{entries}" if min_items else f"a list{entries}"


def _describe_bounds(node: Node) -> str:
    low = node.get("minimum")
    above = node.get("exclusiveMinimum")
    high = node.get("maximum")
    if high is not None:
        return f" above {above} and at most {high}" if above is not None else f" from {low} to {high}"
    if low is not None:
        return f" of at least {low}"
    return f" above {above}" if above is not None else ""


def step_into(node: Node, key: int | str) -> Node | None:
    """Return the JSON schema of the field or item ``key`` within ``node``, or None if there is none.

    ``key`` may come from the location of a pydantic error. Such locations also contain tags that name a
    member of a union, such as ``int``. These tags are not fields, so they normally give None.
    """
    for option in alternatives(node):
        if isinstance(key, int) and 0 <= key < len(option.get("prefixItems", ())):
            return option["prefixItems"][key]
        if isinstance(key, int) and "items" in option:
            return option["items"]
        if "properties" in option:
            return option["properties"].get(key)
        if isinstance(option.get("additionalProperties"), dict):
            return option["additionalProperties"]
    return None


@cache
def settings(kind: type[Section] = Config) -> dict[str, Node]:
    """Return the schema node of every setting, keyed by path. Each section is listed before its settings."""
    return dict(_walk(inlined_schema(kind), ""))


def _walk(node: Node, prefix: str) -> Iterator[tuple[str, Node]]:
    for name, child in node["properties"].items():
        yield f"{prefix}{name}", child
        if section := section_of(child):
            yield from _walk(section, f"{prefix}{name}.")


def settings_page() -> str:
    """Return ``docs/settings.md``: a table for each section, in the order of the schema."""
    fixed = ["## Fixed by model.type\n\nThese model types override other settings.\n"]
    for kind in [*NETWORKS, *ALGORITHM_SPECS]:
        values = [f"`{path}: {inline_yaml(value)}`" for path, value in required_settings(kind).items()]
        if values:
            fixed.append(f"- {kind}: {', '.join(values)}")
    return "\n".join([PAGE, *_tables(inlined_schema(Config), ""), *fixed])


def _tables(node: Node, path: str) -> Iterator[str]:
    below = []
    if path:
        yield f"{'#' * min(3, 2 + path.count('.'))} {path}\n\n{node['about'].replace('``', '`')}\n\n{TABLE}"
    for name, child in node["properties"].items():
        section = section_of(child) or section_of(step_into(child, 0) or {})  # also of a list
        if section is not None:
            below.append((section, f"{path}.{name}".lstrip(".")))
        if "default" in child or section is None:
            default = f"`{inline_yaml(child['default'])}`" if "default" in child else "must be given"
            resume = "can change" if child.get("resumable") else ""
            yield f"| `{name}` | {default} | {describe_values(child)} | {child['description']} | {resume} |"
    yield ""
    for section, name in below:
        yield from _tables(section, name)


def nearest(path: str, kind: type[Section] = Config) -> str:
    """Suggest a valid setting in place of the unknown ``path``, as text such as ``" Did you mean 'x'?"``.

    The order of preference is: the same name in another section (a misplaced setting), a similar name in
    the same section (a typo), and a similar name anywhere. If nothing matches, the text lists the section's
    valid names, provided that there are only a few. Otherwise the result is an empty string.
    """
    parent, _, name = path.rpartition(".")
    paths = list(settings(kind))
    elsewhere = [other for other in paths if other.rpartition(".")[2] == name]
    if elsewhere:
        return f" Did you mean {' or '.join(map(repr, elsewhere))}?"
    siblings = {other.rpartition(".")[2]: other for other in paths if other.rpartition(".")[0] == parent}
    everywhere = {other.rpartition(".")[2]: other for other in reversed(paths)}
    for candidates, cutoff in ((siblings, 0.6), (everywhere, 0.75)):
        near = difflib.get_close_matches(name, candidates, n=1, cutoff=cutoff)
        if near:
            return f" Did you mean {candidates[near[0]]!r}?"
    return f" Valid names here: {', '.join(siblings)}." if 0 < len(siblings) <= MAX_LISTED else ""
