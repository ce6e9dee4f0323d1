"""How good policies are in somebody else's environment, beside random actions and the user's baselines.

Axes: E episodes, N agents.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable, Hashable, Mapping
from contextlib import closing
from dataclasses import dataclass
from typing import Any

import numpy as np
from gymnasium import spaces

from camac_dra.environment.foreign import ForeignFactory, ForeignVectorEnvironment, draw_seed, group_of
from camac_dra.environment.foreign.spaces import possible_actions
from camac_dra.environment.vector_api import StepResult
from camac_dra.models.acting import JointPolicy, mode_notes
from camac_dra.training.evaluation.result import ComparisonResult
from camac_dra.utils.config.config_loader import import_callable
from camac_dra.utils.config.requirements import MAX_EVALUATION_ENVS
from camac_dra.utils.errors import ActionError, ConfigurationError, check_whole
from camac_dra.utils.reporting.statistics import Interval, stratified_bootstrap_interval
from camac_dra.utils.schema import EnvironmentConfig
from camac_dra.utils.schema.model import MOST_LIKELY

# Takes the environment as its author made it and what each agent observes, and also their infos if it has an
# argument ``infos``; returns what each agent does.
Baseline = Callable[..., Mapping[Hashable, Any]]


@dataclass(frozen=True)
class Played:
    """What became of one policy in E episodes."""

    name: str
    agent_ids: list[str]  # N
    returns: np.ndarray  # (E, N) undiscounted, NaN where the agent took no part
    steps: np.ndarray  # (E,)

    @property
    def per_agent(self) -> np.ndarray:
        """(E,) mean return of the agents that took part."""
        return np.nanmean(self.returns, axis=1)

    @property
    def reward(self) -> np.ndarray:
        """(E,) sum of the agents' returns."""
        return np.nansum(self.returns, axis=1)

    def by_kind(self) -> dict[str, float]:
        """Return the mean return by agent name without its number, such as adversary or agent."""
        import pandas as pd  # slow to load, and training does not need it

        returns = pd.DataFrame(self.returns, columns=[group_of(agent_id) for agent_id in self.agent_ids])
        means = returns.melt().groupby("variable", sort=False)["value"].mean()
        return {str(kind): float(mean) for kind, mean in means.items()}

    def means(self) -> dict[str, float]:
        """Return ``avg_reward`` and ``std_reward`` of the sum over agents, and the mean ``return_per_agent``
        and ``steps``.
        """
        return {
            "avg_reward": float(self.reward.mean()),
            "std_reward": float(self.reward.std()),
            "return_per_agent": float(self.per_agent.mean()),
            "steps": float(self.steps.mean()),
        }


def play_policy(policy: JointPolicy, factory: ForeignFactory, num_episodes: int, seed: int) -> Played:
    """Play E episodes with a trained policy, in its ``action_mode``; ``seed`` also fixes sampled actions.

    Episode i starts from the i-th seed that a generator seeded with ``seed`` draws, as in `play_baseline`.

    Raises:
        ConfigurationError: the environment cannot be made, or ``num_episodes`` is below 1.
    """
    check_whole("num_episodes", num_episodes, 1, ConfigurationError)
    rounds = math.ceil(num_episodes / MAX_EVALUATION_ENVS)
    copies = math.ceil(num_episodes / rounds)
    env = factory(copies, seed, autoreset=False)
    if isinstance(policy, JointPolicy):
        policy.seed(seed)
    return _play(policy.name, env, num_episodes, lambda: env.step(policy.actions_in(env)), policy.begin)


def play_baseline(
    name: str, baseline: Baseline, factory: ForeignFactory, num_episodes: int, seed: int
) -> Played:
    """Play the episodes that `play_policy` plays with a function of environment and observations.

    The episodes are played one after the other, so that the function may keep state.

    Raises:
        ConfigurationError: the environment or the function fails, or ``num_episodes`` is below 1.
        ActionError: the function returns actions that do not fit.
    """
    check_whole("num_episodes", num_episodes, 1, ConfigurationError)
    env = factory(1, seed, autoreset=False)
    (copy,) = env.copies
    wants_infos = "infos" in inspect.signature(baseline).parameters

    def step() -> StepResult:
        more = {"infos": copy.infos} if wants_infos else {}
        try:
            actions = baseline(copy.env, copy.observations, **more)
        except Exception as error:  # whatever somebody else's code raises
            raise ConfigurationError(
                f"baseline {name!r} must take (env, observations) and return actions by agent, but raised "
                f"{type(error).__name__}: {error}"
            ) from error
        try:
            return env.step_own([actions])
        except (ActionError, ConfigurationError) as error:
            raise type(error)(f"baseline {name!r}: {error}") from error

    return _play(name, env, num_episodes, step)


def _play(
    name: str,
    env: ForeignVectorEnvironment,
    num_episodes: int,
    step: Callable[[], StepResult],
    begin: Callable[[ForeignVectorEnvironment], None] | None = None,
) -> Played:
    """Play E episodes, B at a time, and close the environment: the one loop behind every row.

    ``step`` decides and advances all copies, and ``begin`` is called when episodes start.
    """
    returns = []
    steps = []
    with closing(env):
        for _ in range(math.ceil(num_episodes / env.num_envs)):
            env.reset()
            if begin is not None:
                begin(env)
            earned = np.zeros(env.present.shape)  # (B, N)
            took_part = np.zeros(env.present.shape, bool)  # (B, N)
            lengths = np.zeros(env.num_envs, int)  # (B,)
            while env.present.any():
                result = step()
                earned += result.rewards
                took_part |= result.active
                lengths += result.active.any(axis=1)
            returns.append(np.where(took_part, earned, np.nan))
            steps.append(lengths)
    return Played(
        name,
        list(env.agent_ids),
        np.concatenate(returns)[:num_episodes],
        np.concatenate(steps)[:num_episodes],
    )


