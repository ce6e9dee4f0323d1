"""Tests for `KubernetesPlant` on a real API server, with the permissions of the manifests in cluster/."""

import json
import math
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml

from camac_dra import run
from camac_dra.apps.plants import KubernetesPlant, clean
from camac_dra.apps.plants.kubernetes import api, lease, quotas
from camac_dra.apps.plants.kubernetes import plant as plant_module
from camac_dra.apps.plants.kubernetes.workloads import Resources
from camac_dra.config.schema import CoordinationConfig
from camac_dra.deployment.runtime import connection
from camac_dra.deployment.runtime.deployment import Deployment
from camac_dra.models.heuristics import HEURISTICS
from camac_dra.training.experiment import Experiment
from camac_dra.utils.errors import PlantError
from tests.apps.plants.kubernetes_day import POD, Auditor, Event, Findings, kubernetes_day
from tests.apps.plants.kubernetes_plants import Start, await_full_quota, cpu_quota, decide_until
from tests.apps.plants.kubernetes_teams import ACCOUNT, MANIFEST, SUCCEEDED, Team, cores, pod_spec
from tests.coordination.small_plants import problem
from tests.deadlines import shifting
from tests.real_kubernetes import eventually


@pytest.mark.slow
def test_demand_counts_both_existing_and_planned_pods(teams: list[Team], start: Start, monkeypatch) -> None:
    search, ads = teams
    monkeypatch.setattr(api, "PAGE", 3)
    search.run("deployments", "web", 1, replicas=1)
    eventually(lambda: search.held() == 1.0)
    plant = start(cpu=100.0)
    plant.actuate(np.array([[1.0], [0.0]]))
    search.create("resourcequotas", "scoped", {"hard": {"pods": "1"}, "scopes": ["NotBestEffort"]})
    eventually(lambda: search.quota("scoped"))  # blocks new pods regardless of the managed quota
    search.patch("deployments/web", {"spec": {"replicas": 3}})
    search.run("jobs", "job", 10, parallelism=5, completions=2)
    search.run("jobs", "suspended", 7, suspend=True)
    search.run("statefulsets", "ordered", "100m", replicas=5)
    search.run("statefulsets", "parallel", "10m", replicas=5, podManagementPolicy="Parallel")
    search.run("replicationcontrollers", "old", "1m", replicas=4)
    eventually(lambda: plant.measure().demand[:, 0].tolist() == [23.154, 0.0])
    assert plant.measure().used[:, 0].tolist() == [1.0, 0.0]
    assert ads.held() == 0.0


@pytest.mark.slow
def test_plant_warns_when_the_nodes_offer_less_than_the_configured_capacity(
    kubernetes, teams, start: Start, caplog
) -> None:
    status = {"allocatable": {"cpu": "16"}, "capacity": {"cpu": "16"}}
    kubernetes.request("POST", "/api/v1/nodes", {"metadata": {"name": "only"}, "status": status})
    try:
        kubernetes.request("PATCH", "/api/v1/nodes/only", {"spec": {"taints": None}})
        plant = start(cpu=8.0, gpu=4.0)
        assert "resource_limits.gpu is 4, but the nodes" in caplog.text
        assert "offer 0 of nvidia.com/gpu" in caplog.text
        assert "resource_limits.cpu" not in caplog.text
        decide_until(plant, teams[0].quota)
        pod = {**pod_spec(9, "Always"), "tolerations": [{"operator": "Exists"}]}
        template = {"metadata": {"labels": {"app": "agent"}}, "spec": pod}
        teams[0].create(
            "daemonsets", "agent", {"selector": {"matchLabels": {"app": "agent"}}, "template": template}
        )
        eventually(lambda: plant.measure().demand[0, 0] == 9.0)
        assert teams[0].held() == 0.0
    finally:
        kubernetes.request("DELETE", "/api/v1/nodes/only")


