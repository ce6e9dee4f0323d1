"""Training: torch learners, sampling, runs with checkpoints and exact resume, evaluation, and `Trainer`.

The package's exports are imported lazily. Ray takes a second to load, and code that only uses the replay
buffer should not have to wait for Ray.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from camac_dra.models.replay_buffer import ExperienceBuffer as ExperienceBuffer
    from camac_dra.training.algorithms.learner import Fragment as Fragment
    from camac_dra.training.algorithms.learner import Learner as Learner
    from camac_dra.training.algorithms.optimization import LearningScheduler as LearningScheduler
    from camac_dra.training.algorithms.optimization import Optimizer as Optimizer
    from camac_dra.training.metrics import MetricsTracker as MetricsTracker
    from camac_dra.training.rollout.sampling import EpisodeManager as EpisodeManager
    from camac_dra.training.trainer import Trainer as Trainer

_MODULES = {
    "EpisodeManager": "camac_dra.training.rollout.sampling",
    "ExperienceBuffer": "camac_dra.models.replay_buffer",
    "Fragment": "camac_dra.training.algorithms.learner",
    "Learner": "camac_dra.training.algorithms.learner",
    "LearningScheduler": "camac_dra.training.algorithms.optimization",
    "MetricsTracker": "camac_dra.training.metrics",
    "Optimizer": "camac_dra.training.algorithms.optimization",
    "Trainer": "camac_dra.training.trainer",
}

__all__ = list(_MODULES)


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_MODULES[name]), name)