class RandomActions:
    """Every agent draws from its own action space: a `Baseline`."""

    def __init__(self, seed: int) -> None:
        self._seeds = np.random.default_rng(seed)
        self._spaces: dict[Hashable, Any] = {}

    def __call__(
        self, env: Any, observations: Mapping[Hashable, Any], infos: Mapping[Hashable, Any] | None = None
    ) -> dict[Hashable, Any]:
        """Return an action for each agent that is there, a possible one where there is a mask."""
        for agent in env.agents:
            if agent not in self._spaces:
                self._spaces[agent] = env.action_space(agent)
                self._spaces[agent].seed(draw_seed(self._seeds))
        return {
            agent: self._draw(agent, observations.get(agent), (infos or {}).get(agent))
            for agent in env.agents
        }

    def _draw(self, agent: Hashable, seen: Any, info: Any) -> Any:
        space = self._spaces[agent]
        possible = None if isinstance(space, spaces.Box) else possible_actions(agent, space, seen, info)
        if possible is None:
            return _sample(space)
        drawn = [space.np_random.choice(np.flatnonzero(part)) for part in possible]
        return (np.reshape(drawn, space.shape) + space.start).astype(space.dtype)[()]


def _sample(space: Any) -> Any:
    """Return a random action, also of a Box whose range overflows Gymnasium's own sampling."""
    try:
        with np.errstate(over="raise", invalid="raise"):
            return space.sample()
    except (ArithmeticError, ValueError):
        share = space.np_random.random(space.shape)
        return (1.0 - share) * space.low + share * space.high


RANDOM = "random"
NOTES = "Returns are undiscounted and of the agents that took part; team is their sum."
_BOOTSTRAP_SEED = 0


@dataclass(frozen=True)
class ForeignVerdict(ComparisonResult):
    """How a trained policy fares beside others on the same episodes; the trained one comes first."""

    rows: list[Played]
    num_episodes: int
    seed: int
    action_mode: str = MOST_LIKELY  # of the trained policy

    def evaluation(self) -> dict[str, Any]:
        """Return the ``evaluation`` part of ``metrics.json``."""
        trained = self.rows[0]
        return {**trained.means(), "success_rate": None, "episodes": self.num_episodes, "seed": self.seed}

    def to_dict(self) -> dict[str, Any]:
        """Return the comparison as plain values, for JSON."""
        import pandas as pd

        return {
            "num_episodes": self.num_episodes,
            "seed": self.seed,
            "action_mode": self.action_mode,
            "rows": [
                {
                    "name": row.name,
                    "return_per_agent": vars(mean_interval(row)),
                    "by_agent": pd.DataFrame(row.returns, columns=row.agent_ids).mean().to_dict(),
                    "reward": float(row.reward.mean()),
                    "steps": float(row.steps.mean()),
                }
                for row in self.rows
            ],
        }

    def caption(self) -> str:
        """Return the text under the table."""
        return "\n".join([NOTES, *mode_notes(self.action_mode)])

    def cells(self) -> tuple[list[str], list[list[str]]]:
        """Return the headings of the table, and its rows."""
        kinds = [row.by_kind() for row in self.rows]
        shown = list(kinds[0]) if len(kinds[0]) > 1 else []
        rows = [
            [
                row.name,
                str(mean_interval(row)),
                *("–" if np.isnan(own[kind]) else f"{own[kind]:.2f}" for kind in shown),
                f"{row.reward.mean():.2f}",
                f"{row.steps.mean():.1f}",
            ]
            for row, own in zip(self.rows, kinds, strict=True)
        ]
        return ["policy", "return per agent [95 %]", *shown, "team", "steps"], rows


def judge_foreign(
    policy: JointPolicy, problem: EnvironmentConfig, episodes: int, seed: int
) -> ForeignVerdict:
    """Play the same episodes with the policy, with random actions and with the baselines of ``problem``.

    Raises:
        ConfigurationError: a baseline cannot be imported.
    """
    others = play_baselines(problem, episodes, seed)
    trained = play_policy(policy, ForeignFactory.of(problem), episodes, seed)
    return ForeignVerdict([trained, *others], episodes, seed, policy.action_mode)


def play_baselines(problem: EnvironmentConfig, episodes: int, seed: int) -> list[Played]:
    """Play the episodes of `play_policy` with random actions and with the baselines of ``problem``.

    Raises:
        ConfigurationError: a baseline cannot be imported.
    """
    baselines: dict[str, Baseline] = {RANDOM: RandomActions(seed)}
    baselines |= {
        path.rpartition(".")[2]: import_callable(path, "environment.baselines") for path in problem.baselines
    }
    factory = ForeignFactory.of(problem)
    return [play_baseline(name, rule, factory, episodes, seed) for name, rule in baselines.items()]


def mean_interval(*runs: Played) -> Interval:
    """Return the mean return per agent and its bootstrap interval: over runs, stratified by episode, or over
    the episodes of one run.
    """
    scores = np.stack([run.per_agent for run in runs])  # (M, E)
    rng = np.random.default_rng(_BOOTSTRAP_SEED)
    return stratified_bootstrap_interval(scores if len(runs) > 1 else scores[0], rng, statistic=np.mean)