@pytest.mark.slow
def test_measured_pod_usage_matches_the_usage_in_the_quota_status(teams: list[Team], start: Start) -> None:
    def container(name: str, cpu: str, **kwargs: Any) -> dict[str, Any]:
        return {
            "name": name,
            "image": "none",
            "resources": {"limits": {"cpu": cpu, "memory": "1e3"}},
            **kwargs,
        }

    search = teams[0]
    sidecar = container("sidecar", "300m", restartPolicy="Always")
    search.create(
        "resourcequotas", "theirs", {"hard": {"cpu": "99", "memory": "99Gi", "requests.nvidia.com/gpu": "9"}}
    )
    eventually(lambda: search.quota("theirs"))
    search.create(
        "pods",
        "slow-start",
        {"initContainers": [sidecar, container("init", "2")], "containers": [container("a", "1")]},
    )
    search.create(
        "pods",
        "sidecar",
        {"initContainers": [container("init", "1.1"), sidecar], "containers": [container("a", "1")]},
    )
    search.create(
        "pods", "whole", {"resources": {"requests": {"cpu": "4"}}, "containers": [container("a", "1")]}
    )
    search.create("pods", "gpu", pod_spec({"cpu": "0.25", "memory": "1.5Gi", "nvidia.com/gpu": "2"}))
    search.create("pods", "done", pod_spec({"cpu": "5", "memory": "1Gi"}))
    search.patch("pods/done/status", SUCCEEDED)
    counted = {"cpu": "7850m", "memory": "1610617736", "requests.nvidia.com/gpu": "2"}
    eventually(lambda: search.get("resourcequotas/theirs")["status"]["used"] == counted)
    used = start(cpu=8.0, memory=8.0, gpu=4.0).measure().used
    assert used[0].tolist() == [7.85, 1610617736 / 2**30, 2.0]


@pytest.mark.slow
def test_no_new_pod_starts_while_running_pods_exceed_the_capacity(teams, start: Start) -> None:
    search, ads = teams
    search.run("deployments", "web", 1, replicas=5)
    ads.run("deployments", "web", 1, replicas=1)
    eventually(lambda: (search.held(), ads.held()) == (5.0, 1.0))
    plant = start(cpu=4.0)
    assert plant.watch().over_capacity
    decide_until(plant, lambda: search.quota() and ads.quota())
    assert (cpu_quota(search), cpu_quota(ads)) == (3.0, 0.0), "not even a replacement fits"
    with Deployment(plant, HEURISTICS["greedy"](), CoordinationConfig()) as deployment:
        assert deployment.run(2).over_capacity == 2
    ads.patch("deployments/web", {"spec": {"replicas": 4}})
    search.patch("deployments/web", {"spec": {"replicas": 2}})
    decide_until(plant, lambda: ads.held() == 2.0)
    assert search.held() == 2.0


@pytest.mark.slow
def test_report_names_the_team_whose_pods_block_another(teams: list[Team], start: Start) -> None:
    search, ads = teams
    ads.run("deployments", "web", 1, replicas=4)
    eventually(lambda: ads.held() == 4.0)
    plant = start(cpu=4.0)
    decide_until(plant, lambda: search.quota() and ads.quota())
    search.run("deployments", "web", 1, replicas=2)
    decide_until(plant, lambda: plant.observe().askable[0, 0] == 2.0)
    with Deployment(plant, HEURISTICS["greedy"](), CoordinationConfig()) as deployment:
        summary = deployment.run(3)
    worst = summary.got_least[0]
    assert summary.over_capacity == 0
    assert (worst.agent, worst.resource, worst.share) == (search.name, "cpu", 0.0)
    assert worst.why == f"{ads.name} held more than its own grant"


@pytest.mark.slow
def test_closing_the_plant_lifts_its_limits_on_jobs(teams: list[Team], start: Start) -> None:
    search, ads = teams
    search.create("resourcequotas", "theirs", {"hard": {"pods": "50"}})
    before = [team.limits() for team in teams]
    plant = start(cpu=4.0)
    decide_until(plant, lambda: search.quota() and ads.quota())
    search.run("jobs", "job", 1, parallelism=6, completions=6)
    await_full_quota(search)
    decide_until(plant, lambda: search.held() == 4.0)
    assert (
        "camac-dra clean"
        in search.get("resourcequotas/camac-dra")["metadata"]["annotations"]["camac-dra/about"]
    )
    plant.close()
    assert [team.limits() for team in teams] == before
    eventually(lambda: search.held() == 6.0)
    with pytest.raises(PlantError, match="the plant is closed"):
        plant.actuate(np.ones((2, 1)))
    assert [team.limits() for team in teams] == before


