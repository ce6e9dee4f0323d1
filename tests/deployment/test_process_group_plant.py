"""Tests for the example plant, which limits worker processes to their granted CPU time."""

import sys
from pathlib import Path

import numpy as np
import pytest

from experiments.process_group_plant import ProcessGroupPlant, cpu_seconds, example_config

pytestmark = pytest.mark.skipif(not sys.platform.startswith("linux"), reason="reads /proc")


@pytest.mark.slow
def test_workers_use_no_more_cpu_than_their_grants() -> None:
    plant = ProcessGroupPlant(example_config(2, 0.5), interval=0.5, load=3.0)
    try:
        plant.apply(np.zeros((2, 1)))  # the workers have started and are paused
        before = [cpu_seconds(worker.pid) for worker in plant._workers]
        jobs = plant.finished_jobs
        grants = plant.allocate(np.array([[0.3], [0.0]]))
        assert grants[:, 0].tolist() == [0.3, 0.0]
        steps = 0
        while plant.finished_jobs[0] == jobs[0] and steps < 20:  # one is enough, unless the machine is busy
            assert plant.apply(grants).grants.tolist() == grants.tolist()
            steps += 1
        used = [cpu_seconds(worker.pid) - start for worker, start in zip(plant._workers, before, strict=True)]
        assert plant.finished_jobs[0] > jobs[0]
        assert 0.0 < used[0] < 0.45 * steps  # allows for a few extra clock ticks
        assert used[1] <= 0.05
    finally:
        plant.close()
    assert not any(worker.is_alive() for worker in plant._workers)


@pytest.mark.slow
def test_workers_are_not_stopped_in_shadow_mode() -> None:
    plant = ProcessGroupPlant(example_config(2, 0.5), interval=0.5, load=3.0)
    try:
        plant.watch()
        outcome = plant.watch()
        assert (outcome.grants > 0.0).all()
        states = [
            Path(f"/proc/{worker.pid}/stat").read_text().rpartition(") ")[2][0] for worker in plant._workers
        ]
        assert "T" not in states  # stopped
    finally:
        plant.close()


def test_invalid_config_raises_a_value_error() -> None:
    with pytest.raises(ValueError, match="num_agents"):
        ProcessGroupPlant({"num_agents": 0})
