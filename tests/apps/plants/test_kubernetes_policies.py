"""The plant never loosens a real cluster's policies, and its manifests grant only the stated permissions."""

from collections.abc import Iterator

import numpy as np
import pytest

from camac_dra.utils.errors import PlantError
from tests.apps.plants.kubernetes_plants import Start, cpu_quota, decide_until
from tests.apps.plants.kubernetes_teams import ACCOUNT, EVICTION_RIGHTS, QUOTA_RIGHTS, Team, pod_spec
from tests.real_kubernetes import ControlPlane, eventually

GPU = "nvidia.com/gpu"
ZERO_DEFAULTS = {"limits": [{"type": "Container", "defaultRequest": {"cpu": "0", "memory": "0"}}]}
POLICIES = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies"
BINDINGS = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings"
BARE_INIT_CONTAINER = {**pod_spec(1), "initContainers": [{"name": "prepare", "image": "none"}]}


@pytest.fixture
def with_policy(kubernetes: ControlPlane, teams: list[Team]) -> Iterator[Team]:
    """Return the first team, where an admission policy requires every container to request cpu."""
    meta = {"name": teams[0].name}
    pods = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    rule = "object.spec.containers.all(one, one.resources.?requests[?'cpu'].hasValue())"
    policy = {"matchConstraints": {"resourceRules": [pods]}, "validations": [{"expression": rule}]}
    selector = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": meta["name"]}}}
    binding = {"policyName": meta["name"], "validationActions": ["Deny"], "matchResources": selector}
    kubernetes.request("POST", POLICIES, {"metadata": meta, "spec": policy})
    kubernetes.request("POST", BINDINGS, {"metadata": meta, "spec": binding})
    eventually(lambda: not teams[0].admits(pod_spec({})))
    yield teams[0]
    for path in (BINDINGS, POLICIES):
        kubernetes.request("DELETE", f"{path}/{meta['name']}")


@pytest.mark.slow
def test_plant_does_not_loosen_admission_policies_or_scoped_quotas(with_policy, teams, start: Start) -> None:
    def admissions() -> list[list[bool]]:
        requests = [{}, {"memory": "1Mi"}, {GPU: "1"}, {"cpu": "1"}]
        return [[team.admits(pod_spec(amounts)) for amounts in requests] for team in teams]

    teams[1].create("resourcequotas", "theirs", {"hard": {"requests.cpu": "2"}, "scopes": ["NotTerminating"]})
    eventually(lambda: teams[1].quota("theirs"))
    eventually(lambda: admissions() == [[False, False, False, True]] * 2)
    for team in teams:
        assert team.try_pod("first", 1)
    decide_until(start(cpu=8.0), lambda: all(2.0 <= cpu_quota(team) <= 8.0 for team in teams))
    eventually(lambda: admissions() == [[False, False, False, True]] * 2)


@pytest.mark.slow
def test_pods_without_resource_requests_are_admitted_with_a_warning(teams, start: Start, caplog) -> None:
    search = teams[0]
    assert search.try_pod("before", {})
    plant = start(cpu=4.0, memory=4.0)
    assert (
        f"Pods in the namespace {search.name} (such as pods/before) do not request cpu or do not "
        "request memory" in caplog.text
    )
    decide_until(plant, search.quota)
    assert search.try_pod("after", {})
    assert search.get("pods/after")["spec"]["containers"][0]["resources"] == {}


@pytest.mark.slow
@pytest.mark.parametrize("capacities", [{"gpu": 1.0}, {"cpu": 4.0, "gpu": 1.0}], ids=["alone", "with cpu"])
def test_gpu_quota_applies_to_a_pod_that_requests_only_a_gpu(teams, start: Start, capacities) -> None:
    search = teams[0]
    search.run("replicasets", "web", {GPU: "1"}, replicas=0)
    plant = start(**capacities)
    name = "camac-dra-devices" if "cpu" in capacities else "camac-dra"
    decide_until(plant, lambda: (search.quota(name) or {}).get(f"requests.{GPU}") == "0")
    eventually(lambda: not search.admits(pod_spec({GPU: "1"})))
    search.patch("replicasets/web", {"spec": {"replicas": 3}})
    decide_until(plant, lambda: len(search.items("pods")) == 1)
    plant.close()
    assert search.limits() == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("spec", "is_refused"),
    [
        (pod_spec({"memory": "1Mi"}), True),
        (BARE_INIT_CONTAINER, True),
        ({"containers": [{"name": "a", "image": "none", "resources": {"limits": {"cpu": "1"}}}]}, False),
        ({**pod_spec({}), "resources": {"requests": {"cpu": "1"}}}, False),
        (pod_spec({"memory": "0"}), False),
    ],
    ids=["only memory", "init container", "only a limit", "whole pod", "zero"],
)
def test_plant_raises_if_its_quotas_would_reject_existing_workloads(
    teams, start: Start, spec, is_refused
) -> None:
    search, ads = teams
    plant = start(cpu=99.0)
    decide_until(plant, lambda: 1.0 <= cpu_quota(ads) <= 99.0)
    eventually(lambda: not ads.admits(pod_spec(100)))
    eventually(lambda: ads.admits(spec) != is_refused)  # the server's decision under the managed quota
    plant.close()
    eventually(lambda: search.create("pods", "old", spec, tolerate=(403,)))
    plant = start(cpu=99.0)
    if is_refused:
        message = rf"every container must request cpu.*{search.name} \(such as pods/old\)"
        with pytest.raises(PlantError, match=message):
            plant.actuate(np.ones((2, 1)))
        assert search.limits() == []
        search.create("limitranges", "defaults", ZERO_DEFAULTS)
        plant = start(cpu=99.0)
    decide_until(plant, lambda: search.quota() and search.admits(spec))


