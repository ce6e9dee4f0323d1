"""The Kubernetes plant. Each agent is a namespace, and ResourceQuotas enforce the agent's grant.

A "managed" quota is one that `deploy` writes. All other quotas are "external".
"""

from camac_dra.apps.plants.kubernetes.plant import KubernetesPlant

__all__ = ["KubernetesPlant"]
