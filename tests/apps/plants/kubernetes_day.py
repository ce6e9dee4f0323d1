"""An accelerated day for four teams on a real API server. There are no nodes, so the kubelet is simulated.

A watch records every change to a pod or a quota, and `Auditor` replays the changes in the server's order.
The auditor shares no code with the plant.
"""

import contextlib
import json
import math
import random
import threading
import time
from collections import Counter
from collections.abc import Container, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import urllib3

from tests.apps.plants.kubernetes_teams import (
    ACCOUNT,
    EVICTION_RIGHTS,
    QUOTA_RIGHTS,
    RUNNING,
    SUCCEEDED,
    Team,
    account_token,
    cores,
    cores_of,
    kubeconfig,
)
from tests.apps.plants.plant_day import Day, Streaks
from tests.real_kubernetes import ControlPlane

CAPACITY = 8.0  # cores
POD = {"search": 0.5, "shop": 0.5, "batch": 1.0, "lab": 1.0}  # cores
Event = tuple[int, float, str, dict[str, Any]]  # resource version, time, type of change, object


@dataclass
class Findings:
    """Metrics of one day. ``judged`` counts the pods admitted while the quotas were in control."""

    pods: int = 0
    judged: int = 0
    takeovers: int = 0  # how often the quotas took control
    late: int = 0  # events after a run's second decision at which the quotas were not yet in control
    unsafe: int = 0  # changes of quotas that left room for more than the capacity
    miscounts: int = 0  # pods that Kubernetes admitted above their own namespace's quota
    eviction_requests: int = 0  # in the audit log, dry runs included
    evicted: int = 0
    wronged: int = 0  # evicted pods that were admitted within their quota
    over: list[tuple[float, float]] = field(default_factory=list)  # above the capacity: cores, seconds
    held_at_zero: int = 0  # the most consecutive decisions for which a quota blocked a team's only pod
    without_pod: int = 0  # the same, but counted until that pod existed


