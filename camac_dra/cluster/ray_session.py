"""Context manager and helpers for starting Ray or connecting to a Ray cluster.

Starting Ray takes about ten seconds and half a gigabyte of memory, so single-process runs do not even import
Ray.
"""

from __future__ import annotations

import logging
import os
import signal
import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from importlib import import_module
from typing import TYPE_CHECKING

from camac_dra.cluster.ray_internals import BACKEND_LOGGER, DEPRECATION_LOGGER
from camac_dra.cluster.ray_settings import (
    TOKEN,
    TOKEN_FILE,
    has_token,
    is_cluster_node,
    job_address,
    join_ray,
    set_environment_defaults,
    start_ray,
)
from camac_dra.config.requirements import PROCESS, ResourceEstimate
from camac_dra.config.schema import Config
from camac_dra.utils.errors import CamacError, ConfigurationError
from camac_dra.utils.machine import available_cores
from camac_dra.utils.process_state import set_log_level
from camac_dra.utils.signals import HANGUP, as_ctrl_c, preserve_handlers

if TYPE_CHECKING:
    from ray.tune import PlacementGroupFactory

CONNECT_SECONDS = 5.0
# Ray's head speaks gRPC, so it answers the preface with a frame of this type (RFC 9113, section 3.4).
HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
HTTP2_SETTINGS = b"\x04"
NOISY_LOGGERS = (
    "ray.rllib",
    "ray.rllib.algorithms.algorithm_config",
    "ray.rllib.algorithms.sac.sac",
    "ray.tune",
    DEPRECATION_LOGGER,
)
# These log a traceback for each call to a lost actor. The run reports the loss once, in its own words.
LOSS_LOGGERS = ("ray.rllib.utils.actor_manager", BACKEND_LOGGER)

logger = logging.getLogger(__name__)


@contextmanager
def ray_session(
    processes: int,
    address: str | None = None,
    files: Iterable[str] = (),
    *,
    check_memory: bool = True,
    configs: Sequence[Config] = (),
    code: Sequence[str] = (),
    say: Callable[[str], None] | None = None,
) -> Iterator[None]:
    """Run the block with Ray, either on the cluster at ``address`` or on a new local instance.

    A local instance is sized for ``processes`` worker processes. Ray is not started if ``processes`` is 0 and
    there is no address. If Ray is already initialised in this process, the existing instance is reused and
    left running. A cluster gets the data ``files``, the user's code and files for ``configs``, and the
    modules of the dotted paths in ``code``; ``say`` reports what was uploaded.

    Raises:
        ConfigurationError: no Ray cluster responds at ``address``, a node lacks a package or has another
            version of a file, or, with ``check_memory``, this machine has too little memory for the
            processes.
    """
    set_environment_defaults()
    if (processes == 0 and address is None) or import_module("ray").is_initialized():
        yield
        return
    import ray

    from camac_dra.cluster.nodes import check_nodes

    with preserve_handlers([signal.SIGTERM]):  # Ray replaces the handler, and never puts it back
        summary = None
        if address is None:
            needs = ResourceEstimate(processes * PROCESS)
            needs.check_requirements(f"training.num_workers {processes}", check_memory=check_memory)
            # Declare a logical CPU for every process, even with fewer cores, or Ray would wait forever.
            _start(max(processes + 1, available_cores()))
        else:
            summary = _connect(address, files, configs, code)
        try:
            # Once Ray runs, SIGTERM would abort the process with a dump.
            with as_ctrl_c((signal.SIGTERM, *HANGUP)):
                if summary is not None:
                    (say or logger.info)(summary)
                    check_nodes()
                yield
        finally:
            ray.shutdown()


def own_address(address: str | None) -> str | None:
    """Return the ``address`` that a script asks for, or else that of the Ray job that runs it, if any."""
    if address is not None and import_module("ray").is_initialized():
        raise ConfigurationError(
            "address: cannot be used, because this process is already connected to Ray. Omit it to run "
            "there, or call ray.shutdown() first"
        )
    return address or job_address()


