"""What the schema knows about each setting, for messages, editors and ``docs/settings.md``.

All of it is read from the JSON schema that pydantic makes of the sections, so that it cannot drift from what
is checked.
"""

from __future__ import annotations

import difflib
from collections.abc import Iterator
from functools import cache
from typing import Any

from pydantic import BaseModel
from pydantic.json_schema import GenerateJsonSchema, NoDefault
from pydantic_core.core_schema import WithDefaultSchema

from camac_dra.utils.schema import NEEDED, About, Config, Section
from camac_dra.utils.schema.yaml_format import inline_yaml

Node = dict[str, Any]  # of a JSON schema

MOST_LISTED = 12  # names of a section that a message lists where none is near
_SCALARS = {"boolean": "true or false", "string": "a string", "null": "null"}
_SIZES = "Define other sizes of the problem as named sets of overrides. Select one with --size NAME."

PAGE = """# Settings

`make configs` generates this page from the fields in `camac_dra/utils/schema/`.

Your file only needs the settings that differ from the defaults; [default.yaml](../rllib_configs/default.yaml)
has the most common ones. Paths such as `./demand.csv` are relative to the file, `demand.csv` to the current
folder, and `~/demand.csv` to your home folder. If a setting cannot be null, `null` selects its default.

On the command line, use the dotted name: `--environment.num_agents 20`. Write lists and mappings as in YAML:
`--model.hidden_sizes "[64, 64]"`. Strings are taken literally, except `null` for a setting that can be null:
to name a run `null`, pass `--training.name '"null"'`.

- **It applies only if**: when the condition does not hold, the setting is reset to its default, with a
  warning. *The learner* is dqn or sac when you train with RLlib's DQN or SAC, and `model.type` otherwise.
  *The network* is `model.body` if set, and `model.type` otherwise. With `training.trainer: own`, conditions
  on `training.algorithm` always hold.
- **On resume**: only settings marked *can change* may be overridden when you resume a run.
"""
TABLE = "| setting | default | value | meaning | on resume |\n|---|---|---|---|---|"


class _WithAllDefaults(GenerateJsonSchema):
    """Has the defaults that are made anew for each configuration too, except whole sections."""

    def get_default_value(self, schema: WithDefaultSchema) -> Any:
        make = schema.get("default_factory")
        value = schema.get("default", NoDefault) if make is None else make()  # type: ignore[call-arg]
        return NoDefault if isinstance(value, BaseModel) else value


def file_schema() -> Node:
    """Return the JSON schema of configuration files, for editors and other tools."""
    schema = Config.model_json_schema(schema_generator=_WithAllDefaults)
    parts = {name: {"$ref": f"#/properties/{name}"} for name in schema["properties"]}
    size = {"type": "object", "properties": parts, "additionalProperties": False}
    schema["properties"]["sizes"] = {
        "type": "object",
        "description": _SIZES,
        "additionalProperties": size,
    }
    schema["properties"]["about"] = tree_of(About)
    head = {"$schema": "https://json-schema.org/draft/2020-12/schema", "title": "CAMAC-DRA configuration"}
    return {**schema, **head}


@cache
def tree_of(kind: type[Section]) -> Node:
    """Return the JSON schema of a section with all sections below in their places, without references."""
    schema = kind.model_json_schema(schema_generator=_WithAllDefaults)
    return _filled(schema, schema.pop("$defs", {}))


def _filled(node: Any, definitions: Node) -> Any:
    if isinstance(node, list):
        return [_filled(part, definitions) for part in node]
    if not isinstance(node, dict):
        return node
    if "$ref" in node:
        target = definitions[node["$ref"].rpartition("/")[2]]
        # What stands beside the reference wins: the setting's description over that of its kind of section.
        node = {"about": target.get("description"), **target, **node}
    return {key: _filled(value, definitions) for key, value in node.items() if key != "$ref"}


def alternatives(node: Node) -> list[Node]:
    """Return the kinds of value that a node accepts, each as a node."""
    return list(node.get("anyOf", [node]))


def section_of(node: Node) -> Node | None:
    """Return the node itself, or its alternative beside null, where that is a section; else None."""
    return next((option for option in alternatives(node) if "properties" in option), None)


