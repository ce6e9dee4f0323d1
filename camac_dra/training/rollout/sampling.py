"""Collects fragments of experience by running policies in a vector environment.

Axes: T steps, B environments, N agents, D finished episodes.
"""

import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, replace
from typing import Any

import numpy as np
import torch

from camac_dra.cluster.work_time import WORK_CLOCK
from camac_dra.config.schema import Config
from camac_dra.environment.third_party.env_context import in_worker
from camac_dra.environment.vector_api import StepResult, VectorMultiAgentEnvironment
from camac_dra.environment.vector_environment import shuffle_instances, skip_played_instances
from camac_dra.migrations.stored_state import complete_sampling_state
from camac_dra.models.acting import JointPolicy
from camac_dra.models.actor import Actor
from camac_dra.models.files import tensors_to_arrays, to_plain
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.learner import Fragment, Learner, moved_steps
from camac_dra.training.metrics import Counters
from camac_dra.training.rollout.credit import Outcomes, RewardCredit, team_column
from camac_dra.training.rollout.monitors import ExperienceMonitor, RewardClipper
from camac_dra.utils.customisation import Fixed
from camac_dra.utils.errors import ActionError, ConfigurationError, EpisodesLostError
from camac_dra.utils.machine import keep_freed_memory, release_freed_memory
from camac_dra.utils.time_limit import seconds_left

logger = logging.getLogger(__name__)

EnvironmentFactory = Callable[[int, int], VectorMultiAgentEnvironment]

_RELEASED = np.empty(0)  # replaces the observations of the results that are kept until a fragment ends