@pytest.mark.slow
@pytest.mark.usefixtures("expired_leases")
def test_plant_only_warns_if_a_workload_added_after_startup_omits_a_resource_request(
    teams, start: Start, caplog
) -> None:
    search = teams[0]
    plant = start(cpu=4.0, memory=4.0)
    plant.check_writable()
    assert "quotas will refuse a pod that requests any cpu or memory unless each" in caplog.text
    decide_until(plant, search.quota)
    search.run("jobs", "cpu-only", 1)
    decide_until(
        plant, lambda: "(such as jobs/cpu-only) have a container that does not request" in caplog.text
    )
    start(cpu=4.0, memory=4.0).check_writable()


@pytest.mark.slow
def test_startup_checks_cpu_requests_even_if_a_leftover_gpu_quota_exists(teams, start: Start) -> None:
    search = teams[0]
    search.create("resourcequotas", "camac-dra", {"hard": {f"requests.{GPU}": "1"}})
    search.create("pods", "old", BARE_INIT_CONTAINER, finalizers=["example.com/keep"])
    with pytest.raises(PlantError, match="every container must request cpu"):
        start(cpu=4.0, gpu=1.0).check_writable()
    search.plane.request("DELETE", search.path("pods/old"))
    start(cpu=4.0, gpu=1.0).check_writable()
    search.patch("pods/old", {"metadata": {"finalizers": None}})


@pytest.mark.slow
@pytest.mark.parametrize("key", ["resourcequotas", "count/resourcequotas"])
def test_limit_on_the_number_of_quotas_is_detected_before_the_first_write(teams, start: Start, key) -> None:
    search, ads = teams
    ads.create("resourcequotas", "theirs", {"hard": {key: "2"}})
    eventually(lambda: ads.get("resourcequotas/theirs")["status"].get("used") == {key: "1"})
    with pytest.raises(PlantError, match="needs 2 more ResourceQuotas, but its existing quotas allow only 1"):
        start(cpu=4.0, gpu=1.0).actuate(np.ones((2, 2)))
    assert search.limits() == []


@pytest.mark.slow
def test_other_namespaces_keep_scaling_when_recreating_one_quota_fails(teams, start: Start, caplog) -> None:
    search, ads = teams
    assert ads.try_pod("first", 1)
    plant = start(cpu=8.0)
    decide_until(plant, lambda: search.quota() and ads.quota())
    ads.plane.kubectl("-n", ads.name, "delete", "-f", QUOTA_RIGHTS)
    eventually(lambda: not ads.allows("resourcequotas"))
    ads.plane.request("DELETE", ads.path("resourcequotas/camac-dra"))
    plant.measure()
    search.run("replicasets", "web", 1, replicas=5)
    decide_until(plant, lambda: search.held() == 5.0)
    assert f"The namespace {ads.name!r} is not limited until its quota can be created" in caplog.text
    ads.grant(QUOTA_RIGHTS)
    decide_until(plant, ads.quota)


@pytest.mark.slow
def test_resource_requests_injected_by_admission_control_satisfy_the_startup_check(
    teams, start: Start
) -> None:
    search = teams[0]
    defaults = {"limits": [{"type": "Container", "defaultRequest": {"memory": "1Mi"}}]}
    search.create("limitranges", "webhook", defaults)  # deleted below, so only the pod shows its effect
    search.create("resourcequotas", "theirs", {"hard": {"requests.memory": "1Mi"}})
    eventually(lambda: search.quota("theirs") and not search.admits(pod_spec({"memory": "2Mi"})))
    search.run("replicasets", "web", 1, replicas=1)
    eventually(search.held)
    for rule in ("limitranges/webhook", "resourcequotas/theirs"):
        search.plane.request("DELETE", search.path(rule))
    decide_until(start(cpu=4.0, memory=4.0), search.quota)


@pytest.mark.slow
def test_missing_pod_level_request_triggers_a_warning(teams, start: Start, caplog) -> None:
    search = teams[0]
    spec = {**pod_spec({}), "resources": {"requests": {"memory": "1Mi"}}}
    search.create("pods", "whole", spec)
    decide_until(start(cpu=4.0), search.quota)
    assert "(such as pods/whole) do not request cpu, so quotas do not limit" in caplog.text
    assert search.admits(spec)


