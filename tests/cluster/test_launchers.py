"""On real nodes, every launcher in ``cluster/`` reproduces the result of a local run."""

import json
import os
import shutil
import subprocess
import sys

import pytest
import yaml

from tests.cluster.jobs import RUN
from tests.cluster.nodes import BESIDE_OTHER_TESTS, PROJECT, ROOT, eventually

pytestmark = [pytest.mark.cluster, pytest.mark.heavy, pytest.mark.timeout(600)]

OPTIONS = (
    "--config rllib_configs/test.yaml --num_workers 3 --training.num_episodes 48 "
    "--training.evaluation_time_limit 0 --training.name same"
)
PROFILE = "".join(f"export {name}={value}\n" for name, value in BESIDE_OTHER_TESTS.items()) + ". ~/.bashrc\n"
# The default ports of another user's Ray, held by a child process until the node ends
HOLD_PORTS = (
    "import os, signal, socket; ports = 6379, 8265, 10001, 10002, 44217, 44227, 52365; "
    "held = [socket.create_server(('', port)) for port in ports]; os.fork() or signal.pause()"
)


def episode_rewards(run):
    return json.loads((run / "metrics.json").read_text())["training"]["episode_rewards"]


@pytest.fixture(scope="module")
def local_rewards(tmp_path_factory, library_server):
    folder = tmp_path_factory.mktemp("laptop")
    command = f"{sys.executable} -m light_ray camac_dra.run {OPTIONS} --training.output_dir {folder}"
    variables = os.environ | {"PYTHONPATH": str(library_server)}
    subprocess.run(command.split(), cwd=ROOT, env=variables, check=True, capture_output=True, timeout=280)
    return episode_rewards(folder / "same")


def test_ray_submit_and_job_submit_give_the_same_rewards_as_a_local_run(machines, needs, local_rewards):
    needs("rsync")
    config = yaml.safe_load((ROOT / "cluster" / "local.yaml").read_text())
    config["provider"] |= {"head_ip": "10.77.0.2", "worker_ips": ["10.77.0.3"]}
    # The nodes cannot reach a registry, so link this virtual environment instead of running `make install`.
    installed = f"ln -sfn {sys.prefix} ~/{PROJECT}/.venv; echo 'export PYTHONPATH=~/{PROJECT}' >> ~/.bashrc"
    config["setup_commands"] = [installed if "make" in line else line for line in config["setup_commands"]]
    (machines.home() / PROJECT / "mine.yaml").write_text(yaml.safe_dump(config))
    assert machines.run(1, "ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519")[0] == 0
    for node in (2, 3):
        shutil.copytree(machines.home() / ".ssh", machines.home(node) / ".ssh")
        (machines.home(node) / ".profile").write_text(PROFILE)
        keys = "-h ~/.ssh/id_ed25519 -o AuthorizedKeysFile=.ssh/id_ed25519.pub"
        sshd = f"{needs('sshd')} -f /dev/null {keys} -o StrictModes=no -o PidFile=none"
        code, output = machines.run(node, f"mount -t tmpfs tmpfs /run; mkdir /run/sshd; {sshd}")
        assert code == 0, output

    def run(node, command):
        code, output = machines.run(node, command, RAY_AUTH_MODE="token")
        assert code == 0, output
        return output

    run(1, "ray up -y mine.yaml")
    eventually(lambda: machines.run(3, "pgrep -x raylet")[0] == 0)  # cheaper to poll than `ray status`
    eventually(lambda: "/4.0 CPU" in machines.run(2, "ray status", RAY_AUTH_MODE="token")[1])
    output = run(1, f"ray submit mine.yaml experiments/train.py -- {OPTIONS}")
    assert "Results:     n2:/root/runs/same" in output
    assert episode_rewards(machines.home(2) / "runs" / "same") == local_rewards

    shutil.rmtree(machines.home(2) / "runs")
    job = "ray job submit --address http://127.0.0.1:8265 --working-dir . --"
    assert "Results:     n2:/root/runs/same" in run(2, f"{job} {RUN} {OPTIONS}")
    assert episode_rewards(machines.home(2) / "runs" / "same") == local_rewards


def test_slurm_job_beside_another_ray_gives_the_same_rewards_as_a_local_run(machines, needs, local_rewards):
    for program in ("slurmctld", "munged"):
        needs(program)
    for node in (1, 2):
        shutil.copy(ROOT / "tests" / "tools" / "slurm.sh", machines.home(node))
        code, output = machines.run(node, "~/slurm.sh node 2")
        assert code == 0, output
        machines.run(node, "touch /tmp/ray")  # like another user's folder, it cannot be written to
        assert machines.run(node, f'python -c "{HOLD_PORTS}"')[0] == 0
    project = machines.home() / PROJECT
    sbatch = "SLURM_CONF=~/slurm/slurm.conf sbatch --wait --cpus-per-task 2 --output job.log"

    code, output = machines.run(1, f"{sbatch} cluster/slurm.sh {OPTIONS}")
    assert code == 0, output + (project / "job.log").read_text()
    assert episode_rewards(project / "runs" / "same") == local_rewards
    for node in (1, 2):
        eventually(lambda node=node: machines.run(node, "pgrep -x 'raylet|gcs_server'")[0] == 1)
    (logs,) = (machines.home().parent / "tmp").glob("ray-*/session_2*/logs")
    assert not (logs / "dashboard.log").exists(), "that process queries cloud metadata addresses"

    assert machines.run(1, f"{sbatch} --nodes 1 cluster/slurm.sh --environment.num_agents 0")[0] == 2
    assert "num_agents: must be" in (project / "job.log").read_text()
