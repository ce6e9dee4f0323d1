"""A pool of Ray actors that are spread over the nodes, and replaced when they are lost."""

import logging
import math
import time
from typing import Any

import ray
from ray.exceptions import ActorDiedError, RayError

from camac_dra.cluster.nodes import free_resources
from camac_dra.cluster.ray_session import in_short
from camac_dra.cluster.ray_settings import ensure_ray
from camac_dra.training.worker_start import constructor_failure
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.exits import with_reported_exits

START_TIMEOUT = 600.0  # seconds to wait for a worker to start
SAMPLE_TIMEOUT = 600.0  # maximum seconds to wait for a fragment
STRAGGLER_TIMEOUT = 5.0  # seconds to wait for a straggler, on top of three times the slowest call so far
TRANSFER_TIMEOUT = 1.0  # seconds to wait for a late result once its worker responds again
UNREACHABLE_TIMEOUT = 20.0  # seconds after which a worker that may still live is replaced
HUNG_TIMEOUT = 600.0  # seconds after which a worker that is stuck in a call is replaced
RESTART_INTERVAL = 30.0  # seconds between attempts to start a failing worker
FREE_CORES_TIMEOUT = 2.0  # seconds to wait for recently ended processes to release their cores
STOP_TIMEOUT = 10.0  # seconds to wait for the environments to close

logger = logging.getLogger(__name__)


class WorkerPool:
    """Base class for a fixed number of workers, each a Ray actor with one core.

    A worker that is starting or down is pinged, and left out of `_available` until it answers. If its
    constructor raises instead, so does `_available`, with a `WorkerStartError`.

    Attributes:
        actors: one actor handle per worker.
    """

    def __init__(self, count: int, worker_class: type, *arguments: Any) -> None:
        """Start ``count`` workers as ``worker_class(*arguments, worker_index)``, with indices from 1.

        Raises:
            ConfigurationError: no worker started, or the constructor of one has raised.
        """
        ensure_ray()
        free = math.floor(free_resources({"CPU": count}, FREE_CORES_TIMEOUT)["CPU"])
        self._worker_class = ray.remote(num_cpus=1, scheduling_strategy="SPREAD")(
            with_reported_exits(worker_class)
        )
        self._arguments = arguments  # sent by value: Ray may try to fetch a shared object from a lost node
        self._pings: dict[ray.ObjectRef, int] = {}  # of workers that are starting or down, with their index
        self._down: dict[int, float] = {}  # start time of each outage, by index
        self._started = [0.0] * count  # time of each worker's last start; 0 once it has responded
        self.actors: list[Any] = [None] * count
        for index in range(count):
            self._start(index)
        try:
            self._wait_for_start(free)
        except ConfigurationError:
            self.stop()
            raise

    def _settle_late_call(self, index: int, seconds: float) -> None:
        """Handle the overdue call of a worker that is back or replaced, waiting at most ``seconds``."""
        raise NotImplementedError

    def workers(self) -> list[Any]:
        """Return the actors that are neither starting nor down."""
        return [self.actors[index] for index in self._available()]

    def _available(self) -> list[int]:
        """Return the indices of the workers that are neither starting nor down."""
        for index, reason in self._check_pings().items():
            self._mark_down(index, reason)
        waiting = set(self._pings.values())
        return [index for index in range(len(self.actors)) if index not in waiting]

    def _start(self, index: int) -> None:
        self.actors[index] = self._worker_class.remote(*self._arguments, index + 1)
        self._started[index] = time.monotonic()
        self._ping(index)

    def _ping(self, index: int) -> None:
        if index not in self._pings.values():
            self._pings[self.actors[index].__ray_ready__.remote()] = index

    def _wait_for_start(self, free: int) -> None:
        """Wait until as many workers have started as can run on ``free`` cores, but for at least one."""
        count = len(self.actors)
        if free < count:
            warn_of_late_workers(count, free)
        ray.wait(list(self._pings), num_returns=min(max(free, 1), count), timeout=START_TIMEOUT)
        failures = self._check_pings()
        if len(self._pings) == count:
            reason = next(iter(failures.values()), f"Ray could not schedule them within {START_TIMEOUT:g} s")
            raise ConfigurationError(f"training.num_workers: none of {count} workers started: {reason}")

    def _check_pings(self) -> dict[int, str]:
        """Handle the results of the pings, and return the reason for each failure by worker index."""
        if not self._pings:
            return {}
        ready, unanswered = ray.wait(list(self._pings), num_returns=len(self._pings), timeout=0)
        for ping in unanswered:
            index = self._pings[ping]
            if not self._started[index] and self._outage_seconds(index) > HUNG_TIMEOUT:
                del self._pings[ping]
                self._replace(index)
        failures = {}
        for ping in ready:  # already available, so ray.get does not block
            index = self._pings.pop(ping)
            try:
                ray.get(ping)
            except RayError as error:
                if failure := constructor_failure(f"worker {index + 1}", error):
                    self._ping(index)  # so that it stays unavailable
                    raise failure from None
                failures[index] = in_short(error)
                if self._should_replace(index, error):
                    self._replace(index)
                else:
                    self._ping(index)
            else:
                self._started[index] = 0.0
                self._settle_late_call(index, TRANSFER_TIMEOUT)
                if self._down.pop(index, None) is not None:
                    logger.warning("Worker %d is back", index + 1)
        return failures

    def _replace(self, index: int) -> None:
        ray.kill(self.actors[index])
        self._settle_late_call(index, 0.0)
        self._start(index)

    def _outage_seconds(self, index: int) -> float:
        return time.monotonic() - self._down[index] if index in self._down else 0.0

    def _should_replace(self, index: int, error: RayError) -> bool:
        """Return whether to replace the worker ``index``, whose ping failed with ``error``.

        An unreachable one gets ``UNREACHABLE_TIMEOUT`` seconds; Ray takes much longer to declare it dead.
        """
        if self._started[index] and time.monotonic() - self._started[index] < RESTART_INTERVAL:
            return False
        if isinstance(error, ActorDiedError):
            return True
        is_overdue = self._outage_seconds(index) > UNREACHABLE_TIMEOUT
        return is_overdue and ray.available_resources().get("CPU", 0) >= 1

    def _mark_down(self, index: int, reason: str) -> None:
        if index not in self._down:
            self._down[index] = time.monotonic()
            logger.warning("Worker %d is down: %s", index + 1, reason)
        self._ping(index)

    def stop(self) -> None:
        """Close the environments, and stop the workers."""
        unresponsive = {*self._pings.values(), *self._down}
        closed = [actor.stop.remote() for n, actor in enumerate(self.actors) if n not in unresponsive]
        ray.wait(closed, num_returns=len(closed), timeout=STOP_TIMEOUT)
        for actor in self.actors:
            ray.kill(actor)


def warn_of_late_workers(count: int, free: int) -> None:
    """Warn that ``count`` workers begin with only ``free`` cores."""
    logger.warning(
        "The workers need %d cores, but only %d are free. Starting with %d of the workers. "
        "The others will join as cores become free. Use --min_workers %d to wait for all of them",
        *(count, free, max(free, 1), count),
    )
