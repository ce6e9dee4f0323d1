"""Formats other than delimited text, as clusters, charging networks and monitoring write them."""

from __future__ import annotations

import gzip
import json
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from pyarrow import parquet

from camac_dra.tables import Demand, read_demand
from camac_dra.utils.errors import TraceError

HOURS = pd.date_range("2024-03-01", periods=72, freq="h")


def a_table() -> pd.DataFrame:
    """Return what two teams ask for, hour by hour."""
    frame = pd.DataFrame({"time": np.repeat(HOURS, 2), "team": ["maps", "search"] * len(HOURS)})
    return frame.assign(cpus=np.arange(len(frame)) % 7 + 0.5)


def of_text(folder: Path, lines: list[str]) -> Demand:
    (folder / "table.txt").write_text("\n".join(lines) + "\n")
    return read_demand(folder / "table.txt")


@pytest.mark.parametrize("zone", [None, "Europe/Berlin"])
def test_parquet(tmp_path: Path, zone: str | None) -> None:
    frame = a_table()
    frame["time"] = frame["time"].dt.tz_localize(zone)
    frame.to_parquet(tmp_path / "table.parquet")
    demand = read_demand(tmp_path / "table.parquet")
    assert (demand.agents, demand.resources, demand.times[0]) == (
        ["maps", "search"],
        ["cpus"],
        "2024-03-01T00:00:00",
    )
    np.testing.assert_array_equal(demand.amounts.ravel(), frame["cpus"])


def test_lengths_of_time_in_parquet(tmp_path: Path) -> None:
    """Jobs of 2 CPUs begin every hour and last for 3."""
    jobs = pd.DataFrame({"submit": HOURS, "user": "ana", "elapsed": pd.Timedelta(hours=3), "cpus": 2})
    jobs.to_parquet(tmp_path / "jobs.parquet")
    demand = read_demand(tmp_path / "jobs.parquet")
    assert demand.amounts[2:72, 0, 0].tolist() == [6.0] * 70


def test_a_text_may_begin_like_other_formats(tmp_path: Path) -> None:
    rows = [f"{n % 5 + 1},{hour}" for n, hour in enumerate(HOURS)]
    assert of_text(tmp_path, ["PKW,time", *rows]).amounts.sum() == 213.0
    assert of_text(tmp_path, [f"200,{hour}" for hour in HOURS]).amounts.sum() == 200.0 * len(HOURS)


def test_a_text_in_brackets_is_no_json(tmp_path: Path) -> None:
    demand = of_text(tmp_path, [f"[{hour}],{'ab'[n % 2]},{n % 5 + 1}" for n, hour in enumerate(HOURS)])
    assert (demand.agents, demand.amounts.sum()) == (["a", "b"], 213.0)


def test_a_parquet_file_may_have_so_many_cells(tmp_path: Path) -> None:
    """Rows of one value take no room on the disk, and all the more in memory."""
    rows = pa.array(np.zeros(3_000_000, np.int8))
    parquet.write_table(pa.table({f"c{n}": rows for n in range(40)}), tmp_path / "table")
    with pytest.raises(TraceError, match="at most 100,000,000 cells, got 3,000,000 rows x 40 columns"):
        read_demand(tmp_path / "table")


def test_a_packed_file_may_have_zeros_behind_it(tmp_path: Path) -> None:
    text = a_table().to_csv(index=False).encode()
    (tmp_path / "table.csv.gz").write_bytes(
        gzip.compress(text[:900]) + gzip.compress(text[900:]) + bytes(512)
    )
    assert read_demand(tmp_path / "table.csv.gz").amounts.sum() == a_table()["cpus"].sum()


def test_an_indexed_frame_and_gzip(tmp_path: Path) -> None:
    frame = a_table().pivot(index="time", columns="team", values="cpus")
    frame.to_parquet(tmp_path / "table.parquet")
    (tmp_path / "table.csv.gz").write_bytes(gzip.compress(frame.to_csv().encode()))
    for name in ("table.parquet", "table.csv.gz"):
        demand = read_demand(tmp_path / name)
        assert demand.agents == ["maps", "search"]
        np.testing.assert_array_equal(demand.amounts[:, :, 0], frame)


