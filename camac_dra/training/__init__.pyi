from .algorithms.learner import Fragment as Fragment
from .algorithms.learner import Learner as Learner
from .algorithms.optimization import LearningScheduler as LearningScheduler
from .algorithms.optimization import Optimizer as Optimizer
from .algorithms.replay_learner import ExperienceBuffer as ExperienceBuffer
from .metrics import MetricsTracker as MetricsTracker
from .rollout.sampling import EpisodeManager as EpisodeManager
from .trainer import Trainer as Trainer