def rule_of(node: Node) -> str:
    """Say in words which values a node of the schema accepts: ``a whole number of at least 1 or null``."""
    options = alternatives(node)
    if any(option.get("type") in ("array", "object") for option in options):
        options.sort(key=lambda option: option.get("type") != "null")  # "null or a list, each entry a or b"
    return " or ".join(_rule_of_one(option) for option in options)


def _rule_of_one(node: Node) -> str:
    if "enum" in node:
        return "one of " + ", ".join(map(str, node["enum"]))
    if "const" in node:
        return str(node["const"])
    kind = node.get("type")
    if kind is None:
        return "any value"
    if kind in ("integer", "number"):
        return ("a whole number" if kind == "integer" else "a number") + _bounds(node)
    if kind == "array":
        return _rule_of_list(node)
    if kind == "object":
        if "properties" in node:
            return "a section (a mapping of settings)"
        values = node.get("additionalProperties", True)
        return "a mapping by name" + ("" if values is True else f", each value {rule_of(values)}")
    return _SCALARS[kind] + (" that is not empty" if node.get("minLength") else "")


def _rule_of_list(node: Node) -> str:
    least = node.get("minItems")
    most = node.get("maxItems")
    if "prefixItems" in node:  # a tuple of fixed length
        rules = [rule_of(entry) for entry in node["prefixItems"]]
        entries = f", each entry {rules[0]}" if len(set(rules)) == 1 else f" ({'; '.join(rules)})"
    else:
        entries = f", each entry {rule_of(node['items'])}" if node.get("items") else ""
    if most is not None and least == most:
        return f"a list of {most}{entries}"
    if most is not None:
        return f"a list of {least or 0} to {most}{entries}"
    return f"a list of at least {least}{entries}" if least else f"a list{entries}"


def _bounds(node: Node) -> str:
    low = node.get("minimum")
    above = node.get("exclusiveMinimum")
    high = node.get("maximum")
    if high is not None:
        return f" above {above} and at most {high}" if above is not None else f" from {low} to {high}"
    if low is not None:
        return f" of at least {low}"
    return f" above {above}" if above is not None else ""


def step_into(node: Node, key: int | str) -> Node | None:
    """Return the node under ``key``, or None where the node has no such place (a tag of a union, say)."""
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
    """Return what is known of all settings, by path; sections come before what is in them."""
    return dict(_walk(tree_of(kind), ""))


def _walk(node: Node, prefix: str) -> Iterator[tuple[str, Node]]:
    for name, child in node["properties"].items():
        yield f"{prefix}{name}", child
        if section := section_of(child):
            yield from _walk(section, f"{prefix}{name}.")


def settings_page() -> str:
    """Return ``docs/settings.md``: a table for each section, in the order of the schema."""
    fixed = ["## Fixed by model.type\n\nThese model types override other settings.\n"]
    for kind, values in NEEDED.items():
        fixed.append(f"- {kind}: " + ", ".join(f"`{path}: {inline_yaml(values[path])}`" for path in values))
    return "\n".join([PAGE, *_tables(tree_of(Config), ""), *fixed])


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
            yield f"| `{name}` | {default} | {rule_of(child)} | {child['description']} | {resume} |"
    yield ""
    for section, name in below:
        yield from _tables(section, name)


def nearest(path: str, kind: type[Section] = Config) -> str:
    """Return ``" Did you mean 'x'?"`` with the known path nearest to an unknown one, or an empty string.

    The same name in another section comes first (a setting in the wrong place), then a similar name in the
    same section (a typing error), then a similar name anywhere.
    """
    parent, _, name = path.rpartition(".")
    known = list(settings(kind))
    elsewhere = [other for other in known if other.rpartition(".")[2] == name]
    if elsewhere:
        return f" Did you mean {' or '.join(map(repr, elsewhere))}?"
    siblings = {other.rpartition(".")[2]: other for other in known if other.rpartition(".")[0] == parent}
    everywhere = {other.rpartition(".")[2]: other for other in reversed(known)}
    for candidates, cutoff in ((siblings, 0.6), (everywhere, 0.75)):
        near = difflib.get_close_matches(name, candidates, n=1, cutoff=cutoff)
        if near:
            return f" Did you mean {candidates[near[0]]!r}?"
    return f" Known here: {', '.join(siblings)}." if 0 < len(siblings) <= MOST_LISTED else ""
