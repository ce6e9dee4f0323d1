"""The observation sizes of a problem with deadlines, computed without building an observer."""

from dataclasses import replace

import numpy as np

from camac_dra.config.problem_sizes import ProblemSizes, allocation_sizes, observation_size
from camac_dra.config.schema.base import in_steps
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.deadlines import slacks
from camac_dra.environment.dynamics_api import make_dynamics
from camac_dra.environment.observations.observer import deadline_observer
from camac_dra.utils.run_scope import cached_for_run


def deadline_sizes(problem: EnvironmentConfig) -> ProblemSizes:
    """Return the sizes of an allocation problem with deadlines."""
    sizes = allocation_sizes(problem)
    patience = _longest_patience(problem)
    own = sizes.own + len(slacks(np.array([patience]))) * problem.num_resources
    if problem.observes_slack:
        observation = deadline_observer(problem).size(problem.num_resources, patience)
    else:
        observation = observation_size(problem, own)
    return replace(sizes, observation=observation, row=own, own=own, patience=patience)


def _longest_patience(problem: EnvironmentConfig) -> int:
    """Return the longest deadline in steps. Only a duration needs the scenario."""
    setting = problem.patience
    assert setting is not None
    lengths = set(setting.values()) if isinstance(setting, dict) else {setting}
    has_duration = any(isinstance(length, str) for length in lengths)
    seconds = _step_seconds(problem) if has_duration else None
    return max(in_steps(length, seconds) for length in lengths)


@cached_for_run(lambda problem: repr(problem.dynamics))
def _step_seconds(problem: EnvironmentConfig) -> float | None:
    dynamics = make_dynamics(problem, Constraints.from_config(problem), 1)
    return getattr(dynamics, "step_seconds", None)
