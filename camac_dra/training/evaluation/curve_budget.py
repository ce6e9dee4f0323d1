"""The number of episodes behind each point of TensorBoard's overview curves."""

from dataclasses import dataclass

from camac_dra.training.evaluation.episodes import validation_episodes
from camac_dra.utils.schema import Config

MIN_POINTS = 10  # per curve; previews are added if fewer validations are scheduled
PREVIEWS = 12


@dataclass(frozen=True)
class CurveBudget:
    """The episodes that a run may spend on previews, which are evaluations only for the curves."""

    share: float  # ratio of preview episodes to training episodes
    min_episodes: int  # per preview

    def preview_episodes(self, config: Config) -> int:
        """Return the episodes of a preview: at most a validation's, and 0 if the run is too short for any."""
        num_episodes = config.training.num_episodes
        if num_episodes < MIN_POINTS:
            return 0
        affordable = max(int(self.share * num_episodes / PREVIEWS), self.min_episodes)
        return min(affordable, validation_episodes(config))

    def episodes(self, config: Config) -> int:
        """Return the episodes behind every point of a run's overview curves, and behind its rival's line."""
        return self.preview_episodes(config) or validation_episodes(config)

    def shows_validations(self, config: Config) -> bool:
        """Return whether validations are points of the overview curves, which needs the same episodes."""
        return self.episodes(config) == validation_episodes(config)


# A training episode costs several times more, and four episodes in a batch cost little more than one.
BUILT_IN_BUDGET = CurveBudget(share=0.3, min_episodes=4)
# The simulator may take nearly all of the time.
THIRD_PARTY_BUDGET = CurveBudget(share=0.05, min_episodes=0)
