"""Known demand survives random layouts, and no input raises an unexpected exception."""

import gzip
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.tables.cells.vocabulary import WORDS
from camac_dra.tables.options import Columns
from camac_dra.utils.errors import TraceError

SAMPLES = Path(__file__).parent / "samples"
DATES = (
    "%Y-%m-%d %H:%M",
    "%Y-%m-%dT%H:%M:%SZ",
    "%d.%m.%Y %H:%M",
    "%d/%m/%Y %H:%M",
    "%m/%d/%Y %I:%M %p",
    "%d-%b-%y %H:%M",
)
AGENTS = ("Müller", "web-7d9f", "rack 4", "O'Neill & Co", "北京", "r&d")


def random_layout(rng: np.random.Generator, amounts: np.ndarray, agents: list[str]) -> tuple[str, str]:
    """Return demand (T, N) as a table in a random layout, and a description of that layout."""
    times = pd.date_range("2024-01-25", periods=len(amounts), freq=rng.choice(["h", "30min", "D"]))
    date = str(rng.choice(DATES))
    wide = bool(rng.random() < 0.5)
    separator, decimal = [(",", "."), (";", ","), ("\t", "."), ("|", ".")][rng.integers(4)]
    frame = pd.DataFrame(amounts, columns=agents)
    frame.insert(0, "Datum", times.strftime(date))
    if not wide:
        frame = frame.melt("Datum", var_name="Kunde", value_name="Menge")
        frame["Nr"] = np.arange(len(frame)) + 7001
        frame["Ort"] = frame["Kunde"].map({name: 80301 + n for n, name in enumerate(agents)})
        frame["Status"] = rng.choice(["ok", "geschätzt"], len(frame))
        frame = frame.sample(frac=1.0, random_state=int(rng.integers(2**31)), axis=int(rng.integers(2)))
    text = frame.to_csv(sep=separator, decimal=decimal, index=bool(rng.random() < 0.3))
    title = "Export vom Montag\n\n" * bool(rng.random() < 0.3)
    return title + text, f"{date} {'wide' if wide else 'long'} {separator!r}"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(60))
def test_demand_written_in_a_random_table_layout_is_read_back_correctly(tmp_path: Path, seed: int) -> None:
    rng = np.random.default_rng(seed)
    agents = sorted(rng.choice(AGENTS, rng.integers(2, 5), replace=False).tolist(), key=str.casefold)
    amounts = np.round(rng.gamma(2.0, 3.0, (rng.integers(60, 200), len(agents))), 2) + 0.01
    text, chosen = random_layout(rng, amounts, agents)
    (tmp_path / "table.csv").write_text(text, encoding=str(rng.choice(["utf-8", "utf-8-sig", "utf-16"])))
    demand = read_demand(tmp_path / "table.csv")
    assert demand.agents == agents, chosen
    np.testing.assert_allclose(demand.amounts[:, :, 0], amounts, err_msg=chosen)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(60))
def test_damaged_tables_are_read_or_raise_trace_error(tmp_path: Path, seed: int) -> None:
    """Truncate, splice and overwrite valid tables; the only allowed exception is `TraceError`."""
    rng = np.random.default_rng(seed)
    names = sorted(SAMPLES.glob("*.csv"))
    one, other = (names[place].read_bytes() for place in rng.integers(len(names), size=2))
    cut = int(rng.integers(len(one)))
    content = bytearray(one[:cut] + other[int(rng.integers(len(other))) :] if seed % 2 else one)
    for place in rng.integers(len(content), size=int(rng.integers(1, 60))):
        content[place] = int(rng.choice(list(b'\x00\xff",;|\t\n\r -.0aZ(=:{[')))
    (tmp_path / "table.csv").write_bytes(
        gzip.compress(content)[: -int(rng.integers(3))] if seed % 7 == 0 else content
    )
    try:
        demand = read_demand(tmp_path / "table.csv")
    except TraceError as error:
        assert str(tmp_path) in str(error)
    else:
        assert np.isfinite(demand.amounts).all()
        assert demand.amounts.min() >= 0.0


