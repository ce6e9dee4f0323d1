"""Reading and writing configuration files."""

import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from camac_dra.config.config_file import parse_yaml, read_config_file
from camac_dra.config.schema.yaml_format import dump_yaml, inline_yaml

PLAIN = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63) + 1, 2**63 - 1)
    | st.floats(allow_nan=False)
    | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=6), inner, max_size=3),
    max_leaves=8,
)


def write(folder: Path, text: str | bytes, name: str = "config.yaml") -> Path:
    path = folder / name
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    return path


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("1e-3", 0.001),
        ("1E5", 1e5),
        ("1.5e+3", 1500.0),
        (".5", 0.5),
        ("5.", 5.0),
        ("1_000", 1000),
        ("010", 10),
        ("0o10", 8),
        ("0x1F", 31),
        ("-3", -3),
        ("+3", 3),
        ("-.inf", float("-inf")),
        ("true", True),
        ("no", "no"),
        ("on", "on"),
        ("12:30", "12:30"),
        ("2019-05-01", "2019-05-01"),
        ("null", None),
        ("~", None),
        ("'1e-3'", "1e-3"),
        ("1e", "1e"),
        ("[64, 64]", [64, 64]),
        ("{cpu: 8}", {"cpu": 8}),
    ],
)
def test_scalars_follow_yaml_1_2(text: str, value: Any) -> None:
    read = parse_yaml(text, "here")
    assert read == value
    assert type(read) is type(value)


@pytest.mark.slow
@given(PLAIN)
def test_yaml_round_trips(data: Any) -> None:
    read = parse_yaml(dump_yaml(data), "here")
    assert read == data
    assert json.dumps(read) == json.dumps(data)  # tells 1 from 1.0 and from true


@pytest.mark.slow
@given(PLAIN)
def test_inline_yaml_is_one_line_and_round_trips(data: Any) -> None:
    assert "\n" not in inline_yaml(data)
    assert parse_yaml(inline_yaml(data), "here") == data


def test_inline_values_use_flow_style() -> None:
    assert inline_yaml({"a": [1, "b"], "c": None}) == "{a: [1, b], c: null}"
    assert inline_yaml("text") == "text"
    assert inline_yaml("two\nlines") == '"two\\nlines"'


def test_ambiguous_strings_are_quoted() -> None:
    assert dump_yaml({"start": "2019-05-01", "name": "1e3", "word": "no"}) == (
        "start: '2019-05-01'\nname: '1e3'\nword: 'no'\n"
    )


def test_line_number_of_each_setting_is_recorded(tmp_path: Path) -> None:
    path = write(tmp_path, "# top\nmodel:\n  hidden_sizes:\n  - 3\n  - 4\n  gamma: 1\n")
    data, origin = read_config_file(path)
    assert data == {"model": {"hidden_sizes": [3, 4], "gamma": 1}}
    assert origin.place_of("model.hidden_sizes.1") == " (line 5)"
    assert origin.place_of("model.gamma") == " (line 6)"
    assert origin.place_of("model.unknown") == " (line 2)"  # of the section around it
    assert origin.place_of("training") == ""


def test_json_file_is_recognised_by_its_extension(tmp_path: Path) -> None:
    path = write(tmp_path, '{"model": {"gamma": 0.5}}', "config.json")
    assert read_config_file(path)[0] == {"model": {"gamma": 0.5}}


def test_byte_order_mark_is_stripped(tmp_path: Path) -> None:
    for name, text in (("a.yaml", b"model: {gamma: 1}"), ("a.json", b'{"model": {"gamma": 1}}')):
        assert read_config_file(write(tmp_path, b"\xef\xbb\xbf" + text, name))[0] == {"model": {"gamma": 1}}


def test_parsing_a_text_again_gives_new_data_and_the_same_lines() -> None:
    text = "a:\n  b: [1]\n"
    parse_yaml(text, "first")["a"]["b"].append("changed by the caller")
    places: dict[str, str] = {}
    assert parse_yaml(text, "second", places) == {"a": {"b": [1]}}
    assert places == {"a": "line 1", "a.b": "line 2", "a.b.0": "line 2"}


def test_yaml_merge_keys_are_resolved(tmp_path: Path) -> None:
    text = "base: &base {a: 1, b: 2}\nother:\n  <<: *base\n  b: 3\n"
    assert read_config_file(write(tmp_path, text))[0]["other"] == {"a": 1, "b": 3}
