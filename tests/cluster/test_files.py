"""The files in ``cluster/`` are valid for Ray and KubeRay, and consistent with each other."""

import gzip
import os
import re
import shlex
import subprocess
import sys
from contextlib import suppress

import pytest
import yaml

from camac_dra import run
from tests.cluster.nodes import ROOT, SETTINGS, eventually

FOLDER = ROOT / "cluster"
KUBERAY = ROOT.parent / "shared" / "data" / "kuberay"


@pytest.mark.parametrize("name", ["local", "aws", "gcp"])
def test_ray_launcher_accepts_the_cluster_config(name):
    from ray.autoscaler._private.util import prepare_config, validate_config

    config = prepare_config(yaml.safe_load((FOLDER / f"{name}.yaml").read_text()))
    validate_config(config)  # makes no cloud API calls
    for kind in ("head", "worker"):  # Ray's own default would install a nightly build
        assert not any("http" in line for line in config[f"{kind}_setup_commands"])


@pytest.mark.parametrize("name", ["local", "aws", "gcp"])
def test_rsync_does_not_exclude_any_package_folder(name):
    patterns = yaml.safe_load((FOLDER / f"{name}.yaml").read_text())["rsync_exclude"]
    packages = [path.parent for path in (ROOT / "camac_dra").rglob("__init__.py")]
    assert [folder for folder in packages if any(folder.match(pattern) for pattern in patterns)] == []


def test_aws_config_is_valid_with_a_gpu_head_node():
    from ray.autoscaler._private.util import prepare_config, validate_config

    text = (FOLDER / "aws.yaml").read_text()
    suggestion = yaml.safe_load(re.search(r"`(head_node_type: \w+)`", text)[1])
    config = prepare_config(yaml.safe_load(text.replace("&ubuntu ami-FILL-IN", "&ubuntu plain")) | suggestion)
    validate_config(config)
    node_types = config["available_node_types"]
    assert node_types[config["head_node_type"]]["node_config"]["ImageId"] != "plain"
    assert [name for name, node_type in node_types.items() if node_type["max_workers"]] == ["sampler"]


@pytest.mark.slow
@pytest.mark.skipif(
    not all((KUBERAY / f"ray.io_{kind}.yaml.gz").is_file() for kind in ("rayjobs", "rayclusters")),
    reason=f"needs KubeRay's definitions in {KUBERAY}: see docs/development.md",
)
@pytest.mark.parametrize("name", ["rayjob", "raycluster"])
def test_kubernetes_api_server_accepts_the_manifest(name, kubernetes):
    definition = yaml.load(
        gzip.decompress((KUBERAY / f"ray.io_{name}s.yaml.gz").read_bytes()), yaml.CSafeLoader
    )
    spec = definition["spec"]
    spec["versions"] = [version for version in spec["versions"] if version["storage"]]  # each takes seconds
    kubernetes.request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    eventually(lambda: kubernetes.request("GET", f"/apis/ray.io/v1/{name}s", tolerate=(404,)))

    def usable():  # kubectl discovers a new resource kind with a delay
        with suppress(AssertionError):
            return kubernetes.kubectl("get", f"{name}s.ray.io") == ""

    eventually(usable)
    apply = ("apply", "--dry-run=server", "--validate=strict", "-f", "-")
    text = (FOLDER / f"{name}.yaml").read_text()
    assert f"{name}.ray.io/camac-dra created" in kubernetes.kubectl(*apply, stdin=text)
    with pytest.raises(AssertionError, match=r"unknown field .*rayVersoin"):
        kubernetes.kubectl(*apply, stdin=text.replace("rayVersion", "rayVersoin"))


def test_docker_image_matches_the_projects_ray_version_and_settings():
    locked = re.search(r"^ray\[.*==(\S+)$", (ROOT / "requirements.txt").read_text(), re.MULTILINE)[1]
    image = (FOLDER / "Dockerfile").read_text()
    assert f"FROM rayproject/ray:{locked}-" in image
    assert dict(re.findall(r"(RAY_\w+)=(\w+)", image)) | {"RAY_AUTH_MODE": "token"} == SETTINGS
    for sources in re.findall(r"^COPY \S+ (.+) \S+$", image, re.MULTILINE):
        assert all((ROOT / source).exists() for source in sources.split())
    for name in ("rayjob", "raycluster"):
        assert f'rayVersion: "{locked}"' in (FOLDER / f"{name}.yaml").read_text()


def test_rayjob_entry_point_is_a_valid_command(monkeypatch):
    *_, job = yaml.safe_load_all((FOLDER / "rayjob.yaml").read_text())
    parsed = []
    checked = run.Command(lambda options, _: parsed.append(options) or 0, "", run.COMMANDS["train"].arguments)
    monkeypatch.setitem(run.COMMANDS, "train", checked)
    assert run.main(shlex.split(job["spec"]["entrypoint"])[3:]) == 0
    assert parsed[0].storage


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "workers"),
    [
        ("--training.num_learners 2", 7),  # the project's own trainer has no learners
        ("--config learners.yaml", 5),
        ("--config learners.yaml --num_gpus 1", 7),
        ("--config learners.yaml --training.num_learners=9", 0),
        ("--config missing.yaml", 7),
    ],
)
def test_slurm_script_gives_the_workers_the_cores_that_the_learners_leave(options, workers, tmp_path):
    (tmp_path / "cluster").symlink_to(FOLDER)
    (tmp_path / "learners.yaml").write_text("training: {trainer: rllib, num_learners: 2}")
    python = f"""case "$*" in
        -m*) echo "$@" ;;
        *node_ip* | "- 127.0.0.1:"*) echo 127.0.0.1 ;;
        *) exec {shlex.quote(sys.executable)} "$@" ;;
    esac"""
    (programs := tmp_path / ".venv" / "bin").mkdir(parents=True)
    for name, text in {"srun": "", "ray": "", "python": python}.items():
        (programs / name).write_text(f"#!/bin/sh\n{text}\n")
        (programs / name).chmod(0o755)
    job = {"SUBMIT_DIR": str(tmp_path), "CPUS_PER_TASK": "4", "JOB_NUM_NODES": "2", "JOB_ID": "1"}
    variables = {f"SLURM_{name}": value for name, value in job.items()}
    variables |= {"SLURMD_NODENAME": "n1", "PYTHONPATH": str(ROOT)}
    command = ["bash", FOLDER / "slurm.sh", *options.split()]
    printed = subprocess.check_output(command, env=os.environ | variables, text=True, timeout=120)
    assert printed.endswith(f" --num_workers {workers} {options}\n")
