"""Writes quotas and annotations to a cluster, and removes them again.

Each agent's namespace gets a "managed" `Quota`, which this module writes. A managed quota can only add
restrictions, because Kubernetes still enforces the namespace's other quotas and this module never changes a
pod. A pod that the cluster would refuse without the managed quota is therefore also refused with it.

Deleting the managed quotas returns the cluster to its original state.
"""

import contextlib
import uuid
from collections.abc import Callable, Collection
from functools import partial

import numpy as np

from camac_dra.apps.plants.kubernetes.api import Api, ForbiddenError, Object, in_parallel, path_of
from camac_dra.apps.plants.kubernetes.quotas import (
    RECOUNT,
    RENEWED,
    RUN,
    has_other_limits,
    managed_keys,
    read_managed_quotas,
    scope_of,
    split,
)
from camac_dra.apps.plants.kubernetes.snapshot import WOKEN, Namespace
from camac_dra.apps.plants.kubernetes.workloads import CONTROLLERS, Resources, wanted_pods
from camac_dra.utils.errors import PlantError
from camac_dra.utils.logger import warn_once

ABOUT = "camac-dra/about"
_ABOUT = (
    "Set by `camac-dra deploy`, which deletes it when it ends. Your limits are unchanged. If that process "
    "is gone, delete this object or run `camac-dra clean --plant kubernetes:CONTEXT`."
)


class QuotaWriter:
    """Writes ResourceQuotas to a cluster on behalf of one `deploy` run.

    Attributes:
        run: the id of the `deploy` run. Each quota is annotated with this id to show which run owns it.
    """

    def __init__(self, api: Api, resources: Resources) -> None:
        """Generate a new id for this deployment run. Nothing is written to the cluster yet."""
        self._api = api
        self._resources = resources
        self.run = uuid.uuid4().hex
        self._annotations = {RUN: self.run, ABOUT: _ABOUT}

    def dry_run(self, namespace: Namespace) -> None:
        """Send each quota write as a dry run. Raise `PlantError` if the server would refuse one."""
        limits = split(self._resources.as_quota(np.zeros(len(self._resources.names))))
        for name, hard in limits.items():
            body = self._quota_body(name, hard, namespace.quota.objects.get(name))
            if name not in namespace.quota.objects:  # an object-count quota would refuse a duplicate
                self._api.request(
                    "POST", f"{path_of('resourcequotas', namespace.name)}?dryRun=All", body, (409,)
                )
            path = f"{path_of('resourcequotas', namespace.name, name)}?dryRun=All"
            self._api.request("DELETE", path, None, (404,))
            self._api.request("PATCH", path, body, (404,))
        needed = len(limits.keys() - namespace.quota.objects.keys())
        if needed > max(namespace.quota_slots, 0):  # each dry run is checked in isolation
            raise PlantError(
                f"{self._api.url}: namespace {namespace.name!r} needs {needed} more ResourceQuotas, but its "
                f"existing quotas allow only {namespace.quota_slots:g} more. "
                "Raise the 'resourcequotas' limit in that namespace's quotas"
            )

    def set_quota(self, namespace: Namespace, amounts: np.ndarray, recount: bool = False) -> None:
        """Create or update a namespace's quota with ``amounts`` (R,), and mark it as this run's."""
        limits = split(self._resources.as_quota(amounts))
        for name, hard in limits.items():
            namespace.quota = namespace.quota.with_object(name, self._write(namespace, name, hard, recount))
        for name in namespace.quota.objects.keys() - limits.keys():  # left by a run with other resources
            _remove_quota(self._api, namespace.quota.objects[name])
            namespace.quota = namespace.quota.with_object(name, None)

    def _write(self, namespace: Namespace, name: str, hard: dict[str, str], recount: bool) -> Object | None:
        """Create or update one ResourceQuota and return it, or None if it or its namespace is gone."""
        existing = namespace.quota.objects.get(name)
        body = self._quota_body(name, hard, existing)
        if existing is None:
            created = self._api.request("POST", path_of("resourcequotas", namespace.name), body, (404, 409))
            if created is not None:
                return created
        elif recount and RECOUNT not in managed_keys(existing):
            body["spec"]["hard"][RECOUNT] = "0"
        return self._api.request("PATCH", path_of("resourcequotas", namespace.name, name), body, (404,))

    def _quota_body(self, name: str, hard: dict[str, str], existing: Object | None) -> Object:
        """Return a new ResourceQuota with the limits ``hard``, or a patch for the ``existing`` one."""
        metadata = {"name": name, "annotations": self._annotations}
        if existing is None:
            return {"metadata": metadata, "spec": {"hard": hard, "scopeSelector": scope_of(hard)}}
        # A key set to None is deleted: this drops RECOUNT, and the resources of earlier runs.
        replaced = dict.fromkeys(managed_keys(existing)) | hard
        if existing["metadata"].get("annotations", {}).get(RUN) == self.run:
            return {"spec": {"hard": replaced}}  # a later run may have taken over since it was read
        scope = None if has_other_limits(existing) else scope_of(hard)  # a scope would loosen those
        return {"metadata": metadata, "spec": {"hard": replaced, "scopeSelector": scope}}


