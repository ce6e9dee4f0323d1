"""Settings given on the command line."""

import argparse
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from camac_dra.config.command_line import parse_arguments
from camac_dra.config.config_loader import ConfigLoader, apply_overrides, build_config
from camac_dra.config.schema.yaml_format import inline_yaml
from camac_dra.utils.errors import ConfigurationError

PARSER = argparse.ArgumentParser()
PARSER.add_argument("path", nargs="?")
PARSER.add_argument("--quiet", action="store_true")
PARSER.add_argument("--workers", dest="training.num_workers", type=int)


def parse_overrides(tokens: list[str]) -> dict[str, Any]:
    return parse_arguments(PARSER, tokens)[1]


def test_overrides_are_parsed_from_both_key_value_and_key_equals_value_forms() -> None:
    tokens = (
        "--environment.num_agents 20 --training.batch_size=16 --model.learning_rate 1e-3 "
        "--training.time_limit null --training.early_stopping true --environment.seed=0 "
        "--environment.resource_limits.gpu_memory 8"
    ).split()
    tokens += ["--model.hidden_sizes", "[64, 64]", "--environment.resource_limits={cpu: 5}"]
    assert parse_overrides(tokens) == {
        "environment.num_agents": 20,
        "training.batch_size": 16,
        "model.learning_rate": 0.001,
        "training.time_limit": None,
        "training.early_stopping": True,
        "environment.seed": 0,
        "environment.resource_limits.gpu_memory": 8,
        "model.hidden_sizes": [64, 64],
        "environment.resource_limits": {"cpu": 5},
    }


@given(st.text(min_size=1).filter(str.strip))
@example("/data/run #3")
@example("007")
@example("a: [b")
@example("null")
@example("@scratch")
def test_string_values_are_kept_verbatim(text: str) -> None:
    quoted = text[0] == text[-1] and text[0] in "'\""
    if not quoted:
        assert parse_overrides([f"--training.output_dir={text}"]) == {"training.output_dir": text}
    # Values that messages print for copying parse back to the same text, even for nullable settings.
    assert parse_overrides([f"--training.name={inline_yaml(text)}"]) == {"training.name": text}


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("training.name", "3.10", "3.10"),
        ("training.name", "true", "true"),
        ("training.name", "null", None),
        ("training.name", '"null"', "null"),
        ("training.name", "'a' or 'b'", "'a' or 'b'"),
        ("environment.action_type", " discrete # levels", "discrete"),
        ("environment.agent_names", "[007, 3.10, null, 'x y']", ["007", "3.10", "null", "x y"]),
        ("environment.resource_limits", "{007: 8, cpu: 1e3}", {"007": 8, "cpu": 1000.0}),
        ("environment.constraints.access", "{cpu: [0, 007, x]}", {"cpu": [0, "007", "x"]}),
        ("environment.dynamics.replay.start", "2019-05-01 #3", "2019-05-01 #3"),
        ("environment.dynamics.replay.start", "1556668800", 1556668800),
        ("environment.objective_weights", "sampled", "sampled"),
        ("environment.objective_weights", "{service: 1}", {"service": 1}),
        ("environment.max_multiple", "null", None),
        ("model.options.width", "3", 3),
        ("model.options.file", "/data/run #3", "/data/run #3"),
        ("model.options", "{width: 3, names: [a]}", {"width": 3, "names": ["a"]}),
        ("environment.dynamics.options.pods", "007", "007"),
        ("environment.dynamics.options.instances", "[01, ft06]", ["01", "ft06"]),
        ("environment.dynamics.options.load", "0.5", 0.5),
        ("environment.dynamics.options.stay", "trace", "trace"),
        ("environment.dynamics.options.evaluation", "{pods: 007}", {"pods": "007"}),
        ("environment.dynamics.options.of_mine", "0.5", 0.5),
    ],
)
def test_values_are_parsed_according_to_the_setting_type(name: str, text: str, value: Any) -> None:
    assert parse_overrides([f"--{name}", text]) == {name: value}


def test_tariff_hours_in_a_dotted_path_become_integer_keys() -> None:
    config = build_config("smart_grid", {"environment.dynamics.sessions.tariff.16": 0.5})
    assert config.value_at("environment.dynamics.sessions.tariff") == {16: 0.5}


def test_size_presets_may_have_numeric_names(tmp_path: Any) -> None:
    path = tmp_path / "config.yaml"
    path.write_text("sizes: {200: {environment: {num_agents: 200}}}\n")
    assert build_config(path, size="200").environment.num_agents == 200


def test_negative_numbers_are_not_mistaken_for_options() -> None:
    assert parse_overrides(["--training.time_limit", "-1.5"]) == {"training.time_limit": -1.5}


