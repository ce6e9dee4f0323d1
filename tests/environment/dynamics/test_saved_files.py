"""Scenario input files in common formats and encodings, and warnings about unmatched names."""

import csv
import gzip
import io
import random
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.schema.traces import SessionsConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import make_dynamics
from camac_dra.environment.scenarios.cloud_workload import MODELS, Workload
from camac_dra.environment.scenarios.smart_grid.prices import slot_prices
from camac_dra.environment.scenarios.smart_grid.session_table import read_sessions
from camac_dra.tables.strict_csv import Trace
from camac_dra.utils.errors import ConfigurationError, TraceError
from tests.tables.test_workbook import a_workbook

GERMAN = "site;unit_cost\nKöln;1.250,5\nUlm;2,125\n"
SAVED = {
    "semicolons": GERMAN.encode(),
    "tabs": GERMAN.replace(";", "\t").encode(),
    "bom": GERMAN.replace("\n", "\r\n").encode("utf-8-sig"),
    "utf-16": GERMAN.encode("utf-16"),
    "code page": GERMAN.encode("cp1252"),
    "title": f"Costs, all sites\n;\n{GERMAN}".encode(),
    "gz": gzip.compress(GERMAN.encode()),
    "headings": GERMAN.replace("site;unit_cost", " SITE ; Unit Cost").encode(),
    "thousands": 'site,unit_cost\nKöln,"1,250.5"\nUlm,2.125\n'.encode(),
    "workbook": a_workbook({"Costs": [["site", "unit_cost"], ["Köln", 1250.5], ["Ulm", 2.125]]}),
}
HOSTS = "cpu_milli,memory_mib,gpu,model\n8000,4096,2,A10\n8000,4096,2,L4\n"
PODS = "cpu_milli,memory_mib,num_gpu,gpu_milli,{}\n"
SESSIONS = "station_id,arrival,departure,amount\n" + "".join(
    f"{name},2024-03-01T08:00,2024-03-01T09:00,7\n" for name in ("east", "West")
)


def write_file(folder: Path, content: str | bytes, name: str = "file.csv") -> str:
    (folder / name).write_bytes(content.encode() if isinstance(content, str) else content)
    return str(folder / name)


def build(**settings: Any) -> None:
    problem = EnvironmentConfig(
        num_resources=1, resource_limits={"saw": 1.0}, max_episode_length=1, **settings
    )
    make_dynamics(problem, Constraints.from_config(problem), 1)


@pytest.mark.parametrize("form", SAVED)
def test_common_file_formats_and_encodings_are_read(tmp_path: Path, form: str) -> None:
    trace = Trace(write_file(tmp_path, SAVED[form]), ["site", "unit_cost"])
    assert trace.text("site").tolist() == ["Köln", "Ulm"]
    assert trace.numbers("unit_cost").tolist() == [1250.5, 2.125]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a;b\nx;1\ny;1,250\n", "line 3: b must be unambiguous"),
        ("a;b\nx;1\ny;4Gi\n", "line 3: b must be a finite number"),
        ('Title\n\na;b\n"x\nx";1\ny\n', "line 6: b must be a finite number"),
        ("a;b\nx;1\ny;1;2\n", "line 3: has 3 cells, but the header in line 1 has only 2"),
        ("x;1\na;b\ny;2\n", "line 1: a row of data appears above the header"),
        ('a;b\nx;1\n"y;2\nz;3\n', "line 3: a quotation mark is never closed"),
        ("Title\nA;B;B\nx;1;2\n", "line 2: the header must contain b exactly once"),
    ],
)
def test_malformed_or_ambiguous_rows_are_rejected(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(TraceError, match=rf"file\.csv, {message}"):
        Trace(write_file(tmp_path, text), ["a", "b"]).numbers("b")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(15))
