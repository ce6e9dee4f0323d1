"""The selection of the user's files for upload, and the run's summary of it."""

import importlib
import json
import os
import random
import subprocess
import sys
import types
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from camac_dra.cluster.upload import packing, selection
from camac_dra.cluster.upload.packing import packed
from camac_dra.config.config_loader import build_config
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.job_paths import JOB_CONFIG_VARIABLE

KIB = "x" * 1024


@pytest.fixture
def small_limit(monkeypatch):
    monkeypatch.setattr(selection, "MAX_BYTES", 100 * 1024)


def test_folder_of_the_simulator_is_uploaded_without_runs_environments_and_hidden_files(project):
    kept = {"fee.txt", "parts/truck.py", "data/runs/demand é's.csv"}
    left = {
        *(".env", ".git/config", "data/.secret", "runs/a/weights.pt", "parts/__pycache__/truck.pyc"),
        *(
            "old/a/provenance.json",
            "old/a/config.yaml",
            "env/pyvenv.cfg",
            "conda/conda-meta/history",
            "ray_bootstrap_key.pem",
        ),
    }
    project.write(dict.fromkeys(kept | left, "1"))
    (project.folder / "logs").mkdir()
    os.mkfifo(project.folder / "pipe")

    assert project.upload() == {"depot.py", *kept}
    assert {path.name for path in project.work.rglob(".*")} == {".upload_time"}
    assert (project.work / "logs").is_dir()
    assert f"Uploaded camac-dra, 4 files of {project.folder} (1 KiB: " in project.summary
    assert "'fee.txt'" in project.summary
    assert f"as runs or virtual environments: '{project.folder}/conda', " in project.summary


def test_folder_without_the_users_code_gives_only_the_named_files(project):
    project.write({"diary.txt": "1", "maps/a.csv": "1", "maps/b.csv": "1", "days/1.csv": "1"})
    assert project.upload(factory=None) == set()
    assert project.summary.splitlines()[0] == "Uploaded camac-dra"
    assert project.runtime_env["working_dir"], "or workers would import their own copy of the current folder"

    options = {"map": "maps/a.csv", "days": "days/*.csv"}
    assert project.upload(options, factory="pettingzoo.make") == {"maps/a.csv", "days/1.csv"}


def test_ignored_files_stay_behind_and_are_named(project):
    project.write({".gitignore": "*.log\nbig/\n", ".rayignore": "video.mp4", "a.log": "", "big/a": ""})
    project.write({"video.mp4": "", "fee.txt": ""})
    assert project.upload() == {"depot.py", "fee.txt"}
    (line,) = (line for line in project.summary.splitlines() if ".gitignore" in line)
    assert all(name in line for name in ("a.log", "big", "video.mp4"))


@pytest.mark.parametrize("patterns", ["data/**\n!data/keep.txt", "*\n!*/\n!keep.txt"])
def test_later_pattern_takes_a_file_back_in(project, patterns):
    project.write({".gitignore": patterns, "data/keep.txt": "", "data/other.txt": ""})
    assert project.upload() == {"depot.py", "data/keep.txt"}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_ignore_rules_agree_with_git(project, seed):
    rng = random.Random(seed)
    names = ("a", "b", "a.csv", "b.csv", "c d.txt", "#e")
    patterns = (*names, "*.csv", "*/a", "**/b", "a/", "b/*", "/a.csv", "?", "[ab].csv", "a/**", "\\#e", "x\\")
    patterns += ("*", "*/", "**", "a/**/a.csv", "**/b/", "[^a]*", "c\\ d.txt", "b.csv  ", "a/b", "/*")
    files = {"/".join([*rng.choices("ab", k=rng.randrange(3)), rng.choice(names[2:])]) for _ in range(12)}
    project.write(dict.fromkeys(files, ""))
    subprocess.run(["git", "init", "-q"], check=True)
    for file in (".git/info/exclude", ".gitignore", "a/.gitignore"):
        lines = [rng.choice(["", "", "!"]) + rng.choice(patterns) for _ in range(rng.randrange(4))]
        project.write({file: rng.choice(["\n", "\r\n"]).join([*lines, ""])})
    command = ["git", "-c", "core.excludesFile=/dev/null", "ls-files", "-z", "-o", "--exclude-standard"]
    listed = subprocess.run(command, check=True, capture_output=True, text=True).stdout.split("\0")
    assert project.upload() == {"depot.py"} | (files & set(listed))


def test_rules_of_the_enclosing_repository_apply(project):
    project.write({"../.git/HEAD": "", "../.gitignore": "/project/a.csv", "a.csv": "", "b.csv": ""})
    assert project.upload() == {"depot.py", "b.csv"}


