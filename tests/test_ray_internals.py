"""Our assumptions about Ray core's private names, checked against the installed Ray.

`tests.test_ray_access` checks the loopback interface and the dashboard process,
`tests.training.test_ray_session` the process groups, and `tests.cluster.test_actor_watch` the actor table.
"""

import ast
import json
import logging
import os
import pickle
import re
import subprocess
import sys
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from ray import cloudpickle

from camac_dra.cluster import ray_internals
from camac_dra.cluster.ray_settings import start_ray
from camac_dra.coordination import MessageBus

ROOT = Path(__file__).resolve().parents[1]
PRIVATE = re.compile(r"_(?!_)\w+")
PRIVATE_PATH = re.compile(r"\bray(?!\.rllib)(?:\.\w+)*\._(?!_)\w+")

pytestmark = pytest.mark.timeout(600)


def run(script: str, *arguments: str, **variables: str | None) -> Any:
    """Return the JSON that a script prints last in a new interpreter. A variable that is None is unset."""
    environment = {**os.environ, "PYTHONPATH": str(ROOT), **variables}
    done = subprocess.run(
        [sys.executable, "-c", script, *arguments],
        env={name: value for name, value in environment.items() if value is not None},
        capture_output=True,
        text=True,
        timeout=500,
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout.splitlines()[-1])


# -- one module, which patches nothing on import ----


def private_names(source: str, *, uses_rllib: bool = False) -> set[str]:
    """Return the private names in a module that may be Ray core's.

    The type of an object is unknown here. In a module that imports Ray, a private attribute therefore counts
    unless it is on ``self`` or the module defines it, or it may be RLlib's.
    """
    found = set(PRIVATE_PATH.findall(source))  # in imports, attributes and strings
    nodes = list(ast.walk(ast.parse(source)))
    for node in nodes:
        if isinstance(node, ast.ImportFrom) and re.match(r"ray\b(?!\.rllib)", node.module or ""):
            found |= {alias.name for alias in node.names if PRIVATE.fullmatch(alias.name)}
    if uses_rllib or not re.search(r"\b(import|from) ray\b", source):
        return found
    own = {node.name for node in nodes if isinstance(node, ast.FunctionDef)}
    attributes = set()
    for node in nodes:
        match node:
            case ast.Attribute(value=ast.Name(id="self") | ast.Call(func=ast.Name(id="super"))):
                own.add(node.attr)
            case (
                ast.Attribute(attr=name)
                | ast.Call(
                    func=ast.Name(id="getattr" | "setattr" | "hasattr"),
                    args=[_, ast.Constant(value=name), *_],
                )
            ):
                attributes.add(name)
    return found | set(filter(PRIVATE.fullmatch, attributes - own))


@pytest.mark.slow
def test_only_one_module_uses_the_private_names_of_ray_core() -> None:
    paths = [*(ROOT / "camac_dra").rglob("*.py"), *(ROOT / "experiments").rglob("*.py")]
    found = {
        path.relative_to(ROOT).as_posix(): names
        for path in paths
        if (names := private_names(path.read_text("utf-8"), uses_rllib=path.parent.name == "rllib"))
    }
    assert found.pop("camac_dra/cluster/ray_internals.py")
    assert found == {}


@pytest.mark.parametrize(
    "source",
    [
        "from ray._private import worker",
        "import ray.autoscaler._private.util",
        "from ray import _raylet",
        "import ray as r; r._config",
        "from ray.cloudpickle import cloudpickle; cloudpickle._lookup_class_or_track",
        "import ray; ray.get_actor('a')._actor_id",
        "import ray; getattr(ray, '_config')",
        "getLogger('ray._common.deprecation')",
    ],
)
def test_each_way_to_reach_a_private_name_is_noticed(source: str) -> None:
    assert private_names(source)


IMPORTS_EVERY_MODULE = """
import gc, importlib, json, multiprocessing, os, pkgutil, sys
gc.disable()  # importing leaves little garbage, but triggers many collections
def is_ray(name):
    return name.partition(".")[0] == "ray"
def attributes():
    found = {}
    for name in filter(is_ray, list(sys.modules)):
        for key, value in list(vars(sys.modules[name]).items()):
            found[f"{name}.{key}"] = value
            if issubclass(type(value), type) and value.__module__ == name:
                found.update({f"{name}.{key}.{member}": each for member, each in vars(value).items()})
    return found
def import_package():
    import camac_dra
    for module in pkgutil.walk_packages(camac_dra.__path__, "camac_dra."):
        importlib.import_module(module.name)
    return list(filter(is_ray, sys.modules))
import networkx, numba, pandas, torch  # once, for both processes
with multiprocessing.get_context("fork").Pool(1) as pool:
    modules = pool.apply(import_package)
for name in modules:
    importlib.import_module(name)
assert "camac_dra" not in sys.modules
before = attributes()
import_package()
after = attributes()
changed = [name for name in before | after if before.get(name, ...) is not after.get(name, ...)]
print(json.dumps([modules, changed]), flush=True)
os._exit(0)  # unloading the libraries would take a second
"""


