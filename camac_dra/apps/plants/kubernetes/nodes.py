"""Reads the resources that a cluster's nodes offer to new pods.

Amounts are in the units of `Resources.to_base_units`. Axis: R resources.
"""

from dataclasses import dataclass

import numpy as np

from camac_dra.apps.plants.kubernetes.api import Api
from camac_dra.apps.plants.kubernetes.workloads import Resources

_OUT_OF_SERVICE = {"node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"}  # taints


@dataclass(frozen=True, slots=True)
class Supply:
    """The total allocatable resources of the nodes."""

    total: np.ndarray  # (R,)
    out_of_service: dict[str, np.ndarray]  # (R,) of each cordoned or unready node, by name
    tainted: np.ndarray  # (R,) of the other nodes that accept only pods with a toleration


def read_supply(api: Api, resources: Resources) -> Supply | None:
    """Return the nodes' total allocatable resources; None if there are no nodes or listing is forbidden."""
    total, tainted = np.zeros((2, len(resources.names)))
    out_of_service = {}
    nodes = list(api.objects("nodes", tolerate=(403,)))
    for node in nodes:
        amounts = resources.amounts(node["status"].get("allocatable", {}))
        spec = node.get("spec", {})
        taints = {taint["key"] for taint in spec.get("taints", ()) if taint["effect"] != "PreferNoSchedule"}
        total += amounts
        if spec.get("unschedulable") or taints & _OUT_OF_SERVICE:
            out_of_service[node["metadata"]["name"]] = amounts
        elif taints - {*resources.names}:  # pods that request a device tolerate the taint named after it
            tainted += amounts
    return Supply(total, out_of_service, tainted) if nodes else None
