"""On real nodes, every launcher in ``cluster/`` reproduces the result of a local run."""

import json
import os
import re
import shutil
import subprocess
import sys

import pytest
import yaml

from tests.cluster.conftest import available_nodes
from tests.cluster.depot import REWARD_LOG, STEPS, write_depot
from tests.cluster.jobs import RUN
from tests.cluster.nodes import BESIDE_OTHER_TESTS, FORK_SERVER, FORKED_PYTHON, PROJECT, ROOT, eventually
from tests.tools.light_ray import WITHOUT_MONITORING

pytestmark = [pytest.mark.cluster, pytest.mark.heavy, pytest.mark.timeout(600)]

OPTIONS = (
    "--config rllib_configs/test.yaml --num_workers 3 --training.num_episodes 48 "
    "--training.evaluation_time_limit 0 --training.name same"
)
VARIABLES = BESIDE_OTHER_TESTS | WITHOUT_MONITORING | {"RAY_START_HOOK": "light_ray.fork_workers"}
del VARIABLES["RAY_enable_metrics_collection"]  # left to env.sh
PROFILE = "".join(f"export {name}={value}\n" for name, value in VARIABLES.items()) + ". ~/.bashrc\n"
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


def succeed(machines, node, command):
    code, output = machines.run(node, command, RAY_AUTH_MODE="token")
    assert code == 0, output
    return output


@pytest.fixture(scope="module")
def launched(library_server, needs):
    """Return a laptop (node 1), from which ``ray up`` has started a head (2) and a worker (3)."""
    needs("rsync")
    with available_nodes(library_server) as machines:
        file = machines.home() / PROJECT / "cluster" / "local.yaml"
        config = yaml.safe_load(file.read_text())
        config["provider"] |= {"head_ip": "10.77.0.2", "worker_ips": ["10.77.0.3"]}
        # The nodes cannot reach a registry, so link this virtual environment instead of `make install`.
        # Ray's workers read .bashrc too, so it must keep the import path that Ray gives them.
        path = f"export PYTHONPATH=${{PYTHONPATH:+$PYTHONPATH:}}/root/{PROJECT}:/{FORK_SERVER}"
        link = f"ln -sfn {sys.prefix} ~/{PROJECT}/.venv; echo '{path}' >> ~/.bashrc"
        config["setup_commands"] = [link if "make" in line else line for line in config["setup_commands"]]
        config["auth"]["ssh_private_key"] = "~/.ssh/id_ed25519"
        file.write_text(yaml.safe_dump(config))
        (machines.home() / PROJECT / "id_ed25519").write_text("invented")
        succeed(machines, 1, "ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519")
        for node in (2, 3):
            shutil.copytree(machines.home() / ".ssh", machines.home(node) / ".ssh")
            (machines.home(node) / ".profile").write_text(PROFILE)
            keys = "-h ~/.ssh/id_ed25519 -o AuthorizedKeysFile=.ssh/id_ed25519.pub"
            sshd = f"{needs('sshd')} -f /dev/null {keys} -o StrictModes=no -o PidFile=none"
            succeed(machines, node, f"mount -t tmpfs tmpfs /run; mkdir /run/sshd; {sshd}")
        succeed(machines, 1, "ray up -y cluster/local.yaml")
        eventually(lambda: machines.run(3, "pgrep -x raylet")[0] == 0)  # cheaper to poll than `ray status`
        eventually(lambda: "/4.0 CPU" in machines.run(2, "ray status", RAY_AUTH_MODE="token")[1])
        yield machines


def test_head_gets_its_ssh_key_and_no_node_gets_one_from_the_project(launched):
    assert (launched.home(2) / "ray_bootstrap_key.pem").exists()
    for node in (2, 3):
        assert (launched.home(node) / PROJECT / "cluster").exists()
        assert not (launched.home(node) / PROJECT / "id_ed25519").exists()


