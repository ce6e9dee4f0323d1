"""The environment of ``environment.factory``, whose baselines are random actions and the user's own."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import replace
from functools import cached_property, partial
from itertools import repeat
from typing import TYPE_CHECKING, Any, ClassVar

from camac_dra.config.schema import Config, EnvironmentConfig
from camac_dra.config.schema.algorithms import spec_for
from camac_dra.config.schema.third_party import CHANNEL_SETTINGS, GRAPH_SETTINGS, INFO
from camac_dra.environment.score_metric import METRIC_SCORE, team_score, with_metric_score
from camac_dra.environment.third_party import ThirdPartyEnvironment, ThirdPartyFactory
from camac_dra.environment.third_party.factory import third_party_sizes
from camac_dra.environment.third_party.placements import CHECKS
from camac_dra.training.evaluation.cut_off import cut_off_shares
from camac_dra.training.evaluation.held_out import UNAUDITED, DataAudit, training_config
from camac_dra.training.evaluation.tasks.task import Task
from camac_dra.training.evaluation.verdict import PRETRAINED
from camac_dra.training.evaluation.workers.spreading import Planned, is_spread
from camac_dra.training.starting_weights import with_starting_weights
from camac_dra.utils.errors import CamacError, ConfigurationError
from camac_dra.utils.logger import warn_once

if TYPE_CHECKING:
    import numpy as np

    from camac_dra.environment.heuristic import RequestPolicy
    from camac_dra.environment.third_party.neighbours import ChannelModel, LinkTable
    from camac_dra.environment.third_party.training_view import TrainingView
    from camac_dra.models.acting import JointPolicy
    from camac_dra.models.team import PolicyMapping
    from camac_dra.training.evaluation.third_party.competition import Champion
    from camac_dra.training.evaluation.third_party.third_party_result import ThirdPartyComparison
    from camac_dra.training.persistence.lineage import EarlierTraining


class ThirdPartyTask(Task):
    """Agents maximise their returns in an RLlib, PettingZoo, Gymnasium or VMAS environment."""

    trains_on_excerpts = False
    allows_one_start: ClassVar[bool] = False  # see `check_repeats`

    def make_env(self, num_envs: int, seed: int, team: PolicyMapping | None = None) -> TrainingView:
        """Return the factory's environment, with the observations and rewards that the learner needs.

        The agents of a ``team`` keep its graph and its scaling.
        """
        from camac_dra.environment.third_party.training_view import TrainingView
        from camac_dra.training.algorithms.learner import learner_class_for
        from camac_dra.training.input_scaling import input_scaling

        learner = learner_class_for(self.config)
        config = learner.configure(self.config)
        competitive = _is_competitive(self.config, team)  # first, since it may play episodes
        env = ThirdPartyFactory.of(config.environment)(num_envs, seed, states=learner.uses_global_state)
        with ExitStack() as on_error:
            on_error.callback(env.close)
            neighbours, channel = _graph(config, env, competitive, team)
            agent_ids = _adds_agent_ids(config, env, neighbours)
            has_neighbours = neighbours is not None
            kinds, picture = input_scaling(
                config, env, team, has_ids=agent_ids, has_neighbours=has_neighbours
            )
            on_error.pop_all()
        return TrainingView(
            env,
            agent_ids=agent_ids,
            neighbours=neighbours,
            channel=channel,
            team_reward=config.training.team_reward,
            picture=picture,
            kinds=kinds,
        )

    def new_team(self) -> PolicyMapping:
        """Add the offsets and ranges of the simulator's observations."""
        from camac_dra.training.evaluation.third_party.input_ranges import with_measured_inputs

        return with_measured_inputs(super().new_team(), self.config)

    def env_factory(self, team: PolicyMapping | None) -> Callable[..., TrainingView]:
        """Return `make_env` with the graph and the scaling of ``team``, or else of a `new_team`."""
        return partial(self.make_env, team=team or self.new_team())

    def resumed_with(self, team: PolicyMapping) -> Config:
        """Keep the agents in the order of ``team``. With a factory, their names are never saved."""
        return self.config.with_value("environment.agent_names", list(team.agent_ids))

    def check_env(self, env: Any) -> None:
        """Reject models that cannot learn a turn-based game, and try a reset."""
        model = self.config.model
        if env.turn_based and spec_for(model.type).team_value:
            raise ConfigurationError(
                f"model.type: {model.type!r} needs agents that act at the same time, but this game is "
                "turn-based. Use dqn or actor_critic with training.team_reward"
            )
        env.reset(self.config.training.seed)
        problem = self.config.environment
        has_fixed_graph = problem.observes_neighbours and not problem.has_moving_neighbours
        if has_fixed_graph and env.present.sum() == 1 < len(env.agent_ids):
            warn_once(
                f"model.type: {model.type!r} reads only the neighbours that act in the same step, but an "
                "episode starts with a single agent. If the agents take turns, use actor_critic"
            )

    def check_episodes(self) -> None:
        """Check the simulator's metrics, and look for episodes that repeat each other."""
        from camac_dra.training.evaluation.third_party.metric_checks import check_metrics
        from camac_dra.training.evaluation.third_party.repeats import check_repeats

        check_metrics(self.config.environment.for_validation())
        check_repeats(self.config, allows_one_start=self.allows_one_start)

    def check_trained_score(self, run: str) -> None:
        """Refuse a deciding total that training has never counted."""
        key = self.config.environment.score_metric
        if self.config.environment.metrics.get(key or "") == "total" and not self._has_counted(run):
            raise ConfigurationError(
                f"environment.score_metric: cannot rank the runs, since {key!r} was missing or 0 in the "
                "infos of every training episode"
            )

    def _has_counted(self, run: str) -> bool:
        from camac_dra.training.evaluation.third_party.repeats import stored_metrics

        curves = stored_metrics(run).get("curves", {})
        return any(curves.get(f"{INFO}{self.config.environment.score_metric}", ()))

    def check_payoff(self, episodes: Sequence[Mapping[str, float]]) -> None:
        """Look for a payoff beyond ``max_episode_length``, if all ``episodes`` were cut off."""
        from camac_dra.training.evaluation.third_party.own_end import check_payoff

        check_payoff(self.config.environment, episodes)

    def describe_cut_off(self, episodes: Sequence[Mapping[str, float]], name: str) -> str | None:
        """Return a warning if ``episodes`` were cut off, unless the environment seems endless."""
        from camac_dra.training.evaluation.third_party.own_end import find_cut_off

        factory = ThirdPartyFactory.of(self.config.environment)
        cut_off = find_cut_off(factory, len(cut_off_shares(episodes)), len(episodes))
        return cut_off.text(name) if cut_off is not None and cut_off.has_own_end else None

    def make_check_env(self, number: int) -> ThirdPartyEnvironment:
        """Return an instance with an index that training and evaluation leave free."""
        problem = self.config.environment
        # The other metrics may be timings.
        deciding = {} if problem.score_metric is None else {problem.score_metric: "total"}
        factory = replace(ThirdPartyFactory.of(problem), metrics=deciding)
        return factory(1, 0, autoreset=False, pool=factory.make_pool(True, placements=CHECKS[number:]))

    def random_actions(self, env: Any) -> Iterator[np.ndarray]:
        """Yield random actions that respect the masks."""
        from camac_dra.training.evaluation.third_party.random_play import RandomPolicy

        return map(RandomPolicy().actions_in, repeat(env))

    def reported_score(self, env: Any) -> np.ndarray:
        """Return the sums of ``environment.score_metric`` so far."""
        return env.info_metrics.running_sums().ravel()

    def takes_indices(self) -> bool:
        """Return whether the factory takes an ``EnvContext``."""
        return ThirdPartyFactory.of(self.config.environment).takes_indices

    def prepared_checks(self, earlier: Sequence[EarlierTraining]) -> AbstractContextManager[None]:
        """Look for repeats now, if that takes instances with the indices of training's."""
        from camac_dra.training.evaluation.third_party.repeats import prepared_audits

        return prepared_audits(self.config, earlier)

    def plan_score(
        self, policy: RequestPolicy, num_episodes: int, seed: int, champion: Champion | None
    ) -> Planned[tuple[dict[str, float], float]]:
        """Score a policy by ``environment.score_metric``, or else by its `team_score`."""
        planned = self._plan_metrics(self._trained(policy), num_episodes, seed, champion)

        def result() -> tuple[dict[str, float], float]:
            metrics = planned()
            score = metrics.pop("score") if "score" in metrics else self._team_score(metrics, "avg_reward")
            metrics = with_metric_score(metrics, self.config.environment)
            return metrics, metrics.get(METRIC_SCORE, score)

        return result

    def return_score(self, metrics: Mapping[str, Any]) -> float | None:
        """Return the `team_score`, unless a metric or the games against random play decide."""
        has_returns = metrics.keys() >= {"avg_reward", "return_per_agent"}
        if not has_returns or METRIC_SCORE in metrics or "against_random" in metrics:
            return None
        return self._team_score(metrics, "avg_reward")

    def training_score(self, metrics: Mapping[str, float]) -> float | None:
        """Return the `team_score` of an iteration's episodes, or None if none ended."""
        return self._team_score(metrics, "reward") if "return_per_agent" in metrics else None

    def _team_score(self, metrics: Mapping[str, float], team_key: str) -> float:
        return team_score(metrics[team_key], metrics["return_per_agent"], self._num_agents)

    @cached_property
    def _num_agents(self) -> int:
        return third_party_sizes(self.config.environment).agents

    @property
    def _isolates_episodes(self) -> bool:
        """Whether episodes must match the baselines' or any process's, or would all be the first one."""
        from camac_dra.training.evaluation.third_party.repeats import plays_a_sequence

        training = self.config.training
        is_required = self.isolated or is_spread(training.num_samplers)
        return is_required or plays_a_sequence(self.config.environment, training.evaluation_episodes)

    def describe(self) -> str:
        """Return the factory, and the id or scenario among its options."""
        environment = self.config.environment
        name = environment.factory_options.get("id") or environment.factory_options.get("scenario")
        return f"of {environment.factory}" + (f" ({name})" if name else "")

    def compare(
        self, policy: RequestPolicy, heuristics: Sequence[str], run: str, learning: RequestPolicy | None
    ) -> ThirdPartyComparison:
        """Compare a policy with random actions, ``environment.baselines`` and its starting weights."""
        from camac_dra.training.evaluation.third_party.comparison import compare_third_party
        from camac_dra.training.evaluation.third_party.repeats import episodes_per_instance

        training = self.config.training
        trained_with = training_config(policy) or self.config
        comparison = compare_third_party(
            self._trained(policy),
            self._tested,
            training.evaluation_episodes,
            training.evaluation_seed,
            with_starting_weights(policy),
            partial(self._audit, trained_with, run),
            self._pretrained(policy, run),
            episodes_per_instance(trained_with, run),
        )
        missing = comparison.unreported().get(self.config.environment.score_metric or "")
        if missing and not self._has_counted(run):  # or it is rare
            raise ConfigurationError(f"environment.score_metric: cannot rank the policies. {missing}")
        return comparison

    @staticmethod
    def _pretrained(policy: RequestPolicy, run: str) -> JointPolicy | None:
        """Return the agents before adapting, if any. If they cannot be loaded, warn of the missing row."""
        from camac_dra.training.initial_agents import pretrained_policy

        try:
            return pretrained_policy(policy, run)
        except CamacError as error:
            warn_once(f"{PRETRAINED} is left out: {error}")
            return None

    def audit(self) -> DataAudit:
        """Play the beginnings of the test and training episodes, to find repeats."""
        return self._audit(self.config, None)

    def _audit(self, training: Config, run: str | None) -> DataAudit:
        from camac_dra.training.evaluation.third_party.repeats import audit_test

        return audit_test(self.config, training, run)

    def _adjective(self) -> str:
        return UNAUDITED.adjective  # no audit proves these episodes held out

    def baselines(self) -> dict[str, Any]:
        """Evaluate random actions and ``environment.baselines``."""
        from camac_dra.training.evaluation.third_party.comparison import run_third_party_baselines

        training = self.config.training
        results = run_third_party_baselines(
            self._tested, training.evaluation_episodes, training.evaluation_seed
        )
        rows = [
            {"name": row.name, "measures": with_metric_score(row.means(), self.config.environment)}
            for row in results
        ]
        return {"optimum": None, "rows": rows}

    def describe_baselines(self, heuristics: Sequence[str]) -> str:
        """Return the names of the baselines."""
        return " and ".join(filter(None, [", ".join(self.config.environment.baselines), "random actions"]))

    def record_video(self, policy: JointPolicy) -> bytes:
        """Render an episode in which ``policy`` controls all agents."""
        from camac_dra.training.evaluation.third_party.video import record_episode

        return record_episode(policy, self._tested, self.config.training.evaluation_seed)

    @property
    def _tested(self) -> EnvironmentConfig:
        """The environment of the test episodes."""
        return self.variant(self.config.held_out()).config.environment

    def _plan_metrics(
        self, policy: JointPolicy, num_episodes: int, seed: int, champion: Champion | None
    ) -> Planned[dict[str, float]]:
        """Plan the mean metrics of a policy, with a ``score`` unless that is its return."""
        from camac_dra.training.evaluation.third_party.rows import PolicyRow

        factory = ThirdPartyFactory.of(self.config.environment)
        episodes = PolicyRow(factory, num_episodes, seed, policy, self._isolates_episodes).plan()
        return lambda: episodes().means()

    @staticmethod
    def _trained(policy: RequestPolicy) -> JointPolicy:
        """Return ``policy``, or reject it if it is a heuristic, which needs the allocation problem."""
        from camac_dra.models.acting import JointPolicy

        if not isinstance(policy, JointPolicy):
            raise ConfigurationError(
                f"--policy: {policy.name} cannot be used with environment.factory. Evaluate a --checkpoint "
                "instead; its table includes random actions"
            )
        return policy


