"""Formats other than delimited text: Parquet, JSON, the Standard Workload Format, and aligned columns."""

import csv
import io
import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import parquet

from camac_dra.tables.cells.timestamps import is_timestamp_text
from camac_dra.tables.io.json_records import SeriesChoice, find_records, flattened
from camac_dra.tables.text.limits import check_size
from camac_dra.utils.errors import TraceError

_MAX_JSON_BYTES = 2**26  # parsed JSON takes many times as much memory
_SERIES_HINT = 'Each price needs its time, as in [{"time": "2025-03-01T14:00Z", "price": 0.21}]'
# The fields of the Standard Workload Format, from Feitelson's Parallel Workloads Archive.
_SWF = """job submit_time wait_time run_time allocated_processors average_cpu_time used_memory
    requested_processors requested_time requested_memory status user group executable queue partition
    preceding_job think_time"""
_SWF_USED = "submit_time run_time allocated_processors requested_processors user requested_time"
_SWF_LINE = rb"^\s*\d+(\s+-?[\d.]+){17}\s*$"
_SWF_PARTIAL = (2, 3, 4)  # statuses of the parts of a preempted job
_YEAR_2100 = 4_102_444_800  # seconds since 1970
_ZONED_YEARS = np.datetime64("0002"), np.datetime64("9999")  # beyond them, local dates may overflow
# The fields that are read from Grid Engine's accounting files, by position.
_GRID_ENGINE = {3: "user", 8: "submit_time", 13: "run_seconds", 34: "slots"}
# A task of a parallel job runs on the job's slots. Its pe_taskid looks like 1.node7 instead of NONE.
_GRID_ENGINE_TASK = rb"(?m)^(?:[^:\n]*:){41}\d+\.[a-zA-Z].*"
_PBS_RECORD = (
    rb"\d\d/\d\d/\d{4} \d\d:\d\d:\d\d;[A-Za-z];[^;\n]+;(?:[\w.]+[=:]|\r?\n)"  # time;kind;job;key=value
)


def from_parquet(name: str, raw: bytes) -> pa.Table:
    """Return the columns of a Parquet file, as texts.

    Raises:
        TraceError: the file is damaged or too large.
    """
    try:
        metadata = parquet.read_metadata(pa.BufferReader(raw))
        check_size(name, metadata.num_rows, metadata.num_columns)
        words = [one.name for one in metadata.schema.to_arrow_schema() if pa.types.is_string(one.type)]
        # Keep strings dictionary-encoded: decoding could copy a long string into every row.
        table = _as_texts(
            parquet.ParquetFile(pa.BufferReader(raw), read_dictionary=words).read(use_threads=False)
        )
    except (pa.ArrowException, OSError) as error:
        raise TraceError(f"{name}: cannot be read as a Parquet file: {error}") from None
    if not table.num_columns:
        raise TraceError(f"{name}: has no column of numbers, times or text")
    return table


def _as_texts(table: pa.Table) -> pa.Table:
    """Convert columns of any type to dictionary-encoded text, dropping nested columns such as lists."""
    encoded = {}
    for name, column in zip(table.column_names, table.columns, strict=True):
        if not pa.types.is_nested(column.type):
            column = column.cast(pa.string()) if pa.types.is_null(column.type) else column
            column = column.dictionary_encode().unify_dictionaries().combine_chunks()
            encoded[name] = pa.DictionaryArray.from_arrays(column.indices, _to_strings(column.dictionary))
    return pa.table(encoded)


def _to_strings(values: pa.Array) -> pa.Array:
    """Convert an Arrow array of any type to an array of strings."""
    kind = values.type
    if pa.types.is_timestamp(kind):
        return _iso_texts(values)
    if pa.types.is_duration(kind):
        seconds = values.cast(pa.duration("s"), safe=False).cast(pa.int64()).cast(pa.string())
        return pc.binary_join_element_wise(seconds, "s", "")
    return values.cast(pa.string())


