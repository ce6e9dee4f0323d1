"""Built-in dynamics and the types needed to write custom ones; see ``dynamics_api.py`` for the contract."""

from camac_dra.environment.dynamics_api import Dynamics, Plan, dynamics_class, make_dynamics
from camac_dra.environment.score_metric import ScoreMetric
from camac_dra.environment.state import Offer, Outcome, World, repeated

__all__ = [
    "Dynamics",
    "Offer",
    "Outcome",
    "Plan",
    "ScoreMetric",
    "World",
    "dynamics_class",
    "make_dynamics",
    "repeated",
]
