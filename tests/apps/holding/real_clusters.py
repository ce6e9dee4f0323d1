"""One interface to the users of a real Slurm and of a real Kubernetes, and a virtual clock for both."""

import math
import time
import uuid
from dataclasses import replace

from camac_dra.apps.holding.schedulers.scheduler import Job, JobState, Listing, Scheduler
from tests import real_slurm
from tests.apps.holding import kubernetes_jobs
from tests.apps.plants.kubernetes_teams import Team
from tests.real_kubernetes import ControlPlane, eventually

SLOTS = 8  # jobs that run at once
SIZE = real_slurm.CPUS // SLOTS


class SlurmUsers:
    plant = "slurm:"

    def __init__(self, slurm: real_slurm.Slurm) -> None:
        self._slurm = slurm

    def submit(self, name: str, team: int, limit: float, patience: float) -> None:
        mark = (f"--begin=now+{patience:.0f}", "--comment=can-wait")
        options = (f"--job-name={name}", f"--cpus-per-task={SIZE}", f"--time={limit / 60:.0f}", *mark)
        self._slurm.submit(*options, user=list(real_slurm.ACCOUNTS)[team])

    def start(self, job: Job) -> None:
        """Slurm chooses and starts jobs itself."""

    def finish(self, job: Job) -> None:
        self._slurm.run("scancel", f"--name={job.name}")

    def run_out_patience(self, job: Job) -> None:
        """Bring the latest release close, and wait until Slurm has started the job by itself."""
        listing = ("squeue", "--noheader", "--format=%i", f"--name={job.name}")
        self._slurm.run("scontrol", "update", f"JobId={self._slurm.run(*listing).strip()}", "StartTime=now+2")
        eventually(lambda: self._slurm.run(*listing, "--states=RUNNING"))


class KubernetesUsers:
    """They also stand in for the missing nodes."""

    plant = "kubernetes-jobs:"

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self.teams = {team.name: team for team in (Team(plane, name, ()) for name in ("maps", "ads"))}

    def submit(self, name: str, team: int, limit: float, patience: float) -> None:
        label = f"{patience:.0f}s"
        kubernetes_jobs.submit(
            [*self.teams.values()][team], name, label, SIZE, activeDeadlineSeconds=int(limit)
        )

    def start(self, job: Job) -> None:
        kubernetes_jobs.start(self.teams[job.team], job.name)

    def finish(self, job: Job) -> None:
        kubernetes_jobs.finish(self.teams[job.team], job.name)

    def run_out_patience(self, job: Job) -> None:
        """Move the latest release into the past, and run the CronJob once."""
        self.teams[job.team].patch(
            f"jobs/{job.name}", {"metadata": {"labels": {kubernetes_jobs.PATIENCE: "0.1s"}}}
        )
        kubernetes_jobs.run_cronjob(self._plane).check_returncode()


class FastMotion:
    """Shows a real scheduler's jobs whose names have the ``prefix``, dating each new event to ``now``."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.now = 0.0
        self.prefix = f"day-{uuid.uuid4().hex[:6]}-"
        self._scheduler = scheduler
        self._real: dict[str, Job] = {}
        self._times: dict[tuple[str, str], float] = {}

    def read(self) -> Listing:
        self._real = {job.id: job for job in self._scheduler.read().jobs if job.name.startswith(self.prefix)}
        return Listing([self._redate(job) for job in self._real.values()], SLOTS * SIZE)

    def release(self, jobs: list[Job]) -> dict[str, str]:
        return self._scheduler.release([self._real[job.id] for job in jobs])

    def jobs(self, *states: JobState) -> list[Job]:
        return [job for job in self.read().jobs if job.state in states]

    def let_a_second_pass(self, job: Job) -> None:
        """Wait until a job has really run, since Slurm's jobs of 0 s are not listed."""
        eventually(lambda: time.time() > self._real[job.id].start + 1.1)

    def _redate(self, job: Job) -> Job:
        events = [name for name in ("submit", "start", "end") if math.isfinite(getattr(job, name))]
        times = {name: self._times.setdefault((job.id, name), self.now) for name in events}
        patience = round(job.deadline - job.submit, -2)  # sbatch and its server read the clock separately
        return replace(job, deadline=times["submit"] + patience, **times)
