"""The Kubernetes plant: agents are namespaces, and grants become ResourceQuotas.

A "managed" quota is one that `deploy` writes. All other quotas are "external".

Each module in this list may import only the modules listed after it: plant, excess, eviction, checks,
limits, whole_pods, snapshot, nodes, blind_spots, workloads, quotas, api, credentials.
"""

from camac_dra.deployment.plants.kubernetes.plant import KubernetesPlant

__all__ = ["KubernetesPlant"]
