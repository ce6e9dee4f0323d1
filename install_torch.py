"""Install the build of torch that suits this machine. Run this before ``pip install -r requirements.txt``.

On Linux, PyPI's torch needs an NVIDIA driver for CUDA 13. With an older driver or none, this script installs
the CPU build instead, from pip's configured sources or else from PyTorch's index. pip then keeps that build,
and installs its dependencies.
"""

# Only the standard library: nothing else is installed yet.
import argparse
import ctypes
import importlib.metadata
import re
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

REQUIREMENTS = Path(__file__).with_name("requirements.txt")
CPU_INDEX = "https://download.pytorch.org/whl/cpu"
FAIL_FAST = ("--retries", "0", "--timeout", "10")  # a firewall may drop packets silently
CUDA_SIZE = "about 4 GB more disk space than a CPU build"
# The locked version of torch has builds only for this major version of CUDA.
DEFAULT_CUDA = 13
FIRST_DRIVERS = {13: 580, 12: 525}  # by major version of CUDA
LAST_CUDA_12_BUILD = "torch==2.14.1 --index-url https://download.pytorch.org/whl/cu126"


def locked_version() -> str:
    """Return the version of torch in ``requirements.txt``."""
    return re.findall(r"^torch==(\S+)", REQUIREMENTS.read_text(encoding="utf-8"), re.MULTILINE)[0]


def installed_version() -> str | None:
    """Return the installed version of torch with its build, such as ``2.16.0+cpu``, or None."""
    try:
        return importlib.metadata.version("torch")
    except importlib.metadata.PackageNotFoundError:
        return None


def driver_cuda_version() -> int | None:
    """Return the major version of CUDA that the NVIDIA driver supports, or None if none is working.

    A container may have only libcuda or only nvidia-smi. From the latter, drivers before CUDA 12 count as 11.
    """
    with suppress(OSError):
        version = ctypes.c_int()  # 12040 for CUDA 12.4
        if ctypes.CDLL("libcuda.so.1").cuDriverGetVersion(ctypes.byref(version)) == 0 and version.value:
            return version.value // 1000
    with suppress(OSError, subprocess.SubprocessError):
        command = ["nvidia-smi", "--query-gpu=driver_version", "--format=csv,noheader"]
        if found := re.search(rb"(\d{3,})\.\d", subprocess.check_output(command, timeout=60)):
            return max((cuda for cuda, first in FIRST_DRIVERS.items() if int(found[1]) >= first), default=11)
    return None


def pip(command: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run pip without dependencies, so that no other package comes from the source of torch."""
    options = ("--quiet", "--disable-pip-version-check", "--no-deps", "--only-binary", ":all:")
    command_line = [sys.executable, "-m", "pip", command, *options, *arguments]
    return subprocess.run(command_line, stderr=subprocess.PIPE, text=True, errors="replace", check=False)


def install(requirement: str, *source: str) -> str | None:
    """Install a wheel, or return pip's error if the download fails. Exit if the installation fails."""
    with tempfile.TemporaryDirectory() as folder:
        # Download separately, so that a read-only environment is not mistaken for a missing wheel.
        download = pip("download", "--dest", folder, *source, requirement)
        if download.returncode != 0:
            return download.stderr.strip().rpartition("\n")[2]
        (wheel,) = Path(folder).glob("*.whl")
        result = pip("install", "--no-index", str(wheel))
    if result.returncode != 0:
        sys.exit(f"{result.stderr}pip could not install {wheel.name} for {sys.executable}")
    return None


def install_cpu_build(version: str, index: str) -> None:
    """Install the CPU build from the first source that has it, or warn about the default build's size."""
    requirement = f"torch=={version}+cpu"
    print(f"Installing the CPU build of torch {version}", flush=True)
    error = install(requirement) and install(requirement, "--index-url", index, *FAIL_FAST)
    if error is None:
        return
    print(
        f"Could not download {requirement} from pip's configured sources or {index} ({error}). "
        f"pip will install the default build, which includes CUDA and needs {CUDA_SIZE}.",
        file=sys.stderr,
    )


def install_gpu_build(version: str) -> None:
    """Install a GPU build from pip's configured sources, even if they have a CPU build too."""
    print(f"Installing the GPU build of torch {version}, which needs {CUDA_SIZE}", flush=True)
    error = install(f"torch=={version},!={version}+cpu")
    if error is not None:
        sys.exit(
            f"Could not download a GPU build of torch {version} from pip's configured sources ({error}). "
            "Check your connection and `pip config list`, or install the CPU build with --build cpu "
            "(TORCH_BUILD=cpu with make)"
        )


def describe_old_driver(version: str, cuda: int) -> str:
    """Return the ways to use the GPU with a driver that supports only this major version of ``cuda``."""
    advice = (
        f"The NVIDIA driver is too old for CUDA {DEFAULT_CUDA}, which torch {version} needs. To use the GPU, "
        f"update the driver to version {FIRST_DRIVERS[DEFAULT_CUDA]} or later, and install with --build gpu "
        "(TORCH_BUILD=gpu with make)"
    )
    if cuda == 12:
        advice += f". To keep the driver, run `pip install {LAST_CUDA_12_BUILD}`, and then `pip install .`"
    return advice


def install_linux_build(version: str, build: str, cpu_index: str) -> None:
    """Install the ``build`` that fits the driver. Without a driver, ``gpu`` means the default build."""
    cuda = None if build == "cpu" else driver_cuda_version()
    if cuda is None and build != "gpu":
        install_cpu_build(version, cpu_index)
    elif cuda is None or cuda >= DEFAULT_CUDA:
        install_gpu_build(version)
    elif build == "gpu":
        sys.exit(describe_old_driver(version, cuda))
    else:
        print(describe_old_driver(version, cuda), file=sys.stderr)
        install_cpu_build(version, cpu_index)


def should_keep(installed: str, version: str, build: str) -> bool:
    """Return whether to keep the installed torch. Only an outdated or unwanted CPU build is replaced."""
    if not installed.endswith("+cpu"):
        return True
    return installed == f"{version}+cpu" and build != "gpu"


def report_kept(installed: str, version: str, build: str) -> None:
    """Report that torch is kept, with advice if its build or version is not the requested one."""
    print(f"Keeping the installed torch {installed}")
    if build == "cpu" and sys.platform == "linux" and not installed.endswith("+cpu"):
        print("For the CPU build, start from a new environment; with make, run `make distclean` first")
    if installed.partition("+")[0] != version:
        print(f"requirements.txt would replace it with {version}; `pip install .` accepts other versions")


def parse_arguments(arguments: list[str] | None) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--build",
        choices=("auto", "cpu", "gpu"),
        default="auto",
        help="Install this build. The default, auto, selects gpu if this machine has an NVIDIA driver.",
    )
    parser.add_argument(
        "--cpu-index",
        default=CPU_INDEX,
        metavar="URL",
        help=f"Use this mirror instead of {CPU_INDEX}.",
    )
    return parser.parse_args(arguments)


def main(arguments: list[str] | None = None) -> None:
    """Install torch into the environment of the running Python."""
    options = parse_arguments(arguments)
    version = locked_version()
    installed = installed_version()
    if installed is not None and should_keep(installed, version, options.build):
        report_kept(installed, version, options.build)
    elif sys.platform != "linux":
        if options.build == "gpu":
            sys.exit(
                "--build gpu: PyPI has a CUDA build only for Linux; for other systems, see https://pytorch.org"
            )
        print("Nothing to do: pip will install the default build of torch, which has no CUDA on this system")
    else:
        install_linux_build(version, options.build, options.cpu_index)


if __name__ == "__main__":
    main()
