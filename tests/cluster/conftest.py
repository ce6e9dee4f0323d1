"""Real nodes for the tests that are marked ``cluster``; ``make test-cluster`` runs them."""

import os
import shutil

import pytest

from tests.cluster.nodes import nodes, why_unavailable
from tests.fork_server import LIBRARIES, fork_server


def skip_or_fail(reason):
    """Skip a test that cannot run on this machine, or fail it in CI."""
    if os.environ.get("CI"):
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)


def available_nodes(library_server):
    """Return `nodes`, or skip or fail the test if this machine cannot have them."""
    if reason := why_unavailable():
        skip_or_fail(reason)
    return nodes(fork_server=library_server)


@pytest.fixture(scope="session")
def needs():
    """Return a function that locates a required program, and skips or fails the test if it is missing."""
    search_path = os.pathsep.join([*os.get_exec_path(), "/usr/sbin"])
    return lambda name: (
        shutil.which(name, path=search_path) or skip_or_fail(f"needs {name}: make install-servers")
    )


@pytest.fixture(scope="session")
def library_server():
    """Return the folder of a fork server that has not imported the project, which jobs must ship."""
    with fork_server(LIBRARIES) as folder:
        yield folder


@pytest.fixture
def machines(library_server):
    """Return three nodes without Ray; only the first has the project."""
    with available_nodes(library_server) as created:
        yield created


@pytest.fixture(scope="module")
def cluster(library_server):
    """Return three Ray nodes with 1, 1 and 2 cores, the last with a fake GPU. Tests must leave them up."""
    with available_nodes(library_server) as created:
        created.start_ray(
            {1: "--num-cpus=1 --metrics-export-port=8080", 2: "--num-cpus=1", 3: "--num-cpus=2 --num-gpus=1"}
        )
        yield created