@pytest.mark.slow
def test_plant_prompts_blocked_controllers_to_retry_creating_their_pods(
    kubernetes, teams, start: Start
) -> None:
    def woken(events: list[dict[str, Any]]) -> set[str]:
        return {
            item["objectRef"]["name"] for item in events if item["objectRef"].get("subresource") == "status"
        }

    search = teams[0]
    plant = start(cpu=4.0)
    search.create("resourcequotas", "scoped", {"hard": {"pods": "0"}, "scopes": ["NotBestEffort"]})
    eventually(lambda: search.quota("scoped"))  # pods stay refused, so retries cannot mask a wake-up
    for name, size in (("first", 3), ("second", 3), ("large", 5)):
        search.run("replicasets", name, size, replicas=1)
    before = search.limits()
    with kubernetes.audit(ACCOUNT) as events:
        decide_until(plant, lambda: search.limits().count('["camac-dra/woken"]') == 2)
    assert woken(events) == {"first", "second"}
    with kubernetes.audit(ACCOUNT) as events:
        plant.close()
    assert woken(events) == {"first", "second", "large"}
    assert search.limits() == before


@pytest.mark.slow
def test_rounding_error_in_a_grant_does_not_shrink_the_quota(teams: list[Team], start: Start) -> None:
    search = teams[0]
    search.run("replicasets", "web", {"memory": "700G"}, replicas=1)
    eventually(lambda: search.items("pods"))
    start(memory=700e9 / 2**30).actuate(np.array([[700e9 / 2**30 * (1.0 - 1e-7)], [0.0]]))
    assert search.get("resourcequotas/camac-dra")["spec"]["hard"] == {"requests.memory": "700G"}


@pytest.mark.slow
def test_spare_capacity_given_to_an_idle_namespace_is_capped_at_an_equal_share(teams, start: Start) -> None:
    for team in teams:
        team.run("replicasets", "web", 1, replicas=0)
    decide_until(start(cpu=8.0), lambda: all(team.quota() for team in teams))
    assert max(map(cpu_quota, teams)) <= 4.0


@pytest.mark.slow
def test_team_with_standalone_pods_gets_room_for_one_more_pod_at_a_time(
    teams: list[Team], start: Start
) -> None:
    search, ads = teams
    assert ads.try_pod("first", 1)
    plant = start(cpu=4.0)
    assert plant.observe().askable[1, 0] == 2.0
    decide_until(plant, lambda: cpu_quota(search) <= 2.0 <= cpu_quota(ads) <= 4.0)
    search.run("deployments", "web", 1, replicas=2)
    decide_until(plant, lambda: search.held() == 2.0)
    decide_until(plant, lambda: ads.try_pod("second", 1))
    assert not ads.try_pod("third", 1)


@pytest.mark.slow
def test_demand_of_a_team_is_capped_by_the_teams_own_stricter_quota(
    teams: list[Team], start: Start, caplog
) -> None:
    search, ads = teams
    search.create("resourcequotas", "theirs", {"hard": {"cpu": "1"}})
    eventually(lambda: search.quota("theirs"))
    search.run("replicasets", "web", 1, replicas=4)
    plant = start(cpu=4.0)
    assert plant.observe().askable[0, 0] == 1.0
    assert "wants more cpu than its own quota 'theirs' allows" in caplog.text
    decide_until(plant, lambda: search.quota() and ads.quota())
    ads.run("replicasets", "web", 1, replicas=4)
    await_full_quota(ads)
    decide_until(plant, lambda: (search.held(), ads.held()) == (1.0, 3.0))
    assert not search.try_pod("plain", {}), "the external quota still requires requests"


@pytest.mark.slow
@pytest.mark.parametrize("wrong", ["0", "2"])
def test_quota_with_a_wrong_usage_count_is_recounted(teams: list[Team], start: Start, wrong: str) -> None:
    def used() -> str:
        return search.get("resourcequotas/camac-dra")["status"]["used"]["requests.cpu"]

    search = teams[0]
    search.run("replicasets", "web", 1, replicas=1)
    eventually(search.held)
    plant = start(cpu=1.0)  # no room is spare, so the quota itself never changes
    decide_until(plant, lambda: cpu_quota(search) == 1.0)
    for _ in range(2):
        search.patch("resourcequotas/camac-dra/status", {"status": {"used": {"requests.cpu": wrong}}})
        decide_until(plant, lambda: used() == "1")
    plant.close()
    assert search.limits() == []