def test_cells_and_line_numbers_match_the_csv_module(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng = random.Random(seed)
    sign = rng.choice(",;\t|")
    cells = ["", "é", " x ", '5" disk', f'"a{sign}b"', '"a\nb"', '"""a"""', '""', '"a"b']
    rows = [sign.join(rng.choices(cells, k=rng.randrange(3))) for _ in range(12)]
    text = "\n".join([f"a{sign}b", *rows, "last"])
    reader = csv.reader(io.StringIO(text), delimiter=sign)
    expected = [[cell.strip() for cell in [*row, ""][:2]] for row in reader if "".join(row).strip()][1:]
    content = text.replace("\n", rng.choice(["\n", "\r\n", "\r"])).encode(rng.choice(["utf-8", "utf-16"]))
    monkeypatch.setattr("camac_dra.tables.text.text._CHUNK", rng.randrange(12, 60))
    trace = Trace(write_file(tmp_path, content), ["a", "b"])
    rows_read = zip(trace.text("a", optional=True), trace.text("b", optional=True), strict=True)
    assert list(map(list, rows_read)) == expected
    with pytest.raises(TraceError, match=f"line {reader.line_num}: a is last"):
        trace.refuse([row[0] == "last" for row in expected], "a", "is last")


def test_optional_column_is_matched_case_insensitively(tmp_path: Path) -> None:
    hosts = write_file(tmp_path, "cpu_milli,memory_mib,gpu,model,COUNT\n8000,4096,2,L4,7\n")
    assert len(Workload.read(hosts, "builtin:cloud/pods.csv").hosts) == 7


@pytest.mark.parametrize("heading", ["account", "country", "county"])
def test_other_words_are_no_misspelt_count(tmp_path: Path, heading: str) -> None:
    pods = write_file(tmp_path, f"{PODS.format(heading)}1,1,1,1000,3")
    assert len(Workload.read("builtin:cloud/hosts.csv", pods, is_new=True).pods) == 1


def test_equivalent_spellings_of_a_gpu_spec_select_the_same_gpu_models(tmp_path: Path) -> None:
    specs = ["A10|A10", "l4", "A10 | L4", "L4|l4", "L40|L4", ""]
    pods = write_file(tmp_path, PODS.format("gpu_spec") + "".join(f"1,1,1,1000,{one}\n" for one in specs))
    workload = Workload.read(write_file(tmp_path, HOSTS, "hosts.csv"), pods, is_new=True)
    assert workload.pods[:, MODELS].tolist() == [1, 2, 3, 2, 2, 3]


def test_station_names_that_do_not_match_the_config_are_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    config = SessionsConfig(sessions=write_file(tmp_path, SESSIONS))
    with pytest.raises(TraceError, match=r"line 3: station_id .* got 'West'. Did you mean 'west'"):
        read_sessions(config, {"power": 20.0}, 288, ["east", "west"])
    assert len(read_sessions(config, {"power": 20.0}, 288, ["east", "Wets"]).agent) == 1
    assert "agent_names lists stations without sessions: 'Wets'. Did you mean 'West'" in caplog.text
    assert "line 3: environment.agent_names leaves out 1 of 2 sessions, those at 'West'" in caplog.text


def test_forecast_columns_are_recognised_by_their_heading_in_any_letter_case(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    prices = write_file(
        tmp_path,
        "Time,Price,Forecast_5min,forecast_1h\n2024-03-01T00:00,1,2,3\n2024-03-01T01:00,4,5,6\n",
        "prices.csv",
    )
    config = SessionsConfig(sessions=write_file(tmp_path, SESSIONS), price=prices)
    forecasts, leads = slot_prices(
        config, read_sessions(config, {"power": 20.0}, 288).midnights, np.ones((1, 1), bool)
    )
    assert (forecasts.tolist(), leads.tolist()) == ([[[1.0, 2.0]]], [5.0])
    assert "forecast_1h. A forecast must be named like forecast_60min" in caplog.text


def test_agent_names_that_differ_only_in_case_trigger_warnings(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    demand = write_file(tmp_path, "timestamp,agent_id,resource_type,amount\n0,oak,saw,1\n")
    build(agent_names=["oak", "Oak"], dynamics={"kind": "replay", "replay": {"demand": demand}})
    assert "no rows for 'Oak', so their demand is 0" in caplog.text
    assert "agent_names: 'oak' and 'Oak' differ only in case" in caplog.text


def test_manufacturing_scenario_reports_mistakes_in_order_names_and_instance_lists(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    orders = write_file(tmp_path, "instance;order;machine;time\nmay;B7;saw;1,5\nmay;b7;saw;2\n")
    with pytest.raises(TraceError, match=r"(?s)'B7' and 'b7'.*edit the file, or pass them with --config"):
        build(dynamics={"kind": "manufacturing", "options": {"orders": orders}})
    build(dynamics={"kind": "manufacturing", "options": {"instances": ["may"]}})
    assert "instances: has no effect" in caplog.text
    with pytest.raises(ConfigurationError, match="instances: contains 'may' 2 times"):
        build(dynamics={"kind": "manufacturing", "options": {"orders": orders, "instances": ["may", "may"]}})
