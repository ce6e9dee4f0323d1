# Runs `deploy --plant kubernetes: --shadow` inside the cluster whose namespaces it watches, with read-only rights.
# It can list pods and pod templates (including their env) in every namespace. It cannot read secrets or logs, or write anything.
# Set the image, the teams and the capacities below, then: kubectl apply -f cluster/kubernetes-plant.yaml
# To let it set quotas, add kubernetes-quotas.yaml to each team's namespace; for --evict, kubernetes-eviction.yaml too.
# To uninstall, stop the deployment first, or it loses its permissions before it can remove the quotas:
#   kubectl -n camac-dra delete deployment camac-dra --cascade=foreground && kubectl delete --ignore-not-found -f cluster/kubernetes-plant.yaml
#   kubectl delete role,rolebinding --all-namespaces -l app.kubernetes.io/name=camac-dra
apiVersion: v1
kind: Namespace
metadata:
  name: camac-dra
  labels: {pod-security.kubernetes.io/enforce: restricted}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: camac-dra, namespace: camac-dra}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: camac-dra}
rules:
  # For measuring demand, which is all that --shadow needs. Without `nodes`, capacities are not checked against the cluster.
  - apiGroups: [""]
    resources: [namespaces, nodes, pods, replicationcontrollers, resourcequotas, limitranges]
    verbs: [list]
  - {apiGroups: [apps], resources: [replicasets, statefulsets, daemonsets], verbs: [list]}
  - {apiGroups: [batch], resources: [jobs], verbs: [list]}
  # For detecting a pod that Kubernetes admits above its quota. Not used with --shadow.
  - {apiGroups: [""], resources: [pods], verbs: [watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: camac-dra}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: camac-dra}
subjects: [{kind: ServiceAccount, name: camac-dra, namespace: camac-dra}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: camac-dra, namespace: camac-dra}
data:
  teams.yaml: |
    environment:
      agent_names: [search, ads]  # namespaces
      num_resources: 2
      resource_limits: {cpu: 64, memory: 256}  # cores and GiB that they share
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: camac-dra, namespace: camac-dra}
spec:
  replicas: 1
  strategy: {type: Recreate}  # one at a time
  selector:
    matchLabels: {app.kubernetes.io/name: camac-dra}
  template:
    metadata:
      labels: {app.kubernetes.io/name: camac-dra}
    spec:
      serviceAccountName: camac-dra
      terminationGracePeriodSeconds: 60  # to remove the quotas
      securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: deploy
          image: registry.example/camac-dra:latest  # yours, built from cluster/Dockerfile
          command: [python, -m, camac_dra.run, deploy]
          args:
            - --config=/config/teams.yaml
            - --policy=greedy  # or --checkpoint, with a run in the image or on a volume
            - "--plant=kubernetes:"
            - --interval=30
            - --steps=1000000000
            - --shadow  # remove this line to set quotas, once each team has kubernetes-quotas.yaml
          workingDir: /tmp
          env: [{name: HOME, value: /tmp}, {name: USER, value: camac-dra}]
          resources:
            requests: {cpu: 500m, memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /config}
            - {name: scratch, mountPath: /tmp}
      volumes:
        - {name: config, configMap: {name: camac-dra}}
        - {name: scratch, emptyDir: {}}
