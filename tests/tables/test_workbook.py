"""Workbooks as Excel saves them."""

import io
import zipfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from xml.sax.saxutils import escape

import numpy as np
import pytest

from camac_dra.apps.planning.demand.reading import read_demand
from camac_dra.tables.options import Columns
from camac_dra.utils.errors import TraceError

MAIN = 'xmlns="http://schemas.openxmlformats.org/spreadsheetml/2006/main"'
LINK = "http://schemas.openxmlformats.org/officeDocument/2006/relationships"
STYLES = (
    f'<styleSheet {MAIN}><numFmts><numFmt numFmtId="164" formatCode="dd/mm/yyyy\\ hh:mm"/></numFmts>'
    '<cellXfs><xf numFmtId="0"/><xf numFmtId="164"/><xf numFmtId="46"/></cellXfs></styleSheet>'
)
PAINTED = '<c r="XFD1" s="1"/>'


def a_workbook(sheets: Mapping[str, Sequence[Sequence[str | float]]], last: str = "") -> bytes:
    """Return an .xlsx workbook with shared strings.

    The first column holds serial dates, and a column named Elapsed holds durations. Far to the right of the
    last column is an empty cell that only has formatting.
    """
    texts = list[str]()
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w", zipfile.ZIP_DEFLATED) as file:
        names = ""
        links = ""
        for number, (name, rows) in enumerate(sheets.items(), 1):
            data = ""
            for line, row in enumerate(rows, 1):
                cells = ""
                for place, value in enumerate(row):
                    where = f'r="{chr(65 + place)}{line}"'
                    if isinstance(value, str):
                        texts.append(f"<si><t>{escape(value)}</t></si>")
                        cells += f'<c {where} t="s"><v>{len(texts) - 1}</v></c>'
                    else:
                        style = 2 if rows[0][place] == "Elapsed" else int(place == 0)
                        cells += f'<c {where} s="{style}"><v>{value!r}</v></c>'
                data += f'<row r="{line}">{cells}{PAINTED if line == 1 else ""}</row>'
            file.writestr(
                f"xl/worksheets/sheet{number}.xml",
                f"<worksheet {MAIN}><sheetData>{data}{last}</sheetData></worksheet>",
            )
            names += f'<sheet name="{name}" sheetId="{number}" r:id="rId{number}"/>'
            target = f'Target="worksheets/sheet{number}.xml"'
            links += f'<Relationship Id="rId{number}" Type="{LINK}/worksheet" {target}/>'
        file.writestr(
            "xl/workbook.xml", f'<workbook {MAIN} xmlns:r="{LINK}"><sheets>{names}</sheets></workbook>'
        )
        file.writestr("xl/_rels/workbook.xml.rels", f"<Relationships>{links}</Relationships>")
        file.writestr("xl/sharedStrings.xml", f"<sst {MAIN}>{''.join(texts)}</sst>")
        file.writestr("xl/styles.xml", STYLES)
        book = f'<Relationship Id="rId1" Type="{LINK}/officeDocument" Target="xl/workbook.xml"/>'
        file.writestr("_rels/.rels", f"<Relationships>{book}</Relationships>")
    return out.getvalue()


def hours(value: float) -> list[list[str | float]]:
    """Return 48 hours of demand for two teams, starting on 2024-03-01."""
    rows = [[45352 + hour / 24, team, value + hour % 3] for hour in range(48) for team in ("maps", "search")]
    return [["Date", "Team", "GPUs"], *rows]


def test_sheets_are_read_by_name(tmp_path: Path) -> None:
    (tmp_path / "book.xlsx").write_bytes(a_workbook({"notes": [], "March": hours(1.5), "April": hours(4.5)}))
    with pytest.raises(TraceError, match="sheets March, April have the same columns"):
        read_demand(tmp_path / "book.xlsx")
    demand = read_demand(tmp_path / "book.xlsx", Columns(sheet="March"))
    assert (demand.agents, demand.resources, demand.times[1]) == (
        ["maps", "search"],
        ["GPUs"],
        "2024-03-01T01:00:00",
    )
    assert demand.amounts[:3, 0, 0].tolist() == [1.5, 2.5, 3.5]
    assert any(
        "'March' is read; use --sheet NAME to select one of notes, April" in note for note in demand.notes
    )
    assert read_demand(tmp_path / "book.xlsx", Columns(sheet="April")).amounts[0, 0, 0] == 4.5
    with pytest.raises(TraceError, match=r"--sheet must be one of notes, March, April, got 'May'"):
        read_demand(tmp_path / "book.xlsx", Columns(sheet="May"))


def test_legacy_xls_file_is_read() -> None:
    demand = read_demand(Path(__file__).parents[1] / "apps/planning/demand/samples" / "sites.xls")
    assert (demand.agents, demand.times[-1]) == (["north", "south"], "2024-03-01T23:00:00")
    assert demand.amounts[:2, :, 0].tolist() == [[0.5, 3.5], [7.5, 0.5]]


