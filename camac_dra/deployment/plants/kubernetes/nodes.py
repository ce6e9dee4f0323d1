"""The amounts that a cluster's nodes offer to new pods.

Amounts are in the units of `Resources.to_base_units`. Axis: R resources.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from camac_dra.deployment.plants.kubernetes.api import Api, Object
from camac_dra.deployment.plants.kubernetes.workloads import Resources


@dataclass(frozen=True, slots=True)
class Supply:
    """The sums of the nodes' allocatable resources."""

    total: np.ndarray  # (R,)
    schedulable: np.ndarray  # (R,) without cordoned and tainted nodes


def read_supply(api: Api, resources: Resources) -> Supply | None:
    """Return the supply, or None if there are no nodes or listing them is forbidden."""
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
    """Return whether a node takes ordinary pods.

    A taint that is named after a device only keeps out the pods that do not request that device.
    """
    spec = node.get("spec", {})
    taints = [one for one in spec.get("taints", ()) if one["effect"] != "PreferNoSchedule"]
    return not spec.get("unschedulable") and all(one["key"] in resources.names for one in taints)
