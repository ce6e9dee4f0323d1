"""The diameter of a graph: the most hops that any node is from any other. N nodes, E edges."""

from __future__ import annotations

import networkx as nx
import numpy as np
from scipy import sparse
from scipy.sparse import csgraph

_SWEEPS = 6  # nodes that distances are measured from before the others are looked at together
_WORKING_BYTES = 2**22  # which processors hold close by


def diameter(edges: np.ndarray, size: int) -> int:
    """Return the diameter of the connected graph with these edges (E, 2) between nodes 0 to ``size`` - 1.

    Distances from a few nodes bound how far each of the others can be from any (Takes and Kosters 2011). From
    those that may still be farther than what was found, the graph is searched in parallel, a bit for each.
    """
    if size == 1:
        return 0
    both = np.concatenate([edges, edges[:, ::-1]]).T  # (2, 2 E)
    graph = sparse.csr_array((np.ones(both.shape[1]), tuple(both)), shape=(size, size))
    least, most = np.zeros(size, np.intp), np.full(size, size)  # (N,) of each node's eccentricity
    for sweep in range(_SWEEPS):
        node = int(most.argmax() if sweep % 2 else least.argmin())
        distance = csgraph.dijkstra(graph, indices=node, unweighted=True).astype(np.intp)  # (N,)
        farthest = distance.max()
        least = np.maximum(least, np.maximum(distance, farthest - distance))
        most = np.minimum(most, farthest + distance)
    found = int(least.max())
    if found == size // 2 and nx.is_biconnected(nx.Graph(edges.tolist())):
        return found  # there are two separate ways between any two nodes, so none is longer than half of all
    while (open_nodes := np.flatnonzero(most > found)).size:
        words = max(1, _WORKING_BYTES // (8 * graph.nnz))
        some = open_nodes[: 64 * words]
        found = max(found, _farthest(graph, some))
        most[some] = 0
    return found


def _farthest(graph: sparse.csr_array, nodes: np.ndarray) -> int:
    """Return the most hops that any node is from any of these ``nodes`` (n,)."""
    numbers = np.arange(len(nodes))
    reached = np.zeros((graph.shape[0], -(-len(nodes) // 64)), np.uint64)  # (N, W) a bit for each of them
    reached[nodes, numbers // 64] = np.uint64(1) << (numbers % 64).astype(np.uint64)
    everything, hops = np.bitwise_or.reduce(reached), 0  # (W,)
    while (reached != everything).any():
        reached |= np.bitwise_or.reduceat(reached[graph.indices], graph.indptr[:-1])
        hops += 1
    return hops
