"""``ConfigLoader`` works with plain dicts, and saved configurations round-trip."""

import copy
import json
from pathlib import Path
from typing import Any

import cloudpickle
import pytest
from hypothesis import given
from hypothesis import strategies as st

from camac_dra.config.code_settings import iter_strings
from camac_dra.config.config_file import parse_yaml, read_config_file
from camac_dra.config.config_loader import (
    as_dict,
    as_portable_dict,
    as_yaml,
    build_config,
    import_callable,
    import_path,
    with_placeholders,
)
from camac_dra.config.schema import Config
from camac_dra.config.validation import checked
from camac_dra.environment.scenarios.cloud import Cloud
from camac_dra.environment.scenarios.edge import Edge
from camac_dra.environment.scenarios.iot import Iot
from camac_dra.environment.scenarios.manufacturing import Manufacturing
from camac_dra.utils import ConfigLoader, ConfigurationError
from camac_dra.utils.imports import CODE_SETTINGS, FUNCTIONS
from camac_dra.utils.logger import warn_once

TWO_LEVELS = st.dictionaries(
    st.sampled_from("abc"), st.dictionaries(st.sampled_from("xyz"), st.integers(), max_size=3), max_size=3
)


def module_level_reward(agent_id: str, allocation: Any, resources: Any) -> float:
    return 1.0


@pytest.mark.parametrize("name", ["default.yaml", "test.yaml"])
def test_default_and_test_configurations_load_as_valid_dicts(root: Path, name: str) -> None:
    config = ConfigLoader.load_config(root / "rllib_configs" / name)
    assert isinstance(config, dict)
    assert set(config) == {"environment", "model", "training", "coordination"}
    assert all(isinstance(section, dict) for section in config.values())
    assert ConfigLoader.validate_config(config) is True


def test_configuration_used_for_tests_is_small(root: Path) -> None:
    environment = ConfigLoader.load_config(root / "rllib_configs" / "test.yaml")["environment"]
    steps = environment["num_agents"] * environment["max_episode_length"]
    assert steps <= 1000, "integration tests take a configuration that runs in seconds"


def test_defaults_are_filled_in(tmp_path: Path) -> None:
    path = tmp_path / "mine.json"
    path.write_text('{"environment": {"num_agents": 4}}')
    expected = ConfigLoader.get_default_config()
    expected["environment"]["num_agents"] = 4
    assert ConfigLoader.load_config(str(path)) == expected


def test_edits_to_a_loaded_dict_are_validated() -> None:
    config = ConfigLoader.get_default_config()
    config["environment"]["num_agents"] = 20
    config["training"]["num_episodes"] = 200
    assert ConfigLoader.validate_config(config)
    config["environment"]["num_agents"] = "many"
    with pytest.raises(
        ConfigurationError, match=r"environment\.num_agents: must be a whole number .* got 'many'"
    ):
        ConfigLoader.validate_config(config)
    with pytest.raises(ValueError, match="Invalid configuration"):  # the class that the specification names
        ConfigLoader.validate_config(config)


def test_default_config_is_a_fresh_copy() -> None:
    ConfigLoader.get_default_config()["environment"]["resource_limits"]["cpu"] = 1
    assert ConfigLoader.get_default_config()["environment"]["resource_limits"]["cpu"] == 1000.0


def test_merge_combines_mappings_and_replaces_other_values() -> None:
    base = {"a": {"x": 1, "y": {"z": 2}}, "b": [1, 2], "c": 3}
    override = {"a": {"y": {"w": 4}}, "b": [5], "c": {"d": 6}, "e": None}
    assert ConfigLoader.merge_configs(base, override) == {
        "a": {"x": 1, "y": {"z": 2, "w": 4}},
        "b": [5],
        "c": {"d": 6},
        "e": None,
    }


@pytest.mark.slow
@given(TWO_LEVELS, TWO_LEVELS, TWO_LEVELS)
def test_merging_configurations_obeys_the_associative_idempotent_and_identity_laws(
    one: dict[str, Any], two: dict[str, Any], three: dict[str, Any]
) -> None:
    merge = ConfigLoader.merge_configs
    before = copy.deepcopy((one, two, three))
    assert merge(merge(one, two), three) == merge(one, merge(two, three))
    assert merge(one, {}) == one == merge({}, one) == merge(one, one)
    assert (one, two, three) == before


