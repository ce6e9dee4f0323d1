"""Run an example plant: worker processes that share this machine's cores, limited to their granted CPU time.

Run it with ``python experiments/process_group_plant.py [--steps N]`` to see fair-share allocation, or deploy
trained agents on it with ``python -m camac_dra.run deploy --checkpoint RUN --plant
experiments.process_group_plant.make_plant``. It needs Linux, because CPU time is read from ``/proc``.

It shows the two methods that an adapter for a real system needs: `measure` returns the pending demand, and
`actuate` applies the grants. Here each agent is a process with a queue of jobs, and the only resource is CPU
seconds per step. A process that exhausts its grant is paused until the next step (SIGSTOP, SIGCONT), which
needs no privileges. With ``--shadow``, no process is paused, and the operating system schedules the cores.
"""

import argparse
import multiprocessing
import os
import signal
import threading
import time
from collections.abc import Mapping
from multiprocessing.sharedctypes import Synchronized
from typing import Any

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.coordination.plant import MeasuredPlant, Measurement
from camac_dra.utils.machine import available_cores

JOB_SECONDS = 0.01  # CPU time of one job
GOVERNOR_PERIOD = 0.005  # seconds between checks of the CPU time used
TICKS = os.sysconf("SC_CLK_TCK")


def work(submitted: Synchronized[int], done: Synchronized[int], parent: int) -> None:
    """Run submitted jobs sequentially until the parent process exits."""
    with done.get_lock():
        done.value = 0  # replaces the initial -1 to signal readiness
    while os.getppid() == parent:
        if done.value >= submitted.value:
            time.sleep(0.002)
            continue
        end = time.process_time() + JOB_SECONDS
        while time.process_time() < end:
            pass
        with done.get_lock():
            done.value += 1


def cpu_seconds(pid: int) -> float:
    """Return the CPU time that a process has used."""
    with open(f"/proc/{pid}/stat") as file:
        fields = file.read().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS


class ProcessGroupPlant(MeasuredPlant):
    """N worker processes that share the cores of this machine; capacity is in CPU seconds per step."""

    def __init__(
        self,
        config: EnvironmentConfig | Mapping[str, Any],
        interval: float = 0.5,
        load: float = 0.9,
        seed: int = 0,
    ) -> None:
        """Start one worker per agent. Jobs arrive randomly, at a mean rate of ``load`` times the capacity."""
        context = multiprocessing.get_context("spawn")  # forks of threaded processes hang
        section = (
            config if isinstance(config, EnvironmentConfig) else EnvironmentConfig.model_validate(config)
        )
        self._submitted = [context.Value("q", 0) for _ in range(section.num_agents)]
        self._done = [context.Value("q", -1) for _ in range(section.num_agents)]
        self._rng = np.random.default_rng(seed)
        self._load = load
        self._capacity = 0.0
        arguments = zip(self._submitted, self._done, strict=True)
        self._workers = [
            context.Process(target=work, args=(*pair, os.getpid()), daemon=True) for pair in arguments
        ]
        for worker in self._workers:
            worker.start()
        while any(done.value < 0 for done in self._done) and all(
            worker.is_alive() for worker in self._workers
        ):
            time.sleep(0.01)
        self._budgets = [0.0] * section.num_agents  # CPU time up to which each may run
        self._closing = threading.Event()
        self._governor = threading.Thread(target=self._govern, name="governor", daemon=True)
        self._capacity = float(next(iter(section.resource_limits.values())))
        self._used = self._cpu_seconds()
        super().__init__(section, interval)

    def measure(self) -> Measurement:
        """Submit this step's jobs, and return the CPU time that each worker's unfinished jobs need."""
        mean = self._load * self._capacity / JOB_SECONDS / len(self._workers)
        for submitted, jobs in zip(self._submitted, self._rng.poisson(mean, len(self._workers)), strict=True):
            submitted.value += int(jobs)
        waiting = [s.value - d.value for s, d in zip(self._submitted, self._done, strict=True)]
        before = self._used
        self._used = self._cpu_seconds()
        return Measurement(np.array(waiting, float)[:, None] * JOB_SECONDS, used=self._used - before)

    def actuate(self, grants: np.ndarray) -> None:
        """Set each worker's CPU budget to its grant, counted from now."""
        for index, (worker, grant) in enumerate(zip(self._workers, grants[:, 0].tolist(), strict=True)):
            assert worker.pid is not None
            self._budgets[index] = cpu_seconds(worker.pid) + grant
        if not self._governor.ident:
            self._governor.start()

    def close(self) -> None:
        """Terminate the workers."""
        self._closing.set()
        if self._governor.is_alive():
            self._governor.join(timeout=5.0)
        for worker in self._workers:
            worker.kill()
            worker.join(timeout=5.0)
        super().close()

    @property
    def finished_jobs(self) -> list[int]:
        """The number of jobs that each worker has finished."""
        return [done.value for done in self._done]

    def _cpu_seconds(self) -> np.ndarray:
        """Return the CPU time (N, 1) that each worker has used."""
        return np.array([[cpu_seconds(worker.pid)] for worker in self._workers if worker.pid is not None])

    def _govern(self) -> None:
        """Pause workers that have exhausted their budget, and resume the others.

        Only this thread sends these signals. Otherwise, a pause decided before a new grant could outlast it.
        """
        while not self._closing.wait(GOVERNOR_PERIOD):
            for worker, budget in zip(self._workers, self._budgets, strict=True):
                assert worker.pid is not None
                if worker.is_alive():
                    spent = cpu_seconds(worker.pid) >= budget
                    os.kill(worker.pid, signal.SIGSTOP if spent else signal.SIGCONT)


def make_plant(config: EnvironmentConfig, seed: int) -> ProcessGroupPlant:
    """Return the plant for ``deploy --plant``."""
    return ProcessGroupPlant(config, seed=seed)


def example_config(num_agents: int, interval: float) -> EnvironmentConfig:
    """Return a configuration in which ``num_agents`` workers share this machine's cores."""
    cores = available_cores()
    return EnvironmentConfig.model_validate(
        {
            "num_agents": num_agents,
            "num_resources": 1,
            "resource_limits": {"cpu_seconds": 0.8 * cores * interval},
            "backlog_limit": None,
        }
    )


def main() -> None:
    """Run the workers with fair-share allocation, and print their demand and grants."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--steps", type=int, default=10, help="Run this number of steps (default: 10).")
    options = parser.parse_args()
    plant = ProcessGroupPlant(example_config(4, 0.5))
    try:
        for _ in range(options.steps):
            state = plant.observe()
            outcome = plant.apply(plant.allocate(np.minimum(state.askable, state.fair_share)))
            shown = "  ".join(
                f"{need:.2f}>{got:.2f}"
                for need, got in zip(outcome.demand[:, 0], outcome.grants[:, 0], strict=True)
            )
            print(f"CPU seconds needed > granted:  {shown}   jobs done: {plant.finished_jobs}")
    finally:
        plant.close()


if __name__ == "__main__":
    main()