class Teams:
    """``search`` and ``shop`` scale Deployments, ``batch`` submits Jobs, and ``lab`` creates bare pods."""

    plant = "kubernetes:"
    capacity = {"cpu": CAPACITY}  # noqa: RUF012 (never modified)

    def __init__(
        self, plane: ControlPlane, folder: Path, seed: int, provoked: Container[int | None] = ()
    ) -> None:
        """Create the namespaces with some pre-existing limits, and start the watches.

        After the decisions whose numbers are in ``provoked``, miscounts are injected into quotas at random.
        """
        self._provoked = provoked
        self._plane = plane
        self._rng = random.Random(seed)
        self._started_at = time.monotonic()
        self.by_role = {role: Team(plane, role, (QUOTA_RIGHTS, EVICTION_RIGHTS)) for role in POD}
        self.teams = [team.name for team in self.by_role.values()]
        self.variables = {
            "KUBECONFIG": kubeconfig(plane, folder / "kubeconfig", {"token": account_token(plane)})
        }
        self.events: list[Event] = []
        self.deciding: list[tuple[float, float]] = []  # from tick to tick, after a second decision
        self._last_deciding: float | None = None
        self.shut_out = Streaks()
        self.waiting = Streaks()
        self._pods: dict[str, dict[str, Any]] = {}  # the latest state, by uid
        self._quotas: dict[str, float] = {}  # cores, by role
        self._ends: dict[str, float] = {}  # by uid
        self._wanted: Counter[str] = Counter()  # pods, by role
        self._phases = {role: self._rng.uniform(0.0, 2.0 * math.pi) for role in ("search", "shop")}
        self._ticks = self._read = 0
        self._watches = [self._watch(kind) for kind in ("pods", "resourcequotas")]
        search, shop, _, lab = self.by_role.values()
        for team in (search, shop):
            team.run("deployments", "web", 0.5, replicas=0)
        search.create("resourcequotas", "theirs", {"hard": {"requests.cpu": "6"}})
        lab.create(
            "limitranges", "theirs", {"limits": [{"type": "Container", "defaultRequest": {"cpu": "250m"}}]}
        )

    def limits(self) -> Any:
        """Return all state that `deploy` may have changed."""
        return [team.limits() for team in self.by_role.values()]

    def tick(self, decisions: int | None) -> None:
        """Submit work, run pods, and record the teams that are blocked."""
        assert all(thread.is_alive() for _, thread in self._watches), "a watch has ended"
        self._ticks += 1
        now = time.monotonic() if (decisions or 0) >= 2 else None
        if now is not None and self._last_deciding is not None:
            self.deciding.append((self._last_deciding, now))
        self._last_deciding = now
        if decisions in self._provoked and self._rng.random() < 0.15:
            self._provoke_miscount(self._rng.choice(list(POD)))
        self._submit()
        self._catch_up()
        self._simulate_kubelet()
        held = dict.fromkeys(POD, 0.0)
        for pod in self._pods.values():
            held[role_of(pod)] += cores_of(pod)
        for role, size in POD.items():
            waits = self._wanted[role] > 0 and not held[role] and sum(held.values()) + size <= CAPACITY
            self.waiting.note(role, waits, decisions)
            self.shut_out.note(role, waits and self._quotas.get(role, math.inf) < size, decisions)

    def close(self) -> None:
        """Stop watching, and delete the namespaces."""
        for response, thread in self._watches:
            if thread.is_alive():
                response.shutdown()
            thread.join(30.0)
            response.close()
        for team in self.by_role.values():
            team.remove()

    def _provoke_miscount(self, role: str) -> None:
        """Reproduce Kubernetes' recount race by dropping one pod from a full quota's usage."""
        team = self.by_role[role]
        path = "resourcequotas/camac-dra/status"
        quota = team.get(path) or {}
        used = cores(quota.get("status", {}).get("used", {}).get("requests.cpu", "0"))
        if used >= POD[role] and used >= enforced("", quota):
            quota["status"]["used"]["requests.cpu"] = str(used - POD[role])
            self._plane.request("PUT", team.path(path), quota, (404, 409))

    def _submit(self) -> None:
        rng = self._rng
        now = time.monotonic() - self._started_at
        for role, phase in self._phases.items() if self._ticks % 8 == 0 else ():
            self._wanted[role] = max(0, round(4.0 + 6.0 * math.sin(now / 3.0 + phase)))
            self.by_role[role].patch("deployments/web", {"spec": {"replicas": self._wanted[role]}})
        if rng.random() < 0.025:
            parallelism = rng.randint(1, 3)
            completions = rng.randint(1, 5)
            self.by_role["batch"].run(
                "jobs", f"job-{self._ticks}", 1.0, parallelism=parallelism, completions=completions
            )
            self._wanted["batch"] += completions
        self._wanted["lab"] += rng.random() < 0.05
        if self._wanted["lab"]:  # a client that retries, as Airflow and notebook servers do
            self._wanted["lab"] -= self.by_role["lab"].try_pod(f"bare-{self._ticks}", 1.0)
        if self._ticks % 40 == 0:
            assert self.by_role["shop"].try_pod(f"plain-{self._ticks}", {}), (
                "a pod without requests was refused"
            )

    def _catch_up(self) -> None:
        new = self.events[self._read :]
        self._read += len(new)
        for _, _, change, item in new:
            if item["kind"] == "ResourceQuota":
                self._quotas[role_of(item)] = enforced(change, item)
            elif change == "DELETED":
                del self._pods[item["metadata"]["uid"]]
            else:
                self._pods[item["metadata"]["uid"]] = item

    def _simulate_kubelet(self) -> None:
        now = time.monotonic()
        for uid, pod in self._pods.items():
            role = role_of(pod)
            status = f"pods/{pod['metadata']['name']}/status"
            if "deletionTimestamp" in pod["metadata"]:
                continue
            if uid not in self._ends:
                finishes = pod["spec"]["restartPolicy"] == "Never"
                self._ends[uid] = now + self._rng.uniform(2.0, 6.0) if finishes else math.inf
                self.by_role[role].patch(status, RUNNING)
            elif now > self._ends[uid]:
                self._ends[uid] = math.inf
                self._wanted["batch"] -= role == "batch"
                self.by_role[role].patch(status, SUCCEEDED)

    def _watch(self, kind: str) -> tuple[urllib3.BaseHTTPResponse, threading.Thread]:
        url = f"{self._plane.url}/api/v1/{kind}?watch=1&resourceVersion=0"
        headers = {"Authorization": f"Bearer {self._plane.token}"}
        response = self._plane.pool.request(
            "GET", url, headers=headers, preload_content=False, timeout=3600.0
        )

        def record() -> None:
            with contextlib.suppress(urllib3.exceptions.HTTPError):  # `close` cuts the connection
                for event in map(json.loads, response):
                    meta = event["object"]["metadata"]
                    if meta["namespace"] in self.teams and (kind == "pods" or meta["name"] == "camac-dra"):
                        self.events.append(
                            (int(meta["resourceVersion"]), time.monotonic(), event["type"], event["object"])
                        )

        thread = threading.Thread(target=record, daemon=True)
        thread.start()
        return response, thread


def role_of(item: dict[str, Any]) -> str:
    """Return the role of the team that an object belongs to."""
    return item["metadata"]["namespace"].partition("-")[0]


def is_evicted(pod: dict[str, Any]) -> bool:
    """Return whether a pod was ended through the Eviction API."""
    return any(item.get("reason") == "EvictionByEvictionAPI" for item in pod["status"].get("conditions", ()))


def enforced(change: str, quota: dict[str, Any]) -> float:
    """Return the cores that a quota allows after a watch event."""
    hard = quota.get("status", {}).get("hard")
    return cores(hard["requests.cpu"]) if hard and change != "DELETED" else math.inf