@pytest.mark.slow
def test_importing_the_package_changes_no_attribute_of_ray() -> None:
    """A child process finds the modules of Ray that the package needs, so that they can be imported first."""
    modules, changed = run(IMPORTS_EVERY_MODULE)
    assert "ray._private.worker" in modules
    assert changed == []


RECEIVES_A_BUS = """
import json, pickle, sys, ray
from camac_dra.cluster.ray_settings import join_ray
from camac_dra.utils.errors import BusClosedError
join_ray(sys.argv[1])
bus = pickle.loads(bytes.fromhex(sys.argv[2]))
bus.register("guest")
ray.shutdown()
try:
    bus.send("guest", "host", {})
except BusClosedError as error:
    print(json.dumps(str(error)))
"""


def test_shutdown_closes_a_bus_that_was_received_as_a_pickle(ray_cluster: Any) -> None:
    with MessageBus(num_shards=1) as bus:
        address = ray_cluster.get_runtime_context().gcs_address
        assert "ray.shutdown() was called" in run(RECEIVES_A_BUS, address, cloudpickle.dumps(bus).hex())


# -- starting Ray ----

# On this clock, Ray's own wait for the node expires at the first of four failed attempts.
STARTS_SLOWLY = """
import itertools, json, time, types, ray
from ray._private import node, services
from camac_dra.cluster import ray_internals
from camac_dra.cluster.ray_settings import start_ray
node.time = types.SimpleNamespace(**{**vars(time), "monotonic": itertools.count(step=60).__next__})
attempts, get_node = itertools.count(), services.get_node
def get_node_late(*arguments):
    if next(attempts) < 4:
        raise RuntimeError("the node has not registered")
    return get_node(*arguments)
services.get_node = get_node_late
raylets, start_raylet = [], services.start_raylet
def record_raylet(*arguments, **options):
    raylets.append(start_raylet(*arguments, **options))
    return raylets[-1]
services.start_raylet = record_raylet
ports = ray_internals._free_ports(3)
ray_internals._free_ports = lambda count: ports
start_ray(num_cpus=1, object_store_memory=100 * 2**20)
info = get_node(ray.get_runtime_context().gcs_address, ray.get_runtime_context().get_node_id())
print(json.dumps({
    "raylets run": [raylet.process.poll() is None for raylet in raylets],
    "ports are ours": [info[name] for name in ray_internals.AGENT_PORTS] == ports,
    "task": ray.get(ray.remote(lambda: "ran").remote(), timeout=300),
}))
ray.shutdown()
"""


@pytest.mark.ray
def test_a_real_start_that_times_out_is_ended_and_then_succeeds() -> None:
    assert run(STARTS_SLOWLY) == {"raylets run": [False, True], "ports are ours": True, "task": "ran"}


# -- joining a cluster ----


@pytest.mark.parametrize("is_requested", [False, True])
def test_uv_run_gives_workers_a_copy_only_on_request(monkeypatch, is_requested: bool) -> None:
    import ray
    from ray._private import worker
    from ray._private.runtime_env import uv_runtime_env_hook

    monkeypatch.setattr(
        uv_runtime_env_hook, "_get_uv_run_cmdline", lambda: ["uv", "run", "--no-project", "a"]
    )
    monkeypatch.delenv("RAY_ENABLE_UV_RUN_RUNTIME_ENV", raising=False)
    if is_requested:
        monkeypatch.setenv("RAY_ENABLE_UV_RUN_RUNTIME_ENV", "1")
    monkeypatch.setenv("RAY_AUTH_TOKEN", "unused")
    fields: dict[str, Any] = {}
    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    monkeypatch.setattr(ray, "init", lambda **_: fields.update(worker._maybe_modify_runtime_env({}, False)))
    start_ray()
    assert ("working_dir" in fields) == is_requested


