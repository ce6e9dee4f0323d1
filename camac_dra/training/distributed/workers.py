"""The main process's side of distributed training: it drives the workers, and keeps a copy of their state.

An iteration has two rounds of calls. First the workers sample. Then those that answered form a group and
learn. The main process adopts the result only if every member finishes; otherwise the iteration is repeated.
"""

import logging
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import numpy as np
import ray
from ray.exceptions import RayError, RayTaskError

from camac_dra.cluster.ray_session import in_short
from camac_dra.config.schema import Config
from camac_dra.models.files import tensors_to_arrays, to_plain
from camac_dra.training.algorithms.learner import Learner, UpdateMetrics
from camac_dra.training.algorithms.ppo import PPO
from camac_dra.training.distributed.group import ExchangeCost, Membership
from camac_dra.training.distributed.sharing import assign_owners, has_owners
from camac_dra.training.distributed.worker import (
    NEW_EPISODES,
    FragmentSummary,
    LearningResult,
    State,
    Update,
    Worker,
)
from camac_dra.training.metrics import Counters
from camac_dra.training.rollout.interface import Rollout
from camac_dra.training.rollout.sampling import EnvironmentFactory
from camac_dra.training.rollout.worker_pool import SAMPLE_TIMEOUT, STRAGGLER_TIMEOUT, WorkerPool
from camac_dra.utils.errors import ClusterError
from camac_dra.utils.logger import emit_records
from camac_dra.utils.time_limit import seconds_left

LEARN_TIMEOUT = 3600.0  # maximum seconds to wait for an update
FAILURE_GRACE = 3.0  # seconds for the other members to notice that an exchange has failed
POLL_SECONDS = 0.5  # between checks for an interruption
MAX_FAILURES = 4  # consecutive failed updates
TIMEOUT_GROWTH = 3.0  # factor on the group's timeout after a failed exchange between live members

MIN_SECONDS = 10.0  # of training, before the exchanges' share of the time is judged
MAX_SHARE = 0.2  # more always causes advice
# More causes advice if minibatches can grow. That saves several times the exchanges' share, because every
# worker also repeats each minibatch's optimiser step and the overhead of its operations.
NOTABLE_SHARE = 0.02
GROWTH_FACTORS = (4, 2)  # of the minibatches, in order of preference
# What must remain with larger minibatches. Their quality is not measured below these numbers.
MIN_GRADIENT_STEPS = 96  # per iteration
MIN_MINIBATCHES = 24  # per epoch

logger = logging.getLogger(__name__)


