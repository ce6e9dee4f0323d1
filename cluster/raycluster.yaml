# A long-running, autoscaling Ray cluster on Kubernetes; needs KubeRay 1.6 or newer.
# Set `image` to the image built from cluster/Dockerfile, then:
#
#   kubectl apply -f cluster/raycluster.yaml
#   kubectl port-forward service/camac-dra-head-svc 8265 &
#   export RAY_AUTH_MODE=token RAY_AUTH_TOKEN=$(kubectl get secret camac-dra -o jsonpath='{.data.auth_token}' | base64 -d)
#   ray job submit --address http://127.0.0.1:8265 --runtime-env cluster/job.yaml -- \
#     python -m camac_dra.run --training.trainer rllib --num_workers 8 --storage s3://BUCKET/runs
#
# job.yaml uploads the current folder with each job. For your own simulator, submit from its folder, and
# add `--config FILE`. The packages that it imports must be in the image.
#
# Pod disks are ephemeral, so pass a URL to --storage, and give the head its credentials.
apiVersion: ray.io/v1
kind: RayCluster
metadata:
  name: camac-dra
spec:
  rayVersion: "2.61.0"  # without it, KubeRay's probes need wget, which the image lacks
  authOptions: {mode: token}
  enableInTreeAutoscaling: true
  headGroupSpec:
    rayStartParams: {num-cpus: "0"}  # reserve the head's cores for the learner
    template:
      spec:
        containers:
          - name: ray-head
            image: &image REGISTRY/camac-dra:0.6.0
            resources: {requests: {cpu: "2", memory: 6Gi}, limits: {cpu: "2", memory: 6Gi}}
            # kubectl create secret generic camac-dra-storage --from-literal=AWS_ACCESS_KEY_ID=... --from-literal=...
            envFrom: [{secretRef: {name: camac-dra-storage, optional: true}}]
  workerGroupSpecs:
    - groupName: samplers
      replicas: 0
      minReplicas: 0
      maxReplicas: 8
      rayStartParams: {}
      template:
        spec:
          containers:
            - name: ray-worker
              image: *image
              resources: {requests: {cpu: "4", memory: 8Gi}, limits: {cpu: "4", memory: 8Gi}}
