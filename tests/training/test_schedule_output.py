"""The files that ``--schedule`` writes, and the check of its path."""

import csv
import errno
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pandas as pd
import pytest

from camac_dra.training.evaluation.allocation.schedules import (
    check_schedule_path,
    gantt_chart,
    write_schedules,
)
from camac_dra.utils.errors import ConfigurationError, OutputError
from camac_dra.utils.shop import Schedule, Shop

TIMES = np.array([[0.0, 0.1 + 0.2], [2.0, 123456789.0]])
SHOP = Shop("monday", ("4711",), ("drill", "saw"), np.array([0, 0]), np.array([1, 0]), np.diff(TIMES)[:, 0])
CHART = gantt_chart({"trained": Schedule(SHOP, TIMES)})
FLEXIBLE = Shop(
    "monday",
    ("4711",),
    ("drill", "laser", "lathe", "saw"),
    order=np.zeros(3, int),
    machine=np.array([1, 3, 0]),
    time=np.ones(3),
    step=np.array([1, 1, 0]),
    steps=("=20", "10"),
)


def read_rows(path: Path) -> list[list[str]]:
    with path.open(encoding="utf-8", newline="") as file:
        return list(csv.reader(file))


def test_every_policy_and_shop_is_written_exactly(tmp_path: Path) -> None:
    path = tmp_path / "new" / "week.1.csv"
    friday = replace(SHOP, name="friday")
    schedules = {
        "trained": [Schedule(SHOP, TIMES), Schedule(friday, TIMES + 1)],
        "rule": [Schedule(SHOP, TIMES + 2), Schedule(friday, TIMES + 3)],
    }
    picture = write_schedules(path, schedules, CHART)
    rows = [",".join(row) for row in read_rows(path)]
    assert rows[1] == "trained,monday,4711,saw,0,0.30000000000000004"
    assert rows[::2] == [
        "policy,instance,order,machine,start,end",
        "trained,monday,4711,drill,2,123456789",
        "trained,friday,4711,drill,3,123456790",
        "rule,monday,4711,drill,4,123456791",
        "rule,friday,4711,drill,5,123456792",
    ]
    assert picture == path.parent / "week.1.svg"
    assert "trained: makespan 123,456,789" in picture.read_text("utf-8")


@pytest.mark.parametrize(
    ("shop", "chosen", "steps"),
    [
        (FLEXIBLE, [1, 2], ["10", "'=20"]),
        (replace(FLEXIBLE, steps=()), [1, 2], ["1", "2"]),
        (SHOP, [0, 1], ["1", "2"]),
    ],
)
def test_a_choice_of_machines_adds_the_step(
    tmp_path: Path, shop: Shop, chosen: list[int], steps: list[str]
) -> None:
    write_schedules(tmp_path / "out.csv", {"rule": [Schedule(shop, TIMES, np.array(chosen))]}, CHART)
    header, *rows = read_rows(tmp_path / "out.csv")
    assert ",".join(header) == "policy,instance,order,step,machine,start,end"
    assert [row[3:6] for row in rows] == [[steps[0], "saw", "0"], [steps[1], "drill", "2"]]


def test_the_chart_shows_each_policy_on_its_own_machines() -> None:
    spans = np.array([[0.0, 1.0], [1.0, 2.0]])
    choices = {"by_laser": np.array([0, 2]), "by_saw": np.array([1, 2])}
    plot = gantt_chart({name: Schedule(FLEXIBLE, spans, chosen) for name, chosen in choices.items()}).layout()
    assert [label for _, label, _ in plot["rows"]] == ["drill", "laser", "saw"]
    assert "Machines without work are not shown." in plot["caption"]
    machine_at = {y: label for y, label, _ in plot["rows"]}
    routes = [[machine_at[y] for _, y, *_ in panel["labels"]] for panel in plot["panels"]]
    assert routes == [["laser", "drill"], ["saw", "drill"]]


@pytest.mark.parametrize(
    ("name", "prefix"),
    [(name, "'") for name in ("=1+1", "+a", "-a", "@a", "\t=a", "\r=a")]
    + [(name, "") for name in ('5", oak', "a\nb", "a\r=b", "a;=b", "Säge 锯", "007", "1e3", "1-2")],
)
def test_names_are_unchanged_unless_they_are_formulas(tmp_path: Path, name: str, prefix: str) -> None:
    path = tmp_path / "a.csv"
    shop = replace(SHOP, name=name, orders=(name,), machines=("drill", name))
    write_schedules(path, {name: [Schedule(shop, TIMES)]}, CHART)
    assert read_rows(path)[1][:4] == [prefix + name] * 4
    assert pd.read_csv(path, dtype=str)["order"].tolist() == [prefix + name] * 2


def test_nothing_is_written_if_the_chart_cannot_be_rendered(tmp_path: Path) -> None:
    chart = Mock(svg=Mock(side_effect=MemoryError("chart")))
    with pytest.raises(MemoryError, match="chart"):
        write_schedules(tmp_path / "a.csv", {"trained": [Schedule(SHOP, TIMES)]}, chart)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("name", ["old.csv", "new/folder/A.CSV"])
def test_check_leaves_nothing_behind(tmp_path: Path, name: str) -> None:
    (tmp_path / "old.csv").write_bytes(b"old")
    check_schedule_path(tmp_path / name, ["taillard"])
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"old"]


@pytest.mark.parametrize(
    ("name", "error", "message"),
    [
        ("a.xlsx", ConfigurationError, "must end in .csv"),
        ("folder.csv/../orders.csv", ConfigurationError, "is also an input"),
        ("folder.csv", OutputError, "folder.csv is a folder"),
        ("chart.csv", OutputError, "chart.svg is a folder"),
        ("orders.csv/a.csv", OutputError, "orders.csv is not a folder"),
    ],
)
def test_bad_path_is_rejected(tmp_path: Path, name: str, error: type[Exception], message: str) -> None:
    (tmp_path / "folder.csv").mkdir()
    (tmp_path / "chart.svg").mkdir()
    (tmp_path / "orders.csv").touch()
    with pytest.raises(error, match=f"^--schedule: .*{message}"):
        check_schedule_path(tmp_path / name, [str(tmp_path / "orders.csv")])


def test_unwritable_folder_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # File permissions would not stop a test that runs as root.
    monkeypatch.setattr(Path, "write_bytes", Mock(side_effect=PermissionError(errno.EACCES, "denied")))
    with pytest.raises(OutputError, match=r"^--schedule: .*cannot be written"):
        check_schedule_path(tmp_path / "a.csv")
