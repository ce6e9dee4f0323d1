"""A GPU-sharing cluster in which each arriving pod goes to the highest-bidding host that has room for it.

A pod needs CPU cores, memory, and either a fraction of one GPU card or several whole cards. A pod runs for a
limited time or until the episode ends.

GPU capacity can become unusable in two ways: a host runs out of cores while it still has idle GPUs, or the
free part of a card is too small for any pod. Schedulers try to minimise this fragmentation. The hosts, pods
and baselines follow Weng et al., "Beware of Fragmentation: Scheduling GPU-Sharing Workloads with
Fragmentation Gradient Descent", USENIX ATC 2023.

Axes, always in this order: B parallel environments, G cards, N agents (hosts), T steps (one pod per step).
"""

from collections.abc import Sequence
from typing import Any, ClassVar, Literal

import numpy as np
from pydantic import Field

from camac_dra.config.schema.base import BUILTIN, Count, File, NonNegative, Positive, Probability, Section
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import Dynamics, Offer, Outcome, Plan, World
from camac_dra.environment.dynamics_api import Records
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.rewards.objective import Objective
from camac_dra.environment.scenarios.cloud_baselines import (
    CARDS,
    CORES,
    CORES_LEFT,
    FEATURES,
    GPUS_LEFT,
    STARVED,
    SUPPLY,
    USABLE,
    USE,
    BestFit,
    CoreAwareFragmentation,
    DotProduct,
    FirstFit,
    FragmentationGradient,
    LevelledFragmentation,
)
from camac_dra.environment.scenarios.cloud_workload import (
    CPU,
    MEMORY,
    NUMBER,
    PART,
    PARTS,
    TypicalPods,
    Workload,
    count_true,
    max_acceptable_gpus,
    max_usable_gpus,
    pod_requests,
    read_pod_records,
    sample_indices,
    shuffled_indices,
)
from camac_dra.tables.trace_cache import read_cached
from camac_dra.utils.errors import SizeError, TraceError

GPUS = np.array([0.0, 0.0, 1.0])  # mask over (cores, GiB, GPUs): only GPUs count
MAX_SUPPLY = 4.0  # cap on the supply feature, as a multiple of the typical cores per GPU
_SHIPPED_PODS = "builtin:cloud/pods.csv"  # statistics, not recorded pods
_MARGIN = 5.0  # standard deviations by which an episode is longer than its mean number of pods
_SHIPPED_MARGIN = 2.0  # the shipped lengths trade the last pods of a rare episode for speed


