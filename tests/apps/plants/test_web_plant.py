"""Tests for `WebPlant`, and for the HTTP client that it shares with the Kubernetes plant."""

import gzip
import os
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from email.utils import formatdate
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from camac_dra.apps.plants import WebPlant, http_client
from camac_dra.apps.plants.http_client import HttpClient, find_proxy
from camac_dra.utils.errors import PlantError
from tests.coordination.small_plants import Request, problem, serving

IDLE = {"demand": {}}


@pytest.fixture(autouse=True)
def _no_proxies(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


@pytest.mark.slow
def test_state_is_fetched_and_grants_are_posted() -> None:
    state: dict[str, Any] = {"demand": {"search": {"cpu": 3, "gpu": 1}}, "capacity": {"gpu": 2}}
    seen = []

    def respond(request: Request) -> None:
        if (request.command, request.path) == ("GET", "/plant/state"):
            return request.reply(state)
        seen.append((request.command, request.path, request.body))
        return request.reply(b"OK")

    with serving(respond) as url:
        plant = WebPlant(f"{url}/plant/", problem(cpu=8.0, gpu=4.0), 0.0)
        now = plant.observe()
        assert now.askable.tolist() == [[3.0, 1.0], [0.0, 0.0]]
        assert now.capacity.tolist() == [[8.0, 2.0]]
        state["demand"] = {"ads": {"cpu": 1}}
        outcome = plant.apply(plant.allocate(now.askable))
        grants = {"search": {"cpu": 3.0, "gpu": 1.0}, "ads": {"cpu": 0.0, "gpu": 0.0}}
        assert seen == [("POST", "/plant/grants", {"grants": grants})]
        assert outcome.served.tolist() == [[3.0, 1.0], [0.0, 0.0]]
        assert plant.observe().askable.tolist() == [[0.0, 0.0], [1.0, 0.0]]
        state["demand"] = {"sales": {"cpu": 1}}
        with pytest.raises(
            PlantError, match=r"demand contains 'sales', which is not one of the known agents"
        ):
            plant.watch()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("state", "message"),
    [
        ({"demand": {"search": {"CPU": 3}}}, r"'CPU', which is not one of the known resources \(cpu\)"),
        (
            {"demand": {}, "capacity": {"gpu": 3}},
            r"capacity contains 'gpu', which is not one of the known resources",
        ),
        ({"demand": {"search": {"cpu": 1e300}}}, r"measured demand must be at most 1e\+15, got 1e\+300"),
        ({"demand": {"search": {"cpu": 10**400}}}, r"demand must contain only numbers, got {'cpu': 1000"),
        ({"demand": {"search": {"cpu": "nan"}}}, r"/state: demand must be non-negative, got {'cpu': 'nan'}"),
        ({"demand": {"search": None}}, r"demand must be an object keyed by resources, got None"),
        (
            {"demand": {}, "capacity": {"cpu": "all"}},
            r"capacity must contain only numbers, got {'cpu': 'all'}",
        ),
        ({"demand": {}, "capacity": 3}, r"capacity must be an object keyed by resources, got 3"),
        ({"demand": {}, "used": ["search"]}, r"used must be an object keyed by agents, got \['search'\]"),
        (
            None,
            "must be a JSON object whose 'demand' field has the form .agent: .resource: amount.., got None",
        ),
        (b"<html>Please log in</html>", r"/state: expected a JSON response, got '<html>Please log in"),
    ],
)
def test_malformed_state_is_rejected(state: Any, message: str) -> None:
    with serving(lambda request: request.reply(state)) as url, pytest.raises(PlantError, match=message):
        WebPlant(url, problem(cpu=8.0), 0.0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("status", "headers", "message"),
    [
        (302, {"Location": "/elsewhere"}, "the request failed with 302"),
        (404, {}, "/state: the request failed with 404 Not Found"),
        (401, {}, r"failed with 401 Unauthorized\. Check PLANT_TOKEN"),
        (200, {"Content_Length": "99"}, r"IncompleteRead\(14 bytes read, 85 more expected\)"),
    ],
)
def test_plant_raises_on_an_error_status_a_redirect_or_a_truncated_body(
    status: int, headers: dict[str, str], message: str
) -> None:
    with serving(lambda request: request.reply(IDLE, status, **headers)) as url:
        with pytest.raises(PlantError, match=message):
            WebPlant(url, problem(cpu=8.0), 0.0)


@pytest.mark.slow
def test_token_that_an_answer_repeats_is_not_quoted():
    with serving(lambda request: request.reply({"echo": request.headers["Authorization"]})) as url:
        response = HttpClient(url).request("GET", "/state", token="invented-token")
    assert response.json() == {"echo": "Bearer ..."}


