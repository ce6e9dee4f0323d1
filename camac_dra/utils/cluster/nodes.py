"""Preflight checks of a cluster's package versions and free resources."""

from __future__ import annotations

import importlib.metadata
import logging
import math
import os
import platform
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import ray
from ray.exceptions import GetTimeoutError, RayError
from ray.util import get_current_placement_group, placement_group, remove_placement_group

from camac_dra import __version__
from camac_dra.utils.cluster.ray_settings import pinned, silent_nodes
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.schema import TrainingConfig
from camac_dra.utils.time_limit import duration

PACKAGES = "ray torch numpy scipy pandas pyarrow pydantic gymnasium networkx pyyaml rich".split()  # noqa: SIM905
PROBE_SECONDS = 30.0  # time for all nodes to unpack the code and respond
WAIT_SECONDS = 600.0  # default wait for resources; the cluster may have to scale up first
BRIEF_SECONDS = 2.0  # wait for resources that are free, or being released by processes that just exited

logger = logging.getLogger(__name__)


def check_nodes() -> None:
    """Warn about nodes that are unresponsive or have different Python or package versions than the driver.

    Raises:
        ConfigurationError: a node lacks a package.
    """
    versions = _versions_function()
    here = versions() | {"camac-dra": __version__}
    probe = ray.remote(versions)
    silent = silent_nodes()
    nodes = {node["NodeID"]: node_name(node) for node in ray.nodes() if node["Alive"]}
    asked = {key: probe.options(**pinned(key)).remote() for key in nodes.keys() - silent}
    ray.wait(list(asked.values()), num_returns=len(asked), timeout=PROBE_SECONDS)
    remarks = defaultdict(list)  # nodes by warning
    for key, node in nodes.items():
        remarks[_remark(asked[key], here, node) if key in asked else "it cannot be reached"].append(node)
    for remark in filter(None, remarks):
        names = sorted(remarks[remark])
        more = f" and {len(names) - 3} more" * (len(names) > 3)
        logger.warning("On %s%s: %s", ", ".join(names[:3]), more, remark)


def _versions_function() -> Callable[[], dict[str, str]]:
    """Return a version probe that is pickled by value, so nodes can run it without importing this package."""
    names = (*PACKAGES, "camac-dra")

    def versions() -> dict[str, str]:
        found = {"Python": platform.python_version()}
        for name in names:
            for package in importlib.metadata.distributions(name=name):
                found.setdefault(name, package.version.partition("+")[0])  # CPU and GPU builds may mix
        return found

    return versions


def _remark(answer: ray.ObjectRef, here: dict[str, str], node: str) -> str:
    """Describe how a node's versions differ from the driver's, or return an empty string."""
    try:
        there = ray.get(answer, timeout=0)
    except GetTimeoutError:
        ray.cancel(answer)
        return f"no answer within {PROBE_SECONDS:g} s"
    except RayError as error:
        return str(error).strip().rpartition("\n")[2]
    if missing := [name for name in PACKAGES if name in here and name not in there]:
        lacks = f"{node} lacks {', '.join(missing)}"
        raise ConfigurationError(f"--address: every node needs what requirements.txt lists, and {lacks}")
    differing = [name for name, version in there.items() if here.get(name, version) != version]
    listed = ", ".join(f"{name} {there[name]} (here {here[name]})" for name in differing)
    return listed + "; this run brings its own camac-dra along" * ("camac-dra" in differing)


def node_name(node: dict[str, Any]) -> str:
    """Return the display name of an entry of ``ray.nodes()``: ``n2 (10.0.0.2)``."""
    return f"{node['NodeManagerHostname']} ({node['NodeManagerAddress']})"


def wait_for_room(bundles: Sequence[dict[str, float]], limit: float | None, instead: str) -> None:
    """Wait until the cluster can schedule these CPU and GPU bundles, and warn if that takes a while.

    The request is visible to an autoscaler, and nothing stays reserved afterwards. A Tune trial already has
    its resources, so it does not wait.

    Args:
        bundles: resource bundles, each of which must fit on one node.
        limit: timeout in seconds. None means `WAIT_SECONDS`, or 0 if the cluster is too small and cannot
            grow.
        instead: the option to suggest for requesting fewer cores; ``{}`` is replaced by the free core count.

    Raises:
        ConfigurationError: the resources did not become available in time.
    """
    if not bundles or get_current_placement_group() is not None:
        return
    group = placement_group(list(bundles))
    try:
        if group.wait(BRIEF_SECONDS):
            return
        lack, remedy, too_small = _lack(bundles, instead)
        if limit is None:
            limit = 0.0 if too_small and not may_grow() else WAIT_SECONDS
        if limit > BRIEF_SECONDS:
            logger.warning("%s: waiting up to %s; Ctrl-C, or %s", lack, duration(limit), remedy)
        deadline = time.monotonic() + limit - BRIEF_SECONDS
        while not group.wait(1.0):  # poll, because Ctrl-C cannot interrupt a wait
            if time.monotonic() > deadline:
                lack, remedy, _ = _lack(bundles, instead)
                raise ConfigurationError(f"{lack}: use {remedy}, or wait longer with --wait SECONDS")
    finally:
        remove_placement_group(group)


def _lack(bundles: Sequence[dict[str, float]], instead: str) -> tuple[str, str, bool]:
    """Return the shortage, an option that avoids it, and whether even the idle cluster is too small."""
    free = ray.available_resources()
    total = ray.cluster_resources()
    asked = {name: sum(bundle.get(name, 0.0) for bundle in bundles) for name in ("GPU", "CPU")}
    name = "GPU" if asked["GPU"] > free.get("GPU", 0.0) or not asked["CPU"] else "CPU"
    unit = {"GPU": "GPU", "CPU": "core"}[name] + "s" * (asked[name] > 1)
    lack = (
        f"{asked[name]:g} {unit} needed, {free.get(name, 0):g} of the cluster's {total.get(name, 0):g} free"
    )
    remedy = "--num_gpus 0" if name == "GPU" else instead.format(math.floor(free.get(name, 0.0)))
    # A cluster without any core is waiting for its workers.
    return lack, remedy, asked[name] > total.get(name, 0.0) and "CPU" in total


def may_grow() -> bool:
    """Return whether Ray's launcher or KubeRay created this cluster, so an autoscaler may add nodes."""
    managed = any("ray.io/node-group" in node["Labels"] for node in ray.nodes())
    return managed or "RAY_CLUSTER_NAME" in os.environ or (Path.home() / "ray_bootstrap_config.yaml").exists()


def room_to_train(training: TrainingConfig) -> None:
    """Wait for the minimum resources that a training run needs; see `wait_for_room`.

    The project's own algorithms can start with ``min_workers`` processes; RLlib's need all their workers.
    """
    core = {"CPU": 1.0}
    gpu = {"GPU": training.num_gpus}
    if training.trainer == "rllib":
        learners = [gpu if training.num_gpus else core] * training.num_learners
        workers = training.num_workers
        instead = "at most {} in --num_workers and --num_learners together"
    else:
        learners = []
        workers = min(training.num_workers, training.min_workers or 1)
        instead = "--num_workers {0}" + " --min_workers {0}" * (workers > 1)
    learners = learners or [gpu] * (training.num_gpus > 0)
    wait_for_room([*learners, *[core] * workers], training.wait_limit, instead)
