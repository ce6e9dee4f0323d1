# One training run on Kubernetes: KubeRay (1.6 or newer) creates a cluster, runs the job, and removes the cluster.
# Set `image` to the image built from cluster/Dockerfile, then:
#
#   kubectl apply -f cluster/rayjob.yaml
#   kubectl logs -f -l job-name=camac-dra
#
# Results go to the volume claim camac-dra-runs, which outlives the cluster. A job that fails is retried, and resumes.
#
# A RayJob cannot see your machine's files. For your own simulator, publish a zip file of its folder, with the data
# and the configuration, and name it in `runtimeEnvYAML`. Or upload the folder itself, as raycluster.yaml shows.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: camac-dra-runs
spec:
  accessModes: [ReadWriteOnce]  # only the head writes
  resources: {requests: {storage: 10Gi}}
---
apiVersion: ray.io/v1
kind: RayJob
metadata:
  name: camac-dra
spec:
  entrypoint: python -m camac_dra.run --config default --training.trainer rllib --num_workers 4 --storage /runs
  # runtimeEnvYAML: |
  #   working_dir: https://HOST/simulator-1.zip  # the entrypoint runs in it; for s3://, add boto3 to the image
  backoffLimit: 2
  shutdownAfterJobFinishes: true
  ttlSecondsAfterFinished: 60
  rayClusterSpec:
    rayVersion: "2.61.0"  # without it, KubeRay's probes need wget, which the image lacks
    authOptions: {mode: token}
    headGroupSpec:
      rayStartParams: {num-cpus: "0"}  # reserve the head's cores for the learner
      template:
        spec:
          securityContext: {fsGroup: 100}  # the image's group, which may then write to the claim
          containers:
            - name: ray-head
              image: &image REGISTRY/camac-dra:0.6.0
              resources: {requests: {cpu: "2", memory: 6Gi}, limits: {cpu: "2", memory: 6Gi}}
              volumeMounts: [{name: runs, mountPath: /runs}]
          volumes:
            - name: runs
              persistentVolumeClaim: {claimName: camac-dra-runs}
    workerGroupSpecs:
      - groupName: samplers
        replicas: 2
        minReplicas: 2
        maxReplicas: 2
        rayStartParams: {}
        template:
          spec:
            containers:
              - name: ray-worker
                image: *image
                resources: {requests: {cpu: "2", memory: 4Gi}, limits: {cpu: "2", memory: 4Gi}}
