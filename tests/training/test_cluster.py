"""Cluster preflight checks, tested on a real single-node Ray instance."""

import pytest

from camac_dra.cluster import nodes as cluster
from camac_dra.utils.errors import ConfigurationError

TOO_MANY = [{"CPU": 1.0}] * 500


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("RAY_CLUSTER_NAME", raising=False)
    return tmp_path


def test_node_with_a_missing_package_is_reported(ray_cluster, tmp_path, monkeypatch):
    (tmp_path / "only_here-1.0.dist-info").mkdir()
    (tmp_path / "only_here-1.0.dist-info" / "METADATA").write_text("Name: only_here\nVersion: 1.0\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(cluster, "PACKAGES", ["numpy", "only_here"])
    with pytest.raises(ConfigurationError, match=r"node .*\) lacks only_here\. Install requirements.txt"):
        cluster.check_nodes()


@pytest.mark.parametrize("launched", [False, True])
def test_job_waits_for_resources_only_if_the_cluster_can_autoscale(
    ray_cluster, home, monkeypatch, caplog, launched
):
    monkeypatch.setattr(cluster, "WAIT_SECONDS", 3.0)
    if launched:
        (home / "ray_bootstrap_config.yaml").touch()
    with pytest.raises(ConfigurationError, match=r"500 cores needed, .* Use --num_workers \d+, or wait"):
        cluster.wait_for_resources(TOO_MANY, None, "--num_workers {}")
    assert ("Waiting up to 3 s" in caplog.text) == launched
