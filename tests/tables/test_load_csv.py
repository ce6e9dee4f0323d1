"""`DataLoader.load_csv` reads spreadsheet exports, and matches pandas on plain CSV files."""

import gzip
import random
from pathlib import Path

import pandas as pd
import pytest

from camac_dra.utils import DataLoader
from camac_dra.utils.errors import TraceError
from tests.tables.test_workbook import a_workbook

GERMAN = "site;seats;cost;open\nKöln;1.200;2,5;True\nUlm;850;;False\n"
FRAME = pd.DataFrame(
    {"site": ["Köln", "Ulm"], "seats": [1200, 850], "cost": [2.5, None], "open": [True, False]}
)
SAVED = {
    "semicolons.csv": GERMAN.encode(),
    "tabs.tsv": GERMAN.replace(";", "\t").encode("utf-16"),
    "windows.csv": GERMAN.replace(";", " ; ").replace("\n", "\r\n").encode("cp1252"),
    "title.csv": f"Sites, by cost\n\n{GERMAN}".encode("utf-8-sig"),
    "padded_title.csv": f"Sites,,,\n,,,\n{FRAME.to_csv(index=False)}".encode(),
    "declared.csv": f"sep=;\n{GERMAN}".encode(),
    "packed.csv.gz": gzip.compress(GERMAN.encode()),
    "book.xlsx": a_workbook({"A": [list(FRAME), ["Köln", 1200, 2.5, "True"], ["Ulm", 850, "", "False"]]}),
}
PLAIN = [
    "a\n1\n\n2\n",
    "a,b\n",
    'a\n"2,5"\n',
    "note\nx;y\nz\n",
    'a,b\r\n"x\r\ny",1\r\n',
    "1,2\n3,4\n",
    ",a\nunit,kg\n1,2\n3,4\n",
    "a, a,a\nTrue,,NA\n,,\n",
    'a,b\n"2,5",1.250\n',
    "a,b\nrow,1,2\nother,3,4\n",
    "name,age\nbob,x,y\nal,1,2\nz,5,6\n",
    "id,tags (a;b;c)\n1,x;y;z\n2,u;v;w\n",
    "id,tags\nx,a;1;2\ny,b;3;4\nz,c;5;6\n",
]


def load(folder: Path, content: bytes, name: str = "table.csv") -> pd.DataFrame:
    (folder / name).write_bytes(content)
    return DataLoader(folder).load_csv(name)


@pytest.mark.slow
@pytest.mark.parametrize("name", SAVED)
def test_spreadsheet_exports_are_read(tmp_path: Path, name: str) -> None:
    pd.testing.assert_frame_equal(load(tmp_path, SAVED[name], name), FRAME)


def test_a_single_column_may_have_decimal_commas(tmp_path: Path) -> None:
    assert load(tmp_path, b"cost\n2,5\n3\n")["cost"].tolist() == [2.5, 3.0]


@pytest.mark.parametrize("text", PLAIN)
def test_plain_csv_files_load_as_they_do_in_pandas(tmp_path: Path, text: str) -> None:
    pd.testing.assert_frame_equal(load(tmp_path, text.encode()), pd.read_csv(tmp_path / "table.csv"))


@pytest.mark.slow
def test_random_csv_files_written_by_pandas_load_as_they_do_in_pandas(tmp_path: Path) -> None:
    rng = random.Random(0)
    cells = ["", "x", "1", "2.5", "1,5", "a;1", "2;3;4", "a|b", "a\t1", "x\ny", '"', "True", "2024-03-01"]
    for _ in range(100):
        names = rng.sample(["a", "b c", "1", "2024-03-01", "d,e", "f"], rng.randrange(1, 5))
        rows = [rng.choices(cells, k=len(names)) for _ in range(rng.randrange(6))]
        text = pd.DataFrame(rows, columns=names).to_csv(index=False)
        pd.testing.assert_frame_equal(
            load(tmp_path, text.encode()), pd.read_csv(tmp_path / "table.csv"), obj=text
        )


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a;b\nx;1\ny;1,250\n", "line 3: the number in column b is ambiguous"),
        ("a;b\nx;1;2\n", "line 2: has 3 cells, but the header in line 1 has only 2"),
    ],
)
def test_ambiguous_or_extra_cells_are_rejected(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(TraceError, match=rf"table\.csv, {message}"):
        load(tmp_path, text.encode())


def test_ip_addresses_are_not_parsed_as_numbers(tmp_path) -> None:
    (tmp_path / "hosts.csv").write_text("host;cost\n192.168.100.200;2,5\n10.200.100.101;3\n")
    frame = DataLoader(tmp_path).load_csv("hosts.csv")
    assert frame["host"].tolist() == ["192.168.100.200", "10.200.100.101"]
