"""Pods that a real API server admits above a quota, with and without eviction."""

import contextlib
import itertools
import json
import math
import re
import threading
from collections.abc import Iterator
from typing import Any

import numpy as np
import pytest

from camac_dra import run
from camac_dra.apps.plants import KubernetesPlant
from camac_dra.apps.plants.kubernetes import api, excess, quotas
from camac_dra.apps.plants.kubernetes import plant as plant_module
from camac_dra.apps.plants.kubernetes.excess import ExcessMonitor
from camac_dra.config.schema import CoordinationConfig
from camac_dra.deployment.runtime.deployment import Deployment
from camac_dra.models.heuristics import HEURISTICS
from camac_dra.utils.errors import PlantError
from tests.apps.plants.kubernetes_plants import Start, cpu_quota, decide_until
from tests.apps.plants.kubernetes_teams import ACCOUNT, EVICTION_RIGHTS, Team, pod_spec
from tests.coordination.small_plants import problem
from tests.real_kubernetes import eventually


@pytest.fixture
def teams(teams: list[Team]) -> list[Team]:
    """Return the two teams, with permission for the plant to evict their pods."""
    for team in teams:
        team.grant(EVICTION_RIGHTS)
    return teams


def set_first_quotas(plant: KubernetesPlant, teams: list[Team]) -> None:
    """Make the first decision, and let its quotas take effect, so that eviction begins at once."""
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(plant_module, "QUOTA_WAIT", (60.0, 60.0))
        decide_until(plant, lambda: all(team.quota() for team in teams))


def fill_cluster(teams: list[Team], start: Start, cpu: float = 2.0) -> KubernetesPlant:
    """Return an idle plant in which each team has one 1-core pod and a full quota."""
    for team in teams:
        team.run("replicasets", "web", 1, replicas=1)
    eventually(lambda: all(team.held() for team in teams))
    plant = start(cpu=cpu, evict=True)
    set_first_quotas(plant, teams)
    for team in teams:
        team.patch("resourcequotas/camac-dra", {"spec": {"hard": {"requests.cpu": "1"}}})
    eventually(lambda: [*map(cpu_quota, teams)] == [1.0, 1.0])
    plant.measure()
    return plant


def create_excess_pod(team: Team, name: str) -> None:
    """Create a 1-core bare pod that bypasses the quota."""
    eventually(lambda: team.reset_quota_usage() and team.try_pod(name, 1))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["pods", "replicasets", "jobs"])
def test_excess_pod_is_evicted_without_waiting_for_a_decision(teams, start: Start, caplog, kind) -> None:
    search, ads = teams
    fill_cluster(teams, start)
    before = search.items("pods") + ads.items("pods")
    assert search.try_pod("plain", {}), "a pod without requests never exceeds a quota"
    if kind == "pods":
        create_excess_pod(search, "extra")
    else:
        search.reset_quota_usage()
        search.run(kind, "extra", 1)
        eventually(
            lambda: search.reset_quota_usage() and "/extra" in caplog.text
        )  # a recount may undo the first
    eventually(lambda: "above its quota, so it was evicted" in caplog.text)
    eventually(lambda: search.held() == 1.0)
    assert f"the pod {search.name}/extra" in caplog.text
    assert all(pod in search.items("pods") + ads.items("pods") for pod in before)
    assert search.get("pods/plain")


@pytest.mark.slow
def test_pod_above_its_quota_is_not_evicted_if_there_is_spare_capacity(teams, start: Start, caplog) -> None:
    search = teams[0]
    fill_cluster(teams, start, cpu=3.0)
    create_excess_pod(search, "fits")
    create_excess_pod(search, "extra")
    eventually(lambda: "so it was evicted" in caplog.text)
    assert (search.get("pods/extra"), search.held()) == (None, 2.0)