def _iso_texts(stamps: pa.Array) -> pa.Array:
    """Format timestamps in ISO 8601 to the microsecond, with the UTC offset if they have a time zone.

    Arrow's ``strftime`` needs a time zone database even for UTC, which may be missing on Windows.
    """
    times = stamps.cast(pa.timestamp("us"), safe=False)
    suffixes = ""
    if stamps.type.tz is not None:
        utc = times.to_numpy()  # (T,)
        offsets = _offset_minutes(utc, stamps.type)  # (T,)
        times = pa.array(utc + offsets.astype("timedelta64[m]"))
        distinct, codes = np.unique(offsets, return_inverse=True)
        names = [f"{'-' if one < 0 else '+'}{abs(one) // 60:02d}{abs(one) % 60:02d}" for one in distinct]
        suffixes = pa.array(names, pa.string()).take(codes)
    texts = pc.replace_substring(times.cast(pa.string()), " ", "T")
    return pc.binary_join_element_wise(texts, suffixes, "")


def _offset_minutes(utc: np.ndarray, kind: pa.TimestampType) -> np.ndarray:
    """Return the UTC offset in minutes (T,) of the time zone of ``kind`` at each time in ``utc`` (T,)."""
    times = pd.DatetimeIndex(utc.clip(*_ZONED_YEARS))
    try:
        zone = kind.to_pandas_dtype().tz
    except pa.ArrowInvalid:  # its message blames a missing package
        raise pa.ArrowInvalid(f"unknown time zone {kind.tz!r}") from None
    local = times.tz_localize("UTC").tz_convert(zone).tz_localize(None)
    return (local - times).to_numpy().astype("timedelta64[m]").astype(int)


def from_json(name: str, text: bytes, *, choice: SeriesChoice | None = None) -> pa.Table:
    """Return the records of a JSON or JSON Lines file, as texts.

    In a Prometheus response, each sample becomes a record with its time and labels. With a ``choice``, the
    lists of one time series are merged, and each field of a nested object gets a column.

    Raises:
        TraceError: the file is damaged, is too large, or has no records.
    """
    if len(text) > _MAX_JSON_BYTES:
        raise TraceError(f"{name}: has {len(text):,} bytes of JSON, but the limit is {_MAX_JSON_BYTES:,}")
    try:
        lines = text.splitlines()
        several = len(lines) > 1 and lines[0].rstrip().endswith(b"}") and lines[0].startswith(b"{")
        document: Any = [json.loads(line) for line in lines if line.strip()] if several else json.loads(text)
        records = [*_prometheus_records(document)] or find_records(document, choice)
        if choice:
            records = [flattened(record) for record in records]
    except (ValueError, TypeError, RecursionError) as error:
        raise TraceError(f"{name}: is not valid JSON: {error}") from None
    if not any(records):
        hint = f". {_SERIES_HINT}" if choice else ""
        raise TraceError(f"{name}: contains no list of records (JSON objects with names and values){hint}")
    names = dict.fromkeys(key for record in records for key in record)
    check_size(name, len(records), len(names))
    return pa.table(
        {key: pa.array([_text(one.get(key)) for one in records]).dictionary_encode() for key in names}
    )


def _prometheus_records(document: Any) -> Iterator[dict[str, Any]]:
    """Yield a record for each sample in a Prometheus query response."""
    data = document.get("data") if isinstance(document, Mapping) else None
    result = data.get("result") if isinstance(data, Mapping) else None
    for one in result if isinstance(result, list) else ():
        if isinstance(one, Mapping) and isinstance(one.get("metric"), Mapping):
            for time, value in one.get("values") or filter(None, [one.get("value")]):
                yield {"time": time, **one["metric"], "value": value}


def _text(value: Any) -> str:
    text = "" if value is None or isinstance(value, list | dict) else str(value)
    return text if text.isascii() else text.encode(errors="replace").decode()  # a lone surrogate


