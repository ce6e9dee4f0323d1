"""Reading a cluster's hosts and pods, and computing the GPU capacity usable by typical pods.

Files have the columns of the published traces of Alibaba's GPU cluster (``openb_node_list_gpu_node.csv`` and
``openb_pod_list_*.csv`` in https://github.com/hkust-adsl/kubernetes-scheduler-simulator, ``data/csv``).

Axes, always in this order: B parallel environments, G cards, N hosts; J pods, M GPU models, L core levels.
"""

import math
import re
from collections import Counter
from dataclasses import dataclass

import numpy as np
from scipy import sparse

from camac_dra.environment.dynamics_api import Records
from camac_dra.environment.linear_programme import Solver
from camac_dra.tables.event_times import EventTimes
from camac_dra.tables.strict_csv import Trace
from camac_dra.tables.text import decimals

PARTS = 100  # a GPU card is shared in hundredths
CPU, MEMORY, NUMBER, PART, MODELS = range(5)  # columns of pods
_POD_COLUMNS = ("cpu_milli", "memory_mib", "num_gpu", "gpu_milli")
TYPICAL_COVERAGE = 0.95  # the typical pod kinds cover this share of all pods


@dataclass(frozen=True, slots=True)
class Workload:
    """The hosts and pods from which episodes are sampled."""

    hosts: np.ndarray  # (H, 4) milli-cores, MiB, cards, model index
    pods: np.ndarray  # (J, 5) milli-cores, MiB, cards, hundredths of each card, bitmask of accepted models
    stay: np.ndarray | None  # (J,) lifetimes, measured in arrivals; None if the file has no times

    @classmethod
    def read(cls, hosts: str, pods: str, *, is_new: bool = False) -> Workload:
        """Read the host file and the pod file. For ``is_new``, see `Trace.doubt`.

        Raises:
            TraceError: a column is missing, or a value is invalid. The message names the file and line.
        """
        trace = Trace(hosts, ("cpu_milli", "memory_mib", "gpu", "model"), ["count"], is_new=is_new)
        model = trace.identifiers("model")
        names = list(model.categories)
        cpu = _read_integers(trace, "cpu_milli")
        trace.refuse(cpu < 1000, "cpu_milli", "must be at least 1000 (one core, in millicores)")
        memory = _read_integers(trace, "memory_mib")
        trace.refuse(memory < 1024, "memory_mib", "must be at least 1024 (the unit is MiB)")
        rows = np.stack([cpu, memory, _read_integers(trace, "gpu"), model.codes], axis=1)
        pod_rows, stay = _read_pods(pods, names, is_new=is_new)
        if (
            pod_rows[:, MODELS] == 2 ** len(names) - 1
        ).all():  # all pods accept all models, so merge the models
            rows[:, 3] = 0
            pod_rows[:, MODELS] = 1
        return cls(_repeat_by_count(trace, rows), pod_rows, stay)

    def arrivals_to_request(self, share: float, num_hosts: int, margin: float) -> int:
        """Return how many pods it takes to request a ``share`` of the GPUs of ``num_hosts`` random hosts.

        The result is the mean plus ``margin`` standard deviations, or 0 if no pod needs a GPU.
        """
        gpus = pod_requests(self.pods)[:, 2]  # (J,)
        if not gpus.any():
            return 0
        wanted = share * self.hosts[:, 2]  # (H,)
        mean = num_hosts * wanted.mean() / gpus.mean()
        # Rows are drawn without replacement, so only the last, incomplete round varies.
        last_round = num_hosts % len(wanted)
        variance = last_round * (1.0 - last_round / len(wanted)) * wanted.var() + mean * gpus.var()
        return math.ceil(mean + margin * math.sqrt(variance) / gpus.mean())


def read_pod_records(path: str) -> Records:
    """Return the pods, each identified by its requests, its name or else its creation time, and its repeat.

    Unrelated files have pods of the same size, so without a name or time, only a whole file matches another.
    """
    trace = Trace(path, _POD_COLUMNS, ("name", "creation_time", "count"))
    columns = [trace.numbers(name).tolist() for name in _POD_COLUMNS]
    if "name" in trace.columns:
        columns.append(list(trace.text("name", optional=True)))
    elif "creation_time" in trace.columns:
        columns.append(list(trace.text("creation_time", optional=True)))
    rows = list(zip(*columns, strict=True))
    counts = Counter(rows[index] for index in _repeat_by_count(trace, np.arange(len(rows))))
    requests = Counter(row[: len(_POD_COLUMNS)] for row in counts.elements())
    whole_file = [hash(frozenset(requests.items()))] * counts.total()
    if len(columns) == len(_POD_COLUMNS):
        return Records("pods", path, whole_file, aliases=whole_file)
    keys = [(row, repeat) for row, count in counts.items() for repeat in range(count)]
    return Records("pods", path, keys, aliases=whole_file)


