"""Reloads the file or downloads the URL of ``deploy --price``, and decides when its prices are stale."""

import logging
import math
import os
import re
import time
from base64 import b64encode
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import reduce
from http.client import responses
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from camac_dra.apps.plants.http_client import HttpClient, HttpResponse
from camac_dra.config.schema.base import SECONDS
from camac_dra.coordination.live_price import Fault, NoPrice
from camac_dra.tables.cells.timestamps import HOUR
from camac_dra.tables.prices.options import is_url
from camac_dra.tables.prices.series import PriceSeries, PriceTable
from camac_dra.utils.errors import ConfigurationError, PlantError, float_or_nan
from camac_dra.utils.urls import redact

REFRESH = 300.0  # seconds between requests to a URL, whether or not they succeed
MAX_LAG = HOUR  # for which a table's latest price, or an earlier answer, stands in for a newer one
STALE_STEPS = 3  # steps after which a number that has not been rewritten is stale
_INSTANT = 1.0  # seconds
_NUMBER_BYTES = 256  # a longer file is a table

_log = logging.getLogger(__name__)

_URL = re.compile(r"(?P<origin>\w+://[^/?#]*)/?(?P<path>[^#]*)")
_TIME = re.compile(r"\{now(?:(?P<count>[+-]\d{1,4})(?P<unit>min|h|d))?\}")
_ACCEPT = {"Accept": "application/json, text/csv, */*;q=0.1"}