class _Column:
    """An array that is filled step by step. Small arrays kept from every step would fragment the heap."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._length = 0
        self._rows: np.ndarray

    def append(self, row: np.ndarray) -> None:
        if not self._length:  # torch always aligns its memory in the same way
            self._rows = torch.from_numpy(row[:0]).new_empty(self._capacity, *row.shape).numpy()
        self._rows[self._length] = row
        self._length += 1

    def rows(self) -> np.ndarray:
        return self._rows[: self._length]


class EpisodeManager:
    """Starts episodes in a vector environment, and runs a policy in them.

    Attributes:
        env: the vector environment.
        observations: (B, N, *shape), the current observations.
        earned: (B, N) each agent's return so far in the running episodes.
        returns: (D, N) per-agent returns of the episodes that ended in the last step.
        credit: moves the rewards of absent agents to their actions; None if rewards stay in their steps.
    """

    env: Fixed[VectorMultiAgentEnvironment] = Fixed("Create a new EpisodeManager")

    def __init__(
        self,
        env: VectorMultiAgentEnvironment,
        *,
        gamma: float | None = 1.0,
        centralized_critic: bool = False,
        stored_features: slice | np.ndarray | None = None,
    ) -> None:
        """Wrap ``env``. Call `begin` to start the first episodes.

        `play` credits an absent agent's rewards to its latest action, discounted by ``gamma``. With None, it
        leaves them in the steps that paid them. A ``centralized_critic`` needs `Fragment.team_observations`.
        Fragments hold only the ``stored_features`` of each observation; see `Learner.stored_features`.
        """
        self.env = env
        self.credit = None if gamma is None else RewardCredit.of(env, gamma)
        self._centralized_critic = centralized_critic
        self._stored = slice(None) if stored_features is None else stored_features
        self.observations: np.ndarray | None = None
        self.earned: np.ndarray = np.zeros((env.num_envs, len(env.agent_ids)))
        self.returns = self.earned[:0]

    def begin(self, seed: int | None = None) -> np.ndarray:
        """Reset all environments, and return their observations (B, N, *shape)."""
        self.observations = self.env.reset(seed=seed)
        self.earned[:] = 0.0
        if self.credit is not None:
            self.credit.reset()
        return self.observations

    def step(self, actions: np.ndarray) -> StepResult:
        """Advance all environments by one step; see `VectorMultiAgentEnvironment.step`.

        Raises:
            ActionError: `begin` has not been called, or the actions are invalid.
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
        check: Callable[[Fragment], None] | None = None,
    ) -> Fragment:
        """Run a policy for ``steps`` steps, or until the time limit, and return the fragment.

        Actions are sampled with ``generator``. ``watch(env)`` is called before each step, and its results are
        stored in `Fragment.seen`. ``check`` may change the fragment before its rewards are credited.
        """
        head = policy.actors[0].head
        recurrent = policy.actors[0].memory_size > 0
        memories: list[np.ndarray] = []  # (B, N, M) before step 0, or each step if actions can be held
        current = self._copy_observations()
        observations, actions, log_probs = _Column(steps + 1), _Column(steps), _Column(steps)
        observations.append(current.numpy()[..., self._stored])
        masks = [self._action_masks()]
        states = [getattr(self.env, "states", None)]
        seen = []
        results: list[StepResult] = []
        returns = [self.earned[:0]]
        hidden_resets: list[np.ndarray] = []
        while len(results) < steps and (not results or seconds_left() > 0.0):
            if recurrent and (not memories or self.credit is not None):
                memories.append(policy.hidden_state(self.env.num_envs).cpu().numpy().copy())
            with policy.only_for(self.env.present if recurrent else None):
                action, log_prob = policy.sample(current, generator, masks[-1])
            actions.append(action.numpy())
            log_probs.append(log_prob.numpy())
            seen.append(watch(self.env))
            result = self.step(head.to_environment(action))
            rewards = _rewards(result, head.by_component)
            results.append(replace(result, observations=_RELEASED, rewards=rewards, info={}))
            returns.append(self.returns)
            release_freed_memory(len(results))
            if recurrent:
                cleared = policy.to_forget(result.active) | policy.restarting(self.env)
                hidden_resets.append(result.done[:, None] | cleared)
                policy.forget(hidden_resets[-1])
            current = self._copy_observations()
            observations.append(current.numpy()[..., self._stored])
            masks.append(self._action_masks())
            states.append(getattr(self.env, "states", None))
        finals = [r.final_observations for r in results if r.final_observations is not None]
        final_masks = [r.final_masks for r in results if r.final_masks is not None]
        final_states = [r.final_states for r in results if r.final_states is not None]
        fragment = Fragment(
            observations=observations.rows(),
            actions=actions.rows(),
            log_probs=log_probs.rows(),
            **vars(Outcomes.of(results)),
            final_observations=np.concatenate([current[:0].numpy(), *finals])[..., self._stored],
            episodes=[episode for result in results for episode in result.episodes],
            returns=np.concatenate(returns),
            masks=None if masks[0] is None else torch.stack(masks).numpy(),
            final_masks=np.concatenate(final_masks) if final_masks else None,
            memory=memories[0] if recurrent else None,
            hidden_resets=np.stack(hidden_resets) if recurrent else None,
            seen=tuple(seen),
            present=results[-1].present,
            global_states=None if states[0] is None else np.array(states),
            final_global_states=np.concatenate(final_states) if final_states else None,
        )
        if check is not None:
            check(fragment)
        if self.credit is None:
            return fragment
        return _assign_rewards(self.credit, fragment, memories, self._centralized_critic)

    def _copy_observations(self) -> torch.Tensor:
        """Copy the observations into a new tensor, so that their memory alignment is always the same.

        The rounding of matrix products depends on alignment, so the copy keeps training reproducible. Bytes
        stay uint8 only for a convolutional network.
        """
        observations = torch.tensor(self.observations)
        return observations if getattr(self.env, "picture", None) else observations.float()

    def _action_masks(self) -> Any:
        """Return the masks of valid actions (B, N, O), or None if all actions are valid."""
        masks = getattr(self.env, "action_masks", None)
        return None if masks is None else torch.tensor(masks)