class LearningWorkers(WorkerPool, Rollout):
    """Workers that sample and learn, and update the main process's learner after every iteration.

    The main process holds every policy's latest state, and every worker's sampling state. A worker that
    joins or is replaced starts from those.
    """

    workers_learn = True

    def __init__(
        self, config: Config, factory: EnvironmentFactory, learner: Learner, interrupted: Callable[[], bool]
    ) -> None:
        """Start ``training.num_workers`` workers. Waits for them end early once ``interrupted()`` is true.

        Raises:
            ConfigurationError: no worker started.
        """
        count = config.training.num_workers
        self._learner = learner
        self._interrupted = interrupted
        self._sampling: list[State] = [{NEW_EPISODES: 0}] * count
        self._sampled: dict[int, FragmentSummary] = {}  # in the current iteration, by index
        self._current_learners: set[int] = set()  # workers whose learner matches the main process's
        self._current_runners: set[int] = set()  # workers whose env runner matches `_sampling`
        self._membership: Membership | None = None
        self._late: dict[int, tuple[str, ray.ObjectRef]] = {}  # overdue calls, by index
        self._slowest = {"sample": 0.0, "remember": 0.0, "learn": 0.0}  # longest call so far, in seconds
        self._slowest_before_failure = 0.0  # most CPU seconds that a member used before an exchange failed
        self._failures = 0  # consecutive ones
        self._timeout_factor = 1.0
        self._reported_drift = False
        self._advisor = ExchangeAdvisor(learner)
        super().__init__(count, Worker, config, factory, learner)

    # State

    def send_weights(self, counters: Counters) -> None:
        """Send the main process's learner state to all workers at the start of the next iteration."""
        self._current_learners.clear()

    def get_sampling_state(self) -> dict[str, Any]:
        """Return every worker's sampling state after the last complete iteration, with read-only arrays."""
        return {"workers": list(self._sampling)}

    def set_sampling_state(self, state: dict[str, Any]) -> None:
        """Restore a state from `get_sampling_state`, saved with the same number of workers."""
        self._sampling = tensors_to_arrays(state["workers"])
        self._current_runners.clear()

    def reset_episodes(self, env_steps: int) -> None:
        """Start new episodes in every worker; see `EnvRunner.reset_episodes`."""
        self.set_sampling_state({"workers": [{NEW_EPISODES: env_steps}] * len(self.actors)})

    # One iteration

    def sample(self, counters: Counters, learner_state: dict[str, Any]) -> list[FragmentSummary]:
        """Let every available worker sample a fragment, and return summaries of those that arrive in time."""
        available = self._available()
        owners = has_owners(self._learner)
        if owners and self._current_learners != set(available):
            self._membership = None  # a new group hands out the optimisers
        has_extra_state = type(self._learner).get_state is not Learner.get_state  # which no checksum covers
        lacking = set(available) if owners or has_extra_state else set(available) - self._current_learners
        if owners:
            learner_state = {**learner_state, "optimizers": None}
        state = tensors_to_arrays(learner_state) if lacking else None
        calls = {}
        for index in available:
            update = Update(
                learner=state if index in lacking else None,
                sampling=None if index in self._current_runners else self._sampling[index],
            )
            calls[index] = self.actors[index].sample.remote(update, counters, seconds_left())
        self._current_learners.clear()  # until `learn` succeeds
        self._current_runners.clear()
        self._sampled = self._collect("sample", calls, SAMPLE_TIMEOUT)
        return list(self._sampled.values())

    def learn(self, env_steps: int | None) -> dict[str, UpdateMetrics] | None:
        """Let the workers that have sampled train as a group, and adopt their new state.

        Raises:
            ClusterError: several updates in a row have failed.
        """
        membership, optimizers = self._form_group(tuple(index + 1 for index in self._sampled))
        calls = {
            index: self.actors[index].learn.remote(membership, optimizers[rank], env_steps, seconds_left())
            for rank, index in enumerate(self._sampled)
        }
        self._membership = None  # until every member has finished
        method = "remember" if env_steps is None else "learn"  # their durations differ
        results: dict[int, LearningResult] = self._collect(method, calls, LEARN_TIMEOUT)
        failure = next((result.failure for result in results.values() if result.failure), None)
        if len(results) < len(calls):
            if not self._interrupted():
                self._count_failure("a worker was lost or did not answer. Check that it has enough memory")
            return None
        if failure is not None:
            self._count_failure(f"an exchange failed ({failure}). Nodes must reach each other's TCP ports")
            self._timeout_factor *= TIMEOUT_GROWTH  # in case a member was merely slow
            logger.warning("An exchange between workers failed, so the iteration is repeated: %s", failure)
            return None
        self._membership = membership
        self._failures = 0
        self._adopt(results, self._learner.env_steps if env_steps is None else env_steps)
        if env_steps is not None:
            self._advise(results)
        return _mean_metrics([result.metrics for result in results.values()])

    def _form_group(self, workers: tuple[int, ...]) -> tuple[Membership, list[State]]:
        """Return a group of ``workers``, and by rank the optimiser states that its members must take over."""
        optimizers: list[State] = [{} for _ in workers]
        if self._membership is not None and self._membership.workers == workers:
            return self._membership, optimizers
        if has_owners(self._learner):
            for name, rank in assign_owners(self._learner.policies, len(workers)).items():
                optimizers[rank][name] = tensors_to_arrays(self._learner.optimizers[name].state_dict())
        addresses = tuple(summary.address for summary in self._sampled.values())
        slowest = max(self._slowest["sample"], self._slowest_before_failure)
        timeout = self._timeout_factor * (STRAGGLER_TIMEOUT + 3.0 * slowest)
        return Membership(workers, addresses, timeout), optimizers

    def _count_failure(self, reason: str) -> None:
        self._failures += 1
        if self._failures >= MAX_FAILURES:
            raise ClusterError(f"{self._failures} updates in a row have failed. In the last one, {reason}")

    def _adopt(self, results: dict[int, LearningResult], env_steps: int) -> None:
        """Copy the workers' new state to the main process.

        Replicas can differ if their processors round differently, or if a network keeps its own running
        statistics. The first replica's state then replaces the others.
        """
        states = [result.state for result in results.values() if result.state is not None]
        merged = merge_states(dict(enumerate(states)), assign_owners(self._learner.policies, len(states)))
        self._learner.set_state(to_plain(merged), env_steps)
        for index, summary in self._sampled.items():
            self._sampling[index] = summary.sampling
        self._current_runners = set(results)
        first = next(iter(results.values())).checksum
        self._current_learners = {index for index, result in results.items() if result.checksum == first}
        if len(self._current_learners) < len(results) and not self._reported_drift:
            self._reported_drift = True
            logger.warning(
                "The workers' weights differ after an update, perhaps because their processors round "
                "differently. Whenever that happens, the first worker's weights replace the others"
            )

    def _advise(self, results: dict[int, LearningResult]) -> None:
        """Warn once if the exchanges take much of the time of sampling and learning."""
        sampling = max(summary.seconds for summary in self._sampled.values())
        learning = max(result.seconds for result in results.values())
        costs = [result.exchanges for result in results.values()]
        if advice := self._advisor.record(sampling + learning, costs):
            logger.warning("%s", advice)

    # Waiting

    def _collect(self, method: str, calls: dict[int, ray.ObjectRef], limit: float) -> dict[int, Any]:
        """Return the results of ``calls`` by index, and mark the workers that fail or straggle as down.

        The first result may take ``limit`` seconds. The time allowed for the others depends on the slowest
        call so far.
        """
        pending = {ref: index for index, ref in calls.items()}
        results = {}
        started = time.monotonic()
        deadline = started + limit
        while pending and time.monotonic() < deadline and not self._interrupted():
            ready, _ = ray.wait(list(pending), timeout=POLL_SECONDS)
            for ref in ready:  # already available, so ray.get does not block
                index = pending.pop(ref)
                try:
                    results[index] = ray.get(ref)
                except RayTaskError as error:
                    raise error.cause from error
                except RayError as error:
                    self._mark_down(index, in_short(error))
                else:
                    deadline = min(deadline, time.monotonic() + self._patience(method, results[index], limit))
        for result in results.values():
            self._record(method, result)
        for ref, index in pending.items():
            self._late[index] = (method, ref)
            if self._interrupted():
                self._ping(index)  # so that `stop` does not wait for it
            else:
                self._mark_down(index, f"no answer in {time.monotonic() - started:.0f} s")
        return dict(sorted(results.items()))

    def _record(self, method: str, result: FragmentSummary | LearningResult) -> None:
        """Log a call's messages in this process, and adapt the timeouts to its duration."""
        emit_records(result.log_records)
        if isinstance(result, LearningResult) and result.failure is not None:
            self._slowest_before_failure = max(self._slowest_before_failure, result.seconds)
        else:
            self._slowest[method] = max(self._slowest[method], result.seconds)

    def _patience(self, method: str, result: FragmentSummary | LearningResult, limit: float) -> float:
        """Return the seconds to wait for the other workers, once one of them has returned ``result``."""
        if isinstance(result, LearningResult) and result.failure is not None:
            return FAILURE_GRACE
        if method != "sample" and not self._slowest[method]:
            return limit  # an owner may have much more work than its peers
        return STRAGGLER_TIMEOUT + 3.0 * max(self._slowest[method], result.seconds)

    def _settle_late_call(self, index: int, seconds: float) -> None:
        """Record the duration of an overdue call, so that a slow worker gets enough time from now on."""
        self._membership = None  # a replacement has the same index, but another address
        if index not in self._late:
            return
        method, ref = self._late.pop(index)
        try:
            self._record(method, ray.get(ref, timeout=seconds))
        except RayError:
            logger.debug("The overdue call of worker %d has no result", index + 1)


