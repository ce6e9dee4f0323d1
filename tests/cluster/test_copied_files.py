"""Ray's launcher, a Ray job and ``--address`` hold back the same files, and results come back whole."""

import re
import subprocess
from pathlib import Path
from zipfile import ZipFile

import pytest
import yaml

from camac_dra.cluster.upload.selection import CREDENTIAL_FOLDERS, CREDENTIAL_NAMES, select_files
from tests.cluster.nodes import ROOT

LAUNCHERS = ["local", "aws", "gcp"]
EXAMPLES = [name.replace("*", "x") for name in CREDENTIAL_NAMES]
PRIVATE = [
    *EXAMPLES,
    *(f"deep/er/{name.upper()}" for name in EXAMPLES),
    *(
        ".env",
        "deep/.ssh/login",
        "Secrets/db.txt",
        "deep/CREDENTIALS/db.txt",
        "api_keys/db.txt",
        "secrets.py",
    ),
    *("runs/a/metrics.json", "wages.csv", "deep/private/a.txt", "large.bin"),
]
IGNORE_FILES = {".gitignore": "wages.csv\n", "deep/.gitignore": "private/\n", ".rayignore": "large.bin\n"}
PUBLIC = {"depot.py", "keys.csv", "secretary.txt", "deep/runs/demand.csv", "deep/results/a.csv"}


def cluster_file(name):
    return yaml.safe_load((ROOT / "cluster" / f"{name}.yaml").read_text())


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def rsync(launcher, source, target):
    """Return the files that Ray's launcher would copy, in either direction."""
    from ray.autoscaler._private.command_runner import SSHCommandRunner

    rules = SSHCommandRunner._create_rsync_filter_args(None, cluster_file(launcher))
    command = ["rsync", "-a", "--dry-run", "--out-format=%n", *rules, source, f"{target}/"]
    return {name for name in subprocess.check_output(command, text=True).splitlines() if name[-1] != "/"}


def job_upload(folder, archive):
    from ray._private.runtime_env.packaging import _zip_files

    _zip_files(str(folder), cluster_file("job")["excludes"], str(archive), include_gitignore=True)
    with ZipFile(archive) as files:
        return set(files.namelist())


@pytest.fixture
def project(tmp_path, monkeypatch):
    folder = tmp_path.resolve() / "project"
    rules = {".rsync-exclude": (ROOT / ".rsync-exclude").read_text(), **IGNORE_FILES}
    write(folder, dict.fromkeys([*PRIVATE, *PUBLIC], "invented") | rules)
    monkeypatch.chdir(folder)
    return folder


@pytest.fixture(params=LAUNCHERS)
def launcher(request, needs):
    needs("rsync")
    return request.param


@pytest.mark.parametrize(
    ("file", "form"),
    [(".rsync-exclude", "{}"), ("cluster/job.yaml", '- "{}"'), ("cluster/Dockerfile.dockerignore", "**/{}")],
)
def test_every_list_of_credentials_is_the_packages(file, form):
    lines = (ROOT / file).read_text().partition("# Keys and credentials")[2].splitlines()[1:]
    names = [*CREDENTIAL_NAMES, *(f"{name}/" for name in CREDENTIAL_FOLDERS if name != "credentials")]
    names = [name.rstrip("/") for name in names] if "docker" in file else names
    patterns = [re.sub("[a-z]", lambda letter: f"[{letter[0]}{letter[0].upper()}]", name) for name in names]
    assert [line.strip() for line in lines if "!" not in line] == list(map(form.format, patterns))


def test_launcher_holds_back_credentials_and_what_git_ignores(launcher, project, tmp_path):
    assert rsync(launcher, f"{project}/", tmp_path / "node") == {*PUBLIC, ".rsync-exclude", ".rayignore"}


def test_job_and_address_hold_back_the_same(project, tmp_path):
    assert job_upload(project, tmp_path / "job.zip") == PUBLIC
    files = select_files([project], set(), {project}, set()).files
    assert {file.relative_to(project).as_posix() for file in files} == PUBLIC


def test_launcher_copies_the_whole_package(launcher, tmp_path):
    files = (file for file in (ROOT / "camac_dra").rglob("*") if "__pycache__" not in file.parts)
    package = {file.relative_to(ROOT).as_posix() for file in files if file.is_file()}
    assert package | {"Makefile", "cluster/env.sh"} <= rsync(launcher, f"{ROOT}/", tmp_path)


def test_job_uploads_every_module_of_the_package():
    from ray._private.runtime_env.packaging import _get_excludes

    is_excluded = _get_excludes(ROOT, cluster_file("job")["excludes"])
    assert list(filter(is_excluded, (ROOT / "camac_dra").rglob("*.py"))) == []


@pytest.mark.parametrize("name", ["auth_token", "id_ed25519", "ray-autoscaler_us-west-2.pem"])
def test_launcher_copies_the_token_and_the_ssh_key_that_the_head_needs(launcher, name, tmp_path):
    write(tmp_path, {f".ssh/{name}": "invented"})
    assert rsync(launcher, tmp_path / ".ssh" / name, tmp_path / "node") == {name}


@pytest.mark.parametrize("name", LAUNCHERS)
def test_launcher_stops_outside_the_projects_folder(name, tmp_path, monkeypatch):
    from ray.autoscaler._private.util import hash_runtime_conf

    monkeypatch.chdir(tmp_path)
    mounts = cluster_file(name)["file_mounts"]
    assert not Path(next(iter(mounts.values()))).exists(), "`ray rsync-up` checks each before copying it"
    with pytest.raises(FileNotFoundError, match="rsync-exclude"):
        hash_runtime_conf(mounts, None, None)  # as `ray up` does before it starts a machine


def test_everything_that_runs_wrote_is_fetched(launcher, tmp_path):
    runs = [
        "benchmark/runs/a",
        "runs/a",
        "results",
        "door_key",
        "secrets",
        "token.v2",
        ".trial",
        "tune/results",
    ]
    outputs = ["metrics.json", "checkpoints/api_key/state.pkl", ".validate_storage_marker"]
    written = {f"{run}/{output}" for run in runs for output in outputs}
    write(tmp_path / "runs", dict.fromkeys(written, ""))
    assert rsync(launcher, f"{tmp_path}/runs/", tmp_path / "fetched") == written