@pytest.mark.slow
def test_oversized_response_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_client, "MAX_RESPONSE_BYTES", 10)
    with serving(lambda request: request.reply(IDLE)) as url:
        with pytest.raises(PlantError, match="the response exceeds the limit of 10 bytes"):
            WebPlant(url, problem(cpu=8.0), 0.0)


@pytest.mark.slow
def test_invalid_or_unreachable_url_raises() -> None:
    with serving(print) as closed:
        pass
    for url, message in [
        (closed, "/state: the request failed with ConnectionRefusedError"),
        ("http://a b", "must look like http://HOST:PORT/PATH"),
        ("http://127.0.0.1:port", "must look like http://HOST:PORT/PATH, got 'http://127.0.0.1/...'"),
        (closed.replace("//", "//me:secret@"), f"^{closed}: the URL must not include a user name"),
    ]:
        with pytest.raises(PlantError, match=message):
            WebPlant(url, problem(cpu=1.0), 0.0)


@pytest.mark.slow
@pytest.mark.parametrize(
    "start", [b"HTTP/1.0 200 OK\r\n\r\n", b"HTTP/1.0 200 OK\r\nSlow:"], ids=["body", "header"]
)
def test_slowly_streamed_response_times_out(monkeypatch: pytest.MonkeyPatch, start: bytes) -> None:
    def trickle(request: Request) -> None:
        request.wfile.write(start)
        while True:
            request.wfile.write(b" ")
            time.sleep(0.05)

    monkeypatch.setattr(http_client, "TIMEOUT", 0.3)
    with serving(trickle) as url, pytest.raises(PlantError, match=r"no complete response within 0\.3 s"):
        WebPlant(url, problem(cpu=8.0), 0.0)


@pytest.mark.slow
@pytest.mark.parametrize(
    "starts",
    [[b"HTTP/1.1 200 OK\r\nSlow:"], [b"HTTP/1.1 200 OK\r\n\r\n", b"\x16\x03\x03\x40\x00"]],
    ids=["tunnel", "TLS handshake"],
)
def test_deadline_covers_connecting_through_a_proxy(monkeypatch, starts: list[bytes]) -> None:
    def stall(listener: socket.socket) -> bool:
        """Return whether the client hangs up first."""
        with listener.accept()[0] as connection, suppress(ConnectionError):
            connection.settimeout(20)
            for start in starts:
                connection.recv(4096)
                connection.sendall(start)
            for _ in range(400):  # every single read is answered in time
                connection.sendall(b" ")
                time.sleep(0.05)
            return False
        return True

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        client = HttpClient(f"https://{address}", proxy=address)
        monkeypatch.setattr(http_client, "TIMEOUT", 0.3)
        hung_up = pool.submit(stall, listener)
        with pytest.raises(PlantError, match=r"within 0\.3 s"):
            client.request("GET", "/state")
        assert hung_up.result()


def test_deadline_covers_the_name_lookup(monkeypatch: pytest.MonkeyPatch) -> None:
    released = threading.Event()

    def look_up(*arguments: Any) -> None:
        released.wait(20)
        raise socket.gaierror("no answer")

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.setattr(http_client, "TIMEOUT", 0.05)
    with pytest.raises(PlantError, match=r"within 0\.05 s"):
        HttpClient("http://localhost").request("GET", "/state")
    released.set()


@pytest.mark.slow
def test_busy_service_is_retried_after_the_requested_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    statuses = [429, 503, 200]
    pauses = []
    monkeypatch.setattr(http_client, "time", SimpleNamespace(monotonic=lambda: 0.0, sleep=pauses.append))
    with serving(lambda request: request.reply(IDLE, statuses.pop(0), Retry_After="3")) as url:
        WebPlant(url, problem(cpu=8.0), 0.0)
    assert statuses == []
    assert pauses == [0.0, 3.0, 3.0]


@pytest.mark.slow
@pytest.mark.parametrize("as_date", [False, True])
def test_client_sends_no_requests_during_a_long_retry_after_period(as_date: bool) -> None:
    seen = []
    later = formatdate(time.time() + 100.0, usegmt=True) if as_date else "100"
    with serving(lambda request: (seen.append(1), request.reply({}, 429, Retry_After=later))) as url:
        client = HttpClient(url)
        assert [client.request("GET", "/").status for _ in range(3)] == [429] * 3
        client.close()
    assert len(seen) == 1


