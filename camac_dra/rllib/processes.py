"""The processes of a run's RLlib algorithm: starting those that fit, noticing their loss, and ending them."""

import logging
import math
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import ray
from ray.exceptions import ObjectLostError, RayActorError, RayError, RayTaskError
from ray.rllib.algorithms.algorithm import Algorithm
from ray.rllib.algorithms.algorithm_config import AlgorithmConfig
from ray.rllib.algorithms.impala import IMPALAConfig
from ray.rllib.env.env_runner_group import EnvRunnerGroup
from ray.rllib.env.multi_agent_env_runner import MultiAgentEnvRunner

from camac_dra.cluster.actor_watch import ActorWatch
from camac_dra.cluster.nodes import free_resources, learner_bundle
from camac_dra.cluster.ray_internals import ActorRecord, actor_id
from camac_dra.cluster.ray_session import in_short
from camac_dra.config.requirements import sampled
from camac_dra.config.schema import Config, TrainingConfig
from camac_dra.models.team import PolicyMapping
from camac_dra.rllib.internals import (
    add_pending_runners,
    group_behind,
    healthy_actors,
    mark_unhealthy,
    unhealthy_actors,
)
from camac_dra.rllib.run_config import algorithm_config
from camac_dra.rllib.strict import PROBE_TIMEOUT, raise_without_env_runners, with_mixin
from camac_dra.training.rollout.worker_pool import STOP_TIMEOUT, warn_of_late_workers
from camac_dra.training.worker_start import constructor_failure, remote_failure
from camac_dra.utils.errors import CamacError, ClusterError

RELEASE_TIMEOUT = 10.0  # seconds for ended processes to release their cores; a suspended one takes 5


class AlgorithmProcesses:
    """One RLlib algorithm, and a watch that ends its waits for lost processes.

    RLlib replaces a lost env runner, and trains with the others meanwhile. After the loss of a learner, its
    calls raise arbitrary errors, which `loss_behind` recognises; the algorithm must then be built anew.
    """

    def __init__(
        self, run: Config, team: PolicyMapping, steps_done: int, workers: int, learners: int
    ) -> None:
        """Prepare an algorithm that starts with ``workers`` of the run's env runners; the rest join later."""
        self._latecomers = run.training.num_workers - workers
        self._config = _config_for(run, team, steps_done, workers, learners)
        # A fragment is lost with its env runner, and the learners that have theirs wait for it forever.
        runners_are_essential = isinstance(self._config, IMPALAConfig) and learners > 1
        self._watch = ActorWatch(_role, lambda actor: runners_are_essential or not actor.restartable)
        self._algorithm: Algorithm | None = None
        self._known_restarts = Counter[str]()
        self._pings: dict[int, ray.ObjectRef] = {}  # of the env runners that are down, by index

    @property
    def lost(self) -> str | None:
        """A description of the lost process without which the algorithm cannot go on, or None."""
        return self._watch.lost

    def build(self) -> Algorithm:
        """Start the processes.

        Raises:
            WorkerStartError: an env runner or a learner has raised an exception while it was built.
        """
        try:
            with _without_validation_log():
                self._algorithm = self._config.build_algo()
        except IndexError as error:  # RLlib has asked the first env runner for the spaces, which was down
            if (group := group_behind(error)) is not None:
                self._check_constructors(group, PROBE_TIMEOUT)
            raise
        except RayTaskError as error:  # a learner also raises if it loses a peer
            if self._watch.first_loss() is None and (failure := remote_failure("a learner", error)):
                raise failure from None
            raise
        except RayActorError as error:
            if failure := constructor_failure("a learner", error):
                raise failure from None
            raise
        self._check_constructors(self._algorithm.env_runner_group, PROBE_TIMEOUT)
        raise_without_env_runners(self._algorithm)
        self._watch.started(add_pending_runners(self._algorithm.env_runner_group, self._latecomers))
        return self._algorithm

    def check_latecomers(self) -> None:
        """Raise `WorkerStartError` if a restarted or late env runner has raised in its constructor."""
        if self._algorithm is not None:
            self._check_constructors(self._algorithm.env_runner_group, 0.0)

    def _check_constructors(self, group: EnvRunnerGroup, seconds: float) -> None:
        """Wait up to ``seconds`` to learn why env runners are down. RLlib would train without them."""
        self._pings = {
            index: self._pings.get(index) or actor.__ray_ready__.remote()
            for index, actor in unhealthy_actors(group).items()
        }
        ready, _ = ray.wait(list(self._pings.values()), num_returns=len(self._pings), timeout=seconds)
        for index in [index for index, ping in self._pings.items() if ping in ready]:
            try:
                ray.get(self._pings.pop(index))
            except RayError as error:
                if failure := constructor_failure(f"worker {index}", error):
                    raise failure from None

    def report_restarts(self) -> None:
        """Tell RLlib of env runners that were restarted between its calls, and so lack the weights."""
        assert self._algorithm is not None
        group = self._algorithm.env_runner_group
        restarts = self._watch.restarts
        new, self._known_restarts = restarts - self._known_restarts, restarts
        for index, actor in zip(group.healthy_env_runner_ids(), healthy_actors(group), strict=True):
            if new[actor_id(actor)]:
                mark_unhealthy(group, index)

    def loss_behind(self, error: Exception) -> str | None:
        """Describe the lost process that may have caused ``error``, or return None if there is none."""
        if isinstance(error, CamacError):
            return None
        if loss := self._watch.first_loss(self._known_restarts):
            return loss
        if self._algorithm is None and self._config.num_learners and isinstance(error, TimeoutError):
            return "a learner, for which no machine has room"  # Ray Train waits 100 s for that
        unreachable = isinstance(error, (RayActorError, ObjectLostError))
        if unreachable and not getattr(error, "actor_init_failed", False):
            return f"the connection to a process ({in_short(error)})"
        return None

    def stop(self) -> None:
        """Close the environments and end all processes, waiting at most `STOP_TIMEOUT` for them."""
        algorithm, self._algorithm = self._algorithm, None
        self._watch.close()
        deadline = threading.Timer(STOP_TIMEOUT, self._watch.kill_all)
        deadline.start()
        try:
            self._watch.kill_unavailable()
            if algorithm is not None:
                algorithm.stop()
        finally:
            deadline.cancel()
            self._watch.kill_all()