@pytest.mark.slow
def test_pod_count_limit_added_to_the_plants_quota_applies_to_best_effort_pods(
    teams, start: Start, caplog
) -> None:
    search = teams[0]
    search.create("resourcequotas", "camac-dra", {"hard": {"requests.cpu": "0", "pods": "0"}})
    decide_until(start(cpu=4.0), lambda: 0.0 < cpu_quota(search) <= 4.0)
    eventually(lambda: not search.admits(pod_spec({})))
    assert (
        f"In the namespace {search.name}, the quota camac-dra has limits that `deploy` did not" in caplog.text
    )


@pytest.mark.slow
@pytest.mark.usefixtures("expired_leases")
def test_new_run_with_different_resources_replaces_the_old_quotas(teams, start: Start) -> None:
    search = teams[0]
    decide_until(start(cpu=4.0, gpu=1.0), lambda: search.quota("camac-dra-devices"))
    decide_until(start(gpu=1.0), lambda: list(search.quota()) == [f"requests.{GPU}"])
    (quota,) = search.items("resourcequotas")
    assert "scopeSelector" not in quota["spec"]


@pytest.mark.slow
def test_pod_overhead_is_counted_the_same_way_as_in_kubernetes(kubernetes, teams, start) -> None:
    search = teams[0]
    runtime = {
        "metadata": {"name": search.name},
        "handler": "kata",
        "overhead": {"podFixed": {"cpu": "250m"}},
    }
    kubernetes.request("POST", "/apis/node.k8s.io/v1/runtimeclasses", runtime)
    for name, requests in (("plain", {}), ("sized", 1)):
        spec = {**pod_spec(requests), "runtimeClassName": search.name}
        eventually(lambda: search.create("pods", name, spec, tolerate=(403,)))  # noqa: B023 - called at once
    plant = start(cpu=4.0)
    decide_until(plant, search.quota)
    eventually(lambda: search.get("resourcequotas/camac-dra")["status"]["used"] == {"requests.cpu": "1250m"})
    assert plant.measure().used[0, 0] == 1.25


@pytest.mark.slow
def test_close_succeeds_when_a_terminating_namespace_has_lost_its_permissions(teams, start) -> None:
    search, ads = teams
    plant = start(cpu=4.0)
    decide_until(plant, lambda: search.quota() and ads.quota())
    ads.delete()
    ads.plane.kubectl("-n", ads.name, "delete", "--ignore-not-found", "-f", QUOTA_RIGHTS)
    plant.close()
    assert search.limits() == []


@pytest.mark.slow
def test_rbac_manifests_grant_cluster_wide_reads_but_only_namespaced_writes(
    kubernetes: ControlPlane, teams
) -> None:
    def rights(namespace: str, account: str = ACCOUNT) -> set[tuple[str, str]]:
        """Return the verbs and resources that `kubectl auth can-i --list` prints."""
        table = kubernetes.kubectl(
            "auth", "can-i", "--list", "--no-headers", "-n", namespace, "--as", account
        )
        rows = [row for row in table.splitlines() if not row.startswith(" ")]  # those are URLs
        return {(verb, row.split()[0]) for row in rows for verb in row.rpartition("[")[2].strip("] ").split()}

    def own_rights(namespace: str) -> set[tuple[str, str]]:
        return rights(namespace) - rights(namespace, "system:serviceaccount:camac-dra:default")

    teams.append(lab := Team(kubernetes, "lab", rights=()))
    reading = own_rights("kube-system")
    assert {verb for verb, _ in reading} == {"list", "watch"}
    assert not {"secrets", "configmaps", "pods/log"} & {resource for _, resource in reading}
    assert own_rights(lab.name) == own_rights("camac-dra") == reading
    kubernetes.kubectl("apply", "-n", lab.name, "-f", QUOTA_RIGHTS)
    writing = eventually(lambda: own_rights(lab.name) - reading)
    assert {one for _, one in writing if not one.endswith("/status")} == {"resourcequotas"}
    kubernetes.kubectl("apply", "-n", lab.name, "-f", EVICTION_RIGHTS)
    assert eventually(lambda: own_rights(lab.name) - reading - writing) == {("create", "pods/eviction")}
    assert own_rights("kube-system") == reading
    kubernetes.kubectl("delete", "role,rolebinding", "-n", lab.name, "-l", "app.kubernetes.io/name=camac-dra")
    eventually(lambda: own_rights(lab.name) == reading)


@pytest.mark.slow
def test_no_quota_is_written_if_one_namespace_lacks_write_permission(kubernetes, teams, start: Start) -> None:
    teams.append(Team(kubernetes, "lab", rights=()))
    with pytest.raises(
        PlantError, match=rf"{teams[2].name}.* cluster/kubernetes-quotas\.yaml lists the required permissions"
    ):
        start(cpu=3.0).actuate(np.ones((3, 1)))
    assert not any(team.limits() for team in teams)