def _assign_rewards(
    credit: RewardCredit, fragment: Fragment, memories: list[np.ndarray], centralized_critic: bool
) -> Fragment:
    """Apply `RewardCredit.assign` to a fragment. ``memories`` holds any hidden states before each step."""
    assert fragment.present is not None
    team = (
        team_column(fragment.observations, fragment.active, fragment.present) if centralized_critic else None
    )
    columns = {name: getattr(fragment, name) for name in ("observations", "actions", "log_probs", "masks")}
    columns["team"] = team
    if fragment.hidden_resets is not None:
        columns["memory"] = np.stack(memories)
        columns["starts"] = np.pad(fragment.hidden_resets, ((1, 0), (0, 0), (0, 0)))
    columns = {name: column for name, column in columns.items() if column is not None}
    paid = Outcomes(fragment.rewards, fragment.terminated, fragment.active, fragment.done, fragment.truncated)
    decisions, outcomes = credit.assign(columns, paid, fragment.present)
    changes: dict[str, Any] = vars(outcomes) | decisions
    if "memory" in changes:
        first = outcomes.active[: outcomes.held_steps + 1].argmax(0)  # (B, N)
        changes["memory"] = np.take_along_axis(changes["memory"], first[None, :, :, None], axis=0)[0]
        changes["hidden_resets"] = changes.pop("starts")[1:]
    if team is not None:
        changes["team_observations"] = changes.pop("team")[moved_steps(outcomes.held_steps)]
    changes["seen"] = (None,) * outcomes.held_steps + fragment.seen
    if fragment.global_states is not None:  # held rows have none
        changes["global_states"] = np.pad(fragment.global_states, ((outcomes.held_steps, 0), (0, 0)))
    return replace(fragment, **changes)


def _rewards(result: StepResult, by_resource: bool) -> np.ndarray:
    if not by_resource:
        return result.rewards
    if result.rewards_by_resource is None:
        raise ConfigurationError(
            "training.factored_credit: requires per-resource rewards, but the environment returned none. "
            "Enable them with VectorEnvironment.set_rewards_by_resource, or turn this setting off"
        )
    return result.rewards_by_resource


def runner_seeds(seed: int, worker_index: int, env_steps: int = 0) -> tuple[int, int]:
    """Return the seeds of a runner's episodes and of its sampled actions."""
    entropy = [seed, worker_index, *([env_steps] if env_steps else [])]
    env_seed, action_seed = np.random.SeedSequence(entropy).generate_state(2).tolist()
    return env_seed, action_seed


