"""Parse command-line values according to the type of their setting."""

import re
from functools import cache
from typing import Any

import yaml

from camac_dra.config.schema import Config, EnvironmentConfig
from camac_dra.config.schema.catalog import Node, alternatives, inlined_schema, step_into
from camac_dra.config.schema.scenarios import KINDS
from camac_dra.config.schema.traces import DynamicsConfig
from camac_dra.config.schema.yaml_format import TEXT, parse_yaml, plain_tag
from camac_dra.utils.entry_points import load_entry_point
from camac_dra.utils.errors import ConfigurationError

# JSON schema types for the tags of unquoted YAML scalars.
_JSON_TYPES = {
    "tag:yaml.org,2002:null": ["null"],
    "tag:yaml.org,2002:bool": ["boolean"],
    "tag:yaml.org,2002:int": ["integer", "number"],
    "tag:yaml.org,2002:float": ["number"],
}


def read_value(path: str, text: str) -> Any:
    """Parse a command-line value according to the type of the setting at a dotted path.

    If the setting does not accept arbitrary strings, the text is parsed as YAML.

    If the setting accepts arbitrary strings, the text is normally kept verbatim, so ``007`` and ``a #1`` are
    valid names. There are two exceptions:

    - Text that spells null, a number, a list or a mapping is parsed as YAML if the setting also accepts that
      type.
    - Text in quotes loses the quotes and stays a string, so ``"null"`` gives the string ``null``.

    Raises:
        ConfigurationError: the text must be parsed as YAML and is malformed.
    """
    node = _node_at(path)
    is_whole = False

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
        accepted = _accepts(node, "array" if isinstance(value, list) else "object")
    else:
        accepted = text[0] in "'\""
    return value if is_whole and accepted else text


def _node_at(path: str) -> Node | None:
    node = inlined_schema(Config)
    rest = path.split(".")
    if f"{path}.".startswith("environment.dynamics.options."):
        node = _scenario_options_schema()
        rest = rest[3:]
    for name in rest:
        if (child := step_into(node, name)) is None:
            return None
        node = child
    return node


@cache
def _scenario_options_schema() -> Node:
    """Return a schema for ``environment.dynamics.options`` that covers all built-in scenarios."""
    dynamics_class = load_entry_point("dynamics_class")
    options: dict[str, Node] = {}
    for kind in KINDS.keys() - DynamicsConfig.model_fields.keys():
        scenario = dynamics_class(EnvironmentConfig(dynamics=DynamicsConfig(kind=kind)))
        tree = inlined_schema(scenario.Settings)
        for option, node in tree["properties"].items():
            options.setdefault(option, {"anyOf": []})["anyOf"] += alternatives(node)
    return {
        "type": "object",
        "properties": {**options, "evaluation": {"type": "object", "properties": options}},
    }


def _accepts(node: Node | None, kind: str) -> bool:
    """Return whether a setting accepts a JSON type; an unknown setting accepts every type."""
    return node is None or kind in {option.get("type") for option in alternatives(node)}


def _is_text(text: str, tag: str, node: Node | None) -> bool:
    """Return whether an unquoted command-line value should stay a string instead of being parsed as YAML.

    ``tag`` is the type that YAML would give to ``text``, and ``node`` is the setting's JSON schema. The value
    stays a string if the setting accepts strings but not that type. A value with a leading zero, such as
    ``007``, stays a string whenever the setting accepts strings.

    The result is always False for a setting with a fixed set of choices.
    """
    if node is not None and any("enum" in option for option in alternatives(node)):
        return False
    kinds = _JSON_TYPES.get(tag, [])
    padded = re.match("0[0-9]", text)
    return _accepts(node, "string") and (
        padded is not None or not any(_accepts(node, kind) for kind in kinds)
    )


def _keep_text(value: yaml.Node, node: Node | None) -> None:
    """Tag YAML scalars, such as ``007``, as strings wherever the JSON schema ``node`` expects text."""
    if node is None:
        return
    if isinstance(value, yaml.ScalarNode):
        if _is_text(value.value, value.tag, node):
            value.tag = TEXT
    elif isinstance(value, yaml.MappingNode):
        for key, entry in value.value:
            if isinstance(key, yaml.ScalarNode):
                key.tag = TEXT
                _keep_text(entry, step_into(node, key.value))
    else:
        for index, entry in enumerate(value.value):
            _keep_text(entry, step_into(node, index))