def test_text_that_only_resembles_a_path_uploads_nothing(project):
    project.write({"diary.txt": "1"})
    options = {"date": "%Y/%m/%d", "decimal": ".", "url": "http://a/?b", "null": "/\0", "rule": "a/*"}
    assert project.upload(options, factory="CartPole-v1") == set()


def test_code_that_pip_has_checked_out_travels_without_its_environment(project, monkeypatch):
    project.write({".venv/pyvenv.cfg": "", ".venv/lib/big.py": "", ".venv/src/yard/yard.py": ""})
    monkeypatch.syspath_prepend(project.folder / ".venv/src/yard")
    (file,) = project.upload(factory="yard.Yard")
    assert file == f"{project.runtime_env['env_vars']['PYTHONPATH']}/yard.py"
    assert not (project.work / ".venv").exists()


def test_code_is_uploaded_even_from_an_ignored_folder(project):
    project.write({"../.git/HEAD": "", "../.gitignore": "project/\n*.txt", ".gitignore": "env/\nlibfast.py"})
    project.write({"env/__init__.py": "import libfast", "env/fee.txt": "1", "libfast.py": ""})
    importlib.import_module("env")
    assert project.upload(factory="env.Depot") == {"depot.py", "env/__init__.py", "libfast.py"}


@pytest.mark.parametrize("is_loaded", [False, True])
def test_only_modules_leave_an_ignored_package(project, is_loaded):
    project.write({".gitignore": "yard/", "yard/__init__.py": "", "yard/a.py": "", "yard/b.py": ""})
    project.write({"yard/wages.csv": "", "yard/more/wages.csv": ""})
    if is_loaded:
        importlib.import_module("yard.a")
    assert project.upload(factory="yard.a.Yard") == {"depot.py", "yard/__init__.py", "yard/a.py"}


def test_named_baseline_and_its_imports_leave_an_ignored_package(project):
    project.write({".gitignore": "yard/", "yard/a.py": "", "yard/rules.py": "import yard.b", "yard/b.py": ""})
    project.write({"yard/__init__.py": "", "yard/keys.py": ""})
    config = build_config().with_value("environment.factory", "yard.a.Yard")
    with packed([config.with_value("environment.baselines", ["yard.rules.greedy"])]) as upload:
        sent = {file.name for file in Path(upload.runtime_env["working_dir"], "yard").iterdir()}
    assert sent == {"__init__.py", "a.py", "rules.py", "b.py"}


def test_only_modules_leave_an_ignored_neighbour(project, monkeypatch):
    project.write({"../.git/HEAD": "", "../.gitignore": "outside/"})
    project.write({"../outside/common.py": "", "../outside/wages.csv": ""})
    monkeypatch.syspath_prepend(project.folder.with_name("outside"))
    importlib.import_module("common")
    assert {name.rpartition("/")[2] for name in project.upload()} == {"depot.py", "common.py"}


def test_users_default_excludes_apply_in_a_repository(project, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(project.folder.with_name("settings")))
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    subprocess.run(["git", "init", "-q"], check=True)
    project.write(
        {"../settings/git/ignore": "*.csv", ".git/info/exclude": "!b.csv", "a.csv": "", "b.csv": ""}
    )
    assert project.upload() == {"depot.py", "b.csv"}


def test_git_is_needed_only_to_read_ignore_rules(project, monkeypatch):
    monkeypatch.setenv("PATH", "")
    project.write({".gitignore": "a.csv"})
    assert project.upload(factory=None) == set()
    with pytest.raises(ConfigurationError, match="Install git"):
        project.upload()
    project.write({".gitignore": ""})
    assert project.upload() == {"depot.py"}


def test_rayignore_overrides_git_in_subfolders_and_below_links(project):
    project.write({".gitignore": "*.csv\nbig/", ".rayignore": "!big/", "maps/.rayignore": "!a.csv\n*.txt"})
    project.write(dict.fromkeys(["big/a", "maps/a.csv", "maps/b.csv", "maps/c.txt", ":(odd) *.txt"], ""))
    project.write({"../outside/a.csv": "", "../outside/b.txt": ""})
    (project.folder / "data").symlink_to("../outside")
    assert project.upload() == {"depot.py", "big/a", "maps/a.csv", "data/b.txt", ":(odd) *.txt"}


def test_git_tells_where_the_excludes_are(project, monkeypatch):
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(project.folder.with_name("settings")))
    subprocess.run(["git", "init", "-q", "--separate-git-dir", "../store"], check=True)
    subprocess.run(["git", "config", "--global", "core.excludesFile", project.folder / "../mine"], check=True)
    project.write(
        {"../mine": "a.csv", "../store/info/exclude": "b.csv", "a.csv": "", "b.csv": "", "c.csv": ""}
    )
    assert project.upload() == {"depot.py", "c.csv"}