def from_workload(name: str, text: bytes) -> pa.Table | None:
    """Return the jobs in a log of Grid Engine, PBS or the Standard Workload Format, or else None."""
    if re.match(_PBS_RECORD, text):
        return _from_pbs(name, text)
    commented = re.match(rb"\s*;", text) and re.search(_SWF_LINE, text[: 2**20], re.MULTILINE)
    first_line = text[: 2**10].partition(b"\n")[0]
    bare = re.match(_SWF_LINE, first_line) and b"-1" in first_line.split()  # some field is always unknown
    return _from_swf(text) if commented or bare else _from_grid_engine(text)


def _from_swf(text: bytes) -> pa.Table:
    """Parse a Standard Workload Format log into a table of strings, with one row per job."""
    used = _SWF_USED.split()
    frame = pd.read_csv(
        io.BytesIO(text),
        sep=r"\s+",
        comment=";",
        names=_SWF.split(),
        usecols=["job", "status", *used],
        quoting=csv.QUOTE_NONE,
    ).apply(pd.to_numeric, errors="coerce")
    frame = _one_row_per_job(frame.where(frame != -1))[used].fillna({"user": 0})  # -1: unknown
    if frame["requested_processors"].notna().any():
        frame = frame.fillna({"requested_processors": frame["allocated_processors"]})
    if begin := re.search(rb"UnixStartTime:\s*([1-9]\d*)", text[: 2**20]):
        frame["submit_time"] = _utc_dates(frame["submit_time"] + float(begin[1]))
    return _as_texts(pa.Table.from_pandas(frame.convert_dtypes(), preserve_index=False))


def _one_row_per_job(lines: pd.DataFrame) -> pd.DataFrame:
    """Reduce a Standard Workload Format log to one row per job.

    A preempted job has a line for each partial run. Its summary line (``Preemption: Double``) replaces them.
    Without one (``Preemption: Yes``), they are merged.
    """
    partial = lines["status"].isin(_SWF_PARTIAL)
    summaries = lines[~partial]
    parts = lines[partial & ~lines["job"].isin(summaries["job"])]
    joined = parts.drop_duplicates("job")  # only the first part has the submit time
    run_times = parts.groupby("job")["run_time"].sum(min_count=1)
    return pd.concat([summaries, joined.assign(run_time=joined["job"].map(run_times))]).sort_index()


def _utc_dates(seconds: pd.Series) -> pd.Series:
    """Format Unix times in ISO 8601, since those before the year 2000 would not be recognized as dates."""
    known = seconds.between(0, _YEAR_2100)
    stamps = (seconds.where(known, 0) * 1000).round().to_numpy(np.int64).astype("datetime64[ms]")
    return pd.Series(np.datetime_as_string(stamps, timezone="UTC"), seconds.index).where(known)


def _from_grid_engine(text: bytes) -> pa.Table | None:
    """Return the jobs in a Grid Engine accounting(5) file as texts, or None for other files."""
    if not re.match(rb"(#.*\n)*[^:\n]+(:[^:\n]*){7}:\d{9,}:\d+:\d+(:[^:\n]*){24}", text):
        return None
    records = re.sub(rb"(?m)^#.*", b"", text)  # elsewhere, a # is part of the name of a job
    lines = io.BytesIO(re.sub(_GRID_ENGINE_TASK, b"", records))
    frame = pd.read_csv(
        lines, sep=":", header=None, usecols=[*_GRID_ENGINE], dtype=str, quoting=csv.QUOTE_NONE
    )
    return _as_texts(pa.Table.from_pandas(frame.rename(columns=_GRID_ENGINE), preserve_index=False))


