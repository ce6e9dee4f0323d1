# A Ray cluster on Google Cloud: a head, and up to four spot machines that start when training requests cores. It costs
# money until `ray down`. Fill in project_id, `pip install google-api-python-client`, and log in with
# `gcloud auth application-default login`. Then:
#
#   ray get-auth-token --generate
#   ray up -y cluster/gcp.yaml
#   ray rsync-up cluster/gcp.yaml  # after any edit: ray submit sends only the script
#   ray submit cluster/gcp.yaml experiments/train.py -- --training.trainer rllib --num_workers 16 --storage gs://BUCKET/runs
#   ray down -y cluster/gcp.yaml
#
# The launcher gives the head a service account that may use Cloud Storage; only the head writes results.
cluster_name: camac-dra
max_workers: 4
idle_timeout_minutes: 5
provider: {type: gcp, region: us-west1, availability_zone: us-west1-a, project_id: FILL-IN}
auth: {ssh_user: ubuntu}

head_node_type: head
available_node_types:
  head:
    resources: {CPU: 0}  # reserve the head's cores for the learner
    node_config:
      machineType: n2-standard-4
      disks:
        - boot: true
          autoDelete: true
          type: PERSISTENT
          initializeParams:
            diskSizeGb: 60
            sourceImage: &ubuntu projects/ubuntu-os-cloud/global/images/family/ubuntu-2604-lts-amd64
  sampler:
    min_workers: 0
    max_workers: 4
    resources: {CPU: 4}
    node_config:
      machineType: n2-standard-4
      disks:
        - {boot: true, autoDelete: true, type: PERSISTENT, initializeParams: {diskSizeGb: 60, sourceImage: *ubuntu}}
      scheduling: {provisioningModel: SPOT, instanceTerminationAction: DELETE}  # lost workers are replaced

# Every node gets your Ray token and the project, without what .rsync-exclude and .gitignore list.
file_mounts:
  ~/camac-dra/.rsync-exclude: .rsync-exclude  # in any folder but the project's, Ray stops here and copies nothing
  ~/camac-dra: .
  ~/.ray/auth_token: ~/.ray/auth_token
rsync_filter: [.rsync-exclude, .gitignore, .rayignore]
# These come first, and also apply to `ray rsync-down`. A pattern after "+ " is copied.
rsync_exclude: ["+ /.rsync-exclude", "+ .rayignore", "+ /camac_dra/**/credentials.py", .git, .venv, .env, __pycache__]

setup_commands:
  - chmod 600 ~/.ray/auth_token
  - sudo cloud-init status --wait || true  # cloud-init holds the apt lock after boot
  - sudo apt-get -qq update && sudo apt-get -qq install -y make python3.14-venv
  - make -C ~/camac-dra install
  - >-
    sed -i '/camac-dra.\.venv/d' ~/.bashrc;
    echo 'PATH="$HOME/camac-dra/.venv/bin:$PATH"; . ~/camac-dra/cluster/env.sh' >> ~/.bashrc
head_setup_commands:
  - ~/camac-dra/.venv/bin/pip install -q google-api-python-client

head_start_ray_commands:
  - ray stop
  - ulimit -n 65536; ray start --head --port=6379 --dashboard-host=127.0.0.1 --autoscaling-config=~/ray_bootstrap_config.yaml
worker_start_ray_commands:
  - ray stop
  - ulimit -n 65536; ray start --address=$RAY_HEAD_IP:6379