@pytest.mark.parametrize("cover", [[["Demand"], ["of March"]], [["Series", "Number"], *[["a", 74]] * 30]])
def test_cover_sheet_is_skipped(tmp_path: Path, cover: list[list[str | float]]) -> None:
    (tmp_path / "book.xlsx").write_bytes(a_workbook({"Index": cover, "March": hours(1.5)}))
    assert (
        "Sheet 'March' is read; use --sheet NAME to select one of Index."
        in read_demand(tmp_path / "book.xlsx").notes
    )
    (tmp_path / "book.xlsx").write_bytes(a_workbook({"Index": cover, "March": hours(1.5)[:9]}))
    with pytest.raises(TraceError, match=r"book\.xlsx.*\. Use --sheet NAME to select one of Index, March"):
        read_demand(tmp_path / "book.xlsx")


def test_durations_may_exceed_a_day(tmp_path: Path) -> None:
    """A 1-GPU job starts every 3 hours and runs for 30 hours."""
    jobs = [[45352 + job / 8, f"team {job % 2}", 1.25, 1] for job in range(80)]
    rows = [["Submit", "Team", "Elapsed", "GPUs"], *jobs]
    (tmp_path / "book.xlsx").write_bytes(a_workbook({"jobs": rows}))
    demand = read_demand(tmp_path / "book.xlsx")
    assert any("held from start to end" in note for note in demand.notes)
    assert demand.amounts[10:80].sum(axis=(1, 2)).tolist() == [10.0] * 70


def test_workbook_over_the_unpacked_size_limit_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("camac_dra.tables.io.files.MAX_BYTES", 350_000)
    (tmp_path / "book.xlsx").write_bytes(a_workbook({"all": hours(1.0) * 200}))
    with pytest.raises(TraceError, match=r"decompressed workbook has .* bytes, but the limit is 700,000"):
        read_demand(tmp_path / "book.xlsx")


def test_shared_strings_count_towards_the_text_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("camac_dra.tables.io.files.MAX_BYTES", 2**20)
    rows = [[45352 + hour / 24, "x" * 30_000, 1] for hour in range(48)]
    (tmp_path / "book.xlsx").write_bytes(a_workbook({"all": [["Date", "Team", "GPUs"], *rows]}))
    with pytest.raises(TraceError, match="bytes of text, but the limit is 1,048,576"):
        read_demand(tmp_path / "book.xlsx")


def test_sheet_with_a_distant_cell_is_rejected_for_exceeding_the_cell_limit(tmp_path: Path) -> None:
    book = a_workbook({"all": hours(1.0)}, last='<row r="90000"><c r="ZZ90000"><v>1</v></c></row>')
    (tmp_path / "book.xlsx").write_bytes(book)
    with pytest.raises(
        TraceError, match="spans 90,000 rows x 702 columns, but the limit is 30,000,000 cells"
    ):
        read_demand(tmp_path / "book.xlsx")


def test_workbook_with_an_excessive_compression_ratio_is_rejected(tmp_path: Path) -> None:
    with zipfile.ZipFile(tmp_path / "book.xlsx", "w", zipfile.ZIP_DEFLATED) as file:
        file.writestr("xl/worksheets/sheet1.xml", "<row>" * 4_000_000)
    with pytest.raises(
        TraceError,
        match=r"workbook has 20,000,000 bytes, but the limit is 16,777,216\. .* 100 times its size",
    ):
        read_demand(tmp_path / "book.xlsx")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
def test_workbooks_with_damaged_parts_are_read_or_rejected(tmp_path: Path, seed: int) -> None:
    rng = np.random.default_rng(seed)
    with zipfile.ZipFile(io.BytesIO(a_workbook({"March": hours(1.5)}))) as book:
        parts = {name: bytearray(book.read(name)) for name in book.namelist()}
    part = parts[rng.choice([*parts, *["xl/worksheets/sheet1.xml"] * 4])]
    for place in rng.integers(len(part), size=rng.integers(1, 4)):
        part[place] = rng.choice(list(b'09AZe-"<>/'))
    with zipfile.ZipFile(tmp_path / "book.xlsx", "w") as book:
        for name, content in parts.items():
            book.writestr(name, content)
    with suppress(TraceError):
        assert read_demand(tmp_path / "book.xlsx").amounts.min() >= 0.0


@pytest.mark.parametrize("cut", [30, 400, -30])
def test_damaged_workbooks_are_rejected(tmp_path: Path, cut: int) -> None:
    (tmp_path / "book.xlsx").write_bytes(a_workbook({"March": hours(1.5)})[:cut])
    with pytest.raises(TraceError, match=r"cannot be read as a workbook"):
        read_demand(tmp_path / "book.xlsx")
