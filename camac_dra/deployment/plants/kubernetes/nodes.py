"""Reads the resources that a cluster's nodes offer to new pods.

Amounts are in the units of `Resources.to_base_units`. Axis: R resources.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from camac_dra.deployment.plants.kubernetes.api import Api, Object
from camac_dra.deployment.plants.kubernetes.workloads import Resources


@dataclass(frozen=True, slots=True)
class Supply:
    """The total allocatable resources of the nodes."""

    total: np.ndarray  # (R,)
    schedulable: np.ndarray  # (R,) without cordoned and tainted nodes


def read_supply(api: Api, resources: Resources) -> Supply | None:
    """Return the total allocatable resources of the cluster's nodes.

    The result is None if the cluster has no nodes, or if listing the nodes is forbidden.
    """
    offers = [
        (resources.amounts(node["status"].get("allocatable", {})), _is_schedulable(node, resources))
        for node in api.objects("nodes", tolerate=(403,))
    ]
    if not offers:
        return None
    amounts = np.array([amount for amount, _ in offers])  # (nodes, R)
    schedulable = np.array([is_schedulable for _, is_schedulable in offers])  # (nodes,)
    return Supply(amounts.sum(axis=0), amounts[schedulable].sum(axis=0))


def _is_schedulable(node: Object, resources: Resources) -> bool:
    """Return whether a node accepts ordinary pods, which means that it is neither cordoned nor tainted.

    A ``PreferNoSchedule`` taint is ignored. So is a taint named after a configured resource, such as
    ``nvidia.com/gpu``, because pods that request this resource can still run on the node.
    """
    spec = node.get("spec", {})
    taints = [taint for taint in spec.get("taints", ()) if taint["effect"] != "PreferNoSchedule"]
    return not spec.get("unschedulable") and all(taint["key"] in resources.names for taint in taints)
