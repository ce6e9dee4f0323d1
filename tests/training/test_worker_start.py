"""A worker whose constructor raises ends the run with one message, whenever and wherever it starts."""

import logging
import os
import re
import sys
import traceback
from pathlib import Path
from typing import Any

import pytest
import ray
from ray.exceptions import ActorDiedError, RayTaskError

from camac_dra.config.schema import Config
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.models.checkpoints import find_checkpoint, read_checkpoint
from camac_dra.reporting.progress import Display
from camac_dra.run import main
from camac_dra.training import remote_algorithm
from camac_dra.training.evaluation.third_party.comparison import run_policy
from camac_dra.training.evaluation.third_party.random_play import RandomPolicy
from camac_dra.training.evaluation.workers import spreading
from camac_dra.training.experiment import Experiment
from camac_dra.training.worker_start import constructor_failure, original_error
from camac_dra.utils.errors import BusClosedError, FactoryError, FleetError, WorkerStartError
from camac_dra.utils.imports import exit_as_error
from tests.deployment.small_deployments import make_config
from tests.deployment.test_deployment import deploy
from tests.training import unbuildable
from tests.training.test_spreading import expensive  # noqa: F401 (a fixture)
from tests.training.test_third_party_training import third_party
from tests.training.unbuildable import FAILING_LINE, MESSAGE
from tests.training.watched_simulators import LENGTH

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]
APPO = {"training__num_workers": 2, "training__trainer": "rllib", "training__algorithm": "APPO"}
SIMULATOR = f"{unbuildable.__name__}.Simulator"