class Auditor:
    """Replays the events of a day.

    The quotas take control when they first leave no room for a pod above the capacity, and keep it until one
    of them is deleted. Pods from before that stay, but no new one may bring the total above the capacity.
    """

    def __init__(self) -> None:
        """Start with an empty cluster."""
        self.findings = Findings()
        self._pods: dict[str, float] = {}  # cores, by uid
        self._miscounted: set[str] = set()  # uids
        self._evicted: set[str] = set()
        self._held = dict.fromkeys(POD, 0.0)
        self._quotas = dict.fromkeys(POD, math.inf)
        self._in_control = False
        self._over_since = math.nan

    def replay(self, events: list[Event], deciding: Sequence[tuple[float, float]] = ()) -> Findings:
        """Return the findings; the quotas must be in control during the times of ``deciding``."""
        for _, when, change, item in sorted(events, key=lambda event: event[0]):
            if item["kind"] == "ResourceQuota":
                self._quota_changed(role_of(item), enforced(change, item))
            else:
                self._pod_changed(when, item, 0.0 if change == "DELETED" else cores_of(item))
                self._evicted |= {item["metadata"]["uid"]} if is_evicted(item) else set()
            if (
                not self._in_control
                and self._possible_excess() <= 0.0
                and math.inf not in self._quotas.values()
            ):
                self._in_control = True
                self.findings.takeovers += 1
            self.findings.late += not self._in_control and any(
                started_at < when <= end for started_at, end in deciding
            )
        self.findings.evicted = len(self._evicted)
        self.findings.wronged = len(self._evicted - self._miscounted)
        return self.findings

    def _possible_excess(self) -> float:
        """Return the worst-case number of cores by which a new pod could exceed the capacity."""
        reach = {role: max(self._held[role], self._quotas[role]) for role in POD}
        others = {role: sum(amount for other, amount in reach.items() if other != role) for role in POD}
        return max(
            (quota + others[role] - CAPACITY for role, quota in self._quotas.items() if quota), default=0.0
        )

    def _quota_changed(self, role: str, quota: float) -> None:
        raised = quota > self._quotas[role]
        self._quotas[role] = quota
        self._in_control &= quota < math.inf
        others = sum(max(self._held[other], self._quotas[other]) for other in POD if other != role)
        self.findings.unsafe += self._in_control and raised and quota + others > CAPACITY + 1e-9

    def _pod_changed(self, when: float, pod: dict[str, Any], size: float) -> None:
        role = role_of(pod)
        uid = pod["metadata"]["uid"]
        findings = self.findings
        is_new = uid not in self._pods and size > 0.0
        self._held[role] += size - self._pods.get(uid, 0.0)
        self._pods[uid] = size
        excess = sum(self._held.values()) - CAPACITY
        findings.pods += is_new
        if is_new and self._held[role] > self._quotas[role]:
            self._miscounted.add(uid)
        if not math.isnan(self._over_since):
            findings.over[-1] = (findings.over[-1][0], round(when - self._over_since, 2))
            if excess <= 0.0 or not self._in_control:
                self._over_since = math.nan
        if is_new and self._in_control:
            findings.judged += 1
            findings.miscounts += uid in self._miscounted
            if excess > 0.0:
                self._note_excess(when, excess, size)

    def _note_excess(self, when: float, excess: float, size: float) -> None:
        """Record a new pod above the capacity, ignoring any excess from before the takeover."""
        if math.isnan(self._over_since):
            self._over_since = when
            self.findings.over.append((0.0, 0.0))
        peak, seconds = self.findings.over[-1]
        self.findings.over[-1] = max(peak, min(excess, peak + size)), seconds


def kubernetes_day(
    plane: ControlPlane,
    folder: Path,
    seed: int,
    decisions: int,
    interval: float = 1.0,
    provoke: bool = False,
    evict: bool = False,
) -> Findings:
    """Run one day with ``decisions`` per run of `deploy`. Fail if limits are left behind.

    With ``provoke``, miscounts are injected, except just before `deploy` is killed. `deploy` always has
    permission to evict pods; ``evict`` only controls the flag.
    """
    folder.mkdir(parents=True, exist_ok=True)
    provoked = range(1, decisions - 2) if provoke else ()
    with plane.audit(ACCOUNT) as requests, contextlib.closing(Teams(plane, folder, seed, provoked)) as teams:
        Day(teams, folder, interval, decisions, ["--evict"] if evict else []).run(seed)
    (folder / "events.json").write_text(json.dumps(teams.events))
    findings = Auditor().replay(teams.events, teams.deciding)
    findings.held_at_zero = teams.shut_out.longest
    findings.without_pod = teams.waiting.longest
    findings.eviction_requests = sum(item["objectRef"].get("subresource") == "eviction" for item in requests)
    return findings