@pytest.mark.parametrize("name", ["a/DB.PEM", "tls.key", "id_rsa", "credentials.json", ".env", "secrets/db"])
def test_credential_travels_only_if_it_is_named(project, name):
    def is_sent(options=None):
        project.upload(options)
        return (project.work / name).exists()

    project.write({name: "invented", ".gitignore": f"!{name}", ".rayignore": "!*"})
    assert not is_sent({"folder": os.path.dirname(name), "pattern": f"./{name[:-1]}*"})
    assert f"as hidden files or credentials: '{project.folder / name}'" in project.summary
    assert is_sent({"file": name})
    project.write({".rayignore": f"!{name}"})
    assert is_sent()


def test_links_into_hidden_folders_and_kubeconfigs_of_any_name_stay_behind(project):
    project.write({"../.ssh/config": "invented", "../.netrc": "invented"})
    project.write({"cluster.yaml": "kind: Config\ncurrent-context: invented\n"})
    for link, target in {"ssh": "../.ssh", "hosts": "../.ssh/config", "logins": "../.netrc"}.items():
        (project.folder / link).symlink_to(target)
    assert project.upload() == {"depot.py"}


def test_credentials_in_other_spellings_and_behind_links_stay_behind(project):
    names = [
        "aws_credentials",
        "API_KEYS/a",
        "rootkey.csv",
        "deploy_key",
        "token.pickle",
        "Secrets/db.txt",
        "../id_rsa",
    ]
    project.write(dict.fromkeys([*names, "secretary.csv", "keys.csv"], "invented"))
    (project.folder / "login").symlink_to("../id_rsa")
    assert project.upload() == {"depot.py", "secretary.csv", "keys.csv"}


def test_private_key_stays_behind_whatever_its_name(project):
    encodings, formats = serialization.Encoding, serialization.PrivateFormat
    keys = rsa.generate_private_key(65537, 2048), ec.generate_private_key(ec.SECP256R1())
    forms = [(key, formats.TraditionalOpenSSL) for key in keys]
    forms += [(key, formats.PKCS8) for key in (*keys, ed25519.Ed25519PrivateKey.generate())]
    plain = serialization.NoEncryption()
    contents = [
        key.private_bytes(each, form, plain) for key, form in forms for each in (encodings.PEM, encodings.DER)
    ]
    contents += [
        keys[1].private_bytes(encodings.PEM, formats.OpenSSH, plain),
        b"PuTTY-User-Key-File-3: ssh-rsa",
    ]
    contents += [json.dumps({"login": contents[0].decode()}).encode(), b"users:\n- client-key-data: LS0t"]
    for number, content in enumerate(contents):
        (project.folder / f"{number}.txt").write_bytes(content)
    public = keys[0].public_key().public_bytes(encodings.PEM, serialization.PublicFormat.PKCS1)
    project.write({"public.txt": public.decode(), "zeros.csv": "0,0,1"})
    assert project.upload() == {"depot.py", "public.txt", "zeros.csv"}
    assert "0.txt" in project.upload({"login": "0.txt"})


def test_credentials_inside_this_package_stay_behind(project, monkeypatch):
    project.write(
        {"../own/a/login": "-----BEGIN PRIVATE KEY-----", "../own/credentials.py": "", "../own/a.csv": ""}
    )
    monkeypatch.setattr(packing, "OWN_PACKAGE", project.folder.with_name("own"))
    project.upload()
    assert project.runtime_env["excludes"] == ["*.pyc", "/a/login"]


def test_links_are_followed_but_not_in_circles(project):
    project.write({"../outside/a.csv": "1"})
    (project.folder / "data").symlink_to("../outside")
    (project.folder / "data" / "again").symlink_to(".")
    (project.folder / "broken").symlink_to("nowhere")
    assert project.upload() == {"depot.py", "data/a.csv"}


def test_programs_stay_executable(project):
    project.write({"engine": "#!/bin/sh"})
    (project.folder / "engine").chmod(0o755)
    project.upload()
    assert os.access(project.work / "engine", os.X_OK)


@pytest.mark.usefixtures("small_limit")
@pytest.mark.parametrize("files", [{"days/2/3.csv": 99 * KIB}, {f"days/{day}": "" for day in range(30)}])
def test_folder_beyond_the_limit_is_refused_until_its_largest_part_is_ignored(project, files):
    project.write({"a.txt": "1", **files})
    with pytest.raises(ConfigurationError, match=r"exceeds 100 KiB\. The largest parts in .* are 'days', "):
        project.upload()
    project.write({".rayignore": "days"})
    assert project.upload() == {"depot.py", "a.txt"}


