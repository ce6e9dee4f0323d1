"""Tests of the reader of job shop files."""

import gzip
import random
from collections.abc import Callable, Iterable
from itertools import chain
from pathlib import Path

import numpy as np
import pytest

from camac_dra.tables import orders, shop_limits
from camac_dra.tables.order_table.headings import REQUIRED
from camac_dra.tables.order_table.options import ReadOptions
from camac_dra.tables.orders import read_shops, refuse_operations, select_shops
from camac_dra.utils.errors import ConfigurationError, TraceError
from camac_dra.utils.shop import Shop
from tests.tables.test_workbook import a_workbook

Routes = list[list[tuple[int, float]]]

MACHINES = 12
HEADER = "order,machine,time\n"
BEST = "instance,order,machine,time,best_known\n"


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "week.dat"


def read(file: Path, content: str | bytes, limited: bool = True) -> tuple[Shop, ...]:
    file.write_bytes(content.encode() if isinstance(content, str) else content)
    return read_shops(str(file), limited=limited)


def operations(shop: Shop) -> list[tuple[str, str, float]]:
    columns = zip(shop.order, shop.machine, shop.time, strict=True)
    return [(shop.orders[order], shop.machines[machine], time) for order, machine, time in columns]


def random_routes(rng: random.Random, ragged: bool = False) -> Routes:
    lengths = [rng.randint(2, 2 * MACHINES) if ragged else MACHINES for _ in range(rng.randint(1, 12))]
    return [[(rng.randrange(MACHINES), rng.randrange(40) / 4) for _ in range(length)] for length in lengths]


def rows_of(routes: Routes) -> list[tuple[str, str, float]]:
    return [(f"order_{n}", f"machine_{m}", time) for n, route in enumerate(routes) for m, time in route]


def lines(rows: Iterable[Iterable[object]], separator: str = " ") -> str:
    return "".join(separator.join(map(str, row)) + "\n" for row in rows)


def as_csv(routes: Routes) -> str:
    return HEADER + lines(rows_of(routes), ",")


def as_workbook(routes: Routes) -> bytes:
    return a_workbook({"Orders": [REQUIRED, *rows_of(routes)]})


def as_or_library(routes: Routes) -> str:
    head = f"# pairs, machine, time\n10x10 instance (Table 1)\n {len(routes)}\t{MACHINES}\r\n"
    return head + lines(chain(*route) for route in routes)


def as_taillard(routes: Routes, form: str = "{} {}\n{}{}") -> str:
    times = lines([time for _, time in route] for route in routes)
    machines = lines([machine + 1 for machine, _ in route] for route in routes)
    return form.format(len(routes), MACHINES, times, machines)


def as_labelled_taillard(routes: Routes) -> str:
    title = "Nb of jobs, Nb of Machines, Time seed, Machine seed, Upper bound, Lower bound\n"
    return title + as_taillard(routes, "  {}  {} 1166510396 398197754 1231 1005\nTimes\n{}Machines\n{}")


TEXT_FORMATS = [as_csv, as_or_library, as_taillard, as_labelled_taillard]


@pytest.mark.slow
@pytest.mark.parametrize("write", [*TEXT_FORMATS, as_workbook])
def test_random_shops_survive_a_round_trip(file: Path, write: Callable[[Routes], str | bytes]) -> None:
    rng = random.Random(0)
    for _ in range(10):
        routes = random_routes(rng, ragged=write not in (as_taillard, as_labelled_taillard))
        (shop,) = read(file, write(routes))
        assert operations(shop) == rows_of(routes)
        assert (shop.name, shop.best_known, shop.optimal_start) == ("week", None, None)
        assert shop.order.dtype == shop.machine.dtype == np.int64
        assert shop.time.dtype == np.float64


@pytest.mark.slow
@pytest.mark.parametrize("write", TEXT_FORMATS)
def test_mutated_files_are_read_or_refused(file: Path, write: Callable[[Routes], str]) -> None:
    rng = random.Random(1)
    insertions = [b"", b"\n", b" ", b"9" * 5000, *b', " # - 0 nan e999 \0 \xff \xc2\xb2'.split()]
    messages = []
    for _ in range(60):
        content = bytearray(write(random_routes(rng)[:2]).encode())
        start = rng.randrange(len(content))
        content[start : start + rng.choice([0, 1, 5, 1000])] = rng.choice(insertions)
        try:
            (shop,) = read(file, bytes(content))
        except TraceError as error:
            messages.append(str(error))
        else:
            assert all(0.0 <= time < np.inf for _, _, time in operations(shop))
    assert messages
    assert all(message.startswith(str(file)) for message in messages)


