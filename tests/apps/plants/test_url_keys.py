"""Credentials leave this machine only over HTTPS, and a key in a URL reaches no output and no file."""

import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from camac_dra import run
from camac_dra.apps.plants import WebPlant
from camac_dra.apps.plants.kubernetes.api import Api
from camac_dra.apps.plants.price_loader import PriceService
from camac_dra.apps.shop.running_shop.plant import WebShop
from camac_dra.utils.errors import PlantError
from camac_dra.utils.urls import keys_in, redact
from tests.coordination.priced_plants import traced
from tests.coordination.small_plants import Request, problem, serving

KEY = "c2VjcmV0a2V5"
REMOTE = "http://service.invalid"  # only ever passed to the proxy


@pytest.fixture
def proxied(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """Route plain HTTP through a proxy on loopback, and return the paths that it is asked for."""
    paths: list[str] = []
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    with serving(lambda request: (paths.append(request.path), request.reply({"demand": {}}))) as proxy:
        monkeypatch.setenv("http_proxy", proxy)
        yield paths


@pytest.mark.parametrize(
    ("variable", "connect"),
    [
        ("PLANT_TOKEN", lambda: WebPlant(REMOTE, problem(cpu=1.0), 0.0)),
        ("PLANT_TOKEN", lambda: WebShop(REMOTE).start([])),
        ("PLANT_TOKEN", lambda: Api(REMOTE).version("pods")),
        ("PRICE_TOKEN", lambda: PriceService(REMOTE).download(0.0)),
    ],
    ids=["web service", "running shop", "Kubernetes", "prices"],
)
def test_a_token_is_not_sent_in_clear_text(proxied, monkeypatch, variable: str, connect) -> None:
    monkeypatch.setenv(variable, KEY)
    with pytest.raises(PlantError, match=f"{variable} would be sent in clear text"):
        connect()
    assert proxied == []


@pytest.mark.parametrize("via_proxy_url", [False, True], ids=["another host", "loopback through a proxy"])
def test_a_kubeconfigs_token_is_not_sent_in_clear_text(proxied, monkeypatch, tmp_path, via_proxy_url) -> None:
    proxy = os.environ["http_proxy"]
    cluster = {"server": proxy, "proxy-url": proxy} if via_proxy_url else {"server": REMOTE}
    entries = {"cluster": cluster, "user": {"token": KEY}, "context": {"cluster": "lab", "user": "lab"}}
    path = tmp_path / "kubeconfig"
    path.write_text(json.dumps({f"{kind}s": [{"name": "lab", kind: entries[kind]}] for kind in entries}))
    monkeypatch.setenv("KUBECONFIG", str(path))
    with pytest.raises(PlantError, match="the token of the context 'lab' would be sent in clear text"):
        Api("lab").version("pods")
    assert proxied == []


def test_only_a_query_without_a_key_is_sent_in_clear_text(proxied) -> None:
    with pytest.raises(PlantError, match="the key in the URL would be sent in clear text"):
        PriceService(f"{REMOTE}/now?zone=DE&securityToken={KEY}").download(0.0)
    PriceService(f"{REMOTE}/now?signal_type=co2").download(0.0)
    assert proxied == [f"{REMOTE}/now?signal_type=co2"]


@pytest.mark.parametrize(
    ("url", "keys", "shown"),
    [
        ("https://host:8443/", [], "https://host:8443"),
        ("https://me:p@ss@[::1]:80/a", ["p@ss"], "https://[::1]:80/..."),
        ("https://me:p/ss@host", ["p/ss"], "https://me/..."),
        ("https://host?mail=a@b.c&api_key=k&signal=1", ["k"], "https://host/..."),
        ("s3://bucket/runs?endpoint_override=http://host:9000", [], "s3://bucket/..."),
        ("host/now?access_key_id=k", ["k"], "host/now"),
        ("s3://bucket?secretAccess=a&tokenvalue=b", ["a", "b"], "s3://bucket/..."),
        ("kubernetes:admin@lab", [], "kubernetes:admin@lab"),
    ],
)
def test_keys_are_found_and_redacted(url: str, keys: list[str], shown: str) -> None:
    assert (keys_in(url), redact(url)) == (keys, shown)


def deploy(folder: Path, monkeypatch: pytest.MonkeyPatch, *options: str) -> int:
    config = folder / "teams.json"
    section = traced(folder, patience=3).model_dump(mode="json", exclude_unset=True)
    config.write_text(json.dumps({"environment": section}))
    files = ["--config", str(config), "--log", str(folder / "log"), "--json", str(folder / "summary.json")]
    words = ["deploy", "--policy", "greedy", "--steps", "2", *files, *options]
    monkeypatch.setattr(sys, "argv", ["camac-dra", *words])
    return run.main(words)


@pytest.mark.parametrize(
    ("plant", "price"),
    [
        ("http://me:{key}@{host}", None),
        ("http://{host}/pool?id={key}", None),
        ("http://{host}/{key}", None),
        ("htp://me:{key}@{host}", None),
        ("plant.invalid/pool?id={key}", None),
        ("kubernetes:http://{host}/{key}", None),
        ("slurm:http://me:{key}@{host}", "http://{host}"),
        ("http://{host}", "http://{host}/{key}?id={key}"),
        ("http://{host}", "http://{host}/echo?key={key}"),
        ("http://{host}", "http://{host}/silent/{key}"),
        ("http://{host}", "ftp://{host}?id={key}"),
        ("http://{host}", "prices.invalid/now?id={key}"),
    ],
)
def test_errors_show_no_key(tmp_path: Path, monkeypatch, capsys, plant: str, price: str | None) -> None:
    def answer(request: Request) -> None:
        if request.path.startswith("/echo"):
            request.reply(f"unknown key {KEY}".encode())
        elif not request.path.startswith("/silent"):
            request.reply(b"0.5", 200 if request.path == "/" else 404)

    with serving(answer) as url:
        options = ["--plant", plant, *(["--price", price] if price else [])]
        options = [word.format(key=KEY, host=url.removeprefix("http://")) for word in options]
        is_scheduler = plant.startswith("slurm")
        code = run.main(["deploy", *options]) if is_scheduler else deploy(tmp_path, monkeypatch, *options)
    output = capsys.readouterr()
    assert code == 2
    assert f"error: {'--price' if price and not is_scheduler else '--plant'}" in output.err
    assert KEY not in output.out + output.err


@pytest.mark.slow
def test_a_deployment_stores_no_key(tmp_path: Path, monkeypatch, capsys, caplog) -> None:
    with serving(lambda request: request.reply({"demand": {}} if "state" in request.path else 0.5)) as url:
        options = ["--plant", f"{url}/{KEY}", f"--price={url}/{KEY}?id={KEY}"]
        assert deploy(tmp_path, monkeypatch, *options) == 0
    assert f"--price={url}/..." in (tmp_path / "log" / "report.html").read_text()
    assert [
        path for path in tmp_path.rglob("*") if path.is_file() and KEY.encode() in path.read_bytes()
    ] == []
    assert KEY not in "".join(capsys.readouterr()) + caplog.text
