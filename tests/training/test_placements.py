"""Instances that are open together have different indices, and all policies play an episode with the same."""

import os
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.environment.third_party.env_context import Placement
from camac_dra.environment.third_party.placements import NUM_EPISODE_INDICES, RESERVED, training_placement
from camac_dra.training.evaluation.third_party import rows
from camac_dra.training.evaluation.third_party.comparison import run_policy
from camac_dra.training.evaluation.third_party.random_play import RandomPolicy
from camac_dra.training.evaluation.third_party.reuse import exclusive_episodes, reused_instances
from camac_dra.training.evaluation.workers.spreading import (
    EvaluationWorker,
    current_queue,
    dispatch,
    spreading,
)
from camac_dra.training.experiment import Experiment
from camac_dra.utils.errors import ConfigurationError
from tests.environment.rllib_apis import Matching
from tests.training.gate import gate_config

DAYS = 7


def opened(ports: Path) -> list[list[str]]:
    """Return the indices of every instance so far, whether they were free, and its process."""
    return [line.split() for line in ports.with_suffix(".log").read_text().splitlines()]


def compared(folder: Path, **settings: Any) -> tuple[dict[str, Any], list[list[str]]]:
    """Train and compare where the indices choose a port and the data. Return the comparison and `opened`."""
    (ports := folder / "ports").mkdir(parents=True)
    config = gate_config(folder, {"ports": str(ports), "days": DAYS}, training__report=False, **settings)
    with Experiment.start(config) as experiment:
        experiment.train()
        comparison = experiment.evaluate_against_baselines([])
    assert [entry for entry in opened(ports) if entry[1] != "free"] == []
    rewards = {row.name: row.reward for row in comparison.rows}
    days = [
        (RESERVED.start + NUM_EPISODE_INDICES * (config.training.evaluation_seed % 2) + e) % DAYS
        for e in range(4)
    ]
    assert rewards["admit_all"] == pytest.approx([8.0 + day / DAYS for day in days])
    assert rewards["admit_all"] - rewards["first_only"] == pytest.approx(4.5)
    return comparison.to_dict(), opened(ports)


@pytest.mark.slow
def test_no_two_instances_of_a_process_share_their_indices(tmp_path: Path) -> None:
    stored, _ = compared(tmp_path, training__total_envs=DAYS, training__num_episodes=DAYS)
    assert stored["num_trained_on"] == 4  # training's indices cover every day


@pytest.mark.slow
@pytest.mark.parametrize("trainer", ["own", "rllib"])
def test_workers_take_turns_with_an_episodes_indices(
    trainer: str, ray_cluster: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rows, "CHEAP_SECONDS", 0.0)
    _, instances = compared(tmp_path, training__num_workers=2, training__trainer=trainer)
    in_workers = {name for name, _, process in instances if int(process) != os.getpid()}
    assert {"1_0", "2_0"} < in_workers
    assert any(name.startswith("0_") for name in in_workers)


@pytest.mark.slow
def test_an_episode_waits_for_the_worker_that_plays_it(
    ray_cluster: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rows, "CHEAP_SECONDS", 0.0)
    factory = ThirdPartyFactory.of(gate_config(tmp_path).environment)
    actors = [ray_cluster.remote(num_cpus=0)(EvaluationWorker).remote() for _ in range(2)]
    with ExitStack() as stack:
        for actor in actors:
            stack.callback(ray_cluster.kill, actor)
        stack.enter_context(spreading(2, lambda: actors))
        planned = [rows.PolicyRow(factory, 1, 0, RandomPolicy()).plan() for _ in range(2)]
        dispatch()
        with exclusive_episodes(factory, 0):
            dispatch()
            assert len(current_queue().waiting) == 1
        first, second = (result().reward for result in planned)
    assert first == second


@pytest.mark.slow
def test_long_evaluations_use_their_indices_again(tmp_path: Path) -> None:
    (ports := tmp_path / "ports").mkdir()
    factory = ThirdPartyFactory.of(gate_config(tmp_path, {"ports": str(ports)}).environment)
    with reused_instances():
        run_policy(RandomPolicy(), factory, NUM_EPISODE_INDICES + 10, 1)
    assert all(int(name.partition("_")[2]) in RESERVED for name, *_ in opened(ports))


class Listed(Matching):
    def __init__(self, config: Any) -> None:
        super().__init__(config)
        self.day = ["monday", "tuesday"][config.vector_index]


def test_simulator_that_cannot_look_its_index_up_is_refused() -> None:
    with pytest.raises(ConfigurationError, match=r"IndexError.*vector_index, take a remainder"):
        run_policy(RandomPolicy(), ThirdPartyFactory(f"{__name__}.Listed", {}, 4), 3, 0)


class ListedOnReset(Matching):
    def reset(self, **options: Any) -> Any:
        return [super().reset(**options)][self.config.vector_index]


def test_later_failure_to_look_the_index_up_names_it() -> None:
    with pytest.raises(ConfigurationError, match=r"IndexError.*vector_index, take a remainder"):
        run_policy(RandomPolicy(), ThirdPartyFactory(f"{__name__}.ListedOnReset", {}, 4), 3, 0)


def test_training_in_the_main_process_skips_the_reserved_indices() -> None:
    indices = [training_placement(Placement(), index).vector_index for index in (499, 500)]
    assert indices == [499, RESERVED.stop]
    assert training_placement(Placement(1, 2), 500) == Placement(1, 2, 500)
