"""``install_torch.py`` with the real pip, empty wheels, and a loopback server in place of PyTorch's index."""

import functools
import importlib.metadata
import importlib.util
import os
import re
import subprocess
import sys
import threading
import venv
import zipfile
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path
from types import SimpleNamespace

import pytest

import install_torch

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="builds differ only on Linux")

ROOT = Path(install_torch.__file__).parent
DEFAULT = install_torch.locked_version()
CPU = f"{DEFAULT}+cpu"


def write_wheel(folder, name, version, requires=()):
    folder.mkdir(parents=True, exist_ok=True)
    metadata = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}"]
    metadata += [f"Requires-Dist: {other}" for other in requires]
    info = f"{name}-{version}.dist-info"
    with zipfile.ZipFile(folder / f"{name}-{version}-py3-none-any.whl", "w") as wheel:
        wheel.writestr(f"{info}/METADATA", "\n".join(metadata))
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any")
        wheel.writestr(f"{info}/RECORD", f"{info}/METADATA,,\n{info}/WHEEL,,\n{info}/RECORD,,\n")


class IndexHandler(SimpleHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append(self.path)
        if self.server.down:
            self.send_error(503)
        else:
            super().do_GET()


@pytest.fixture
def index(tmp_path):
    """Serve a CPU build, and a newer version of its dependency that must not be installed."""
    folder = tmp_path / "index"
    write_wheel(folder / "torch", "torch", CPU, ["dependency"])
    write_wheel(folder / "dependency", "dependency", "99")
    with HTTPServer(("127.0.0.1", 0), functools.partial(IndexHandler, directory=folder)) as server:
        server.requests = []
        server.down = False
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


class Machine:
    """An empty virtual environment without a driver, whose only configured source is a folder."""

    def __init__(self, folder, index, monkeypatch):
        venv.create(folder / "venv", symlinks=True)
        self.python = folder / "venv" / "bin" / "python"
        self.packages = next((folder / "venv").glob("lib/python*/site-packages"))
        (self.packages / "pip").symlink_to(Path(importlib.util.find_spec("pip").origin).parent)
        self.sources = folder / "sources"
        write_wheel(self.sources / "torch", "torch", DEFAULT, ["dependency"])
        write_wheel(self.sources / "dependency", "dependency", "1")
        self.index_url = f"http://127.0.0.1:{index.server_port}"

        for name in list(os.environ):
            if name.startswith("PIP_") or name.lower().endswith("_proxy"):
                monkeypatch.delenv(name)
        monkeypatch.setenv("PATH", str(self.python.parent))  # pip would ask other tools for their versions
        monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
        monkeypatch.setenv("PIP_INDEX_URL", self.sources.as_uri())
        monkeypatch.setenv("PIP_FIND_LINKS", f"{self.sources / 'torch'} {self.sources / 'dependency'}")
        monkeypatch.setenv("PIP_NO_CACHE_DIR", "1")
        monkeypatch.setattr(sys, "executable", str(self.python))
        monkeypatch.setattr(install_torch, "installed_version", lambda: self.installed().get("torch"))
        self.cuda = None
        monkeypatch.setattr(install_torch, "driver_cuda_version", lambda: self.cuda)

    def installed(self):
        found = map(importlib.metadata.PathDistribution, self.packages.glob("*.dist-info"))
        return {package.name: package.version for package in found}

    def preinstall(self, version):
        write_wheel(self.python.parent, "torch", version)
        with zipfile.ZipFile(next(self.python.parent.glob("*.whl"))) as wheel:
            wheel.extractall(self.packages)

    def install_torch(self, *arguments):
        install_torch.main(["--cpu-index", self.index_url, *arguments])

    def install_requirements(self):
        command = [self.python, "-m", "pip", "install", "--disable-pip-version-check", f"torch=={DEFAULT}"]
        subprocess.run(command, check=True, timeout=60)


@pytest.fixture
def machine(tmp_path, index, monkeypatch):
    return Machine(tmp_path, index, monkeypatch)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cuda", "build", "before", "expected"),
    [
        (None, "auto", None, CPU),
        (13, "auto", None, DEFAULT),
        (13, "cpu", "2.9.0+cpu", CPU),
        (None, "gpu", CPU, DEFAULT),
    ],
)
def test_configured_pip_sources_are_preferred_to_the_cpu_index(machine, index, cuda, build, before, expected):
    write_wheel(machine.sources / "torch", "torch", CPU)
    if before:
        machine.preinstall(before)
    machine.cuda = cuda
    machine.install_torch("--build", build)
    assert machine.installed() == {"torch": expected}
    assert index.requests == []


@pytest.mark.slow
def test_cpu_index_supplies_only_torch_and_not_its_dependencies(machine, index):
    machine.install_torch()
    machine.install_requirements()
    assert machine.installed() == {"torch": CPU, "dependency": "1"}
    assert all(path.startswith("/torch/") for path in index.requests)


@pytest.mark.slow
def test_installer_warns_about_the_download_size_when_the_cpu_index_is_down(machine, index, capsys):
    index.down = True
    machine.install_torch()
    assert index.requests == ["/torch/"]
    assert machine.installed() == {}
    assert re.search(r"No matching distribution.*default build.* \d GB", capsys.readouterr().err)


