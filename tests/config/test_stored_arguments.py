"""Arguments for users' code keep their types in a stored configuration, or are refused by name."""

import enum
import shlex
from collections import OrderedDict, defaultdict, namedtuple
from dataclasses import dataclass
from datetime import UTC, date, datetime
from pathlib import Path

import numpy as np
import pytest

from camac_dra.config import config_loader
from camac_dra.config.config_file import parse_yaml
from camac_dra.config.config_loader import as_yaml, build_config, check_storable
from camac_dra.config.data_files import option_digests
from camac_dra.config.schema.reading import read_value
from camac_dra.config.schema.yaml_format import dump_yaml
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.models.policy_loading import changed_overrides, saved_config
from camac_dra.training.persistence.run_directory import comparable_settings
from camac_dra.utils import ConfigLoader
from camac_dra.utils.errors import CheckpointError, ConfigurationError

OPTIONS = "environment.factory_options"
KEPT = [
    [(0, 1), (1, 0)],
    ((), [(1,), {"a": (None, True)}]),
    {(0, 1): 2.0, 1: "a", "1": "b", None: 0, 2.5: 1, frozenset({3}): (4,), np.int64(7): 1},
    {(0, 1), (2, 3)},
    frozenset({"a"}),
    [OrderedDict(b=(1,), a=2)],
    [np.float32(0.1), np.float64(0.1), np.int8(-3), np.bool_(True), np.str_("no")],
    [np.arange(6, dtype=np.uint8).reshape(2, 3), np.zeros((0, 2)), np.array(1.5), np.array(["a", "1e3"])],
    np.float32([0.1, np.nan, -np.inf]),
    [float("nan"), float("inf"), -0.0, 1e22, b"\0"],
    [Path("data/007"), date(2019, 5, 1), datetime(2019, 5, 1, 2, 3, 4, 5, UTC), "2019-05-01"],
]


def drawn_value(rng, depth=3):
    """Return random containers, nested up to ``depth`` times, with parts of `KEPT` in them."""
    if not depth or rng.random() < 0.3:
        return KEPT[rng.integers(len(KEPT))]
    parts = [drawn_value(rng, depth - 1) for _ in range(rng.integers(4))]
    keyed = [((index, "a") if rng.random() < 0.5 else index, part) for index, part in enumerate(parts)]
    return (parts, tuple(parts), dict(keyed), OrderedDict(keyed))[rng.integers(4)]


@pytest.mark.parametrize("seed", range(20))
def test_drawn_value_is_read_as_it_was_written(seed):
    data = {"value": drawn_value(np.random.default_rng(seed))}
    assert repr(parse_yaml(dump_yaml(data), "here")) == repr(data)


class Level(enum.IntEnum):
    LOW = 1


@dataclass
class Site:
    load: int = 1


def with_option(value):
    section = {"factory": "my.Env", "max_episode_length": 5, "factory_options": {"config": {"routes": value}}}
    return build_config({"environment": section})


def shown(config):
    """Return the option with its types, in a form in which NaN equals NaN."""
    return repr(config.value_at(f"{OPTIONS}.config.routes"))


@pytest.mark.slow
@pytest.mark.parametrize("value", KEPT, ids=range(len(KEPT)))
def test_value_is_the_same_in_training_and_in_every_stored_form(value, tmp_path):
    config = with_option(value)
    text = as_yaml(config)
    (tmp_path / "config.yaml").write_text(text)
    resumed = saved_config(text, "run", {"training.seed": 1}, trust=config if "nan" not in text else True)
    loaded = build_config(ConfigLoader.load_config(tmp_path / "config.yaml"))
    for found in (config, resumed, loaded, build_config(config, {"training.seed": 1})):
        assert shown(found) == repr(value)
    assert repr(comparable_settings(loaded, ())) == repr(comparable_settings(config, ()))


