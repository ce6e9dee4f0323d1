"""Assigns agent processes to cluster nodes and checks that those nodes are reachable."""

import time
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import ray

from camac_dra.cluster.ray_settings import node_responds, pinned_actor_options, unresponsive_nodes

_AVOID_SECONDS = 120.0  # seconds to avoid a node that lost a process; Ray takes a minute to declare it dead
_HEAD = "node:__internal_head__"


class Placement:
    """Spreads agent processes evenly over the cluster nodes that have CPU cores.

    Two kinds of node are avoided:

    - A node on which a process has just failed. That node may be dead, although Ray does not know it yet.
    - Ray's head node, so that the agents survive a restart of the head node. This rule does not apply if the
      calling process itself runs on the head node.
    """

    def __init__(self) -> None:
        self._nodes: dict[int, dict[str, Any]] = {}  # each process's entry in ``ray.nodes()``
        # When a process was last lost, by node. A baseline has no processes and does not need Ray.
        self._lost = dict.fromkeys(unresponsive_nodes() if ray.is_initialized() else (), time.monotonic())
        self._probes: dict[str, Future[bool]] = {}  # pending probes, by node
        self._threads = ThreadPoolExecutor(8, "camac-probe")

    def place(self, process: int) -> dict[str, Any]:
        """Choose a node for a new or replacement process; return the Ray actor options."""
        now = time.monotonic()
        if (old := self._nodes.pop(process, None)) is not None:
            self._lost[old["NodeID"]] = now
        load = Counter(node["NodeID"] for node in self._nodes.values())

        def rank(node: dict[str, Any]) -> tuple[float, float]:
            lost = self._lost.get(node["NodeID"], -_AVOID_SECONDS)
            recent_loss = lost if now - lost < _AVOID_SECONDS else -_AVOID_SECONDS
            return recent_loss, (load[node["NodeID"]] + 1) / _cores(node)

        node = self._nodes[process] = min(_usable_nodes(), key=rank)
        return pinned_actor_options(node["NodeID"])

    def host(self, process: int) -> str:
        """Return the name of the node that a process was placed on."""
        return str(self._nodes[process]["NodeManagerHostname"])

    def probe(self, processes: list[int]) -> None:
        """Start a background check of whether the nodes that run these ``processes`` are reachable."""
        for node in (self._nodes[process] for process in processes):
            if node["NodeID"] not in self._probes:
                self._probes[node["NodeID"]] = self._threads.submit(node_responds, node)

    def unreachable_processes(self, processes: list[int]) -> list[int]:
        """Return the subset of ``processes`` whose nodes failed the connection check started by `probe`.

        Only the probes that have finished since the previous call to this method are considered.
        """
        results = {
            key: self._probes.pop(key).result() for key in list(self._probes) if self._probes[key].done()
        }
        return [process for process in processes if not results.get(self._nodes[process]["NodeID"], True)]

    def close(self) -> None:
        """Stop the probe threads."""
        self._threads.shutdown(wait=False, cancel_futures=True)


def is_head_reachable() -> bool:
    """Return whether Ray's head node is reachable.

    While the head node is down, any Ray call that needs it will block.
    """
    host, _, port = ray.get_runtime_context().gcs_address.rpartition(":")
    return node_responds({"NodeManagerAddress": host.strip("[]"), "NodeManagerPort": int(port)})


def usable_cores() -> int:
    """Return the total number of cores on the nodes that `Placement` would use."""
    silent = unresponsive_nodes()
    return sum(_cores(node) for node in _usable_nodes() if node["NodeID"] not in silent) or 1


def _cores(node: dict[str, Any]) -> int:
    return max(1, int(node["Resources"].get("CPU", 0)))


def _usable_nodes() -> list[dict[str, Any]]:
    local_node = ray.get_runtime_context().get_node_id()
    alive = [node for node in ray.nodes() if node["Alive"]]
    working = [node for node in alive if node["Resources"].get("CPU")]
    preferred = [node for node in working if _HEAD not in node["Resources"] or node["NodeID"] == local_node]
    return preferred or alive