@pytest.mark.usefixtures("small_limit")
@pytest.mark.parametrize("folder", ["project", "outside"])
def test_data_files_are_uploaded_from_anywhere_while_they_fit(project, folder):
    project.write({f"../{folder}/small.csv": 50 * KIB, f"../{folder}/large.csv": 70 * KIB})
    small, large = (str(project.folder.with_name(folder) / f"{name}.csv") for name in ("small", "large"))
    project.upload(files=[large, small])
    assert [file.name for file in project.work.parent.rglob("*.csv")] == ["small.csv"]
    assert f"because of the size limit: {large!r}" in project.summary
    assert f"compared with each node's own copy: {large!r}" in project.summary


@pytest.mark.parametrize("folder", ["src", "../outside"])
def test_module_on_the_import_path_travels_with_its_data(project, monkeypatch, folder):
    project.write({f"{folder}/yard.py": "", f"{folder}/fee.txt": "1"})
    monkeypatch.syspath_prepend(project.folder / folder)
    project.upload(factory="yard.Yard")
    on_worker = project.work / project.runtime_env["env_vars"]["PYTHONPATH"]
    assert {file.name for file in on_worker.iterdir()} == {"yard.py", "fee.txt"}


def test_helper_in_a_neighbouring_folder_travels_too(project, monkeypatch):
    project.write({"../outside/common.py": ""})
    monkeypatch.syspath_prepend(project.folder.with_name("outside"))
    importlib.import_module("common")
    assert {name.rpartition("/")[2] for name in project.upload()} == {"depot.py", "common.py"}


def test_home_folder_gives_only_the_subfolder_with_the_code(project, monkeypatch):
    project.write({"yard/yard.py": "", "yard/fee.txt": "1", "taxes.pdf": ""})
    monkeypatch.setenv("HOME", str(project.folder))
    monkeypatch.syspath_prepend(project.folder / "yard")
    assert project.upload(factory="yard.Yard") == {"yard/yard.py", "yard/fee.txt"}


@pytest.mark.parametrize("home", [".", "me"])
def test_home_folder_and_those_above_it_give_only_the_code_and_the_named_files(project, monkeypatch, home):
    project.write(
        dict.fromkeys(["taxes.pdf", "me/taxes.pdf", "fee.txt", "yard/__init__.py", "yard/map.csv"], "")
    )
    monkeypatch.setenv("HOME", str(project.folder / home))
    sent = project.upload({"file": "fee.txt"}, factory="yard.Yard")
    assert sent == {"fee.txt", "yard/__init__.py", "yard/map.csv"}
    assert "taxes" not in project.summary
    for text in ("~", str(project.folder), "./*.txt"):
        with pytest.raises(ConfigurationError, match="the home folder is never uploaded whole"):
            project.upload({"folder": text})


def test_home_folder_is_not_uploaded_through_a_link_or_a_module_in_it(project, monkeypatch):
    project.write({"../outside/taxes.pdf": "", "../outside/common.py": ""})
    monkeypatch.setenv("HOME", str(home := project.folder.with_name("outside")))
    (project.folder / "mine").symlink_to(home)
    monkeypatch.syspath_prepend(home)
    importlib.import_module("common")
    assert {name.rpartition("/")[2] for name in project.upload()} == {"depot.py", "common.py"}


def test_script_that_defines_the_simulator_brings_its_folder(project, monkeypatch):
    project.write({"script.py": "", "fee.txt": "1"})
    script = types.ModuleType("__main__")
    script.__file__ = "script.py"
    monkeypatch.setitem(sys.modules, "__main__", script)
    assert "fee.txt" in project.upload(factory="__main__.Depot")


def test_ray_job_keeps_its_working_directory_modules_and_import_path(project, monkeypatch):
    copy = project.folder / "working_dir_files" / "_ray_pkg_1"
    project.write({copy / "src" / "yard.py": ""})
    monkeypatch.chdir(copy)
    monkeypatch.syspath_prepend(copy / "src")
    job = {"working_dir": "gcs://a.zip", "py_modules": ["gcs://b.zip"], "env_vars": {"PYTHONPATH": "/opt"}}
    monkeypatch.setenv(JOB_CONFIG_VARIABLE, json.dumps({"runtime_env": job}))
    project.upload(factory="yard.Yard")
    assert "working_dir" not in project.runtime_env
    assert project.summary.startswith("Uploaded camac-dra, the job's folder")
    assert project.runtime_env["py_modules"][0] == "gcs://b.zip"
    assert project.runtime_env["py_modules"][1].endswith("camac_dra")
    assert project.runtime_env["env_vars"] == {"PYTHONPATH": f"src{os.pathsep}/opt"}