def processes_that_fit(
    training: TrainingConfig, num_envs: int, *, after_loss: bool
) -> tuple[int, int] | None:
    """Return the numbers of workers and learners to start with, or None if no worker has room after a loss.

    Learners get their cores first. After a loss, they leave enough to workers, which have ``num_envs`` each,
    that every learner gets an environment. Without a core, the driver learns.

    Raises:
        ClusterError: no GPU is left for a learner.
    """
    workers, learners = training.num_workers, training.num_learners
    ((resource, share),) = learner_bundle(training).items()
    wanted = {"CPU": float(workers), "GPU": 0.0}
    wanted[resource] += learners * share
    free = free_resources(wanted, RELEASE_TIMEOUT)
    if after_loss:
        spare = free[resource] * (num_envs / (num_envs + 1) if resource == "CPU" and workers else 1.0)
        learners = max(0, min(learners, math.floor(round(spare / share, 4))))
        if resource == "GPU" and training.num_learners and not learners:
            raise ClusterError("no GPU is left for a learner")
    cores = max(0, math.floor(free["CPU"]) - learners * (resource == "CPU"))
    if cores < workers:
        if after_loss and not cores:
            return None
        warn_of_late_workers(workers, cores)
    return min(workers, max(1, cores)), learners


def _config_for(
    run: Config, team: PolicyMapping, steps_done: int, workers: int, learners: int
) -> AlgorithmConfig:
    """Return a configuration for these numbers of processes. Each one's environments stay the run's."""
    training = run.training
    fitted = run
    if (workers, learners) != (training.num_workers, training.num_learners):
        num_envs, steps = sampled(run)
        learners = learners if training.learners_sample else min(learners, num_envs * max(1, workers))
        sizes = {"num_workers": workers, "num_learners": learners, "num_envs": num_envs}
        fitted = run.with_value("training", training.model_copy(update=sizes | {"fragment_length": steps}))
    config = algorithm_config(fitted, team, steps_done)
    if workers < training.num_workers:
        config.environment(env_config={"run": run})
        config.env_runners(env_runner_cls=with_mixin(_CountsLatecomers, config.env_runner_cls))
    if learners > 1:
        # Else RLlib may drop a batch for only some learners. Every iteration waits for its own requests.
        config.learners(max_requests_in_flight_per_learner=sys.maxsize)
    return config


class _CountsLatecomers(MultiAgentEnvRunner):
    """Env runner that tells its environments the run's number of workers, though fewer have started."""

    def __init__(self, config: AlgorithmConfig, **kwargs: Any) -> None:
        own = config.copy(copy_frozen=False).env_runners(
            num_env_runners=config.env_config["run"].training.num_workers,
            rollout_fragment_length=config.get_rollout_fragment_length(),
        )
        super().__init__(config=own, **kwargs)


@contextmanager
def _without_validation_log() -> Iterator[None]:
    """Keep RLlib from logging a traceback for each env runner that fails to start."""
    log = logging.getLogger(EnvRunnerGroup.__module__)
    was_disabled, log.disabled = log.disabled, True
    try:
        yield
    finally:
        log.disabled = was_disabled


def _role(actor: ActorRecord) -> str:
    if actor.class_name == "EnvRunnerStateServer":
        return "RLlib's server of weights"
    return "a worker" if actor.restartable else "a learner"