class ExchangeAdvisor:
    """Adds up the time of a run's exchanges, and names one setting to change if they take too much of it."""

    def __init__(self, learner: Learner) -> None:
        self._learner = learner
        self._seconds = 0.0
        self._exchange_seconds = 0.0
        self._has_advised = False

    def record(self, seconds: float, costs: Iterable[ExchangeCost]) -> str | None:
        """Add an iteration that took ``seconds``, with each worker's cost. Return advice at most once.

        Only the lowest cost counts, because the others include the wait for a slower worker.
        """
        cost = min(costs, key=lambda each: each.seconds)
        self._seconds += seconds
        self._exchange_seconds += cost.seconds
        if self._has_advised or self._seconds < MIN_SECONDS:
            return None
        share = self._exchange_seconds / self._seconds
        batch_size = self._larger_batch_size(cost.reductions)
        if batch_size is not None and share > NOTABLE_SHARE:
            remedy = (
                f"Each of an iteration's {cost.reductions} minibatches also has a fixed cost, which workers "
                f"cannot divide. To train faster, set training.batch_size to {batch_size}, and check "
                "that the score holds"
            )
        elif share > MAX_SHARE:
            remedy = "For more throughput, set training.num_workers to 0 and train one seed on each core"
        else:
            return None
        self._has_advised = True
        return f"Exchanges between the workers take {share:.0%} of the training time. {remedy}"

    def _larger_batch_size(self, gradient_steps: int) -> int | None:
        """Return a larger batch size that leaves enough of an iteration's ``gradient_steps``, if any does."""
        learner = self._learner
        if not isinstance(learner, PPO):  # the steps of the others need not fall as their minibatches grow
            return None
        needed = max(MIN_GRADIENT_STEPS, MIN_MINIBATCHES * learner.num_epochs)
        for factor in GROWTH_FACTORS:
            if gradient_steps >= factor * needed:
                return factor * learner.config.training.batch_size
        return None