@pytest.mark.slow
def test_eviction_spares_pods_that_fit_their_own_namespaces_quota(teams, start: Start, caplog) -> None:
    search, ads = teams
    search.plane.kubectl("label", "namespace", search.name, "camac-dra/evict=false")
    plant = fill_cluster(teams, start)
    ads.patch("replicasets/web", {"spec": {"replicas": 0}})
    create_excess_pod(search, "extra")
    eventually(lambda: ads.try_pod("lawful", 1))
    create_excess_pod(ads, "extra")
    eventually(lambda: f"{ads.name}/extra above its quota, so it was evicted" in caplog.text)
    assert (
        f"{search.name}/extra above its quota. The pod keeps running because its namespace has opted out"
        in caplog.text
    )
    assert (search.held(), ads.held()) == (2.0, 1.0)
    assert ads.get("pods/lawful")
    with Deployment(plant, HEURISTICS["greedy"](), CoordinationConfig()) as deployment:
        assert deployment.problems == {
            f"a pod above its quota stayed in {search.name}": 1,
            f"a pod above its quota was evicted in {ads.name}": 1,
        }


@pytest.mark.slow
def test_evicted_pod_counts_as_gone_while_it_is_still_terminating(teams, start: Start, caplog) -> None:
    search = teams[0]
    fill_cluster(teams, start, cpu=3.0)
    on_node = {**pod_spec(1), "nodeName": "slow"}  # no kubelet will confirm its termination
    create_excess_pod(search, "fits")
    eventually(
        lambda: search.reset_quota_usage() and search.create("pods", "stopping", on_node, tolerate=(403, 409))
    )
    eventually(lambda: "/stopping above its quota, so it was evicted" in caplog.text)
    search.plane.request("DELETE", search.path("pods/fits"))
    for name in ("next", "extra"):
        create_excess_pod(search, name)
    eventually(lambda: "/extra above its quota, so it was evicted" in caplog.text)
    assert search.get("pods/stopping")["metadata"]["deletionTimestamp"]
    assert search.get("pods/next")
    search.plane.request("DELETE", search.path("pods/stopping?gracePeriodSeconds=0"), tolerate=(404,))


@pytest.mark.slow
def test_only_a_pod_that_requests_the_scarce_resource_is_evicted(teams, start: Start, caplog) -> None:
    search = teams[0]
    gpu = {"cpu": "1", "nvidia.com/gpu": "1"}
    for name in ("first", "second"):  # above the capacity from the start
        assert search.try_pod(name, gpu)
    plant = start(cpu=16.0, gpu=1.0, evict=True)
    set_first_quotas(plant, teams)
    search.patch("resourcequotas/camac-dra", {"spec": {"hard": {"requests.cpu": "8"}}})
    search.patch("resourcequotas/camac-dra-devices", {"spec": {"hard": {"requests.nvidia.com/gpu": "1"}}})
    eventually(lambda: search.try_pod("no-gpu", 1))
    eventually(
        lambda: (
            search.reset_quota_usage("nvidia.com/gpu", "camac-dra-devices") and search.try_pod("extra", gpu)
        )
    )
    eventually(lambda: "/extra above its quota, so it was evicted" in caplog.text)
    assert sorted(pod["metadata"]["name"] for pod in search.items("pods")) == ["first", "no-gpu", "second"]


@pytest.mark.slow
def test_pods_that_exactly_fill_a_quota_are_not_evicted(teams, start: Start, caplog) -> None:
    search, ads = teams
    assert search.try_pod("first", {"cpu": "1", "memory": "1.2Gi"})
    assert ads.try_pod("first", {"cpu": "1", "memory": "2Gi"})
    plant = start(cpu=2.0, memory=4.0, evict=True)
    set_first_quotas(plant, teams)
    search.patch(
        "resourcequotas/camac-dra", {"spec": {"hard": {"requests.cpu": "1", "requests.memory": "2Gi"}}}
    )
    fraction = {"cpu": "0", "memory": "0.8Gi"}  # rounding up makes the sum one byte too large
    eventually(lambda: search.try_pod("fraction", fraction))
    search.create(
        "pods", "limit-only", {**pod_spec({"cpu": "0", "memory": "0"}), "resources": {"limits": {"cpu": "4"}}}
    )
    eventually(lambda: search.reset_quota_usage() and search.try_pod("extra", {"cpu": "1", "memory": "0"}))
    eventually(lambda: "/extra above its quota, so it was evicted" in caplog.text)
    assert [pod["metadata"]["name"] for pod in search.items("pods")] == ["first", "fraction", "limit-only"]


