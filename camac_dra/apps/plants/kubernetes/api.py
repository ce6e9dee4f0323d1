"""A minimal client for the Kubernetes API."""

import contextlib
import json
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any
from urllib.parse import urlencode

from camac_dra.apps.plants.http_client import HttpResponse
from camac_dra.apps.plants.kubernetes.credentials import login
from camac_dra.utils.errors import PlantError

Object = dict[str, Any]  # a Kubernetes object, parsed from JSON

PAGE = 500  # objects per page of a list
LIST_SECONDS = 120.0  # for all pages of a list
WATCH_SECONDS = 5  # per watch; below the request deadline, so that a dead connection is noticed
PARALLEL = 8  # concurrent requests
GROUPS = {
    **dict.fromkeys(("replicasets", "statefulsets", "daemonsets"), "/apis/apps/v1"),
    **dict.fromkeys(("jobs", "cronjobs"), "/apis/batch/v1"),
}


class ForbiddenError(PlantError):
    """The API server refused a request with status 403."""


class ExpiredError(PlantError):
    """The requested resource version is too old to watch from (status 410)."""


_ERRORS: dict[int, type[PlantError]] = {403: ForbiddenError, 410: ExpiredError}


def path_of(kind: str, namespace: str = "", name: str = "") -> str:
    """Return the API path of a kind of object, such as ``pods``, or of one namespace's, or of one object."""
    parts = [GROUPS.get(kind, "/api/v1"), namespace and f"namespaces/{namespace}", kind, name]
    return "/".join(filter(None, parts))


def in_parallel[Item, Result](work: Callable[[Item], Result], items: Iterable[Item]) -> list[Result]:
    """Call ``work(item)`` for all items in parallel, and return the results in order.

    If a call raises an error, the queued calls are cancelled. The error is re-raised once the running calls
    have finished.
    """
    with ThreadPoolExecutor(PARALLEL) as pool:
        return list(pool.map(work, items))


class Api:
    """A thread-safe client for one cluster.

    Attributes:
        url: the URL of the API server.
        target: a string that opens the same cluster when passed to `Api`.
    """

    def __init__(self, target: str, manifest: str = "") -> None:
        """Load the credentials for ``target`` (see `login`). No request is sent yet.

        ``manifest`` is the file to recommend if a permission is missing; by default, the quota plant's.
        """
        self._manifest = manifest
        self._login = login(target)
        self.url = self._login.client.url
        self.target = self._login.target

    def request(
        self, method: str, path: str, body: Any = None, tolerate: tuple[int, ...] = ()
    ) -> Object | None:
        """Send a request and return the Kubernetes object in the response.

        The result is None if the response's status is in ``tolerate``, or if the request writes to a
        namespace that is being deleted. The body of a PATCH is a merge patch (dict) or a JSON patch (list).

        Raises:
            PlantError: the request failed, even after retries.
        """
        response = self._send(method, path, body, tolerate)
        if response is None:
            return None
        result = response.json()
        if not isinstance(result, dict) or "metadata" not in result:
            raise PlantError(f"{response.url}: expected a Kubernetes API response, got {result!r:.80}")
        return result

    def objects(
        self, kind: str, fields: str = "", tolerate: tuple[int, ...] = (), page_size: int | None = None
    ) -> Iterator[Object]:
        """Yield the objects of one kind from all namespaces, filtered by the field selector ``fields``.

        The objects are fetched in pages of ``page_size``, which defaults to `PAGE`; 0 fetches all at once.
        """
        query = {"limit": str(PAGE if page_size is None else page_size), "fieldSelector": fields}
        deadline = time.monotonic() + LIST_SECONDS
        while time.monotonic() < deadline:
            page = self.request("GET", f"{path_of(kind)}?{urlencode(query)}", tolerate=tolerate)
            if page is None:
                return
            yield from page["items"] or ()
            query["continue"] = page["metadata"].get("continue")
            if not query["continue"]:
                return
        raise PlantError(f"{self.url}{path_of(kind)}: the list request timed out after {LIST_SECONDS:g} s")

    def version(self, kind: str) -> str:
        """Return the current ``resourceVersion`` of all objects of a kind, from which `watch` can start."""
        return (self.request("GET", f"{path_of(kind)}?limit=1") or {})["metadata"]["resourceVersion"]

    def watch(self, kind: str, fields: str, since: str, on_event: Callable[[str, Object], None]) -> None:
        """Watch objects of one kind for `WATCH_SECONDS`, starting after the resource version ``since``.

        ``on_event(type, object)`` is called for each change.

        The type is ADDED, MODIFIED, DELETED or BOOKMARK. DELETED also covers an object that no longer matches
        ``fields``. The object of a BOOKMARK has only a version.

        Raises:
            ExpiredError: ``since`` is too old.
            PlantError: the request failed.
        """

        def read(line: bytes) -> None:
            event = json.loads(line)
            if event["type"] == "ERROR":
                error = _ERRORS.get(event["object"]["code"], PlantError)
                raise error(
                    f"{self.url}{path_of(kind)}: the watch failed: {event['object']['message']!s:.400}"
                )
            on_event(event["type"], event["object"])

        query = {"fieldSelector": fields, "resourceVersion": since, "timeoutSeconds": WATCH_SECONDS}
        self._send("GET", f"{path_of(kind)}?watch=1&allowWatchBookmarks=1&{urlencode(query)}", on_line=read)

    @contextlib.contextmanager
    def parsing_responses(self) -> Iterator[None]:
        """Convert errors caused by malformed responses into `PlantError`."""
        try:
            yield
        except (LookupError, TypeError, AttributeError, ValueError) as error:
            raise PlantError(
                f"{self.url}: the response is not valid for a Kubernetes API: {error!r:.120}"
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
        """Send a request and return the unparsed HTTP response. Failures are handled as in `request`."""
        patch_type = (
            "application/json-patch+json" if isinstance(body, list) else "application/merge-patch+json"
        )
        content_type = patch_type if method == "PATCH" else "application/json"
        client = self._login.client
        send = partial(client.request, method, path, body, content_type=content_type, on_line=on_line)
        response = send(self._login.token())
        if response.status == 401:
            self._login.expire()
        if response.status in (401, 409) and response.status not in tolerate:  # stale token or conflict
            response = send(self._login.token())
        if response.status in tolerate or (
            response.status == 403 and b"NamespaceTerminating" in response.body
        ):
            return None
        if not 200 <= response.status < 300:
            error = _ERRORS.get(response.status, PlantError)
            raise error(f"{method} {response.url} failed with {self._format_failure(response)}")
        return response

    def _format_failure(self, response: HttpResponse) -> str:
        """Format a failed response: its status, the server's explanation, and the remedy."""
        message = f"{response.status} {response.reason}"
        if response.status == 401:
            return f"{message}: the credentials of {self._login.source} are wrong or have expired"
        with contextlib.suppress(PlantError, LookupError, TypeError):
            message += f": {response.json()['message']!s:.400}"
        if response.status == 403 and " cannot " in message:
            return f"{message}. {self._manifest or _manifest_for(message)} lists the required permissions"
        return message


def _manifest_for(denial: str) -> str:
    """Return the RBAC manifest that grants the permission named in the API server's ``denial``."""
    if "pods/eviction" in denial:
        return "cluster/kubernetes-eviction.yaml"
    if " cannot list " in denial or " cannot watch " in denial:
        return "cluster/kubernetes-plant.yaml"
    return "cluster/kubernetes-quotas.yaml"
