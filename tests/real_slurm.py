"""A real Slurm with accounting for tests, provided by the fixture ``slurm``.

It needs root and the programs of ``make install-servers``. Without them, tests are skipped, or fail if ``CI``
is set. Its users are system users that every Debian has.
"""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.real_kubernetes import eventually

SCRIPT = Path(__file__).parent / "tools" / "slurm.sh"
PROGRAMS = ("slurmctld", "slurmd", "slurmdbd", "sbatch", "munged", "mariadbd", "ss")
CPUS, GPUS = 64, 8
ACCOUNTS = {"daemon": "physics", "games": "biology"}  # by user; any other user has no account
OPERATOR = "backup"
CAN_WAIT = ("--begin=now+12hours", "--comment=can-wait")


def why_unavailable() -> str | None:
    """Return why no Slurm can start here, or None if one can."""
    if missing := ", ".join(name for name in PROGRAMS if shutil.which(name) is None):
        return f"needs {missing}: make install-servers"
    return "Slurm needs root" if os.geteuid() else None


class Slurm:
    """Access to a running Slurm, whose settings and logs are in ``folder``."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.conf = folder / "slurm.conf"

    def run(self, *command: str, user: str = "root") -> str:
        """Run a command and return its output; fail with its message if it fails."""
        process = subprocess.run(
            command,
            env={"PATH": os.environ["PATH"], "SLURM_CONF": str(self.conf)},
            user=user,
            cwd="/",
            capture_output=True,
            errors="replace",
            timeout=120,
        )
        assert process.returncode == 0, process.stderr or process.stdout
        return process.stdout

    def submit(self, *options: str, script: str = "sleep 600", user: str = "root") -> str:
        """Submit a job with ``sbatch``, and return its number."""
        command = ["sbatch", "--parsable", "--output=/dev/null", f"--wrap={script}", *options]
        return self.run(*command, user=user).strip()

    def cancel_all(self) -> None:
        """Cancel all jobs, and wait for their end. Slurm still lists them for five minutes."""
        listing = ("squeue", "--all", "--noheader", "--format=%i")
        if jobs := set(re.findall(r"(?m)^\d+", self.run(*listing))):  # without task or component
            self.run("scancel", "--quiet", *jobs)
            eventually(lambda: not self.run(*listing))


@contextmanager
def slurm_cluster(cpus: int = CPUS, gpus: int = GPUS) -> Iterator[Slurm]:
    """Run a Slurm with one node, the `ACCOUNTS` and the `OPERATOR`."""
    with tempfile.TemporaryDirectory(prefix="slurm-", dir="/tmp") as folder:  # other users must reach it
        cluster = Slurm(Path(folder))
        cluster.folder.chmod(0o755)
        try:
            cluster.run(str(SCRIPT), "up", folder, str(cpus), str(gpus))
            add = ("sacctmgr", "--immediate", "add")
            cluster.run(*add, "account", ",".join(ACCOUNTS.values()))
            for user, account in ACCOUNTS.items():
                cluster.run(*add, "user", user, f"Account={account}")
            cluster.run(*add, "user", OPERATOR, "Account=root", "AdminLevel=Operator")
            yield cluster
        finally:
            cluster.run(str(SCRIPT), "down", folder)


@pytest.fixture(scope="session")
def slurm_session() -> Iterator[Slurm]:
    """Start one Slurm for the whole run."""
    if reason := why_unavailable():
        if os.environ.get("CI"):
            pytest.fail(reason, pytrace=False)
        pytest.skip(reason)
    with slurm_cluster() as cluster:
        yield cluster


@pytest.fixture
def slurm(slurm_session: Slurm, monkeypatch: pytest.MonkeyPatch) -> Iterator[Slurm]:
    """Point the environment at the run's Slurm, and cancel the test's jobs afterwards."""
    monkeypatch.setenv("SLURM_CONF", str(slurm_session.conf))
    yield slurm_session
    slurm_session.cancel_all()
