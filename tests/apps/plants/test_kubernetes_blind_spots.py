"""Pods, Jobs and nodes that the plant must count specially or warn about, on a real API server."""

from collections.abc import Iterator
from itertools import groupby

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from camac_dra.apps.plants.kubernetes.workloads import count_indexes
from tests.apps.plants.kubernetes_plants import Start, await_full_quota, cpu_quota, decide_until
from tests.apps.plants.kubernetes_teams import Team, pod_spec
from tests.real_kubernetes import ControlPlane, eventually

NODE = "/api/v1/nodes/only"
CLAIM = {"resourceClaims": [{"name": "gpus", "resourceClaimName": "eight"}]}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("extra_spec", "warning"),
    [
        (CLAIM, "take devices through resource claims (DRA)"),
        ({"schedulingGates": [{"name": "example.com/wait"}]}, "have scheduling gates"),
        ({"priorityClassName": "system-cluster-critical"}, "have a priority class, which quotas ignore"),
    ],
    ids=["claim", "gate", "priority"],
)
def test_plant_warns_once_per_namespace_about_pods_unsuited_to_quotas(
    teams, start: Start, caplog, extra_spec, warning
) -> None:
    search, ads = teams
    plant = start(cpu=1.0, gpu=8.0)
    assert warning not in caplog.text
    search.create("pods", "first", pod_spec(1) | extra_spec)
    plant.measure()
    decide_until(plant, ads.quota)
    assert f"Pods in the namespace {search.name} (such as pods/first) {warning}" in caplog.text
    eventually(lambda: not ads.admits(pod_spec(1)))
    ads.create("jobs", "refused", {"template": {"spec": pod_spec(1) | extra_spec}})
    for _ in range(2):
        plant.measure()
    assert f"Pods in the namespace {ads.name} (such as jobs/refused) {warning}" in caplog.text
    assert caplog.text.count(warning) == 2


@pytest.mark.slow
def test_resource_claims_are_accepted_silently_when_the_plant_manages_only_cpu(
    teams: list[Team], start: Start, caplog
) -> None:
    teams[0].create("pods", "first", pod_spec(1) | CLAIM)
    assert start(cpu=4.0).measure().used[0, 0] == 1.0
    assert "resource claims" not in caplog.text


@pytest.mark.slow
def test_unschedulable_pods_in_several_namespaces_are_reported_in_one_warning(
    teams, start: Start, caplog
) -> None:
    condition = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}
    for team in teams:
        assert team.try_pod("large", 1)
        team.patch("pods/large/status", {"status": {"conditions": [condition]}})
    start(cpu=4.0)
    search, ads = (team.name for team in teams)
    assert f"{search} (such as pods/large), {ads} (such as pods/large) do not fit on any node" in caplog.text


@pytest.fixture
def node(kubernetes: ControlPlane) -> Iterator[None]:
    """Add a node with 8 cores and 8 GPUs, and remove the taint that the server gives a new one."""
    status = {part: {"cpu": "8", "nvidia.com/gpu": "8"} for part in ("allocatable", "capacity")}
    kubernetes.request("POST", "/api/v1/nodes", {"metadata": {"name": "only"}, "status": status})
    kubernetes.request("PATCH", NODE, {"spec": {"taints": None}})
    yield
    kubernetes.request("DELETE", NODE)


@pytest.mark.slow
@pytest.mark.usefixtures("node")
@pytest.mark.parametrize(
    "spec",
    [
        {"unschedulable": True},
        {"taints": [{"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"}]},
    ],
)
@pytest.mark.parametrize(("capacity", "usable"), [(8.0, 2.0), (12.0, 6.0)], ids=["fixed", "autoscaled"])
def test_free_capacity_of_a_node_out_of_service_is_not_handed_out(
    kubernetes, teams, start: Start, spec, capacity: float, usable: float
) -> None:
    search, ads = teams
    search.create("pods", "running", pod_spec(2) | {"nodeName": "only"})
    kubernetes.request("PATCH", NODE, {"spec": spec})
    plant = start(cpu=capacity)
    decide_until(plant, ads.quota)
    ads.run("replicasets", "web", 1, replicas=20)
    await_full_quota(ads)
    decide_until(plant, lambda: plant.observe().pending[1].item() == 20.0 and ads.held() == usable - 2.0)
    assert (plant.observe().capacity.item(), cpu_quota(ads)) == (usable, usable - 2.0)
    kubernetes.request("PATCH", NODE, {"spec": {"unschedulable": None, "taints": None}})
    decide_until(plant, lambda: ads.held() == capacity - 2.0)


@pytest.mark.slow
@pytest.mark.usefixtures("node")
def test_nothing_is_granted_while_all_nodes_are_cordoned(kubernetes, teams, start: Start) -> None:
    kubernetes.request("PATCH", NODE, {"spec": {"unschedulable": True}})
    plant = start(cpu=8.0)
    decide_until(plant, teams[0].quota)
    teams[0].run("replicasets", "web", 1, replicas=2)
    decide_until(plant, lambda: plant.observe().pending.sum() == 2.0)
    assert np.isfinite(plant.observe().observations).all()
    assert cpu_quota(teams[0]) == 0.0


@pytest.mark.slow
@pytest.mark.usefixtures("node")
@pytest.mark.parametrize(
    ("spec", "warnings"),
    [
        ({"taints": [{"key": "maintenance", "effect": "NoSchedule"}]}, 1),
        ({"taints": [{"key": "maintenance", "effect": "NoExecute"}]}, 1),
        ({"taints": [{"key": "maintenance", "effect": "PreferNoSchedule"}]}, 0),
        ({"taints": [{"key": "nvidia.com/gpu", "effect": "NoSchedule"}]}, 0),
    ],
)
def test_tainted_node_triggers_a_warning(kubernetes, start: Start, caplog, spec, warnings) -> None:
    plant = start(gpu=8.0)
    assert "but the nodes" not in caplog.text
    kubernetes.request("PATCH", NODE, {"spec": spec})
    for _ in range(2):
        plant.measure()
    assert caplog.text.count("offer 0 of nvidia.com/gpu, and 8 more on tainted nodes") == warnings


@pytest.mark.slow
def test_permanently_failed_job_indexes_do_not_count_as_demand(teams, start: Start) -> None:
    search = teams[0]
    search.run(
        "jobs", "sweep", 1, completionMode="Indexed", completions=5, parallelism=5, backoffLimitPerIndex=0
    )
    eventually(lambda: search.held() == 5.0)
    phases = {"0": "Failed", "1": "Succeeded", "3": "Failed", "4": "Failed"}
    for pod in search.items("pods"):
        if phase := phases.get(pod["metadata"]["labels"]["batch.kubernetes.io/job-completion-index"]):
            search.patch(f"pods/{pod['metadata']['name']}/status", {"status": {"phase": phase}})
    done = {"failedIndexes": "0,3,4", "succeeded": 1}
    eventually(lambda: done.items() <= search.get("jobs/sweep")["status"].items())
    assert start(cpu=8.0).measure().demand[0, 0] == 1.0


@settings(derandomize=True)
@given(st.sets(st.integers(0, 60)))
def test_count_indexes_parses_ranges_and_single_indexes(indexes: set[int]) -> None:
    groups = groupby(enumerate(sorted(indexes)), key=lambda pair: pair[1] - pair[0])
    runs = [[index for _, index in group] for _, group in groups]
    text = ",".join(f"{run[0]}-{run[-1]}" if len(run) > 2 else ",".join(map(str, run)) for run in runs)
    assert count_indexes(text) == len(indexes)