class EnvRunner:
    """Samples fragments with a team's policies, either in this process or as a Ray actor.

    It uses its own random generators, seeded from ``training.seed`` and the worker index, and never the
    global ones.

    Attributes:
        env: the vector environment.
        env_seed: the seed of its episodes.
        policy: the acting policy.
        worker_index: 0 in the learner's process, and 1 or more in workers.
    """

    def __init__(
        self,
        config: Config,
        factory: EnvironmentFactory,
        learner: type[Learner],
        team: PolicyMapping,
        actors: Sequence[Actor],
        worker_index: int = 0,
    ) -> None:
        """Create the environment, and start its first episodes.

        Args:
            config: the full configuration.
            factory: ``factory(num_envs, seed)`` returns a vector environment.
            learner: the learner class, which sets the fragment size and any extra data to record.
            team: the mapping from agents to policies.
            actors: one network per policy. Their weights are overwritten in place.
            worker_index: 0 in the learner's process, and 1 or more in workers.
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
        self._updates = -1  # version of the current weights; -1 until the first ones arrive
        num_envs, self._steps = learner.sampled(config)
        self._draw_seeds(0)
        with in_worker(worker_index, config.training.num_workers):
            self.env = factory(num_envs, self.env_seed)
        if worker_index:
            shuffle_instances(self.env)
        self._episodes = EpisodeManager(
            self.env,
            gamma=None if learner.sums_rewards else config.model.gamma,
            centralized_critic=config.training.critic == "centralized",
            stored_features=learner.stored_features(config),
        )
        self._timed_out = False
        self._monitor = ExperienceMonitor(config, team.agent_ids, worker_index, learner.reads_rewards)
        self._episodes.begin(self.env_seed)

    def _draw_seeds(self, env_steps: int) -> None:
        """Reseed the environment and action sampling from the run's seed, worker index and ``env_steps``."""
        self.env_seed, action_seed = runner_seeds(self._seed, self.worker_index, env_steps)
        self._generator.manual_seed(action_seed)

    def reset_episodes(self, env_steps: int) -> None:
        """Start new episodes, whose seeds depend on ``env_steps`` so that they differ from earlier ones."""
        self._draw_seeds(env_steps)
        skip_played_instances(self.env, env_steps)
        self._episodes.begin(self.env_seed)
        self.policy.reset()

    def set_weights(self, weights: dict[str, Any], counters: Counters) -> None:
        """Load weights produced by `Learner.inference_weights`.

        ``counters`` gives the training progress at the time the weights were produced.

        A runner in a worker normally receives its first weights before the first iteration. If they arrive
        later, the worker must have been restarted. The runner then picks new random seeds, so that it does
        not repeat the episodes from the start of the run.
        """
        for name, actor in zip(self._team.policies, self.policy.actors, strict=True):
            actor.load_inference_weights(weights[name])
        if self.worker_index and self._updates < 0 < counters.iterations:
            self.reset_episodes(counters.env_steps)
        self._updates = counters.iterations

    def sample(self, acting: tuple[dict[str, Any], Counters] | None = None) -> Fragment:
        """Sample one fragment of experience, stopping early if the time limit expires.

        ``acting`` is an optional pair of policy weights and training counters. If it is given, it is passed
        to `set_weights` before sampling.
        """
        started = time.monotonic()
        if acting is not None:
            self.set_weights(*acting)
        if self._timed_out and self._learner.whole_episodes:
            self._episodes.begin()
            self.policy.reset()
        fragment = self._episodes.play(
            self.policy, self._steps, self._generator, self._learner.watch, self._check
        )
        self._timed_out = len(fragment.done) - fragment.held_steps < self._steps
        fragment.worker_index = self.worker_index
        fragment.weights_version = self._updates
        fragment.seconds = time.monotonic() - started
        if self.worker_index:
            WORK_CLOCK.add(fragment.seconds)
            fragment.work_time = WORK_CLOCK.take()
        return fragment

    def _check(self, fragment: Fragment) -> None:
        fragment.warnings = self._monitor.check(
            self._updates + 1, fragment.observations, fragment.rewards, fragment.active, fragment.done
        )

    def stop(self) -> None:
        """Close the environment."""
        self.env.close()

    # State

    def get_sampling_state(self) -> dict[str, Any]:
        """Return the state needed to resume sampling exactly, as plain data and without weights."""
        credit = self._episodes.credit
        return to_plain(
            {
                "environment": self.env.get_state(),
                "observations": self._episodes.observations,
                "earned": self._episodes.earned,
                "memory": self.policy.memory,
                "cut": self._timed_out,
                "reward_scale": asdict(self._monitor.clipper),
                "generator": self._generator.get_state(),
                **({} if credit is None else {"credit": credit.get_state()}),
            }
        )

    def set_sampling_state(self, state: dict[str, Any]) -> None:
        """Restore a state from `get_sampling_state` exactly.

        A third-party environment can be restored only if its seed determines all of its randomness. If it
        cannot be restored, the running episodes are restarted with a warning.
        """
        state = complete_sampling_state(state, self._episodes.earned)
        try:
            self.env.set_state(tensors_to_arrays(state["environment"]))
            self._episodes.observations = tensors_to_arrays(state["observations"])
            self._episodes.earned = tensors_to_arrays(state["earned"])
            self.policy.memory = to_plain(state["memory"])
            self._timed_out = bool(state["cut"])
            if self._episodes.credit is not None and state["credit"] is not None:
                self._episodes.credit.set_state(tensors_to_arrays(state["credit"]))
        except EpisodesLostError as error:
            logger.warning("Restarting the running episodes: %s", error)
            self._episodes.begin()
        self._generator.set_state(state["generator"])
        self._monitor.clipper = RewardClipper(**state["reward_scale"])
