"""Detection of settings that can cause code to run."""

from collections.abc import Iterator
from typing import Any

import pytest

from camac_dra.config.code_settings import find_code_settings
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.config.schema.catalog import Node, inlined_schema
from camac_dra.utils.imports import CODE_SETTINGS

# String settings that are never imported. Add a new setting here only if it is never imported either.
TRACE = ("demand", "price", "capacity", "start", "end")
DAYS = ("sessions", "price", "start", "end")
PRICE_TABLE = ("column", "time", "forecast", "timezone", "node")
DATA_SETTINGS = {
    *(f"environment.dynamics.replay.price_table.{name}" for name in PRICE_TABLE),
    "environment.dynamics.replay.price_published",
    "environment.dynamics.replay.price_unit",
    "environment.agent_names",
    "environment.agent_prefix",
    "environment.constraints.access",
    "environment.constraints.groups",
    "environment.patience",
    "environment.score_metric",
    "environment.topology_options.edges",
    "environment.topology_options.file",
    "environment.whole_units",
    *(f"environment.dynamics.replay.{name}" for name in (*TRACE, "timezone")),
    *(f"environment.dynamics.replay.evaluation.{name}" for name in TRACE),
    *(f"environment.dynamics.sessions.{name}" for name in (*DAYS, "timezone")),
    *(
        f"environment.dynamics.sessions.price_table.{name}"
        for name in ("column", "timezone", "time", "forecast", "node")
    ),
    *(f"environment.dynamics.sessions.evaluation.{name}" for name in DAYS),
    *(f"environment.dynamics.traits.{name}" for name in ("kind", "extends", "length_option")),
    "training.initial_checkpoint",
    "training.name",
    "training.output_dir",
}


def free_text_settings(node: Node) -> Iterator[str]:
    """Yield the path of every setting that accepts free text, directly or inside a list or mapping."""
    for option in node.get("anyOf", ()):
        yield from free_text_settings(option)
    if node.get("type") == "string" and "enum" not in node and "const" not in node:
        yield ""
    for name, child in node.get("properties", {}).items():
        yield from (f"{name}.{path}".rstrip(".") for path in free_text_settings(child))
    others = node.get("additionalProperties")
    inside = [part for part in (node.get("items"), others) if isinstance(part, dict)]
    if others is True or any(any(True for _ in free_text_settings(part)) for part in inside):
        yield ""


def test_every_string_setting_is_classified_as_code_or_data() -> None:
    code = {*CODE_SETTINGS, *(path for options in CODE_SETTINGS.values() for path in options)}
    assert set(free_text_settings(inlined_schema(Config))) == DATA_SETTINGS | code


@pytest.mark.parametrize(
    ("section", "settings", "code"),
    [
        ("model", {"type": "dqn"}, {}),
        ("model", {"type": "a.B", "options": {"width": 3}}, {"model.type": "a.B"}),
        (
            "model",
            {"type": "a.B", "options": {"parts": [{"of": "C"}]}},
            {"model.type": "a.B", "model.options": {"parts": [{"of": "C"}]}},
        ),
        ("model", {"type": "market", "body": "a.B"}, {"model.body": "a.B"}),
        ("environment", {"reward_fn": pytest.raises}, {"environment.reward_fn": "_pytest.raises.raises"}),
        ("environment", {"dynamics": {"kind": "a.B"}}, {"environment.dynamics.kind": "a.B"}),
        (
            "environment",
            {"factory": "a.b", "baselines": ["a.c"], "max_episode_length": 3},
            {"environment.factory": "a.b", "environment.baselines": ["a.c"]},
        ),
        (
            "environment",
            {"factory": "a.b", "test_options": {"of": "C"}, "max_episode_length": 3},
            {"environment.factory": "a.b", "environment.test_options": {"of": "C"}},
        ),
    ],
)
def test_settings_that_can_load_code_are_found_in_the_configuration(
    section: str, settings: dict[str, Any], code: dict[str, Any]
) -> None:
    assert find_code_settings(build_config({section: settings})) == code
