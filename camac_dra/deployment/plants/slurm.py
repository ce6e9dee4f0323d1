"""Release Slurm jobs that were submitted with ``--begin=now+12hours --comment=can-wait``.

The only write moves a begin time to now. Slurm enforces that time itself, so no job depends on this process.
"""

from __future__ import annotations

import logging
import math
import os
import re
import secrets
import subprocess
import textwrap
import time
from collections.abc import Sequence

from camac_dra.deployment.plants.scheduler import RELEASABLE, Job, Listing
from camac_dra.deployment.plants.squeue import collect_jobs, parse_rows, row_format
from camac_dra.utils.errors import ConfigurationError, PlantError

logger = logging.getLogger(__name__)

TIMEOUT = 60.0  # seconds for one read, or for all writes of a release
_BATCH_CHARACTERS = 8000  # of job addresses in one command
_USER_DEFAULTS = ("SQUEUE_", "SINFO_", "SCONTROL_", "SLURM_CLUSTERS")  # prefixes of environment variables


class SlurmScheduler:
    """The `Scheduler` of the local Slurm cluster.

    Root, Slurm's own user and operators release everybody's jobs. Other users release their own.
    """

    unit = "CPUs"

    def __init__(self, target: str, *, shadow: bool = False) -> None:
        if target:
            raise ConfigurationError(
                f"--plant slurm: takes nothing after the colon, got {target!r}. "
                "To choose another cluster, set SLURM_CONF."
            )
        self._shadow = shadow
        self._held: dict[str, str] = {}  # addresses by job id
        try:
            self._owner = _restricted_user()
            self.read()
        except PlantError as error:
            raise ConfigurationError(
                f"--plant slurm: needs a host where Slurm's commands work. {error}"
            ) from error

    def read(self) -> Listing:
        """List the jobs with one ``squeue``, and count the CPUs with one ``sinfo``."""
        return Listing(self._read_jobs(), _capacity())

    def release(self, jobs: Sequence[Job]) -> dict[str, str]:
        """Move begin times to now, and return by job id why any job is still held."""
        if self._shadow:
            raise PlantError("Slurm jobs cannot be released with --shadow.")
        # Moving a begin time that has passed would reset the job's age.
        addresses = [
            self._held.pop(job.id) for job in jobs if job.id in self._held and job.deadline > time.time()
        ]
        batches = textwrap.wrap(
            " ".join(addresses), _BATCH_CHARACTERS, break_long_words=False, break_on_hyphens=False
        )
        deadline = time.monotonic() + TIMEOUT
        causes: dict[str, str] = {}  # by address
        for batch in map(str.split, batches):
            try:
                _run("scontrol", "update", f"JobId={','.join(batch)}", "StartTime=now", deadline=deadline)
            except PlantError as error:
                causes |= dict.fromkeys(batch, str(error))
        if causes:
            self._read_jobs()  # scontrol carries on after an error, such as a job that was just cancelled
        return {key: causes[address] for key, address in self._held.items() if address in causes}

    def close(self) -> None:
        """Do nothing, since no connection stays open."""

    def _read_jobs(self) -> list[Job]:
        # squeue escapes nothing. No job name can contain a separator that is new, and hidden from `ps`.
        separator = f"|{secrets.token_hex(6)}"
        options = ("--local", "--all", "--array", "--states=all", "--noheader", "--noconvert")
        text = _run("squeue", *options, SQUEUE_FORMAT2=row_format(separator))
        jobs = list(collect_jobs(parse_rows(text, separator), time.time(), self._owner))
        self._held = {job.id: address for job, address in jobs if job.state in RELEASABLE}
        return [job for job, _ in jobs]


def _restricted_user() -> int | None:
    """Return this user's id, with a warning, unless the user may change everybody's jobs."""
    config = _run("scontrol", "show", "config")
    uid = os.getuid()
    if uid == 0 or re.search(rf"^SlurmUser +=.*\({uid}\)", config, re.MULTILINE):
        return None
    users = _run("scontrol", "show", "assoc_mgr", "flags=users")
    if re.search(rf"^UserName=\S+\({uid}\) .*AdminLevel=(Operator|Administrator)", users, re.MULTILINE):
        return None
    logger.warning("Only your own Slurm jobs will be released. Other users' jobs need AdminLevel=Operator.")
    if re.search(r"^PrivateData +=.*jobs", config, re.MULTILINE):
        logger.warning("Slurm hides other users' jobs (PrivateData), so the queue will be underestimated.")
    return uid


def _capacity() -> float:
    """Count the allocated and idle CPUs. A node is listed once for each of its partitions."""
    text = _run("sinfo", "--local", "--all", "--Node", "--noheader", "--format=%N %C")
    nodes = {
        name: int(allocated) + int(idle) for name, allocated, idle in re.findall(r"(\S+) +(\d+)/(\d+)/", text)
    }
    return float(sum(nodes.values())) or math.inf


def _run(*command: str, deadline: float = math.inf, **variables: str) -> str:
    """Return the output of a Slurm command, which prints Unix times and ignores the user's defaults."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(_USER_DEFAULTS)}
    times = {"SLURM_TIME_FORMAT": "%s", "TZ": "UTC0"}  # a local "now" is ambiguous when clocks go back
    try:
        process = subprocess.run(
            command,
            env=inherited | times | variables,
            check=False,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=min(TIMEOUT, deadline - time.monotonic()),
            start_new_session=True,  # Ctrl-C must not interrupt a release
        )
    except subprocess.TimeoutExpired:
        raise PlantError(f"{command[0]} did not finish within {TIMEOUT:g} s.") from None
    except OSError as error:
        raise PlantError(f"Cannot run {command[0]}: {error.strerror}.") from error
    if process.returncode:
        message = (process.stderr or process.stdout).decode(errors="replace").strip()
        raise PlantError(f"{command[0]} failed: {message[:300]!r}")
    return process.stdout.decode(errors="replace")
