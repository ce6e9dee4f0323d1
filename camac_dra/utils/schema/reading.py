"""Values given as text, on a command line, read by the type of their setting."""

from __future__ import annotations

import re
from functools import cache
from typing import Any

import yaml

from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.schema import Config, EnvironmentConfig
from camac_dra.utils.schema.catalog import Node, alternatives, step_into, tree_of
from camac_dra.utils.schema.traces import KINDS, DynamicsConfig
from camac_dra.utils.schema.yaml_format import TEXT, parse_yaml, plain_tag

# What a JSON schema calls the types that YAML sees in plain text.
_KINDS = {
    "tag:yaml.org,2002:null": ["null"],
    "tag:yaml.org,2002:bool": ["boolean"],
    "tag:yaml.org,2002:int": ["integer", "number"],
    "tag:yaml.org,2002:float": ["number"],
}


def read_value(path: str, text: str) -> Any:
    """Return the value that a text stands for, by the type of the setting at a dotted path.

    A setting that takes strings gets the text to the last character: ``007`` and ``a #1`` are names. Null,
    numbers, lists and mappings are read as YAML where it takes these as well. Quotes around all of the text
    are taken off, so that ``"null"`` is a name. A setting that takes no strings is read as YAML.

    Raises:
        ConfigurationError: it is not valid YAML where it has to be.
    """
    node, is_whole = _node_at(path), False

    def retype(root: yaml.Node) -> None:
        nonlocal is_whole
        is_whole = (root.start_mark.index, root.end_mark.index) == (0, len(text))
        _keep_text(root, node)

    if not _is_text(text, plain_tag(text), node):
        return parse_yaml(text, f"--{path}", retype=retype)
    try:
        value = parse_yaml(text, f"--{path}", retype=retype)
    except ConfigurationError:
        return text
    if isinstance(value, list | dict):
        known = _takes(node, "array" if isinstance(value, list) else "object")
    else:
        known = text[0] in "'\""
    return value if is_whole and known else text


def _node_at(path: str) -> Node | None:
    node = tree_of(Config)
    rest = path.split(".")
    if f"{path}.".startswith("environment.dynamics.options."):
        node = _options_of_fields()
        rest = rest[3:]
    for name in rest:
        if (below := step_into(node, name)) is None:
            return None
        node = below
    return node


@cache
def _options_of_fields() -> Node:
    """Return what ``environment.dynamics.options`` may say in any of our fields."""
    from camac_dra.environment.dynamics import dynamics_class  # a higher layer, which imports this one

    found: dict[str, Node] = {}
    for kind in KINDS.keys() - DynamicsConfig.model_fields.keys():
        scenario = dynamics_class(EnvironmentConfig(dynamics=DynamicsConfig(kind=kind)))
        tree = tree_of(scenario.Settings)
        for option, node in tree["properties"].items():
            found.setdefault(option, {"anyOf": []})["anyOf"] += alternatives(node)
    return {"type": "object", "properties": {**found, "evaluation": {"type": "object", "properties": found}}}


def _takes(node: Node | None, kind: str) -> bool:
    """Return whether a setting takes such values; what is not known may take all."""
    return node is None or kind in {option.get("type") for option in alternatives(node)}


def _is_text(text: str, tag: str, node: Node | None) -> bool:
    """Return whether a setting takes for text what YAML sees as ``tag``; 007 is a name, not a number.

    One of a few choices is a word of ours, not text of somebody's.
    """
    if node is not None and any("enum" in option for option in alternatives(node)):
        return False
    kinds = _KINDS.get(tag, [])
    padded = re.match("0[0-9]", text)
    return _takes(node, "string") and (padded is not None or not any(_takes(node, kind) for kind in kinds))


def _keep_text(value: yaml.Node, node: Node | None) -> None:
    """Have what a setting takes as text read as such, whatever it looks like."""
    if node is None:
        return
    if isinstance(value, yaml.ScalarNode):
        if _is_text(value.value, value.tag, node):
            value.tag = TEXT
    elif isinstance(value, yaml.MappingNode):
        for key, entry in value.value:
            key.tag = TEXT
            _keep_text(entry, step_into(node, key.value))
    else:
        for index, entry in enumerate(value.value):
            _keep_text(entry, step_into(node, index))
