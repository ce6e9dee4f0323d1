"""Third-party games with opposing sides, where returns in self-play say nothing about strength."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Self

from camac_dra.config.validation import plain
from camac_dra.environment.score_metric import METRIC_SCORE, with_metric_score
from camac_dra.training.evaluation.held_out import UNAUDITED, DataAudit
from camac_dra.training.evaluation.progress import expect_stages
from camac_dra.training.evaluation.tasks.third_party import ThirdPartyTask
from camac_dra.training.evaluation.workers.spreading import Planned
from camac_dra.utils.errors import ConfigurationError

if TYPE_CHECKING:
    from camac_dra.config.schema import Config
    from camac_dra.environment.heuristic import RequestPolicy
    from camac_dra.models.acting import JointPolicy
    from camac_dra.training.evaluation.third_party.competition import Champion
    from camac_dra.training.evaluation.third_party.competitive_result import CompetitiveComparison


class CompetitiveTask(ThirdPartyTask):
    """Each side meets random actions and the run's best policy so far, and in the test each baseline."""

    uses_champion = True
    allows_one_start = True  # the opponents vary the games

    def variant(self, config: Config) -> Self:
        """Keep the game competitive with other options, without probing them."""
        if plain(config.environment.factory_options) != plain(self.config.environment.factory_options):
            config = config.with_value("environment.competitive", True)
        return super().variant(config)

    def _audit(self, training: Config, run: str | None) -> DataAudit:
        audit = super()._audit(training, run)
        return UNAUDITED if audit.is_one_episode else audit  # random opponents make the games differ

    def check_summed_rewards(self, setting: str) -> None:
        """Reject ``setting``, because the sides' rewards would cancel out."""
        raise ConfigurationError(
            f"{setting} adds up the rewards of all agents, but this game is competitive. Use actor_critic or "
            "dqn with individual rewards, or set environment.competitive to false"
        )

    def _plan_metrics(
        self, policy: JointPolicy, num_episodes: int, seed: int, champion: Champion | None
    ) -> Planned[dict[str, float]]:
        """Add the `plan_competitive_metrics`, whose games against random play give the ``score_metric``."""
        from camac_dra.training.evaluation.third_party.competition import plan_competitive_metrics

        self_play = super()._plan_metrics(policy, num_episodes, seed, champion)
        matches = plan_competitive_metrics(
            policy, champion, self.config.environment, num_episodes, seed, isolated=self._isolates_episodes
        )
        return lambda: self_play() | matches()

    def num_matchups(self) -> int:
        """Count the self-play of the policy and of the champion, and each side against both opponents."""
        from camac_dra.training.evaluation.third_party.sides import find_sides

        return 2 + 2 * len(find_sides(self.config.environment))

    def describe_progress(self, reward: float | None, validation: Mapping[str, Any] | None) -> str:
        """Show the return against random play instead of the training reward."""
        if validation is not None and "against_random" in validation and METRIC_SCORE not in validation:
            return f"return against random {validation['against_random']:.4g}"
        return super().describe_progress(None, validation)

    def compare(
        self, policy: RequestPolicy, heuristics: Sequence[str], run: str, learning: RequestPolicy | None
    ) -> CompetitiveComparison:
        """Compare a trained policy with the baselines, by its matches against each of them."""
        from camac_dra.training.evaluation.third_party.competition import compare_sides

        expect_stages(2 * (2 + len(self._tested.baselines)))  # the matches, and the games against random play
        self_play = super().compare(policy, heuristics, run, learning)
        return compare_sides(self._trained(policy), self_play, self._tested, self._pretrained(policy, run))

    def baselines(self) -> dict[str, Any]:
        """Add each side's return against random play to the metrics of the baselines."""
        from camac_dra.training.evaluation.third_party.competition import plan_baselines_against_random
        from camac_dra.training.evaluation.third_party.competitive_result import side_metrics

        summary = super().baselines()
        training = self.config.training
        planned = plan_baselines_against_random(
            self._tested, training.evaluation_episodes, training.evaluation_seed
        )
        for row in summary["rows"]:
            metrics = row["measures"] | side_metrics(planned[row["name"]]())
            row["measures"] = with_metric_score(metrics, self.config.environment)
        return summary