class PriceLoader:
    """A file or URL with a single price, or with a table of times and prices.

    A table without dates, such as a daily tariff, repeats in a cycle. A table with dates does not.

    Attributes:
        name: the source as it may be shown.
        content: the source's content as of the last `read`, even if it is stale.
    """

    def __init__(
        self, source: str, read_table: Callable[[Path], PriceTable], resources: Sequence[str], step: float
    ) -> None:
        """Load the source; raise `ConfigurationError` if it is missing or unreadable.

        A single price applies to all ``resources``. ``step`` is the time between decisions in seconds.
        """
        try:
            self._source = PriceService(source) if is_url(source) else Path(source).absolute()
        except PlantError as error:
            raise ConfigurationError(f"--price: {error}") from None
        self.name = redact(str(self._source)) if isinstance(self._source, Path) else self._source.name
        self.content: float | PriceTable | NoPrice
        self._read_table = read_table
        self._resources = list(resources)
        self._max_age = STALE_STEPS * step if isinstance(self._source, Path) else MAX_LAG
        self._version: tuple[int, ...] | None = None  # of the file
        self._requested = -math.inf  # Unix time of the last request
        self._updated = -math.inf  # Unix time at which the content was written or downloaded
        self._answer: float | PriceTable | NoPrice  # the latest download, or version of the file
        # The last hour's good answers, each with the Unix time at which it was last seen, oldest first.
        self._answers: dict[float, tuple[float, float | PriceTable]] = {}  # by period of `REFRESH`
        self._refresh(time.time())
        if isinstance(self.content, NoPrice):
            raise ConfigurationError(self.content.message)

    def read(self, now: float) -> PriceTable | NoPrice:
        """Return a table that covers the Unix time ``now``, or the reason why there is none."""
        self._refresh(now)
        if isinstance(self.content, NoPrice):
            return self.content
        if isinstance(self.content, PriceTable):
            return self._current_table(self.content, now)
        if (age := now - self._updated) > self._max_age:
            return self._no_price(
                Fault.STALE,
                f"the price is {age / 60:.0f} min old. It must be rewritten at least every "
                f"{self._max_age / 60:g} min, even if it is unchanged. Check the job that writes it",
            )
        return PriceTable.single(self.content, self._resources, now, now + _INSTANT)

    def _current_table(self, table: PriceTable, now: float) -> PriceTable | NoPrice:
        if table.dated:
            table = replace(table, series=[self._extend_to(now, series) for series in table.series])
        if all(table.coverage(series, np.array([now]), _INSTANT).item() for series in table.series):
            return table
        local = datetime.fromtimestamp(now, UTC).astimezone(table.zone)
        return self._no_price(
            Fault.STALE,
            f"has no price for the current time, {local:%Y-%m-%d %H:%M} in {local.tzinfo}. Add rows for the "
            "current time, with a UTC offset if the table uses another time zone",
        )

    def _extend_to(self, now: float, series: PriceSeries) -> PriceSeries:
        """Stretch a series that just misses ``now``: prices are late or null, and forecasts begin ahead."""
        starts, ends = series.starts.copy(), series.ends.copy()
        if count := starts.searchsorted(now, "right"):
            end = ends[count - 1]
            is_gap = count < len(starts)
            if now < (end if is_gap else min(end, self._updated)) + MAX_LAG:
                ends[count - 1] = max(end, now + _INSTANT)
        if now < starts[0] <= now + REFRESH:
            starts[0] = now
        return replace(series, starts=starts, ends=ends)

    def _refresh(self, now: float) -> None:
        if isinstance(self._source, Path):
            self._reload(self._source, now)
        elif abs(now - self._requested) >= REFRESH:  # the clock may be set back
            self._requested = now
            self._download(self._source, now)

    def _reload(self, path: Path, now: float) -> None:
        """Reload the file if it has changed. Removing it withdraws its prices at once."""
        try:
            status = path.stat()
            version = (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
            answer = self._answer if version == self._version else self._parse(path)
            self._version = version
            self._bridge(answer, status.st_mtime, now)
        except OSError as error:
            self._version = None
            self._answers.clear()
            fault = Fault.MISSING if isinstance(error, FileNotFoundError) else Fault.UNREADABLE
            hint = "Expected a file with one number, or with a table of times and prices"
            self.content = self._no_price(fault, f"cannot be read: {error.strerror or error}. {hint}")

    def _download(self, service: PriceService, now: float) -> None:
        """Read the service's answer like a file."""
        try:
            with TemporaryDirectory() as folder:
                path = Path(folder, "answer")
                path.write_bytes(service.download(now))
                content = self._parse(path)
        except (PlantError, OSError) as error:
            content = NoPrice(Fault.MISSING, f"--price: {error}")
        self._bridge(content, now, now)

    def _bridge(self, answer: float | PriceTable | NoPrice, written: float, now: float) -> None:
        """Update the content. The last hour's answers stand in for a bad one, and fill a table's gaps."""
        self._answers = {key: old for key, old in self._answers.items() if abs(now - old[0]) < MAX_LAG}
        if not isinstance(answer, NoPrice):
            self._updated = written
            _, earlier = self._answers.pop(now // REFRESH, (now, answer))  # a file may change every second
            self._answers[now // REFRESH] = now, _overlay(earlier, answer)
        elif self._answers and answer is not self._answer:
            _log.warning("%s. Its last prices are used for now", answer.message)
        self._answer = answer
        answers = [old for _, old in self._answers.values()]
        self.content = reduce(_overlay, answers) if answers else answer

    def _parse(self, path: Path) -> float | PriceTable | NoPrice:
        """Parse a file as a single price or as a price table."""
        with path.open("rb") as file:
            start = file.read(_NUMBER_BYTES + 1)
        text = start.decode("utf-8-sig", errors="replace").strip()
        if len(start) > _NUMBER_BYTES or len(text.splitlines()) > 1 or text.startswith(("{", "[")):
            return self._parse_table(path)
        number = float_or_nan(text)
        if math.isfinite(number):
            return number
        problem = f"must contain one number such as 0.21, or a table of times and prices, got {text[:40]!r}"
        return self._no_price(Fault.UNREADABLE, problem)

    def _parse_table(self, path: Path) -> PriceTable | NoPrice:
        """Parse a file as a price table, which must have dates or times of day."""
        try:
            table = self._read_table(path)
        except Exception as error:  # noqa: BLE001 - a half-written archive or workbook can raise anything
            problem = str(error).removeprefix(str(path)).lstrip(":, ").rstrip(".")
            return self._no_price(Fault.UNREADABLE, problem)
        if not table.dated and table.cycle is None:
            problem = f"column {table.time_columns[0]!r} must contain dates or times of day, not numbers"
            return self._no_price(Fault.UNREADABLE, problem)
        return table

    def _no_price(self, fault: Fault, problem: str) -> NoPrice:
        return NoPrice(fault, f"--price: {self.name}: {problem}")


def _overlay(old: float | PriceTable, new: float | PriceTable) -> float | PriceTable:
    """Return a new answer, with an old one's prices for the times that it lacks."""
    if not (isinstance(old, PriceTable) and isinstance(new, PriceTable) and old.dated and new.dated):
        return new
    return replace(
        new,
        series=[_fill_gaps(series, old.series) for series in new.series],
        forecasts=[_fill_gaps(series, old.forecasts) for series in new.forecasts],
    )


def _fill_gaps(new: PriceSeries, earlier: Sequence[PriceSeries]) -> PriceSeries:
    """Add the same column's earlier prices whose intervals overlap no new one."""
    old = next((one for one in earlier if (one.name, one.resources) == (new.name, new.resources)), None)
    if old is None or old is new:
        return new
    missing = old.take(new.ends.searchsorted(old.starts, "right") == new.starts.searchsorted(old.ends))
    starts, ends, values = np.hstack([(one.starts, one.ends, one.values) for one in (new, missing)])
    return replace(new, starts=starts, ends=ends, values=values).take(starts.argsort())


class PriceService:
    """A URL that answers with prices. In it, ``{now}`` or ``{now-7d}`` stands for a time in UTC.

    PRICE_TOKEN is sent as a bearer token, or in the header that PRICE_TOKEN_HEADER names. If PRICE_LOGIN
    names a path on the same server, PRICE_TOKEN is USER:PASSWORD, which is exchanged there for a token.
    """

    def __init__(self, url: str) -> None:
        """Raise `PlantError` if the URL or the credentials are unusable. Nothing is sent yet."""
        parts = _URL.match(url)
        if parts is None or "@" in parts["origin"]:
            raise PlantError("the URL must look like https://HOST/PATH. Put any credentials in PRICE_TOKEN")
        self._client = HttpClient(parts["origin"], token_name="PRICE_TOKEN", show_paths=False)
        self._path = f"/{parts['path']}"
        self.name = self._client.url
        if re.search(r"(?i)\{\s*(now|from\}|to\})", _TIME.sub("", self._path)):
            raise PlantError(f"{self.name}: a time must be written like {{now}}, {{now-7d}} or {{now+48h}}")
        self._secret = os.environ.get("PRICE_TOKEN", "").strip()
        self._header = os.environ.get("PRICE_TOKEN_HEADER", "").strip()
        self._login = os.environ.get("PRICE_LOGIN", "").strip()
        if self._header and not (self._secret and re.fullmatch(r"[\w-]+", self._header, re.ASCII)):
            raise PlantError("PRICE_TOKEN_HEADER must be a name such as auth-token, and needs PRICE_TOKEN")
        if self._login and not (self._login.startswith("/") and ":" in self._secret):
            raise PlantError("PRICE_LOGIN must be a path such as /login, and needs PRICE_TOKEN=USER:PASSWORD")

    def download(self, now: float) -> bytes:
        """Return the answer for the Unix time ``now``, or raise `PlantError`."""

        def format_time(match: re.Match[str]) -> str:
            offset = int(match["count"]) * SECONDS[match["unit"]] if match["unit"] else 0
            return f"{datetime.fromtimestamp(now + offset, UTC):%Y-%m-%dT%H:%MZ}"

        with closing(self._client):
            token = self._log_in() if self._login else self._secret
            headers = {self._header: token} if self._header else {"Authorization": f"Bearer {token}"}
            return self._get(_TIME.sub(format_time, self._path), headers if token else {}).body

    def _log_in(self) -> str:
        """Return a new token. Each download gets its own, so none can expire."""
        credentials = b64encode(os.fsencode(self._secret)).decode()
        response = self._get(self._login, {"Authorization": f"Basic {credentials}"})
        with suppress(PlantError):  # its message quotes the answer, which may be a token
            match response.json():
                case {"token": str(token)}:
                    return token
        raise PlantError(f'{response.url}: expected a JSON object with a "token". Check PRICE_LOGIN')

    def _get(self, path: str, headers: dict[str, str]) -> HttpResponse:
        response = self._client.request("GET", path, headers=_ACCEPT | headers)
        if response.status == 200:
            return response
        # The server's own words are left out, because they may repeat the token.
        problem = f"{response.url}: answered {response.status} {responses.get(response.status, '')}".rstrip()
        if response.status in (401, 403):
            problem += ". Check PRICE_TOKEN, and whether the service needs PRICE_TOKEN_HEADER or PRICE_LOGIN"
        elif 300 <= response.status < 400:
            problem += ". Redirects are not followed, so give the final URL"
        raise PlantError(problem)
