# A Ray cluster on AWS: a head, and up to four spot machines that start when training requests cores. It costs money
# until `ray down`. Fill in ImageId, `pip install boto3`, and have credentials that may start EC2 machines. Then:
#
#   ray get-auth-token --generate
#   ray up -y cluster/aws.yaml
#   ray rsync-up cluster/aws.yaml  # after any edit: ray submit sends only the script
#   ray submit cluster/aws.yaml experiments/train.py -- --training.trainer rllib --num_workers 16 --storage s3://BUCKET/runs
#   ray down -y cluster/aws.yaml
#
# The launcher gives the head a role that may use S3; only the head writes results.
#
# To learn on a GPU, set `head_node_type: gpu_head`, fill in its ImageId too, and add --num_gpus 1 to `ray submit`.
cluster_name: camac-dra
max_workers: 4
idle_timeout_minutes: 5
provider: {type: aws, region: us-west-2, cache_stopped_nodes: false}
auth: {ssh_user: ubuntu}

head_node_type: head
available_node_types:
  head:
    max_workers: 0  # never start a head node type as a worker
    resources: {CPU: 0}  # reserve the head's cores for the learner
    node_config:
      InstanceType: m6i.xlarge
      # Ubuntu 26.04 in your region: aws ssm get-parameter --region us-west-2 --query Parameter.Value --name
      #   /aws/service/canonical/ubuntu/server/26.04/stable/current/amd64/hvm/ebs-gp3/ami-id
      ImageId: &ubuntu ami-FILL-IN
      BlockDeviceMappings: &disk [{DeviceName: /dev/sda1, Ebs: {VolumeSize: 60, VolumeType: gp3}}]
  gpu_head:
    max_workers: 0
    resources: {CPU: 0}  # the launcher counts the GPU itself
    node_config:
      InstanceType: g4dn.xlarge
      # Plain Ubuntu has no NVIDIA driver; this image has one: aws ssm get-parameter --region us-west-2 --query Parameter.Value
      #   --name /aws/service/deeplearning/ami/x86_64/base-oss-nvidia-driver-gpu-ubuntu-26.04/latest/ami-id
      ImageId: ami-FILL-IN
      BlockDeviceMappings: [{DeviceName: /dev/sda1, Ebs: {VolumeSize: 150, VolumeType: gp3}}]  # the image is large
  sampler:
    min_workers: 0
    max_workers: 4
    resources: {}
    node_config:
      InstanceType: m6i.xlarge
      ImageId: *ubuntu
      BlockDeviceMappings: *disk
      InstanceMarketOptions: {MarketType: spot}  # lost workers are replaced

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
  - ~/camac-dra/.venv/bin/pip install -q boto3

head_start_ray_commands:
  - ray stop
  - ulimit -n 65536; ray start --head --port=6379 --dashboard-host=127.0.0.1 --autoscaling-config=~/ray_bootstrap_config.yaml
worker_start_ray_commands:
  - ray stop
  - ulimit -n 65536; ray start --address=$RAY_HEAD_IP:6379
