"""Runs a training algorithm in a Ray actor that reserves a GPU anywhere in the cluster."""

import socket
from contextlib import suppress
from functools import partialmethod
from typing import Any

import numpy as np
import ray
from ray.exceptions import RayError, RayTaskError

from camac_dra.cluster.actor_watch import ActorWatch
from camac_dra.cluster.nodes import WAIT_SECONDS
from camac_dra.cluster.ray_session import in_short, quiet_ray
from camac_dra.config.schema import Config
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithm import TrainingAlgorithm, make_algorithm
from camac_dra.training.global_generators import seed_global_generators
from camac_dra.training.initial_agents import InitialAgents
from camac_dra.training.metrics import Counters
from camac_dra.training.worker_start import constructor_failure, remote_failure
from camac_dra.utils.errors import ClusterError, ConfigurationError, FactoryError, WorkerStartError
from camac_dra.utils.exits import reporting_exits
from camac_dra.utils.logger import LogCollector, emit_records
from camac_dra.utils.time_limit import seconds_left, time_limit

CALL_SECONDS = 3600.0  # for one iteration; Ray reports a lost node much sooner
START_SECONDS = 120.0  # to load torch
STOP_SECONDS = 15.0
ROLE = "the learner process"
MIRRORED = ("counters", "episodes", "returns", "team", "num_envs")


class RemoteAlgorithm:
    """A proxy for a `TrainingAlgorithm` that runs on a GPU node.

    The run directory stays on the caller's machine. The algorithm's exceptions and warnings are forwarded to
    the calling process. If the GPU node is lost or falls silent, calls raise `ClusterError`.

    Attributes:
        host: the node's host name.
    """

    counters: Counters
    episodes: list[dict[str, float]]
    returns: np.ndarray
    team: PolicyMapping
    num_envs: int

    def __init__(
        self, config: Config, team: PolicyMapping | None = None, initial: InitialAgents | None = None
    ) -> None:
        """Reserve ``training.num_gpus`` GPUs on a cluster node, and build the algorithm on that node."""
        self.stopping = False
        self.host = "a node with a GPU"
        self._watch = ActorWatch(lambda actor: ROLE, lambda actor: True)
        self._actor = ray.remote(num_cpus=0, num_gpus=config.training.num_gpus)(_Host).remote()
        self._watch.started([self._actor])
        try:
            # Another run may have taken the GPU since `wait_for_training_resources` saw it.
            seconds = max(START_SECONDS, config.training.wait_limit or WAIT_SECONDS)
            if not ray.wait([self._actor.__ray_ready__.remote()], timeout=seconds)[0]:
                raise ConfigurationError(
                    f"no GPU became free within {seconds:g} s. Increase --wait, or pass --num_gpus 0 to "
                    "train on the CPU"
                )
            self.host = self._call("start", config, team, initial)
        except BaseException:
            self._watch.close()
            ray.kill(self._actor)
            raise

    def stop(self) -> None:
        """Stop the algorithm's processes, and release the GPU."""
        self._watch.close()
        with suppress(RayError):
            ray.get(self._actor.call.remote("stop", (), STOP_SECONDS, True), timeout=STOP_SECONDS)
        ray.kill(self._actor)

    def _call(self, method: str, *arguments: Any) -> Any:
        ref = self._actor.call.remote(method, arguments, seconds_left(), self.stopping)
        try:
            result, mirrored, records = ray.get(ref, timeout=CALL_SECONDS)
        except RayTaskError as error:
            if method == "start" and (failure := remote_failure(ROLE, error)):
                raise failure from None
            raise error.cause from error
        except RayError as error:
            if failure := constructor_failure(ROLE, error):
                raise failure from None
            raise ClusterError(
                f"{ROLE} on {self.host} has exited or is unreachable. Resume from the latest "
                f"checkpoint. Ray reported: {in_short(error)}"
            ) from error
        vars(self).update(mirrored)
        emit_records(records)
        return result

    # The other methods of `TrainingAlgorithm` run on the GPU node.
    train = partialmethod(_call, "train")
    joint_policy = partialmethod(_call, "joint_policy")
    workers = partialmethod(_call, "workers")
    get_training_state = partialmethod(_call, "get_training_state")
    set_training_state = partialmethod(_call, "set_training_state")
    lost_on_resume = partialmethod(_call, "lost_on_resume")


class _Host:
    """The Ray actor that holds the algorithm."""

    _algorithm: TrainingAlgorithm

    def __init__(self) -> None:
        quiet_ray()
        self._log = LogCollector()

    def call(self, method: str, arguments: tuple[Any, ...], seconds: float, stopping: bool) -> Any:
        with time_limit(seconds), reporting_exits():
            if method == "start":
                result = self._start(*arguments)
            else:
                self._algorithm.stopping = stopping
                result = getattr(self._algorithm, method)(*arguments)
        return result, {name: getattr(self._algorithm, name) for name in MIRRORED}, self._log.take()

    def _start(self, config: Config, team: PolicyMapping | None, initial: InitialAgents | None) -> str:
        seed_global_generators(config.training.seed)
        try:
            self._algorithm = make_algorithm(config, team, initial)
        except ConfigurationError as error:
            if error.__cause__ or isinstance(error, FactoryError | WorkerStartError):  # of the user's code
                raise
            raise WorkerStartError(f"on {socket.gethostname()}: {error}") from None
        return socket.gethostname()
