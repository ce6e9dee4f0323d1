"""The Kubernetes plant: agents are namespaces, and grants become ResourceQuotas.

A "managed" quota is one that `deploy` writes. All other quotas are "external".

Imports run one way: plant, excess, eviction, checks, limits, whole_pods, snapshot, nodes, blind_spots,
workloads, quotas, api, credentials.
"""

from camac_dra.deployment.plants.kubernetes.plant import KubernetesPlant

__all__ = ["KubernetesPlant"]
