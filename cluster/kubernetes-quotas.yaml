# Lets the account of kubernetes-plant.yaml set quotas in one namespace. Apply it to each team's namespace:
#   kubectl apply -n search -f cluster/kubernetes-quotas.yaml
# Delete it only after `deploy` has stopped, or the quotas stay.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: camac-dra-quotas
  labels: {app.kubernetes.io/name: camac-dra}
rules:
  # RBAC can tie patch and delete to a name, but not create.
  - {apiGroups: [""], resources: [resourcequotas], verbs: [create]}
  - {apiGroups: [""], resources: [resourcequotas], resourceNames: [camac-dra, camac-dra-devices], verbs: [patch, delete]}
  # For waking controllers after a quota was raised. Optional: without it, their pods may start minutes late.
  - {apiGroups: [""], resources: [replicationcontrollers/status], verbs: [patch]}
  - {apiGroups: [apps], resources: [replicasets/status, statefulsets/status, daemonsets/status], verbs: [patch]}
  - {apiGroups: [batch], resources: [jobs/status], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: camac-dra-quotas
  labels: {app.kubernetes.io/name: camac-dra}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: camac-dra-quotas}
subjects: [{kind: ServiceAccount, name: camac-dra, namespace: camac-dra}]
