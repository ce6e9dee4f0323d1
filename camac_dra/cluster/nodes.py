"""Preflight checks of a cluster's package versions, files and free resources."""

import importlib.metadata
import logging
import math
import os
import platform
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import ray
from ray.exceptions import GetTimeoutError, RayError
from ray.util import (
    get_current_placement_group,
    placement_group,
    placement_group_table,
    remove_placement_group,
)

from camac_dra import __version__
from camac_dra.cluster.ray_internals import free_resources_by_node
from camac_dra.cluster.ray_settings import pinned_actor_options, unresponsive_nodes
from camac_dra.config.schema import TrainingConfig
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.time_limit import duration
from camac_dra.utils.upload.local_files import Difference, Severity, differences

PACKAGES = [
    *("ray", "torch", "numpy", "scipy", "highspy", "pandas", "pyarrow", "psutil"),
    *("pydantic", "gymnasium", "networkx", "pyyaml", "rich"),
]
PROBE_SECONDS = 30.0  # time for all nodes to unpack the code and respond
WAIT_SECONDS = 600.0  # default wait for resources; the cluster may have to scale up first
GRACE_SECONDS = 2.0  # wait for resources that are free, or being released by processes that just exited
LAUNCHER_CONFIG = "~/ray_bootstrap_config.yaml"  # on a head that Ray's launcher has made

logger = logging.getLogger(__name__)


def check_nodes() -> None:
    """Warn about each node that is unresponsive, or whose software or files differ from the driver's.

    The versions of Python and of the required packages are compared, and so are the files that the settings
    name and that were not uploaded.

    Raises:
        ConfigurationError: a node lacks a package, or one of those files has other contents there.
    """
    unresponsive = unresponsive_nodes()
    nodes = {node["NodeID"]: node_name(node) for node in ray.nodes() if node["Alive"]}
    nodes_by_warning = defaultdict(list)
    for node_id in nodes.keys() & unresponsive:
        nodes_by_warning["the node is unreachable"].append(nodes.pop(node_id))
    versions = _make_version_probe()
    local_versions = versions() | {"camac-dra": __version__}
    for node_id, probe in _run_on_nodes(versions, nodes).items():
        nodes_by_warning[_describe_mismatch(probe, local_versions, nodes[node_id])].append(nodes[node_id])
    for node_id, probe in _run_on_nodes(differences, nodes).items():
        for warning in _describe_differences(probe, nodes[node_id]):
            nodes_by_warning[warning].append(nodes[node_id])
    for problem in filter(None, nodes_by_warning):
        names = sorted(nodes_by_warning[problem])
        more = f" and {len(names) - 3} more" * (len(names) > 3)
        logger.warning("On %s%s: %s", ", ".join(names[:3]), more, problem)


def _run_on_nodes(function: Callable[[], Any], node_ids: Iterable[str]) -> dict[str, ray.ObjectRef]:
    """Call ``function`` on each node, and wait for up to `PROBE_SECONDS`."""
    task = ray.remote(function)
    probes = {node_id: task.options(**pinned_actor_options(node_id)).remote() for node_id in node_ids}
    ray.wait(list(probes.values()), num_returns=len(probes), timeout=PROBE_SECONDS)
    return probes


def _describe_differences(probe: ray.ObjectRef, node: str) -> list[str]:
    """Return warnings about a node's files. Without an answer there are none, since its workers check too."""
    try:
        found: list[Difference] = ray.get(probe, timeout=0)
    except RayError:
        ray.cancel(probe)
        return []
    for difference in found:
        if difference.severity is Severity.ERROR:
            raise difference.error(node)
    return [difference.text for difference in found]


def _make_version_probe() -> Callable[[], dict[str, str]]:
    """Return a function that reports a node's versions, pickled by value to run without this package."""
    names = (*PACKAGES, "camac-dra")

    def versions() -> dict[str, str]:
        installed = {"Python": platform.python_version()}
        for name in names:
            for package in importlib.metadata.distributions(name=name):
                installed.setdefault(name, package.version.partition("+")[0])  # CPU and GPU builds may mix
        return installed

    return versions


