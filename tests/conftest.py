"""Options, fixtures and guards that all tests share.

``--benchmark`` adds the benchmarks in their quick form; ``--config FILE`` is the configuration of integration
tests. Tests that need Ray ask for ``ray_cluster``: one Ray per run, and a test that leaves
an actor alive fails.
"""

import os
import signal

# Before anything imports NumPy or torch: with more threads than cores, two processes run many times slower.
for _name in ("OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS", "NUMEXPR_NUM_THREADS"):
    os.environ.setdefault(_name, "1")
os.environ.setdefault("MPLBACKEND", "Agg")
os.environ["RAY_ENABLE_AUTO_CONNECT"] = "0"  # Ray's own start queries the clouds' metadata addresses
os.environ["CAMAC_DRA_CACHE_DIR"] = ""  # never the user's cache; see `_shared_baselines`

import gc  # noqa: E402
import socket  # noqa: E402
import sys  # noqa: E402
import time  # noqa: E402
from collections.abc import Generator, Iterator  # noqa: E402
from pathlib import Path  # noqa: E402
from typing import Any  # noqa: E402
from unittest.mock import Mock  # noqa: E402

import pytest  # noqa: E402
from hypothesis import settings  # noqa: E402

from tests.real_kubernetes import kubernetes, kubernetes_session, pytest_runtest_teardown  # noqa: E402, F401
from tests.real_slurm import slurm, slurm_session  # noqa: E402, F401 (fixtures)
from tests.stack_cache import skip_module_searches  # noqa: E402

skip_module_searches()

# Tests assert behaviour, never timings: a busy machine must not fail a property.
settings.register_profile("no_deadlines", deadline=None)
settings.load_profile("no_deadlines")

ROOT = Path(__file__).resolve().parent.parent
RAY_CPUS = 4  # logical ones, whatever the machine has: placement then is the same everywhere
OBJECT_STORE_BYTES = 200 * 2**20
GRACE_SECONDS = 10.0  # an actor whose last handle is gone ends by itself, but not at once
_reported: set[str] = set()  # ids of leaked actors that a test has failed for already


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add ``--benchmark``, ``--cluster`` and ``--config FILE``."""
    group = parser.getgroup("camac-dra")
    group.addoption("--benchmark", action="store_true", help="also run the benchmarks in their quick form")
    group.addoption("--cluster", action="store_true", help="also run the tests on real nodes")
    group.addoption(
        "--config",
        metavar="FILE",
        default=str(ROOT / "rllib_configs" / "test.yaml"),
        help="configuration that integration tests use (default: rllib_configs/test.yaml)",
    )


@pytest.hookimpl(tryfirst=True)  # before -m selects by marker
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Derive each test's tier and group from its fixtures; skip benchmarks and node tests by default."""
    skip = pytest.mark.skip(reason="a benchmark: add --benchmark")
    for item in items:
        fixtures = getattr(item, "fixturenames", ())
        # A group runs in one process, so that its tests share their server or their module's fixtures.
        server = next((name for name in ("kubernetes", "slurm") if f"{name}_session" in fixtures), None)
        has_own_server = server == "kubernetes" and "ray_session" in fixtures
        group = server if server and not has_own_server else item.nodeid.partition("::")[0]
        item.add_marker(pytest.mark.xdist_group("heavy" if item.get_closest_marker("heavy") else group))
        if "ray_session" in fixtures:
            item.add_marker("ray")
        if server or item.get_closest_marker("cluster"):
            item.add_marker("slow")
        if item.get_closest_marker("ray") or item.path.is_relative_to(ROOT / "tests" / "released"):
            item.add_marker("slow")
        if item.get_closest_marker("performance") and not config.getoption("--benchmark"):
            item.add_marker(skip)
        if item.get_closest_marker("cluster") and not config.getoption("--cluster"):
            item.add_marker(pytest.mark.skip(reason="on real nodes: make test-cluster"))
    _sort_for_speed(items)


def _sort_for_speed(items: list[pytest.Item]) -> None:
    """Order the tests so that no process is idle at the end, and no server runs longer than necessary.

    Kubernetes stops after its last test, and Ray, which runs to the end, starts as late as possible. A test
    that needs both therefore gets a Kubernetes of its own.
    """

    def uses(item: pytest.Item, fixture: str) -> bool:
        return fixture in getattr(item, "fixturenames", ())

    files_with_ray = {item.path for item in items if item.get_closest_marker("ray")}
    items.sort(
        key=lambda item: (
            not (item.get_closest_marker("heavy") or item.get_closest_marker("smoke")),
            not uses(item, "kubernetes_session") or uses(item, "ray_session"),
            item.path in files_with_ray,
        )
    )


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exempt the modules and tests from garbage collection, both while they load and afterwards."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


