"""The Kubernetes plant, which measures each namespace's usage and demand and sets its quota.

The quotas are updated in an order that never overcommits the capacity, even between two writes.

Amounts are in the units of `Resources.to_base_units`. Axes: N agents (namespaces), R resources.
"""

import contextlib
import math
import threading
import time
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial

import numpy as np

from camac_dra.apps.plants.capacity import UNLIMITED, Capacity
from camac_dra.apps.plants.guard import Guard
from camac_dra.apps.plants.kubernetes import checks, lease
from camac_dra.apps.plants.kubernetes.api import Api, ForbiddenError, in_parallel
from camac_dra.apps.plants.kubernetes.excess import ExcessMonitor
from camac_dra.apps.plants.kubernetes.limits import QuotaWriter, clean, wake
from camac_dra.apps.plants.kubernetes.quota_history import QuotaHistory
from camac_dra.apps.plants.kubernetes.quotas import read_managed_quotas
from camac_dra.apps.plants.kubernetes.snapshot import Namespace, Snapshot, WaitingPods
from camac_dra.apps.plants.kubernetes.whole_pods import compute_quotas, rotate
from camac_dra.apps.plants.kubernetes.workloads import ROUNDING, UNFINISHED, Resources, is_charged
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.coordination.plant import Effect, MeasuredPlant, Measurement
from camac_dra.utils.errors import PlantError
from camac_dra.utils.logger import warn_once
from camac_dra.utils.time_limit import in_thread

BARE_POD_WINDOW = 600.0  # seconds after a bare pod during which another is expected
MIN_TURN_SECONDS = 1.5  # the Job controller needs a second to react to a namespace's turn
MAX_SNAPSHOT_AGE = 2.0  # seconds for which a snapshot may be used to compute quotas
QUOTA_WAIT = (0.3, 10.0)  # minimum and maximum seconds to wait for quotas to take effect
STUCK_SECONDS = 60.0  # warn if a quota has not taken effect after this long


