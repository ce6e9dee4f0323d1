"""Cluster checks and warnings. A warning is logged when its cause first appears, not at every step."""

import logging
from collections.abc import Mapping, Sequence

import numpy as np

from camac_dra.apps.plants.kubernetes.blind_spots import ADD_REQUESTS, BlindSpot
from camac_dra.apps.plants.kubernetes.nodes import Supply
from camac_dra.apps.plants.kubernetes.quotas import NAME, has_other_limits
from camac_dra.apps.plants.kubernetes.snapshot import Namespace, Snapshot
from camac_dra.apps.plants.kubernetes.workloads import ROUNDING, Resources
from camac_dra.utils.errors import PlantError, did_you_mean
from camac_dra.utils.logger import warn_once

_KUEUE_ADVICE = "Quotas may refuse pods that it admits. Remove its namespaces from environment.agent_names"

_log = logging.getLogger(__name__)


class ClusterWarnings:
    """Warns of pods that quotas handle poorly, and of nodes that offer less than the configured capacity."""

    def __init__(self, url: str, resources: Resources, capacities: Mapping[str, float]) -> None:
        """Create the checker. ``capacities`` uses the resource names and units of the configuration."""
        self._url = url
        self._resources = resources
        self._capacities = capacities
        self._warned: set[tuple[BlindSpot, str]] = set()  # pairs of blind spot and namespace
        self._shortages: set[str] = set()  # resources, in the last snapshot

    def check(self, snapshot: Snapshot) -> None:
        """Log a warning for each new problem, which lists all the namespaces that have it."""
        for spot in BlindSpot:
            self._check_blind_spot(spot, snapshot.namespaces)
        if snapshot.supply is not None:
            self._check_supply(snapshot.supply)

    def _check_blind_spot(self, spot: BlindSpot, namespaces: Sequence[Namespace]) -> None:
        new = [
            namespace
            for namespace in namespaces
            if spot in namespace.blind_spots and (spot, namespace.name) not in self._warned
        ]
        if new:
            self._warned |= {(spot, namespace.name) for namespace in new}
            _log.warning("Pods in %s %s", _format_with_examples(new, spot), spot.warning(self._resources))

    def _check_supply(self, supply: Supply) -> None:
        """Warn of a shortage. It is no error, because the cluster may gain nodes."""
        for column, (name, capacity) in enumerate(self._capacities.items()):
            total = supply.total[column] / self._resources.scale[column]
            tainted = supply.tainted[column] / self._resources.scale[column]
            if capacity <= (total - tainted) * ROUNDING:
                self._shortages.discard(name)
            elif name not in self._shortages:
                self._shortages.add(name)
                offer = f"{total - tainted:g} of {self._resources.names[column]}"
                if tainted:
                    offer += f", and {tainted:g} more on tainted nodes"
                _log.warning(
                    "environment.resource_limits.%s is %g, but the nodes of %s offer %s. "
                    "Check the resource name, the unit (cores, GiB) and the pods' tolerations",
                    name,
                    capacity,
                    self._url,
                    offer,
                )


def check_start(url: str, snapshot: Snapshot) -> None:
    """Raise `PlantError` if an agent's namespace is missing; warn of `deploy`'s limits in other ones."""
    if missing := [namespace.name for namespace in snapshot.namespaces if namespace.phase == "missing"]:
        raise PlantError(
            f"{url}: environment.agent_names lists a namespace that does not exist: "
            f"{missing[0]!r}.{did_you_mean(missing[0], snapshot.all_names)}"
        )
    if snapshot.stray_namespaces:
        warn_once(
            f"Another `deploy` has set limits in {_format_namespaces(snapshot.stray_namespaces)}; "
            "if it is no longer running, run `clean`"
        )


def check_kueue(url: str, namespaces: Sequence[Namespace]) -> None:
    """Raise `PlantError` if a namespace that uses Kueue would get its first quota."""
    if names := [namespace.name for namespace in namespaces if namespace.has_kueue and not namespace.quota]:
        raise PlantError(f"{url}: Kueue admits the workloads of {_format_namespaces(names)}. {_KUEUE_ADVICE}")


def check_requests(url: str, namespaces: Sequence[Namespace], resources: Resources) -> None:
    """Raise `PlantError` if the quotas would refuse current workloads; warn if only future ones."""
    required = " and ".join(resources.compute)
    # If an earlier run's quota already rejects such pods, stopping would only leave that quota frozen.
    changing = [
        namespace
        for namespace in namespaces
        if any(f"requests.{name}" not in namespace.quota.hard("spec") for name in resources.compute)
    ]
    if affected := [namespace for namespace in changing if BlindSpot.INCOMPLETE in namespace.blind_spots]:
        raise PlantError(
            f"{url}: every container must request {required}. "
            "Otherwise, Kubernetes will reject the container's pod once the quotas are set. "
            "Some containers lack these requests in "
            f"{_format_with_examples(affected, BlindSpot.INCOMPLETE)}. {ADD_REQUESTS}"
        )
    stricter = [
        namespace.name
        for namespace in namespaces
        if {*resources.compute} - {*namespace.defaults, *namespace.binding_quotas}
    ]
    if stricter:
        warn_once(
            f"In {_format_namespaces(stricter)}, quotas will refuse a pod that requests any cpu or memory "
            f"unless each of its containers requests {required}"
        )
    shared = [
        namespace.name
        for namespace in namespaces
        if any(map(has_other_limits, namespace.quota.objects.values()))
    ]
    if shared and required:
        warn_once(
            f"In {_format_namespaces(shared)}, the quota {NAME} has limits that `deploy` did not set. As a "
            "result, the quota may also refuse pods that request no resources. Move those limits to a "
            "separate quota"
        )


def check_namespace(url: str, namespace: Namespace, resources: Resources, *, stuck: bool) -> None:
    """Warn about conditions that prevent a namespace from using the resources granted to it.

    ``stuck`` is true if Kubernetes should have applied the namespace's quota by now, but has not.
    """
    subject = f"The namespace {namespace.name!r} of {url}"
    if not namespace.active:
        warn_once(f"{subject} is being deleted or no longer exists, so its agent is treated as absent")
    if namespace.has_kueue:
        warn_once(f"{subject} uses Kueue. {_KUEUE_ADVICE}")
    if stuck:
        warn_once(f"{subject} has a quota that does not take effect. Is kube-controller-manager running?")
    for column in np.flatnonzero(namespace.wanted > np.maximum(namespace.external_limit, namespace.held)):
        name = resources.names[column]
        warn_once(f"{subject} wants more {name} than its own quota {namespace.binding_quotas[name]!r} allows")


def _format_with_examples(namespaces: Sequence[Namespace], spot: BlindSpot) -> str:
    """Format the namespaces' names, each with an example of a pod or controller affected by ``spot``."""
    return _format_namespaces(
        [f"{namespace.name} (such as {namespace.blind_spots[spot]})" for namespace in namespaces]
    )


def _format_namespaces(names: list[str]) -> str:
    more = f" and {len(names) - 5} more" if len(names) > 5 else ""
    return f"the namespace{'s' * (len(names) > 1)} {', '.join(names[:5])}{more}"