def test_the_answer_of_prometheus(tmp_path: Path) -> None:
    values = [[1_709_251_200 + 60 * minute, str(minute % 5)] for minute in range(60)]
    series = [{"metric": {"__name__": "cpu", "pod": pod}, "values": values} for pod in ("db-0", "web-0")]
    answer = {"status": "success", "data": {"resultType": "matrix", "result": series}}
    (tmp_path / "table.json").write_text(json.dumps(answer))
    demand = read_demand(tmp_path / "table.json")
    assert (demand.agents, demand.step_seconds, demand.amounts.sum()) == (["db-0", "web-0"], 60.0, 240.0)


def test_records_where_prometheus_has_its_series(tmp_path: Path) -> None:
    records = a_table().assign(time=lambda table: table["time"].astype(str), metric="cpu").to_dict("records")
    (tmp_path / "table.json").write_text(json.dumps({"data": {"result": records}}))
    assert read_demand(tmp_path / "table.json").agents == ["maps", "search"]


@pytest.mark.parametrize("lines", [False, True], ids=["a list", "a line each"])
def test_charging_sessions_in_json_ask_for_energy_when_they_begin(tmp_path: Path, lines: bool) -> None:
    begins = HOURS[::2]
    records = [
        {
            "_id": f"a{n}",
            "connectionTime": f"{begin:%a, %d %b %Y %H:%M:%S} GMT",
            "disconnectTime": f"{begin + pd.Timedelta(hours=1 + n % 9):%a, %d %b %Y %H:%M:%S} GMT",
            "kWhDelivered": 3.25 + n,
            "stationID": f"CA-{n % 3}",
            "userID": None,
        }
        for n, begin in enumerate(begins)
    ]
    text = "\n".join(map(json.dumps, records)) if lines else json.dumps({"_meta": {}, "_items": records})
    (tmp_path / "table.json").write_text(text)
    demand = read_demand(tmp_path / "table.json")
    assert (demand.agents, demand.resources) == (["CA-0", "CA-1", "CA-2"], ["kWhDelivered"])
    np.testing.assert_allclose(demand.amounts.sum(axis=(1, 2)), 3.25 + np.arange(len(begins)))


def test_the_standard_workload_format_holds_processors_from_submission_on(tmp_path: Path) -> None:
    lines = ["; Version: 2.2", "; UnixStartTime: 1709251200", ";"]
    lines += [
        f"{n} {900 * n} 60 1800 {n % 4 + 1} -1 -1 {n % 4 + 1} 3600 -1 1 {n % 2 + 1} 1 1 1 1 -1 -1"
        for n in range(99)
    ]
    demand = of_text(tmp_path, lines)
    assert (demand.agents, demand.times[0], demand.step_seconds) == (["1", "2"], "2024-03-01T00:00:00", 900.0)
    np.testing.assert_allclose(demand.amounts[1:, :, 0].sum(axis=1)[:8], [3, 5, 7, 5, 3, 5, 7, 5])


def test_the_accounting_of_grid_engine(tmp_path: Path) -> None:
    """Fields have no names: the owner is the 4th, and the 35th are the slots."""
    begin = 1_709_251_200
    lines = ["# Version: 8.1.9"]
    for n in range(99):
        times = [begin + 900 * n, begin + 900 * n + 60, begin + 900 * n + 1860]
        fields = [
            "all.q",
            "node1",
            "users",
            "ab"[n % 2],
            '"job #1',
            n,
            "sge",
            0,
            *times,
            0,
            0,
            1800,
            *[7] * 20,
        ]
        lines.append(":".join(map(str, [*fields, 4, 0, 2.5, 0.1, 0.0, "-pe smp 4"])))
    demand = of_text(tmp_path, lines)
    assert (demand.agents, demand.times[0], demand.resources) == (
        ["a", "b"],
        "2024-03-01T00:00:00",
        ["slots"],
    )
    np.testing.assert_allclose(demand.amounts[1:99].sum(axis=(1, 2)), 8.0)


