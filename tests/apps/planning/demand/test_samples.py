"""Small tables in the formats of utilities, clouds, clusters and shops, with their expected demand."""

import csv
import io
import re
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pytest

from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.tables.options import Columns
from camac_dra.utils.errors import TraceError

SAMPLES = Path(__file__).parent / "samples"
MINUTE = 60
HOUR = 3600
DAY = 86_400
HALLS = "Halle A,Halle B"
BOTH = "Verbrauch,Kosten"


class Expected(NamedTuple):
    """The expected result of reading a sample."""

    when: str  # names of columns
    first: str  # time of the first step
    steps: int
    seconds: int  # of a step
    agents: str
    resources: str
    total: float  # of all amounts
    notes: tuple[str, ...] = ()  # substrings of the notes


EXPECTED = {
    "brackets_are_minus": Expected(
        "Date",
        "2012-01-13T00:00:00",
        44,
        DAY,
        "Whse_A,Whse_J",
        "Product_0,Product_1,Product_2",
        4680.0,
        (
            "how much Order_Demand",
            "1 of 27 rows has a negative 'Order_Demand', such as line 10 ('(100)')",
        ),
    ),
    "codes_as_amounts": Expected(
        "Start_Date",
        "2024-01-01T00:00:00",
        27,
        DAY,
        "BASELINE ST1,JUNCTION ST1",
        "Energy__kWh_",
        300.35,
        (
            "how much Energy__kWh_",
            "Zip_Postal_Code (a code), Connector (a code)",
        ),
    ),
    "decimal_commas_as_dates": Expected(
        "Datum", "2024-01-30T00:00:00", 27, HOUR, HALLS, BOTH, 2593.84, ("how much Verbrauch, Kosten",)
    ),
    "decimals_as_time": Expected(
        "timestamp",
        "2024-03-01T00:00:00",
        27,
        MINUTE,
        "n1,n2",
        "usage_user",
        1061.23,
        (
            "how much usage_user",
            "seconds since 1970",
            "time_active (a counter)",
        ),
    ),
    "decimals_before_dates": Expected(
        "Periode", "2024-01-01T00:00:00", 27, HOUR, HALLS, BOTH, 44914.852, ("how much Verbrauch, Kosten",)
    ),
    "dotted_days": Expected("Datum", "2024-02-01T00:00:00", 27, HOUR, HALLS, "Verbrauch", 1400.0),
    "duration_as_time": Expected(
        "gmt_create",
        "2024-11-15T16:57:50",
        27,
        613,
        "G0000,G0001,G0002",
        "IMG_2_IMG,TXT_2_IMG",
        66.0,
        (
            "how much num_images",
            "not used exec_time_seconds",
        ),
    ),
    "hours_1_to_24": Expected(
        "Data Date,Hour Number",
        "2024-01-30T00:00:00",
        27,
        HOUR,
        "AECI,CISO",
        "Demand (MW)",
        61072.0,
        ("hour 24 ends at midnight",),
    ),
    "javascript_dates": Expected(
        "start", "2017-04-14T00:00:00", 27, HOUR, "Rue A,Rue B", "energy_wh", 381678.0
    ),
    "job_steps": Expected(
        "Start",
        "2024-01-01T00:00:00",
        28,
        HOUR,
        "ana,bob",
        "NCPUS",
        1072.0,
        (
            "how much NCPUS",
            "held from start to end",
            "2 of 28 rows are steps of other jobs",
        ),
    ),
    "negative_in_unused": Expected(
        "Date demarrage",
        "2024-01-01T00:00:00",
        27,
        DAY,
        "Borne-1,Borne-2",
        "Consommation (Wh)",
        700701.0,
        ("Duree inactivite (s) (a length of time)",),
    ),
    "one_nameless_row": Expected(
        "Start Date",
        "2024-01-01T00:00:00",
        26,
        DAY,
        "Housing Office East,Marchbanks",
        "Total kWh",
        368.02,
        ("1 of 27 rows has no 'Site', such as line 2: left out.",),
    ),
    "one_odd_row": Expected(
        "DateTime", "2013-01-01T00:00:00", 27, 1800, "MAC000100,MAC000101", "KWH/hh (per half hour)", 14.696
    ),
    "pandas_index": Expected("column 1", "2024-01-01T00:00:00", 27, HOUR, "cache,db,web", "units", 450.315),
    "polled_level": Expected(
        "timestamp",
        "2024-03-01T00:00:00",
        21,
        MINUTE,
        "web",
        "cpu_millicores",
        5250.0,
        ("the mean of each minute",),
    ),
    "row_number_asks": Expected(
        "Start Date",
        "2024-01-01T00:00:00",
        26,
        DAY,
        "50269,50523",
        "Total kWh",
        368.02,
        (
            "how much Total kWh",
            "_id (a row number)",
        ),
    ),
    "second_clock_as_agent": Expected(
        "Time",
        "2014-04-01T00:00:00",
        27,
        MINUTE,
        "Appliance1,Appliance2",
        "units",
        4490.0,
        ("Unix (another time)",),
    ),
    "seconds_since_start": Expected(
        "creation_time",
        "0",
        34,
        HOUR,
        "BE,LS",
        "cpu_milli",
        210000.0,
        (
            "how much cpu_milli",
            "sums of each hour",
        ),
    ),
    "sum_row_on_top": Expected(
        "Service",
        "2024-01-01T00:00:00",
        26,
        DAY,
        "EC2-Instances($),S3($)",
        "units",
        3065.329,
        ("1 of 27 rows has no time in 'Service', such as line 2 ('Service total'): left out.",),
    ),
    "times_across": Expected("date,headings", "2012-07-13T00:00:00", 1248, 1800, "1,2", "amount", 298.682),
    "times_from_to": Expected(
        "MTU (CET/CEST)", "2024-01-01T00:00:00", 27, HOUR, "BZN|FR,BZN|GR", "Actual Total Load (MW)", 916274.0
    ),
    "two_dates": Expected(
        "ChargePeriodStart",
        "2024-09-01T00:00:00",
        27,
        DAY,
        "data,shop",
        "PricingQuantity",
        151.915,
        (
            "how much PricingQuantity",
            "BillingPeriodStart (the same everywhere)",
        ),
    ),
    "units_in_cells": Expected(
        "timestamp",
        "2024-01-01T00:00:00",
        27,
        MINUTE,
        "db-0,web-7d9f",
        "cpu,memory",
        10225.886,
        ("how much cpu, memory 0.255; 378 each minute",),
    ),
    "who_and_what_swapped": Expected(
        "UsageDateTime",
        "2025-06-01T00:00:00",
        28,
        DAY,
        "rg-data,rg-shop",
        "Storage,Virtual Machines",
        359.763,
        ("how much UsageQuantity",),
    ),
}
OPTIONS = {"seconds_since_start": Columns(time="seconds:creation_time", amount="sum:cpu_milli")}


