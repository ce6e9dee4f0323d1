#!/bin/bash
# Train on Slurm. Run this from the project's folder, whose .venv must be visible to all nodes (home folders usually are):
#
#   make install  # add TORCH_BUILD=gpu if the nodes have GPUs and the login node has none
#   sbatch cluster/slurm.sh --training.trainer rllib --storage runs
#   sbatch --nodes 8 --cpus-per-task 32 cluster/slurm.sh --training.trainer rllib --training.num_learners 2 --storage runs
#   sbatch cluster/slurm.sh --config talking_shop --training.num_learners 15 --num_workers 0 --storage runs
#
# Arguments are those of `python -m camac_dra.run`, and its exit code is the job's. The main process and each learner get
# a core, and the workers all others; with --num_workers 0, the learners sample. Shortly before the time limit it writes a
# checkpoint; with --storage, submitting the same command again resumes. Without --config it trains the default problem,
# even if there are no arguments.
#SBATCH --job-name=camac-dra
#SBATCH --nodes=2
#SBATCH --ntasks-per-node=1
#SBATCH --cpus-per-task=8
#SBATCH --time=02:00:00
#SBATCH --signal=B:TERM@90
#SBATCH --no-kill
set -eu
cd "$SLURM_SUBMIT_DIR"
PATH="$PWD/.venv/bin:$PATH"
. cluster/env.sh
RAY_AUTH_TOKEN=$(od -An -N32 -tx1 /dev/urandom | tr -d ' \n')  # for this job alone
export RAY_AUTH_TOKEN

# Use free ports and a new folder, so that jobs of any users can share a node. Slurm stops Ray with the job; `ray stop`
# would kill your other jobs on the node too.
read -r port client_port < <(python -c 'import socket
sockets = [socket.create_server(("", 0)) for _ in range(2)]
print(*[each.getsockname()[1] for each in sockets])')
folder=$(mktemp -u "/tmp/ray-$SLURM_JOB_ID-XXXXXX")
head="$(python -c 'import ray.util; print(ray.util.get_node_ip_address())'):$port"
cores=$SLURM_CPUS_PER_TASK others=$((SLURM_JOB_NUM_NODES - 1))
log="slurm-$SLURM_JOB_ID-ray.log"
step=(srun --cpus-per-task="$cores" --chdir=/tmp --no-kill --kill-on-bad-exit=0)  # losing a worker must not end the job
node=(ray start --block --min-worker-port=0 --max-worker-port=0 --dashboard-agent-listen-port=0
  --object-store-memory=$((cores * 100000000)))

# The first node keeps a core for the main process. It runs neither the autoscaler nor the dashboard's process: both have
# fixed ports, and the latter queries the metadata addresses of three clouds.
RAY_START_HOOK=camac_dra.cluster.ray_internals.drop_dashboard_process PYTHONPATH="$PWD${PYTHONPATH:+:$PYTHONPATH}" \
  "${step[@]}" --nodes=1 --ntasks=1 --nodelist="$SLURMD_NODENAME" "${node[@]}" --num-cpus=$((cores - 1)) --head \
  --port="$port" --ray-client-server-port="$client_port" --include-dashboard=false --no-monitor --temp-dir="$folder" \
  &>> "$log" &
for _ in $(seq 120); do ray health-check --address="$head" 2> /dev/null && break; sleep 1; done
if [ "$others" -gt 0 ]; then
  "${step[@]}" --nodes="$others" --ntasks="$others" --exclude="$SLURMD_NODENAME" "${node[@]}" --num-cpus="$cores" \
    --address="$head" &>> "$log" &
fi

# Start with all nodes, unless some take more than five minutes.
python - "$head" "$SLURM_JOB_NUM_NODES" <<'WAIT'
import sys, time, ray
ray.init(address=sys.argv[1], logging_level="ERROR")
deadline = time.monotonic() + 300
while len(ray.nodes()) < int(sys.argv[2]) and time.monotonic() < deadline:
    time.sleep(0.5)
WAIT

[[ ${1:--} == -* ]] || exec python -m camac_dra.run "$@" --address "$head"  # resume, benchmark or deploy

# A configuration file can ask for learners too. The run itself reports any error in the arguments.
learner_cores=$(python - "$@" 2> /dev/null <<'COUNT' | sed -n 's/^learner cores: //p'
import argparse, dataclasses, sys
from camac_dra.run import COMMANDS
from camac_dra.config.command_line import run_subcommand
from camac_dra.config.config_loader import build_config

def count(args, overrides):
    training = build_config(args.config, overrides, args.size).training
    print("learner cores:", training.num_learners * (training.trainer == "rllib" and not training.num_gpus))

run_subcommand({"train": dataclasses.replace(COMMANDS["train"], run=count)}, argparse.ArgumentParser(), ["train", *sys.argv[1:]])
COUNT
)
workers=$((SLURM_JOB_NUM_NODES * cores - 1 - ${learner_cores:-0}))
exec python -m camac_dra.run --address "$head" --num_workers $((workers > 0 ? workers : 0)) "$@"
