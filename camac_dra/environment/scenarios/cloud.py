"""GPU-sharing cluster: hosts bid for each arriving pod, and the highest bidder with room gets it.

A pod needs cores, memory, and either a fraction of one GPU card or several whole cards. It runs for a limited
time or until the episode ends. Hosts run out of cores before GPUs, and the remainder of a card may be too
small for any pod. Schedulers try to minimise this fragmentation. Hosts, pods and baselines follow Weng et
al., "Beware of Fragmentation: Scheduling GPU-Sharing Workloads with Fragmentation Gradient Descent", USENIX
ATC 2023.

Axes, always in this order: B parallel environments, G cards, N agents (hosts), T steps (one pod per step).
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from typing import ClassVar, Literal

import numpy as np
from pydantic import Field

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import Dynamics, Offer, Outcome, Plan, World
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.rewards.objective import Objective
from camac_dra.environment.scenarios.cloud_workload import (
    CPU,
    MEMORY,
    NUMBER,
    PART,
    PARTS,
    Usual,
    Workload,
    amounts,
    counted,
    drawn,
    in_line,
    most_gpus,
)
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import TraceError
from camac_dra.utils.schema.base import Count, File, NonNegative, Positive, Probability, Section
from camac_dra.utils.schema.environment import EnvironmentConfig

CORES, CARDS = 128.0, 8.0  # size of the largest host in the published cluster; scales the scores
GPUS = np.array([0.0, 0.0, 1.0])  # mask over (cores, GiB, GPUs): only GPUs count
FEATURES = (  # state of the host after placing the pod
    "usable",  # change in the GPUs usable by typical pods, plus the pod's own GPUs
    "cores",  # remaining cores, relative to the largest host
    "gpus",  # remaining GPUs, relative to the largest host
    "starved",  # increase in idle GPUs that lack the typical number of cores
    "supply",  # cores per idle GPU, relative to the typical ratio
    "use",  # share of the idle GPUs usable by typical pods
)
USABLE, CORES_LEFT, GPUS_LEFT, STARVED, SUPPLY, USE = range(len(FEATURES))
PLENTY = 4.0  # cap on the supply feature, as a multiple of the typical cores per GPU


class _Scored(Heuristic):
    """Base class for schedulers in which each host bids an integer score from 0 to 100, as in Kubernetes.

    Ties go to the host with the lowest index, which strongly affects the results.
    """

    @abstractmethod
    def score(self, offer: Offer, seen: np.ndarray) -> np.ndarray:
        """Return scores (B, N) in [0, 1] for the offered pod, given the host features (B, N, X)."""

    def points(self, offer: Offer) -> np.ndarray:
        """Return integer scores (B, N) from 0 to 100."""
        assert offer.features is not None
        return np.floor(100.0 * self.score(offer, offer.features) + 1e-9)  # 50, not 49.999

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R)."""
        self.field(env)
        offer = env.state.offer
        return offer.most * ((self.points(offer) + 1.0) / 101.0)[..., None]


class FirstFit(_Scored):
    """Picks the first host with room."""

    name = "first_fit"
    description = "the first host in line that has room"

    def score(self, offer: Offer, seen: np.ndarray) -> np.ndarray:
        """Return the same score for every host."""
        return np.zeros(seen.shape[:2])


class BestFit(_Scored):
    """Picks the host with the least remaining capacity, weighting cores and GPUs equally."""

    name = "best_fit"
    description = "the host that has least left afterwards"

    def score(self, offer: Offer, seen: np.ndarray) -> np.ndarray:
        """Return one minus the mean remaining share of cores and GPUs."""
        return 1.0 - (seen[..., CORES_LEFT] + seen[..., GPUS_LEFT]) / 2.0


class DotProduct(_Scored):
    """Picks the host whose free resources have the smallest dot product with the pod's demand.

    From Grandl et al., "Multi-resource packing for cluster schedulers", SIGCOMM 2014, as implemented in the
    published simulator.
    """

    name = "dot_product"
    description = "the host whose free resources are least like the pod's demand"

    def score(self, offer: Offer, seen: np.ndarray) -> np.ndarray:
        """Return one minus half the dot product of demand and free resources."""
        assert offer.capacity is not None
        cores, gpus = offer.capacity[..., 0] / CORES, offer.capacity[..., 2] / CARDS  # (B, 1) of the pod
        return 1.0 - ((seen[..., CORES_LEFT] + cores) * cores + (seen[..., GPUS_LEFT] + gpus) * gpus) / 2.0


