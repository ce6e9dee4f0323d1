"""The files in ``cluster/`` are valid for Ray and KubeRay, and consistent with each other."""

import gzip
import os
import re
import shlex
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
import yaml

from camac_dra import run
from tests.cluster.nodes import ROOT, SETTINGS, eventually

FOLDER = ROOT / "cluster"
KUBERAY = ROOT.parent / "shared" / "data" / "kuberay"
DOCKERFILE = (FOLDER / "Dockerfile").read_text().replace("\\\n", "")


@pytest.mark.parametrize("name", ["local", "aws", "gcp"])
def test_ray_launcher_accepts_the_cluster_config(name):
    from ray.autoscaler._private.util import prepare_config, validate_config

    config = prepare_config(yaml.safe_load((FOLDER / f"{name}.yaml").read_text()))
    validate_config(config)  # makes no cloud API calls
    for kind in ("head", "worker"):  # Ray's own default would install a nightly build
        assert not any("http" in line for line in config[f"{kind}_setup_commands"])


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


def instructions(kind: str) -> list[str]:
    """Return the arguments of the Dockerfile's instructions of one kind, in order."""
    return re.findall(rf"^{kind} (.*)", DOCKERFILE, re.MULTILINE)


def shell(script: str, folder: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run a script as Docker runs a step, with these variables only."""
    command = ["/bin/sh", "-ec", script]
    return subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, timeout=240)


def test_docker_image_matches_the_projects_ray_version_and_settings():
    locked = re.search(r"^ray\[.*==(\S+)$", (ROOT / "requirements.txt").read_text(), re.MULTILINE)[1]
    assert dict(re.findall(r"(RAY_\w+)=(\w+)", DOCKERFILE)) | {"RAY_AUTH_MODE": "token"} == SETTINGS
    for name in ("rayjob", "raycluster"):
        assert f'rayVersion: "{locked}"' in (FOLDER / f"{name}.yaml").read_text()


def test_docker_context_is_only_what_the_image_copies():
    sources = [source for line in instructions("COPY") for source in line.split()[1:-1]]
    assert [source for source in sources if not (ROOT / source).exists()] == []
    patterns = re.findall(r"^[^#\n].*", (FOLDER / "Dockerfile.dockerignore").read_text(), re.MULTILINE)
    context = ["*", *(f"!{source}" for source in sources), "**/__pycache__", "**/.*"]
    assert patterns[: len(context)] == context


def test_head_in_the_docker_image_queries_no_metadata_address(tmp_path, monkeypatch):
    from ray._common.usage import usage_lib

    queries = []
    monkeypatch.setattr(usage_lib, "get_cloud_from_metadata_requests", lambda: queries.append(1) or "")
    file = str(tmp_path / "ray_bootstrap_config.yaml")
    usage_lib.get_cluster_config_to_report(file)
    assert queries == [1]
    assert shell(instructions("RUN")[-2], tmp_path, HOME=str(tmp_path)).returncode == 0
    usage_lib.get_cluster_config_to_report(file)
    assert queries == [1]


def test_docker_image_runs_and_is_checked_as_the_user_that_the_manifests_name():
    user, group = re.search(r"useradd .*--uid (\d+) --gid (\d+)", DOCKERFILE).groups()
    assert instructions("USER") == [user]
    assert DOCKERFILE.index("\nUSER ") < DOCKERFILE.rindex("\nRUN ")
    assert f"runAsUser: {user}," in (FOLDER / "kubernetes-plant.yaml").read_text()
    assert f"fsGroup: {group}}}" in (FOLDER / "rayjob.yaml").read_text()


@pytest.mark.slow
def test_docker_image_hides_the_packages_of_its_base_in_login_shells_too(tmp_path):
    before_installing = DOCKERFILE.partition("\nCOPY ")[0]
    steps = re.findall(r"^(ENV|RUN) (?!useradd)(.*)", before_installing, re.MULTILINE)
    script = [f"export {text}" if kind == "ENV" else text for kind, text in steps]
    print_paths = "command -v pip; python -c 'import site; print(*site.getsitepackages(), sep=chr(10))'"
    log_in = "PATH=/usr/bin:/bin; . /etc/profile.d/camac-dra.sh"  # as Debian's /etc/profile does
    script += [print_paths, log_in, print_paths]
    relocated = re.sub(r"/opt\b|/etc/profile\.d", shlex.quote(str(tmp_path)), "\n".join(script))
    result = shell(relocated, tmp_path, PATH=str(Path(sys.executable).parent))
    assert result.returncode == 0, result.stderr
    assert [path for path in result.stdout.splitlines() if not Path(path).is_relative_to(tmp_path)] == []


@pytest.mark.slow
def test_docker_build_ends_with_a_check_that_imports_both_trainers(tmp_path):
    def check(**variables):
        search_path = os.pathsep.join([str(tmp_path), str(ROOT)])
        programs = str(Path(sys.executable).parent)
        return shell(instructions("RUN")[-1], tmp_path, PATH=programs, PYTHONPATH=search_path, **variables)

    sound = check(PYTHONPROFILEIMPORTTIME="1")
    assert sound.returncode == 0, sound.stderr[-2000:]
    imported = set(re.findall(r"\| +(\S+)$", sound.stderr, re.MULTILINE))
    assert {"camac_dra.training.training_loop", "camac_dra.rllib.runs", "ray.rllib"} <= imported

    (tmp_path / "torch.py").write_text("raise AttributeError('a broken dependency')")
    broken = check()
    assert broken.returncode == 1
    assert "a broken dependency" in broken.stderr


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