@pytest.mark.slow
@pytest.mark.parametrize("earlier_usage", ["0", "2"], ids=["created", "ended"])
def test_pod_that_starts_or_ends_during_a_snapshot_causes_no_recount(
    teams: list[Team], start: Start, monkeypatch, earlier_usage: str
) -> None:
    """A recount while a controller creates pods can make Kubernetes admit them above the quota."""

    def read_earlier(self: api.Api, kind: str, *rest: Any, **kwargs: Any) -> Iterator[Any]:
        for item in objects(self, kind, *rest, **kwargs):
            if kind == "resourcequotas" and item["metadata"]["namespace"] == search.name:
                item["status"]["used"] = {"requests.cpu": earlier_usage}
            yield item

    search, ads = teams
    objects = api.Api.objects
    monkeypatch.setattr(plant_module, "MAX_SNAPSHOT_AGE", math.inf)
    search.run("replicasets", "web", 1, replicas=1)
    eventually(search.held)
    plant = start(cpu=1.0)  # no room is spare, so the quota itself never changes
    decide_until(plant, lambda: (cpu_quota(search), cpu_quota(ads)) == (1.0, 0.0))
    eventually(lambda: search.get("resourcequotas/camac-dra")["status"]["used"]["requests.cpu"] == "1")
    limits = search.get("resourcequotas/camac-dra")["spec"]["hard"]
    for _ in range(2):
        with monkeypatch.context() as patched:
            patched.setattr(api.Api, "objects", read_earlier)
            plant.measure()
        plant.actuate(np.array([[1.0], [0.0]]))
        assert search.get("resourcequotas/camac-dra")["spec"]["hard"] == limits


@pytest.mark.slow
def test_pod_created_after_a_snapshot_does_not_hide_an_undercount(
    teams: list[Team], start: Start, monkeypatch
) -> None:
    search, ads = teams
    monkeypatch.setattr(plant_module, "MAX_SNAPSHOT_AGE", math.inf)
    search.run("replicasets", "web", 1, replicas=1)
    eventually(search.held)
    plant = start(cpu=1.0)
    decide_until(plant, lambda: (cpu_quota(search), cpu_quota(ads)) == (1.0, 0.0))
    eventually(lambda: search.reset_quota_usage() and plant.measure() and search.try_pod("new", 1))
    plant.actuate(np.array([[1.0], [0.0]]))
    assert quotas.RECOUNT in search.get("resourcequotas/camac-dra")["spec"]["hard"]


@pytest.mark.slow
def test_plant_waits_for_a_correct_usage_count_before_prompting_controllers_to_retry(
    teams: list[Team], start: Start, monkeypatch
) -> None:
    def is_woken() -> bool:
        return "camac-dra/woken" in search.get("replicasets/web")["metadata"].get("annotations", {})

    search = teams[0]
    objects = api.Api.objects
    search.create("resourcequotas", "theirs", {"hard": {"pods": "1"}})
    eventually(lambda: search.quota("theirs"))  # pods stay refused, so retries cannot mask a wake-up
    search.run("replicasets", "web", 1, replicas=5)
    eventually(search.held)

    def lagging(self: api.Api, kind: str, *rest: Any, **kwargs: Any) -> Iterator[Any]:
        for item in objects(self, kind, *rest, **kwargs):
            if kind == "resourcequotas" and item["metadata"]["name"] == "camac-dra":
                item["status"].get("hard", {}).pop(quotas.RECOUNT, None)
                item["status"]["used"] = {"requests.cpu": "0"}
            yield item

    plant = start(cpu=2.0)
    with monkeypatch.context() as patched:
        patched.setattr(api.Api, "objects", lagging)
        decide_until(plant, lambda: is_woken() or quotas.RECOUNT in (search.quota() or {}))
        assert not is_woken()
    decide_until(plant, is_woken)