class FragmentationGradient(_Scored):
    """Fragmentation gradient descent (Weng et al. 2023): picks the host whose fragmentation grows least."""

    name = "fgd"
    description = "the host on which fragments that the usual pods cannot use grow least"

    def score(self, offer: Offer, seen: np.ndarray) -> np.ndarray:
        """Return the published score."""
        return 1.0 / (1.0 + np.exp(-seen[..., USABLE]))


class Cloud(Dynamics):
    """Cluster of N hosts. One pod arrives per step until the pods request a share ``demand`` of the GPUs."""

    class Settings(Section):
        """What ``environment.dynamics.options`` may say."""

        hosts: File = Field(
            "builtin:cloud/hosts.csv",
            description="path of the hosts: cpu_milli, memory_mib, gpu, model, and count where rows stand "
            "for several; episodes draw as many of them as there are agents",
        )
        pods: File = Field(
            "builtin:cloud/pods.csv",
            description="path of the pods: cpu_milli, memory_mib, num_gpu, gpu_milli (of each card, below "
            "1000 part of one); optional are gpu_spec (models, as T4|P100), count, creation_time and "
            "deletion_time",
        )
        variety: NonNegative = Field(
            0.0,
            description="how much the mix of pods differs between episodes: standard deviation of the "
            "logarithm of how often each kind comes; without effect on a trace that is played as it was",
        )
        demand: Positive = Field(
            1.0, description="GPUs that all pods of an episode ask for, as a share of those there are"
        )
        card: Literal["fullest", "random"] = Field(
            "fullest", description="which of its cards that have room a host shares with a pod"
        )
        stay: Positive | Literal["trace"] | None = Field(
            None,
            description="how long pods stay, in arrivals of others: so many on average, or as in the trace, "
            "whose order is then kept; demand has no part in it then. null: to the end",
        )
        failures: Probability = Field(0.0, description="probability per step that a host fails, and its pods")
        repair: Count = Field(50, description="steps that a host is away after a failure")

    heuristics: ClassVar[tuple[type[Heuristic], ...]] = (FirstFit, BestFit, DotProduct, FragmentationGradient)

    def __init__(self, problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> None:
        """Read hosts and pods."""
        super().__init__(problem, constraints, num_envs)
        # Features are zero-padded to match models with a fixed input size.
        self.num_features = max(len(FEATURES), problem.observation_size)
        options = self.settings
        self._workload = Workload.read(options.hosts, options.pods)
        if options.stay == "trace" and self._workload.stay is None:
            raise TraceError(f"{options.pods}: must have creation_time and deletion_time with stay 'trace'")
        self._usual = Usual(self._workload)
        self._alike = self._usual.tables(np.ones((1, len(self._workload.pods))))
        self._pods: np.ndarray  # (B, T + 1, 5) in arrival order; zeros for steps without a pod
        self._start: World  # initial state of the current episodes
        self._away: np.ndarray  # (B, N) steps until a host that failed is back

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        """Sample empty hosts and the sequence of arriving pods."""
        (copies, agents, _), known, options = self.cells, self._workload, self.settings
        chosen = in_line(rng, copies, len(known.hosts), agents)  # (B, N)
        cpu, memory, number, model = known.hosts[chosen].transpose(2, 0, 1)  # (B, N) each
        cards = PARTS * (np.arange(known.hosts[:, 2].max())[:, None] < number[:, None])  # (B, G, N)
        tables = self._alike
        length = self.episode_length + 1
        line = in_line(rng, copies, len(known.pods), length)  # (B, T + 1)
        if options.stay == "trace":  # keep the recorded order, starting at a random pod
            line = (line[:, :1] + np.arange(length)) % len(known.pods)
        elif options.variety:
            weights = self._usual.varied(rng, copies, options.variety)  # (B, J)
            line = drawn(rng, weights, length)
            tables = self._usual.tables(weights)
        self._pods = known.pods[line]
        world = {"cpu": cpu, "memory": memory, "cards": cards, "model": model, **tables}
        if options.stay is None:
            asked = np.cumsum(self._pods[..., NUMBER] * self._pods[..., PART], axis=1)  # (B, T + 1)
            self._pods[asked > options.demand * cards.sum(axis=(1, 2))[:, None]] = 0
        if options.stay is not None or options.failures:
            world |= {
                "until": np.arange(length) + self._stay(rng, line),
                "host": np.full(line.shape, -1),
                "held": np.zeros((*line.shape, cards.shape[1]), np.int8),
                "queue": self._pods,
            }
        self._away = np.zeros((copies, agents), int)
        rows = self._usual.rows(world, np.arange(copies)[:, None], model, cpu)
        usable, pods = self._usual.gpus(world, rows, cards), np.zeros((copies, 2))  # arrived, placed
        self._start = {**world, "usable": usable, "gpus": cards.sum(axis=(1, 2)), "pods": pods}
        return self._start

    def _stay(self, rng: np.random.Generator, line: np.ndarray) -> np.ndarray:
        """Return the lifetimes of the pods in ``line`` (B, T + 1), measured in arrivals."""
        stay = self.settings.stay
        if stay is None:
            return np.full(line.shape, line.shape[1])
        if stay == "trace":
            return self._workload.stay[line]  # type: ignore[index]  # checked in __init__
        return rng.geometric(1.0 / max(stay, 1.0), line.shape)

    def draw(self, rng: np.random.Generator, time: int) -> dict[str, np.ndarray]:
        """Return the pod that arrives (B, 5), which hosts are up and which fail after this step (B, N)."""
        options = self.settings
        happens = {"pod": self._pods[:, time], "time": np.array(time)}
        if options.card == "random":
            happens["lot"] = rng.random((len(self._pods), self._workload.hosts[:, 2].max()))  # (B, G)
        if options.failures:
            happens["up"] = self._away == 0
            happens["fails"] = happens["up"] & (rng.random(self._away.shape) < options.failures)
            self._away = np.where(happens["fails"], options.repair, np.maximum(self._away - 1, 0))
        return happens

    def offer(self, world: World, draw: dict[str, np.ndarray]) -> Offer:
        """Offer the whole pod to every host with room. Hosts cannot decline: the lowest level is a bid."""
        cpu, memory, number, part, models = draw["pod"].T[..., None]  # (B, 1) each
        cards, left = world["cards"], world["cpu"] - cpu  # (B, G, N), (B, N)
        able = cards >= part[..., None]  # (B, G, N)
        fits = (left >= 0) & (world["memory"] >= memory) & (counted(able) >= number)
        fits &= (models >> world["model"] & 1) > 0
        present = draw.get("up")
        if present is not None:
            fits &= present
        bundle, menu = amounts(draw["pod"])[:, None], None  # (B, 1, R)
        if self.problem.action_type == "discrete":
            bids = np.arange(1, self.problem.action_size + 1)[:, None] / self.problem.action_size  # (L, 1)
            menu = np.broadcast_to(bundle[:, :, None] * bids, (*fits.shape, *bids.shape[:1], 3))
        features = self._features(world, draw["pod"], left, able)
        return Offer(bundle * fits[..., None], capacity=bundle, present=present, menu=menu, features=features)

    def _features(self, world: World, pod: np.ndarray, left: np.ndarray, able: np.ndarray) -> np.ndarray:
        """Return the host features (B, N, X); see `FEATURES`."""
        cards, usual, (number, part) = world["cards"], self._usual, pod.T[[NUMBER, PART], :, None]
        rows = usual.rows(world, np.arange(len(left))[:, None], world["model"], left)  # (B, N)
        fullest = np.where(able, cards, PARTS).min(axis=1)  # (B, N)
        usable = usual.gpus_after(world, rows, cards, number, fullest, part)
        idle, gpus, cores = cards.sum(axis=1) / PARTS, number * part / PARTS, left / 1000.0  # (B, N), (B, 1)
        seen = np.zeros((*left.shape, self.num_features))
        seen[..., USABLE] = usable + gpus - world["usable"]
        seen[..., CORES_LEFT] = cores / CORES
        seen[..., GPUS_LEFT] = (idle - gpus) / CARDS
        need = world["need"]  # (B or 1, 1)
        wanted = need * (idle - gpus)  # (B, N)
        lacking = np.maximum(need * idle - world["cpu"] / 1000.0, 0.0)  # cores, now
        seen[..., STARVED] = (np.maximum(wanted - cores, 0.0) - lacking) / need
        # Hosts without room for the pod would get negative values, so clip.
        seen[..., SUPPLY] = np.clip(cores / np.maximum(wanted, 1e-9), 0.0, PLENTY) / PLENTY
        seen[..., USE] = np.clip(usable / np.maximum(idle - gpus, 1e-9), 0.0, 1.0)
        return seen

    def settle(self, world: World, draw: dict[str, np.ndarray], grants: np.ndarray) -> tuple[World, Outcome]:
        """Place the pod on the winning host. The loss of an unplaced pod is split equally among all hosts."""
        copy, host = np.nonzero(grants[..., 0] > 0.0)  # (W,) at most one winner per environment
        pod, lot = draw["pod"][copy], draw.get("lot")  # (W, 5), (B, G)
        taken = _taken(world["cards"][copy, :, host], pod, None if lot is None else lot[copy])  # (W, G)
        placed = np.isin(np.arange(len(grants)), copy)  # (B,)
        served = grants * GPUS
        missed = amounts(draw["pod"]) * GPUS * ~placed[:, None] / grants.shape[1]
        lost = np.repeat(missed[:, None], grants.shape[1], axis=1)
        demanded = served + lost
        after = self._changed(world, copy, host, pod, taken)
        after["pods"] = world["pods"] + np.stack([draw["pod"][:, CPU] > 0, placed], axis=1)
        if "host" in world:
            after, killed = self._left(after, draw, copy, host, taken)
            served = served - killed
            lost = lost + killed
        return after, Outcome(demanded, served, np.zeros_like(grants), lost)

    def _changed(
        self, world: World, copy: np.ndarray, host: np.ndarray, pod: np.ndarray, taken: np.ndarray
    ) -> World:
        """Return the state after W hosts allocate the pods' resources (W, 5) and card shares (W, G)."""
        world = {**world, **{name: world[name].copy() for name in ("cpu", "memory", "cards", "usable")}}
        np.subtract.at(world["cpu"], (copy, host), pod[:, CPU])
        np.subtract.at(world["memory"], (copy, host), pod[:, MEMORY])
        np.subtract.at(world["cards"].swapaxes(1, 2), (copy, host), taken)
        rows = self._usual.rows(world, copy, world["model"][copy, host], world["cpu"][copy, host])
        world["usable"][copy, host] = self._usual.gpus(world, rows, world["cards"][copy, :, host])
        return world

    def _left(
        self, world: World, draw: dict[str, np.ndarray], copy: np.ndarray, host: np.ndarray, taken: np.ndarray
    ) -> tuple[World, np.ndarray]:
        """Record new placements, then remove pods that finish before the next step or whose host failed.

        Returns:
            The new state, and the resources (B, N, R) of the pods killed by failures.
        """
        time = int(draw["time"])
        world = {**world, "host": world["host"].copy(), "held": world["held"].copy()}
        world["host"][copy, time] = host
        world["held"][copy, time] = taken
        hosts, ended = world["host"], world["until"] <= time + 1  # (B, T + 1)
        killed = np.zeros((*world["cpu"].shape, 3))
        gone = ended
        if "fails" in draw:
            gone = ended | np.take_along_axis(draw["fails"], np.maximum(hosts, 0), axis=1)
        copy, number = np.nonzero(gone & (hosts >= 0))
        host = hosts[copy, number]
        pod = world["queue"][copy, number]
        world = self._changed(world, copy, host, -pod, -world["held"][copy, number].astype(int))
        np.add.at(killed, (copy, host), amounts(pod) * GPUS * ~ended[copy, number, None])
        world["host"][copy, number] = -1
        return world, killed

    def plan(self, weights: np.ndarray, draws: Sequence[dict[str, np.ndarray]]) -> Plan | None:
        """Return the grants of `FragmentationGradient`, and an upper bound that assumes perfect packing.

        Returns None if pods can leave or hosts can fail, since no bound is known for those cases.
        """
        if self.settings.stay is not None or self.settings.failures:
            return None
        pods, world, grants = np.stack([draw["pod"] for draw in draws], axis=1), self._start, []  # (B, T, 5)
        for draw in draws:
            offer = self.offer(world, draw)
            score = np.where(offer.most[..., 0] > 0.0, FragmentationGradient().points(offer), -1.0)  # (B, N)
            best = np.arange(score.shape[1]) == score.argmax(axis=1)[:, None]
            grants.append(offer.most * best[..., None])
            world, _ = self.settle(world, draw, grants[-1])
        cards = world["gpus"] // PARTS  # (B,)
        most = np.array([most_gpus(*episode) for episode in zip(cards, pods, strict=True)])  # (B,)
        asked = (pods[..., NUMBER] * pods[..., PART]).sum(axis=1) / PARTS  # (B,)
        worth = Objective.of(weights, self.constraints, self.problem)
        bound = worth.served[..., -1].max(axis=1) * most - worth.lost[..., -1].mean(axis=1) * (asked - most)
        return Plan(np.stack(grants), bound)

    def figures(self, world: World) -> dict[str, np.ndarray]:
        """Return the share of GPUs allocated and the share of pods placed."""
        came, placed = world["pods"].T
        used = 1.0 - world["cards"].sum(axis=(1, 2)) / world["gpus"]
        return {"gpu_allocation": used, "pods_placed": placed / np.maximum(came, 1.0)}


def _taken(cards: np.ndarray, pod: np.ndarray, lot: np.ndarray | None) -> np.ndarray:
    """Return the card shares (W, G) that pods (W, 5) take, on the fullest or random cards with room."""
    part = pod[:, PART, None]
    key = np.where(cards >= part, cards / PARTS if lot is None else lot, 2.0)
    rank = np.argsort(np.argsort(key, axis=1, kind="stable"), axis=1)
    return part * (rank < pod[:, NUMBER, None])
