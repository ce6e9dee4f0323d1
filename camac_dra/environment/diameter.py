"""The diameter of a graph: the longest shortest path, in hops. Axes: N nodes, E edges."""

from __future__ import annotations

import networkx as nx
import numpy as np
from scipy import sparse
from scipy.sparse import csgraph

_SWEEPS = 6  # single-source searches to run before the remaining nodes are searched together
_WORKING_BYTES = 2**22  # small enough for the CPU cache


def diameter(edges: np.ndarray, size: int) -> int:
    """Return the diameter of the connected graph with these edges (E, 2) between nodes 0 to ``size`` - 1.

    Distances from a few nodes bound the eccentricity of all others (Takes and Kosters 2011). A bit-parallel
    breadth-first search then starts from the nodes whose upper bound still exceeds the best result.
    """
    if size == 1:
        return 0
    both = np.concatenate([edges, edges[:, ::-1]]).T  # (2, 2 E)
    graph = sparse.csr_array((np.ones(both.shape[1]), tuple(both)), shape=(size, size))
    least = np.zeros(size, np.intp)  # (N,) lower bound on each node's eccentricity
    most = np.full(size, size)  # (N,) upper bound
    for sweep in range(_SWEEPS):
        node = int(most.argmax() if sweep % 2 else least.argmin())
        distance = csgraph.dijkstra(graph, indices=node, unweighted=True).astype(np.intp)  # (N,)
        farthest = distance.max()
        least = np.maximum(least, np.maximum(distance, farthest - distance))
        most = np.minimum(most, farthest + distance)
    found = int(least.max())
    if found == size // 2 and nx.is_biconnected(nx.Graph(edges.tolist())):
        return found  # any two nodes lie on a cycle, so no distance exceeds half the size
    while (open_nodes := np.flatnonzero(most > found)).size:
        words = max(1, _WORKING_BYTES // (8 * graph.nnz))
        some = open_nodes[: 64 * words]
        found = max(found, _farthest(graph, some))
        most[some] = 0
    return found


def _farthest(graph: sparse.csr_array, nodes: np.ndarray) -> int:
    """Return the largest eccentricity among ``nodes`` (n,)."""
    numbers = np.arange(len(nodes))
    reached = np.zeros((graph.shape[0], (len(nodes) + 63) // 64), np.uint64)  # (N, W) one bit per source
    reached[nodes, numbers // 64] = np.uint64(1) << (numbers % 64).astype(np.uint64)
    everything = np.bitwise_or.reduce(reached)  # (W,)
    hops = 0
    while (reached != everything).any():
        reached |= np.bitwise_or.reduceat(reached[graph.indices], graph.indptr[:-1])
        hops += 1
    return hops