def _describe_mismatch(probe: ray.ObjectRef, local_versions: dict[str, str], node: str) -> str:
    """Describe how a node's versions differ from the driver's, or return an empty string."""
    try:
        node_versions = ray.get(probe, timeout=0)
    except GetTimeoutError:
        ray.cancel(probe)
        return f"the version check timed out after {PROBE_SECONDS:g} s"
    except RayError as error:
        return str(error).strip().rpartition("\n")[2]
    if missing := [name for name in PACKAGES if name in local_versions and name not in node_versions]:
        raise ConfigurationError(
            f"--address: node {node} lacks {', '.join(missing)}. Install requirements.txt on every node"
        )
    differing = [
        name for name, version in node_versions.items() if local_versions.get(name, version) != version
    ]
    listed = ", ".join(
        f"{name} {node_versions[name]} (the driver has {local_versions[name]})" for name in differing
    )
    return listed + "; this run uses the driver's copy of camac-dra" * ("camac-dra" in differing)


def node_name(node: dict[str, Any]) -> str:
    """Return a display name such as ``n2 (10.0.0.2)`` for an entry of ``ray.nodes()``."""
    return f"{node['NodeManagerHostname']} ({node['NodeManagerAddress']})"


def free_resources(wanted: Mapping[str, float], seconds: float) -> dict[str, float]:
    """Return the free amounts of the ``wanted`` resources on the nodes that respond.

    If the nodes have more, wait up to ``seconds`` for it, as processes that just ended may still hold it.
    Inside a Tune trial, return ``wanted``, because the trial has already reserved its resources.
    """
    if get_current_placement_group() is not None or not any(wanted.values()):
        return dict(wanted)
    deadline = time.monotonic() + seconds
    silent = unresponsive_nodes()
    totals = {n["NodeID"]: n["Resources"] for n in ray.nodes() if n["Alive"] and n["NodeID"] not in silent}

    def amounts(by_node: Mapping[str, Mapping[str, float]]) -> dict[str, float]:
        return {name: sum(by_node.get(node, {}).get(name, 0.0) for node in totals) for name in wanted}

    enough = {name: min(total, wanted[name]) for name, total in amounts(totals).items()}
    while True:
        free = amounts(free_resources_by_node())
        if all(free[name] >= enough[name] for name in wanted) or time.monotonic() > deadline:
            return free
        time.sleep(0.2)


def wait_for_resources(bundles: Sequence[dict[str, float]], limit: float | None, suggestion: str) -> None:
    """Wait until the cluster can schedule these CPU and GPU bundles. Log a warning if the wait is long.

    The function requests the bundles as a Ray placement group, so an autoscaler can add nodes for them. The
    group is removed afterwards, so no resources stay reserved. Inside a Tune trial, the function returns at
    once, because the trial already has its resources.

    Args:
        bundles: resource bundles, each of which must fit on one node.
        limit: timeout in seconds. If None, the timeout is 0 for a cluster that is too small and cannot grow,
            and `WAIT_SECONDS` for any other cluster.
        suggestion: the command-line option to recommend to the user when too few cores are free, such as
            ``--num_workers {}``. The ``{}`` is replaced by the number of free cores.

    Raises:
        ConfigurationError: the resources did not become available in time.
    """
    if not bundles or get_current_placement_group() is not None:
        return
    group = placement_group(list(bundles))
    try:
        if group.wait(GRACE_SECONDS):
            return
        shortage, remedy, too_small = _describe_shortage(bundles, suggestion)
        if limit is None:
            limit = 0.0 if too_small and not can_autoscale() else WAIT_SECONDS
        if limit > GRACE_SECONDS:
            logger.warning(
                "%s. Waiting up to %s; to avoid the wait, press Ctrl-C and use %s",
                shortage,
                duration(limit),
                remedy,
            )
        deadline = time.monotonic() + limit - GRACE_SECONDS
        while not group.wait(1.0):  # poll, because Ctrl-C cannot interrupt a wait
            if time.monotonic() > deadline:
                shortage, remedy, _ = _describe_shortage(bundles, suggestion)
                raise ConfigurationError(f"{shortage}. Use {remedy}, or wait longer with --wait SECONDS")
    finally:
        remove_placement_group(group)


