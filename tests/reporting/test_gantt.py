"""The Gantt chart: its geometry, awkward names, large shops and its place on a report page."""

from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import numpy as np
import pytest

from camac_dra.reporting.page import Curves, Finding, Line, Page, PageSection
from camac_dra.reporting.page.gantt import MAX_MACHINES, Gantt

FAST = np.array([[0, 40], [40, 45], [0, 1]])
MACHINE = np.array([1, 0, 0])
CHART = Gantt(
    "schedule",
    "monday",
    ("chair", "table"),
    ("drill", "saw"),
    np.array([0, 0, 1]),
    dict.fromkeys(("fast", "slow"), MACHINE),
    {"fast": FAST, "slow": FAST + 45},
)


def find(chart: Gantt, path: str) -> list[ElementTree.Element]:
    return ElementTree.fromstring(chart.svg().encode()).findall(".//{*}" + path)


def texts(chart: Gantt, kind: str) -> list[str | None]:
    return [text.text for text in find(chart, f"text[@class='{kind}']")]


def test_panels_share_the_time_axis_and_the_colours() -> None:
    bars = find(CHART, "path")
    assert texts(CHART, "policy") == ["fast: makespan 45", "slow: makespan 90"]
    assert texts(CHART, "left") == ["drill", "saw"] * 2
    assert [(bar[0].text, bar.get("d")) for bar in bars] == [
        ("chair", "M0 19H400v16H0zM400 1H450v16H400z"),
        ("table", "M0 1H10v16H0z"),
        ("chair", "M450 19H850v16H450zM850 1H900v16H850z"),
        ("table", "M450 1H460v16H450z"),
    ]
    assert bars[0].get("fill") == bars[2].get("fill") != bars[1].get("fill")


def test_bars_are_labelled_only_where_the_name_fits() -> None:
    assert texts(CHART, "order from-240") == texts(CHART, "order from-900") == ["chair"] * 2
    assert "table" not in [text.text for text in find(CHART, "text")]


def test_names_are_escaped_and_cut() -> None:
    name = '<script>"&\x00\ud800\uffff'
    names = (name, "x" * 1000 + "17")
    chart = replace(
        CHART, instance=name, orders=names, machines=names, machine={name: MACHINE}, schedules={name: FAST}
    )
    assert texts(chart, "left") == ['<script>"&   ', "xxxxxxxx…xxxxx17"]
    assert "<script" not in chart.svg()
    assert "x" * 100 not in chart.svg()


@pytest.mark.parametrize(
    ("pattern", "label"),
    [
        ("Station {} - Surface grinding", "Station {} - Sur…"),
        ("Northern hall, station {} - Surface grinding", "…station {} - Su…"),
    ],
)
def test_long_names_keep_the_part_in_which_they_differ(pattern: str, label: str) -> None:
    names = [pattern.format(number) for number in (1, 2)]
    times = np.array([[0, 4], [4, 4], [0, 4]])
    chart = replace(CHART, orders=names, machines=names, schedules={"fast": times})
    assert texts(chart, "left") == texts(chart, "order from-240") == [label.format(1), label.format(2)]


def test_names_that_look_alike_are_numbered() -> None:
    assert texts(replace(CHART, machines=("a b", "a\tb")), "left") == ["a b (1)", "a b (2)"] * 2


def test_the_axis_begins_at_the_first_start() -> None:
    late = replace(CHART, schedules={name: times + 1e6 for name, times in CHART.schedules.items()})
    assert [bar.get("d") for bar in find(late, "path")] == [bar.get("d") for bar in find(CHART, "path")]
    assert find(late, "text[@x='0.0%']")[0].text == "1,000,000"
    assert find(late, "line[@class='mark other']")[0].get("x1") == "50.0%"


def test_files_need_no_css_that_only_browsers_know(root: Path) -> None:
    curves = Curves("curves", "", [Line("rising", [0, 1])]).svg()
    assert 'points="0,300 690,6"' in curves
    for image in (CHART.svg(), curves, *(file.read_text("utf-8") for file in root.glob("docs/*.svg"))):
        style, _, shapes = image.partition("</style>")
        plain, _, for_browsers = style.partition("@supports")
        assert "fill: #fff" in plain
        assert "var(" not in plain + shapes
        assert "rem" not in plain
        assert "prefers-color-scheme: dark" in for_browsers


def test_makespan_may_be_zero() -> None:
    assert texts(replace(CHART, schedules={"fast": np.zeros((3, 2))}), "policy") == ["fast: makespan 0"]


def test_many_operations_are_merged_into_busy_periods() -> None:
    start = np.delete(np.arange(30_000), slice(10_000, 15_000))
    zeros = np.zeros_like(start)
    chart = replace(
        CHART, order=zeros, machine={"a": zeros}, schedules={"a": np.column_stack([start, start + 1])}
    )
    assert [bar.get("d") for bar in find(chart, "path")] == ["M0 1H300v16H0zM450 1H900v16H450z"]
    assert "25,000 operations are too many" in chart.svg()


def test_only_the_busiest_machines_are_shown_but_all_count_for_the_makespan() -> None:
    machine = np.arange(300)
    names = [*map(str, machine)]
    times = np.column_stack([np.zeros(300), machine])
    times[0] = 999
    chart = replace(CHART, machines=names, order=machine % 2, machine={"a": machine}, schedules={"a": times})
    assert texts(chart, "left") == names[-MAX_MACHINES:]
    assert texts(chart, "policy") == ["a: makespan 999"]
    assert "busiest of 300 machines" in chart.svg()


def test_page_shows_the_chart_at_full_width_and_saves_it(tmp_path: Path) -> None:
    page = Page([Finding("shop", ["title"], sections=[PageSection("heading", gantt=CHART)])])
    html = page.write(tmp_path / "report.html").read_text("utf-8")
    assert '<section class="across">' in html
    assert "slow: makespan 90" in html
    assert (tmp_path / "pictures" / "schedule.svg").read_text("utf-8") == CHART.svg()