def random_table(rng: np.random.Generator) -> pd.DataFrame:
    """Return columns of random types under random vocabulary headings, with scattered empty cells."""
    rows = int(rng.choice([2, 25, 60, 300]))
    seconds = np.sort(rng.integers(0, 10 ** rng.integers(2, 9), rows)) if rng.random() < 0.5 else None
    seconds = (
        np.arange(rows) // rng.integers(1, 4) * rng.choice([60, 3600, 86_400]) if seconds is None else seconds
    )
    times = pd.Timestamp("2024-03-20") + pd.to_timedelta(seconds, unit="s")
    later = times + pd.to_timedelta(rng.integers(0, 9000, rows), unit="s")
    kinds = [times, times, later, times.date, times.time, later.time, times.year, times.month, times.day]
    kinds += [times.hour, seconds, seconds + 1.7e9, np.arange(rows), np.zeros(rows), np.ones(rows)]
    kinds += [
        rng.integers(0, 2, rows),
        rng.integers(-5, 50, rows),
        rng.random(rows),
        rng.random(rows).cumsum(),
    ]
    kinds += [rng.choice([*"abc"], rows), np.resize(["cpu", "memory"], rows), rng.choice(["on", "off"], rows)]
    words = [word.strip("*") for topic in WORDS.values() for word in topic.split()[:4]]
    table = pd.DataFrame({"x": times} if rng.random() < 0.5 else {})
    for place in rng.integers(len(kinds), size=rng.integers(2, 8)):
        cells = pd.Series(np.asarray(kinds[place]))
        table[" ".join(rng.choice(words, rng.integers(1, 3)))] = cells.mask(
            rng.random(rows) < rng.choice([0, 0, 0.1, 0.99])
        )
    return table


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(100), 251, 307])
def test_reader_returns_valid_demand_or_raises_trace_error_for_random_tables(
    tmp_path: Path, seed: int
) -> None:
    random_table(np.random.default_rng(seed)).to_csv(path := tmp_path / "table.csv", index=False)
    try:
        demand = read_demand(path)
    except TraceError as error:
        assert str(tmp_path) in str(error)
        return
    assert np.isfinite(demand.amounts).all()
    assert demand.amounts.min() >= 0.0
    for role, (best, _) in demand.close.items():
        assert read_demand(path, Columns(**{role: best})).close.get(role, ("",))[0] != best


def test_options_accept_column_numbers(tmp_path: Path) -> None:
    rows = [f"2024-01-01 {hour:02d}:00,{hour % 5},{7 - hour % 3}" for hour in range(24)]
    (tmp_path / "table.csv").write_text("\n".join([",a,b", *rows]))
    demand = read_demand(tmp_path / "table.csv", Columns(time="1", amount="3"))
    assert demand.amounts[:, 0, 0].tolist() == [7 - hour % 3 for hour in range(24)]
    with pytest.raises(TraceError, match=r"--amount must be one of column 1, a, b, got '9'"):
        read_demand(tmp_path / "table.csv", Columns(amount="9"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            lambda: "time," + ",".join(f"c{n}" for n in range(20_000)) + "\n",
            "has 20,001 columns, but the limit is 10,000",
        ),
        (
            lambda: "time,user,n\n" + "".join(f"{n // 9000},u{n // 2},1\n" for n in range(220_000)),
            "110,000 different names, but the limit is 100,000 agents",
        ),
        (
            lambda: "time,user,n\n" + "".join(f"{n // 4000},u{n},1\n" for n in range(110_000)),
            "the limit is 100,000 agents",
        ),
        (lambda: "a" * 2**21, "cannot be read as a table"),
    ],
    ids=["columns", "agents", "agents with a row each", "one word"],
)
def test_error_for_an_oversized_table_states_the_limit(
    tmp_path: Path, text: Callable[[], str], message: str
) -> None:
    (tmp_path / "table.csv").write_text(text())
    with pytest.raises(TraceError, match=message):
        read_demand(tmp_path / "table.csv")


def test_gzip_bomb_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("camac_dra.tables.io.files.MAX_BYTES", 2**20)
    (tmp_path / "table.csv.gz").write_bytes(gzip.compress(b"2024-01-01,1\n" * 2**18))
    with pytest.raises(TraceError, match=r"limit of 1,048,576 bytes when decompressed"):
        read_demand(tmp_path / "table.csv.gz")