class OpenRequest:
    """A request for bundles that the cluster lacks, which an autoscaler sees until it is withdrawn.

    Each bundle is one of the placement ``groups``, so that every machine that comes counts.
    """

    def __init__(self, bundles: Iterable[dict[str, float]] = ()) -> None:
        """Ask for the ``bundles``. Those that are granted stay reserved until `withdraw`."""
        self.groups = [placement_group([bundle]) for bundle in bundles]

    def has_grant(self) -> bool:
        """Return whether there is room for one of the bundles now."""
        return any(placement_group_table(group)["state"] == "CREATED" for group in self.groups)

    def withdraw(self) -> None:
        """End the request, and release its reserved resources."""
        while self.groups:
            remove_placement_group(self.groups.pop())


def _describe_shortage(bundles: Sequence[dict[str, float]], suggestion: str) -> tuple[str, str, bool]:
    """Return a message on the missing cores or GPUs, an option that avoids it, and whether it is final.

    A shortage is final if the cluster would be too small even if it were idle.
    """
    free = ray.available_resources()
    total = ray.cluster_resources()
    required = {name: sum(bundle.get(name, 0.0) for bundle in bundles) for name in ("GPU", "CPU")}
    name = "GPU" if required["GPU"] > free.get("GPU", 0.0) or not required["CPU"] else "CPU"
    unit = {"GPU": "GPU", "CPU": "core"}[name] + "s" * (required[name] > 1)
    shortage = (
        f"{required[name]:g} {unit} needed, but the cluster has "
        f"{free.get(name, 0):g} of {total.get(name, 0):g} free"
    )
    remedy = "--num_gpus 0" if name == "GPU" else suggestion.format(math.floor(free.get(name, 0.0)))
    # A cluster without any cores is not too small: its worker nodes have yet to join.
    return shortage, remedy, required[name] > total.get(name, 0.0) and "CPU" in total


def can_autoscale() -> bool:
    """Return whether an autoscaler may add nodes, as is assumed under Ray's cluster launcher or KubeRay."""
    managed = any("ray.io/node-group" in node["Labels"] for node in ray.nodes())
    return managed or "RAY_CLUSTER_NAME" in os.environ or os.path.exists(os.path.expanduser(LAUNCHER_CONFIG))


def learner_bundle(training: TrainingConfig) -> dict[str, float]:
    """Return the resources that one of RLlib's learners reserves."""
    return {"GPU": training.num_gpus} if training.num_gpus else {"CPU": 1.0}


def wait_for_training_resources(training: TrainingConfig) -> None:
    """Wait, as `wait_for_resources` does, for room for a run's learners and ``min_workers`` workers."""
    core = {"CPU": 1.0}
    workers = min(training.num_workers, training.min_workers or 1)
    learners = [learner_bundle(training)] * training.num_learners * (training.trainer == "rllib")
    if training.learners_sample and core in learners:
        suggestion = "--training.num_learners {}"
    elif core in learners:
        option = "--min_workers" if workers > 1 else "--num_workers"
        suggestion = f"values for {option} and --training.num_learners that add up to at most {{}}"
    else:
        suggestion = "--num_workers {0}" + " --min_workers {0}" * (workers > 1)
    learners = learners or [learner_bundle(training)] * (training.num_gpus > 0)
    wait_for_resources([*learners, *[core] * workers], training.wait_limit, suggestion)
