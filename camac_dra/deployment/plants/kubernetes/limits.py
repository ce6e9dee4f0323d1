"""Everything that is written to a cluster, and how it is removed again.

Each namespace gets a ResourceQuota and a LimitRange named ``camac-dra``. Kubernetes enforces all quotas of
a namespace, so ours only tightens; those of others are never changed, and deleting ours restores the cluster.
"""

from __future__ import annotations

import contextlib
import uuid
from collections.abc import Callable, Collection
from functools import partial

import numpy as np

from camac_dra.deployment.plants.kubernetes.api import (
    Api,
    ForbiddenError,
    Item,
    Object,
    in_parallel,
    path_of,
)
from camac_dra.deployment.plants.kubernetes.snapshot import (
    MUST_BE_STATED,
    NAME,
    WOKEN,
    Namespace,
    default_requests,
)
from camac_dra.deployment.plants.kubernetes.workloads import CONTROLLERS, Resources, wanted_pods
from camac_dra.utils.errors import PlantError
from camac_dra.utils.validation import say_once

RUN = "camac-dra/run"  # annotation: which `deploy` is in charge
RECOUNT = "camac-dra/recount"  # a limit on nothing: only a change of `hard` makes Kubernetes count again
ABOUT = "camac-dra/about"
_ABOUT = (
    "Set by `camac-dra deploy`, which deletes it when it ends. Your limits are unchanged. If that process "
    "is gone, delete this object or run `camac-dra clean --plant kubernetes:CONTEXT`."
)
_NAMED = f"metadata.name={NAME}"


def run_of(quota: Object | None) -> str:
    """Return the run that is in charge of a quota; empty for one that an older version left, or for none."""
    return quota["metadata"].get("annotations", {}).get(RUN, "") if quota else ""


def is_recounting(quota: Object | None) -> bool:
    """Return whether a recount that `Writer.set_quota` asked for is still outstanding."""
    asked, done = (RECOUNT in (quota or {}).get(part, {}).get("hard", {}) for part in ("spec", "status"))
    return asked != done


def our_quotas(api: Api) -> dict[str, Object]:
    """Return our quotas by namespace."""
    return {one["metadata"]["namespace"]: one for one in api.objects("resourcequotas", _NAMED)}


class Writer:
    """Writes the limits of one run, whose id is ``run``."""

    def __init__(self, api: Api, resources: Resources) -> None:
        """Draw an id for the run; nothing is written yet."""
        self._api, self._resources, self.run = api, resources, uuid.uuid4().hex
        self._metadata = {"name": NAME, "annotations": {RUN: self.run, ABOUT: _ABOUT}}

    def rehearse(self, space: Namespace) -> None:
        """Try each write of a limit as a dry run; raise `PlantError` if the server would refuse one."""
        quota = self._quota(np.zeros(len(self._resources.names)))
        for kind, body, existing in (
            ("resourcequotas", quota, space.quota),
            ("limitranges", self._limit_range({"cpu": "0"}), space.limit_range),
        ):
            if existing is None:  # a quota on the number of objects would refuse a second one
                self._api.request("POST", f"{path_of(kind, space.name)}?dryRun=All", body, (409,))
            self._api.request("DELETE", f"{path_of(kind, space.name, NAME)}?dryRun=All", None, (404,))
        self._api.request("PATCH", f"{path_of('resourcequotas', space.name, NAME)}?dryRun=All", quota, (404,))

    def set_quota(self, space: Namespace, amounts: np.ndarray, recount: bool = False) -> None:
        """Create or change a namespace's quota to ``amounts`` (R,), and put this run in charge of it."""
        body, path = self._quota(amounts), path_of("resourcequotas", space.name, NAME)
        if space.quota is None:
            space.quota = self._api.request("POST", path_of("resourcequotas", space.name), body, (404, 409))
            if space.quota is not None:
                return
        else:  # removes RECOUNT, and resources that an earlier run limited
            keys = _our_keys(space.quota)
            marker = {RECOUNT: "0"} if recount and RECOUNT not in keys else {}
            body["spec"]["hard"] = dict.fromkeys(keys) | body["spec"]["hard"] | marker
            if run_of(space.quota) == self.run:  # a later run may have taken over since it was read
                del body["metadata"]
        space.quota = self._api.request("PATCH", path, body, (404,))

    def set_defaults(self, space: Namespace) -> None:
        """Give containers without requests a request of 0, or our quota would refuse them.

        Resources that others fill in, or already require with a quota, are left alone.
        """
        limited = [name for name in MUST_BE_STATED if name in self._resources.names]
        zeros = {name: "0" for name in limited if name not in space.defaults and name not in space.tightest}
        if zeros == (default_requests(space.limit_range) if space.limit_range else {}):
            return
        if space.limit_range is not None:
            self._api.request("DELETE", path_of("limitranges", space.name, NAME), None, (404,))
        if zeros:
            self._api.request(
                "POST", path_of("limitranges", space.name), self._limit_range(zeros), (404, 409)
            )

    def _quota(self, amounts: np.ndarray) -> Object:
        return {"metadata": self._metadata, "spec": {"hard": self._resources.as_quota(amounts)}}

    def _limit_range(self, requests: dict[str, str]) -> Object:
        limits = [{"type": "Container", "defaultRequest": requests}]
        return {"metadata": {"name": NAME, "annotations": {ABOUT: _ABOUT}}, "spec": {"limits": limits}}


