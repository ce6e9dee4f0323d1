"""Env runners in separate processes, which sample while the main process learns."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Iterator
from operator import attrgetter
from typing import Any

import ray
from ray.exceptions import ActorDiedError, RayError, RayTaskError
from ray.util import get_current_placement_group

from camac_dra.training.algorithms.learner import Fragment
from camac_dra.training.metrics import Counters
from camac_dra.training.rollout.sampling import EnvRunner
from camac_dra.utils.cluster.ray_session import in_short
from camac_dra.utils.errors import ConfigurationError

START_TIMEOUT = 600.0  # seconds to wait for a process to start
SAMPLE_TIMEOUT = 600.0  # maximum seconds to wait for a fragment
STRAGGLER_TIMEOUT = 5.0  # seconds to wait for a straggler, on top of three times the slowest fragment so far
TRANSFER_TIMEOUT = 1.0  # seconds to wait for a late fragment once its process responds again
UNREACHABLE_TIMEOUT = 20.0  # seconds after which a process that may still live is replaced
RESTART_INTERVAL = 30.0  # seconds between attempts to start a failing process
FREE_CORES_TIMEOUT = 2.0  # seconds to wait for recently ended processes to release their cores
STOP_TIMEOUT = 10.0  # seconds to wait for the environments to close

logger = logging.getLogger(__name__)


class SamplingProcesses:
    """Runs env runners as Ray actors, spread across the cluster's nodes.

    Each actor has at most one fragment in flight.

    Each sampling request includes the policy weights to use. A fragment is discarded if it was sampled with
    weights that are more than ``max_lag`` updates old.

    If a process dies, hangs or becomes unreachable, it delays at most one call of `sample`. Later calls skip
    that process until it responds again or is replaced.

    Attributes:
        actors: one actor handle per process.
    """

    def __init__(self, count: int, max_lag: int, *runner_args: Any) -> None:
        """Start ``count`` processes. ``runner_args`` are `EnvRunner`'s arguments, without the worker index.

        Raises:
            ConfigurationError: no process started.
        """
        free = _free_cores(count)
        self._runner = ray.remote(num_cpus=1, scheduling_strategy="SPREAD")(EnvRunner)
        self._runner_args = (
            runner_args  # sent by value: Ray may try to fetch a shared object from a lost node
        )
        self._max_lag = max_lag
        self._pending: dict[ray.ObjectRef, int] = {}  # fragments in flight, with their index in `actors`
        self._late: list[ray.ObjectRef] = []  # pending fragments that have timed out
        self._pings: dict[ray.ObjectRef, int] = {}  # pings of processes that are starting or unreachable
        self._down: dict[int, float] = {}  # start time of each outage, by index
        self._slowest = 0.0  # longest sampling time so far, in seconds; 0 until a fragment arrives
        self._started = [0.0] * count  # time of each process's last start; 0 once it has responded
        self.actors: list[Any] = [None] * count
        for index in range(count):
            self._start(index)
        self._wait_for_start(free)

    def _start(self, index: int) -> None:
        self.actors[index] = self._runner.remote(*self._runner_args, index + 1)
        self._started[index] = time.monotonic()
        self._ping(index)

    def _ping(self, index: int) -> None:
        if index not in self._pings.values():
            self._pings[self.actors[index].__ray_ready__.remote()] = index

    def _wait_for_start(self, free: int) -> None:
        """Wait until as many sampling processes have started as can run on ``free`` cores.

        Each process needs one core. For example, with 8 processes and 3 free cores, this method waits for 3
        processes. If no core is free, it still waits for one process.
        """
        count = len(self.actors)
        if free < count:
            logger.warning(
                "%d cores are needed for sampling, but only %d are free. Starting with %d of the sampling "
                "processes. The others will join as cores become free. Use --min_workers %d to wait for all "
                "of them",
                *(count, free, max(free, 1), count),
            )
        ray.wait(list(self._pings), num_returns=min(max(free, 1), count), timeout=START_TIMEOUT)
        failures = self._check_pings()
        if len(self._pings) == count:
            self.stop()
            reason = next(iter(failures.values()), f"Ray could not schedule them within {START_TIMEOUT:g} s")
            raise ConfigurationError(
                f"training.num_workers: none of {count} sampling processes started: {reason}"
            )

    def _check_pings(self) -> dict[int, str]:
        """Handle the results of the pings sent to sampling processes that were starting or unreachable.

        A process that answered is used for sampling from now on. A process whose ping failed is either
        replaced (see `_should_replace`) or pinged again.

        Return the reason for each failed ping, keyed by process index.
        """
        ready, _ = ray.wait(list(self._pings), num_returns=len(self._pings), timeout=0)
        failures = {}
        for ping in ready:  # already available, so ray.get does not block
            index = self._pings.pop(ping)
            try:
                ray.get(ping)
            except RayError as error:
                failures[index] = in_short(error)
                if self._should_replace(index, error):
                    ray.kill(self.actors[index])
                    self._drop_late_fragment(index, 0.0)
                    self._start(index)
                else:
                    self._ping(index)
            else:
                self._started[index] = 0.0
                self._drop_late_fragment(index, TRANSFER_TIMEOUT)
                if self._down.pop(index, None) is not None:
                    logger.warning("Sampling process %d is back", index + 1)
        return failures

    def _drop_late_fragment(self, index: int, seconds: float) -> None:
        """Wait up to ``seconds`` for an overdue rollout fragment, and give up on it if it does not arrive.

        ``index`` identifies the sampling process that owes the fragment. The wait is limited because, after
        an outage, Ray can take a minute to resend a fragment.
        """
        refs = [ref for ref, owner in self._pending.items() if owner == index]
        if refs and not ray.wait(refs, timeout=seconds)[0]:
            del self._pending[refs[0]]

    def _should_replace(self, index: int, error: RayError) -> bool:
        """Return whether to replace the sampling process ``index``, whose ping failed with ``error``.

        A dead process is replaced. A process that is only unreachable is replaced after
        ``UNREACHABLE_TIMEOUT`` seconds, provided that a core is free. Waiting for Ray to declare it dead
        would take much longer.
        """
        now = time.monotonic()
        if self._started[index] and now - self._started[index] < RESTART_INTERVAL:
            return False
        if isinstance(error, ActorDiedError):
            return True
        return (
            now - self._down.get(index, now) > UNREACHABLE_TIMEOUT
            and ray.available_resources().get("CPU", 0) >= 1
        )

    def _mark_down(self, index: int, reason: str) -> None:
        if index not in self._down:
            self._down[index] = time.monotonic()
            logger.warning("Sampling process %d is down: %s", index + 1, reason)

    def set_weights(self, weights: dict[str, Any], counters: Counters) -> None:
        """Set the policy weights with which future fragments are sampled; see `EnvRunner.set_weights`."""
        self._acting = ray.put((weights, counters))
        self._updates = counters.iterations

    def sample(self) -> list[Fragment]:
        """Wait for one fragment from each process, and return the fragments sorted by worker index.

        If ``max_lag`` is above 0, the processes immediately start their next fragments with the current
        weights. Exceptions raised in an environment are re-raised here.
        """
        self._request_fragments()
        fragments = [fragment for fragment in self._collect_fragments() if self._is_fresh(fragment)]
        if self._max_lag:
            self._request_fragments()
        return sorted(fragments, key=attrgetter("worker_index"))

    def _request_fragments(self) -> None:
        for index, reason in self._check_pings().items():
            self._mark_down(index, reason)
        busy = {*self._pending.values(), *self._pings.values()}
        for index, actor in enumerate(self.actors):
            if index not in busy:
                self._pending[actor.sample.remote(self._acting)] = index

    def _collect_fragments(self) -> Iterator[Fragment]:
        pending = self._pending
        awaited = [ref for ref in pending if ref not in self._late]
        limit = (
            min(SAMPLE_TIMEOUT, STRAGGLER_TIMEOUT + 3.0 * self._slowest) if self._slowest else SAMPLE_TIMEOUT
        )
        if awaited:
            ray.wait(awaited, num_returns=len(awaited), timeout=limit)
        elif pending:
            ray.wait(list(pending), num_returns=1, timeout=min(limit, STRAGGLER_TIMEOUT))
        ready, self._late = ray.wait(list(pending), num_returns=len(pending), timeout=0)
        self._pending = {ref: pending[ref] for ref in self._late}
        for index in self._pending.values():
            self._mark_down(index, f"no answer in {limit:.0f} s")
            self._ping(index)  # a fragment stored on a lost node does not fail until Ray gives the node up
        for ref in ready:  # already available, so ray.get does not block
            try:
                fragment = ray.get(ref)
            except RayTaskError as error:
                raise error.cause from error
            except RayError as error:
                self._mark_down(pending[ref], in_short(error))
                self._ping(pending[ref])
            else:
                self._slowest = max(self._slowest, fragment.seconds)
                yield fragment

    def _is_fresh(self, fragment: Fragment) -> bool:
        lag = self._updates - fragment.weights_version
        if lag > self._max_lag:
            logger.warning(
                "Discarded a fragment from sampling process %d: weights are %d updates old, the limit is %d",
                *(fragment.worker_index, lag, self._max_lag),
            )
        return lag <= self._max_lag

    def reset_episodes(self, env_steps: int) -> None:
        """Start new episodes in every sampling process; see `EnvRunner.reset_episodes`.

        Fragments that were requested but have not been received yet are discarded.
        """
        self._pending.clear()
        for actor in self.actors:
            actor.reset_episodes.remote(env_steps)

    def stop(self) -> None:
        """Close the environments, and stop the processes."""
        unresponsive = {*self._pings.values(), *self._down}
        closed = [actor.stop.remote() for n, actor in enumerate(self.actors) if n not in unresponsive]
        ray.wait(closed, num_returns=len(closed), timeout=STOP_TIMEOUT)
        for actor in self.actors:
            ray.kill(actor)


def _free_cores(count: int) -> int:
    """Return the number of free cores, after waiting briefly for ``count`` cores to become free.

    Inside a Ray Tune trial, return ``count``, because the trial has already reserved its cores.
    """
    deadline = time.monotonic() + FREE_CORES_TIMEOUT
    free = count
    while get_current_placement_group() is None:
        free = math.floor(ray.available_resources().get("CPU", 0.0))
        if free >= count or time.monotonic() > deadline:
            break
        time.sleep(0.2)
    return free
