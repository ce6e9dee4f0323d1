"""Requests to a Kubernetes API server."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, TypeVar
from urllib.parse import urlencode

from camac_dra.deployment.plants.http_client import HttpResponse
from camac_dra.deployment.plants.kubernetes.credentials import login
from camac_dra.utils.errors import PlantError

Item = TypeVar("Item")
Result = TypeVar("Result")
Object = dict[str, Any]  # as the API returns it

PAGE = 500  # objects
LIST_SECONDS = 120.0  # for all pages of a list
WATCH_SECONDS = 5  # of one watch: within a request's deadline, so that a dead connection is noticed
PARALLEL = 8  # requests at a time
GROUPS = {
    **dict.fromkeys(("replicasets", "statefulsets", "daemonsets"), "/apis/apps/v1"),
    "jobs": "/apis/batch/v1",
}


class ForbiddenError(PlantError):
    """The API server refused a request with status 403."""


class ExpiredError(PlantError):
    """The API server no longer has the changes since a version (status 410)."""


_ERRORS: dict[int, type[PlantError]] = {403: ForbiddenError, 410: ExpiredError}


def path_of(kind: str, namespace: str = "", name: str = "") -> str:
    """Return the path of all objects of a kind, such as ``pods``, of those in a namespace, or of one."""
    parts = [GROUPS.get(kind, "/api/v1"), namespace and f"namespaces/{namespace}", kind, name]
    return "/".join(filter(None, parts))


def in_parallel(work: Callable[[Item], Result], items: Iterable[Item]) -> list[Result]:
    """Return ``work(item)`` for each item. After an error no more are started, and none is left running."""
    with ThreadPoolExecutor(PARALLEL) as pool:
        return list(pool.map(work, items))


class Api:
    """One cluster. Threads may share it.

    Attributes:
        url: of the API server.
        where: opens the same cluster again.
    """

    def __init__(self, where: str) -> None:
        """Log in as `login` does; nothing is sent yet."""
        self._login = login(where)
        self.url = self._login.client.url
        self.where = self._login.where

    def request(
        self, method: str, path: str, body: Any = None, tolerate: tuple[int, ...] = ()
    ) -> Object | None:
        """Return the answer, or None for a status in ``tolerate``. PATCH is a merge patch.

        Writes to a namespace that is being deleted return None too.

        Raises:
            PlantError: the request failed, even after retries.
        """
        response = self._send(method, path, body, tolerate)
        if response is None:
            return None
        found = response.json()
        if not isinstance(found, dict) or "metadata" not in found:
            raise PlantError(f"{response.url}: must answer as a Kubernetes API does, got {found!r:.80}")
        return found

    def objects(self, kind: str, fields: str = "", tolerate: tuple[int, ...] = ()) -> Iterator[Object]:
        """Yield the objects of a kind in all namespaces that match the selector ``fields``, page by page."""
        query = {"limit": str(PAGE), "fieldSelector": fields}
        deadline = time.monotonic() + LIST_SECONDS
        while time.monotonic() < deadline:
            page = self.request("GET", f"{path_of(kind)}?{urlencode(query)}", tolerate=tolerate)
            if page is None:
                return
            yield from page["items"] or ()
            query["continue"] = page["metadata"].get("continue")
            if not query["continue"]:
                return
        raise PlantError(f"{self.url}{path_of(kind)}: the list must end within {LIST_SECONDS:g} s")

    def version(self, kind: str) -> str:
        """Return the current version of all objects of a kind, for `watch`."""
        return (self.request("GET", f"{path_of(kind)}?limit=1") or {})["metadata"]["resourceVersion"]

    def watch(self, kind: str, fields: str, since: str, note: Callable[[str, Object], None]) -> None:
        """For `WATCH_SECONDS`, call ``note(change, object)`` on every change after the version ``since``.

        A change is ADDED, MODIFIED, DELETED (also: no longer matches ``fields``), or a BOOKMARK, whose object
        has only a version.

        Raises:
            ExpiredError: ``since`` is too old.
            PlantError: the request failed.
        """

        def read(line: bytes) -> None:
            event = json.loads(line)
            if event["type"] == "ERROR":
                error = _ERRORS.get(event["object"]["code"], PlantError)
                raise error(
                    f"{self.url}{path_of(kind)}: must be watched, got {event['object']['message']!s:.400}"
                )
            note(event["type"], event["object"])

        query = {"fieldSelector": fields, "resourceVersion": since, "timeoutSeconds": WATCH_SECONDS}
        self._send("GET", f"{path_of(kind)}?watch=1&allowWatchBookmarks=1&{urlencode(query)}", on_line=read)

    @contextlib.contextmanager
    def parsing_responses(self) -> Iterator[None]:
        """Turn errors from answers of an unexpected shape into `PlantError`."""
        try:
            yield
        except (LookupError, TypeError, AttributeError, ValueError) as error:
            raise PlantError(
                f"{self.url}: must answer as a Kubernetes API does, got {error!r:.120}"
            ) from error

    def close(self) -> None:
        """Close idle connections."""
        self._login.client.close()

    def _send(
        self,
        method: str,
        path: str,
        body: Any = None,
        tolerate: tuple[int, ...] = (),
        on_line: Callable[[bytes], None] | None = None,
    ) -> HttpResponse | None:
        """Return a successful answer; otherwise as `request`."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        send = partial(self._login.client.request, method, path, body, kind=kind, on_line=on_line)
        response = send(self._login.token())
        if response.status == 401:
            self._login.expire()
        if response.status in (401, 409) and response.status not in tolerate:  # a new token, or a conflict
            response = send(self._login.token())
        if response.status in tolerate or (response.status == 403 and b"NamespaceTerminating" in response.body):
            return None
        if not 200 <= response.status < 300:
            error = _ERRORS.get(response.status, PlantError)
            raise error(f"{method} {response.url}: must succeed, got {self._format_failure(response)}")
        return response

    def _format_failure(self, response: HttpResponse) -> str:
        """Return the status, the server's explanation, and what to do about it."""
        said = f"{response.status} {response.reason}"
        if response.status == 401:
            return f"{said}: the credentials of {self._login.source} are wrong or have expired"
        with contextlib.suppress(PlantError, LookupError, TypeError):
            said += f": {response.json()['message']!s:.400}"
        if response.status == 403 and " cannot " in said:
            return f"{said}. {_manifest_for(said)} lists the rights that are needed"
        return said


def _manifest_for(refusal: str) -> str:
    """Return the file with the right that RBAC's ``refusal`` names."""
    if "pods/eviction" in refusal:
        return "cluster/kubernetes-eviction.yaml"
    if " cannot list " in refusal or " cannot watch " in refusal:
        return "cluster/kubernetes-plant.yaml"
    return "cluster/kubernetes-quotas.yaml"