def _start(num_cpus: int) -> None:
    try:
        start_ray(num_cpus=num_cpus)
    except Exception as error:  # Ray raises plain Exception, for example if its processes start too slowly
        reason = _summarize_error(error).removesuffix(".")
        raise ConfigurationError(
            f"Ray is needed for worker processes, but failed to start: {reason}. To diagnose this, run "
            "`python -m camac_dra.run doctor` in a terminal; Ray's logs are in /tmp/ray/session_latest/logs"
        ) from error


def _summarize_error(error: Exception) -> str:
    """Return the first line of an error's message, or all its lines joined if the first ends in a colon."""
    first = str(error).strip().partition("\n")[0]
    return " ".join(str(error).split()) if first.endswith(":") else first or type(error).__name__


def _connect(address: str, files: Iterable[str], configs: Sequence[Config], code: Sequence[str]) -> str:
    """Connect to a cluster with Ray's standard authentication: the user's ``RAY_AUTH_MODE`` and token."""
    from ray.exceptions import AuthenticationError, RayError

    try:
        _check_address(address)
        return join_ray(address, files, configs, code)
    except CamacError:
        raise
    except (OSError, RuntimeError, ValueError, RayError) as error:
        sources = f"{TOKEN} or ~/{TOKEN_FILE}"
        # A plain ConnectionError from Ray may be a token problem too; `_check_address` raises its subclasses.
        if type(error) not in (AuthenticationError, ConnectionError):
            hint = "Pass the HOST:PORT of a running cluster's head node, or pass 'auto'"
        elif has_token():
            hint = f"Check the address (HOST:PORT or auto), and that {sources} holds the cluster's token"
        else:
            hint = f"No token was found in {sources}. Check the address (HOST:PORT or auto) and the token"
        reason = _summarize_error(error).removesuffix(".")
        raise ConfigurationError(
            f"--address: cannot connect to a Ray cluster at {address!r}: {reason}. {hint}"
        ) from None


def _check_address(address: str) -> None:
    """Fail fast if this machine cannot join the cluster at HOST:PORT. Ray would retry for minutes."""
    if address.startswith(("http://", "https://")):
        raise ValueError(
            "this is a Ray dashboard URL, which is meant for `ray job submit`. The head node usually "
            "listens on port 6379"
        )
    host, _, port = address.rpartition(":")
    if not host or not port.isdecimal():
        return
    if int(port) > 65535:
        raise ValueError(f"the port must be at most 65535, got {port}")
    with socket.create_connection((host, int(port)), timeout=CONNECT_SECONDS) as connection:
        if os.environ.get("RAY_USE_TLS", "0").lower() not in ("1", "true"):
            connection.sendall(HTTP2_PREFACE)
            if connection.recv(64)[3:4] != HTTP2_SETTINGS:
                raise ValueError(
                    "the service on this port is not a Ray head node. The head node usually listens on "
                    "port 6379"
                )
    if not is_cluster_node():
        raise ValueError(
            f"this machine is not a node of the cluster; run `ray start --address {address}` first, or use "
            "`ray job submit`"
        )


def resources_of(config: Config) -> PlacementGroupFactory:
    """Return the cluster resources that a run needs."""
    from ray.tune import PlacementGroupFactory

    training = config.training
    core = {"CPU": 1.0}
    learner_bundle = {**core, "GPU": training.num_gpus}
    bundles = [core, *[learner_bundle] * training.num_learners] if training.num_learners else [learner_bundle]
    bundles += [core] * training.num_workers
    return PlacementGroupFactory([{k: v for k, v in bundle.items() if v} for bundle in bundles])


def in_short(error: Exception) -> str:
    """Return the last line of an error's message, leaving out any traceback that Ray has embedded."""
    cause = getattr(error, "cause", None) or error
    return str(cause).strip().rpartition("\n")[2] or type(cause).__name__


def quiet_ray() -> None:
    """Silence RLlib's deprecation warnings and Tune's tables. Errors are logged, except of lost actors."""
    os.environ.setdefault("RAY_AIR_NEW_OUTPUT", "0")
    for name in NOISY_LOGGERS:
        set_log_level(name, logging.ERROR)
    for name in LOSS_LOGGERS:
        set_log_level(name, logging.CRITICAL)
