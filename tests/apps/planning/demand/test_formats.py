"""Formats other than delimited text, as clusters, charging networks and monitoring write them."""

import gzip
import json
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from pyarrow import parquet

from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.apps.planning.demand.series import Demand
from camac_dra.utils.errors import TraceError

HOURS = pd.date_range("2024-03-01", periods=72, freq="h")


def hourly_table() -> pd.DataFrame:
    """Return the hourly demand of two teams."""
    frame = pd.DataFrame({"time": np.repeat(HOURS, 2), "team": ["maps", "search"] * len(HOURS)})
    return frame.assign(cpus=np.arange(len(frame)) % 7 + 0.5)


def read_text(folder: Path, lines: list[str]) -> Demand:
    (folder / "table.txt").write_text("\n".join(lines) + "\n")
    return read_demand(folder / "table.txt")


@pytest.mark.parametrize("zone", [None, "Europe/Berlin"])
def test_parquet_is_read_with_or_without_a_time_zone(tmp_path: Path, zone: str | None) -> None:
    frame = hourly_table()
    frame["time"] = frame["time"].dt.tz_localize(zone)
    frame.to_parquet(tmp_path / "table.parquet")
    demand = read_demand(tmp_path / "table.parquet")
    assert (demand.agents, demand.resources, demand.times[0]) == (
        ["maps", "search"],
        ["cpus"],
        "2024-03-01T00:00:00",
    )
    np.testing.assert_array_equal(demand.amounts.ravel(), frame["cpus"])


def test_parquet_durations_are_read(tmp_path: Path) -> None:
    """A 2-CPU job starts every hour and runs for 3 hours."""
    jobs = pd.DataFrame({"submit": HOURS, "user": "ana", "elapsed": pd.Timedelta(hours=3), "cpus": 2})
    jobs.to_parquet(tmp_path / "jobs.parquet")
    demand = read_demand(tmp_path / "jobs.parquet")
    assert demand.amounts[2:72, 0, 0].tolist() == [6.0] * 70


def test_csv_file_whose_first_bytes_resemble_another_format_is_read_as_csv(tmp_path: Path) -> None:
    rows = [f"{n % 5 + 1},{hour}" for n, hour in enumerate(HOURS)]
    assert read_text(tmp_path, ["PKW,time", *rows]).amounts.sum() == 213.0
    assert read_text(tmp_path, [f"200,{hour}" for hour in HOURS]).amounts.sum() == 200.0 * len(HOURS)


def test_bracketed_timestamps_are_not_mistaken_for_json(tmp_path: Path) -> None:
    demand = read_text(tmp_path, [f"[{hour}],{'ab'[n % 2]},{n % 5 + 1}" for n, hour in enumerate(HOURS)])
    assert (demand.agents, demand.amounts.sum()) == (["a", "b"], 213.0)


@pytest.mark.slow
def test_parquet_file_with_too_many_cells_is_rejected(tmp_path: Path) -> None:
    """Empty columns are tiny on disk but large in memory."""
    rows = pa.nulls(3_000_000, pa.int8())
    parquet.write_table(pa.table({f"c{n}": rows for n in range(40)}), tmp_path / "table")
    with pytest.raises(TraceError, match="3,000,000 rows x 40 columns, but the limit is 100,000,000 cells"):
        read_demand(tmp_path / "table")


def test_gzip_file_may_have_trailing_zeros(tmp_path: Path) -> None:
    text = hourly_table().to_csv(index=False).encode()
    (tmp_path / "table.csv.gz").write_bytes(
        gzip.compress(text[:900]) + gzip.compress(text[900:]) + bytes(512)
    )
    assert read_demand(tmp_path / "table.csv.gz").amounts.sum() == hourly_table()["cpus"].sum()


def test_data_frame_with_a_time_index_is_read_from_parquet_and_gzipped_csv(tmp_path: Path) -> None:
    frame = hourly_table().pivot(index="time", columns="team", values="cpus")
    frame.to_parquet(tmp_path / "table.parquet")
    (tmp_path / "table.csv.gz").write_bytes(gzip.compress(frame.to_csv().encode()))
    for name in ("table.parquet", "table.csv.gz"):
        demand = read_demand(tmp_path / name)
        assert demand.agents == ["maps", "search"]
        np.testing.assert_array_equal(demand.amounts[:, :, 0], frame)


def test_prometheus_response_is_read(tmp_path: Path) -> None:
    values = [[1_709_251_200 + 60 * minute, str(minute % 5)] for minute in range(60)]
    series = [{"metric": {"__name__": "cpu", "pod": pod}, "values": values} for pod in ("db-0", "web-0")]
    answer = {"status": "success", "data": {"resultType": "matrix", "result": series}}
    (tmp_path / "table.json").write_text(json.dumps(answer))
    demand = read_demand(tmp_path / "table.json")
    assert (demand.agents, demand.step_seconds, demand.amounts.sum()) == (["db-0", "web-0"], 60.0, 240.0)


