"""Env runners in separate processes, which sample while the main process learns."""

import logging
from collections.abc import Iterator
from operator import attrgetter
from typing import Any

import ray
from ray.exceptions import RayError, RayTaskError

from camac_dra.cluster.ray_session import in_short
from camac_dra.training.algorithms.learner import Fragment, Learner
from camac_dra.training.metrics import Counters
from camac_dra.training.rollout.interface import CentralRollout
from camac_dra.training.rollout.sampling import EnvRunner
from camac_dra.training.rollout.worker_pool import SAMPLE_TIMEOUT, STRAGGLER_TIMEOUT, WorkerPool

MAX_LAG = 1  # of the sampling weights, in updates

logger = logging.getLogger(__name__)


class SamplingProcesses(WorkerPool, CentralRollout):
    """Runs env runners as Ray actors, for a central learner: DQN, SAC, or any learner on a GPU.

    Each actor has at most one fragment in flight.

    Each sampling request includes the policy weights to use. A fragment is discarded if it was sampled with
    weights that are more than `MAX_LAG` updates old.

    If a process dies, hangs or becomes unreachable, it delays at most one call of `sample`. Later calls skip
    that process until it responds again or is replaced.
    """

    resumable = False  # the env runners are always a fragment ahead

    def __init__(self, learner: Learner, count: int, *runner_args: Any) -> None:
        """Start ``count`` processes. ``runner_args`` are `EnvRunner`'s arguments, without the worker index.

        Raises:
            ConfigurationError: no process started.
        """
        self._pending: dict[ray.ObjectRef, int] = {}  # fragments in flight, with their index in `actors`
        self._late: list[ray.ObjectRef] = []  # pending fragments that have timed out
        self._slowest = 0.0  # longest sampling time so far, in seconds; 0 until a fragment arrives
        CentralRollout.__init__(self, learner)
        WorkerPool.__init__(self, count, EnvRunner, *runner_args)

    def _settle_late_call(self, index: int, seconds: float) -> None:
        """Wait up to ``seconds`` for an overdue rollout fragment, and give up on it if it does not arrive.

        ``index`` identifies the sampling process that owes the fragment. The wait is limited because, after
        an outage, Ray can take a minute to resend a fragment.
        """
        refs = [ref for ref, owner in self._pending.items() if owner == index]
        if refs and not ray.wait(refs, timeout=seconds)[0]:
            del self._pending[refs[0]]

    def send_weights(self, counters: Counters) -> None:
        """Sample future fragments with the learner's weights."""
        self._acting = ray.put((self.learner.inference_weights(), counters))
        self._updates = counters.iterations

    def _sample_fragments(self) -> list[Fragment]:
        """Wait for one fragment from each process, in worker order, and request the next ones at once."""
        self._request_fragments()
        fragments = [fragment for fragment in self._collect_fragments() if self._is_fresh(fragment)]
        self._request_fragments()
        return sorted(fragments, key=attrgetter("worker_index"))

    def _request_fragments(self) -> None:
        available = self._available()
        busy = set(self._pending.values())
        for index in available:
            if index not in busy:
                self._pending[self.actors[index].sample.remote(self._acting)] = index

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
        # A fragment on a lost node fails only when Ray gives the node up.
        for index in self._pending.values():
            self._mark_down(index, f"no answer in {limit:.0f} s")
        for ref in ready:  # already available, so ray.get does not block
            try:
                fragment = ray.get(ref)
            except RayTaskError as error:
                raise error.cause from error
            except RayError as error:
                self._mark_down(pending[ref], in_short(error))
            else:
                self._slowest = max(self._slowest, fragment.seconds)
                yield fragment

    def _is_fresh(self, fragment: Fragment) -> bool:
        lag = self._updates - fragment.weights_version
        if lag > MAX_LAG:
            logger.warning(
                "Discarded a fragment from worker %d: weights are %d updates old, the limit is %d",
                *(fragment.worker_index, lag, MAX_LAG),
            )
        return lag <= MAX_LAG

    def reset_episodes(self, env_steps: int) -> None:
        """Start new episodes in every sampling process; see `EnvRunner.reset_episodes`.

        Fragments that were requested but have not been received yet are discarded.
        """
        self._pending.clear()
        for actor in self.actors:
            actor.reset_episodes.remote(env_steps)
