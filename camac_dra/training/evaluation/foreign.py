"""Evaluation in third-party environments, against random actions and user-supplied baselines.

Axes: B parallel environments, K metrics, N agents.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import replace
from typing import Any, Protocol

import numpy as np

from camac_dra.environment.foreign import ForeignFactory, ThirdPartyEnvironment
from camac_dra.environment.foreign.baselines import Baseline
from camac_dra.environment.foreign.processes import spare_processes
from camac_dra.environment.vector_api import StepResult
from camac_dra.models.acting import JointPolicy
from camac_dra.training.evaluation.progress import begin_stage, expect_stages
from camac_dra.training.evaluation.random_play import RANDOM, RandomActions, RandomPolicy
from camac_dra.training.evaluation.reuse import (
    close_kept_instances,
    evaluation_environment,
    is_repeatable,
    reused_instances,
)
from camac_dra.training.evaluation.score_metric import ScoreMetric
from camac_dra.training.evaluation.third_party_result import EpisodeReturns, ForeignComparison
from camac_dra.training.evaluation.verdict import UNTRAINED
from camac_dra.training.global_generators import preserved_global_generators
from camac_dra.utils.config.config_loader import import_callable
from camac_dra.utils.config.requirements import MAX_EVALUATION_ENVS
from camac_dra.utils.config.validation import warn_once
from camac_dra.utils.errors import ActionError, ConfigurationError, check_integer
from camac_dra.utils.schema import EnvironmentConfig

MAX_BATCHED_EPISODES = 1024  # that a batched simulator runs at once


class BatchPolicy(Protocol):
    """Selects the actions of all agents in a vector environment, as a `JointPolicy` does."""

    name: str

    def seed(self, seed: int) -> None:
        """Seed the generator that samples actions."""

    def begin(self, env: Any) -> None:
        """Prepare for new episodes."""

    def actions_in(self, env: Any) -> np.ndarray:
        """Return the actions (B, N, ...) in the common action space."""


@preserved_global_generators()
def run_policy(
    policy: BatchPolicy, factory: ForeignFactory, num_episodes: int, seed: int, *, isolated: bool = True
) -> EpisodeReturns:
    """Run a policy for ``num_episodes`` episodes; a trained one acts in its ``action_mode``.

    ``seed`` determines both the episodes and any sampled actions. Given the same ``seed``, `run_baseline`
    runs the same episodes, because both functions draw the episode seeds in order from the same sequence.
    Without ``isolated``, which is faster, that holds only if the episode's seed reaches all its randomness.

    Raises:
        ConfigurationError: the environment cannot be created, or ``num_episodes`` is below 1.
    """
    check_integer("num_episodes", num_episodes, 1, ConfigurationError)
    env = evaluation_environment(factory, _batch_size(factory, num_episodes), seed, isolated=isolated)
    policy.seed(seed)
    return _run_episodes(
        policy.name, env, num_episodes, lambda: env.step(policy.actions_in(env)), policy.begin
    )


def _batch_size(factory: ForeignFactory, num_episodes: int) -> int:
    limit = MAX_BATCHED_EPISODES if factory.batched else MAX_EVALUATION_ENVS
    return math.ceil(num_episodes / math.ceil(num_episodes / limit))


@preserved_global_generators()
def run_baseline(
    name: str,
    baseline: Baseline,
    factory: ForeignFactory,
    num_episodes: int,
    seed: int,
    side: np.ndarray | None = None,
) -> EpisodeReturns:
    """Run a baseline function on the same episodes as `run_policy`.

    The episodes run sequentially, so the function may keep state, unless they have their own processes.
    In a batched simulator, it gets and returns
    a batch for each agent instead. If the mask ``side`` (N,) is given, the other agents act at random.

    Raises:
        ConfigurationError: the environment or the function fails, or ``num_episodes`` is below 1.
        ActionError: the function returns invalid actions.
    """
    check_integer("num_episodes", num_episodes, 1, ConfigurationError)
    num_envs = _batch_size(factory, num_episodes) if factory.batched else 1
    is_random = isinstance(baseline, RandomActions)
    if is_random:
        env = evaluation_environment(factory, num_envs, seed, isolated=True)
    else:  # it may read or change anything in the simulator
        close_kept_instances()
        env = factory(num_envs, seed, autoreset=False, isolated=True)
    opponent = RandomPolicy()
    opponent.seed(seed)

    def step() -> StepResult:
        if is_random:  # its generators must outlast the process of an episode
            actions: Any = baseline(*env.own_views()[0])
        else:
            actions = env.call_baseline(name, baseline)
        if side is not None and isinstance(actions, Mapping):
            random_actions = opponent.actions_in(env)
            for index in np.flatnonzero(~side).tolist():
                own = env.spaces.own_array(index, random_actions[:, index])
                actions = {**actions, env.spaces.names[index]: own if factory.batched else own[0]}
        try:
            return env.step_own([actions])
        except (ActionError, ConfigurationError) as error:
            raise type(error)(f"baseline {name!r}: {error}") from error

    return _run_episodes(name, env, num_episodes, step)


def _run_episodes(
    name: str,
    env: ThirdPartyEnvironment,
    num_episodes: int,
    step: Callable[[], StepResult],
    begin: Callable[[ThirdPartyEnvironment], None] | None = None,
) -> EpisodeReturns:
    """Run ``num_episodes`` episodes of a policy or baseline, and return the returns and episode lengths.

    The episodes run in batches of ``env.num_envs``. The callback ``begin`` is called at the start of each
    batch. The callback ``step`` must select the actions and advance all environments by one step. ``env`` is
    closed at the end.
    """
    returns = []
    steps = []
    metrics = []
    with closing(env):
        for _ in range(math.ceil(num_episodes / env.num_envs)):
            env.reset()
            if begin is not None:
                begin(env)
            batch_returns = np.zeros(env.present.shape)  # (B, N)
            was_active = np.zeros(env.present.shape, bool)  # (B, N)
            lengths = np.zeros(env.num_envs, int)  # (B,)
            while env.present.any():
                result = step()
                batch_returns += result.rewards
                was_active |= result.active | (result.rewards != 0.0)
                lengths += result.active.any(axis=1)
            returns.append(np.where(was_active, batch_returns, np.nan))
            steps.append(lengths)
            metrics.append(env.info_metrics.by_agent.copy())  # (B, K, N)
    return EpisodeReturns(
        name,
        list(env.agent_ids),
        np.concatenate(returns)[:num_episodes],
        np.concatenate(steps)[:num_episodes],
        dict(zip(env.info_metrics.keys, np.concatenate(metrics)[:num_episodes].swapaxes(0, 1), strict=True)),
    )


@reused_instances()
def compare_foreign(
    policy: JointPolicy,
    problem: EnvironmentConfig,
    episodes: int,
    seed: int,
    untrained: JointPolicy | None = None,
) -> ForeignComparison:
    """Compare the policy with random actions, the baselines and ``untrained`` agents, on the same episodes.

    Raises:
        ConfigurationError: a baseline cannot be imported.
    """
    expect_stages(2 + (untrained is not None))
    load_baselines(problem)  # a wrong path is reported at once
    factory = ForeignFactory.of(problem)
    begin_stage(policy.name)
    trained = run_policy(policy, factory, episodes, seed)
    controls = []
    if untrained is not None:
        begin_stage(UNTRAINED)
        controls.append(replace(run_policy(untrained, factory, episodes, seed), name=UNTRAINED))
    begin_stage("baselines")  # last, so that the trained policy gets new instances
    rows = [trained, *run_foreign_baselines(problem, episodes, seed), *controls]
    if not factory.batched and not is_repeatable(factory, seed):
        warn_once(
            f"environment.factory: {problem.factory} gives different episodes for the same seed and actions, "
            "so the rows of the comparison play different episodes. Derive its randomness from reset()'s "
            "seed, and keep its state in the instance, not in its class or module"
        )
    return ForeignComparison(rows, episodes, seed, policy.action_mode, ScoreMetric.of(problem))


@spare_processes()
def run_foreign_baselines(problem: EnvironmentConfig, episodes: int, seed: int) -> list[EpisodeReturns]:
    """Run random actions and the baselines of ``problem`` on the same episodes as `run_policy`.

    Raises:
        ConfigurationError: a baseline cannot be imported.
    """
    baselines = load_baselines(problem)
    factory = ForeignFactory.of(problem)
    if factory.batched:
        random_play = run_policy(RandomPolicy(), factory, episodes, seed)
    else:
        random_play = run_baseline(RANDOM, RandomActions(seed), factory, episodes, seed)
    return [
        random_play,
        *(run_baseline(name, rule, factory, episodes, seed) for name, rule in baselines.items()),
    ]


def load_baselines(problem: EnvironmentConfig) -> dict[str, Baseline]:
    """Import the baselines of ``problem``, and return them by name."""
    return {
        path.rpartition(".")[2]: import_callable(path, "environment.baselines") for path in problem.baselines
    }