@pytest.mark.slow
def test_evictions_are_rate_limited_per_namespace(teams, start: Start, caplog, monkeypatch) -> None:
    monkeypatch.setattr(excess, "MAX_EVICTIONS", 1)
    fill_cluster(teams, start)
    for name in ("first", "second"):
        create_excess_pod(teams[0], name)
    eventually(
        lambda: (
            "/second above its quota. The pod keeps running because 1 pods of its namespace" in caplog.text
        )
    )
    assert (teams[0].get("pods/first"), teams[0].held()) == (None, 2.0)


@pytest.mark.slow
def test_pods_created_before_the_quota_took_effect_are_not_evicted(teams, start: Start, monkeypatch) -> None:
    def loses_a_pod(team: Team) -> bool:
        team.reset_quota_usage()
        team.try_pod(f"extra-{next(numbers)}", 1)
        return f"a pod above its quota was evicted in {team.name}" in plant.incidents()

    def lagging(cluster: api.Api) -> dict[str, Any]:
        found = quotas.read_managed_quotas(cluster)
        unenforced = found[search.name].objects["camac-dra"] | {"status": {}}
        return found | {search.name: quotas.Quota({"camac-dra": unenforced})}

    search = teams[0]
    numbers = itertools.count()
    for team in teams:
        team.run("replicasets", "web", 1, replicas=1)
    eventually(lambda: all(team.held() for team in teams))
    plant = start(cpu=2.0, evict=True)
    with monkeypatch.context() as patched:
        patched.setattr(plant_module, "read_managed_quotas", lagging)
        plant.actuate(np.ones((2, 1)))
    eventually(lambda: all(team.quota() for team in teams))
    create_excess_pod(search, "early")
    plant.measure()
    eventually(lambda: loses_a_pod(search))
    assert search.get("pods/early")


def set_cpu_quota(team: Team, cpu: int) -> None:
    """Write a team's managed quota, and wait until it has taken effect."""
    team.patch("resourcequotas/camac-dra", {"spec": {"hard": {"requests.cpu": str(cpu)}}})
    eventually(lambda: cpu_quota(team) == cpu)


@contextlib.contextmanager
def delayed_check(name: str) -> Iterator[None]:
    """Hold the monitor's checks back during the block, then wait until the pod ``name`` has been checked."""

    def check_later(monitor: ExcessMonitor, row: int, pod: dict[str, Any]) -> None:
        assert released.wait(120.0)
        check(monitor, row, pod)
        checked.add(pod["metadata"]["name"])

    check = ExcessMonitor._check
    checked: set[str] = set()
    released = threading.Event()
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(ExcessMonitor, "_check", check_later)
        patched.setattr(excess, "MAX_POD_AGE", math.inf)
        yield
        released.set()
        eventually(lambda: name in checked)


@pytest.mark.slow
@pytest.mark.parametrize("change", ["lowered", "lowered by hand", "recreated"])
def test_pod_is_checked_against_the_quota_that_admitted_it(teams, start: Start, monkeypatch, change) -> None:
    monkeypatch.setattr(plant_module, "QUOTA_WAIT", (60.0, 60.0))
    monkeypatch.setattr(plant_module, "MAX_SNAPSHOT_AGE", math.inf)
    search = teams[0]
    plant = fill_cluster(teams, start)
    if change == "recreated":
        search.plane.request("DELETE", search.path("resourcequotas/camac-dra"))
    else:
        set_cpu_quota(search, 2)
    plant.measure()
    with delayed_check("lawful"):
        eventually(lambda: search.try_pod("lawful", 1))
        if change == "lowered by hand":
            set_cpu_quota(search, 1)
            plant.measure()
        else:
            plant.actuate(np.ones((2, 1)))
        assert cpu_quota(search) == 1.0
    assert search.get("pods/lawful")
    assert not any("above its quota" in incident for incident in plant.incidents())

    search.plane.request("DELETE", search.path("pods/lawful"))
    with delayed_check("extra"):
        create_excess_pod(search, "extra")  # within the old quota, but created under the new one
    assert search.get("pods/extra") is None