def _from_pbs(name: str, text: bytes) -> pa.Table:
    """Return the finished jobs in a Torque or PBS accounting file, as texts.

    Raises:
        TraceError: no finished job has a processor count.
    """
    jobs = []
    arrays = set(re.findall(rb";E;(\d+)\[\d+\]", text))
    for record in re.finditer(rb"(?m)^[^;\n]+;E;([^;\n]+);(.*)", text):
        if record[1].partition(b"[]")[0] in arrays:  # skip the summary record of an array with subjobs
            continue
        job = dict(pair.partition("=")[::2] for pair in record[2].decode().split())
        start = job.get("start", "")
        end = job.get("end", "")
        ran = start.isdecimal() and end.isdecimal() and start != "0"
        slots = job.get("total_execution_slots") or job.get("Resource_List.ncpus")
        jobs.append(
            (job.get("user"), job.get("qtime"), f"{float(end) - float(start):.0f}" if ran else "0", slots)
        )
    if not any(slots for *_, slots in jobs):
        fields = "total_execution_slots or Resource_List.ncpus"
        raise TraceError(
            f"{name}: this Torque or PBS accounting file has no finished job (E record) with a CPU count. "
            f"The count must be in the field {fields}"
        )
    frame = pd.DataFrame(jobs, columns=["user", "submit_time", "run_seconds", "slots"])
    return _as_texts(pa.Table.from_pandas(frame, preserve_index=False))


def from_nem12(name: str, text: bytes) -> pa.Table | None:
    """Return the readings in a NEM12 file (Australian meter data), or None for other files.

    A record of type 200 gives the meter, its register and the reading interval in minutes. Each record of
    type 300 holds the readings of one day.

    Raises:
        TraceError: a record is damaged.
    """
    if not re.match(rb"(100,NEM12.*\n)?200,([^,\n]*,){7}\d+[,\n]", text):
        return None
    parts = list[pd.DataFrame]()
    meter = ""
    minutes = 30
    for number, line in enumerate(text.decode("utf-8", "replace").splitlines(), 1):
        cells = line.split(",")
        try:
            if cells[0] == "200":
                meter = f"{cells[1]} {cells[4]}"
                minutes = int(cells[8])
            elif cells[0] == "300":
                after = pd.to_timedelta(np.arange(1440 // minutes) * minutes, unit="min")
                times = pd.Timestamp(cells[1]) + after
                readings = cells[2 : 2 + len(after)]
                parts.append(pd.DataFrame({"time": times, "meter": meter, "energy": readings}))
        except (ValueError, IndexError, ZeroDivisionError) as error:
            raise TraceError(f"{name}, line {number}: is not a valid NEM12 record: {error}") from None
    return _as_texts(pa.Table.from_pandas(pd.concat(parts), preserve_index=False)) if parts else None


def with_tabs(text: str) -> str:
    """Convert space-aligned columns to tab-separated text.

    If the headings are underlined with dashes, as in ``sacct`` output, the dashes mark where columns start.

    The text may also be the output of several runs of a command such as ``kubectl top``, with a timestamp
    above each run. Each row then gets the timestamp of its run as a first column.
    """
    lines = [line for line in text.splitlines() if line.strip()]
    if len(lines) > 1 and re.fullmatch(r"\s*-+(\s+-+)+\s*", lines[1]):
        starts = [dashes.start() for dashes in re.finditer("-+", lines[1])]
        spans = list(zip(starts, [*starts[1:], None], strict=True))
        return "\n".join("\t".join(line[a:b].strip() for a, b in spans) for line in [lines[0], *lines[2:]])
    times = {number for number, line in enumerate(lines) if is_timestamp_text(line.strip())}
    delimiter = r"\s{2,}" if sum("  " in line.strip() for line in lines) > len(lines) / 2 else r"\s+"
    rows = list[str]()
    time = ""
    head = None
    for number, line in enumerate(lines):
        if number in times:
            time = line.strip()
            continue
        row = re.sub(delimiter, "\t", line.strip())
        if times and head is None:
            head = row
            rows.append(f"time\t{row}")
        elif row != head:
            rows.append(f"{time}\t{row}" if times else row)
    return "\n".join(rows)
