# A Ray cluster over ssh, on machines that you list. Unchanged, it starts two nodes on this machine for a trial:
#
#   ray get-auth-token --generate
#   ray up -y cluster/local.yaml
#   ray rsync-up cluster/local.yaml  # after any edit: ray submit sends only the script
#   ray submit cluster/local.yaml experiments/train.py -- --config talking_shop --deploy --training.num_learners 2
#   mkdir -p runs && ray rsync-down cluster/local.yaml '~/runs/' runs/cluster/
#   ray down -y cluster/local.yaml
#
# Every machine needs sshd, rsync, make, Python 3.14, and key-based login (`ssh root@HOST true` must work without
# a password). The first `ray up` installs everything, which takes a few minutes. It stops any Ray that runs on the head.
# Do not use `ray submit --stop`: it shuts the machines down.
cluster_name: camac-dra

provider:
  type: local
  # Your machines. Drivers cannot connect to a head on 127.0.0.1; other loopback addresses work.
  head_ip: 127.0.0.2
  worker_ips: [127.0.0.3]

auth:
  ssh_user: root
  # ssh_private_key: ~/.ssh/id_ed25519  # the head gets a copy, if it is outside the project's folder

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
  - make -C ~/camac-dra install
  - >-
    sed -i '/camac-dra.\.venv/d' ~/.bashrc;
    echo 'PATH="$HOME/camac-dra/.venv/bin:$PATH"; . ~/camac-dra/cluster/env.sh' >> ~/.bashrc

# Version 2 of the autoscaler counts the head as a worker, so one worker would be missing.
# Each node registers with the address that ssh connected to. The dashboard listens on the head's loopback only.
head_start_ray_commands:
  - ray stop
  - >-
    RAY_enable_autoscaler_v2=0 ray start --head --node-ip-address=$(echo $SSH_CONNECTION | cut -d' ' -f3) --port=6379
    --dashboard-host=127.0.0.1 --autoscaling-config=~/ray_bootstrap_config.yaml
# If the workers are on separate machines, put `- ray stop` first, as above; here it would stop the head too.
worker_start_ray_commands:
  - ray start --address=$RAY_HEAD_IP:6379 --node-ip-address=$(echo $SSH_CONNECTION | cut -d' ' -f3)
