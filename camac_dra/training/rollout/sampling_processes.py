"""Env runners in processes of their own, which sample while the main process learns."""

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

START_TIMEOUT = 600.0  # seconds until a process has started
SAMPLE_TIMEOUT = 600.0  # seconds until a fragment is no longer waited for
STRAGGLER_TIMEOUT = 5.0  # seconds, and three times as long as the slowest fragment so far: then others go on without
TRANSFER_TIMEOUT = 1.0  # seconds that a late fragment has to arrive, once its process answers again
UNREACHABLE_TIMEOUT = 20.0  # seconds after which a process that may still live is replaced
RESTART_INTERVAL = 30.0  # seconds from one start of a process that fails to start to the next
FREE_CORES_TIMEOUT = 2.0  # seconds until cores are free that belonged to processes which have just ended
STOP_TIMEOUT = 10.0  # seconds in which environments are closed

logger = logging.getLogger(__name__)


class SamplingProcesses:
    """Env runners as Ray actors, spread over the nodes, each with at most one fragment on its way.

    The weights travel with the request, so that a fragment is sampled with exactly those. A process that
    dies, hangs or is cut off delays `sample` once at most, and is then left out until it answers again or has
    been replaced. A fragment from older weights than ``most_lag`` updates allow is thrown away.

    Attributes:
        actors: one for each process.
    """

    def __init__(self, count: int, max_lag: int, *given: Any) -> None:
        """Start so many processes; ``given`` are the arguments of `EnvRunner`, without the worker's index.

        Raises:
            ConfigurationError: none of them started.
        """
        free = _free_cores(count)
        self._runner = ray.remote(num_cpus=1, scheduling_strategy="SPREAD")(EnvRunner)
        self._runner_args = given  # sent by value: Ray may try to fetch a shared object from a lost node
        self._max_lag = max_lag
        self._pending: dict[ray.ObjectRef, int] = {}  # fragments on their way, each with its place in `actors`
        self._late: list[ray.ObjectRef] = []  # those of them that are no longer waited for
        self._pings: dict[ray.ObjectRef, int] = {}  # pings of processes that are starting or unreachable
        self._down: dict[int, float] = {}  # since when, by place
        self._slowest = 0.0  # seconds that sampling a fragment took at most; 0: none has come yet
        self._started = [0.0] * count  # when each was last started; 0: it has answered since
        self.actors: list[Any] = [None] * count
        for place in range(count):
            self._start(place)
        self._wait_for_start(free)

    def _start(self, place: int) -> None:
        self.actors[place] = self._runner.remote(*self._runner_args, place + 1)
        self._started[place] = time.monotonic()
        self._ping(place)

    def _ping(self, place: int) -> None:
        if place not in self._pings.values():
            self._pings[self.actors[place].__ray_ready__.remote()] = place

    def _wait_for_start(self, free: int) -> None:
        """Wait until as many run as there were ``free`` cores, but for one at least."""
        count = len(self.actors)
        if free < count:
            logger.warning(
                "%d cores are needed for sampling, and %d are free: starting with %d. Others join when there "
                "is room; --min_workers %d waits for all",
                *(count, free, max(free, 1), count),
            )
        ray.wait(list(self._pings), num_returns=min(max(free, 1), count), timeout=START_TIMEOUT)
        failures = self._check_pings()
        if len(self._pings) == count:
            self.stop()
            reason = next(iter(failures.values()), f"Ray has had no room for them in {START_TIMEOUT:g} s")
            raise ConfigurationError(
                f"training.num_workers: none of {count} sampling processes started: {reason}"
            )

    def _check_pings(self) -> dict[int, str]:
        """Take back the processes that answer, and replace the dead; return why they failed, by place."""
        ready, _ = ray.wait(list(self._pings), num_returns=len(self._pings), timeout=0)
        failures = {}
        for ping in ready:  # all are here: getting them one by one takes no time
            place = self._pings.pop(ping)
            try:
                ray.get(ping)
            except RayError as error:
                failures[place] = in_short(error)
                if self._should_replace(place, error):
                    ray.kill(self.actors[place])
                    self._drop_late_fragment(place, 0.0)
                    self._start(place)
                else:
                    self._ping(place)
            else:
                self._started[place] = 0.0
                self._drop_late_fragment(place, TRANSFER_TIMEOUT)
                if self._down.pop(place, None) is not None:
                    logger.warning("Sampling process %d is back", place + 1)
        return failures

    def _drop_late_fragment(self, place: int, seconds: float) -> None:
        """Forget a late fragment unless it arrives in time: Ray may take a minute to retry its transfer."""
        own = [answer for answer, whose in self._pending.items() if whose == place]
        if own and not ray.wait(own, timeout=seconds)[0]:
            del self._pending[own[0]]

    def _should_replace(self, place: int, error: RayError) -> bool:
        """Replace the dead, and if a core is free the unreachable, which Ray gives up only much later."""
        now = time.monotonic()
        if self._started[place] and now - self._started[place] < RESTART_INTERVAL:
            return False
        if isinstance(error, ActorDiedError):
            return True
        return now - self._down.get(place, now) > UNREACHABLE_TIMEOUT and ray.available_resources().get("CPU", 0) >= 1

    def _mark_down(self, place: int, reason: str) -> None:
        if place not in self._down:
            self._down[place] = time.monotonic()
            logger.warning("Sampling process %d is down: %s", place + 1, reason)

    def set_weights(self, weights: dict[str, Any], counters: Counters) -> None:
        """Have the next fragments sampled with these weights, see `EnvRunner.set_weights`."""
        self._acting = ray.put((weights, counters))
        self._updates = counters.iterations

    def sample(self) -> list[Fragment]:
        """Wait for a fragment of every process; return them by worker index.

        Where ``most_lag`` allows it, all begin with the next ones, by the weights of this time. What an
        environment raises is raised here.
        """
        self._request_fragments()
        fragments = [fragment for fragment in self._collect_fragments() if self._is_fresh(fragment)]
        if self._max_lag:
            self._request_fragments()
        return sorted(fragments, key=attrgetter("worker_index"))

    def _request_fragments(self) -> None:
        for place, reason in self._check_pings().items():
            self._mark_down(place, reason)
        busy = {*self._pending.values(), *self._pings.values()}
        for place, actor in enumerate(self.actors):
            if place not in busy:
                self._pending[actor.sample.remote(self._acting)] = place

    def _collect_fragments(self) -> Iterator[Fragment]:
        asked = self._pending
        awaited = [answer for answer in asked if answer not in self._late]
        limit = min(SAMPLE_TIMEOUT, STRAGGLER_TIMEOUT + 3.0 * self._slowest) if self._slowest else SAMPLE_TIMEOUT
        if awaited:
            ray.wait(awaited, num_returns=len(awaited), timeout=limit)
        elif asked:
            ray.wait(list(asked), num_returns=1, timeout=min(limit, STRAGGLER_TIMEOUT))
        ready, self._late = ray.wait(list(asked), num_returns=len(asked), timeout=0)
        self._pending = {answer: asked[answer] for answer in self._late}
        for place in self._pending.values():
            self._mark_down(place, f"no answer in {limit:.0f} s")
            self._ping(place)  # a fragment stored on a lost node does not fail until Ray gives the node up
        for answer in ready:  # all are here: getting them one by one takes no time
            try:
                fragment = ray.get(answer)
            except RayTaskError as error:
                raise error.cause from error
            except RayError as error:
                self._mark_down(asked[answer], in_short(error))
                self._ping(asked[answer])
            else:
                self._slowest = max(self._slowest, fragment.seconds)
                yield fragment

    def _is_fresh(self, fragment: Fragment) -> bool:
        lag = self._updates - fragment.weights_version
        if lag > self._max_lag:
            logger.warning(
                "Threw away a fragment of sampling process %d: weights %d updates old, %d are allowed",
                *(fragment.worker_index, lag, self._max_lag),
            )
        return lag <= self._max_lag

    def reset_episodes(self, env_steps: int) -> None:
        """Forget the fragments on their way, and have all begin new episodes, see `EnvRunner.reset_episodes`."""
        self._pending.clear()
        for actor in self.actors:
            actor.reset_episodes.remote(env_steps)

    def stop(self) -> None:
        """Close the environments, and end the processes."""
        silent = {*self._pings.values(), *self._down}
        closed = [actor.stop.remote() for n, actor in enumerate(self.actors) if n not in silent]
        ray.wait(closed, num_returns=len(closed), timeout=STOP_TIMEOUT)
        for actor in self.actors:
            ray.kill(actor)


def _free_cores(count: int) -> int:
    """Return how many cores are free for so many processes. A trial has its own, which are reserved."""
    deadline = time.monotonic() + FREE_CORES_TIMEOUT
    free = count
    while get_current_placement_group() is None:
        free = math.floor(ray.available_resources().get("CPU", 0.0))
        if free >= count or time.monotonic() > deadline:
            break
        time.sleep(0.2)
    return free
