"""The Kubernetes plant. Each agent is a namespace, and ResourceQuotas enforce the agent's grant.

A "managed" quota is one that `deploy` writes. All other quotas are "external".

Each module in this list may import only the modules listed after it: plant, excess, eviction, checks,
lease, limits, whole_pods, snapshot, nodes, blind_spots, workloads, quota_history, quotas, api, credentials.
"""

from camac_dra.apps.plants.kubernetes.plant import KubernetesPlant

__all__ = ["KubernetesPlant"]
