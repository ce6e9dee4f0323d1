"""Downloads prices from a URL, with credentials from the environment."""

import os
import re
from base64 import b64encode
from contextlib import closing, suppress
from datetime import UTC, datetime
from http.client import responses

from camac_dra.deployment.plants.http_client import HttpClient, HttpResponse
from camac_dra.utils.errors import PlantError
from camac_dra.utils.schema.base import SECONDS

_URL = re.compile(r"(?P<origin>\w+://[^/?#]*)/?(?P<path>[^#]*)")
_TIME = re.compile(r"\{now(?:(?P<count>[+-]\d{1,4})(?P<unit>min|h|d))?\}")
_ACCEPT = {"Accept": "application/json, text/csv, */*;q=0.1"}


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