@pytest.mark.slow
def test_connection_closed_by_the_server_is_replaced() -> None:
    def respond(request: Request) -> None:
        request.protocol_version = "HTTP/1.1"  # implies keep-alive, but the server still closes
        request.reply({})

    with serving(respond) as url:
        client = HttpClient(url)
        assert [client.request("GET", "/").status for _ in range(3)] == [200] * 3
        client.close()


def reply_and_keep_alive(request: Request, body: Any) -> None:
    request.protocol_version = "HTTP/1.1"
    request.close_connection = False
    request.reply(body)


@pytest.mark.parametrize(("status", "expected"), [(503, [0.0, 0.2, 0.4, 0.8]), (413, [0.0]), (307, [0.0])])
def test_only_transient_error_statuses_are_retried(monkeypatch, status: int, expected: list[float]) -> None:
    paths = []
    pauses = []

    def respond(request: Request) -> None:
        paths.append(request.path)
        request.reply({}, status, Retry_After="soon", Location="/elsewhere")

    monkeypatch.setattr(http_client, "time", SimpleNamespace(monotonic=lambda: 0.0, sleep=pauses.append))
    with serving(respond) as url, closing(HttpClient(url)) as client:
        assert client.request("POST", "/grants", {}, "secret").status == status
    assert pauses == expected
    assert paths == ["/grants"] * len(expected)


@pytest.mark.parametrize(("pooled", "expected_posts"), [(False, 1), (True, 2)])
def test_unanswered_post_request_is_retried_only_if_the_connection_was_reused(
    pooled: bool, expected_posts: int
) -> None:
    posts = []

    def respond(request: Request) -> None:
        if request.command == "GET":
            reply_and_keep_alive(request, {})
        else:
            posts.append(request.body)
            request.close_connection = True

    with serving(respond) as url, closing(HttpClient(url)) as client:
        if pooled:
            client.request("GET", "/")
        with pytest.raises(PlantError, match="failed with RemoteDisconnected"):
            client.request("POST", "/", {})
    assert len(posts) == expected_posts


def test_connection_is_reused_until_the_client_is_closed() -> None:
    with serving(lambda request: reply_and_keep_alive(request, request.client_address[1])) as url:
        with closing(HttpClient(url)) as client:
            ports = [client.request("GET", "/").json() for _ in range(2)]
            client.close()
            assert ports[0] == ports[1] != client.request("GET", "/").json()


@pytest.mark.slow
def test_close_does_not_disturb_requests_in_other_threads() -> None:
    def request_and_close(index: int) -> int:
        with closing(client):
            return client.request("POST", "/", index).json()

    with serving(lambda request: reply_and_keep_alive(request, request.body)) as url:
        client = HttpClient(url)
        with ThreadPoolExecutor(8) as threads:
            assert list(threads.map(request_and_close, range(64))) == list(range(64))


def test_compressed_body_is_never_decompressed(monkeypatch: pytest.MonkeyPatch) -> None:
    compressed = gzip.compress(b" " * 100_000)
    lines = []
    monkeypatch.setattr(http_client, "MAX_RESPONSE_BYTES", 1000)
    with serving(lambda request: request.reply(compressed, Content_Encoding="gzip")) as url:
        with closing(HttpClient(url)) as client:
            assert client.request("GET", "/").body == compressed
            client.request("GET", "/", on_line=lines.append)
    assert b"".join(lines) == compressed


def test_size_limit_applies_to_each_streamed_line(monkeypatch: pytest.MonkeyPatch) -> None:
    short, long = b" " * 999 + b"\n", b" " * 200_000 + b"\n"
    lines = []
    monkeypatch.setattr(http_client, "MAX_RESPONSE_BYTES", 100_000)
    with serving(lambda request: request.reply(short * 200 + long)) as url:
        with pytest.raises(PlantError, match="exceeds the limit"):
            HttpClient(url).request("GET", "/", on_line=lines.append)
    assert lines == [short] * 200


def test_path_is_percent_encoded() -> None:
    with (
        serving(lambda request: request.reply(request.path)) as url,
        closing(HttpClient(f"{url}/ä")) as client,
    ):
        assert client.request("GET", "/a b?zone=c d%2B").json() == "/%C3%A4/a%20b?zone=c%20d%2B"


def test_streamed_lines_are_delivered_as_they_arrive() -> None:
    lines = []
    delivered = threading.Event()

    def respond(request: Request) -> None:
        request.wfile.write(b"HTTP/1.0 200 OK\r\n\r\nfirst\nsec")
        if delivered.wait(5.0):
            request.wfile.write(b"ond\n")

    with serving(respond) as url, closing(HttpClient(url)) as client:
        client.request("GET", "/", on_line=lambda line: (lines.append(line), delivered.set()))
    assert lines == [b"first\n", b"second\n"]


