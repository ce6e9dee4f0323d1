"""The Kubernetes plant: it measures namespaces, and moves their quotas in an order that is safe throughout.

Amounts are in the units of `Resources.to_base_units`. Axes: N agents (namespaces), R resources.
"""

from __future__ import annotations

import contextlib
import math
import threading
import time
from collections.abc import Callable, Iterable
from dataclasses import replace

import numpy as np

from camac_dra.coordination.plant import Effect, MeasuredPlant, Measurement
from camac_dra.deployment.plants.capacity import UNLIMITED, Capacity
from camac_dra.deployment.plants.guard import Guard
from camac_dra.deployment.plants.kubernetes import checks
from camac_dra.deployment.plants.kubernetes.api import Api, ForbiddenError, Item, in_parallel
from camac_dra.deployment.plants.kubernetes.excess import ExcessMonitor
from camac_dra.deployment.plants.kubernetes.limits import QuotaWriter, clean, wake
from camac_dra.deployment.plants.kubernetes.quotas import read_managed_quotas
from camac_dra.deployment.plants.kubernetes.snapshot import Namespace, Snapshot, WaitingPods
from camac_dra.deployment.plants.kubernetes.whole_pods import rotate, compute_quotas
from camac_dra.deployment.plants.kubernetes.workloads import ROUNDING, UNFINISHED, Resources, is_charged
from camac_dra.utils.config.validation import say_once
from camac_dra.utils.errors import PlantError
from camac_dra.utils.schema.environment import EnvironmentConfig

BARE_POD_WINDOW = 600.0  # seconds after a bare pod during which another is expected
MIN_TURN_SECONDS = 1.5  # seconds that a turn lasts at least: the Job controller takes one to react
MAX_SNAPSHOT_AGE = 2.0  # seconds for which a snapshot is good enough to plan with
QUOTA_WAIT = (0.3, 10.0)  # seconds to wait for quotas to take effect, at least and at most
STUCK_SECONDS = 60.0  # seconds after which a quota that has not taken effect is worth a warning


