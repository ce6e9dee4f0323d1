"""The diameter of a graph: the longest shortest path, in hops. Axes: N nodes, E edges."""

import networkx as nx
import numpy as np
from scipy import sparse
from scipy.sparse import csgraph

_SWEEPS = 6  # single-source searches to run before the remaining nodes are searched together
_WORKING_BYTES = 2**22  # small enough for the CPU cache


def diameter(edges: np.ndarray, size: int) -> int:
    """Return the diameter of a connected graph, given its ``edges`` (E, 2) and its number of nodes, ``size``.

    The nodes are numbered from 0. A node's eccentricity is its distance to the farthest node, so the diameter
    is the largest eccentricity.

    Shortest-path searches from a few nodes give bounds on every node's eccentricity (Takes and Kosters 2011).
    A node needs its own search only if its upper bound exceeds the largest eccentricity found so far. These
    remaining breadth-first searches run together, using one bit per start node.
    """
    if size == 1:
        return 0
    both = np.concatenate([edges, edges[:, ::-1]]).T  # (2, 2 E)
    graph = sparse.csr_array((np.ones(both.shape[1]), tuple(both)), shape=(size, size))
    lower = np.zeros(size, np.intp)  # (N,) lower bound on each node's eccentricity
    upper = np.full(size, size)  # (N,) upper bound
    for sweep in range(_SWEEPS):
        node = int(upper.argmax() if sweep % 2 else lower.argmin())
        distance = csgraph.dijkstra(graph, indices=node, unweighted=True).astype(np.intp)  # (N,)
        farthest = distance.max()
        lower = np.maximum(lower, np.maximum(distance, farthest - distance))
        upper = np.minimum(upper, farthest + distance)
    best = int(lower.max())
    if best == size // 2 and nx.is_biconnected(nx.Graph(edges.tolist())):
        return best  # any two nodes lie on a cycle, so no distance exceeds half the size
    while (open_nodes := np.flatnonzero(upper > best)).size:
        words = max(1, _WORKING_BYTES // (8 * graph.nnz))
        sources = open_nodes[: 64 * words]
        best = max(best, _max_eccentricity(graph, sources))
        upper[sources] = 0
    return best


def _max_eccentricity(graph: sparse.csr_array, nodes: np.ndarray) -> int:
    """Return the largest eccentricity among ``nodes`` (n,)."""
    positions = np.arange(len(nodes))
    reached = np.zeros((graph.shape[0], (len(nodes) + 63) // 64), np.uint64)  # (N, W) one bit per source
    reached[nodes, positions // 64] = np.uint64(1) << (positions % 64).astype(np.uint64)
    all_sources = np.bitwise_or.reduce(reached)  # (W,)
    hops = 0
    while (reached != all_sources).any():
        reached |= np.bitwise_or.reduceat(reached[graph.indices], graph.indptr[:-1])
        hops += 1
    return hops
