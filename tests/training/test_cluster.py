"""Cluster preflight checks, tested on a real single-node Ray instance."""

from pathlib import Path

import pytest

from camac_dra.utils import shipping
from camac_dra.utils.cluster import nodes as cluster
from camac_dra.utils.errors import ConfigurationError

TOO_MANY = [{"CPU": 1.0}] * 500


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setattr(Path, "home", lambda: tmp_path)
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


def test_data_file_too_large_to_send_to_the_cluster_causes_a_warning(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(shipping, "MAX_BYTES", 100)
    small = tmp_path / "small.csv"
    large = tmp_path / "large.csv"
    small.write_bytes(b"s" * 60)
    large.write_bytes(b"l" * 70)
    with shipping.packed([str(large), str(small)]) as modules:
        assert [file.read_bytes() for file in Path(modules[-1]).iterdir()] == [b"s" * 60]
    assert f"{large} must exist at this path on every node" in caplog.text