@pytest.mark.slow
def test_a_failed_installation_is_not_mistaken_for_a_missing_wheel(machine, index, monkeypatch):
    write_wheel(machine.sources / "torch", "torch", CPU)
    monkeypatch.setenv("PIP_PREFIX", str(machine.python))  # a file, so that nothing can be written below it
    with pytest.raises(SystemExit, match="could not install torch"):
        machine.install_torch()
    assert index.requests == []


@pytest.mark.slow
def test_a_missing_gpu_build_is_an_error(machine):
    next(machine.sources.glob("torch/*.whl")).unlink()
    with pytest.raises(SystemExit, match="--build cpu"):
        machine.install_torch("--build", "gpu")


@pytest.mark.slow
@pytest.mark.parametrize("build", ["auto", "cpu", "gpu"])
@pytest.mark.parametrize("version", [DEFAULT, f"{DEFAULT}+cu130", "2.9.0+rocm6.4"])
def test_an_installed_gpu_build_is_never_replaced(machine, version, build, capsys):
    machine.preinstall(version)
    machine.install_torch("--build", build)
    assert machine.installed() == {"torch": version}
    output = capsys.readouterr().out
    assert ("make distclean" in output) == (build == "cpu")
    assert ("would replace it" in output) == (not version.startswith(DEFAULT))


@pytest.mark.slow
def test_installed_cpu_build_is_kept_even_with_an_nvidia_driver(machine):
    machine.preinstall(CPU)
    machine.cuda = 13
    machine.install_torch()
    assert machine.installed() == {"torch": CPU}


@pytest.mark.slow
@pytest.mark.parametrize("platform", ["darwin", "win32"])
def test_nothing_is_installed_on_macos_and_windows(machine, index, platform, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", platform)
        machine.install_torch()
        with pytest.raises(SystemExit, match="only for Linux"):
            machine.install_torch("--build", "gpu")
    assert machine.installed() == {}
    assert index.requests == []


@pytest.mark.parametrize(
    ("libcuda", "nvidia_smi", "expected"),
    [
        (12040, "exit 9", 12),
        (13000, "echo 535.216.01", 13),  # a container with NVIDIA's forward compatibility package
        (None, "echo 580.65.06", 13),
        (None, "echo 575.57.08", 12),
        (None, "echo 470.256.02", 11),
        (None, "exit 9", None),
        (None, None, None),
    ],
)
def test_the_driver_is_read_from_libcuda_or_nvidia_smi(libcuda, nvidia_smi, expected, tmp_path, monkeypatch):
    def get_version(reference):
        reference._obj.value = libcuda
        return 0

    def load(name):
        if libcuda is None:
            raise OSError(name)
        return SimpleNamespace(cuDriverGetVersion=get_version)

    if nvidia_smi:
        (tmp_path / "nvidia-smi").write_text(f"#!/bin/sh\n{nvidia_smi}\n")
        (tmp_path / "nvidia-smi").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(install_torch.ctypes, "CDLL", load)
    assert install_torch.driver_cuda_version() == expected


@pytest.mark.parametrize("cuda", [11, 12])
def test_an_older_driver_gets_the_cpu_build_and_the_ways_to_its_gpu(cuda, monkeypatch, capsys):
    installed = []
    monkeypatch.setattr(install_torch, "install", installed.append)
    monkeypatch.setattr(install_torch, "installed_version", lambda: None)
    monkeypatch.setattr(install_torch, "driver_cuda_version", lambda: cuda)
    install_torch.main([])
    assert installed == [f"torch=={CPU}"]
    note = capsys.readouterr().err
    assert "580" in note
    assert ("whl/cu126" in note) == (cuda == 12)
    with pytest.raises(SystemExit, match="580"):
        install_torch.main(["--build", "gpu"])


@pytest.mark.slow
def test_the_script_needs_only_the_standard_library():
    subprocess.run([sys.executable, "-I", "-S", install_torch.__file__, "--help"], check=True, timeout=60)


@pytest.mark.slow
def test_make_installs_torch_first_and_reinstalls_when_the_build_changes(tmp_path):
    python = tmp_path / "bin" / "python"
    python.parent.mkdir()
    python.write_text('#!/bin/sh\necho "$@"\n')
    python.chmod(0o755)

    def make(*variables):
        command = ["make", "install", f"VENV={tmp_path}", *variables]
        return subprocess.check_output(command, cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True)

    assert re.search(r"(?s)install_torch.py --build auto.*-r requirements.txt", make())
    assert "install_torch.py" not in make()
    assert re.search(r"(?s)install_torch.py --build gpu.*-r requirements.txt", make("TORCH_BUILD=gpu"))


@pytest.mark.slow
@pytest.mark.parametrize(("platform", "build"), [("cpu", "cpu"), ("gpu", "gpu"), ("cu128", "gpu")])
def test_docker_platform_argument_selects_the_torch_build(platform, build, tmp_path):
    (tmp_path / "python").write_text('#!/bin/sh\necho "$@"\n')
    (tmp_path / "python").chmod(0o755)
    stage = (ROOT / "cluster" / "Dockerfile").read_text().replace("\\\n", "").partition("\nFROM ")[2]
    (script,) = re.findall(r"^RUN (.*install_torch.*)", stage, re.MULTILINE)
    variables = {"PATH": str(tmp_path)}
    if "\nARG PLATFORM=" in stage:  # Docker hides an argument from a stage that does not declare it
        variables["PLATFORM"] = platform
    calls = subprocess.check_output(["/bin/sh", "-c", script], env=variables, text=True)
    assert calls.splitlines()[0] == f"install_torch.py --build {build}"