class KubernetesPlant(MeasuredPlant):
    """A plant in which each agent is a namespace with the agent's name. ResourceQuotas enforce the grants.

    The resources can be ``cpu`` (cores), ``memory`` (GiB) and ``gpu`` (NVIDIA GPUs). Any other resource that
    pods can request is also supported, and is measured in its Kubernetes unit.

    From the agents' second decision on, the quotas forbid any new pod that would push the total usage above a
    configured capacity. A race in Kubernetes can admit such a pod anyway. `ExcessMonitor` then logs and
    counts the incident, and the usage stays above the capacity until some pod ends.

    `close` removes the quotas. If the main process is killed, a separate guard process removes them.
    """

    demand_includes_usage = True

    def __init__(self, url: str, config: EnvironmentConfig, interval: float, *, evict: bool = False) -> None:
        """Take the first measurement; nothing is written yet.

        Args:
            url: a kubeconfig context, or the URL of an API server. If empty, the current context or this
                pod's service account is used.
            evict: evict a new pod that Kubernetes admits above its quota. No other pod is ever evicted.

        Raises:
            PlantError: the cluster cannot be read, or lacks a namespace or a resource.
        """
        self._names = config.agent_ids
        self._resources = Resources(config.resource_ids)
        self._api = Api(url)
        self._writer = QuotaWriter(self._api, self._resources)
        self._warnings = checks.ClusterWarnings(self._api.url, self._resources, config.capacities)
        shape = (len(self._names), len(self._resources.names))
        self._history = QuotaHistory(shape, lambda: int(self._api.version("pods")))
        self._guard: Guard | None = None
        self._lock = threading.Lock()  # `close` may be called from another thread
        self._closed = threading.Event()
        self._checked = False
        self._turn = 0
        self._turn_started = -math.inf
        self._snapshot_time = -math.inf
        self._bare: dict[str, tuple[float, np.ndarray]] = {}  # by namespace; outlives the pod itself
        self._replaceable = {"", self._writer.run}  # the runs whose quotas this one may overwrite
        self._overcounted: dict[str, dict[str, str]] = {}  # by namespace: its quota's recorded usage
        self._pending: dict[str, float] = {}  # by namespace: when its quota was first seen pending
        self._woken: dict[str, float] = {}  # by path: when each waiting controller was last woken
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(self._api.close)
            super().__init__(config, interval)
            on_failure.pop_all()
        constraints = self.env.constraints
        self._allowed = self._resources.to_base_units(constraints.agent_limit) * (
            1 if constraints.access is None else constraints.access
        )
        self._monitor = ExcessMonitor(
            self._api.target,
            self._resources,
            Capacity(constraints.membership, self._resources.to_base_units(constraints.capacity)),
            self._writer.run,
            lambda: self._snapshot.namespaces,
            self._history,
            evict=evict,
        )

    def measure(self) -> Measurement:
        """Return each namespace's usage and demand, which includes the pods that are yet to be created."""
        self._take_snapshot()
        namespaces = self._snapshot.namespaces
        scale = self._resources.scale
        return Measurement(
            np.array([namespace.demand for namespace in namespaces]) / scale,
            used=np.array([namespace.held for namespace in namespaces]) / scale,
            capacity=np.vstack([self._capacity.amounts[0] / scale, self.env.constraints.capacity[1:]]),
            present=np.array([namespace.active for namespace in namespaces]),
        )

    def check_writable(self) -> None:
        """Check that the plant can set quotas, by sending each write request as a dry run.

        Also check that the quotas would not refuse the pods of the current workloads, and that no running
        `deploy` owns them. After a crash, this waits for the old run's lease to expire.
        """
        if others := {namespace.quota.run for namespace in self._snapshot.namespaces} - self._replaceable:
            lease.await_expiry(self._api, others)
            self._replaceable |= others
            self._take_snapshot()
        namespaces = [namespace for namespace in self._snapshot.namespaces if namespace.active]
        checks.check_kueue(self._api.url, namespaces)
        in_parallel(self._writer.dry_run, namespaces)
        checks.check_requests(self._api.url, namespaces, self._resources)
        self._monitor.dry_run()
        warn_once(f"Quotas will be set in the cluster at {self._api.url}")
        self._checked = True

    def actuate(self, grants: np.ndarray) -> None:
        """Apply the grants as quotas, and wake the controllers that are waiting to create pods.

        Quotas that must shrink are lowered first. Once they have taken effect, the freed capacity is used to
        raise the other quotas.
        """
        if not self._checked:
            self.check_writable()
        if time.monotonic() - self._snapshot_time > MAX_SNAPSHOT_AGE:
            self._take_snapshot()
        self._snapshot_time = -math.inf  # a retry must see this attempt's writes
        namespaces = self._snapshot.namespaces
        with self._api.parsing_responses():
            self._check_ownership(namespaces)
            amounts = self._resources.to_base_units(grants * ROUNDING)
            targets = compute_quotas(amounts, namespaces, self._capacity, self._allowed, self._turn)
            self._lower_quotas(namespaces, targets)
            self._await_quotas(namespaces)
            if not self._monitor.started:
                self._monitor.start()
            self._raise_quotas(namespaces, targets)
            self._wake_controllers(namespaces)

    def apply(self, grants: np.ndarray) -> Effect:
        """Apply the grants for one step, and return an `Effect` whose ``limits`` are the resulting quotas.

        A quota may be lower than its grant while the pods of other namespaces still occupy the capacity.
        """
        effect = super().apply(grants)
        quotas = np.array([self._hard(namespace, "spec") for namespace in self._snapshot.namespaces])
        return replace(effect, limits=np.where(quotas < UNLIMITED, quotas / self._resources.scale, np.inf))

    def incidents(self) -> dict[str, int]:
        """Return the counts of pods admitted above their quota, and of unusable prices."""
        return super().incidents() | dict(self._monitor.incidents)

    def close(self) -> None:
        """Remove the managed quotas. On `PlantError`, the guard process keeps retrying."""
        self._closed.set()
        self._monitor.close()
        with self._lock:
            guard = self._guard
            self._guard = None
        self._api.close()
        super().close()
        if guard is not None:
            guard.finish()

    def _advance(self, grants: np.ndarray) -> Effect:
        held = self._capacity.membership @ [namespace.held for namespace in self._snapshot.namespaces]
        is_over = bool((held > self._capacity.amounts * ROUNDING).any())
        return replace(super()._advance(grants), over_capacity=is_over)

    def _take_snapshot(self) -> None:
        """Take a snapshot of the cluster, and log any warnings about it."""
        self._snapshot = Snapshot(self._api, self._names, self._resources)
        amounts = self._resources.to_base_units(self.env.constraints.capacity)
        amounts[0] = self._snapshot.usable(amounts[0])  # the first group is the whole pool
        self._capacity = Capacity(self.env.constraints.membership, amounts)
        self._record_limits()
        now = time.monotonic()
        namespaces = self._snapshot.namespaces
        if self._turn == 0:
            checks.check_start(self._api.url, self._snapshot)
        if now - self._turn_started >= MIN_TURN_SECONDS:
            self._turn = self._turn + 1
            self._turn_started = now
        self._snapshot_time = now
        self._pending = {
            namespace.name: self._pending.get(namespace.name, now)
            for namespace in namespaces
            if self._is_pending(namespace)
        }
        for namespace in namespaces:
            stuck = now - self._pending.get(namespace.name, now) > STUCK_SECONDS
            checks.check_namespace(self._api.url, namespace, self._resources, stuck=stuck)
        self._warnings.check(self._snapshot)
        self._expect_bare_pods(namespaces)

    def _expect_bare_pods(self, namespaces: list[Namespace]) -> None:
        """Predict the demand for pods without a controller, which leave no trace when they are refused.

        A namespace expects one more for `BARE_POD_WINDOW` after its last. After that, one per step does.
        """
        self._bare |= {
            namespace.name: namespace.bare for namespace in namespaces if namespace.bare is not None
        }
        active = {namespace.name: namespace for namespace in namespaces if namespace.active}
        names = [name for name in active if name in self._bare]
        quiet = [name for name in names if time.time() - self._bare[name][0] > BARE_POD_WINDOW]
        for name in {*names} - {*rotate(quiet, self._turn)[1:]}:
            active[name].waiting.append(WaitingPods(self._bare[name][1], 1))

    def _check_ownership(self, namespaces: list[Namespace]) -> None:
        """Raise `PlantError` if another `deploy` run has set a namespace's quota since this one started."""
        for namespace in namespaces:
            if namespace.quota.run not in self._replaceable:
                raise PlantError(
                    f"{self._api.url}: another `deploy` has taken over the namespace {namespace.name!r}. "
                    "Only one deployment may set a namespace's limits at a time"
                )

    def _lower_quotas(self, namespaces: list[Namespace], targets: np.ndarray) -> None:
        """Make the changes that admit no further pod: create, lower, take over or recount a quota."""
        miscounted = self._find_miscounts(namespaces)

        def write(row: int) -> None:
            namespace = namespaces[row]
            before = self._hard(namespace, "spec")
            lower = np.minimum(targets[row], before)
            recount = namespace.name in miscounted
            if recount or (lower != before).any() or namespace.quota.run != self._writer.run:
                self._set_or_skip(namespace, lower, recount)

        self._write(write, [row for row, namespace in enumerate(namespaces) if namespace.active])

    def _set_or_skip(self, namespace: Namespace, amounts: np.ndarray, recount: bool) -> None:
        """Set a namespace's quota, unless the plant lost its permissions when the namespace was recreated."""
        try:
            self._writer.set_quota(namespace, amounts, recount)
        except ForbiddenError as error:
            if namespace.quota:
                raise
            namespace.is_forbidden = True
            warn_once(
                f"The namespace {namespace.name!r} is not limited until its quota can be created: {error}"
            )

    def _raise_quotas(self, namespaces: list[Namespace], targets: np.ndarray) -> None:
        """Raise the quotas towards ``targets`` (N, R), within the capacity that no other quota may claim."""
        if not (targets > [self._hard(namespace, "spec") for namespace in namespaces]).any():
            return
        with self._monitor.raise_lock:
            self._count_pods(namespaces)  # again, to include pods admitted before the quotas were lowered
            before = np.array([self._hard(namespace, "spec") for namespace in namespaces])
            rows = [row for row, namespace in enumerate(namespaces) if namespace.active and namespace.quota]
            rows.sort(key=lambda row: (not namespaces[row].waiting, namespaces[row].held.any()))
            raised = self._capacity.raise_limits(
                before, targets, np.array([*map(self._max_usage, namespaces)]), rows
            )
            changed = [row for row in rows if (raised[row] > before[row]).any()]
            self._write(lambda row: self._writer.set_quota(namespaces[row], raised[row]), changed)
            self._record_limits()

    def _wake_controllers(self, namespaces: list[Namespace]) -> None:
        """Make waiting controllers retry creating their pods, if the pods now fit in the namespace's quota.

        If several controllers compete for the same quota, the least recently woken one has priority.

        A controller is woken only after the last change to its namespace's quota has taken effect. Until
        then, Kubernetes is recounting the quota's usage, and the count could miss the controller's new pods.
        """
        self._woken = {
            pods.controller: self._woken.get(pods.controller, -math.inf)
            for namespace in namespaces
            for pods in namespace.waiting
        }
        namespaces = [namespace for namespace in namespaces if self._pods_with_room(namespace)]
        if not namespaces:
            return
        self._await_quotas(namespaces)
        self._correct_counts(namespaces)
        ready = [
            pods
            for namespace in namespaces
            if not self._is_pending(namespace)
            for pods in self._pods_with_room(namespace)
        ]
        self._woken |= {pods.controller: time.monotonic() for pods in ready}
        self._write(lambda pods: wake(self._api, pods.controller, mark=not pods.marked), ready)

    def _correct_counts(self, namespaces: list[Namespace]) -> None:
        """Have each quota recounted whose usage misses a pod that was created while the quota changed."""
        self._count_pods(namespaces)
        self._read_quotas(namespaces)
        undercounted = [namespace for namespace in namespaces if self._undercounts(namespace)]
        self._write(
            lambda namespace: self._writer.set_quota(namespace, self._hard(namespace, "spec"), recount=True),
            undercounted,
        )
        if undercounted:
            self._await_quotas(undercounted)

    def _pods_with_room(self, namespace: Namespace) -> list[WaitingPods]:
        room = np.minimum(self._hard(namespace, "spec"), namespace.external_limit) - namespace.held
        fitting = []
        for pods in sorted(namespace.waiting, key=lambda pods: self._woken[pods.controller]):
            if pods.controller and pods.pod.any() and (pods.pod <= room.clip(0.0)).all():
                room = room - pods.count * pods.pod
                fitting.append(pods)
        return fitting

    def _write[Item](self, write: Callable[[Item], None], items: Iterable[Item]) -> None:
        """Call ``write`` on all items in parallel, with a `Guard` and a lease, and never after `close`."""

        def unless_closed(item: Item) -> None:
            if not self._closed.is_set():
                write(item)

        with self._lock:
            if self._closed.is_set():
                raise PlantError("the plant is closed, so it can no longer change the Kubernetes cluster")
            if self._guard is None:
                self._guard = Guard(clean, self._api.target, self._names, self._writer.run)
                in_thread(partial(lease.keep_lease, self._api, self._names, self._writer.run, self._closed))
            in_parallel(unless_closed, items)

    def _await_quotas(self, namespaces: list[Namespace]) -> None:
        """Wait for the latest quotas to take effect, for half the rest of the step, within `QUOTA_WAIT`."""
        deadline = time.monotonic() + np.clip((self._next - self._clock()) / 2.0, *QUOTA_WAIT)
        pause = 0.02
        while True:
            self._read_quotas(namespaces)
            left = deadline - time.monotonic()
            is_settled = not any(map(self._is_pending, namespaces))
            if is_settled or left <= 0.0 or self._closed.wait(min(pause, left)):
                return
            pause *= 2.0

    def _read_quotas(self, namespaces: list[Namespace]) -> None:
        quotas = read_managed_quotas(self._api)
        for namespace in namespaces:
            namespace.quota = quotas[namespace.name]
        self._record_limits()
        self._check_ownership(namespaces)

    def _record_limits(self) -> None:
        quotas = [namespace.quota for namespace in self._snapshot.namespaces]
        with self._api.parsing_responses():
            self._history.record(np.array([self._resources.highest_hard(quota) for quota in quotas]))

    def _count_pods(self, namespaces: list[Namespace]) -> None:
        held = {namespace.name: np.zeros_like(namespace.held) for namespace in namespaces}
        for pod in self._api.objects("pods", UNFINISHED):
            if (name := pod["metadata"]["namespace"]) in held and is_charged(pod):
                held[name] += self._resources.pod_charge(pod)
        for namespace in namespaces:
            namespace.held = held[namespace.name]

    def _hard(self, namespace: Namespace, part: str) -> np.ndarray:
        return self._resources.hard(namespace.quota, part)

    def _recorded_usage(self, namespace: Namespace) -> np.ndarray:
        """Return a namespace's usage (R,) as Kubernetes reports it in the quota set by `deploy`."""
        return self._resources.in_quota(namespace.quota.used, missing=0.0)

    def _is_pending(self, namespace: Namespace) -> bool:
        """Return whether Kubernetes is still applying a quota change or recounting the namespace's usage."""
        changed = bool((self._hard(namespace, "spec") != self._hard(namespace, "status")).any())
        return namespace.active and (changed or namespace.quota.is_recounting)

    def _max_usage(self, namespace: Namespace) -> np.ndarray:
        """Return the largest usage (R,) that a namespace can reach under its current quota."""
        if not namespace.active or namespace.is_forbidden:
            return namespace.held
        hard = self._resources.highest_hard(namespace.quota)
        used = self._recorded_usage(namespace)
        return np.minimum(np.maximum(namespace.held, used) + (hard - used).clip(0.0), UNLIMITED)

    def _undercounts(self, namespace: Namespace) -> bool:
        is_too_low = bool((self._recorded_usage(namespace) * ROUNDING < namespace.held).any())
        return is_too_low and bool(namespace.quota) and not self._is_pending(namespace)

    def _overcounts(self, namespace: Namespace) -> bool:
        return bool((self._recorded_usage(namespace) > namespace.held * ROUNDING).any())

    def _find_miscounts(self, namespaces: list[Namespace]) -> set[str]:
        """Return the namespaces whose recorded usage is wrong, which Kubernetes takes minutes to notice.

        An overcount must be seen twice in a row, because a brief one is common while pods are created.
        """
        earlier = self._overcounted
        self._overcounted = {each.name: each.quota.used for each in namespaces if self._overcounts(each)}
        repeated = {name for name, used in self._overcounted.items() if used == earlier.get(name)}
        too_high = [namespace for namespace in namespaces if namespace.name in repeated]
        too_low = [namespace for namespace in namespaces if self._undercounts(namespace)]
        if too_high or too_low:
            # A pod may have started or ended between the snapshot's reads, so repeat them in the other order.
            self._count_pods(namespaces)
            self._read_quotas(namespaces)
        confirmed = [*filter(self._overcounts, too_high), *filter(self._undercounts, too_low)]
        return {namespace.name for namespace in confirmed}
