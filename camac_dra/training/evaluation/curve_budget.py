"""The number of episodes behind each point of TensorBoard's overview curves."""

from __future__ import annotations

from camac_dra.training.evaluation.episodes import validation_episodes
from camac_dra.utils.schema import Config

MIN_POINTS = 10  # per curve; previews are added if fewer validations are scheduled
PREVIEWS = 12
_MAX_SHARE = 0.3  # ratio of preview episodes to training episodes, which each cost several times more
_MAX_THIRD_PARTY_SHARE = 0.05  # there, the simulator may take nearly all of the time
_MIN_BATCH = 4  # the built-in environment plays this many episodes about as fast as one


def preview_episodes(config: Config) -> int:
    """Return the episodes of a preview: at most a validation's, and 0 if the run is too short for any."""
    num_episodes = config.training.num_episodes
    if num_episodes < MIN_POINTS:
        return 0
    if config.environment.factory is None:
        budget = max(int(_MAX_SHARE * num_episodes / PREVIEWS), _MIN_BATCH)
    else:
        budget = int(_MAX_THIRD_PARTY_SHARE * num_episodes / PREVIEWS)
    return min(budget, validation_episodes(config))


def curve_episodes(config: Config) -> int:
    """Return the episodes behind every point of a run's overview curves, and behind its rival's line."""
    return preview_episodes(config) or validation_episodes(config)


def shows_validations(config: Config) -> bool:
    """Return whether validations are points of the overview curves, which needs the same episodes."""
    return curve_episodes(config) == validation_episodes(config)