def wake(api: Api, controller: str, mark: bool) -> None:
    """Make a workload controller, such as a Job, retry creating its pods now.

    A controller does not notice when a quota is raised, and its retry backoff grows to minutes. It does react
    when its own API object changes. This function therefore adds or removes the annotation `WOKEN` on that
    object. The patch is sent to the ``/status`` subresource, so no permission to change the workload is
    needed.

    Args:
        controller: the controller's API path.
        mark: true to add the annotation, false to remove it. Either change wakes the controller.
    """
    body = {"metadata": {"annotations": {WOKEN: "true" if mark else None}}}
    try:
        api.request("PATCH", f"{controller}/status", body, (404, 409))
    except ForbiddenError:
        kind = controller.split("/")[-2]
        warn_once(f"{api.url}: patching {kind}/status is forbidden, so waiting pods may start minutes late")


def clean(target: str, names: Collection[str] | None = None, run: str = "") -> list[str]:
    """Remove the quotas and annotations that `deploy` wrote, and return the names of the cleaned namespaces.

    Controllers that are still short of pods in those namespaces are made to retry creating them at once.

    Args:
        target: the cluster's URL or kubeconfig context.
        names: the namespaces to clean. Defaults to all.
        run: if given, skip namespaces that a different run has taken over.

    Raises:
        PlantError: the cluster cannot be read, or a write failed. A failed write does not stop the cleanup:
            its error is raised at the end.
    """
    errors: list[PlantError] = []

    def attempt[Item](write: Callable[[Item], None], item: Item) -> None:
        try:
            write(item)
        except PlantError as error:
            errors.append(error)

    with contextlib.closing(Api(target)) as api, api.parsing_responses():
        quotas = read_managed_quotas(api)
        # Deleting a namespace removes its quotas anyway, along with the RoleBindings that permit writes.
        active = {item["metadata"]["name"] for item in api.objects("namespaces", "status.phase=Active")}
        selected = active if names is None else active & {*names}

        def is_owned(name: str) -> bool:
            return name in selected and (not run or quotas[name].run in ("", run))

        def remove(name: str) -> None:
            for quota in quotas[name].objects.values():
                _remove_quota(api, quota)

        cleaned = sorted(filter(is_owned, quotas))
        in_parallel(partial(attempt, remove), cleaned)
        blocked = [
            (kind, item)
            for kind in CONTROLLERS.values()
            for item in api.objects(kind)
            if is_owned(name := item["metadata"]["namespace"])
            and (_is_marked(item) or (name in cleaned and _lacks_pods(kind, item)))
        ]
        in_parallel(partial(attempt, partial(_wake_and_unmark, api)), blocked)
    if errors:
        raise errors[0]
    return cleaned


def _remove_quota(api: Api, quota: Object) -> None:
    """Remove the limits that `deploy` wrote, and the whole ResourceQuota if it has no others."""
    path = path_of("resourcequotas", quota["metadata"]["namespace"], quota["metadata"]["name"])
    if has_other_limits(quota):
        metadata = {"annotations": dict.fromkeys((RUN, RENEWED, ABOUT))}
        spec = {"hard": dict.fromkeys(managed_keys(quota)), "scopeSelector": None}
        api.request("PATCH", path, {"metadata": metadata, "spec": spec}, (404,))
    else:
        api.request("DELETE", path, None, (404,))


def _is_marked(controller: Object) -> bool:
    return WOKEN in controller["metadata"].get("annotations", {})


def _lacks_pods(kind: str, controller: Object) -> bool:
    status_field = {"jobs": "active", "daemonsets": "currentNumberScheduled"}.get(kind, "replicas")
    return controller.get("status", {}).get(status_field, 0) < wanted_pods(kind, controller)


def _wake_and_unmark(api: Api, kind_and_controller: tuple[str, Object]) -> None:
    """Wake a controller by removing the annotation `WOKEN`, which may have to be added first."""
    kind, controller = kind_and_controller
    path = path_of(kind, controller["metadata"]["namespace"], controller["metadata"]["name"])
    if not _is_marked(controller):
        wake(api, path, mark=True)
    wake(api, path, mark=False)