@pytest.mark.slow
def test_pod_admitted_after_a_raise_stays_if_the_raise_is_undone_by_hand(teams, start: Start) -> None:
    search, ads = teams
    plant = fill_cluster(teams, start, cpu=4.0)
    plant.actuate(np.full((2, 1), 2.0))
    eventually(lambda: cpu_quota(search) == 2.0)
    with delayed_check("lawful"):
        eventually(lambda: search.try_pod("lawful", 1))
        set_cpu_quota(search, 1)
        set_cpu_quota(ads, 3)
        plant.measure()
    assert search.get("pods/lawful")


@pytest.mark.slow
def test_pod_older_than_the_age_limit_is_not_evicted(teams, start: Start, caplog, monkeypatch) -> None:
    monkeypatch.setattr(excess, "MAX_POD_AGE", -1.0)
    fill_cluster(teams, start)
    create_excess_pod(teams[0], "extra")
    message = r"The pod keeps running because it is already \d+ s old according to this machine's clock"
    eventually(lambda: re.search(message, caplog.text))
    assert teams[0].get("pods/extra")


@pytest.mark.slow
def test_pods_are_evicted_only_by_the_deployment_that_owns_the_quota(teams, start: Start, caplog) -> None:
    search, ads = teams
    fill_cluster(teams, start)
    search.patch("resourcequotas/camac-dra", {"metadata": {"annotations": {quotas.RUN: "another"}}})
    for team in teams:
        create_excess_pod(team, "extra")
    eventually(lambda: "so it was evicted" in caplog.text)
    assert (search.held(), ads.held()) == (2.0, 1.0)


@pytest.mark.slow
def test_other_quotas_shrink_to_offset_an_excess_pod_when_eviction_is_off(kubernetes, teams, caplog) -> None:
    search, ads = teams
    config = problem([search.name, ads.name], cpu=3.0)
    for team in teams:
        team.run("replicasets", "web", 1, replicas=1)
    eventually(lambda: all(team.held() for team in teams))
    with kubernetes.audit(ACCOUNT) as events, contextlib.closing(KubernetesPlant("", config, 0.05)) as plant:
        set_first_quotas(plant, teams)
        for team, cpu in ((search, "1"), (ads, "2")):
            team.patch("resourcequotas/camac-dra", {"spec": {"hard": {"requests.cpu": cpu}}})
        eventually(lambda: [*map(cpu_quota, teams)] == [1.0, 2.0])
        plant.measure()
        create_excess_pod(search, "extra")
        eventually(
            lambda: "/extra above its quota. The pod keeps running because eviction is off" in caplog.text
        )
        assert plant.incidents() == {f"a pod above its quota stayed in {search.name}": 1}
        plant.measure()
        plant.actuate(np.array([[1.0], [2.0]]))
        eventually(lambda: cpu_quota(ads) == 1.0)
        eventually(lambda: not ads.admits(pod_spec(1)))  # the room that the pod took is no longer offered
        assert search.held() == 2.0
    assert not [
        event for event in events if event["objectRef"]["resource"] == "pods" and event["verb"] == "create"
    ]


