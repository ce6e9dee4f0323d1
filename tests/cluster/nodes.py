"""A Ray cluster of several real nodes on this machine, made by ``tests/tools/nodes.sh``.

The project is in ``~/camac-dra`` on node 1 only, and the nodes share no folder.
"""

import os
import re
import secrets
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from tests.tools import forked_worker

ROOT = Path(__file__).resolve().parents[2]
SCRIPT = ROOT / "tests" / "tools" / "nodes.sh"
HEAD = "10.77.0.1:6379"
SETTINGS = dict(re.findall(r"^export (\w+)=(\w+)$", (ROOT / "cluster" / "env.sh").read_text(), re.MULTILINE))
METRICS = "RAY_enable_metrics_collection"
BESIDE_OTHER_TESTS = {
    "RAY_worker_niceness": "0",  # at Ray's default of 15, workers would starve
    "RAY_event_stats": "0",
    # Every job ships its code, so it cannot use the workers that Ray starts in advance.
    "RAY_enable_worker_prestart": "0",
    "RAY_prestart_worker_first_driver": "0",
}
PROJECT = "camac-dra"  # in the home folder
FORK_SERVER = "tmp/fork_server"  # on a node's disk
FORKED_PYTHON = f"python /{FORK_SERVER}/forked_worker.py"  # takes -m MODULE
WITHOUT_CLOUD_QUERIES = (
    f"RAY_START_HOOK=camac_dra.cluster.ray_internals.drop_dashboard_process PYTHONPATH=/root/{PROJECT}"
)


def why_unavailable() -> str | None:
    """Return the reason why nodes cannot be created on this machine, or None if they can."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "needs root on Linux, to create network namespaces"
    missing = [name for name in ("ip", "unshare", "nsenter", "pgrep") if shutil.which(name) is None]
    return f"needs {', '.join(missing)}: install iproute2, util-linux and procps" if missing else None


def eventually[Result](condition: Callable[[], Result], seconds: float = 120.0) -> Result:
    """Poll ``condition()`` and return its first truthy result, or raise `TimeoutError`."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"the condition still returned {result!r} after {seconds:g} s")
        time.sleep(0.2)
    return result