def pytest_unconfigure() -> None:
    """Release the frozen objects, which Triton would report as leaks at exit."""
    gc.unfreeze()


@pytest.fixture(scope="session")
def root() -> Path:
    """Return the root of the repository."""
    return ROOT


@pytest.fixture(scope="session")
def config_path(pytestconfig: pytest.Config) -> Path:
    """Return the configuration file named by ``--config``."""
    path = Path(pytestconfig.getoption("--config"))
    if not path.is_file():
        pytest.exit(f"--config {path}: no such file", returncode=pytest.ExitCode.USAGE_ERROR)
    return path.resolve()


@pytest.fixture
def cuda(monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Give the test one simulated GPU, a `SimulatedCuda`."""
    from tests.simulated_cuda import simulate_cuda  # loads torch

    with simulate_cuda(monkeypatch) as simulator:
        yield simulator


def live_actors() -> dict[str, str]:
    """Return class names of all actors that are not dead, by actor id."""
    from ray._private import state  # the public state API needs the dashboard

    return {key: actor["ActorClassName"] for key, actor in state.actors().items() if actor["State"] != "DEAD"}


def fail_on_new_actors(before: set[str], where: str) -> None:
    """Fail when actors besides ``before`` outlive a time of grace; each is reported once, none is killed."""
    deadline = time.monotonic() + GRACE_SECONDS
    while True:
        leaked = {key: name for key, name in live_actors().items() if key not in before | _reported}
        if not leaked:
            return
        if time.monotonic() > deadline:
            break
        gc.collect()  # a reference cycle may hold an actor's last handle
        time.sleep(0.1)
    _reported.update(leaked)
    pytest.fail(
        f"{where} left {len(leaked)} Ray actors alive: {', '.join(sorted(leaked.values()))}", pytrace=False
    )


@pytest.fixture(scope="session")
def ray_session() -> Iterator[Any]:
    """Start one Ray for the whole run with a fixed size; at the end no actor may be left."""
    import ray

    from tests.fork_server import ray_with_forked_workers

    with ray_with_forked_workers(num_cpus=RAY_CPUS, num_gpus=0, object_store_memory=OBJECT_STORE_BYTES):
        yield ray
        fail_on_new_actors(set(), "The run")


@pytest.fixture
def ray_cluster(ray_session: Any, request: pytest.FixtureRequest) -> Iterator[Any]:
    """Give the run's Ray (the module ``ray``, initialised) to one test, which must leave no actor alive."""
    before = set(live_actors())
    yield ray_session
    fail_on_new_actors(before, request.node.nodeid)


@pytest.fixture(scope="session", autouse=True)
def _ray_is_shut_down() -> Iterator[None]:
    """Fail the run when Ray still runs at its end: started without the fixture above, and not shut down."""
    yield
    ray = sys.modules.get("ray")
    if ray is not None and getattr(ray, "is_initialized", bool)():
        ray.shutdown()
        pytest.fail("A test started Ray by itself and did not shut it down: use ray_cluster", pytrace=False)


@pytest.fixture(autouse=True)
def _ctrl_c_is_handled_as_before() -> Iterator[None]:
    """Fail the test that leaves another handler of Ctrl-C behind, and not a later one that needs it."""
    before = signal.getsignal(signal.SIGINT)
    yield
    left = signal.signal(signal.SIGINT, before)
    if left is not before:
        pytest.fail(f"The test left {left!r} as the handler of SIGINT", pytrace=False)


@pytest.fixture(autouse=True)
def _shared_baselines(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[None]:
    """Let the tests of one run share a cache of baselines, except those that may patch the code."""
    with pytest.MonkeyPatch.context() as patch:
        if "monkeypatch" not in request.fixturenames:
            folder = tmp_path_factory.getbasetemp()
            is_worker = hasattr(request.config, "workerinput")  # of xdist, with a subfolder of the run's
            patch.setenv("CAMAC_DRA_CACHE_DIR", str(folder.parent if is_worker else folder))
        yield


@pytest.fixture
def no_dns(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every host name unknown, without sending a query."""
    unknown = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    monkeypatch.setattr(socket, "getaddrinfo", Mock(side_effect=unknown))


@pytest.fixture
def hangup_not_ignored() -> Iterator[None]:
    """Let SIGHUP reach the code under test even under ``nohup``, and fail if it does not handle it."""
    before = signal.signal(signal.SIGHUP, lambda *_: pytest.fail("SIGHUP was not handled"))
    yield
    signal.signal(signal.SIGHUP, before)