class Cloud(Dynamics):
    """A cluster of N hosts, in which one pod arrives per step.

    Pods stop arriving once the GPUs that they have requested add up to ``demand`` times the cluster's number
    of GPUs. ``demand`` is an option of the scenario.
    """

    class Settings(Section):
        """The options of the cloud scenario, set under ``environment.dynamics.options``."""

        hosts: File = Field(
            "builtin:cloud/hosts.csv",
            description="Read the hosts from this CSV file, with the columns 'cpu_milli', 'memory_mib', "
            "'gpu' and 'model'. An optional 'count' column gives the number of hosts that a row stands for. "
            "Each episode samples one host per agent.",
        )
        pods: File = Field(
            _SHIPPED_PODS,
            description="Read the pods from this CSV file, with the columns 'cpu_milli', 'memory_mib', "
            "'num_gpu' and 'gpu_milli' (the part of each GPU card that the pod needs, in thousandths). The "
            "optional columns are 'gpu_spec' (the GPU models that the pod accepts, such as 'T4|P100'), "
            "'count', 'creation_time' and 'deletion_time'.",
        )
        variety: NonNegative = Field(
            0.0,
            description="Vary the mix of pods between episodes. The frequency of each pod type is "
            "multiplied by a random factor, and this option is the standard deviation of that factor's "
            "logarithm. The option has no effect with stay='trace'.",
        )
        demand: Positive = Field(
            1.0, description="Set the total GPU demand of an episode, as a fraction of the cluster's GPUs."
        )
        card: Literal["fullest", "random"] = Field(
            "fullest", description="Place a pod on the host's fullest card that has room, or on a random one."
        )
        stay: Positive | Literal["trace"] | None = Field(
            None,
            description="Set the mean lifetime of a pod in steps (one pod arrives per step). Use 'trace' to "
            "replay the pods in their recorded order, with their recorded lifetimes. If null, pods run until "
            "the episode ends. The 'demand' option applies only if this option is null.",
        )
        failures: Probability = Field(
            0.0, description="Set the probability per step that a host fails, which kills its pods."
        )
        repair: Count = Field(50, description="Set the number of steps that a host is down after a failure.")

    heuristics: ClassVar[tuple[type[Heuristic], ...]] = (
        FirstFit,
        BestFit,
        DotProduct,
        FragmentationGradient,
        CoreAwareFragmentation,
        LevelledFragmentation,
    )

    @classmethod
    def data_options(cls, path: str) -> tuple[dict[str, Any], None]:
        """Select a file of pods, from which any number of episodes can be sampled."""
        return {"pods": path}, None

    @classmethod
    def check_data(cls, problem: EnvironmentConfig) -> None:
        """Refuse doubtful files of hosts and pods, and a file of hosts that would have to be repeated."""
        options = cls.options_of(problem)
        count = len(Workload.read(options.hosts, options.pods, is_new=True).hosts)
        if count < problem.num_agents and not options.hosts.startswith(BUILTIN):
            raise SizeError(
                f"{options.hosts}: has {count} hosts, not {problem.num_agents}. Pass "
                f"--environment.num_agents {count}, or repeat hosts with a column 'count'"
            )

    @classmethod
    def steps_needed(cls, problem: EnvironmentConfig) -> int:
        """Allow a step for each pod until ``demand`` is reached. If pods leave, arrivals never end."""
        options = cls.options_of(problem)
        if options.stay is not None:
            return 0
        margin = _SHIPPED_MARGIN if options.pods == _SHIPPED_PODS else _MARGIN
        return _read_workload(options).arrivals_to_request(options.demand, problem.num_agents, margin)

    def __init__(self, problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> None:
        """Read the host file and the pod file."""
        super().__init__(problem, constraints, num_envs)
        # Features are zero-padded to match models with a fixed input size.
        self.num_features = max(len(FEATURES), problem.observation_size)
        options = self.settings
        self._workload = _read_workload(options)
        if options.stay == "trace" and self._workload.stay is None:
            raise TraceError(
                f"{options.pods}: stay='trace' needs the columns creation_time and deletion_time "
                "to determine how long each pod runs. Add them to this file, or change "
                "environment.dynamics.options.stay"
            )
        self._typical = TypicalPods(self._workload)
        self._default_tables = self._typical.tables(np.ones((1, len(self._workload.pods))))
        self._pods: np.ndarray  # (B, T + 1, 5) in arrival order; zeros for steps without a pod
        self._start: World  # initial state of the current episodes
        self._downtime: np.ndarray  # (B, N) steps until a host that failed is back

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        """Sample the hosts and the sequence of arriving pods. Every host starts empty."""
        num_envs, agents, _ = self.cells
        workload = self._workload
        options = self.settings
        chosen = shuffled_indices(rng, num_envs, len(workload.hosts), agents)  # (B, N)
        cpu, memory, num_cards, model = workload.hosts[chosen].transpose(2, 0, 1)  # (B, N) each
        cards = PARTS * (np.arange(workload.hosts[:, 2].max())[:, None] < num_cards[:, None])  # (B, G, N)
        tables = self._default_tables
        length = self.episode_length + 1
        sequence = shuffled_indices(rng, num_envs, len(workload.pods), length)  # (B, T + 1)
        if options.stay == "trace":  # keep the recorded order, starting at a random pod
            sequence = (sequence[:, :1] + np.arange(length)) % len(workload.pods)
        elif options.variety:
            weights = self._typical.perturbed_weights(rng, num_envs, options.variety)  # (B, J)
            sequence = sample_indices(rng, weights, length)
            tables = self._typical.tables(weights)
        self._pods = workload.pods[sequence]
        world = {"cpu": cpu, "memory": memory, "cards": cards, "model": model, **tables}
        world["cut_off"] = self._end_arrivals(cards.sum(axis=(1, 2)))
        if options.stay is not None or options.failures:
            world |= {
                "until": np.arange(length) + self._lifetimes(rng, sequence),
                "host": np.full(sequence.shape, -1),
                "held": np.zeros((*sequence.shape, cards.shape[1]), np.int8),
                "queue": self._pods,
            }
        self._downtime = np.zeros((num_envs, agents), int)
        rows = self._typical.rows(world, np.arange(num_envs)[:, None], model, cpu)
        usable = self._typical.gpus(world, rows, cards)
        pods = np.zeros((num_envs, 2))  # arrived, placed
        self._start = {**world, "usable": usable, "gpus": cards.sum(axis=(1, 2)), "pods": pods}
        return self._start

    def _end_arrivals(self, capacity: np.ndarray) -> np.ndarray:
        """Remove the pods beyond the ``demand`` for a GPU ``capacity`` (B,), and return `cut_off_share`."""
        stay = self.settings.stay
        if stay is not None:
            unplayed = max(1.0 - self.episode_length / len(self._workload.pods), 0.0)
            return np.full(len(capacity), unplayed if stay == "trace" else 0.0)
        if not self._workload.pods[:, NUMBER].any():  # no length would reach the demand
            return np.zeros(len(capacity))
        wanted = self.settings.demand * capacity
        requested = np.cumsum(self._pods[..., NUMBER] * self._pods[..., PART], axis=1)  # (B, T + 1)
        beyond = requested > wanted[:, None]
        self._pods[beyond] = 0
        return np.where(beyond[:, -1], 0.0, (wanted - requested[:, -2]) / np.maximum(wanted, 1.0))

    def _lifetimes(self, rng: np.random.Generator, sequence: np.ndarray) -> np.ndarray:
        """Return the lifetimes, in steps, of the pods in ``sequence`` (B, T + 1)."""
        stay = self.settings.stay
        if stay is None:
            return np.full(sequence.shape, sequence.shape[1])
        if stay == "trace":
            return self._workload.stay[sequence]  # type: ignore[index]  # checked in __init__
        return rng.geometric(1.0 / max(stay, 1.0), sequence.shape)

    def draw(self, rng: np.random.Generator, time: int) -> dict[str, np.ndarray]:
        """Return the step's events, including the pod (B, 5) that arrives.

        If hosts can fail, the events include two masks (B, N): the hosts that are working, and the hosts that
        are about to fail.
        """
        options = self.settings
        events = {"pod": self._pods[:, time], "time": np.array(time)}
        if options.card == "random":
            events["lot"] = rng.random((len(self._pods), self._workload.hosts[:, 2].max()))  # (B, G)
        if options.failures:
            events["up"] = self._downtime == 0
            events["fails"] = events["up"] & (rng.random(self._downtime.shape) < options.failures)
            self._downtime = np.where(events["fails"], options.repair, np.maximum(self._downtime - 1, 0))
        return events

    def offer(self, world: World, draw: dict[str, np.ndarray]) -> Offer:
        """Let every host that has room for the arriving pod bid for it.

        A pod cannot be split among hosts. A host with room cannot decline the pod: discrete action 0 is the
        lowest bid, not a refusal.
        """
        cpu, memory, num_cards, part, models = draw["pod"].T[..., None]  # (B, 1) each
        cards = world["cards"]  # (B, G, N)
        cpu_left = world["cpu"] - cpu  # (B, N)
        has_room = cards >= part[..., None]  # (B, G, N)
        fits = (cpu_left >= 0) & (world["memory"] >= memory) & (count_true(has_room) >= num_cards)
        fits &= (models >> world["model"] & 1) > 0
        present = draw.get("up")
        if present is not None:
            fits &= present
        bundle = pod_requests(draw["pod"])[:, None]  # (B, 1, R)
        menu = None
        if self.problem.action_type == "discrete":
            bids = np.arange(1, self.problem.action_size + 1)[:, None] / self.problem.action_size  # (L, 1)
            menu = np.broadcast_to(bundle[:, :, None] * bids, (*fits.shape, *bids.shape[:1], 3))
        features = self._features(world, draw["pod"], cpu_left, has_room)
        return Offer(bundle * fits[..., None], capacity=bundle, present=present, menu=menu, features=features)

    def _features(
        self, world: World, pod: np.ndarray, cpu_left: np.ndarray, has_room: np.ndarray
    ) -> np.ndarray:
        """Return the host features (B, N, X); see `FEATURES`."""
        cards = world["cards"]
        typical = self._typical
        num_cards, part = pod.T[[NUMBER, PART], :, None]
        rows = typical.rows(world, np.arange(len(cpu_left))[:, None], world["model"], cpu_left)  # (B, N)
        fullest = np.where(has_room, cards, PARTS).min(axis=1)  # (B, N)
        usable = typical.gpus_after(world, rows, cards, num_cards, fullest, part)
        idle = cards.sum(axis=1) / PARTS  # (B, N)
        gpus = num_cards * part / PARTS  # (B, 1)
        cores = cpu_left / 1000.0  # (B, N)
        host_features = np.zeros((*cpu_left.shape, self.num_features))
        host_features[..., USABLE] = usable + gpus - world["usable"]
        host_features[..., CORES_LEFT] = cores / CORES
        host_features[..., GPUS_LEFT] = (idle - gpus) / CARDS
        need = world["need"]  # (B or 1, 1)
        cores_needed = need * (idle - gpus)  # (B, N)
        lacking = np.maximum(need * idle - world["cpu"] / 1000.0, 0.0)  # cores, now
        host_features[..., STARVED] = (np.maximum(cores_needed - cores, 0.0) - lacking) / need
        # Hosts without room for the pod would get negative values, so clip.
        host_features[..., SUPPLY] = (
            np.clip(cores / np.maximum(cores_needed, 1e-9), 0.0, MAX_SUPPLY) / MAX_SUPPLY
        )
        host_features[..., USE] = np.clip(usable / np.maximum(idle - gpus, 1e-9), 0.0, 1.0)
        return host_features

    def settle(self, world: World, draw: dict[str, np.ndarray], grants: np.ndarray) -> tuple[World, Outcome]:
        """Place the pod on the winning host.

        If no host gets the pod, its GPU demand is lost, and that loss is split equally among all hosts.
        """
        env_index, host = np.nonzero(grants[..., 0] > 0.0)  # (W,) at most one winner per environment
        pod = draw["pod"][env_index]  # (W, 5)
        lot = draw.get("lot")  # (B, G)
        taken = _card_shares(
            world["cards"][env_index, :, host], pod, None if lot is None else lot[env_index]
        )  # (W, G)
        placed = np.isin(np.arange(len(grants)), env_index)  # (B,)
        served = grants * GPUS
        missed = pod_requests(draw["pod"]) * GPUS * ~placed[:, None] / grants.shape[1]
        lost = np.repeat(missed[:, None], grants.shape[1], axis=1)
        demanded = served + lost
        after = self._allocate(world, env_index, host, pod, taken)
        after["pods"] = world["pods"] + np.stack([draw["pod"][:, CPU] > 0, placed], axis=1)
        if "host" in world:
            after, killed = self._release_finished(after, draw, env_index, host, taken)
            served = served - killed
            lost = lost + killed
        return after, Outcome(demanded, served, np.zeros_like(grants), lost)

    def _allocate(
        self, world: World, env_index: np.ndarray, host: np.ndarray, pod: np.ndarray, taken: np.ndarray
    ) -> World:
        """Return the state after W pods (W, 5) have ``taken`` hundredths (W, G) of their hosts' cards."""
        world = {**world, **{name: world[name].copy() for name in ("cpu", "memory", "cards", "usable")}}
        np.subtract.at(world["cpu"], (env_index, host), pod[:, CPU])
        np.subtract.at(world["memory"], (env_index, host), pod[:, MEMORY])
        np.subtract.at(world["cards"].swapaxes(1, 2), (env_index, host), taken)
        rows = self._typical.rows(
            world, env_index, world["model"][env_index, host], world["cpu"][env_index, host]
        )
        world["usable"][env_index, host] = self._typical.gpus(world, rows, world["cards"][env_index, :, host])
        return world

    def _release_finished(
        self,
        world: World,
        draw: dict[str, np.ndarray],
        env_index: np.ndarray,
        host: np.ndarray,
        taken: np.ndarray,
    ) -> tuple[World, np.ndarray]:
        """Record this step's placements, then remove the pods that finish or whose host fails.

        Returns the new state, and the resources (B, N, R) of the pods killed by failures.
        """
        time = int(draw["time"])
        world = {**world, "host": world["host"].copy(), "held": world["held"].copy()}
        world["host"][env_index, time] = host
        world["held"][env_index, time] = taken
        hosts = world["host"]  # (B, T + 1)
        ended = world["until"] <= time + 1  # (B, T + 1)
        killed = np.zeros((*world["cpu"].shape, 3))
        gone = ended
        if "fails" in draw:
            gone = ended | np.take_along_axis(draw["fails"], np.maximum(hosts, 0), axis=1)
        env_index, pod_index = np.nonzero(gone & (hosts >= 0))
        host = hosts[env_index, pod_index]
        pod = world["queue"][env_index, pod_index]
        world = self._allocate(world, env_index, host, -pod, -world["held"][env_index, pod_index].astype(int))
        np.add.at(killed, (env_index, host), pod_requests(pod) * GPUS * ~ended[env_index, pod_index, None])
        world["host"][env_index, pod_index] = -1
        return world, killed

    def plan(self, weights: np.ndarray, draws: Sequence[dict[str, np.ndarray]]) -> Plan | None:
        """Return a heuristic plan, along with an upper bound on the value of any plan.

        The plan's grants are those of the `FragmentationGradient` scheduler, so they need not be optimal. The
        bound assumes that pods are packed perfectly. Returns None if pods can leave or hosts can fail, since
        no bound is known for those cases.
        """
        if self.settings.stay is not None or self.settings.failures:
            return None
        pods = np.stack([draw["pod"] for draw in draws], axis=1)  # (B, T, 5)
        world = self._start
        grants = []
        for draw in draws:
            offer = self.offer(world, draw)
            score = np.where(offer.most[..., 0] > 0.0, FragmentationGradient().points(offer), -1.0)  # (B, N)
            best = np.arange(score.shape[1]) == score.argmax(axis=1)[:, None]
            grants.append(offer.most * best[..., None])
            world, _ = self.settle(world, draw, grants[-1])
        cards = self._start["cards"].sum(axis=1) // PARTS  # (B, N)
        max_used = np.minimum(
            list(map(max_usable_gpus, cards.sum(axis=1), pods, strict=True)),
            list(map(max_acceptable_gpus, cards, world["model"], pods, strict=True)),
        )  # (B,)
        requested = (pods[..., NUMBER] * pods[..., PART]).sum(axis=1) / PARTS  # (B,)
        objective = Objective.of(weights, self.constraints, self.problem)
        bound = objective.served[..., -1].max(axis=1) * max_used - objective.lost[..., -1].mean(axis=1) * (
            requested - max_used
        )
        return Plan(np.stack(grants), bound)

    def figures(self, world: World) -> dict[str, np.ndarray]:
        """Return the share of GPUs allocated and the share of pods placed."""
        arrived, placed = world["pods"].T
        used = 1.0 - world["cards"].sum(axis=(1, 2)) / world["gpus"]
        return {"gpu_allocation": used, "pods_placed": placed / np.maximum(arrived, 1.0)}

    def cut_off_share(self, world: World) -> np.ndarray:
        """Return the share of the GPU ``demand``, or of the trace's pods, that never arrives."""
        return world["cut_off"]

    def data_records(self) -> Records | None:
        """Return the pods of the user's file."""
        path = self.settings.pods
        return None if path == _SHIPPED_PODS else read_pod_records(path)


def _read_workload(options: Cloud.Settings) -> Workload:
    files = (options.hosts, options.pods)
    return read_cached(files, Workload.read, *files)


def _card_shares(cards: np.ndarray, pod: np.ndarray, lot: np.ndarray | None) -> np.ndarray:
    """Choose GPU cards for W pods, and return how much each pod occupies of each card on its host (W, G).

    ``pod`` (W, 5) describes the pods, and ``cards`` (W, G) is the free capacity of their hosts' cards. Card
    capacity is measured in hundredths of a card.

    A pod uses only cards that have room for it. By default, it takes the fullest of those cards. If ``lot``
    is given, it holds a random number for each card, and the pod takes the cards with the lowest numbers.
    """
    part = pod[:, PART, None]
    key = np.where(cards >= part, cards / PARTS if lot is None else lot, 2.0)
    rank = np.argsort(np.argsort(key, axis=1, kind="stable"), axis=1)
    return part * (rank < pod[:, NUMBER, None])
