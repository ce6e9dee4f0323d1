"""Live prices from files and URLs. Services are played by loopback servers, with made-up values."""

import json
import re
import shlex
from base64 import b64encode
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from numpy import nan
from numpy.testing import assert_array_equal

from camac_dra.apps.holding.deployment.price_feed import PriceFeed
from camac_dra.apps.holding.prices import HISTORY
from camac_dra.apps.plants import http_client, price_loader
from camac_dra.apps.plants.price_loader import PriceService
from camac_dra.coordination.live_price import Fault
from camac_dra.deployment.runtime.connection import open_plant
from camac_dra.tables.io.formats import from_json
from camac_dra.tables.io.json_records import SeriesChoice
from camac_dra.tables.prices.options import PriceOptions
from camac_dra.tables.prices.reading import read_prices
from camac_dra.utils.errors import ConfigurationError, PlantError, TraceError
from tests.apps.plants.test_price_file import write_price_file
from tests.coordination.priced_plants import HOUR, NOON, traced
from tests.coordination.small_plants import Request, serving

MANUAL = Path(__file__).parents[3] / "docs" / "deployment.md"
TOKEN = "a-made-up-token"


@pytest.fixture(autouse=True)
def _start_at_noon_without_credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(price_loader, "time", SimpleNamespace(time=lambda: NOON))
    for name in ("PRICE_TOKEN", "PRICE_TOKEN_HEADER", "PRICE_LOGIN"):
        monkeypatch.delenv(name, raising=False)


def stamp(time: float, ending: str = "Z") -> str:
    return f"{datetime.fromtimestamp(time, UTC):%Y-%m-%dT%H:%M}{ending}"