def test_merged_configuration_shares_no_mutable_values_with_its_inputs() -> None:
    base = {"a": {"limits": [1]}}
    merged = ConfigLoader.merge_configs(base, {"b": {"limits": [2]}})
    merged["a"]["limits"].append(3)
    assert base == {"a": {"limits": [1]}}


def test_configuration_is_unchanged_by_saving_and_loading() -> None:
    config = build_config(
        {"environment": {"num_agents": 3, "agent_prefix": "1e3"}, "training": {"name": "no"}}
    )
    for changed_only in (False, True):
        assert build_config(parse_yaml(as_yaml(config, changed_only=changed_only), "saved")) == config
    assert as_dict(config, changed_only=True) == {
        "environment": {"num_agents": 3, "agent_prefix": "1e3"},
        "training": {"name": "no"},
    }
    assert build_config(as_dict(config)) == config


def test_agreement_set_only_in_the_environment_section_survives_rebuilding_the_config() -> None:
    """This occurs when a file holds only the environment section of a loaded configuration."""
    config = build_config({"environment": {"agreement": "weighted"}})
    for kept in (parse_yaml(as_yaml(config), "saved"), as_dict(config)):
        assert build_config(kept) == config
    assert build_config(config, {"environment.num_agents": 3}).agreement == "weighted"


def test_callable_is_saved_as_its_dotted_path() -> None:
    config = build_config({"environment": {"reward_fn": copy.deepcopy}})
    assert config.environment.reward_fn is copy.deepcopy
    assert as_dict(config)["environment"]["reward_fn"] is copy.deepcopy
    assert as_portable_dict(config)["environment"]["reward_fn"] == "copy.deepcopy"
    assert build_config(parse_yaml(as_yaml(config), "saved")).environment.reward_fn == "copy.deepcopy"


def test_only_module_level_functions_are_importable() -> None:
    config = build_config({"environment": {"reward_fn": module_level_reward}})
    path = as_portable_dict(config)["environment"]["reward_fn"]
    assert path == f"{__name__}.module_level_reward"

    def inner(agent_id: str, allocation: Any, resources: Any) -> float:
        return 1.0

    for unimportable in (inner, lambda a, b, c: 1.0):
        text = as_yaml(build_config({"environment": {"reward_fn": unimportable}}))
        with pytest.raises(
            ConfigurationError, match=r"reward_fn: was .*, which cannot be imported\. Either pass the func"
        ):
            build_config(parse_yaml(text, "saved"))


def test_build_config_accepts_none_and_config_objects() -> None:
    assert build_config() == Config()
    assert build_config(Config()) == Config()
    assert build_config(Config(), {"training.seed": 3}).training.seed == 3


def test_size_preset_applies_its_overrides(tmp_path: Path) -> None:
    file = tmp_path / "problem.yaml"
    file.write_text(
        "environment: {num_agents: 4, max_episode_length: 9}\n"
        "sizes:\n  full:\n    environment: {num_agents: 400}\n"
        "  wrong:\n    environment:\n      num_agents: -1\n"
    )
    assert build_config(file).environment.num_agents == 4
    full = build_config(file, {"environment.seed": 3}, "full").environment
    assert (full.num_agents, full.max_episode_length, full.seed) == (400, 9, 3)
    with pytest.raises(ConfigurationError, match=r"--size: must be a name .* got 'huge'\. .*: full, wrong"):
        build_config(file, size="huge")
    with pytest.raises(ConfigurationError, match=r"num_agents.*got -1 \(line 7\)"):
        build_config(file, size="wrong")


RLLIB = {"training.trainer": "rllib"}