@pytest.mark.slow
def test_loopback_requests_carry_the_token_and_bypass_the_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    proxied = []
    tokens = []
    with (
        serving(lambda request: (proxied.append(request.path), request.reply(IDLE))) as proxy,
        serving(
            lambda request: (tokens.append(request.headers["Authorization"]), request.reply(IDLE))
        ) as url,
    ):
        monkeypatch.setenv("http_proxy", proxy)
        monkeypatch.setenv("PLANT_TOKEN", "secret\n")
        WebPlant(url, problem(cpu=8.0), 0.0).actuate(np.ones((2, 1)))
        assert (proxied, tokens) == ([], ["Bearer secret"] * 2)
        monkeypatch.setenv("PLANT_TOKEN", "sec\nret")
        with pytest.raises(
            PlantError, match=r"the authentication token must be one line of ASCII characters$"
        ):
            WebPlant(url, problem(cpu=8.0), 0.0)


@pytest.mark.slow
def test_proxy_receives_the_absolute_url_and_proxy_credentials() -> None:
    seen = []

    def respond(request: Request) -> None:
        seen.append((request.path, request.headers["Proxy-Authorization"]))
        request.reply({})

    with serving(print) as closed:
        pass
    with serving(respond) as proxy:
        client = HttpClient(closed, proxy=proxy.replace("//", "//me:p%40ss@"))
        client.request("GET", "/state")
        client.close()
    assert seen == [(f"{closed}/state", "Basic bWU6cEBzcw==")]


@pytest.mark.parametrize(
    ("url", "proxy"),
    [
        ("http://localhost:8001", ""),
        ("http://127.8.9.1", ""),
        ("https://[::1]:6443", ""),
        ("https://10.1.2.3:6443", ""),
        ("https://api.inside.example", ""),
        ("http://192.0.2.1", "http://plain.example"),
        ("https://outside.example", "http://secure.example"),
    ],
)
def test_proxy_is_chosen_from_the_environment_variables(
    monkeypatch: pytest.MonkeyPatch, url: str, proxy: str
) -> None:
    monkeypatch.setenv("http_proxy", "http://plain.example")
    monkeypatch.setenv("HTTPS_PROXY", "http://secure.example")
    monkeypatch.setenv("NO_PROXY", "inside.example, 10.0.0.0/8")
    assert find_proxy(url) == proxy


@pytest.mark.slow
@pytest.mark.parametrize(("price", "shown"), [(0.5, [0.5, 0.5]), ({"gpu": -2}, [0.0, -2.0])])
def test_price_can_be_a_single_number_or_one_number_per_resource(price: Any, shown: list[float]) -> None:
    with serving(lambda request: request.reply({**IDLE, "price": price})) as url:
        assert WebPlant(url, problem(cpu=8.0, gpu=4.0), 0.0).env.state.price.ravel().tolist() == shown


@pytest.mark.slow
@pytest.mark.parametrize(
    "bad", ["low", True, {}, {"GPU": 1}, {"gpu": None}, [1], pytest.param(10**400, id="huge")]
)
def test_malformed_price_is_fatal_only_at_startup(bad: Any) -> None:
    state = {**IDLE, "price": 0.5}
    with serving(lambda request: request.reply(state)) as url:
        plant = WebPlant(url, problem(gpu=4.0), 0.0)
        state["price"] = bad
        plant.watch()
        assert (plant.env.state.price.item(), plant.observe().price_known) == (0.5, False)
        assert plant.incidents() == {"the price was unreadable": 1}
        with pytest.raises(PlantError, match=r"/state: price must be a number, .* \(gpu\)"):
            WebPlant(url, problem(gpu=4.0), 0.0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("future", "shown", "faults"),
    [
        ([0.25, None, {"gpu": -2}], [0.25, np.nan, -2.0], 0),
        ([True, {"GPU": 1}, 3], [np.nan, np.nan, 3.0], 1),
        ({"13:00": 1}, [np.nan] * 3, 1),
    ],
)
def test_valid_future_prices_are_published(future: Any, shown: list[float], faults: int) -> None:
    with serving(lambda request: request.reply({**IDLE, "price": 0.5, "future_prices": future})) as url:
        plant = WebPlant(url, problem(gpu=4.0), 0.0)
    np.testing.assert_array_equal(plant.env.state.draw.published[0, :3, 0], shown)
    assert sum(plant.incidents().values()) == faults