def test_suggested_flag_trusts_the_options_with_their_types():
    value = [np.array(["os.system"]), {(0, 1): Path("a")}]
    with pytest.raises(CheckpointError, match="not trusted") as refusal:
        saved_config(as_yaml(with_option(value)), "run")
    flags = shlex.split(str(refusal.value).partition("this code, pass ")[2].partition(". To trust")[0])
    assert repr(read_value(OPTIONS, flags[-1])) == repr({"config": {"routes": value}})


def test_run_that_stored_lists_is_still_that_of_a_program_with_tuples():
    before, now = with_option([[0, 1], [2], "a"]), with_option([(0, 1), np.array([2]), Path("a")])
    assert comparable_settings(before, ()) == comparable_settings(now, ())
    assert not changed_overrides(as_yaml(before), "run", {OPTIONS: now.environment.factory_options})


def test_file_that_is_given_as_a_path_is_watched_for_changes():
    assert list(option_digests(with_option(Path(__file__)))) == [__file__]


@pytest.mark.parametrize(
    "value", [Level.LOW, Site(), len, 2**63, np.array([1j]), np.uint64([2**63])], ids=str
)
def test_other_values_are_refused_by_name(value):
    with pytest.raises(ConfigurationError, match=rf"{OPTIONS}.config.routes.1.a(.0)?: must be a number"):
        as_yaml(with_option((0, {"a": value})))


@pytest.mark.parametrize("value", [namedtuple("Cell", "x")(1), defaultdict(int), {Level.LOW: 1}], ids=str)
def test_subclasses_that_training_has_seen_are_refused_by_name(value):
    with pytest.raises(ConfigurationError, match=r"env_config.routes(.1)?: must be a number"):
        check_storable({"routes": value}, "env_config")


def test_value_that_could_not_be_loaded_again_is_refused_by_name(monkeypatch):
    cycle = []
    cycle.append(cycle)
    with pytest.raises(ConfigurationError, match=r"env_config.routes.* contains itself"):
        check_storable({"routes": cycle}, "env_config")
    monkeypatch.setattr(config_loader, "MAX_CONFIG_BYTES", 10_000)
    with pytest.raises(ConfigurationError, match=rf"{OPTIONS}.config.routes: is too large"):
        as_yaml(with_option(np.zeros(3_000)))


ARRAY_OF_ALIAS = ", !array {dtype: str, shape: [1501], values: *a}"


def test_array_reads_the_values_behind_an_alias():
    data = parse_yaml("{v: &v [1, 2], a: !array {dtype: int8, shape: [2], values: *v}}", "here")
    assert data["a"].tolist() == [1, 2]


def test_configurations_with_arrays_are_compared_by_value():
    assert with_option(np.arange(3)) == with_option(np.arange(3))
    assert with_option(np.arange(3)) != with_option(np.arange(1, 4))


def test_factories_with_different_large_arrays_have_different_keys():
    arrays = np.zeros((2, 2000))
    arrays[1, 1000] = 1.0
    assert len({ThirdPartyFactory("json.loads", {"data": array}).key for array in arrays}) == 2


@pytest.mark.parametrize(
    "text",
    [
        "!array {dtype: object, shape: [1], values: [1]}",
        "!array {dtype: int8, shape: [1000000000], values: [1]}",
        "!array {dtype: int8, shape: [1], values: [300]}",
        "!array {dtype: int8}",
        "!array [1]",
        "!array {dtype: int8, shape: [-1], values: [1]}",
        "!array {dtype: str, shape: [1, 2], values: [[a, b]]}",
        "!array {dtype: bool, shape: [3000000, 0], values: []}",
        pytest.param(f"[&a [{'x' * 1500}{', x' * 1500}]{ARRAY_OF_ALIAS * 2}]", id="padded strings"),
        "!numpy [U999999999, a]",
        "!tuple 3",
        "!ordered [1]",
        "!frozenset [[1]]",
        "{? !tuple [[1]] : 2}",
        "{? !tuple [1] : 2, ? !tuple [1] : 3}",
        "!!python/tuple [1]",
    ],
)
def test_malformed_tag_is_an_error_with_its_line(text):
    with pytest.raises(ConfigurationError, match=r"here, line 1, column \d+: not valid YAML"):
        parse_yaml(text, "here")