def _is_competitive(config: Config, team: PolicyMapping | None) -> bool:
    """Return whether agents that hear each other have opponents."""
    from camac_dra.training.evaluation.third_party.sides import find_sides, trains_as_team

    if team is not None:
        return team.channel.competitive
    problem = config.environment
    return problem.observes_neighbours and not trains_as_team(config) and bool(find_sides(problem))


def _graph(
    config: Config, env: ThirdPartyEnvironment, competitive: bool, team: PolicyMapping | None
) -> tuple[LinkTable, ChannelModel] | tuple[None, None]:
    """Return the `communication_graph`, unless the network reads none or observations hold rows already."""
    from camac_dra.environment.third_party.neighbours import check_can_hear, communication_graph

    problem = config.environment
    space = env.single_observation_space
    if not problem.observes_neighbours:
        return None, None
    if env.shows_rows and len(space.shape) == 2:
        for name in (*GRAPH_SETTINGS, *CHANNEL_SETTINGS):
            if problem.value_at(name) != problem.default_at(name):
                warn_once(f"environment.{name}: has no effect, because the observations are rows already")
        return None, None
    check_can_hear(env, f"model.type: {config.model.type!r}")
    if team is not None and team.neighbours is not None and list(team.agent_ids) == env.agent_ids:
        return team.neighbours, team.channel
    return communication_graph(problem, env.agent_ids, competitive)


def _adds_agent_ids(config: Config, env: ThirdPartyEnvironment, neighbours: LinkTable | None) -> bool:
    from camac_dra.models.factory import has_network_class

    if neighbours is not None:
        return config.rows_have_ids
    shape = env.single_observation_space.shape
    keeps_axes = len(shape) > 1 and (env.shows_rows or has_network_class(config.model))
    if config.training.agent_ids is None:
        num_policies = {"shared": 1, "by_group": len(set(env.agent_groups)), "per_agent": len(env.agent_ids)}
        return not keeps_axes and num_policies[config.training.policies] < len(env.agent_ids)
    if config.training.agent_ids and keeps_axes:
        raise ConfigurationError(
            f"training.agent_ids: cannot be true, because observations keep their shape {shape} with "
            f"model.type {config.model.type!r}. Use training.policies per_agent instead"
        )
    return config.training.agent_ids