def resize(team: Team, name: str, cpu: int, reason: str = "") -> None:
    """Simulate the kubelet: run a pod, then leave its resize to ``cpu`` cores pending for ``reason``."""
    requests = team.get(f"pods/{name}")["spec"]["containers"][0]["resources"]["requests"]
    state = {"name": "work", "image": "none", "imageID": "", "ready": True, "restartCount": 0}
    state |= {"resources": {"requests": requests}, "allocatedResources": requests}
    team.patch(f"pods/{name}/status", {"status": {"phase": "Running", "containerStatuses": [state]}})
    containers = team.get(f"pods/{name}")["spec"]["containers"]
    containers[0]["resources"]["requests"] = {"cpu": str(cpu)}
    team.patch(f"pods/{name}/resize", {"spec": {"containers": containers}})
    if reason:
        condition = {"type": "PodResizePending", "status": "True", "reason": reason}
        team.patch(f"pods/{name}/status", {"status": {"conditions": [condition]}})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after", "reason", "charged"),
    [(1, 3, "Infeasible", 1), (1, 3, "Deferred", 3), (3, 1, "", 3)],
    ids=["infeasible", "growing", "shrinking"],
)
def test_plant_measures_a_resized_pod_the_same_way_as_the_kubernetes_quota(
    teams, start: Start, caplog, before, after, reason, charged
) -> None:
    search, ads = teams
    assert search.try_pod("resized", before)
    assert ads.try_pod("other", 1)
    resize(search, "resized", after, reason)
    plant = start(cpu=charged + 2.0, evict=True)
    set_first_quotas(plant, teams)
    for team, cpu in ((ads, 1), (search, charged + 1)):
        team.patch("resourcequotas/camac-dra", {"spec": {"hard": {"requests.cpu": str(cpu)}}})
    eventually(lambda: [*map(cpu_quota, teams)] == [charged + 1.0, 1.0])
    assert search.get("resourcequotas/camac-dra")["status"]["used"] == {"requests.cpu": str(charged)}
    assert plant.measure().used[0, 0] == charged
    eventually(lambda: search.try_pod("lawful", 1))
    create_excess_pod(search, "extra")
    eventually(lambda: "/extra above its quota, so it was evicted" in caplog.text)
    assert [pod["metadata"]["name"] for pod in search.items("pods")] == ["lawful", "resized"]


@pytest.mark.slow
def test_pod_outside_the_quota_scope_causes_a_warning_but_no_eviction(teams, start, caplog) -> None:
    search = teams[0]
    plant = fill_cluster(teams, start)
    search.create("pods", "ignored", {**pod_spec(100), "resources": {}})
    assert plant.measure().used[0, 0] == 1.0
    assert "(such as pods/ignored) count as best-effort" in caplog.text
    search.patch("replicasets/web", {"spec": {"replicas": 0}})
    eventually(lambda: search.try_pod("lawful", 1))
    create_excess_pod(search, "extra")
    eventually(lambda: "/extra above its quota, so it was evicted" in caplog.text)
    assert [pod["metadata"]["name"] for pod in search.items("pods")] == ["ignored", "lawful"]


@pytest.mark.slow
def test_plant_checks_its_eviction_permission_before_setting_any_quota(
    kubernetes, teams, start: Start
) -> None:
    teams.append(Team(kubernetes, "lab"))
    with pytest.raises(PlantError, match=rf"kubernetes-eviction\.yaml lists .* exempt '{teams[2].name}'"):
        start(cpu=3.0, evict=True).actuate(np.ones((3, 1)))
    assert not any(team.limits() for team in teams)
    kubernetes.kubectl("label", "namespace", teams[2].name, "camac-dra/evict=false")
    decide_until(start(cpu=3.0, evict=True), teams[2].quota)


@pytest.mark.slow
@pytest.mark.parametrize("options", [[], ["--evict"]])
def test_deploy_command_evicts_pods_only_with_the_evict_flag(
    kubernetes, teams, tmp_path, monkeypatch, options
) -> None:
    section = problem([team.name for team in teams], cpu=4.0).model_dump(exclude_unset=True)
    (tmp_path / "teams.json").write_text(json.dumps({"environment": section, "training": {"report": False}}))
    monkeypatch.chdir(tmp_path)
    command = ["deploy", "--quiet", "--config", "teams.json", "--policy", "greedy", "--steps", "1"]
    with kubernetes.audit(ACCOUNT) as events:
        assert run.main([*command, "--plant", "kubernetes:", *options]) == 0
    assert any(event["objectRef"].get("subresource") == "eviction" for event in events) == bool(options)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ([], "--evict: needs --plant kubernetes:CONTEXT"),
        (["--plant", "cgroups:missing"], "--evict: needs --plant kubernetes:CONTEXT"),
        (["--plant", "kubernetes:missing", "--shadow"], "--evict: has no effect with --shadow"),
    ],
)
def test_evict_flag_is_rejected_if_it_would_have_no_effect(
    options, message, tmp_path, monkeypatch, capsys
) -> None:
    monkeypatch.chdir(tmp_path)
    assert run.main(["deploy", "--config", "default", "--policy", "greedy", "--evict", *options]) == 2
    assert message in capsys.readouterr().err
    assert not any(tmp_path.iterdir())