def test_text_files_may_hold_several_instances(file: Path) -> None:
    first, second = (random_routes(random.Random(seed)) for seed in (2, 3))
    named = f"This file has 2 instances.\n +++\n instance z\n +++\n{as_or_library(first)} +++\n"
    named += f"\n instance a\n +++\n{as_or_library(second)} +++ EOF +++\n"
    numbered = as_labelled_taillard(first) + as_labelled_taillard(second)
    for text, names in ((named, ["z", "a"]), (numbered, ["week_1", "week_2"])):
        shops = read(file, text)
        assert [shop.name for shop in shops] == names
        assert list(map(operations, shops)) == [rows_of(first), rows_of(second)]


def test_orders_may_interleave_and_names_stay_as_typed(file: Path) -> None:
    text = HEADER + "NA,m10,1\n007,m2,0\n1e3,m2,3\nNA,007,4\n"
    (shop,) = read(file.with_suffix(".csv.gz"), gzip.compress(text.encode()))
    assert operations(shop) == [("NA", "m10", 1), ("NA", "007", 4), ("007", "m2", 0), ("1e3", "m2", 3)]
    assert (shop.name, shop.machines) == ("week", ("007", "m2", "m10"))
    (shop,) = read(file, a_workbook({"Orders": [REQUIRED, ["007", 4711.0, 1.125]]}))
    assert operations(shop) == [("007", "4711", 1.125)]


def test_best_known_defaults_to_the_makespan_of_the_schedule(file: Path) -> None:
    rows = "z,a,m,1,,0\ny,a,m,2,,3\nz,b,m,1,9,1\nz,a,m,1,,2\n"
    shops = read(file, BEST.replace("\n", ",optimal_start\n") + rows)
    assert [(shop.name, shop.best_known) for shop in shops] == [("z", 9), ("y", 5)]
    np.testing.assert_equal(shops[0].optimal_start, [0, 2, 1])


def test_a_short_last_route_needs_the_files_name(file: Path) -> None:
    text = "3 2\n0 1 1 1\n0 1 1 1\n1 1"
    file.write_text(text)
    with pytest.raises(TraceError, match=r"last route looks cut off.*\.jsp"):
        orders.read_orders(str(file), ReadOptions())
    (path := file.with_suffix(".jsp")).write_text(text)
    assert len(orders.read_orders(str(path), ReadOptions()).shops[0].time) == 5


@pytest.mark.parametrize("seed", range(10))
def test_the_format_goes_by_the_content(file: Path, seed: int) -> None:
    rng = random.Random(seed)
    steps = [[rng.sample(range(MACHINES), rng.randint(1, 3)) for _ in range(4)] for _ in range(5)]
    rows = (
        [4, *chain(*([len(step), *chain(*((m, 50 + m) for m in step))] for step in route))] for route in steps
    )
    file.write_text(f"A flexible shop\n5 {MACHINES}\n{lines(rows)}")
    (shop,) = orders.read_orders(str(file), ReadOptions()).shops
    assert shop.time.tolist() == [50 + machine for route in steps for step in route for machine in step]
    assert len(shop.first_option) == 20
    routes = [[(machine, 7.0) for machine in rng.sample(range(MACHINES), MACHINES)] for _ in range(3)]
    assert operations(read(file.with_suffix(".fjs"), as_or_library(routes))[0]) == rows_of(routes)


def test_a_file_that_fits_two_formats_or_none_names_both(file: Path) -> None:
    def times(suffix: str, text: str = "1 9\n1 2 3 4 5 6") -> list[float]:
        (path := file.with_suffix(suffix)).write_text(text)
        return orders.read_orders(str(path), ReadOptions()).shops[0].time.tolist()

    assert (times(".fjs"), times(".jsp")) == ([4, 6], [2, 4, 6])
    with pytest.raises(TraceError, match=r"Brandimarte's flexible.*OR-Library's.*\.fjs.*\.jsp"):
        times(".txt")
    with pytest.raises(
        TraceError, match=r"pairs of machine and time.*flexible job shop: line 2: operation 1"
    ):
        times(".txt", "1 9\n1 2 3 4 5")
    with pytest.raises(TraceError, match="expected the number of alternatives"):
        times(".fjs", "1 9\n3 2 3 4 5 6")