def test_plain_json_records_are_not_mistaken_for_a_prometheus_response(tmp_path: Path) -> None:
    records = (
        hourly_table().assign(time=lambda table: table["time"].astype(str), metric="cpu").to_dict("records")
    )
    (tmp_path / "table.json").write_text(json.dumps({"data": {"result": records}}))
    assert read_demand(tmp_path / "table.json").agents == ["maps", "search"]


@pytest.mark.parametrize("lines", [False, True], ids=["a list", "a line each"])
def test_energy_of_a_json_charging_session_is_counted_at_its_start_time(tmp_path: Path, lines: bool) -> None:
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


def test_processor_demand_of_an_swf_job_starts_at_its_submit_time(tmp_path: Path) -> None:
    lines = ["; Version: 2.2", "; UnixStartTime: 1709251200", ";"]
    lines += [
        f"{n} {900 * n} 60 1800 {n % 4 + 1} -1 -1 {n % 4 + 1} 3600 -1 1 {n % 2 + 1} 1 1 1 1 -1 -1"
        for n in range(99)
    ]
    demand = read_text(tmp_path, lines)
    assert (demand.agents, demand.times[0], demand.step_seconds) == (["1", "2"], "2024-03-01T00:00:00", 900.0)
    np.testing.assert_allclose(demand.amounts[1:, :, 0].sum(axis=1)[:8], [3, 5, 7, 5, 3, 5, 7, 5])


def test_grid_engine_accounting_file_is_read(tmp_path: Path) -> None:
    """The fields are unnamed: the 4th is the owner, and the 35th is the number of slots."""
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
    demand = read_text(tmp_path, lines)
    assert (demand.agents, demand.times[0], demand.resources) == (
        ["a", "b"],
        "2024-03-01T00:00:00",
        ["slots"],
    )
    np.testing.assert_allclose(demand.amounts[1:99].sum(axis=(1, 2)), 8.0)


@pytest.mark.slow
def test_columns_numbered_1_to_1440_are_read_as_the_minutes_of_one_day(tmp_path: Path) -> None:
    calls = np.random.default_rng(0).poisson(1.0, (20, 1440))
    table = pd.DataFrame(calls, columns=range(1, 1441))
    table.insert(0, "function", [f"f{n}" for n in range(20)])
    table.insert(0, "owner", ["ana", "bob"] * 10)
    table.to_csv(tmp_path / "table.csv", index=False)
    demand = read_demand(tmp_path / "table.csv")
    assert demand.agents == ["ana", "bob"]
    assert demand.amounts.sum(axis=(1, 2)).tolist() == calls.sum(axis=0).tolist()


def test_slurm_log_is_read_without_its_job_steps(tmp_path: Path) -> None:
    lines = ["JobID|User|Submit|Start|End|Elapsed|AllocTRES|ReqCPUS|AllocCPUS"]
    for n, hour in enumerate(HOURS):
        begin = hour + pd.Timedelta(minutes=n % 7)
        times = "|".join(at.isoformat() for at in (hour, begin, begin + pd.Timedelta(hours=2)))
        rest = f"02:00:00|cpu=8,gres/gpu={n % 2 + 1},mem=64G,node=1|8|8"
        lines += [f"{n + 70}|{'ana' if n % 2 else 'bob'}|{times}|{rest}"]
        lines += [f"{n + 70}.{part}||{times}|{rest}" for part in ("batch", "extern", "0")]
    demand = read_text(tmp_path, lines)
    assert demand.agents == ["ana", "bob"]
    assert "AllocTRES gres/gpu" in demand.resources
    gpus = demand.amounts[:, :, demand.resources.index("AllocTRES gres/gpu")]
    np.testing.assert_allclose(gpus[1:72], [[2.0, 1.0]] * 71)
    assert any("Submit" in note and note.startswith("when") for note in demand.notes)


def test_fixed_width_slurm_log_is_read(tmp_path: Path) -> None:
    """Full-width columns are only one space apart, and job steps have a blank account."""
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
    demand = read_text(tmp_path, lines)
    assert (demand.agents, demand.resources) == (["a", "b"], ["AllocCPUS"])
    assert (demand.amounts[2:70, :, 0] == 8.0).all()


