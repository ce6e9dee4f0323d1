"""The observation sizes of a problem with deadlines, computed without building an observer."""

import numpy as np

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.deadlines import slacks
from camac_dra.environment.dynamics_api import make_dynamics
from camac_dra.environment.observations.observer import deadline_observer
from camac_dra.utils.schema.base import in_steps
from camac_dra.utils.schema.environment import EnvironmentConfig

_step_seconds: dict[str, float | None] = {}  # by the settings of the dynamics


def longest_patience(problem: EnvironmentConfig) -> int:
    """Return the longest deadline in steps. A duration needs the scenario, which is built once."""
    setting = problem.patience
    assert setting is not None
    lengths = set(setting.values()) if isinstance(setting, dict) else {setting}
    key = repr(problem.dynamics)
    if key not in _step_seconds and any(isinstance(length, str) for length in lengths):
        dynamics = make_dynamics(problem, Constraints.from_config(problem), 1)
        _step_seconds[key] = getattr(dynamics, "step_seconds", None)
    return max(in_steps(length, _step_seconds.get(key)) for length in lengths)


def deadline_features(problem: EnvironmentConfig, patience: int) -> int:
    """Return the number of features that the longest deadline, ``patience``, adds to an agent's own row."""
    return len(slacks(np.array([patience]))) * problem.num_resources


def table_size(problem: EnvironmentConfig, patience: int) -> int:
    """Return the length of an observation of work by slack, given the longest deadline."""
    return deadline_observer(problem).size(problem.num_resources, patience)
