"""Sampling: episodes of all copies of an environment, and who plays them.

Axes: T steps, B copies, N agents, D episodes that ended.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import torch

from camac_dra.environment.vector_api import StepResult, VectorMultiAgentEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.actor import Actor
from camac_dra.models.files import arrays_of, plain
from camac_dra.models.team import Team
from camac_dra.training.algorithms.learner import Fragment, Learner
from camac_dra.training.metrics import Counters
from camac_dra.utils.errors import ActionError, ConfigurationError, EpisodesLostError
from camac_dra.utils.machine import keep_freed_memory
from camac_dra.utils.schema import Config
from camac_dra.utils.time_limit import seconds_left

logger = logging.getLogger(__name__)

EnvironmentFactory = Callable[[int, int], VectorMultiAgentEnvironment]


class EpisodeManager:
    """Begins the episodes of an environment's copies, and lets a policy play them.

    Attributes:
        env: the environment.
        observations: (B, N, *shape) float32, upon which is decided next.
        earned: (B, N) what each agent was rewarded in the running episodes so far.
        returns: (D, N) the same of the episodes that ended with the last step.
    """

    def __init__(self, env: VectorMultiAgentEnvironment) -> None:
        """Manage the episodes of ``env``; they begin with `begin`."""
        self.env = env
        self.observations: np.ndarray | None = None
        self.earned: np.ndarray = np.zeros((env.num_envs, len(env.agent_ids)))
        self.returns = self.earned[:0]

    def begin(self, seed: int | None = None) -> np.ndarray:
        """Begin new episodes in all copies and return their observations (B, N, *shape)."""
        self.observations = self.env.reset(seed=seed)
        self.earned[:] = 0.0
        return self.observations

    def step(self, actions: np.ndarray) -> StepResult:
        """Advance all copies by one step; see `VectorMultiAgentEnvironment.step`.

        Raises:
            ActionError: `begin` was not called, or the actions do not fit.
        """
        if self.observations is None:
            raise ActionError("step: no episode is running; call begin() first")
        result = self.env.step(actions)
        self.observations = result.observations
        self.earned += result.rewards
        self.returns = self.earned[result.done]
        self.earned[result.done] = 0.0
        return result

    def play(
        self,
        policy: JointPolicy,
        steps: int,
        generator: torch.Generator,
        watch: Callable[[Any], Any],
    ) -> Fragment:
        """Let a policy decide in so many steps, fewer where time is up; return what happened.

        Its draws come from ``generator``; ``watch`` says what else of the environment is kept before a step.
        """
        head = policy.actors[0].head
        remembers = policy.actors[0].memory_size > 0
        memory = policy.remembered(self.env.num_envs).cpu().numpy().copy() if remembers else None
        observations = [self._seen()]
        masks = [self._possible()]
        decided = []
        seen = []
        results: list[StepResult] = []
        returns = [self.earned[:0]]
        forgotten: list[np.ndarray] = []
        while len(results) < steps and (not results or seconds_left() > 0.0):
            decided.append(policy.sample(observations[-1], generator, masks[-1]))
            seen.append(watch(self.env))
            results.append(self.step(head.to_environment(decided[-1][0])))
            returns.append(self.returns)
            if remembers:
                forgotten.append(results[-1].done[:, None] | policy.to_forget(results[-1].active))
                policy.forget(forgotten[-1])
            observations.append(self._seen())
            masks.append(self._possible())
        actions, log_probs = (torch.stack(column).numpy() for column in zip(*decided, strict=True))
        finals = [r.final_observations for r in results if r.final_observations is not None]
        final_masks = [r.final_masks for r in results if r.final_masks is not None]
        return Fragment(
            observations=torch.stack(observations).numpy(),
            actions=actions,
            log_probs=log_probs,
            rewards=np.stack([_rewards(result, head.by_component) for result in results], dtype=np.float32),
            terminated=np.stack([result.terminated for result in results]),
            active=np.stack([result.active for result in results]),
            done=np.stack([result.done for result in results]),
            final_observations=np.concatenate(
                [np.zeros((0, *observations[0].shape[1:]), np.float32), *finals]
            ),
            episodes=[episode for result in results for episode in result.episodes],
            returns=np.concatenate(returns),
            masks=None if masks[0] is None else torch.stack(masks).numpy(),
            final_masks=np.concatenate(final_masks) if final_masks else None,
            memory=memory,
            forgotten=np.stack(forgotten) if remembers else None,
            seen=tuple(seen),
        )

    def _seen(self) -> torch.Tensor:
        """Return a copy of the observations, which torch aligns: results of matrix products depend on that,
        and curves must not.
        """
        return torch.tensor(self.observations)

    def _possible(self) -> Any:
        """Return which actions are possible (B, N, O); None: all."""
        masks = getattr(self.env, "action_masks", None)
        return None if masks is None else torch.tensor(masks)


def _rewards(result: StepResult, by_resource: bool) -> np.ndarray:
    if not by_resource:
        return result.rewards
    if result.rewards_by_resource is None:
        raise ConfigurationError(
            "training.factored_credit: the environment must return rewards by resource, got none; see "
            "VectorEnvironment.set_rewards_by_resource"
        )
    return result.rewards_by_resource


class EnvRunner:
    """Plays an environment with the policies of a team, in this process or as a Ray actor.

    Draws come from generators of its own, seeded from ``training.seed`` and the worker's index, never from
    global ones.

    Attributes:
        env: the environment.
        env_seed: from which its episodes are drawn.
        policy: what decides.
        worker_index: 0 in the process that learns, from 1 in others.
    """

    def __init__(
        self,
        config: Config,
        factory: EnvironmentFactory,
        learner: type[Learner],
        team: Team,
        actors: Sequence[Actor],
        worker_index: int = 0,
    ) -> None:
        """Make the environment, and begin its first episodes.

        Args:
            config: the whole configuration.
            factory: ``factory(num_envs, seed)`` makes a vector environment.
            learner: what learns, which says how much is sampled, and what of it is kept.
            team: who acts, and which policy decides for whom.
            actors: a network for each policy, which are acted with and changed.
            worker_index: 0 in the process that learns, from 1 in others.
        """
        if worker_index:
            torch.set_num_threads(config.training.torch_threads)
            keep_freed_memory()
        self.policy = JointPolicy(actors, team)
        self.worker_index = worker_index
        self._team = team
        self._learner = learner
        self._seed = config.training.seed
        self._generator = torch.Generator()
        self._updates = -1  # that the weights have seen, -1: none came yet
        copies, self._steps = learner.sampled(config)
        self._draw_seeds(0)
        self.env = factory(copies, self.env_seed)
        self._episodes = EpisodeManager(self.env)
        self._cut = False
        self._episodes.begin(self.env_seed)

    def _draw_seeds(self, env_steps: int) -> None:
        """Draw seeds of the environment and of the actions, others after every number of steps."""
        entropy = [self._seed, self.worker_index, *([env_steps] if env_steps else [])]
        env_seed, action_seed = np.random.SeedSequence(entropy).generate_state(2)
        self.env_seed = int(env_seed)
        self._generator.manual_seed(int(action_seed))

    def reset_episodes(self, env_steps: int) -> None:
        """Begin new episodes after so many steps of the training, with draws that it did not see before."""
        self._draw_seeds(env_steps)
        self._episodes.begin(self.env_seed)
        self.policy.reset()

    def set_weights(self, weights: dict[str, Any], counters: Counters) -> None:
        """Act with what `Learner.acting_weights` returned when the training had come so far.

        Who gets its first weights in the middle of a training was restarted, and begins other episodes than
        at the first start.
        """
        for name, actor in zip(self._team.policies, self.policy.actors, strict=True):
            actor.load_acting_weights(weights[name])
        if self.worker_index and self._updates < 0 < counters.iterations:
            self.reset_episodes(counters.env_steps)
        self._updates = counters.iterations

    def sample(self, acting: tuple[dict[str, Any], Counters] | None = None) -> Fragment:
        """Step all copies as often as the learner wants, fewer times where time is up; return what happened.

        ``acting`` is what to `set_weights` before.
        """
        began = time.monotonic()
        if acting is not None:
            self.set_weights(*acting)
        if self._cut and self._learner.whole_episodes:
            self._episodes.begin()
            self.policy.reset()
        fragment = self._episodes.play(self.policy, self._steps, self._generator, self._learner.watch)
        self._cut = len(fragment.done) < self._steps  # since time was up
        fragment.worker_index = self.worker_index
        fragment.weights_version = self._updates
        fragment.seconds = time.monotonic() - began
        return fragment

    def stop(self) -> None:
        """Close the environment."""
        self.env.close()

    # State

    def get_sampling_state(self) -> dict[str, Any]:
        """Return what the next fragment depends on besides weights: plain values and tensors, for exact
        resume.
        """
        return plain(
            {
                "environment": self.env.get_state(),
                "observations": self._episodes.observations,
                "earned": self._episodes.earned,
                "memory": self.policy.memory,
                "cut": self._cut,
                "generator": self._generator.get_state(),
            }
        )

    def set_sampling_state(self, state: dict[str, Any]) -> None:
        """Continue exactly from what ``get_sampling_state`` returned.

        Where the environment cannot be brought back to where it was (somebody else's, that draws from more
        than its seed), its running episodes are given up and new ones begin, with a warning.
        """
        try:
            self.env.set_state(arrays_of(state["environment"]))
            self._episodes.observations = arrays_of(state["observations"])
            unknown = np.full_like(self._episodes.earned, np.nan)  # earlier versions did not say
            self._episodes.earned = arrays_of(state.get("earned", unknown))
            self.policy.memory, self._cut = plain(state["memory"]), bool(state["cut"])
        except EpisodesLostError as error:
            logger.warning("Running episodes begin anew: %s", error)
            self._episodes.begin()
        self._generator.set_state(state["generator"])