def test_minutes_across_without_a_date_are_of_one_day(tmp_path: Path) -> None:
    calls = np.random.default_rng(0).poisson(1.0, (20, 1440))
    table = pd.DataFrame(calls, columns=range(1, 1441))
    table.insert(0, "function", [f"f{n}" for n in range(20)])
    table.insert(0, "owner", ["ana", "bob"] * 10)
    table.to_csv(tmp_path / "table.csv", index=False)
    demand = read_demand(tmp_path / "table.csv")
    assert demand.agents == ["ana", "bob"]
    assert demand.amounts.sum(axis=(1, 2)).tolist() == calls.sum(axis=0).tolist()


def test_a_log_of_slurm_without_the_parts_of_jobs(tmp_path: Path) -> None:
    lines = ["JobID|User|Submit|Start|End|Elapsed|AllocTRES|ReqCPUS|AllocCPUS"]
    for n, hour in enumerate(HOURS):
        begin = hour + pd.Timedelta(minutes=n % 7)
        times = "|".join(at.isoformat() for at in (hour, begin, begin + pd.Timedelta(hours=2)))
        rest = f"02:00:00|cpu=8,gres/gpu={n % 2 + 1},mem=64G,node=1|8|8"
        lines += [f"{n + 70}|{'ana' if n % 2 else 'bob'}|{times}|{rest}"]
        lines += [f"{n + 70}.{part}||{times}|{rest}" for part in ("batch", "extern", "0")]
    demand = of_text(tmp_path, lines)
    assert demand.agents == ["ana", "bob"]
    assert "AllocTRES gres/gpu" in demand.resources
    gpus = demand.amounts[:, :, demand.resources.index("AllocTRES gres/gpu")]
    np.testing.assert_allclose(gpus[1:72], [[2.0, 1.0]] * 71)
    assert any("Submit" in note and note.startswith("when") for note in demand.notes)


def test_a_log_of_slurm_whose_columns_are_underlined(tmp_path: Path) -> None:
    """One blank stands between wide columns, and nothing in those of job steps without an account."""
    names = ["JobID", "Account", "AllocCPUS", "Start", "End"]
    widths = [12, 10, 10, 19, 19]
    rows = [names, ["-" * width for width in widths]]
    for job, hour in enumerate(HOURS):
        start, end = (at.isoformat() for at in (hour, hour + pd.Timedelta(hours=2)))
        rows += [
            [f"{100 + job}", "ab"[job % 2], "8", start, end],
            [f"{100 + job}.batch", "", "8", start, end],
        ]
    lines = [" ".join(cell.rjust(width) for cell, width in zip(row, widths, strict=True)) for row in rows]
    demand = of_text(tmp_path, lines)
    assert (demand.agents, demand.resources) == (["a", "b"], ["AllocCPUS"])
    assert (demand.amounts[2:70, :, 0] == 8.0).all()


def test_kubectl_top_again_and_again(tmp_path: Path) -> None:
    lines = []
    for minute in range(30):
        lines += [f"Fri Mar  1 10:{minute:02d}:00 UTC 2024", "NAME      CPU(cores)   MEMORY(bytes)   "]
        lines += [
            f"web-7d9   {100 + minute}m         345Mi           ",
            "db-0      1500m        2Gi             ",
        ]
    demand = of_text(tmp_path, lines)
    assert (demand.agents, demand.step_seconds) == (["db-0", "web-7d9"], 60.0)
    np.testing.assert_allclose(demand.amounts[2], [[1.5, 2048.0], [0.102, 345.0]])