def test_the_address_that_ray_saves_is_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from ray._private.utils import write_ray_address

    monkeypatch.setenv("RAY_TMPDIR", str(tmp_path))
    assert ray_internals.saved_address() is None
    (tmp_path / "ray").mkdir()
    write_ray_address("head.invalid:6379")
    assert ray_internals.saved_address() == "head.invalid:6379"


def test_a_running_node_is_found(ray_cluster: Any) -> None:
    assert ray_cluster.get_runtime_context().get_node_id() in ray_internals.local_node_ids()


JOINS = """
import contextlib, io, json, logging, sys, ray
from unittest.mock import Mock
from ray._private import node, ray_constants
from camac_dra.cluster.ray_settings import join_ray
node.GcsClient = Mock(wraps=node.GcsClient, side_effect=OSError if "dead" in sys.argv else None)
usual = ray_constants.NUM_REDIS_GET_RETRIES
log = io.StringIO()
logging.getLogger("ray").addHandler(logging.StreamHandler(log))
with contextlib.suppress(ConnectionError):
    join_ray(sys.argv[1])
assert ray_constants.NUM_REDIS_GET_RETRIES == usual
outcome = {"joined": ray.is_initialized(), "attempts": node.GcsClient.call_count}
print(json.dumps({**outcome, "log mentions the token": "token" in log.getvalue().lower()}))
"""


def test_the_token_is_sent_quietly_without_an_authentication_mode(ray_cluster: Any) -> None:
    outcome = run(JOINS, ray_cluster.get_runtime_context().gcs_address, RAY_AUTH_MODE=None)
    assert outcome == {"joined": True, "attempts": 1, "log mentions the token": False}


def test_a_dead_head_is_tried_only_a_few_times(ray_cluster: Any) -> None:
    outcome = run(JOINS, ray_cluster.get_runtime_context().gcs_address, "dead")
    assert (outcome["joined"], outcome["attempts"]) == (False, ray_internals.CONNECT_ATTEMPTS)


# -- while Ray runs ----

SHUTS_DOWN_TWICE = """
import json, sys, ray
from camac_dra.cluster.ray_internals import call_before_disconnect
from camac_dra.cluster.ray_settings import join_ray
seen = []
def use_ray():
    seen.append(ray.is_initialized() and ray.get(ray.put("usable"), timeout=60))
for _ in range(2):
    join_ray(sys.argv[1])
    call_before_disconnect(use_ray)
    ray.shutdown()
print(json.dumps(seen))
"""


def test_each_shutdown_runs_the_callback_once_while_ray_is_usable(ray_cluster: Any) -> None:
    assert run(SHUTS_DOWN_TWICE, ray_cluster.get_runtime_context().gcs_address) == ["usable", "usable"]


@pytest.mark.slow
def test_the_export_period_follows_rays_setting() -> None:
    script = "from camac_dra.cluster import ray_internals as r; print(r.metrics_export_seconds())"
    assert run(script, RAY_metrics_report_interval_ms="2500") == 2.5


@pytest.mark.slow
def test_rllibs_deprecation_warnings_go_to_the_silenced_logger(monkeypatch: pytest.MonkeyPatch) -> None:
    from ray.rllib.algorithms.algorithm_config import deprecation_warning

    logged = Mock()
    monkeypatch.setattr(logging.getLogger(ray_internals.DEPRECATION_LOGGER), "warning", logged)
    deprecation_warning("old", error=False)
    logged.assert_called_once()


def test_the_executor_of_rllibs_learners_has_the_silenced_logger() -> None:
    from ray.rllib.core.learner.learner_group import BackendExecutor

    assert sys.modules[BackendExecutor.__module__].logger.name == ray_internals.BACKEND_LOGGER


# -- Ray's copy of cloudpickle ----


def test_only_importable_definitions_are_pickled_by_reference() -> None:
    assert ray_internals.is_pickled_by_reference(Path)
    assert ray_internals.is_pickled_by_reference(run)
    assert not ray_internals.is_pickled_by_reference(lambda: None)
    assert not ray_internals.is_pickled_by_reference(type("Scripted", (), {"__module__": "__main__"}))


def test_a_class_that_arrives_through_ray_is_known_by_its_senders_identifier() -> None:
    sent = type("Local", (), {})
    identifier = ray_internals.definition_id(sent)
    assert ray_internals.known_definition(identifier) is sent
    elsewhere = identifier[::-1]  # as if another process had defined the class
    pickled = cloudpickle.dumps(sent).replace(identifier.encode(), elsewhere.encode())
    assert ray_internals.known_definition(elsewhere) is None
    received = pickle.loads(pickled)
    assert ray_internals.known_definition(elsewhere) is received is not sent
