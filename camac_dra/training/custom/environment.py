"""Trains and evaluates directly on the user's environment object when it cannot be vectorised."""

import copy
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np

from camac_dra.config.schema import Config
from camac_dra.environment.adapters.dicts import Environment
from camac_dra.environment.adapters.sequential import SequentialEnvironment
from camac_dra.environment.rewards.metrics import Totals
from camac_dra.environment.rewards.objective import Objective
from camac_dra.environment.rewards.reward import switched_shares
from camac_dra.environment.state import StepOutcome
from camac_dra.environment.step import Step
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.training.algorithm import ArrayAlgorithm
from camac_dra.training.algorithms.learner import Learner
from camac_dra.training.custom.overrides import find_core_change
from camac_dra.training.evaluation.episodes import EvaluationResult
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.time_limit import check_time_left


class SequentialAlgorithm(ArrayAlgorithm):
    """Trains directly on the user's environment, running a batch of complete episodes per iteration."""

    def __init__(self, config: Config, env: Environment, learner: Learner) -> None:
        """Set up training on ``env``.

        ``config`` must specify one environment, no workers, and fragments of complete episodes.
        """
        length = config.environment.max_episode_length
        num_episodes = learner.sampled(config)[1] // length
        self._credit = _TrainingCredit(env.core, config.training.deferral_price, config.training.switch_cost)
        self._env = SequentialEnvironment(env, num_episodes, length, self._credit.assign)
        super().__init__(config, lambda num_envs, seed: self._env, learner)

    def train(self) -> dict[str, Any]:
        """Run a new batch of episodes, train on them, and return metrics as `ArrayAlgorithm.train` does."""
        assert self.env_runner is not None
        self.env_runner.reset_episodes(self.counters.iterations)
        with self._credit.recording():
            result = super().train()
        self.counters.env_steps -= self._env.idle_steps
        return result


class _TrainingCredit:
    """Applies credit assignment to the rewards used for training, without exposing it to the user's code.

    The user's environment has a ``step`` method, which may override the built-in one. That method always sees
    the raw rewards, meaning the rewards before credit assignment.

    As long as ``step`` returns the raw rewards unchanged, agents learn from the credit-assigned rewards. An
    environment subclass that only adds logging therefore gives the same training results as its base class.
    Once ``step`` has changed a reward, agents learn from the rewards that ``step`` returns from then on.
    """

    def __init__(self, core: VectorEnvironment, deferral_price: float | None, switch_cost: float) -> None:
        self._core = core
        self._deferral_price = deferral_price
        self._switch_cost = switch_cost
        self._core_rewards: np.ndarray | None = None  # (N,) the core's rewards in its last step
        self._credited = np.zeros(core.num_agents)  # (N,) those rewards after credit assignment
        self._changed = False

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record the rewards that the vector environment computes inside a ``with`` block."""
        self._rewarder = self._core.rewarder
        stand_in: Any = copy.copy(self._rewarder)
        stand_in.rewards = self._rewards
        self._core.rewarder = stand_in
        try:
            yield
        finally:
            self._core.rewarder = self._rewarder

    def assign(self, returned: np.ndarray) -> np.ndarray:
        """Return the credited rewards (N,), or ``returned`` if the user's ``step`` has ever changed one."""
        self._changed |= self._core_rewards is None or not np.array_equal(returned, self._core_rewards)
        return returned if self._changed else self._credited

    def _rewards(
        self, step: Step, played: StepOutcome, objective: Objective, earned: np.ndarray, totals: Totals
    ) -> Any:
        result = self._rewarder.rewards(step, played, objective, earned, totals)
        self._core_rewards = result[0][0].copy()
        if self._changed:
            return result
        crediting = copy.copy(self._rewarder)
        if crediting.credit == "individual":
            crediting.credit = self._core.config.credit or "marginal"
        if self._deferral_price is not None and not objective.defers:
            objective = objective.deferring(step.state.weights, self._deferral_price)
            earned = objective.values(step.state.price, played.resolution.grants, played.outcome)
        credited = crediting.rewards(step, played, objective, earned, copy.deepcopy(totals))[0]
        switched = switched_shares(
            step.state.last_grant, played.resolution.grants, self._core.constraints.unit
        )
        self._credited = credited[0] - self._switch_cost * switched[0].sum(axis=1)
        return result


def evaluate_sequentially(
    policy: JointPolicy, env: Environment, num_episodes: int, seed: int
) -> EvaluationResult:
    """Run the first ``num_episodes`` episodes after ``env.reset(seed)``, and return their metrics.

    Raises:
        OutOfTimeError: the current time limit expired.
    """
    vector_env = SequentialEnvironment(env, num_episodes, env.core.episode_length)
    rewarder = env.core.rewarder
    credit = rewarder.credit
    rewarder.credit = "individual"  # evaluation reports rewards before credit assignment
    episodes: list[dict[str, float]] = []
    try:
        vector_env.reset(seed)
        policy.seed(seed)
        policy.begin(vector_env)
        while len(episodes) < num_episodes:
            result = vector_env.step(policy.actions_in(vector_env))
            policy.forget(result.done)
            episodes += result.episodes
            check_time_left()
    finally:
        rewarder.credit = credit
    metrics = {name: np.array([episode[name] for episode in episodes]) for name in episodes[0]}
    return EvaluationResult(name=policy.name, decides="alone", episodes=metrics)


@contextmanager
def held_out_data(core: VectorEnvironment) -> Iterator[None]:
    """Make a vector environment use the days or traces that are held out from training, during the block.

    Raises:
        ConfigurationError: there are such data, but ``core`` has a customised part.
    """
    held_out = core.config.held_out()
    if held_out == core.config:
        yield
    elif change := find_core_change(core):
        raise ConfigurationError(
            f"The held-out data need a new environment, which would not have your custom {change}. Create "
            "one from trainer.config.held_out(), customise it, and assign it to trainer.env"
        )
    else:
        other = VectorEnvironment(held_out, agreement=core.agreement, autoreset=False)
        other.topology = core.topology
        # Assigning env.core would not reach the environment inside a wrapper.
        contents = core.__dict__
        core.__dict__ = other.__dict__
        try:
            yield
        finally:
            core.__dict__ = contents