def test_launched_nodes_have_no_metrics_port(launched):
    for node in (2, 3):
        (port,) = (launched.home(node).parent / "tmp").glob("ray/session_2*/metrics_export_port*")
        assert port.read_text().strip() == "-1"


def test_ray_submit_and_job_submit_give_the_same_rewards_as_a_local_run(launched, local_rewards):
    output = succeed(launched, 1, f"ray submit cluster/local.yaml experiments/train.py -- {OPTIONS}")
    assert f"Configuration: n2:/root/{PROJECT}/rllib_configs/test.yaml, last edited " in output
    assert "Results:     n2:/root/runs/same" in output
    assert episode_rewards(launched.home(2) / "runs" / "same") == local_rewards

    shutil.rmtree(launched.home(2) / "runs")
    job = "ray job submit --address http://127.0.0.1:8265 --working-dir . --"
    assert "Results:     n2:/root/runs/same" in succeed(launched, 2, f"{job} {RUN} {OPTIONS}")
    assert episode_rewards(launched.home(2) / "runs" / "same") == local_rewards


@pytest.mark.timeout(1200)
def test_manual_runs_a_users_simulator_with_its_latest_edits(launched):
    section = (ROOT / "cluster" / "README.md").read_text().split("## Your own simulator")[1].split("\n## ")[0]
    tunnel, train, evaluate_deploy_and_fetch, submit = re.findall(r"```bash\n(.*?)```", section, re.DOTALL)
    exports = tunnel.splitlines()[0]
    folder = launched.home() / "depot"

    def follow(commands):
        forked = commands.replace("python -m", f"{FORKED_PYTHON} -m")
        return succeed(launched, 1, f"set -e; cd ~/depot; {exports}\n{forked}")

    def check(commands, *, agents, bonus, fee):
        """Edit the YAML, the code and the data; each shows in the return of every node's episodes."""
        write_depot(folder, agents=agents, bonus=bonus, fee=fee)
        output = follow(commands)
        name = re.search(r"Results: +n2:/root/runs/(\S+)", output)[1]
        run = launched.home(2) / "runs" / name
        assert "in each of 2 workers" in output
        assert f"Training {agents} agents" in output
        assert set(episode_rewards(run)) == {agents * STEPS * (bonus + fee)}
        return name, output

    write_depot(folder, agents=2, bonus=0, fee=1)
    for secret in (".env", "Server.PEM"):
        (folder / secret).write_text("invented")
    follow(tunnel)
    name, _ = check(train, agents=2, bonus=0, fee=1)
    follow(evaluate_deploy_and_fetch.replace("NAME", name))
    for result in ("report.html", "evaluation.json", "deployment.json"):
        assert (folder / "runs" / "cluster" / name / result).stat().st_size
    assert sampled_on_worker_node(launched) == {1}

    check(train, agents=3, bonus=10, fee=2)
    assert sampled_on_worker_node(launched) == {12}

    _, output = check(submit, agents=4, bonus=20, fee=3)
    assert sampled_on_worker_node(launched) == {23}
    assert "Configuration: n2:/root/depot_copy/depot.yaml, last edited " in output
    assert "Deployed:" in output
    printed = re.search(r"Evaluate: +(.*--trust)", output)[1]
    assert "trained" in follow(f"ray exec ../{PROJECT}/cluster/local.yaml '{printed} --episodes 1'")
    uploads = list((launched.home(3).parent / "tmp").glob("ray/session_2*/runtime_resources/working*/*/*"))
    assert {"depot.py", "data"} <= {path.name for path in uploads}
    copied = (launched.home(2) / "depot_copy").iterdir()
    assert not {".env", "Server.PEM", "runs"} & {path.name for path in (*uploads, *copied)}


def sampled_on_worker_node(launched):
    """Return the rewards that simulators on node 3 have paid since the last call."""
    log = launched.home(3) / REWARD_LOG
    rewards = set(map(float, log.read_text().split()))
    log.unlink()
    return rewards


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