def wake(api: Api, controller: str, mark: bool) -> None:
    """Make the controller at that path retry now, by setting or removing the annotation `WOKEN`.

    Controllers do not watch quotas, and their pauses between retries grow to minutes. Going through
    ``/status`` needs no right to change what runs.
    """
    body = {"metadata": {"annotations": {WOKEN: "true" if mark else None}}}
    try:
        api.request("PATCH", f"{controller}/status", body, (404, 409))
    except ForbiddenError:
        kind = controller.split("/")[-2]
        say_once(f"{api.url}: patching {kind}/status is forbidden, so their pods may start minutes late")


def clean(where: str, names: Collection[str] | None = None, run: str = "") -> list[str]:
    """Remove our limits and annotations, wake the controllers they held back; return the namespaces.

    Args:
        where: the cluster, see `login`.
        names: of the namespaces to clean; None: all.
        run: spare the namespaces that a run other than this one has taken over; empty: spare none.

    Raises:
        PlantError: the cluster cannot be read, or a write failed; all other writes have been tried.
    """
    errors: list[PlantError] = []

    def attempt(write: Callable[[Item], None], item: Item) -> None:
        try:
            write(item)
        except PlantError as error:
            errors.append(error)

    with contextlib.closing(Api(where)) as api, api.reading():
        quotas = our_quotas(api)
        ranges = {one["metadata"]["namespace"] for one in api.objects("limitranges", _NAMED)}

        def is_ours(name: str) -> bool:
            return (names is None or name in names) and (not run or run_of(quotas.get(name)) in ("", run))

        def remove(name: str) -> None:
            if name in quotas:  # first, or it would refuse pods without requests
                _remove_quota(api, quotas[name])
            if name in ranges:
                api.request("DELETE", path_of("limitranges", name, NAME), None, (404,))

        cleaned = sorted(filter(is_ours, ranges | quotas.keys()))
        in_parallel(partial(attempt, remove), cleaned)
        held_back = [
            (kind, one)
            for kind in CONTROLLERS.values()
            for one in api.objects(kind)
            if is_ours(name := one["metadata"]["namespace"])
            and (_is_marked(one) or (name in cleaned and _is_short(kind, one)))
        ]
        in_parallel(partial(attempt, partial(_release, api)), held_back)
    if errors:
        raise errors[0]
    return cleaned


def _our_keys(quota: Object) -> list[str]:
    keys = quota["spec"].get("hard", {}).keys() - {"requests.storage"}
    return [key for key in keys if key.startswith("requests.") or key == RECOUNT]


def _remove_quota(api: Api, quota: Object) -> None:
    """Delete a quota, or only its requests if somebody has added other limits to it."""
    path, ours = path_of("resourcequotas", quota["metadata"]["namespace"], NAME), _our_keys(quota)
    if len(ours) == len(quota["spec"].get("hard", {})):
        api.request("DELETE", path, None, (404,))
    else:
        annotations = dict.fromkeys((RUN, ABOUT))
        body = {"metadata": {"annotations": annotations}, "spec": {"hard": dict.fromkeys(ours)}}
        api.request("PATCH", path, body, (404,))


def _is_marked(controller: Object) -> bool:
    return WOKEN in controller["metadata"].get("annotations", {})


def _is_short(kind: str, controller: Object) -> bool:
    counted = {"jobs": "active", "daemonsets": "currentNumberScheduled"}.get(kind, "replicas")
    return controller.get("status", {}).get(counted, 0) < wanted_pods(kind, controller)


def _release(api: Api, found: tuple[str, Object]) -> None:
    """Wake a controller, and leave no annotation on it."""
    kind, controller = found
    path = path_of(kind, controller["metadata"]["namespace"], controller["metadata"]["name"])
    if not _is_marked(controller):
        wake(api, path, mark=True)
    wake(api, path, mark=False)