def test_invalid_best_known_is_ignored_without_limits(file: Path) -> None:
    assert read(file, BEST + "z,a,m,1,open\n", limited=False)[0].best_known is None


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "empty. It needs the columns order, machine, time"),
        ("order\ttime\n1\t2\n", "line 1: the header must contain machine"),
        (HEADER + "a,m,1\n\na,m,-1\n", "line 4: time must be a finite number, zero or more"),
        (HEADER + "a,m,0\n", "only times of 0"),
        (HEADER + "a,m,1e308\nb,n,1e308\n", "too large to add up"),
        (BEST + "z,a,m,13,2\n", "cannot be done before 13"),
        (BEST + "z,a,m,1,0\n", "line 2: best_known must be above 0"),
        (BEST + "z,a,m,1,5\nz,b,m,1,6\n", "line 3: best_known must be the same"),
        ("0 2\n", "line 1: expected the numbers of orders and machines"),
        ("999999999 2\n0 1 1 1\n", "line 1: 999,999,999 lines must follow"),
        ("1 2\n0 1 1 1\n0 1 1 1\n", "line 3: the instance must end"),
        ("1 2\n0 1 1\n", "line 2: an order must consist of pairs"),
        ("1 2\n1 5 2 1\n", "line 2: machine .* from 0 to 1, got '2'"),
        ("1 2\n0 1 1 nan\n", "line 2: time must be a finite number"),
        ("1 2\n5 5\n0 1\n", "line 3: machine .* from 1 to 2, got '0'"),
        ("1 2\n5 5\n1\n", "line 3: must have 2 numbers"),
        ("instance a\n1 1\n0 1\n" * 2, "line 4: each instance must have a different name"),
    ],
)
def test_bad_files_are_refused(file: Path, text: str, message: str) -> None:
    with pytest.raises(TraceError, match=f"week.dat.*{message}"):
        read(file, text)


@pytest.mark.parametrize(
    ("limit", "size"),
    [
        ("MAX_OPERATIONS", 5),
        ("MAX_ORDERS", 2),
        ("MAX_ORDERS_X_MACHINES", 6),
        ("MAX_ORDERS_X_ROUTE", 8),
        ("MAX_SHOPS", 3),
        ("MAX_FILE_OPERATIONS", 15),
    ],
)
def test_limits_are_exact(file: Path, monkeypatch: pytest.MonkeyPatch, limit: str, size: int) -> None:
    text = "".join(f"instance {name}\n2 3\n0 1\n0 1 1 1 2 1 0 1\n" for name in "abc")
    monkeypatch.setattr(shop_limits, limit, size - 1)
    with pytest.raises(TraceError, match=f"has {size} .* the limit is {size - 1}"):
        read(file, text)
    assert len(read(file, text, limited=False)) == 3
    monkeypatch.setattr(shop_limits, limit, size)
    assert len(read(file, text)) == 3


@pytest.mark.slow
@pytest.mark.parametrize(("head", "invalid"), [(HEADER, "a,m,x\n"), ("1 1\n", "x ")])
def test_huge_files_are_refused_before_parsing(file: Path, head: str, invalid: str) -> None:
    with pytest.raises(TraceError, match="The limit is 200,000 operations"):
        read(file, head + invalid * 1_100_000)


def test_a_file_is_parsed_again_only_after_a_change(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    read(file, "1 1\n0 1")
    read(file, "1 1\n0 2")[0].time[0] = 3.0
    monkeypatch.delattr(orders, "parse_instances")
    assert read_shops(str(file))[0].time[0] == 2.0


def test_a_refused_operation_is_located_in_the_file(file: Path) -> None:
    table = BEST + "y,a,m,1\nz,a,m,1\nz,b,m,1\nz,a,m,7\nz,a,m,1\n"
    for text, place in ((table, "line 5"), ("2 1\n0 1\n0 7", "order_1 of instance 'week'")):
        shop = read(file, text)[-1]
        with pytest.raises(TraceError, match=f"{place}: time must be short, got '7'"):
            refuse_operations(str(file), shop, shop.time > 1.0, "time", "must be short")


@pytest.mark.slow
def test_taillard_instances_are_packaged_and_can_be_selected() -> None:
    path = "builtin:job_shop/taillard.csv.gz"
    shops = select_shops(read_shops(path), None, path)
    assert [shop.name for shop in shops] == [f"ta{number:02}" for number in range(1, 81)]
    last, first = select_shops(shops, ["ta80", "ta01"], path)
    assert (first.best_known, operations(first)[0]) == (1231, ("order_0", "machine_6", 94))
    assert (last.best_known, len(last.orders), len(last.machines)) == (5183, 100, 20)
    with pytest.raises(ConfigurationError, match="must be one of ta01 to ta80, got 'ta81'"):
        select_shops(shops, ["ta81"], path)
