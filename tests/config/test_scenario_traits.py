"""A scenario's class declares its traits; subclasses inherit them, and runs store them."""

import sys
from pathlib import Path

import pytest
import yaml

import camac_dra.config.schema
from camac_dra.config.config_loader import as_dict, as_yaml, build_config
from camac_dra.config.schema.scenarios import KINDS
from camac_dra.environment import VectorEnvironment
from camac_dra.models.policy_loading import saved_config
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.persistence.run_directory import comparable_settings
from camac_dra.utils.errors import CheckpointError, ConfigurationError
from tests.priced import priced

KIND = "environment.dynamics.kind"
MODULE = "my_scenarios"
SOURCE = "".join(
    f"import {spec.path.rpartition('.')[0]}\nclass {kind}({spec.path}): pass\n"
    for kind, spec in KINDS.items()
)
CARBON = f"{MODULE}.gpu_carbon"


@pytest.fixture(autouse=True)
def module(tmp_path, monkeypatch):
    """Provide a module with an empty subclass of each built-in scenario."""
    (tmp_path / f"{MODULE}.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(tmp_path)
    yield
    sys.modules.pop(MODULE, None)


def without_class(config):
    data = as_dict(config.held_out())
    del data["environment"]["dynamics"]["kind"]
    data["environment"]["dynamics"].pop("traits", None)
    return data


@pytest.mark.parametrize("bidding", ["forecast", "slack"])
def test_a_subclass_keeps_the_prices_and_the_held_out_length(bidding):
    config = build_config("gpu_carbon", {KIND: CARBON, "model.bidding": bidding})
    assert config.environment.held_out().max_episode_length == 2016
    assert type(task_for(config)).__name__ == "PricedTask"


@pytest.mark.parametrize("kind", sorted(KINDS.keys() - {"synthetic", "replay", "sessions"}))
def test_a_subclass_is_configured_like_its_base(kind):
    base, own = (without_class(build_config(None, {KIND: name})) for name in (kind, f"{MODULE}.{kind}"))
    assert own == base


@pytest.mark.parametrize("source", ["replay", "sessions"])
def test_a_subclass_reads_the_section_of_its_base(source, tmp_path):
    base = priced(tmp_path, [1, 2] * 4, [[3, 4]] * 8, 5) if source == "replay" else build_config("smart_grid")
    own = build_config(base, {KIND: f"{MODULE}.{source}"})
    assert without_class(own) == without_class(base)
    assert type(task_for(own)) is type(task_for(base))
    first, second = (VectorEnvironment(config.environment.held_out()).reset(0) for config in (base, own))
    assert (first == second).all()


def test_a_subclass_of_replay_has_the_prices_among_its_options(tmp_path):
    base = priced(tmp_path, [1, 2] * 4, [[3, 4]] * 8, 5)
    options = base.environment.dynamics.replay.model_dump(include={"demand", "price"})
    dynamics = {"kind": f"{MODULE}.replay", "options": options}
    assert type(task_for(build_config(base, {"environment.dynamics": dynamics}))).__name__ == "PricedTask"


def test_a_new_run_from_a_stored_file_reads_the_class_again(tmp_path, monkeypatch):
    (tmp_path / "config.yaml").write_text(as_yaml(build_config("gpu_carbon", {KIND: CARBON})))
    monkeypatch.setattr(sys.modules[MODULE].gpu_carbon, "length_option", None)
    assert build_config(tmp_path / "config.yaml").held_out().environment.max_episode_length == 168


def test_only_queues_can_have_a_price_trace(monkeypatch):
    config = build_config("edge", {KIND: f"{MODULE}.edge"})
    monkeypatch.setattr(sys.modules[MODULE].edge, "has_price_trace", True)
    with pytest.raises(ConfigurationError, match="has_price_trace needs a subclass of Queues"):
        VectorEnvironment(config.environment)


def test_a_class_without_prices_cannot_bid_from_forecasts():
    with pytest.raises(ConfigurationError, match="'forecast' needs a price trace"):
        build_config("gpu_carbon", {KIND: f"{MODULE}.edge"})


def test_a_misspelled_class_is_reported_as_such():
    config = build_config("gpu_carbon", {KIND: f"{MODULE}.gpu_carbn"})
    with pytest.raises(ConfigurationError, match=r"cannot import 'my_scenarios\.gpu_carbn'"):
        VectorEnvironment(config.environment)


def test_a_class_that_is_importable_only_later_still_inherits(tmp_path, monkeypatch):
    chain = {"num_agents": 3, "num_resources": 1, "resource_limits": {"transport": 270}}
    config = build_config({"environment": chain}, {KIND: "late_scenarios.supply_chain"})
    (tmp_path / "late").mkdir()
    (tmp_path / "late" / "late_scenarios.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(tmp_path / "late")
    assert VectorEnvironment(config.environment).config.holding_cost == 1.0
    del sys.modules["late_scenarios"]


def test_a_stored_run_has_its_traits_without_an_import():
    text = as_yaml(build_config("gpu_carbon", {KIND: CARBON}))
    del sys.modules[MODULE]
    config = saved_config(text, "run", unused=("environment",))
    assert config.environment.dynamics.has_price_trace
    assert build_config(config, {"training.seed": 1}).held_out().environment.max_episode_length == 2016
    assert MODULE not in sys.modules


@pytest.mark.parametrize("traits", [None, "text", {}, {"kind": "another.Class"}, {"kind": None}])
def test_no_stored_traits_make_an_untrusted_run_import_its_scenario(traits):
    text = yaml.safe_dump({"environment": {"dynamics": {"kind": CARBON, "traits": traits}}})
    with pytest.raises(CheckpointError, match="not trusted"):
        saved_config(text, "run")
    assert not saved_config(text, "run", unused=("environment",)).environment.dynamics.has_price_trace
    assert MODULE not in sys.modules


def test_another_scenario_gets_its_own_traits():
    text = as_yaml(build_config("gpu_carbon", {KIND: CARBON, "model.bidding": "slack"}))
    assert not saved_config(
        text, "run", {KIND: f"{MODULE}.edge"}, trust=True
    ).environment.dynamics.has_price_trace
    assert "traits" not in as_yaml(saved_config(text, "run", {KIND: "gpu_carbon"}))


def test_traits_are_no_part_of_a_runs_identity():
    settings = comparable_settings(build_config("gpu_carbon", {KIND: CARBON}), ())
    assert set(settings["environment"]["dynamics"]) == {"kind", "options", "synthetic", "replay", "sessions"}


def test_the_schema_names_the_carbon_scenario_only_in_its_table():
    files = Path(camac_dra.config.schema.__file__).parent.glob("*.py")
    assert [file.name for file in files for _ in range(file.read_text().count('"gpu_carbon"'))] == [
        "scenarios.py"
    ]