@pytest.mark.slow
def test_capacity_is_reassigned_only_after_the_lowered_quota_takes_effect(
    teams, start: Start, monkeypatch, caplog
) -> None:
    search, ads = teams
    search.run("replicasets", "web", 1, replicas=1)
    eventually(search.held)
    plant = start(cpu=1.0)
    decide_until(plant, lambda: (cpu_quota(search), cpu_quota(ads)) == (1.0, 0.0))
    ads.run("replicasets", "web", 1, replicas=1)
    search.patch("replicasets/web", {"spec": {"replicas": 0}})
    eventually(lambda: not search.held())
    objects = api.Api.objects

    def lagging(self: api.Api, kind: str, *rest: Any, **kwargs: Any) -> Iterator[Any]:
        for item in objects(self, kind, *rest, **kwargs):
            if kind == "resourcequotas" and item["metadata"]["namespace"] == search.name:
                item["status"]["hard"]["requests.cpu"] = "1"
            yield item

    with monkeypatch.context() as patched:
        patched.setattr(api.Api, "objects", lagging)
        patched.setattr(plant_module, "STUCK_SECONDS", 0.0)
        decide_until(plant, lambda: "has a quota that does not take effect" in caplog.text)
        assert ads.get("resourcequotas/camac-dra")["spec"]["hard"]["requests.cpu"] == "0"
    decide_until(plant, ads.held)


@pytest.mark.slow
def test_misspelled_namespace_and_unknown_resource_are_rejected(teams: list[Team]) -> None:
    name = teams[0].name
    with pytest.raises(PlantError, match=f"namespace that does not exist: '{name}x'. Did you mean '{name}'"):
        KubernetesPlant("", problem([f"{name}x"], cpu=1.0), 0.0)
    with pytest.raises(PlantError, match=r"environment\.resource_limits: .* got 'gpus'\. Did you mean 'gpu'"):
        KubernetesPlant("", problem([name], gpus=1.0), 0.0)


def test_quantity_with_an_unknown_unit_is_rejected() -> None:
    with pytest.raises(PlantError, match=r"a quantity of memory must look like .* got '2GB'"):
        Resources(["memory"]).amounts({"memory": "2GB"})


@pytest.mark.slow
def test_terminating_namespace_is_treated_as_absent(teams: list[Team], start: Start, caplog) -> None:
    search, ads = teams
    plant = start(cpu=4.0)
    plant.check_writable()
    ads.delete()
    plant.actuate(np.ones((2, 1)))  # the plant has not seen the deletion yet
    search.run("replicasets", "web", 1, replicas=4)
    decide_until(plant, lambda: search.held() == cpu_quota(search) == 4.0)
    assert plant.observe().present.tolist() == [True, False]
    assert f"{ads.name!r} of {search.plane.url} is being deleted" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["jobs", "pods"])
def test_a_namespace_that_uses_kueue_gets_no_quota(teams: list[Team], start: Start, kind: str) -> None:
    spec = {"suspend": True, "template": {"spec": pod_spec(1)}} if kind == "jobs" else pod_spec(1)
    teams[0].create(kind, "work", spec, labels={"kueue.x-k8s.io/queue-name": "main"})
    with pytest.raises(PlantError, match=f"Kueue admits the workloads of the namespace {teams[0].name}"):
        start(cpu=4.0).actuate(np.ones((2, 1)))
    assert [team.limits() for team in teams] == [[], []]


@pytest.mark.slow
def test_a_second_deployment_is_refused_until_the_first_has_stopped(
    teams: list[Team], start: Start, monkeypatch
) -> None:
    monkeypatch.setattr(lease, "RENEW_SECONDS", 0.1)
    first = start(cpu=4.0)
    decide_until(first, teams[0].quota)
    second = KubernetesPlant("", problem([teams[1].name], cpu=4.0), 0.0)  # shares only one namespace
    with closing(second):
        with pytest.raises(PlantError, match="another `deploy` is running"):
            second.check_writable()
        decide_until(first, teams[1].quota)
        first.close()
        second.actuate(np.ones((1, 1)))
        assert [bool(team.limits()) for team in teams] == [False, True]


@pytest.mark.slow
@pytest.mark.usefixtures("expired_leases")
def test_newer_deployment_takes_over_the_quotas_of_an_unresponsive_one(
    teams: list[Team], start: Start
) -> None:
    first = start(cpu=4.0, memory=4.0)
    decide_until(first, teams[0].quota)
    second = start(cpu=4.0)
    decide_until(second, lambda: list(teams[0].quota()) == ["requests.cpu"])
    with pytest.raises(PlantError, match="another `deploy` has taken over the namespace"):
        decide_until(first, lambda: False)
    first.close()
    assert teams[0].quota()
    second.close()
    assert teams[0].limits() == []