def test_readings_of_australian_meters(tmp_path: Path) -> None:
    lines = ["100,NEM12,202403010000,MDP1,Retailer"]
    for register, worth in (("E1", 0.5), ("B1", 0.25)):
        lines += [f"200,NMI7,E1B1,{register},{register},N1,0123,KWH,30,"]
        lines += [f"300,202403{day:02d},{','.join([str(worth)] * 48)},A,,,20240401," for day in range(1, 4)]
    demand = of_text(tmp_path, [*lines, "900"])
    assert (demand.agents, len(demand.times), demand.step_seconds) == (["NMI7 B1", "NMI7 E1"], 144, 1800.0)
    assert (demand.amounts[:, :, 0] == [0.25, 0.5]).all()


def test_agents_of_grafana_are_in_one_unit(tmp_path: Path) -> None:
    lines = ['"Time","web","db"', *(f"2024-03-01 10:{minute:02d}:00,1.5 GiB,512 MiB" for minute in range(30))]
    demand = of_text(tmp_path, lines)
    np.testing.assert_allclose(demand.amounts[:, 0, 0], 3.0 * demand.amounts[:, 1, 0])


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"PAR1nothing", "must be a whole Parquet file"),
        (b"{" * 100_000, "must be whole JSON"),
        (b'{"a": 1}', "must have a list of records"),
        (b'{"data": {"result": [{"metric": {}, "values": [[1, 2, 3]]}]}}', "must be whole JSON"),
        (b'{"data": {"result": [{"metric": {}, "values": 5}]}}', "must be whole JSON"),
        (b"[{}]", "must have a list of records"),
        (b"200,NMI7,E1,E1,E1,N1,7,KWH,30,\n300,20240301,0.5,0.5\n", "line 2: must be a whole line of NEM12"),
        (gzip.compress(b"time,a\n1,2\n", mtime=0)[:-9], "must be"),
        (b"%PDF-1.7\n\x00\x01\x02\xff\xfe", "must be text in UTF-8"),
    ],
)
def test_damaged_files_are_refused(tmp_path: Path, content: bytes, message: str) -> None:
    (tmp_path / "table").write_bytes(content)
    with pytest.raises(TraceError, match=message):
        read_demand(tmp_path / "table")


def test_parquet_columns_without_plain_values(tmp_path: Path) -> None:
    a_table().assign(note=None).to_parquet(tmp_path / "table")
    assert read_demand(tmp_path / "table").amounts.sum() == a_table()["cpus"].sum()
    parquet.write_table(pa.table({"lists": [[1], [2]]}), tmp_path / "table")
    with pytest.raises(TraceError, match="must have columns of numbers, times or texts, got none"):
        read_demand(tmp_path / "table")


def test_a_name_in_json_may_be_cut_within_an_emoji(tmp_path: Path) -> None:
    records = [{"time": str(hour), "team": "web \ud83d", "cpus": 2} for hour in HOURS]
    assert of_text(tmp_path, [json.dumps(records)]).agents == ["web ?"]


@pytest.mark.parametrize("odd", ["7 cut off", '"7 8', "7 -1 60 900 2 -1 -1 2 3600 -1 1 1 1 1 1 1 -1 -1"])
def test_a_workload_with_a_job_of_unknown_time(tmp_path: Path, odd: str) -> None:
    jobs = [f"{n} {900 * n} 60 1800 2 -1 -1 2 3600 -1 1 1 1 1 1 1 -1 -1" for n in range(99)]
    demand = of_text(tmp_path, ["; UnixStartTime: 1709251200", *jobs, odd])
    assert (demand.times[0], demand.amounts.sum()) == ("2024-03-01T00:00:00", 99 * 2 * 2)


def test_pairs_whose_keys_all_differ_stay_in_one_column(tmp_path: Path) -> None:
    lines = ["time|cpus|tags", *(f"{hour}|2|a{n}=1,b{n}=2" for n, hour in enumerate(HOURS))]
    assert "not used  tags (different in each row)" in of_text(tmp_path, lines).notes


def test_a_file_of_10_gb_is_refused_unread(tmp_path: Path) -> None:
    with (tmp_path / "table").open("wb") as file:
        file.truncate(10**10)  # sparse
    with pytest.raises(TraceError, match=r"268,?435,?456"):
        read_demand(tmp_path / "table")
