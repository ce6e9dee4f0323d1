"""A small problem with deadlines whose cheap hours move after training, and agents trained on it."""

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from camac_dra.config.config_loader import as_dict, build_config
from camac_dra.config.schema import Config
from camac_dra.training.experiment import Experiment
from tests.priced import priced

TRAINING_HOURS = 6 * 24
HELD_OUT_HOURS = 10 * 24


def shifting(folder: Path, names: Sequence[str] = ("agent_0", "agent_1", "agent_2")) -> Config:
    """Return a problem whose prices shift after training. Each agent needs 2 units an hour, due in 6 hours.

    In training, the price is 1 in every fourth hour and 3 otherwise. Afterwards it is 8 and 12, so agents
    that wait for a price of 1 never see it.
    """
    hours = np.arange(TRAINING_HOURS + HELD_OUT_HOURS)
    before = np.where(hours % 4 == 0, 1.0, 3.0)
    after = np.where(hours % 4 == 2, 8.0, 12.0)
    prices = np.where(hours < TRAINING_HOURS, before, after)
    demand = np.full((len(hours), len(names)), 2.0)
    problem = priced(folder, prices, demand, TRAINING_HOURS, patience=6, agent_names=list(names))
    settings = {
        "environment.max_episode_length": 48,
        "model.type": "market",
        "model.hidden_sizes": [16],
        "model.learning_rate": 0.01,
        "training.num_episodes": 8,
        "training.num_envs": 2,
        "training.batch_size": 64,
        "training.output_dir": str(folder),
        "training.name": "run",
    }
    return build_config(as_dict(problem, changed_only=True), settings)


def trained_run(folder: Path) -> Path:
    """Train on `shifting`, and return the run's folder."""
    with Experiment.start(shifting(folder)) as experiment:
        experiment.train()
        return experiment.run.path
