"""Release Slurm jobs that were submitted with ``--begin=now+12hours --comment=can-wait``.

The only write moves a begin time to now. Slurm enforces that time itself, so no job depends on this process.
"""

import logging
import math
import os
import re
import secrets
import subprocess
import textwrap
import time
from collections.abc import Sequence
from contextlib import suppress

from camac_dra.apps.holding.schedulers.scheduler import CPUS, GPUS, RELEASABLE, Job, Listing
from camac_dra.apps.holding.schedulers.squeue import collect_jobs, parse_rows, row_format
from camac_dra.tables.io.sacct import count_gpus
from camac_dra.utils.errors import ConfigurationError, PlantError
from camac_dra.utils.logger import warn_once
from camac_dra.utils.urls import redact

logger = logging.getLogger(__name__)

TIMEOUT = 60.0  # seconds for one read, or for all writes of a release
_BATCH_CHARACTERS = 8000  # of job addresses in one command
_CLUSTER_VARIABLES = ("SLURM_CLUSTERS", "SBATCH_CLUSTERS")
_USER_DEFAULTS = ("SQUEUE_", "SINFO_", "SCONTROL_", *_CLUSTER_VARIABLES)  # prefixes of environment variables


class SlurmScheduler:
    """The `Scheduler` of the local Slurm cluster.

    Root, Slurm's own user and operators release everybody's jobs. Other users release their own.

    Attributes:
        unit: at first GPUs if any job requests some, as in ``plan``. If no job is listed, the nodes decide.
    """

    def __init__(self, target: str, *, shadow: bool = False) -> None:
        if target:
            raise ConfigurationError(
                f"--plant slurm: takes nothing after the colon, got {redact(target)!r}. "
                "To choose another cluster, set SLURM_CONF."
            )
        self._shadow = shadow
        self._held: dict[str, str] = {}  # addresses by job id
        try:
            config = _run("scontrol", "show", "config")
            _check_cluster(config)
            self._owner = _restricted_user(config)
            jobs = self._read_jobs(GPUS)
        except PlantError as error:
            raise ConfigurationError(
                f"--plant slurm: needs a host where Slurm's commands work. {error}"
            ) from error
        has_gpus = any(job.size for job in jobs) if jobs else math.isfinite(_capacity(GPUS))
        self.unit = GPUS if has_gpus else CPUS

    def read(self) -> Listing:
        """List the jobs with one ``squeue``, and count the units with one ``sinfo``."""
        return Listing(self._read_jobs(self.unit), _capacity(self.unit))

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
            self._read_jobs(self.unit)  # scontrol carries on after an error, such as a cancelled job
        return {key: causes[address] for key, address in self._held.items() if address in causes}

    def close(self) -> None:
        """Do nothing, since no connection stays open."""

    def _read_jobs(self, unit: str) -> list[Job]:
        # squeue escapes nothing. No job name can contain a separator that is new, and hidden from `ps`.
        separator = f"|{secrets.token_hex(6)}"
        options = ("--local", "--all", "--array", "--states=all", "--noheader", "--noconvert")
        text = _run("squeue", *options, SQUEUE_FORMAT2=row_format(separator))
        jobs = list(collect_jobs(parse_rows(text, separator), time.time(), self._owner, unit))
        self._held = {job.id: address for job, address in jobs if job.state in RELEASABLE}
        return [job for job, _ in jobs]


def _check_cluster(config: str) -> None:
    """Raise `ConfigurationError` if the user's own commands go to another cluster than ours."""
    local = "".join(re.findall(r"^ClusterName += *(\S+)", config, re.MULTILINE))
    for name in _CLUSTER_VARIABLES:
        if (chosen := os.environ.get(name)) and chosen.lower() != local.lower():
            raise ConfigurationError(
                f"--plant slurm: acts only on the local cluster, {local!r}, but {name} is {chosen!r}. "
                f"Unset {name}, or name one cluster in it and set SLURM_CONF to that cluster's slurm.conf."
            )


def _restricted_user(config: str) -> int | None:
    """Return this user's id, with a warning, unless the user may change everybody's jobs."""
    uid = os.getuid()
    if uid == 0 or re.search(rf"^SlurmUser +=.*\({uid}\)", config, re.MULTILINE):
        return None
    with suppress(PlantError):  # a site may deny this query to ordinary users
        users = _run("scontrol", "show", "assoc_mgr", "flags=users")
        if re.search(rf"^UserName=\S+\({uid}\) .*AdminLevel=(Operator|Administrator)", users, re.MULTILINE):
            return None
    logger.warning("Only your own Slurm jobs will be released. Other users' jobs need AdminLevel=Operator.")
    if re.search(r"^PrivateData +=.*jobs", config, re.MULTILINE):
        logger.warning("Slurm hides other users' jobs (PrivateData), so the queue will be underestimated.")
    return uid


def _capacity(unit: str) -> float:
    """Count the units of working nodes, or return infinity if they are hidden, as by PrivateData."""
    try:
        text = _run("sinfo", "--local", "--all", "--Node", "--noheader", "--format=%N %C %G")
    except PlantError as error:
        warn_once(f"The cluster's size is unknown, so a report estimates it from the jobs. {error}")
        return math.inf
    nodes = {}  # a node is listed once for each of its partitions
    for name, allocated, idle, gres in re.findall(r"(\S+) +(\d+)/(\d+)/\S+ *(\S*)", text):
        if cpus := int(allocated) + int(idle):
            nodes[name] = count_gpus(gres) if unit == GPUS else cpus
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
