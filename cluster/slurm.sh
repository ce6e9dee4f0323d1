#!/bin/bash
# Train on Slurm. Run this from the project's folder, whose .venv must be visible to all nodes (home folders usually are):
#
#   make install  # add TORCH_BUILD=gpu if the nodes have GPUs and the login node has none
#   sbatch cluster/slurm.sh --config rllib_configs/default.yaml --storage runs
#   sbatch --nodes 8 --cpus-per-task 32 cluster/slurm.sh --storage runs
#
# Arguments are those of `python -m camac_dra.run`, and its exit code is the job's. Shortly before the time limit it
# writes a checkpoint; with --storage, submitting the same command again resumes.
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

# Use free ports and a separate folder, so that jobs can share a node. Slurm stops Ray with the job; `ray stop` would kill
# your other jobs on the node too.
port=$(python -c 'import socket; s = socket.socket(); s.bind(("", 0)); print(s.getsockname()[1])')
head="$(python -c 'import ray.util; print(ray.util.get_node_ip_address())'):$port"
cores=$SLURM_CPUS_PER_TASK others=$((SLURM_JOB_NUM_NODES - 1))
log="slurm-$SLURM_JOB_ID-ray.log"
step=(srun --cpus-per-task="$cores" --chdir=/tmp --no-kill --kill-on-bad-exit=0)  # losing a worker must not end the job
node=(ray start --block --min-worker-port=0 --max-worker-port=0 --dashboard-agent-listen-port=0
  --object-store-memory=$((cores * 100000000)))

# The first node keeps a core for learning.
"${step[@]}" --nodes=1 --ntasks=1 --nodelist="$SLURMD_NODENAME" "${node[@]}" --num-cpus=$((cores - 1)) \
  --head --port="$port" --include-dashboard=false --temp-dir="/tmp/ray-$SLURM_JOB_ID" &>> "$log" &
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
exec python -m camac_dra.run --address "$head" --num_workers $((SLURM_JOB_NUM_NODES * cores - 1)) "$@"
