"""The ResourceQuotas that hold a namespace to its grant.

A quota on cpu or memory refuses every container that does not request them, so ours leaves out best-effort
pods, which request neither. Such a pod may still take a GPU, so all other resources need a quota without
that scope. It is a second object only if the problem has resources of both kinds.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field

from camac_dra.deployment.plants.kubernetes.api import Api, Object

NAME = "camac-dra"
SECOND_NAME = "camac-dra-devices"
NAMES = (NAME, SECOND_NAME)
RUN = "camac-dra/run"  # annotation: the `deploy` that is in charge
RECOUNT = "camac-dra/recount"  # a limit on nothing: only a change of `hard` makes Kubernetes count again
_COMPUTE = ("requests.cpu", "requests.memory")
_NOT_BEST_EFFORT = {"matchExpressions": [{"scopeName": "NotBestEffort", "operator": "Exists"}]}


@dataclass(frozen=True, slots=True)
class Quota:
    """Our ResourceQuotas in one namespace, read as one. It is false if there are none."""

    objects: Mapping[str, Object] = field(default_factory=dict)  # by name

    def __bool__(self) -> bool:
        """Return whether the namespace has any."""
        return bool(self.objects)

    @property
    def run(self) -> str:
        """The id of the run in charge; empty if there is no quota, or the first release left it."""
        first = self.objects.get(NAME) or self.objects.get(SECOND_NAME)
        return first["metadata"].get("annotations", {}).get(RUN, "") if first else ""

    @property
    def versions(self) -> set[str]:
        """The objects' resource versions."""
        return {one["metadata"]["resourceVersion"] for one in self.objects.values()}

    @property
    def used(self) -> dict[str, str]:
        """The usage that Kubernetes has counted."""
        return self._merged("status", "used")

    @property
    def is_recounting(self) -> bool:
        """Whether a recount is still outstanding."""
        return any(
            (RECOUNT in one["spec"].get("hard", {})) != (RECOUNT in one.get("status", {}).get("hard", {}))
            for one in self.objects.values()
        )

    def hard(self, part: str) -> dict[str, str]:
        """Return the limits as they were written (``spec``), or as they are enforced (``status``)."""
        return self._merged(part, "hard")

    def with_object(self, name: str, written: Object | None) -> Quota:
        """Return a copy with one ResourceQuota replaced, or removed if ``written`` is None."""
        others = {key: one for key, one in self.objects.items() if key != name}
        return Quota(others if written is None else {**others, name: written})

    def _merged(self, part: str, key: str) -> dict[str, str]:
        entries = (one.get(part, {}).get(key, {}) for one in self.objects.values())
        return {name: amount for each in entries for name, amount in each.items()}


def read_managed_quotas(api: Api) -> defaultdict[str, Quota]:
    """Return our quotas by namespace."""
    quotas = defaultdict[str, Quota](Quota)
    for name in NAMES:
        for one in api.objects("resourcequotas", f"metadata.name={name}"):
            namespace = one["metadata"]["namespace"]
            quotas[namespace] = quotas[namespace].with_object(name, one)
    return quotas


def split(hard: Mapping[str, str]) -> dict[str, dict[str, str]]:
    """Return the limits by the name of the ResourceQuota that takes them, in the order of writing."""
    compute = {key: amount for key, amount in hard.items() if key in _COMPUTE}
    others = {key: amount for key, amount in hard.items() if key not in _COMPUTE}
    return {SECOND_NAME: others, NAME: compute} if compute and others else {NAME: dict(hard)}


def scope_of(hard: Mapping[str, str]) -> Object | None:
    """Return the ``scopeSelector`` for one result of `split`; None stands for all pods."""
    return _NOT_BEST_EFFORT if any(key in _COMPUTE for key in hard) else None


def managed_keys(quota: Object) -> list[str]:
    """Return the entries of a ResourceQuota of ours that `deploy` has written."""
    keys = quota["spec"].get("hard", {}).keys() - {"requests.storage"}
    return [key for key in keys if key.startswith("requests.") or key == RECOUNT]


def has_other_limits(quota: Object) -> bool:
    """Return whether a ResourceQuota of ours has limits that `deploy` did not write."""
    return len(managed_keys(quota)) < len(quota["spec"].get("hard", {}))