class KubernetesPlant(MeasuredPlant):
    """Each agent is the namespace of its name, held to its grant by a resource quota.

    Resources are ``cpu`` (cores), ``memory`` (GiB), ``gpu`` (NVIDIA's), or any other that pods request, in
    its own unit. From the second decision on, the quotas leave no room for a pod that would exceed a
    capacity. If Kubernetes admits one anyway, that is logged and counted (see `ExcessMonitor`), and the
    capacity stays exceeded until some pod ends.

    The quotas are removed by `close`, or by a guard process if this one is killed.
    """

    demand_includes_usage = True

    def __init__(self, url: str, config: EnvironmentConfig, interval: float, *, evict: bool = False) -> None:
        """Take the first measurement; nothing is written yet.

        Args:
            url: a context of the kubeconfig, or the address of an API server; empty: the current context, or
                this pod's service account.
            evict: evict a new pod that Kubernetes admits above its quota. No other pod is ever evicted.

        Raises:
            PlantError: the cluster cannot be read, or lacks a namespace or a resource.
        """
        self._names = config.agent_ids
        self._resources = Resources(config.resource_ids)
        self._api = Api(url)
        self._writer = QuotaWriter(self._api, self._resources)
        self._warnings = checks.ClusterWarnings(self._api.url, self._resources, config.capacities)
        self._guard: Guard | None = None
        self._lock, self._closed = threading.Lock(), threading.Event()  # `close` may come from another thread
        self._checked = False
        self._turn = 0
        self._turn_started = -math.inf
        self._snapshot_time = -math.inf
        self._bare: dict[str, tuple[float, np.ndarray]] = {}  # by namespace; outlives the pod itself
        self._claimed: set[str] = set()  # namespaces whose quota this run has been in charge of
        self._miscounted: dict[str, set[str]] = {}  # by namespace: versions of a quota that counted too much
        self._pending: dict[str, float] = {}  # by namespace: since when its quota has not taken effect
        self._woken: dict[str, float] = {}  # by path: when a controller that still waits was last woken
        with contextlib.closing(self._api):
            super().__init__(config, interval)
        rules = self.env.constraints
        self._capacity = Capacity(rules.membership, self._resources.to_base_units(rules.capacity))
        self._allowed = self._resources.to_base_units(rules.agent_limit) * (
            1 if rules.access is None else rules.access
        )
        self._monitor = ExcessMonitor(
            self._api.where,
            self._resources,
            self._capacity,
            self._writer.run,
            lambda: self._snapshot.namespaces,
            evict=evict,
        )

    def measure(self) -> Measurement:
        """Return what pods request, plus what controllers still want and the bare pods that are expected."""
        self._take_snapshot()
        namespaces = self._snapshot.namespaces
        scale = self._resources.scale
        return Measurement(
            np.array([namespace.demand for namespace in namespaces]) / scale,
            used=np.array([namespace.held for namespace in namespaces]) / scale,
            present=np.array([namespace.active for namespace in namespaces]),
        )

    def check_writable(self) -> None:
        """Rehearse all writes as dry runs, and check that quotas will not refuse today's workloads."""
        namespaces = [namespace for namespace in self._snapshot.namespaces if namespace.active]
        with contextlib.closing(self._api):
            in_parallel(self._writer.dry_run, namespaces)
        checks.check_requests(self._api.url, namespaces, self._resources)
        self._monitor.dry_run()
        say_once(f"Quotas will be set in the cluster at {self._api.url}")
        self._checked = True

    def actuate(self, grants: np.ndarray) -> None:
        """Lower quotas, raise the others into the room that is then free, and wake the controllers."""
        if not self._checked:
            self.check_writable()
        if time.monotonic() - self._snapshot_time > MAX_SNAPSHOT_AGE:
            self._take_snapshot()
        self._snapshot_time = -math.inf  # a retry must see what this attempt wrote
        namespaces = self._snapshot.namespaces
        with self._api.parsing_responses():
            self._check_ownership(namespaces)
            to_base_units = self._resources.to_base_units(grants * ROUNDING)
            targets = compute_quotas(to_base_units, namespaces, self._capacity, self._allowed, self._turn)
            self._lower(namespaces, targets)
            if not self._monitor.started:
                self._await_quotas(namespaces)  # it begins with those that have taken effect
                self._monitor.start()
            self._raise(namespaces, targets)
            self._wake(namespaces)

    def apply(self, grants: np.ndarray) -> Effect:
        """Make a step, and also return the quotas at its end: running pods may keep them below the grants."""
        effect = super().apply(grants)
        quotas = np.array([self._hard(namespace, "spec") for namespace in self._snapshot.namespaces])
        return replace(effect, limits=np.where(quotas < UNLIMITED, quotas / self._resources.scale, np.inf))

    def incidents(self) -> dict[str, int]:
        """Return the counts of pods above a quota, of exceeded capacities, and of price faults."""
        return super().incidents() | dict(self._monitor.incidents) | dict(self._warnings.incidents)

    def close(self) -> None:
        """Remove our limits; raise `PlantError` if that fails and is left to the guard."""
        self._closed.set()
        self._monitor.close()
        with self._lock:
            guard = self._guard
            self._guard = None
        self._api.close()
        super().close()
        if guard is not None:
            guard.finish()

    def _take_snapshot(self) -> None:
        """Take a snapshot, and warn about what it shows."""
        self._snapshot = Snapshot(self._api, self._names, self._resources)
        now = time.monotonic()
        namespaces = self._snapshot.namespaces
        if self._turn == 0:
            checks.check_start(self._api.url, self._snapshot)
        if now - self._turn_started >= MIN_TURN_SECONDS:
            self._turn = self._turn + 1
            self._turn_started = now
        self._snapshot_time = now
        self._pending = {
            one.name: self._pending.get(one.name, now) for one in namespaces if self._is_pending(one)
        }
        for namespace in namespaces:
            stuck = now - self._pending.get(namespace.name, now) > STUCK_SECONDS
            checks.check_namespace(self._api.url, namespace, self._resources, stuck=stuck)
        self._warnings.check(self._snapshot)
        self._expect_bare_pods(namespaces)

    def _expect_bare_pods(self, namespaces: list[Namespace]) -> None:
        """Add a waiting pod wherever a bare one was created recently: a refused one leaves no trace.

        Namespaces whose last one is older take turns, so that together they tie up the room of one pod.
        """
        self._bare |= {namespace.name: namespace.bare for namespace in namespaces if namespace.bare is not None}
        known = [row for row, namespace in enumerate(namespaces) if namespace.active and namespace.name in self._bare]
        quiet = [row for row in known if time.time() - self._bare[namespaces[row].name][0] > BARE_POD_WINDOW]
        for row in {*known} - {*rotate(quiet, self._turn)[1:]}:
            namespaces[row].waiting.append(WaitingPods(self._bare[namespaces[row].name][1], 1))

    def _check_ownership(self, namespaces: list[Namespace]) -> None:
        """Give way to a later run, instead of fighting over the quotas."""
        for namespace in namespaces:
            if namespace.name in self._claimed and namespace.quota.run not in ("", self._writer.run):
                raise PlantError(
                    f"{self._api.url}: the namespace {namespace.name!r} must be limited by one `deploy` only, "
                    "but another has taken over"
                )

    def _lower(self, namespaces: list[Namespace], targets: np.ndarray) -> None:
        """Write all changes that cannot admit more: new, lower and inherited quotas, and recounts."""

        def write(row: int) -> None:
            namespace = namespaces[row]
            before = self._hard(namespaces[row], "spec")
            lower = np.minimum(targets[row], before)
            recount = self._needs_recount(namespace)
            if recount or (lower != before).any() or namespace.quota.run != self._writer.run:
                self._set_or_skip(namespace, lower, recount)
            self._claimed.add(namespace.name)

        self._write(write, [row for row, namespace in enumerate(namespaces) if namespace.active])

    def _set_or_skip(self, namespace: Namespace, amounts: np.ndarray, recount: bool) -> None:
        """Set a quota. A namespace that was recreated without our rights must not hold up the others."""
        try:
            self._writer.set_quota(namespace, amounts, recount)
        except ForbiddenError as error:
            if namespace.quota:
                raise
            namespace.is_forbidden = True
            say_once(f"The namespace {namespace.name!r} is not limited until its quota can be created: {error}")

    def _raise(self, namespaces: list[Namespace], targets: np.ndarray) -> None:
        """Raise quotas towards their targets, but only into room that nobody can take any more."""
        if not (targets > [self._hard(namespace, "spec") for namespace in namespaces]).any():
            return
        self._await_quotas(namespaces)
        with self._monitor.raise_lock:
            self._count_pods(namespaces)  # after the quotas, so that no pod admitted under an old one is missed
            before = np.array([self._hard(namespace, "spec") for namespace in namespaces])
            rows = [row for row, namespace in enumerate(namespaces) if namespace.active and namespace.quota]
            rows.sort(key=lambda row: (not namespaces[row].waiting, namespaces[row].held.any()))
            raised = self._capacity.raised(before, targets, np.array([*map(self._max_usage, namespaces)]), rows)
            changed = [row for row in rows if (raised[row] > before[row]).any()]
            self._write(lambda row: self._writer.set_quota(namespaces[row], raised[row]), changed)

    def _wake(self, namespaces: list[Namespace]) -> None:
        """Wake as many waiting controllers as have room, those that were woken least recently first.

        None is woken until its quota has taken effect: Kubernetes misses pods that are created meanwhile.
        """
        self._woken = {
            one.controller: self._woken.get(one.controller, -math.inf)
            for namespace in namespaces
            for one in namespace.waiting
        }
        namespaces = [namespace for namespace in namespaces if self._pods_with_room(namespace)]
        if not namespaces:
            return
        self._await_quotas(namespaces)
        self._correct_counts(namespaces)
        ready = [one for namespace in namespaces if not self._is_pending(namespace) for one in self._pods_with_room(namespace)]
        self._woken |= {one.controller: time.monotonic() for one in ready}
        self._write(lambda one: wake(self._api, one.controller, mark=not one.marked), ready)

    def _correct_counts(self, namespaces: list[Namespace]) -> None:
        """Have Kubernetes count again where a change of the quota made it miss a new pod."""
        self._count_pods(namespaces)
        self._read_quotas(namespaces)
        wrong = [namespace for namespace in namespaces if namespace.quota and self._undercounts(namespace)]
        self._write(
            lambda namespace: self._writer.set_quota(namespace, self._hard(namespace, "spec"), recount=True), wrong
        )
        if wrong:
            self._await_quotas(wrong)

    def _pods_with_room(self, namespace: Namespace) -> list[WaitingPods]:
        room = np.minimum(self._hard(namespace, "spec"), namespace.external_limit) - namespace.held
        found = []
        for one in sorted(namespace.waiting, key=lambda one: self._woken[one.controller]):
            if one.controller and one.pod.any() and (one.pod <= room.clip(0.0)).all():
                room = room - one.count * one.pod
                found.append(one)
        return found

    def _write(self, write: Callable[[Item], None], items: Iterable[Item]) -> None:
        """Write in parallel: never before the guard is ready, and never after `close`."""

        def unless_closed(item: Item) -> None:
            if not self._closed.is_set():
                write(item)

        with self._lock:
            if self._closed.is_set():
                raise PlantError("the plant is closed")
            self._guard = self._guard or Guard(clean, self._api.where, self._names, self._writer.run)
            in_parallel(unless_closed, items)

    def _await_quotas(self, namespaces: list[Namespace]) -> None:
        """Read our quotas until they have taken effect, for up to half of what is left of the step."""
        deadline = time.monotonic() + np.clip((self._next - self._clock()) / 2.0, *QUOTA_WAIT)
        pause = 0.02
        while True:
            self._read_quotas(namespaces)
            left = deadline - time.monotonic()
            if not any(map(self._is_pending, namespaces)) or left <= 0.0 or self._closed.wait(min(pause, left)):
                return
            pause *= 2.0

    def _read_quotas(self, namespaces: list[Namespace]) -> None:
        quotas = read_managed_quotas(self._api)
        for namespace in namespaces:
            namespace.quota = quotas[namespace.name]
        self._check_ownership(namespaces)

    def _count_pods(self, namespaces: list[Namespace]) -> None:
        held = {namespace.name: np.zeros_like(namespace.held) for namespace in namespaces}
        for pod in self._api.objects("pods", UNFINISHED):
            if (name := pod["metadata"]["namespace"]) in held and is_charged(pod):
                held[name] += self._resources.of_pod(pod)
        for namespace in namespaces:
            namespace.held = held[namespace.name]

    def _hard(self, namespace: Namespace, part: str) -> np.ndarray:
        return self._resources.hard(namespace.quota, part)

    def _used(self, namespace: Namespace) -> np.ndarray:
        """Return what our quota has counted (R,)."""
        return self._resources.in_quota(namespace.quota.used, missing=0.0)

    def _is_pending(self, namespace: Namespace) -> bool:
        """Return whether Kubernetes has yet to act on our last change of a quota, or on a recount."""
        changed = bool((self._hard(namespace, "spec") != self._hard(namespace, "status")).any())
        return namespace.active and (changed or namespace.quota.is_recounting)

    def _max_usage(self, namespace: Namespace) -> np.ndarray:
        """Return the most (R,) that a namespace can come to hold if we do nothing."""
        if not namespace.active or namespace.is_forbidden:
            return namespace.held
        hard = np.maximum(self._hard(namespace, "spec"), self._hard(namespace, "status"))
        used = self._used(namespace)
        return np.minimum(np.maximum(namespace.held, used) + (hard - used).clip(0.0), UNLIMITED)

    def _undercounts(self, namespace: Namespace) -> bool:
        return not self._is_pending(namespace) and bool((self._used(namespace) * ROUNDING < namespace.held).any())

    def _needs_recount(self, namespace: Namespace) -> bool:
        """Return whether our quota has miscounted, which Kubernetes corrects only after minutes.

        Too much is normal while pods are being created, so that has to be seen twice.
        """
        seen_before = self._miscounted.pop(namespace.name, None)
        if not namespace.quota:
            return False
        if (self._used(namespace) > namespace.held * ROUNDING).any():
            self._miscounted[namespace.name] = namespace.quota.versions
            if namespace.quota.versions == seen_before:
                return True
        return self._undercounts(namespace)
