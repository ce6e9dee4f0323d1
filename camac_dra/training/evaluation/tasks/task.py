"""`Task`: everything that differs by kind of problem."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, nullcontext
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, ClassVar, Literal, Self

import numpy as np
from gymnasium.vector.utils import batch_space

from camac_dra.environment.score_metric import ScoreMetric
from camac_dra.training.evaluation.curve_selection import THIRD_PARTY_BUDGET, CurveBudget, CurveSelection
from camac_dra.training.evaluation.cut_off import describe_unplayed
from camac_dra.training.evaluation.held_out import UNAUDITED, DataAudit
from camac_dra.training.evaluation.workers.spreading import Planned
from camac_dra.utils.errors import ConfigurationError

if TYPE_CHECKING:
    from camac_dra.config.schema import Config
    from camac_dra.environment.heuristic import Heuristic, RequestPolicy
    from camac_dra.environment.vector_api import VectorMultiAgentEnvironment
    from camac_dra.models.acting import JointPolicy
    from camac_dra.models.team import PolicyMapping
    from camac_dra.training.evaluation.background.baseline_jobs import BaselineJob
    from camac_dra.training.evaluation.result import ComparisonResult
    from camac_dra.training.evaluation.third_party.competition import Champion
    from camac_dra.training.persistence.lineage import EarlierTraining

BaselineKind = Literal["rule", "search"]


@dataclass(frozen=True)
class Task(ABC):
    """A configured problem: how to build its environment, score a policy, and compare it with baselines.

    A new kind of problem is a subclass with an entry in `tasks.KINDS`. The baselines start before torch is
    loaded, so a subclass imports modules that need torch inside its methods.

    Attributes:
        config: the full configuration.
        isolated: whether `score` must play the very episodes of the baselines; see `PolicyRow`.
        curve_budget: the episodes that extra points on TensorBoard's curves may cost.
        uses_champion: whether `plan_score` needs the run's best policy so far.
    """

    config: Config
    isolated: bool = False
    curve_budget: ClassVar[CurveBudget] = THIRD_PARTY_BUDGET
    uses_champion: ClassVar[bool] = False
    trains_on_excerpts: ClassVar[bool] = True  # whether training episodes may end before their data do

    def variant(self, config: Config) -> Self:
        """Return the same kind of task for ``config``, the validation or test variant of its own."""
        return replace(self, config=config)

    # Training

    @abstractmethod
    def make_env(self, num_envs: int, seed: int) -> VectorMultiAgentEnvironment:
        """Return the training environment, as the configured learner sees it.

        Raises:
            ConfigurationError: the environment cannot be created, or does not suit the settings.
        """

    def new_team(self) -> PolicyMapping:
        """Return a new run's mapping from agents to policies, from a temporary environment."""
        from camac_dra.models.team import PolicyMapping

        with closing(self.make_env(1, self.config.training.seed)) as env:
            return PolicyMapping.of(env, self.config.training.policies)

    def env_factory(self, team: PolicyMapping | None) -> Callable[..., VectorMultiAgentEnvironment]:
        """Return `make_env` for a run whose agents are those of ``team``, if they are known yet."""
        return self.make_env

    def resumed_with(self, team: PolicyMapping) -> Config:
        """Return the configuration for the agents of a checkpoint."""
        return self.config

    def check_new_run(self) -> None:  # noqa: B027
        """Raise `ConfigurationError` for settings that are no longer allowed in new runs."""

    @property
    def fixed_scalars(self) -> dict[str, float]:
        """The training metrics that are the same in every iteration, by TensorBoard tag."""
        return {}

    @abstractmethod
    def plan_score(
        self, policy: RequestPolicy, num_episodes: int, seed: int, champion: Champion | None
    ) -> Planned[tuple[dict[str, float], float]]:
        """Plan `score`, so that workers can play its episodes together with those of other policies.

        Benchmarks need the `scenario_metric`, ``efficiency`` or ``return_per_agent`` among the metrics.
        """

    def score(self, policy: RequestPolicy, num_episodes: int, seed: int) -> tuple[dict[str, float], float]:
        """Evaluate a policy, and return its mean metrics and the score by which checkpoints are ranked."""
        return self.plan_score(policy, num_episodes, seed, None)()

    def scenario_metric(self) -> ScoreMetric | None:
        """Return the metric that ranks policies in place of ``efficiency``, if there is one."""
        return None

    def curves(self) -> CurveSelection:
        """Return the metrics that TensorBoard shows."""
        return CurveSelection(score_metric=ScoreMetric.of(self.config.environment))

    def score_axis(self) -> ScoreMetric | None:
        """Return the label and the scale on which readers get validation scores; None for plain scores."""
        return ScoreMetric.of(self.config.environment)

    def return_score(self, metrics: Mapping[str, Any]) -> float | None:
        """Return the score of an evaluation's mean ``metrics``, if a third-party team's return decides it.

        Earlier releases stored other scores for teams of changing size, so stored ones are computed again.
        """
        return None

    def training_score(self, metrics: Mapping[str, float]) -> float | None:
        """Return the mean return of an iteration's episodes on the scale of `score`; None if none ended."""
        return metrics.get("earned")

    def rescored(self, evaluation: dict[str, Any]) -> dict[str, Any]:
        """Return a stored validation whose ``score`` is comparable with those of new ones."""
        score = self.return_score(evaluation)
        return evaluation if score is None else {**evaluation, "score": score}

    def has_same_sides(self, evaluation: Mapping[str, Any]) -> bool:
        """Return False if only one of this task and a stored validation takes the problem for a game."""
        return self.uses_champion == ("against_random" in evaluation)

    def num_matchups(self) -> int:
        """Return how many times `plan_score` plays its episodes, at most."""
        return 1

    @abstractmethod
    def describe(self) -> str:
        """Return the phrase that follows ``Training 3 agents``, such as ``on 2 resources``."""

    def describe_episodes(self) -> str:
        """Return the number of training episodes, with their length."""
        config = self.config
        return f"{config.training.num_episodes} episodes of {config.environment.max_episode_length} steps"

    def describe_progress(self, reward: float | None, validation: Mapping[str, Any] | None) -> str:
        """Return the progress bar's remark on the latest training reward and validation, if there are any."""
        parts = [] if reward is None else [f"reward {reward:.4g}"]
        if validation is not None and (metric := self.score_axis()):
            parts.append(f"validation {metric.key} {validation['score'] / metric.factor:.4g}")
        elif validation is not None:
            parts.append(f"validation score {validation['score']:.4g}")
        return "  ".join(parts)

    def check_env(self, env: VectorMultiAgentEnvironment) -> None:  # noqa: B027 (optional)
        """Raise `ConfigurationError` if the configured model cannot learn in ``env``, from `make_env`."""

    def check_episodes(self) -> None:  # noqa: B027 (optional)
        """Raise `ConfigurationError` if validation cannot rank a new run's checkpoints."""

    def check_trained_score(self, run: str) -> None:  # noqa: B027 (optional)
        """Raise `ConfigurationError` if the score never changed from 0 in ``run``, so it ranks no trials."""

    def check_payoff(self, episodes: Sequence[Mapping[str, float]]) -> None:  # noqa: B027 (optional)
        """Raise ``ConfigurationError`` if the first training ``episodes`` all stop before their payoff."""

    def describe_cut_off(self, episodes: Sequence[Mapping[str, float]], name: str) -> str | None:
        """Return a warning if ``max_episode_length`` has cut off ``episodes``, which it calls ``name``.

        Raises:
            OutOfTimeError: the active time limit is exceeded.
        """
        return describe_unplayed(episodes, name)

    def prepared_checks(self, earlier: Sequence[EarlierTraining]) -> AbstractContextManager[None]:
        """Return a block for training, after running the checks that cannot run beside its environments.

        ``earlier`` holds the trainings of the run's initial agents.
        """
        return nullcontext()

    def make_check_env(self, number: int) -> VectorMultiAgentEnvironment:
        """Return one environment that may run beside those of training, and beside another ``number``'s."""
        return self.make_env(1, 0)

    def random_actions(self, env: Any) -> Iterator[np.ndarray]:
        """Yield actions (1, N, ...) for `make_check_env`, the same in all processes whose spaces agree."""
        space = batch_space(env.single_action_space, len(env.agent_ids))
        space.seed(0)
        while True:
            yield space.sample()[None]

    def reported_score(self, env: Any) -> np.ndarray:
        """Return a deciding metric that `make_check_env` reports beside its rewards; empty if it has none."""
        return np.zeros(0)

    def takes_indices(self) -> bool:
        """Return whether instances get an index, which may stand for a port that only one can hold."""
        return False

    def check_summed_rewards(self, setting: str) -> None:  # noqa: B027 (optional)
        """Raise `ConfigurationError` if agents cannot learn from summed rewards, as ``setting`` demands."""

    # The final comparison

    @abstractmethod
    def compare(
        self, policy: RequestPolicy, heuristics: Sequence[str], run: str, learning: RequestPolicy | None
    ) -> ComparisonResult:
        """Compare a policy with the baselines on the held-out episodes; see `evaluate_against_baselines`."""

    @abstractmethod
    def baselines(self) -> dict[str, Any]:
        """Evaluate only the baselines on the held-out episodes, and return a benchmark's ``result.json``.

        It holds the ``optimum`` or None, and ``rows`` with the ``name`` and the ``measures`` of each
        baseline. One of them must be named ``random``.
        """

    @abstractmethod
    def describe_baselines(self, heuristics: Sequence[str]) -> str:
        """Return the phrase that follows ``Comparing with``."""

    def audit(self) -> DataAudit:
        """Return the audit of the test episodes. By default, their data are unknown."""
        return UNAUDITED

    def describe_comparison(self, heuristics: Sequence[str]) -> str:
        """Return the title of the final comparison's progress."""
        episodes = self.config.training.evaluation_episodes
        return (
            f"Comparing with {self.describe_baselines(heuristics)} "
            f"on {episodes} {self._adjective()} episode{'s' * (episodes > 1)}"
        )

    def _adjective(self) -> str:
        return self.audit().adjective

    def describe_deployment(self) -> str | None:
        """Return a note on the part of the test data that a deployment plays, if it needs one."""
        return None

    def heuristics(self) -> Mapping[str, type[Heuristic]]:
        """Return the heuristics that ``--heuristics`` may select, by name."""
        return {}

    def default_heuristics(self) -> list[str]:
        """Return the names of the heuristics to compare with if the user selects none."""
        return list(self.heuristics())

    def baseline_jobs(self, heuristics: Sequence[str]) -> list[BaselineJob]:
        """Return the jobs of `compare` that can be cached and computed during training, in order."""
        return []

    def baseline_kind(self, name: str) -> BaselineKind:
        """Return the noun for the baseline ``name`` in TensorBoard."""
        return "rule"

    def rival_metrics(self, name: str) -> dict[str, float] | None:
        """Return a baseline's metrics and ``score`` on the validation episodes, or None if unsupported.

        Raises:
            OutOfTimeError: the active time limit is exceeded.
        """
        return None

    def record_video(self, policy: JointPolicy) -> bytes:
        """Return a held-out episode as the contents of a GIF file.

        Raises:
            ConfigurationError: the environment cannot render a picture.
        """
        raise ConfigurationError(
            "--video: needs an environment.factory that can render. For the built-in problems, the report "
            "shows an episode"
        )
