"""The "managed" ResourceQuotas, which `deploy` writes to enforce a namespace's grant.

The limits fall into two groups, which must apply to different pods:

- Limits on cpu and memory exclude best-effort pods, which request neither resource. Without this exclusion,
  Kubernetes would refuse those pods: under a limit on cpu or memory, every container must request it.
- Limits on all other resources apply to every pod, because even a best-effort pod may request a GPU.

Each group needs its own ResourceQuota. A namespace therefore gets two ResourceQuotas if the configuration has
resources from both groups, such as cpu and gpu. Otherwise it gets one.
"""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field

from camac_dra.apps.plants.kubernetes.api import Api, Object

NAME = "camac-dra"
SECOND_NAME = "camac-dra-devices"
NAMES = (NAME, SECOND_NAME)
RUN = "camac-dra/run"  # annotation: the id of the `deploy` run that owns the quota
RENEWED = "camac-dra/renewed"  # annotation: changes for as long as that run is alive
RECOUNT = "camac-dra/recount"  # a dummy limit: only a change to `hard` makes Kubernetes recount
_COMPUTE = ("requests.cpu", "requests.memory")
_NOT_BEST_EFFORT = {"matchExpressions": [{"scopeName": "NotBestEffort", "operator": "Exists"}]}


@dataclass(frozen=True, slots=True)
class Quota:
    """A combined view of a namespace's managed ResourceQuotas. It is falsy if there are none."""

    objects: Mapping[str, Object] = field(default_factory=dict)  # by name

    def __bool__(self) -> bool:
        """Return whether the namespace has a managed quota."""
        return bool(self.objects)

    @property
    def run(self) -> str:
        """The id of the `deploy` run that owns this quota, or an empty string."""
        return self.annotation(RUN)

    @property
    def used(self) -> dict[str, str]:
        """The namespace's resource usage, as Kubernetes reports it in the quota's ``status.used`` field."""
        return self._merged("status", "used")

    @property
    def is_recounting(self) -> bool:
        """Whether Kubernetes has yet to finish a requested recount of the quota's usage."""
        return any(
            (RECOUNT in quota["spec"].get("hard", {})) != (RECOUNT in quota.get("status", {}).get("hard", {}))
            for quota in self.objects.values()
        )

    def annotation(self, key: str) -> str:
        """Return the value of an annotation, or an empty string."""
        first = self.objects.get(NAME) or self.objects.get(SECOND_NAME)
        return first["metadata"].get("annotations", {}).get(key, "") if first else ""

    def hard(self, part: str) -> dict[str, str]:
        """Return the hard limits: with ``part`` "spec" the requested ones, with "status" the enforced."""
        return self._merged(part, "hard")

    def with_object(self, name: str, written: Object | None) -> Quota:
        """Return a copy in which the ResourceQuota ``name`` is ``written``, or removed if that is None."""
        others = {key: quota for key, quota in self.objects.items() if key != name}
        return Quota(others if written is None else {**others, name: written})

    def _merged(self, part: str, key: str) -> dict[str, str]:
        entries = (quota.get(part, {}).get(key, {}) for quota in self.objects.values())
        return {name: amount for entry in entries for name, amount in entry.items()}


def read_managed_quotas(api: Api) -> defaultdict[str, Quota]:
    """Return the managed quotas by namespace."""
    quotas = defaultdict[str, Quota](Quota)
    for name in NAMES:
        for quota in api.objects("resourcequotas", f"metadata.name={name}"):
            namespace = quota["metadata"]["namespace"]
            quotas[namespace] = quotas[namespace].with_object(name, quota)
    return quotas


def split(hard: Mapping[str, str]) -> dict[str, dict[str, str]]:
    """Divide the limits ``hard`` into ``{quota_name: limits}``, in the order in which to write them."""
    compute = {key: amount for key, amount in hard.items() if key in _COMPUTE}
    others = {key: amount for key, amount in hard.items() if key not in _COMPUTE}
    return {SECOND_NAME: others, NAME: compute} if compute and others else {NAME: dict(hard)}


def scope_of(hard: Mapping[str, str]) -> Object | None:
    """Return the ``scopeSelector`` for one of the groups from `split`, or None for all pods."""
    return _NOT_BEST_EFFORT if any(key in _COMPUTE for key in hard) else None


def managed_keys(quota: Object) -> list[str]:
    """Return the names of the limits that `deploy` has written to a managed ResourceQuota."""
    keys = quota["spec"].get("hard", {}).keys() - {"requests.storage"}
    return [key for key in keys if key.startswith("requests.") or key == RECOUNT]


def has_other_limits(quota: Object) -> bool:
    """Return whether a managed ResourceQuota has limits that `deploy` did not write."""
    return len(managed_keys(quota)) < len(quota["spec"].get("hard", {}))