@pytest.mark.slow
@pytest.mark.usefixtures("expired_leases")
@pytest.mark.parametrize("grant", [1.0, 3.0], ids=["lowering", "raising"])
def test_older_deployment_fails_to_write_quotas_after_a_newer_one_takes_them_over(
    teams, start: Start, monkeypatch, grant
) -> None:
    search = teams[0]
    search.create("resourcequotas", "theirs", {"hard": {"pods": "0"}})
    eventually(lambda: search.quota("theirs"))
    search.run("replicasets", "web", 1, replicas=9)
    first = start(cpu=4.0)
    eventually(lambda: first.apply(np.array([[2.0], [0.0]])) and cpu_quota(search) == 2.0)
    second = start(cpu=4.0)
    first.measure()
    monkeypatch.setattr(plant_module, "MAX_SNAPSHOT_AGE", math.inf)
    second.actuate(np.array([[2.0], [0.0]]))
    with pytest.raises(PlantError, match="another `deploy` has taken over the namespace"):
        first.actuate(np.array([[grant], [0.0]]))
    assert cores(search.get("resourcequotas/camac-dra")["spec"]["hard"]["requests.cpu"]) <= 2.0
    first.close()
    assert all(team.get("resourcequotas/camac-dra") for team in teams)


@pytest.mark.slow
def test_leftover_quota_is_reused_when_the_namespace_is_at_its_quota_count_limit(teams, start: Start) -> None:
    search = teams[0]
    search.create("resourcequotas", "camac-dra", {"hard": {"requests.cpu": "0"}})
    search.create("resourcequotas", "theirs", {"hard": {"resourcequotas": "2"}})
    eventually(lambda: search.quota("theirs"))
    decide_until(start(cpu=4.0), lambda: 0.0 < cpu_quota(search) <= 4.0)


@pytest.mark.slow
@pytest.mark.parametrize("then", ["clean", "deploy"])
def test_quotas_left_by_the_first_package_version_are_removed(
    teams: list[Team], start: Start, then: str
) -> None:
    search, ads = teams
    search.create("resourcequotas", "camac-dra", {"hard": {"requests.cpu": "0m"}})
    ads.create("resourcequotas", "camac-dra", {"hard": {"requests.cpu": "0m", "pods": "9"}})
    if then == "clean":
        assert {search.name, ads.name} <= set(clean("kubernetes:local"))
    else:
        plant = start(cpu=4.0)
        decide_until(plant, lambda: 0.0 < cpu_quota(search) < 5.0)
        plant.close()
    assert search.limits() == []
    (left,) = map(json.loads, ads.limits())
    assert left[2:] == [None, {"hard": {"pods": "9"}}]


@pytest.mark.slow
def test_no_quota_is_written_if_one_namespace_refuses_it(teams: list[Team], tmp_path: Path, capsys) -> None:
    search, ads = teams
    ads.create("resourcequotas", "theirs", {"hard": {"resourcequotas": "1"}})
    eventually(lambda: ads.quota("theirs"))
    config = tmp_path / "teams.json"
    config.write_text(
        json.dumps({"environment": problem([search.name, ads.name], cpu=4.0).model_dump(exclude_unset=True)})
    )
    assert (
        run.main(
            ["deploy", "--quiet", "--config", str(config), "--policy", "greedy", "--plant", "kubernetes:"]
        )
        == 2
    )
    assert f"{ads.name}/resourcequotas failed with 403 Forbidden" in capsys.readouterr().err
    assert search.limits() == []


