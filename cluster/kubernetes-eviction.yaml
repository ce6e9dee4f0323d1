# Lets the account of kubernetes-plant.yaml evict pods in one namespace. Only `deploy --evict` needs it.
# RBAC cannot limit this right to new pods; docs/apps/kubernetes.md says which ones are evicted.
#   kubectl apply -n search -f cluster/kubernetes-eviction.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: camac-dra-eviction
  labels: {app.kubernetes.io/name: camac-dra}
rules:
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: camac-dra-eviction
  labels: {app.kubernetes.io/name: camac-dra}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: camac-dra-eviction}
subjects: [{kind: ServiceAccount, name: camac-dra, namespace: camac-dra}]
