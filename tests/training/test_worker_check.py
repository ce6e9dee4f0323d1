"""A run ends before training if a worker plays another problem, and only then."""

import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import ray

from camac_dra.config.config_loader import build_config, scenarios
from camac_dra.config.schema import Config
from camac_dra.environment import Environment
from camac_dra.models import PolicyNetwork
from camac_dra.training import Trainer, worker_check
from camac_dra.training.environments import vector_factory
from camac_dra.training.experiment import Experiment, SessionOptions
from camac_dra.training.global_generators import global_generators
from camac_dra.training.worker_check import check_workers
from camac_dra.utils.errors import WorkerStartError
from tests.rllib.test_third_party import EXAMPLES
from tests.training import differing_simulators
from tests.training.differing_simulators import LENGTH, VARIABLE
from tests.training.gate import Gate, gate_config
from tests.training.test_placements import opened
from tests.training.test_third_party_training import KNIGHTS, third_party

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("ray_cluster"),
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]
OTHER_FEE = (
    rf"^the worker on \S+ \([\d.]+\), node \w+ plays another problem: entry \[0\] of the rewards in step "
    rf"{LENGTH} is 3 there, but 1 in the main process\nEnvironment variables do not travel"
)
UNCHECKED = "Could not check that the workers play the same problem"
PETTINGZOO = [
    KNIGHTS,
    "pettingzoo.butterfly.cooperative_pong.cooperative_pong.parallel_env",
    "pettingzoo.sisl.pursuit.pursuit.parallel_env",
    *(f"pettingzoo.classic.{name}.{name}.env" for name in ("tictactoe", "connect_four", "rps", "go")),
    *(f"mpe2.simple_{name}_v3.parallel_env" for name in ("spread", "tag", "crypto", "world_comm")),
]


class Idle:
    """An actor without an environment of its own."""


@pytest.fixture(scope="module")
def worker(ray_session: Any) -> Iterator[Any]:
    actor = ray_session.remote(num_cpus=0)(Idle).remote()
    ray_session.get(actor.__ray_ready__.remote(), timeout=120)
    yield actor
    ray_session.kill(actor)


def depot(folder: Path, name: str = "Depot", **settings: Any) -> Config:
    settings = {"environment__competitive": False, "training__num_workers": 1, **settings}
    factory = f"{differing_simulators.__name__}.{name}"
    return third_party(folder, factory, LENGTH, training__num_episodes=8, **settings)


@pytest.mark.parametrize("trainer", ["own", "rllib"])
def test_variable_that_a_worker_lacks_ends_a_new_run(tmp_path, monkeypatch, trainer: str) -> None:
    monkeypatch.setenv(VARIABLE, "1")
    with pytest.raises(WorkerStartError, match=OTHER_FEE):
        Experiment.start(depot(tmp_path, training__trainer=trainer))
    assert not list(tmp_path.iterdir())