def test_repeated_kubectl_top_output_is_read(tmp_path: Path) -> None:
    lines = []
    for minute in range(30):
        lines += [f"Fri Mar  1 10:{minute:02d}:00 UTC 2024", "NAME      CPU(cores)   MEMORY(bytes)   "]
        lines += [
            f"web-7d9   {100 + minute}m         345Mi           ",
            "db-0      1500m        2Gi             ",
        ]
    demand = read_text(tmp_path, lines)
    assert (demand.agents, demand.step_seconds) == (["db-0", "web-7d9"], 60.0)
    np.testing.assert_allclose(demand.amounts[2], [[1.5, 2048.0], [0.102, 345.0]])


def test_nem12_meter_readings_are_read(tmp_path: Path) -> None:
    lines = ["100,NEM12,202403010000,MDP1,Retailer"]
    for register, value in (("E1", 0.5), ("B1", 0.25)):
        lines += [f"200,NMI7,E1B1,{register},{register},N1,0123,KWH,30,"]
        lines += [f"300,202403{day:02d},{','.join([str(value)] * 48)},A,,,20240401," for day in range(1, 4)]
    demand = read_text(tmp_path, [*lines, "900"])
    assert (demand.agents, len(demand.times), demand.step_seconds) == (["NMI7 B1", "NMI7 E1"], 144, 1800.0)
    assert (demand.amounts[:, :, 0] == [0.25, 0.5]).all()


def test_grafana_columns_are_converted_to_one_unit(tmp_path: Path) -> None:
    lines = ['"Time","web","db"', *(f"2024-03-01 10:{minute:02d}:00,1.5 GiB,512 MiB" for minute in range(30))]
    demand = read_text(tmp_path, lines)
    np.testing.assert_allclose(demand.amounts[:, 0, 0], 3.0 * demand.amounts[:, 1, 0])


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"PAR1nothing", "cannot be read as a Parquet file"),
        (b"{" * 100_000, "is not valid JSON"),
        (b'{"a": 1}', "contains no list of records"),
        (b'{"data": {"result": [{"metric": {}, "values": [[1, 2, 3]]}]}}', "is not valid JSON"),
        (b'{"data": {"result": [{"metric": {}, "values": 5}]}}', "is not valid JSON"),
        (b"[{}]", "contains no list of records"),
        (b"200,NMI7,E1,E1,E1,N1,7,KWH,30,\n300,20240301,0.5,0.5\n", "line 2: is not a valid NEM12 record"),
        (gzip.compress(b"time,a\n1,2\n", mtime=0)[:-9], "damaged or incomplete .gz file"),
        (b"%PDF-1.7\n\x00\x01\x02\xff\xfe", "is not valid UTF-8 text"),
    ],
)
def test_damaged_files_are_rejected(tmp_path: Path, content: bytes, message: str) -> None:
    (tmp_path / "table").write_bytes(content)
    with pytest.raises(TraceError, match=message):
        read_demand(tmp_path / "table")


def test_null_and_nested_parquet_columns_are_ignored(tmp_path: Path) -> None:
    hourly_table().assign(note=None).to_parquet(tmp_path / "table")
    assert read_demand(tmp_path / "table").amounts.sum() == hourly_table()["cpus"].sum()
    parquet.write_table(pa.table({"lists": [[1], [2]]}), tmp_path / "table")
    with pytest.raises(TraceError, match="has no column of numbers, times or text"):
        read_demand(tmp_path / "table")


def test_lone_surrogate_in_a_json_name_is_replaced(tmp_path: Path) -> None:
    records = [{"time": str(hour), "team": "web \ud83d", "cpus": 2} for hour in HOURS]
    assert read_text(tmp_path, [json.dumps(records)]).agents == ["web ?"]


@pytest.mark.parametrize("odd", ["7 cut off", '"7 8', "7 -1 60 900 2 -1 -1 2 3600 -1 1 1 1 1 1 1 -1 -1"])
def test_swf_job_without_a_time_is_left_out(tmp_path: Path, odd: str) -> None:
    jobs = [f"{n} {900 * n} 60 1800 2 -1 -1 2 3600 -1 1 1 1 1 1 1 -1 -1" for n in range(99)]
    demand = read_text(tmp_path, ["; UnixStartTime: 1709251200", *jobs, odd])
    assert (demand.times[0], demand.amounts.sum()) == ("2024-03-01T00:00:00", 99 * 2 * 2)


def test_column_of_key_value_pairs_is_ignored_if_every_row_has_different_keys(tmp_path: Path) -> None:
    lines = ["time|cpus|tags", *(f"{hour}|2|a{n}=1,b{n}=2" for n, hour in enumerate(HOURS))]
    assert "not used  tags (different in each row)" in read_text(tmp_path, lines).notes


def test_file_of_10_gb_is_rejected_without_being_read(tmp_path: Path) -> None:
    with (tmp_path / "table").open("wb") as file:
        file.truncate(10**10)  # sparse
    with pytest.raises(TraceError, match=r"268,?435,?456"):
        read_demand(tmp_path / "table")