@pytest.fixture
def options(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> dict[str, Any]:
    """The arguments with which the first other process fails, while the file ``trigger`` exists."""
    caplog.set_level(logging.CRITICAL, "ray.rllib.utils.actor_manager")  # as on the command line
    caplog.set_level(logging.WARNING, "camac_dra")
    (tmp_path / "trigger").touch()
    return {"trigger": str(tmp_path / "trigger"), "spared": os.getpid()}


def run_config(folder: Path, options: dict[str, Any], **settings: Any) -> Config:
    settings = {"environment__factory_options": options, "environment__competitive": False, **settings}
    return third_party(folder / "runs", SIMULATOR, LENGTH, training__name="run", **settings)


@pytest.mark.slow
@pytest.mark.parametrize("own_process", [False, True])
def test_the_users_exception_is_found_behind_wrappers_and_libraries(options, caplog, own_process) -> None:
    factory = ThirdPartyFactory(
        SIMULATOR, options | {"spared": 0}, LENGTH, process_timeout=60 * own_process or None
    )
    with pytest.raises(FactoryError, match="raised FileNotFoundError") as caught:
        factory(1, 0)
    assert original_error("".join(traceback.format_exception(caught.value))) == (
        "FileNotFoundError: [Errno 2] No such file or directory: 'fees.txt' "
        f"({unbuildable.__file__}, line {FAILING_LINE})"
    )
    assert not caplog.text


@pytest.mark.parametrize(
    "folder", ["/tmp/ray/session/_ray_pkg_1", "/home/ray", "/lib/python3.11/site-packages"]
)
def test_the_users_file_is_found_wherever_a_node_keeps_it(folder: str) -> None:
    files = ["python/ray/_raylet.pyx", f"{folder}/depot.py", "/lib/python3.11/site-packages/ray/util.py"]
    frames = "".join(f'  File "{file}", line 7, in make\n' for file in files)
    trace = f"Traceback (most recent call last):\n{frames}OSError: no licence"
    assert original_error(trace) == f"OSError: no licence ({folder}/depot.py, line 7)"


@pytest.mark.parametrize("code", ["def Depot():\n    exit('no licence')", "\nexit('no licence')"])
def test_code_that_exits_has_failed_like_code_that_raises(tmp_path, monkeypatch, code: str) -> None:
    (tmp_path / "exits.py").write_text(f"from sys import exit\n{code}")
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(FactoryError, match="no licence") as caught:
        ThirdPartyFactory("exits.Depot", {}, LENGTH).make()
    sys.modules.pop("exits", None)
    trace = "".join(traceback.format_exception(caught.value))
    assert (
        original_error(trace) == f"RuntimeError: called sys.exit('no licence') ({tmp_path}/exits.py, line 3)"
    )


def test_a_worker_that_ray_terminates_in_a_constructor_still_exits() -> None:
    from ray._raylet import raise_sys_exit_with_custom_error_message as on_sigterm

    with pytest.raises(SystemExit, match="1"), exit_as_error():
        on_sigterm("SIGTERM", exit_code=1)


def test_a_missing_module_is_named_without_a_line_of_ours() -> None:
    with pytest.raises(FactoryError, match="cannot import") as caught:
        ThirdPartyFactory("absent.Depot", {}, LENGTH).make()
    trace = "".join(traceback.format_exception(caught.value))
    assert original_error(trace) == "ModuleNotFoundError: No module named 'absent'"


@pytest.mark.parametrize("cause", [None, ActorDiedError(), BusClosedError("its node is lost")])
def test_a_death_is_no_failure_of_a_constructor_even_if_a_constructor_suffers_from_it(cause) -> None:
    raised = cause and RayTaskError("__init__", "", cause, "worker", ip="127.0.0.1")
    assert constructor_failure("worker 1", ActorDiedError(raised)) is None


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
@pytest.mark.parametrize(("trainer", "workers"), [("own", 2), ("rllib", 1), ("rllib", 2)])
def test_one_failing_worker_ends_a_new_run_and_leaves_no_folder(tmp_path, options, caplog, trainer, workers):
    config = run_config(tmp_path, options, training__trainer=trainer, training__num_workers=workers)
    with pytest.raises(WorkerStartError, match=rf"^worker [12] {MESSAGE}"):
        Experiment.start(config)
    assert not list(tmp_path.glob("runs/*"))
    assert "fees.txt" not in caplog.text


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_one_failing_learner_ends_the_run(tmp_path, options) -> None:
    network = {"model__type": f"{unbuildable.__name__}.Network", "model__options": options}
    harmless = options | {"trigger": str(tmp_path / "absent")}
    config = run_config(tmp_path, harmless, training__trainer="rllib", training__num_learners=2, **network)
    with pytest.raises(WorkerStartError, match=f"^a learner {MESSAGE}"):
        Experiment.start(config)


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_a_learner_on_another_node_reports_its_failure(tmp_path, options) -> None:
    with pytest.raises(WorkerStartError, match=f"^the learner process {MESSAGE}"):
        remote_algorithm.RemoteAlgorithm(run_config(tmp_path, options))


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
@pytest.mark.parametrize(
    ("settings", "restarts_all"), [({"training__num_workers": 1}, False), (APPO, False), (APPO, True)]
)
def test_a_failing_replacement_ends_the_run_with_a_checkpoint(
    tmp_path, options, settings, restarts_all
) -> None:
    """If a lost worker's fragment is being learned from, RLlib fails, and all processes are replaced."""

    def lose_a_worker(row: Any) -> None:
        if experiment.algorithm.counters.iterations == 1:
            Path(f"{trigger}.always").touch()
            ray.kill(experiment.algorithm.workers()[0], no_restart=False)
            if restarts_all:
                experiment.algorithm._give_up("a worker")

    trigger = Path(options["trigger"])
    trigger.unlink()
    rare = {"training__checkpoint_interval": 10**6, "training__evaluation_interval": 10**6}
    config = run_config(tmp_path, options, training__num_episodes=10**6, **rare, **settings)
    with Experiment.start(config.with_value("training.time_limit", 300.0)) as experiment:
        experiment.loop.on_iteration = lose_a_worker
        with pytest.raises(WorkerStartError, match=f"^worker 1 {MESSAGE}.* then resume: .* resume "):
            experiment.train()
    latest = read_checkpoint(find_checkpoint(tmp_path / "runs" / "run", prefer_best=False))
    assert latest.iteration == experiment.algorithm.counters.iterations > 0


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster", "expensive")
def test_an_evaluation_ends_if_a_worker_cannot_build_the_simulator(tmp_path, options) -> None:
    with (
        pytest.raises(WorkerStartError, match=f"^an evaluation worker {MESSAGE}"),
        spreading.evaluation_workers(2, run_config(tmp_path, options), None, Display()),
    ):
        run_policy(RandomPolicy(), ThirdPartyFactory(SIMULATOR, options, LENGTH), 5, 0)


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
@pytest.mark.filterwarnings("ignore::FutureWarning")
def test_a_benchmark_ends_if_a_run_cannot_build_the_simulator(tmp_path, options, capsys) -> None:
    scenario = tmp_path / "depot.yaml"
    environment = {"factory": SIMULATOR, "factory_options": options, "max_episode_length": LENGTH}
    scenario.write_text(str({"environment": environment, "training": {"num_episodes": 10**6}}))
    assert main(["benchmark", "--scenarios", str(scenario), "--seeds", "1", "--output", str(tmp_path)]) == 2
    assert re.search(rf"error: the run depot_\w+ {MESSAGE}.* repeat the command", capsys.readouterr().err)


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_a_deployment_ends_if_an_agent_process_or_its_replacement_fails(options) -> None:
    policy = unbuildable.Policy(**options)
    with pytest.raises(FleetError, match=f"^an agent process {MESSAGE}"):
        deploy(make_config(), policy, agents_per_actor=4)
    with deploy(make_config(), policy, agents_per_actor=4, interval=0.1) as deployment:
        Path(options["trigger"]).touch()
        deployment.fleet.kill(0)
        with pytest.raises(FleetError, match=f"^an agent process {MESSAGE}"):
            deployment.run(2000)