@pytest.mark.slow
def test_shadow_deployment_from_the_manifest_only_lists_kubernetes_objects(
    kubernetes, teams, tmp_path: Path, monkeypatch
) -> None:
    parts = {item["kind"]: item for item in yaml.safe_load_all(MANIFEST.read_text())}
    config = yaml.safe_load(parts["ConfigMap"]["data"]["teams.yaml"])
    config["environment"]["agent_names"] = [team.name for team in teams]
    (tmp_path / "teams.yaml").write_text(yaml.safe_dump(config))
    teams[0].run("jobs", "job", 1)
    teams[1].create("resourcequotas", "camac-dra", {"hard": {"requests.cpu": "0"}})
    (container,) = parts["Deployment"]["spec"]["template"]["spec"]["containers"]
    arguments = [word.replace("/config", str(tmp_path)) for word in container["args"]]
    monkeypatch.chdir(tmp_path)
    with kubernetes.audit(ACCOUNT) as events:
        assert run.main([container["command"][-1], *arguments, "--steps=3", "--interval=0", "--quiet"]) == 0
    assert {event["verb"] for event in events} == {"list"}
    pods = "/api/v1/namespaces/camac-dra/pods"
    assert eventually(lambda: kubernetes.request("GET", pods)["items"]), "admitted as a restricted pod"


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_learning_agents_defer_a_job_until_its_deadline_when_the_price_is_high(
    teams, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr(connection, "_match_training_step", lambda *_: None)  # an hour lasts 0.1 s
    config = shifting(tmp_path, [team.name for team in teams])
    with Experiment.start(config) as experiment:
        experiment.train()
    teams[0].create("resourcequotas", "theirs", {"hard": {"pods": "0"}})  # so that the job keeps waiting
    eventually(lambda: teams[0].quota("theirs"))
    teams[0].run("jobs", "job", 1)
    (tmp_path / "now.txt").write_text("6.0")
    plant = ["--plant", "kubernetes:", "--price", str(tmp_path / "now.txt"), "--interval", "0.1"]
    files = ["--checkpoint", str(experiment.run.path), "--log", str(tmp_path / "log")]
    options = ["--learn", "--quiet", "--steps", "25", "--json", str(tmp_path / "figures.json")]
    assert run.main(["deploy", *plant, *files, *options]) == 0
    granted = np.genfromtxt(tmp_path / "log" / "decisions.csv", delimiter=",", names=True)["granted"][::2]
    assert granted[:6] == pytest.approx([0.0] * 5 + [1.0], abs=0.01)  # the deadline is 6 steps
    assert json.loads((tmp_path / "figures.json").read_text())["learning"]["updates"] == 2


def test_auditor_detects_violations() -> None:
    def quota(role: str, cpu: int) -> dict[str, Any]:
        hard = {"requests.cpu": str(cpu)}
        return {"kind": "ResourceQuota", "metadata": {"namespace": role}, "status": {"hard": hard}}

    def pod(role: str, uid: str, cpu: float, phase: str = "Running") -> dict[str, Any]:
        meta = {"namespace": role, "uid": uid}
        return {"kind": "Pod", "metadata": meta, "spec": pod_spec(cpu), "status": {"phase": phase}}

    changes = [quota(role, 2) for role in POD] + [pod(role, role, 2) for role in POD]
    changes += [pod("shop", "extra", 0.5), quota("lab", 3), pod("lab", "lab", 2, "Succeeded")]
    events: list[Event] = [(n, float(n), "MODIFIED", item) for n, item in enumerate(changes)]
    findings = Auditor().replay(events, deciding=[(1.5, 99.0)])
    assert findings == Findings(
        pods=5, judged=5, takeovers=1, late=1, unsafe=1, miscounts=1, over=[(0.5, 2.0)]
    )
    for uid in ("extra", "shop"):
        gone = pod("shop", uid, 0.5) | {"status": {"conditions": [{"reason": "EvictionByEvictionAPI"}]}}
        events.append((len(events), 99.0, "DELETED", gone))
    findings = Auditor().replay(events)
    assert (findings.evicted, findings.wronged) == (2, 1)


@pytest.mark.slow
@pytest.mark.parametrize("evict", [False, True], ids=["by default", "with eviction"])
def test_quotas_stay_within_capacity_when_the_deploy_process_is_killed_repeatedly(
    kubernetes, tmp_path: Path, evict: bool
) -> None:
    findings = kubernetes_day(kubernetes, tmp_path, seed=0, decisions=6, evict=evict)
    assert bool(findings.eviction_requests) == evict
    assert findings.wronged == 0
    assert findings.takeovers >= 3
    assert findings.judged > 0
    assert findings.unsafe == 0
    assert findings.miscounts or not findings.over, "only a Kubernetes miscount may exceed the capacity"
    assert findings.held_at_zero <= 3