def price_at(time: float) -> int:
    """Return a price that is 500 at noon, and rises by 1 on each hour."""
    return 500 + int((time - NOON) // HOUR)


def table(first: int, last: int) -> str:
    """Return the prices of a range of hours since noon."""
    times = NOON + HOUR * np.arange(first, last)
    return "time,price (EUR/MWh)\n" + "".join(f"{stamp(time)},{price_at(time)}\n" for time in times)


def known(feed: PriceFeed, now: float) -> dict[int, float]:
    """Return the known prices by the hour since noon."""
    prices = feed.read(now)
    first = round((prices.start - NOON) / HOUR)
    return {hour: value for hour, value in enumerate(prices.values, first) if not np.isnan(value)}


def rising(first: int, last: int) -> dict[int, float]:
    return {hour: 500 + hour for hour in range(first, last)}


def follow_recipe(title: str, server: str, monkeypatch: pytest.MonkeyPatch) -> PriceFeed:
    """Open the feed of a command in the manual, with ``server`` in place of the service."""
    command = re.search(rf"# {title}:.*\n(.*)", MANUAL.read_text().replace("\\\n", ""))[1]
    words = shlex.split(re.sub(r"https://[^/]+", server, command))
    for assignment in words[: words.index("python")]:
        monkeypatch.setenv(*assignment.split("="))
    options = {word: words[index + 1] for index, word in enumerate(words) if word.startswith("--price")}
    url = options.pop("--price")
    assert url.startswith(server)
    return PriceFeed(PriceOptions(url, **{name.removeprefix("--price_"): options[name] for name in options}))


def british_row(time: float) -> dict[str, Any]:
    intensity = {"forecast": price_at(time), "actual": 7 if time < NOON else None, "index": "high"}
    return {"from": stamp(time), "to": stamp(time + HOUR / 2), "intensity": intensity}


def electricity_maps_row(time: float) -> dict[str, Any]:
    return {
        "zone": "DE",
        "carbonIntensity": price_at(time),
        "datetime": stamp(time, ":00.000Z"),
        "updatedAt": stamp(time + 3000 + price_at(time) % 5 * 60, ":31.250Z"),
        "createdAt": stamp(time - 71 * HOUR - price_at(time) % 7 * 60, ":08.125Z"),
        "emissionFactorType": "lifecycle",
        "isEstimated": bool(time >= NOON),
        "estimationMethod": "TIME_SLICER_AVERAGE" if time >= NOON else None,
    }


@pytest.mark.slow
def test_recipe_for_great_britain(monkeypatch, caplog) -> None:
    def answer(request: Request) -> None:
        times = request.path.removeprefix("/intensity/").split("/")
        start, end = (datetime.strptime(time, "%Y-%m-%dT%H:%M%z").timestamp() for time in times)
        is_valid = end - start < 14 * 24 * HOUR and "Authorization" not in request.headers
        request.reply({"data": [*map(british_row, np.arange(start, end, 1800))]}, 200 if is_valid else 400)

    with serving(answer) as server:
        feed = follow_recipe("Great Britain", server, monkeypatch)
        assert known(feed, NOON) == rising(-264, 48)
        assert known(feed, NOON + 5 * HOUR) == rising(-264, 53)
    assert not caplog.messages


def test_recipe_for_electricity_maps(monkeypatch, caplog) -> None:
    def answer(request: Request) -> None:
        rows = [*map(electricity_maps_row, now + HOUR * np.arange(-23, 1))]
        sent = (request.path, request.headers["auth-token"], request.headers["Authorization"])
        is_valid = sent == ("/v3/carbon-intensity/history?zone=DE", "YOUR_KEY", None)
        request.reply({"zone": "DE", "history": rows}, 200 if is_valid else 401)

    now = NOON
    with serving(answer) as server:
        feed = follow_recipe("Electricity Maps", server, monkeypatch)
        assert known(feed, now) == rising(-23, 1)
        now += 20 * HOUR
        assert known(feed, now) == rising(-23, 21)
        assert feed.read(now).publication is None
    assert ["72 hours of history" in message for message in caplog.messages] == [True]


@pytest.mark.parametrize("lead", [0, 300])
def test_recipe_for_watttime(monkeypatch, caplog, lead: int) -> None:
    def answer(request: Request) -> None:
        sent = (request.path, request.headers["Authorization"])
        token = f"token-{now // 1800}"  # expires within 30 minutes
        if sent == ("/login", f"Basic {b64encode(b'USER:PASSWORD').decode()}"):
            return request.reply({"token": token})
        if sent != ("/v3/forecast?region=CAISO_NORTH&signal_type=co2_moer", f"Bearer {token}"):
            return request.reply({}, 401)
        times = now + lead + 300 * np.arange(288)
        rows = [{"point_time": stamp(time, ":00+00:00"), "value": float(price_at(time))} for time in times]
        meta = {"units": "lbs_co2_per_mwh", "warnings": [], "generated_at": stamp(now, ":00+00:00")}
        return request.reply({"data": rows, "meta": meta})

    now = NOON
    with serving(answer) as server:
        feed = follow_recipe("WattTime", server, monkeypatch)
        assert known(feed, now) == rising(0, 24)
        now += 1.5 * HOUR
        assert known(feed, now) == rising(0, 25)
    assert not caplog.messages


@pytest.mark.parametrize(
    "document",
    [
        electricity_maps_row(NOON),
        {"data": [british_row(NOON)]},
        {"data": [{"regionid": 3, "data": [british_row(NOON), british_row(NOON + 1800)]}]},
        {"time": "2024-07-01T14:00+02:00", "price": 500},
    ],
)
def test_the_latest_value_may_lag_by_an_hour(document: Any) -> None:
    with serving(lambda request: request.reply(document)) as server:
        feed = PriceFeed(PriceOptions(server))
        assert known(feed, NOON + 1.9 * HOUR) == {0: 500, 1: 500}
        assert feed.read(NOON + 2 * HOUR).fault is Fault.STALE


@pytest.mark.parametrize(("status", "fault"), [(404, Fault.MISSING), (200, Fault.UNREADABLE)])
def test_an_outage_is_bridged_for_an_hour_without_more_requests(status: int, fault: Fault) -> None:
    answers = [(table(0, 24).encode(), 200), *[(b"<html>", status)] * 2, (b"7", 200)]
    with serving(lambda request: request.reply(*answers.pop(0))) as server:
        feed = PriceFeed(PriceOptions(server))
        for seconds in (0, 299, 300, 599):
            assert known(feed, NOON + seconds) == rising(0, 24)
        assert len(answers) == 2
        assert feed.read(NOON + HOUR).fault is fault
        assert known(feed, NOON + 2 * HOUR) == {0: 500, 2: 7}


def test_single_numbers_are_averaged_by_the_hour_and_forgotten_in_time(tmp_path: Path) -> None:
    path = tmp_path / "now.txt"
    feed = PriceFeed(PriceOptions(write_price_file(path, "1")))
    for hours, price, expected in [
        (0, 1, {0: 1}),
        (0.5, 3, {0: 2}),
        (2, -5, {0: 2, 2: -5}),
        (HISTORY + 1, 9, {2: -5, HISTORY + 1: 9}),
    ]:
        write_price_file(path, str(price), NOON + hours * HOUR)
        assert known(feed, NOON + hours * HOUR) == expected
    with pytest.raises(ConfigurationError, match="one number"):
        PriceFeed(PriceOptions(str(path), column="price"))


def test_a_forecast_column_is_published_in_place_of_the_prices(tmp_path: Path) -> None:
    text = table(-1, 3).replace("\n", ",7\n").replace("),7", "),ahead")
    feed = PriceFeed(PriceOptions(write_price_file(tmp_path / "price.csv", text), forecast="ahead"))
    assert_array_equal(feed.read(NOON).publication.after(np.array([1]), 3).ravel(), [7, 7, nan])
    assert feed.unit == "EUR/MWh"


def test_trained_agents_get_their_prices_from_a_url(tmp_path: Path) -> None:
    problem = traced(tmp_path, patience=3, weights=[500.0, 500.0])
    with serving(lambda request: request.reply(table(-2, 3).encode())) as server:
        path = "tests.coordination.priced_plants.service"
        plant = open_plant(path, problem, 0, 0.0, shadow=False, price_file=server)
    assert (plant.shown_price, plant.published[0]) == ((500, True), 501)


def test_only_deploy_reads_a_url() -> None:
    with pytest.raises(TraceError, match="only deploy"):
        read_prices(PriceOptions("https://prices.invalid/now"), ["gpu"])


@pytest.mark.parametrize(
    ("status", "body", "login", "message"),
    [
        (302, "", "", "Redirects"),
        (302, "", "/login", "Redirects"),
        (401, TOKEN, "", "401.*PRICE_TOKEN"),
        (200, f"unknown key me:{TOKEN}", "", "unknown key"),
        (200, TOKEN, "/login", "PRICE_LOGIN"),
        (200, "1" * 101, "", "100 bytes"),
    ],
)
def test_a_bad_answer_is_reported_without_the_token(monkeypatch, status, body, login, message) -> None:
    def answer(request: Request) -> None:
        paths.append(request.path)
        request.reply(body.encode(), status, Location="/elsewhere")

    paths: list[str] = []
    monkeypatch.setattr(http_client, "MAX_RESPONSE_BYTES", 100)
    monkeypatch.setenv("PRICE_TOKEN", f"me:{TOKEN}")
    monkeypatch.setenv("PRICE_LOGIN", login)
    with serving(answer) as server, pytest.raises(ConfigurationError, match=message) as error:
        PriceFeed(PriceOptions(f"{server}/now?key={TOKEN}"))
    assert TOKEN not in str(error.value)
    assert len(paths) == 1


@pytest.mark.parametrize(
    ("url", "variables", "message"),
    [
        (f"https://me:{TOKEN}@prices.invalid", {}, "PRICE_TOKEN"),
        ("ftp://prices.invalid", {}, "http://"),
        ("https://prices.invalid/{now-3y}", {}, "now-7d"),
        ("https://prices.invalid", {"PRICE_TOKEN_HEADER": f"key: {TOKEN}"}, "PRICE_TOKEN_HEADER"),
        ("https://prices.invalid", {"PRICE_LOGIN": "/login", "PRICE_TOKEN": TOKEN}, "USER:PASSWORD"),
    ],
)
def test_a_bad_setup_is_refused_before_any_request(monkeypatch, url, variables, message) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    with pytest.raises(PlantError, match=message) as error:
        PriceService(url)  # the constructor never connects
    assert TOKEN not in str(error.value)


KEYS = st.lists(st.text("abc", min_size=1), min_size=1, max_size=3)


@settings(derandomize=True, max_examples=40)
@given(KEYS, KEYS, st.lists(st.integers(), min_size=1))
def test_nested_json_becomes_a_table(outer: list[str], inner: list[str], values: list[int]) -> None:
    def nest(keys: list[str], value: Any) -> Any:
        return {keys[0]: nest(keys[1:], value)} if keys else value

    document = nest(outer, [{"time": stamp(NOON), **nest(inner, value)} for value in values])
    columns = from_json("answer", json.dumps(document).encode(), choice=SeriesChoice())
    assert columns[".".join(inner)].to_pylist() == [*map(str, values)]


def test_the_status_of_an_error_message_is_no_price() -> None:
    document = {"timestamp": "2024-07-01T12:00Z", "status": 429, "error": "quota"}
    with (
        serving(lambda request: request.reply(document)) as server,
        pytest.raises(ConfigurationError, match="--price"),
    ):
        PriceFeed(PriceOptions(server))


@pytest.mark.parametrize(
    "answer",
    [table(-9, 24).replace(",500", ","), table(-9, 24).replace(",503", ","), table(-9, -3), table(2, 24)],
    ids=["null now", "null later", "ends early", "begins late"],
)
def test_earlier_answers_fill_the_gaps_of_a_new_one(answer: str) -> None:
    answers = [table(-9, 24), answer]
    with serving(lambda request: request.reply(answers.pop(0).encode())) as server:
        assert known(PriceFeed(PriceOptions(server)), NOON + 300) == rising(-9, 24)


def test_earlier_answers_yield_to_corrections_and_expire() -> None:
    answers = [table(-9, 24), *[table(-9, -3).replace(",495", ",7")] * 2]
    with serving(lambda request: request.reply(answers.pop(0).encode())) as server:
        feed = PriceFeed(PriceOptions(server))
        assert known(feed, NOON + 300) == rising(-9, 24) | {-5: 7}
        assert feed.read(NOON + HOUR).fault is Fault.STALE


def test_a_gap_is_bridged_for_an_hour(tmp_path: Path) -> None:
    text = table(0, 24).replace(",505", ",").replace(",506", ",")
    feed = PriceFeed(PriceOptions(write_price_file(tmp_path / "price.csv", text)))
    assert known(feed, NOON + 5.9 * HOUR)[5] == 504
    assert np.isfinite(feed.read(NOON + 5.9 * HOUR).forecasts(5, 6)).all()
    assert feed.read(NOON + 6 * HOUR).fault is Fault.STALE


@pytest.mark.parametrize(
    ("good", "bad"),
    [
        (table(0, 24), table(0, 24).replace(",500", ",")),
        (f'{{"time": "{stamp(NOON)}", "price": 500}}', f'{{"time": "{stamp(NOON)}", "price": null}}'),
        ("500", "null"),
        ("500", ""),
    ],
    ids=["forecast", "record", "number", "half-written"],
)
def test_a_null_in_a_rewritten_file_is_bridged(tmp_path: Path, good: str, bad: str) -> None:
    feed = PriceFeed(PriceOptions(write_price_file(tmp_path / "price", good)))
    write_price_file(tmp_path / "price", bad, NOON + 5)
    for seconds in (5, 10, 3000):
        assert known(feed, NOON + seconds)[0] == 500


def test_a_bad_file_is_bridged_for_an_hour_with_one_warning(tmp_path: Path, caplog) -> None:
    feed = PriceFeed(PriceOptions(write_price_file(tmp_path / "price", table(0, 24))))
    feed.read(NOON + 5 * HOUR)
    write_price_file(tmp_path / "price", "null", NOON + 5 * HOUR)
    for hours in (5.1, 5.9):
        assert known(feed, NOON + hours * HOUR) == rising(0, 24)
    assert caplog.text.count("last prices are used") == 1
    assert feed.read(NOON + 6 * HOUR).fault is Fault.UNREADABLE


def test_removing_the_file_withdraws_its_prices(tmp_path: Path) -> None:
    feed = PriceFeed(PriceOptions(write_price_file(tmp_path / "price", "500")))
    (tmp_path / "price").unlink()
    assert feed.read(NOON + 5).fault is Fault.MISSING


def test_a_price_without_a_time_is_refused_for_that_reason(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match=r"Each price needs its time, as in \[.*\]$"):
        PriceFeed(PriceOptions(write_price_file(tmp_path / "price", '{"data": {"price": 122}}')))