@pytest.mark.parametrize(
    ("tokens", "message"),
    [
        (["run", "stray"], r"command line: unexpected argument 'stray'.* --section\.setting VALUE"),
        (["--training.seed"], r"--training\.seed: needs a value"),
        (["--training.seed", "--training.name", "a"], r"--training\.seed: needs a value"),
        (["--training.seed="], r"--training\.seed: needs a value, .*\. To unset it, pass null"),
        (["--training.seed", "1", "--training.seed", "2"], r"--training\.seed: is given twice"),
        (["--training.num_workers=1", "--workers", "2"], r"--training\.num_workers: is given twice"),
        (["--num_workers", "4"], r"--num_workers: is not a setting\. Did you mean 'training\.num_workers'\?"),
        (["--quite"], r"--quite: is not a setting\. Did you mean '--quiet'\?"),
        (["--model"], r"--model: is a section, not a setting\. Use --model\.NAME VALUE"),
        (["--model.hidden_sizes", "[1, 2"], r"--model\.hidden_sizes, line 1, column 6: not valid YAML"),
    ],
)
def test_malformed_override_arguments_are_rejected(tokens: list[str], message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        parse_overrides(tokens)


def test_override_of_a_mapping_replaces_only_the_part_that_its_path_names() -> None:
    one = build_config(None, {"environment.resource_limits.cpu": 5})
    assert one.environment.resource_limits == {"cpu": 5.0, "memory": 500.0, "bandwidth": 10000.0}
    other = build_config(
        {"environment": {"resource_limits": {"gpu": 8}}}, {"environment.resource_limits.cpu": 5}
    )
    assert other.environment.resource_limits == {"gpu": 8.0, "cpu": 5.0}
    replaced = build_config(None, {"environment.resource_limits": {"gpu": 8}})
    assert replaced.environment.resource_limits == {"gpu": 8.0}


def test_overrides_create_missing_sections() -> None:
    data = apply_overrides({"environment": None}, {"environment.dynamics.replay.demand": "a.csv"})
    assert data == {"environment": {"dynamics": {"replay": {"demand": "a.csv"}}}}


def test_apply_overrides_does_not_mutate_its_input() -> None:
    data: dict[str, Any] = {"environment": {"resource_limits": {"cpu": 1}}}
    apply_overrides(data, {"environment.resource_limits.cpu": 2})
    assert data == {"environment": {"resource_limits": {"cpu": 1}}}


def test_override_of_a_key_nested_under_a_scalar_is_rejected() -> None:
    with pytest.raises(
        ConfigurationError, match=r"--environment\.num_agents: .* environment is 3 rather than a mapping"
    ):
        apply_overrides({"environment": 3}, {"environment.num_agents": 2})


@pytest.mark.parametrize(
    "base", [None, ConfigLoader.get_default_config(), {"environment": {"mechanism": "equal"}}]
)
def test_last_override_wins_when_both_mechanism_and_its_alias_are_set(
    base: dict[str, Any] | None,
) -> None:
    config = build_config(base, {"coordination.conflict_resolver": "drf"})
    assert config.environment.mechanism == "drf"
    config = build_config(config, {"environment.mechanism": "max_min"})
    assert config.environment.mechanism == "max_min"
    assert config.coordination.conflict_resolver is None


def test_error_says_where_each_invalid_value_was_set(tmp_path: Any) -> None:
    path = tmp_path / "config.yaml"
    path.write_text("training:\n  seed: -1\n")
    with pytest.raises(ConfigurationError, match=r"\(2 problems\)") as caught:
        build_config(path, {"environment.num_agents": 0})
    assert "environment.num_agents: must be a whole number of at least 1, got 0 (overrides)" in str(
        caught.value
    )
    assert "training.seed: must be a whole number from 0 to 4294967295, got -1 (line 2)" in str(caught.value)


@pytest.mark.parametrize(
    ("path", "message"),
    [
        (
            "training.gamma",
            r"training\.gamma: is not a setting\. Did you mean 'model\.gamma'\? \(overrides",
        ),
        ("training.seed.x", r"training\.seed: must be a whole number .* got \{'x': 1\}"),
        ("model.hidden_sizes.0", r"model\.hidden_sizes: must be a list.* got \{'0': 1\}"),
    ],
)
def test_unknown_settings_are_rejected(path: str, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        build_config(None, {path: 1})


def test_override_replaces_an_invalid_value_in_the_file(tmp_path: Any) -> None:
    path = tmp_path / "config.yaml"
    path.write_text("training:\n  seed: -1\n")
    assert build_config(path, {"training.seed": 3}).training.seed == 3


def test_overrides_are_separated_from_command_arguments() -> None:
    tokens = ["--training.time_limit", "-1.5", "run", "--training.seed=2", "--quiet", "--workers", "3"]
    args, overrides = parse_arguments(PARSER, tokens)
    assert (args.path, args.quiet) == ("run", True)
    assert overrides == {"training.time_limit": -1.5, "training.seed": 2, "training.num_workers": 3}