@pytest.mark.slow
@pytest.mark.parametrize("name", EXPECTED)
def test_sample_tables_are_read_correctly(name: str) -> None:
    demand = read_demand(SAMPLES / f"{name}.csv", OPTIONS.get(name))
    expected = EXPECTED[name]
    assert (demand.times[0], len(demand.times), demand.step_seconds) == (
        expected.first,
        expected.steps,
        expected.seconds,
    )
    assert sorted(demand.agents) == expected.agents.split(",")
    assert sorted(demand.resources) == sorted(expected.resources.split(","))
    np.testing.assert_allclose(demand.amounts.sum(), expected.total, atol=1e-3)
    assert demand.notes[0].removeprefix("when").strip().startswith(expected.when.replace(",", " and "))
    output = " ".join("\n".join(demand.notes).split())
    assert [note for note in expected.notes if note not in output] == []
    assert not demand.close


def reformatted(name: str, way: str) -> bytes:
    """Return a sample as it might look after being exported in another way."""
    text = (SAMPLES / f"{name}.csv").read_text()
    separator = max(",;|", key=text.partition("\n")[0].count)
    if way == "dates with points":
        text = re.sub(r"\b(\d{4})-(\d\d)-(\d\d)T?", lambda day: f"{day[3]}.{day[2]}.{day[1]} ", text)
    head, *rows = csv.reader(text.splitlines(), delimiter=separator)
    case = {"capitals": str.upper, "lower case": str.lower}.get(way, str)
    rows = [[*map(case, head)], *(rows[::-1] if way == "newest first" else rows)]
    saved = io.StringIO()
    csv.writer(saved, delimiter="\t" if way == "Unicode text" else separator).writerows(
        row[::-1] if way == "columns reversed" else row for row in rows
    )
    return saved.getvalue().encode("utf-16" if way == "Unicode text" else "utf-8-sig")


@pytest.mark.slow
@pytest.mark.parametrize(
    "way", ["capitals", "lower case", "columns reversed", "newest first", "dates with points", "Unicode text"]
)
@pytest.mark.parametrize("name", EXPECTED)
def test_reformatted_sample_gives_the_same_demand(tmp_path: Path, name: str, way: str) -> None:
    (path := tmp_path / "table.csv").write_bytes(reformatted(name, way))
    expected = EXPECTED[name]
    columns = OPTIONS.get(name, Columns())
    if name in OPTIONS and way == "capitals":
        columns = Columns(time="seconds:CREATION_TIME", amount="sum:CPU_MILLI")
    try:
        demand = read_demand(path, columns)
    except TraceError as error:  # in a tab-separated file, 14.131 is ambiguous
        assert way == "Unicode text"
        assert "Pass --decimal" in str(error)
        demand = read_demand(path, replace(columns, decimal="."))
    assert (demand.times[0], len(demand.times)) == (expected.first, expected.steps)
    assert sorted(map(str.casefold, demand.agents)) == expected.agents.casefold().split(",")
    np.testing.assert_allclose(demand.amounts.sum(), expected.total, atol=1e-3)