def _read_pods(path: str, models: list[str], *, is_new: bool) -> tuple[np.ndarray, np.ndarray | None]:
    times = ("creation_time", "deletion_time")
    trace = Trace(path, _POD_COLUMNS, ("gpu_spec", "count", *times), is_new=is_new)
    num_cards = _read_integers(trace, "num_gpu")
    milli = _read_integers(trace, "gpu_milli")
    trace.refuse(milli > 1000, "gpu_milli", "must be at most 1000 (a whole card)")
    trace.refuse((num_cards > 1) & (milli < 1000), "gpu_milli", "must be 1000 if num_gpu is above 1")
    trace.refuse((num_cards > 0) & (milli == 0), "gpu_milli", "must be positive if num_gpu is positive")
    part = np.where(num_cards > 0, (milli * PARTS + 999) // 1000, 0)  # round up to hundredths of a card
    accepted = np.full(len(num_cards), 2 ** len(models) - 1)
    if "gpu_spec" in trace.columns:
        accepted = _accepted_models(trace, models)
    rows = np.stack(
        [_read_integers(trace, "cpu_milli"), _read_integers(trace, "memory_mib"), num_cards, part, accepted],
        axis=1,
    )
    if not {*times} <= {*trace.columns}:
        return _repeat_by_count(trace, rows), None
    if "count" in trace.columns and (counted := trace.numbers("count") != 1).any():
        trace.doubt("count would be ignored beside lifetimes. Give each pod its own row.", counted)
    created, deleted = _read_lifetimes(trace)
    trace.refuse(deleted < created, "deletion_time", "must not be before creation_time")
    order = np.argsort(created, kind="stable")  # many published lists are not sorted by time
    rows = rows[order]
    created = created[order]
    deleted = deleted[order]
    return rows, np.maximum(np.searchsorted(created, deleted) - np.arange(len(created)), 1)


def _read_lifetimes(trace: Trace) -> tuple[np.ndarray, np.ndarray]:
    """Return the creation and deletion times (J,), from numbers or dates. A running pod's is infinite."""
    if re.fullmatch(decimals.NUMBER, trace.text("creation_time")[0]):
        created, deleted = trace.numbers("creation_time"), trace.numbers("deletion_time", optional=True)
    else:
        created, deleted = EventTimes.read(trace, ["creation_time"], ["deletion_time"]).seconds
    return created, np.where(np.isnan(deleted), np.inf, deleted)


def _accepted_models(trace: Trace, models: list[str]) -> np.ndarray:
    """Return a bitmask (J,) of the ``models`` that each pod accepts: all, if its ``gpu_spec`` is empty."""
    specs = trace.text("gpu_spec", optional=True)
    named = [{name.strip() for name in spec.split("|")} - {""} for spec in specs.categories]
    exact = {model: 1 << index for index, model in enumerate(models)}
    folded = {model.casefold(): bit for model, bit in exact.items()}
    bits = [
        sum({exact.get(one, folded.get(one.casefold(), 0)) for one in names or models}) for names in named
    ]
    if (homeless := np.array(bits)[specs.codes] == 0).any():
        problem = f"gpu_spec {specs[homeless.argmax()]!r} matches no host's model ({', '.join(models)})"
        trace.doubt(f"{problem}. Remove such pods, or add a host for them.", homeless)
    return np.array(bits)[specs.codes]


def _read_integers(trace: Trace, column: str) -> np.ndarray:
    """Return a column (J,) of whole numbers."""
    values = trace.numbers(column)
    trace.refuse(values % 1 > 0, column, "must be a whole number")
    return values.astype(np.int64)


def _repeat_by_count(trace: Trace, rows: np.ndarray) -> np.ndarray:
    """Repeat each of the ``rows`` (J, ...) as often as the file's optional ``count`` column specifies."""
    return np.repeat(rows, _read_integers(trace, "count"), axis=0) if "count" in trace.columns else rows


def pod_requests(pod: np.ndarray) -> np.ndarray:
    """Convert pod rows (B, 5) to resource requests (B, 3), in cores, GiB of memory and GPUs."""
    return np.stack(
        [pod[:, CPU] / 1000.0, pod[:, MEMORY] / 1024.0, pod[:, NUMBER] * pod[:, PART] / PARTS], axis=1
    )


def shuffled_indices(rng: np.random.Generator, num_envs: int, rows: int, length: int) -> np.ndarray:
    """Return shuffled row indices (B, length). Every row appears once before any row repeats."""
    rounds = (length + rows - 1) // rows
    permutations = [np.argsort(rng.random((num_envs, rows)), axis=1) for _ in range(rounds)]
    return np.concatenate(permutations, axis=1)[:, :length]


def sample_indices(rng: np.random.Generator, weights: np.ndarray, length: int) -> np.ndarray:
    """Sample row indices (B, length) with probabilities proportional to ``weights`` (B, J)."""
    cumulative = np.cumsum(weights, axis=1)
    tickets = rng.random((len(weights), length)) * cumulative[:, -1:]
    return np.stack([np.searchsorted(*pair, side="right") for pair in zip(cumulative, tickets, strict=True)])


def max_usable_gpus(cards: int, pods: np.ndarray) -> float:
    """Return an upper bound on the GPU capacity that ``pods`` (J, 5) can use on ``cards`` GPU cards.

    Resources other than GPUs are ignored, which leaves a bin-packing problem with the cards as bins. It is
    written as an arc-flow model: a graph whose nodes 0 to 100 stand for how full a card is, in per cent. Each
    way of packing a card is a path from node 0 to node 100. The bound is this model's linear relaxation,
    which allows fractions of a card to follow a path.

    See Valério de Carvalho 1999, "Exact solution of bin-packing problems using column generation and
    branch-and-bound".

    Raises:
        OracleError: the linear programme cannot be solved.
    """
    parts, kind = np.unique(pods[:, PART], return_inverse=True)
    arcs = [(first, k) for k, part in enumerate(parts) if part for first in range(PARTS + 1 - part)]
    arcs += [(first, -1) for first in range(PARTS)]  # left idle
    first, k = np.array(arcs).T  # (A,)
    size = np.where(k < 0, 1, parts[k])
    arc_index = np.arange(len(arcs))
    balance = sparse.coo_array((np.ones(len(arcs)), (first, arc_index)), (PARTS + 1, len(arcs))).tocsr()
    balance -= sparse.coo_array((np.ones(len(arcs)), (first + size, arc_index)), balance.shape).tocsr()
    holds_pod = k >= 0
    used = sparse.coo_array(
        (np.ones(holds_pod.sum()), (k[holds_pod], arc_index[holds_pod])), (len(parts), len(arcs))
    ).tocsr()
    solved = Solver().maximise(
        np.where(holds_pod, size / PARTS, 0.0),
        sparse.vstack([balance[[0]], used]),
        np.append(cards, np.bincount(kind, pods[:, NUMBER])),
        equalities=(balance[1:PARTS], np.zeros(PARTS - 1)),
    )
    return solved.value


def max_acceptable_gpus(cards: np.ndarray, models: np.ndarray, pods: np.ndarray) -> float:
    """Return an upper bound on the GPUs that ``pods`` (J, 5) can use, if only their accepted models matter.

    ``cards`` and ``models`` (N,) describe the hosts. The pods that are confined to some set of models use at
    most the cards of that set.
    """
    accepted = pods[:, MODELS]
    sets = np.append(np.unique(accepted), np.bitwise_or.reduce(accepted[pods[:, NUMBER] > 0]))[:, None]
    is_confined = accepted & ~sets == 0  # (sets, J)
    gpus = pod_requests(pods)[:, 2]
    return float((np.minimum(is_confined @ gpus, (sets >> models & 1) @ cards) + ~is_confined @ gpus).min())


def count_true(mask: np.ndarray) -> np.ndarray:
    """Count the true values along axis 1 (the GPU cards) of ``mask``; faster than `np.count_nonzero`."""
    return np.add.reduce(mask.view(np.int8), axis=1, dtype=np.int8)


class TypicalPods:
    """Computes how much of a host's idle GPU capacity typical pods can use, following Weng et al.

    Pods with identical requirements are of the same kind. The typical pods are those of the most frequent
    kinds, which together make up `TYPICAL_COVERAGE` of all arrivals.

    For one kind, the usable capacity is the free capacity of all cards that have room for such a pod. It is
    zero if the host has too few such cards or too few cores. The result is the average over the typical
    kinds, weighted by how often each kind arrives.

    Two lookup tables speed up this computation. The first covers pods that need at most one card. It is
    looked up for each of the host's cards, and the entries are added. The second covers pods that need
    several cards. It is looked up by the host's number of completely free cards.
    """

    def __init__(self, workload: Workload) -> None:
        """Group pods with identical CPU, GPU and model requirements into kinds."""
        self._pods = workload.pods
        requests = workload.pods[:, [CPU, PART, NUMBER, MODELS]]
        kinds, kind = np.unique(requests, axis=0, return_inverse=True)
        # Sort in descending order, so that the larger of two equally frequent kinds counts as typical first.
        kinds = kinds[::-1]
        self._kind = len(kinds) - 1 - kind
        self._levels = np.unique(kinds[:, 0])  # (L - 1,) milli-cores that some kind needs
        self._level = np.searchsorted(self._levels, kinds[:, 0]) + 1  # (C,)
        self._part = kinds[:, 1]
        self._num_cards = kinds[:, 2]
        models = workload.hosts[:, 3].max() + 1
        self._accepts = kinds[:, 3] >> np.arange(models)[:, None] & 1  # (M, C)
        self._max_cards = int(workload.hosts[:, 2].max())  # cards

    def tables(self, weights: np.ndarray) -> dict[str, np.ndarray]:
        """Build the tables from which `gpus` looks up how much of a host's GPU capacity is usable.

        ``weights`` (B, J) holds the relative frequency with which each pod arrives. The result has the keys:

        - ``single``: the table for pods that need one card;
        - ``several``: the table for pods that need several cards;
        - ``need``: (B, 1) the mean number of cores that pods request per GPU.
        """
        num_envs = len(weights)
        kinds = len(self._num_cards)
        frequency = np.stack([np.bincount(self._kind, env_weights, kinds) for env_weights in weights])
        order = np.argsort(-frequency, axis=1, kind="stable")
        ranked = np.take_along_axis(frequency, order, axis=1)
        before = np.cumsum(ranked, axis=1) - ranked
        ranked[before >= TYPICAL_COVERAGE * weights.sum(axis=1, keepdims=True)] = 0.0
        np.put_along_axis(frequency, order, ranked / ranked.sum(axis=1, keepdims=True), axis=1)
        shape = (num_envs, len(self._accepts), len(self._levels) + 1)
        single = np.zeros((*shape, PARTS + 1))
        several = np.zeros((*shape, self._max_cards + 1))
        for kind in range(kinds):
            share = frequency[:, kind, None] * self._accepts[:, kind]  # (B, M)
            table = single if self._num_cards[kind] == 1 else several
            minimum = self._part[kind] if self._num_cards[kind] == 1 else self._num_cards[kind]
            if self._num_cards[kind]:
                table[:, :, self._level[kind] :, minimum:] += share[..., None, None]
        single *= np.arange(PARTS + 1) / PARTS
        several *= np.arange(self._max_cards + 1)
        cores = weights @ self._pods[:, CPU] / 1000.0  # (B,)
        gpus = weights @ (self._pods[:, NUMBER] * self._pods[:, PART]) / PARTS
        return {"single": single, "several": several, "need": (cores / np.maximum(gpus, 1e-9))[:, None]}

    def perturbed_weights(self, rng: np.random.Generator, num_envs: int, spread: float) -> np.ndarray:
        """Return random weights (B, J) that make some pods arrive more often than others.

        Each weight is log-normal, and ``spread`` is the standard deviation of its logarithm. Pods with
        identical requirements get the same weight.
        """
        factors = np.exp(spread * rng.normal(size=(num_envs, len(self._num_cards))))
        return factors[:, self._kind]

    def rows(
        self, tables: dict[str, np.ndarray], env_index: np.ndarray, model: np.ndarray, cpu: np.ndarray
    ) -> np.ndarray:
        """Return the row of ``tables`` in which to look up each host's usable GPU capacity.

        The tables have one row for each combination of environment, GPU model and range of free CPU. These
        three axes are flattened into a single row index. ``cpu`` is the host's free CPU in millicores.
        """
        num_envs, models, levels = tables["single"].shape[:3]
        level = np.searchsorted(self._levels, cpu, side="right")
        return ((env_index % num_envs) * models + model) * levels + level

    def gpus(self, tables: dict[str, np.ndarray], rows: np.ndarray, cards: np.ndarray) -> np.ndarray:
        """Return the GPU capacity that typical pods can use on each host.

        ``rows`` holds each host's row in the lookup ``tables``, as returned by the method `rows`. ``cards``
        holds the free capacity of each GPU card in hundredths of a card, with the G cards along axis 1.
        """
        single = tables["single"].ravel().take(rows[:, None] * (PARTS + 1) + cards).sum(axis=1)
        free = count_true(cards == PARTS)
        return single + tables["several"].ravel().take(rows * (self._max_cards + 1) + free)

    def gpus_after(
        self,
        tables: dict[str, np.ndarray],
        rows: np.ndarray,
        cards: np.ndarray,
        num_cards: np.ndarray,
        fullest: np.ndarray,
        part: np.ndarray,
    ) -> np.ndarray:
        """Return the GPU capacity that typical pods could still use on each host after placing one pod there.

        The pod needs ``num_cards`` cards, and takes ``part`` hundredths of each. Among the cards that have
        room for it, it takes the fullest ones.
        """
        single = tables["single"].ravel()
        at = rows * (PARTS + 1)
        total = single.take(at[:, None] + cards).sum(axis=1)
        total += num_cards * (single.take(at + fullest - part) - single.take(at + fullest))
        free = count_true(cards == PARTS) - num_cards * (fullest == PARTS)
        return total + tables["several"].ravel().take(rows * (self._max_cards + 1) + np.maximum(free, 0))
