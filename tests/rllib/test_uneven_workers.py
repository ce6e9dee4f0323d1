"""APPO and IMPALA do not wait for a slow simulator, and TensorBoard shows how much workers wait."""

import time
from pathlib import Path
from typing import Any

import pytest
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from camac_dra.cluster.work_time import WorkClock, WorkTime, waiting_share
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.experiment import Experiment
from tests.training.foreign_environments import Signals

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own
HOLD_SECONDS = 60.0


class Held(Signals):
    """The first instance that finds ``request`` in the folder stays in its step while ``held`` exists."""

    def __init__(self, folder: str) -> None:
        super().__init__()
        self._folder = Path(folder)

    def step(self, actions: dict[str, Any]) -> tuple[dict, dict, dict, dict, dict]:
        try:
            held = (self._folder / "request").rename(self._folder / "held")
        except FileNotFoundError:
            return super().step(actions)
        deadline = time.monotonic() + HOLD_SECONDS
        while held.exists() and time.monotonic() < deadline:
            time.sleep(0.05)
        held.unlink(missing_ok=True)
        return super().step(actions)


def configure(folder: Path, **training: Any) -> Config:
    environment = {"factory": f"{__name__}.Held", "factory_options": {"folder": str(folder)}}
    sizes = {"num_envs": 1, "fragment_length": 4, "num_episodes": 24, "evaluation_episodes": 1}
    return build_config(
        {
            "environment": {**environment, "max_episode_length": 5},
            "model": {"hidden_sizes": [4]},
            "training": {**sizes, "output_dir": str(folder), "name": "run", **training},
        }
    )


@pytest.mark.parametrize("name", ["APPO", "IMPALA"])
def test_iterations_go_on_beside_a_held_simulator(name: str, ray_cluster: Any, tmp_path: Path) -> None:
    algorithm: Any = make_algorithm(configure(tmp_path, trainer="rllib", algorithm=name, num_workers=2))
    try:
        algorithm.train()
        (tmp_path / "request").touch()
        while (tmp_path / "request").exists():
            algorithm.train()
        for _ in range(10):
            algorithm.train()
        assert (tmp_path / "held").exists()
        (tmp_path / "held").unlink()
        counts = algorithm.rllib.env_runner_group.foreach_env_runner(
            lambda runner: runner.module["shared"].actor.observation_scaler.moments().count,
            local_env_runner=False,
        )
        assert max(counts) > 10 * 4, "the scaling follows the samples"
    finally:
        algorithm.stop()


def test_appo_reports_its_latest_update(ray_cluster: Any, tmp_path: Path) -> None:
    config = configure(tmp_path, trainer="rllib", algorithm="APPO", learning_rate_schedule="linear")
    algorithm = make_algorithm(config)
    try:
        while algorithm.counters.env_steps < 24 * 5:
            learner = algorithm.train()["learners"]["shared"]
    finally:
        algorithm.stop()
    assert learner["learning_rate"] < 0.1 * config.model.learning_rate


@pytest.mark.parametrize(
    "training",
    [{"trainer": "own"}, {"trainer": "rllib"}, {"trainer": "rllib", "algorithm": "APPO"}],
    ids=lambda training: "-".join(training.values()),
)
def test_tensorboard_shows_a_workers_wait(training: dict[str, str], ray_cluster: Any, tmp_path: Path) -> None:
    with Experiment.start(configure(tmp_path, num_workers=1, num_episodes=8, **training)) as experiment:
        experiment.loop.on_iteration = lambda row: time.sleep(0.2)
        experiment.train()
    events = EventAccumulator(str(tmp_path / "run")).Reload()
    shares = [point.value for point in events.Scalars("timing/worker_waiting_share")]
    assert len(shares) >= 4
    assert all(0.0 <= share < 1.0 for share in shares)
    assert max(shares) > 0.0


def test_waiting_share_weighs_periods_by_their_length(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = WorkClock()
    assert waiting_share([clock.take()]) is None
    periods = []
    for now, work in [(103.0, 3.0), (110.0, 2.0)]:
        monkeypatch.setattr(time, "monotonic", lambda now=now: now)
        clock.add(work)
        periods.append(clock.take())
    assert periods == [WorkTime(3.0, 3.0), WorkTime(2.0, 7.0)]
    assert waiting_share(periods) == pytest.approx(0.5)
