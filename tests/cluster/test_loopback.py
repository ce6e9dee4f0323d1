"""Training on a two-node Ray cluster on loopback addresses, which does not require root."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.nodes import BESIDE_OTHER_TESTS
from tests.tools.light_ray import WITHOUT_MONITORING

ROOT = Path(__file__).parents[2]
TRAIN = ROOT / "experiments" / "train.py"
CONFIG = ROOT / "rllib_configs" / "test.yaml"


TOKEN = "5" * 64
NODES = """
import sys
from pathlib import Path
from ray.cluster_utils import Cluster
from camac_dra.cluster.ray_internals import without_dashboard_process
from tests.tools.light_ray import light_ray

server = Path(sys.argv[1])
small = {"object_store_memory": 10**8, "include_log_monitor": False, "no_monitor": True}
head = {"node_ip_address": "127.0.0.2", "num_cpus": 0, "include_dashboard": False, **small}
with light_ray(server), without_dashboard_process():
    cluster = Cluster(initialize_head=True, head_node_args=head)
try:
    with light_ray(server):
        cluster.add_node(node_ip_address="127.0.0.3", num_cpus=2, **small)
    print(cluster.address, flush=True)
    sys.stdin.read()
finally:
    cluster.shutdown()
"""


@pytest.fixture
def two_nodes(library_server: Path) -> Iterator[str]:
    """Start two token-protected raylets on separate loopback addresses. Only the second has CPUs."""
    process = subprocess.Popen(
        [sys.executable, "-c", NODES, library_server],
        env={**_node_environment(), "RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": TOKEN},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    with process:
        assert process.stdout is not None
        yield process.stdout.readline().strip()
        process.communicate()


def _node_environment() -> dict[str, str]:
    """Return the environment variables of a node with the project installed and no Ray address or token."""
    others = {name: value for name, value in os.environ.items() if not name.startswith("RAY_A")}
    return {**others, **BESIDE_OTHER_TESTS, **WITHOUT_MONITORING, "PYTHONPATH": str(ROOT)}


def _train(folder: Path, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [
            sys.executable,
            str(TRAIN),
            *arguments,
            "--training.name",
            "job",
            "--training.output_dir",
            str(folder),
        ],
        cwd=folder,
        env={**_node_environment(), **variables},
        capture_output=True,
        text=True,
        timeout=240,
    )


@pytest.mark.ray
@pytest.mark.timeout(400)
def test_training_runs_on_a_cluster_of_two_nodes(two_nodes: str, tmp_path: Path) -> None:
    """Covers a token in the home folder, a local user module, and more workers than cores."""
    locations = {"HOME": str(tmp_path), "PYTHONPATH": f"{ROOT}{os.pathsep}{tmp_path}"}
    short_run = [
        "--num_workers",
        "3",
        "--training.num_episodes",
        "8",
        "--training.evaluation_time_limit",
        "0",
    ]
    run = [
        "--address",
        two_nodes,
        *short_run,
        "--config",
        str(CONFIG),
        "--environment.reward_fn",
        "mine.reward",
    ]
    (tmp_path / "mine.py").write_text("def reward(agent_id, allocation, resources):\n    return 1.0\n")

    refused = _train(tmp_path, *run, **locations)
    assert refused.returncode == 2
    assert "No token was found in RAY_AUTH_TOKEN or ~/.ray/auth_token" in refused.stderr

    (tmp_path / ".ray").mkdir()
    (tmp_path / ".ray" / "auth_token").write_text(TOKEN)
    done = _train(tmp_path, *run, **locations)
    assert done.returncode == 0, done.stderr
    assert "workers need 3 cores, but only 2 are free. Starting with 2" in done.stderr
    assert "is down" not in done.stderr
    metrics = json.loads((tmp_path / "job" / "metrics.json").read_text())
    assert metrics["status"] == "complete"
    assert metrics["training"]["episode_rewards"]
    assert (tmp_path / "job" / "comparison.json").exists()


def test_config_path_falls_back_to_the_project_root(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.syspath_prepend(str(TRAIN.parent))
    import train

    monkeypatch.chdir(tmp_path)
    absolute_path = str(CONFIG)
    assert train.with_resolved_config(["--config", "rllib_configs/test.yaml"]) == ["--config", absolute_path]
    assert train.with_resolved_config(["--config=rllib_configs/test.yaml"]) == [f"--config={absolute_path}"]
    assert train.with_resolved_config(["--config", "nowhere.yaml"]) == ["--config", "nowhere.yaml"]
    (tmp_path / "rllib_configs").mkdir()
    (tmp_path / "rllib_configs" / "test.yaml").write_text("{}")
    assert train.with_resolved_config(["--config", "rllib_configs/test.yaml"])[1] == "rllib_configs/test.yaml"