def merge_states(by_rank: Mapping[int, Any], owners: Mapping[str, int]) -> Any:
    """Combine the workers' learner states, given the rank of each policy's owner.

    In a dict that is keyed by policy names, at any depth, each entry comes from the policy's owner. Any other
    value comes from the first worker that has it.
    """
    states = list(by_rank.values())
    if len(states) == 1 or not all(isinstance(state, dict) for state in states):
        return states[0]
    keys = dict.fromkeys(key for state in states for key in state)
    by_policy = keys.keys() <= owners.keys()
    merged = {}
    for key in keys:
        values = {rank: state[key] for rank, state in by_rank.items() if key in state}
        from_owner = by_policy and owners[key] in values
        merged[key] = values[owners[key]] if from_owner else merge_states(values, owners)
    return merged


def _mean_metrics(by_worker: Sequence[dict[str, UpdateMetrics]]) -> dict[str, UpdateMetrics]:
    """Return each policy's metrics, averaged with equal weights over the workers that trained it."""
    rows: dict[str, list[UpdateMetrics]] = {}
    for metrics in by_worker:
        for name, row in metrics.items():
            rows.setdefault(name, []).append(row)
    return {
        name: {key: float(np.mean([row[key] for row in each])) for key in each[0]}
        for name, each in rows.items()
    }