def test_setting_allows_the_difference_and_resuming_checks_again(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv(VARIABLE, "1")
    with Experiment.start(depot(tmp_path, training__check_workers=False)) as experiment:
        experiment.train()
    with pytest.raises(WorkerStartError, match=OTHER_FEE):
        Experiment.resume(
            experiment.run.path,
            {"training.check_workers": True, "training.num_episodes": 16},
            SessionOptions(trust=True),
        )


def test_difference_in_the_test_episodes_counts_if_workers_play_them(tmp_path, monkeypatch, worker) -> None:
    monkeypatch.setenv(VARIABLE, "1")
    options = {
        "environment__factory_options": {"charged": False},
        "environment__test_options": {"charged": True},
    }
    check_workers(depot(tmp_path, **options), [worker])
    with pytest.raises(WorkerStartError, match=OTHER_FEE):
        check_workers(depot(tmp_path, training__num_workers=2, **options), [worker])


def test_failure_that_only_a_worker_has_is_a_difference(tmp_path, monkeypatch, worker) -> None:
    monkeypatch.setenv(VARIABLE, "1")
    with pytest.raises(WorkerStartError, match=f"fails only there, with: .*KeyError.*{VARIABLE}"):
        check_workers(depot(tmp_path, "Demanding"), [worker])


def test_difference_in_the_deciding_metric_counts(tmp_path, monkeypatch, worker) -> None:
    monkeypatch.setenv(VARIABLE, "1")
    settings = {
        "environment__metrics": {"fee": "last", "seconds": "sum"},
        "environment__score_metric": "fee",
        "environment__score_mode": "min",
    }
    with pytest.raises(WorkerStartError, match="score_metric in step 1 is 3 there, but 1"):
        check_workers(depot(tmp_path, "Reporting", **settings), [worker])


def test_trainer_notices_a_change_to_an_imported_module(monkeypatch) -> None:
    monkeypatch.setattr(worker_check, "HASH_SEEDS", [1])
    monkeypatch.setattr(differing_simulators, "FEE", 1.0)
    problem = {"num_agents": 2, "max_episode_length": 5, "reward_fn": differing_simulators.fee_reward}
    env = Environment(problem)
    model = PolicyNetwork(env.observation_space.shape[0], int(env.action_space.n))
    trainer = Trainer(env, model, {"training": {"num_workers": 1}})
    with pytest.raises(WorkerStartError, match="rewards in step 1 is 3 there, but 1 in the main process"):
        trainer.train(1)


def test_simulator_that_allows_one_instance_is_checked_in_new_processes(
    tmp_path, monkeypatch, worker
) -> None:
    worker.__ray_call__.remote(lambda actor: differing_simulators.Single())
    monkeypatch.setenv(VARIABLE, "1")
    with pytest.raises(WorkerStartError, match=OTHER_FEE):
        check_workers(depot(tmp_path, "Single"), [worker])
    assert ray.get(
        worker.__ray_call__.remote(lambda actor: differing_simulators.Single.is_running), timeout=60
    )


@pytest.mark.parametrize("name", ["Unseeded", "Hashed"])
def test_simulator_that_does_not_repeat_gets_a_warning_on_one_node(
    tmp_path, caplog, worker, name: str
) -> None:
    if name == "Hashed" and "PYTHONHASHSEED" in os.environ:
        pytest.skip("all processes have the same hashes")
    check_workers(depot(tmp_path, name), [worker])
    assert f"{UNCHECKED}: the simulator does not repeat an episode" in caplog.text


def test_simulator_that_does_not_repeat_is_refused_on_another_node(tmp_path, monkeypatch, worker) -> None:
    monkeypatch.setattr(worker_check, "_are_on_this_node", lambda workers: False)
    with pytest.raises(WorkerStartError, match=rf"^{UNCHECKED}: the simulator does not repeat"):
        check_workers(depot(tmp_path, "Unseeded"), [worker])


def test_check_that_fails_ends_the_run(tmp_path, worker) -> None:
    with pytest.raises(WorkerStartError, match=rf"^{UNCHECKED}: .*{VARIABLE}.*\n.*check_workers false"):
        check_workers(depot(tmp_path, "Demanding"), [worker])


def test_difference_that_starts_small_counts(tmp_path, monkeypatch, worker) -> None:
    monkeypatch.setattr(worker_check, "HASH_SEEDS", [1])
    monkeypatch.setenv(VARIABLE, "1")
    with pytest.raises(WorkerStartError, match=r"rewards in step 1 is 1\.3e-06 there, but 1\.1e-06"):
        check_workers(depot(tmp_path, "Epidemic"), [worker])


def test_rounding_of_a_value_that_passes_zero_is_no_difference() -> None:
    ours, theirs = (
        {f"rewards in step {step}": np.array([value]) for step, value in enumerate(values)}
        for values in ([0.0, 0.5, 1e-7], [1e-17, 0.5, 2e-7])
    )
    assert worker_check._difference(ours, theirs) is None


def test_steady_drift_from_a_large_value_counts():
    ours, theirs = (
        {f"observations in step {step}": np.float32([1 - 1e-6 * rate**step]) for step in range(70)}
        for rate in (1.05, 1.2)
    )
    assert "entry [0] of the observations in step 3" in worker_check._difference(ours, theirs)


def test_growing_rounding_error_is_no_difference(tmp_path, monkeypatch, caplog, worker) -> None:
    monkeypatch.setenv(VARIABLE, "1")
    check_workers(depot(tmp_path, "Chaotic"), [worker])
    assert not caplog.text


def test_check_leaves_all_generators_as_they_are(tmp_path, caplog, worker) -> None:
    def states(actor: Any = None) -> str:
        return repr([global_generators(), differing_simulators.NOISE.bit_generator.state])

    config = depot(tmp_path, "Noisy")
    factory = vector_factory(config)
    factory(1, 0).close()  # as the set-up does
    worker.__ray_call__.remote(lambda actor: factory(1, 0).close())
    before = states(), ray.get(worker.__ray_call__.remote(states), timeout=60)
    check_workers(config, [worker])
    assert (states(), ray.get(worker.__ray_call__.remote(states), timeout=60)) == before
    assert not caplog.text


def test_check_does_not_change_a_seeded_run(tmp_path) -> None:
    scores = []
    for is_checked in (False, True):
        differing_simulators.NOISE.bit_generator.state = np.random.PCG64(5).state
        with Experiment.start(depot(tmp_path, "Noisy", training__check_workers=is_checked)) as experiment:
            experiment.train()
            scores.append([row["score"] for row in experiment.loop.history.evaluations])
    assert scores[0] == scores[1] != []


class SlowGate(Gate):
    """Holds its port long enough to meet an instance that does not wait for its turn."""

    def step(self, actions: Any) -> Any:
        time.sleep(0.2)
        return super().step(actions)


def test_nodes_take_turns_with_the_port_of_an_index(tmp_path, monkeypatch, caplog, worker) -> None:
    other = ray.remote(num_cpus=0)(Idle).remote()
    monkeypatch.setattr(worker_check, "_one_per_node", lambda workers: dict(zip("ab", workers, strict=True)))
    (ports := tmp_path / "ports").mkdir()
    config = gate_config(
        tmp_path, {"ports": str(ports), "days": 7}, environment__factory=f"{__name__}.SlowGate"
    )
    ray.get(
        [each.__ray_call__.remote(lambda actor: SlowGate.__name__) for each in (worker, other)], timeout=120
    )
    check_workers(config, [worker, other])
    ray.kill(other)
    assert not caplog.text
    assert {state for _, state, _ in opened(ports)} == {"free"}
    assert len({process for *_, process in opened(ports)}) == 3


@pytest.mark.parametrize("name", list(scenarios()))
def test_no_alarm_on_a_shipped_scenario(caplog, worker, name: str) -> None:
    check_workers(build_config(name, {"training.num_workers": 2}), [worker])
    assert UNCHECKED not in caplog.text


@pytest.mark.filterwarnings("ignore:.*without specifying any render mode")
@pytest.mark.parametrize("factory", [*EXAMPLES, *PETTINGZOO])
def test_no_alarm_on_a_public_example(tmp_path, caplog, worker, factory: str) -> None:
    options = {"config": EXAMPLES[factory]} if EXAMPLES.get(factory) else {}
    check_workers(third_party(tmp_path, factory, 200, environment__factory_options=options), [worker])
    assert UNCHECKED not in caplog.text