def test_rllib_section_applies_after_the_size_and_before_the_overrides(tmp_path: Path) -> None:
    file = tmp_path / "problem.yaml"
    file.write_text(
        "training: {seed: 1, batch_size: 1, num_episodes: 1, total_envs: 1}\n"
        "rllib: {training: {batch_size: 3, num_episodes: 3, total_envs: 3}}\n"
        "sizes:\n"
        "  full:\n"
        "    training: {seed: 2, batch_size: 2}\n"
        "    rllib: {training: {num_episodes: 4, total_envs: 4}}\n"
        "  plain: {rllib: null}\n"
        "  chosen: {training: {trainer: rllib}}\n"
        "  wrong: {rllib: {training: {seed: -1}}}\n"
        "  scalar: {rllib: 3}\n"
    )

    def values(overrides: dict[str, Any], size: str | None = None) -> tuple[int | None, ...]:
        training = build_config(file, overrides, size).training
        return training.seed, training.batch_size, training.num_episodes, training.total_envs

    assert values({}) == values(RLLIB, "plain") == values({"training.trainer": "own"}, "chosen") == (1,) * 4
    assert values(RLLIB) == values({}, "chosen") == values(RLLIB | {"model.type": "gnn"}) == (1, 3, 3, 3)
    assert values(RLLIB | {"training.total_envs": 5}, "full") == (2, 3, 4, 5)
    with pytest.raises(ConfigurationError, match=r"training\.seed: .*got -1 \(line 9\)"):
        values(RLLIB, "wrong")
    with pytest.raises(ConfigurationError, match=r"rllib: must be a mapping of sections, got 3 \(line 10\)"):
        values({}, "scalar")


def test_rllib_section_for_another_model_is_skipped_with_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    warn_once.cache_clear()
    config = build_config("cloud", RLLIB | {"model.type": "actor_critic"})
    assert (config.training.algorithm, config.training.num_episodes) == ("PPO", 1920)
    assert "has no effect, because you chose model.type" in caplog.text


def test_built_in_configurations_load_by_name(root: Path, tmp_path: Path) -> None:
    assert build_config("edge") == build_config(root / "rllib_configs" / "edge.yaml")
    with pytest.raises(
        ConfigurationError, match=r"must end in \.yaml.* got 'egde'\. .* Did you mean 'edge'\?"
    ):
        build_config("egde")
    file = tmp_path / "problem.yaml"
    file.write_text("about:\n  problem: Ships share docks.\n  data: drawn\n  minutes: soon\n")
    with pytest.raises(ConfigurationError, match=r"about\.minutes: must be a number .*got 'soon' \(line 4\)"):
        build_config(file)


def test_relative_paths_resolve_against_the_configuration_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    project = tmp_path / "project"
    (project / "sub").mkdir(parents=True)
    (tmp_path / "link").symlink_to(project / "sub")
    names = {"environment": {"a": ["./a.csv", "../b.csv", "plain.csv"]}, "training": {"output_dir": "./runs"}}
    (project / "sub" / "mine.json").write_text(json.dumps(names))

    def read(path: str, folder: Path) -> list[str]:
        monkeypatch.chdir(folder)
        data, _ = read_config_file(path)
        assert data["training"] == names["training"]
        return data["environment"]["a"]

    beside = [str(project / "sub" / "a.csv"), str(project / "b.csv"), "plain.csv"]
    assert read("sub/mine.json", project) == read("mine.json", tmp_path / "link") == beside
    (tmp_path / "elsewhere").mkdir()
    assert read("../link/mine.json", tmp_path / "elsewhere") == beside


@pytest.mark.parametrize(
    ("path", "beside"),
    [
        ("training.output_dir", {}),
        ("environment.topology_options.file", {"environment.topology": "graphml"}),
        ("environment.dynamics.replay.demand", {"environment.dynamics.kind": "replay"}),
        ("environment.dynamics.sessions.sessions", {"environment.dynamics.kind": "sessions"}),
    ],
)
def test_tilde_expands_to_the_home_folder(
    path: str, beside: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "mine").touch()
    assert build_config(None, {path: "~/mine", **beside}).value_at(path) == str(tmp_path / "mine")