class Nodes:
    """Machines numbered from 1, at 10.77.0.1, .2 and so on; make them with `nodes`."""

    def __init__(self, base: Path) -> None:
        self._base = base
        script_variables = {
            "BASE": base,
            "VENV": sys.prefix,
            "HIDE": ROOT,
            "PREFIX": f"camac{secrets.token_hex(3)}n",
        }
        inherited = {
            name: value for name, value in os.environ.items() if not name.startswith(("RAY_", "AWS_"))
        }
        # Commands get the cluster's settings, but must detect its token mode, and may record metrics.
        shared = {name: value for name, value in SETTINGS.items() if name not in ("RAY_AUTH_MODE", METRICS)}
        shared |= {"OMP_NUM_THREADS": "1", **BESIDE_OTHER_TESTS}
        self._variables = inherited | shared | {k: str(v) for k, v in script_variables.items()}
        self._started: dict[int, tuple[str, Mapping[str, str]]] = {}  # how Ray was started on each

    def do(self, *arguments: object) -> None:
        """Run ``tests/tools/nodes.sh`` with these arguments, such as ``do("cut", 2)``."""
        subprocess.run([SCRIPT, *map(str, arguments)], env=self._variables, check=True, timeout=120)

    def home(self, node: int = 1) -> Path:
        """Return the host path of a node's home folder."""
        return self._base / f"n{node}" / "root"

    def install(self, node: int) -> None:
        """Copy the project to a node."""
        for name in ("camac_dra", "rllib_configs", "cluster", "experiments"):
            shutil.copytree(ROOT / name, self.home(node) / PROJECT / name, dirs_exist_ok=True)
        shutil.copy(ROOT / ".rsync-exclude", self.home(node) / PROJECT)

    def use_fork_server(self, node: int, folder: Path | None) -> None:
        """Make `start_ray` and `FORKED_PYTHON` on a node use the `tests.fork_server` in ``folder``."""
        if folder is None:
            self._fork_server(node).mkdir()
            shutil.copy(forked_worker.__file__, self._fork_server(node))
        else:
            shutil.copytree(folder, self._fork_server(node), copy_function=os.link)

    @contextmanager
    def new_interpreters(self, node: int) -> Iterator[None]:
        """Make Ray on a node start its processes without the fork server during the block."""
        address = self._fork_server(node) / forked_worker.SOCKET
        hidden = address.rename(address.with_name("hidden"))
        try:
            yield
        finally:
            hidden.rename(address)

    def _fork_server(self, node: int) -> Path:
        return self._base / f"n{node}" / FORK_SERVER

    def start(self, node: int, command: str, log: Path, **variables: str) -> subprocess.Popen[bytes]:
        """Start a shell command on a node, in its copy of the project if any; output goes to ``log``."""
        arguments = [str(SCRIPT), "sh", str(node), "bash", "-c", f"cd {PROJECT} 2>/dev/null; {command}"]
        with log.open("wb") as file:
            return subprocess.Popen(
                arguments, env=self._variables | variables, stdin=subprocess.DEVNULL, stdout=file, stderr=file
            )

    def run(self, node: int, command: str, seconds: float = 280.0, **variables: str) -> tuple[int, str]:
        """Run a shell command as `start` does; return its exit code and output."""
        with tempfile.NamedTemporaryFile(dir=self._base) as log:
            process = self.start(node, command, Path(log.name), **variables)
            try:
                return process.wait(seconds), log.read().decode()
            except subprocess.TimeoutExpired:
                process.kill()
                return process.wait(), log.read().decode()

    def start_ray(self, options: Mapping[int, str], **variables: str) -> None:
        """Start Ray on the given nodes, with extra ``ray start`` options per node. Node 1 is the head."""
        self._started |= {node: (extra_options, variables) for node, extra_options in options.items()}
        if 1 in options:
            self._start_ray(1)
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._start_ray, options.keys() - {1}))

    def restart(self, node: int) -> None:
        """Boot a node again and start Ray with its previous options."""
        self.do("boot", node)
        self._start_ray(node)

    def _start_ray(self, node: int) -> None:
        extra_options, variables = self._started[node]
        role = (
            "--head --port=6379 --include-dashboard=false --no-monitor" if node == 1 else f"--address={HEAD}"
        )
        size = "--num-cpus=2 --memory=4000000000 --object-store-memory=300000000"
        quiet = "--include-log-monitor=false"  # it polls the workers' logs, which no driver prints
        light_ray = f"python /{FORK_SERVER}/light_ray.py ray.scripts.scripts"
        hooked_ray = f"env {WITHOUT_CLOUD_QUERIES} ray" if node == 1 else "ray"
        ray = light_ray if (self._fork_server(node) / "light_ray.py").exists() else hooked_ray
        env = shlex.join(["env", *(f"{name}={value}" for name, value in variables.items())])
        options = f"{role} --node-ip-address=10.77.0.{node} {size} {quiet} {extra_options}"
        code, output = self.run(node, f"cd; {env} {ray} start {options}", 120.0, **SETTINGS)
        if code:
            raise RuntimeError(f"Ray did not start on node {node}: {output}")


@contextmanager
def nodes(count: int = 3, fork_server: Path | None = None) -> Iterator[Nodes]:
    """Boot ``count`` nodes without Ray, and remove them on exit.

    ``fork_server`` is the folder of a running `tests.fork_server`.
    """
    created = Nodes(Path(tempfile.mkdtemp(prefix="nodes")))
    try:
        created.do("up", count)
        created.install(1)
        for node in range(1, count + 1):
            created.use_fork_server(node, fork_server)
        yield created
    finally:
        created.do("down")
