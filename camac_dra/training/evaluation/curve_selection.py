"""The choice of a run's TensorBoard curves, their tags, and the episodes behind each point."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from camac_dra.config.schema import Config
from camac_dra.environment.score_metric import GAP, SHARED_METRICS, TARDINESS, ScoreMetric
from camac_dra.training.evaluation.episodes import validation_episodes

OVERVIEW = "0_overview"  # sorts before all other groups
TRAINING_REWARD = f"{OVERVIEW}/4_training_reward"
_SCORE = "score"
_SCORE_TAGS = {GAP.key: "0_gap", TARDINESS.key: "0_tardiness", _SCORE: "1_score"}
_OTHER_TAGS = {"cost": "2_cost", "lost_share": "3_lost_share"}
_DECLARED_TAGS = {"utilisation": "5_utilisation", "waited": "6_waited"}  # only if a scenario names them
_SOURCES = {"avg_reward": "reward", "std_reward": "reward"}  # the shared metrics behind derived ones
_CRITIC_METRICS = ("value_loss", "explained_variance")
_DECIMALS = 9  # rounding noise around zero would be drawn as an erratic curve

MIN_POINTS = 10  # per curve; previews are added if fewer validations are scheduled
PREVIEWS = 12


@dataclass(frozen=True)
class CurveSelection:
    """The metrics that a run shows in TensorBoard. Its JSON files keep all of them.

    Attributes:
        shared_metrics: the scenario's `Dynamics.shared_metrics`.
        score_metric: the metric that ranks policies, if it is not the return.
        has_critic: whether the learner has a value function.
    """

    shared_metrics: Collection[str] | None = None
    score_metric: ScoreMetric | None = None
    has_critic: bool = True

    @property
    def objective(self) -> str:
        """The metric that stands for the score. A gap or a tardiness replaces its own negative."""
        return next((metric.key for metric in (GAP, TARDINESS) if metric == self.score_metric), _SCORE)

    def shows(self, name: str) -> bool:
        """Return whether a metric of an episode, a validation or an update gets a curve."""
        name = _SOURCES.get(name, name)
        if name in SHARED_METRICS:
            return self.shared_metrics is None or name in self.shared_metrics
        if name in _CRITIC_METRICS:
            return self.has_critic
        return name != _SCORE or self.objective == _SCORE

    def scalars(self, group: str, metrics: Mapping[str, float]) -> dict[str, float]:
        """Return the shown ``metrics`` by their tags in ``group``."""
        return {f"{group}/{name}": value for name, value in metrics.items() if self.shows(name)}

    def overview(self, metrics: Mapping[str, Any]) -> dict[str, float]:
        """Return an evaluation's main metrics by their tags in the overview.

        A metric that is minimised appears under its own name, in place of the negative ``score``.
        """
        tags = _OTHER_TAGS | ({} if self.shared_metrics is None else _DECLARED_TAGS)
        minimised = {}
        if (metric := self.score_metric) is not None and metric.mode == "min":
            minimised[f"0_{metric.key}"] = metrics[_SCORE] / metric.factor
        else:
            tags |= _SCORE_TAGS
        values = {tag: metrics[name] for name, tag in tags.items() if name in metrics and self.shows(name)}
        return {f"{OVERVIEW}/{tag}": round(value, _DECIMALS) for tag, value in (minimised | values).items()}


@dataclass(frozen=True)
class CurveBudget:
    """The episodes that a run may spend on previews, which are evaluations only for display."""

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