def test_tilde_is_expanded_in_scenario_options(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    for field, name in ((Edge, "sites"), (Iot, "links"), (Manufacturing, "orders"), (Cloud, "pods")):
        (tmp_path / name).touch()
        section = checked(field.Settings, {name: f"~/{name}"}, "environment.dynamics.options")
        assert section.value_at(name) == str(tmp_path / name)


def test_data_file_is_found_after_the_project_moves(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "old" / "data").mkdir(parents=True)
    (tmp_path / "old" / "data" / "net.graphml").write_text("")
    topology = {"topology": "graphml", "topology_options": {"file": str(tmp_path / "old/data/net.graphml")}}
    saved = as_dict(build_config({"environment": topology}))
    (tmp_path / "old").rename(tmp_path / "new")
    with pytest.raises(ConfigurationError, match=r"the file .* does not exist"):
        build_config(saved)
    monkeypatch.chdir(tmp_path / "new")
    found = build_config(saved).environment.topology_options.file
    assert found == str(tmp_path / "new" / "data" / "net.graphml")
    assert f"no longer exists; using {found} instead" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("credited", [None, True, False])
@pytest.mark.parametrize("kind", ["dqn", "market", "evolution", "sac", "actor_critic"])
def test_derived_settings_round_trip(kind: str, credited: bool | None) -> None:
    """Otherwise a saved run could not be reloaded."""
    options = {"model": {"type": kind}, "coordination": {"protocol": "gossip"}}
    config = build_config({**options, "training": {"factored_credit": credited}}, refuse_unused="none")
    assert build_config(parse_yaml(as_yaml(config), "saved")) == config


class Outer:
    class Inner:
        pass


def test_nested_class_is_importable_by_path() -> None:
    assert import_callable(import_path(Outer.Inner), "model.type") is Outer.Inner


def test_error_advises_moving_an_unimportable_script_definition_into_a_module() -> None:
    with pytest.raises(
        ConfigurationError, match=r"environment\.factory: .* script .* Move the definition into a module"
    ):
        import_callable("__main__.Elsewhere", "environment.factory")


def test_importable_class_becomes_its_path() -> None:
    config = build_config({"environment": {"dynamics": {"kind": Outer}}})
    assert type(config.environment.dynamics.kind) is str
    assert config.environment.dynamics.kind == f"{__name__}.Outer"


@pytest.mark.parametrize(
    "setting", [name for name in CODE_SETTINGS if tuple(name.split(".")) not in FUNCTIONS]
)
def test_every_setting_of_code_keeps_an_object_that_cannot_be_imported(setting: str) -> None:
    """It survives validation, further overrides and the way to another process, and is saved as text."""

    def code() -> str:
        return "called"

    needed = {"environment.factory": "my.Simulator", "environment.max_episode_length": 5}
    if setting in ("model.body", "environment.dynamics.kind"):
        needed = {"model.type": "market"} if setting == "model.body" else {}
    elif setting == "environment.topology":
        needed["model.type"] = "attention"
    given = build_config(None, {**needed, setting: [code] if setting.endswith("baselines") else code})
    config = cloudpickle.loads(cloudpickle.dumps(build_config(given, {"training.seed": 1})))
    (path,) = iter_strings(config.value_at(setting))
    assert import_callable(path, setting)() == "called"
    assert "__main__._local.code\n" in as_yaml(config)


def test_error_for_an_unserializable_option_names_its_path() -> None:
    config = build_config({"environment": {"dynamics": {"kind": "my.Field", "options": {"rules": [len]}}}})
    with pytest.raises(
        ConfigurationError, match=r"environment\.dynamics\.options\.rules\.0: must be a number"
    ):
        as_yaml(config)


def test_placeholder_for_an_unsaved_lambda_raises_only_when_called() -> None:
    saved = as_portable_dict(build_config({"environment": {"reward_fn": lambda a, b, c: 1.0}}))
    config = build_config(with_placeholders(saved))
    assert as_portable_dict(config) == saved
    with pytest.raises(ConfigurationError, match=r"lambda.* pass the function again"):
        config.environment.reward_fn("agent_0", None, None)


@pytest.mark.parametrize(("section", "name"), FUNCTIONS)
def test_unimportable_saved_function_is_rejected(section: str, name: str) -> None:
    with pytest.raises(ConfigurationError, match=rf"{name}: was __main__\.rule, .* top level of a module"):
        build_config({section: {name: "unimportable:__main__.rule"}})


def test_section_for_rllib_warns_of_another_algorithm(caplog):
    build_config("cloud", {"training.trainer": "rllib", "training.algorithm": "PPO"})
    assert "is tuned for AuctionPPO" in caplog.text
