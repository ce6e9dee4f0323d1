"""An RLlib env runner that steps all environments and agents at once.

Axes: T steps, B environments, N agents, n agents of a module.
"""

from __future__ import annotations

import time
from collections.abc import Hashable, Sequence
from types import SimpleNamespace
from typing import Any

import numpy as np
import torch
from gymnasium import spaces
from ray.rllib.callbacks.utils import make_callback
from ray.rllib.core.columns import Columns
from ray.rllib.env import INPUT_ENV_SINGLE_SPACES, INPUT_ENV_SPACES
from ray.rllib.env.env_context import EnvContext
from ray.rllib.utils.metrics import (
    NUM_AGENT_STEPS_SAMPLED,
    NUM_AGENT_STEPS_SAMPLED_LIFETIME,
    NUM_ENV_STEPS_SAMPLED,
    NUM_ENV_STEPS_SAMPLED_LIFETIME,
    NUM_EPISODES,
    NUM_EPISODES_LIFETIME,
    NUM_MODULE_STEPS_SAMPLED,
    NUM_MODULE_STEPS_SAMPLED_LIFETIME,
)
from ray.rllib.utils.spaces.space_utils import clip_action, unsquash_action

from camac_dra.environment.foreign.env_context import in_worker
from camac_dra.environment.vector_api import StepResult, VectorMultiAgentEnvironment
from camac_dra.rllib.episodes import ACTIVE, MASK, ArrayEpisodes, agents_by_module, get_agent_modules
from camac_dra.rllib.failures import ReportingEnvRunner
from camac_dra.rllib.internals import (
    log_episode,
    needs_reset,
    runner_callbacks,
    runner_device,
    runner_seed,
    set_needs_reset,
)
from camac_dra.rllib.modules import MODULES
from camac_dra.rllib.third_party import factory_of, is_vectorized
from camac_dra.training.rollout.credit import RewardCredit
from camac_dra.utils.errors import CapabilityError, ConfigurationError
from camac_dra.utils.machine import keep_freed_memory

RECURRENT_UNSUPPORTED = (
    "model.recurrent_size: PPOArrays, APPOArrays and IMPALAArrays do not support recurrent networks. Set "
    "it to null, or use a standard RLlib configuration such as PPOConfig"
)


class ArrayEnv:
    """Adapter that gives a vector environment the interface expected by RLlib and its callbacks.

    Attributes:
        core: the wrapped vector environment.
        envs: one stand-in object per environment, for callbacks to read. Each has three attributes. ``core``
            is the wrapped vector environment. ``episode_measures`` holds the metrics of the last finished
            episode. ``gave_way`` (N,) is the fraction of each agent's requests denied in that episode.
    """

    def __init__(self, core: VectorMultiAgentEnvironment) -> None:
        self.core = core
        self.num_envs = core.num_envs
        self.observation_space = spaces.Dict(dict.fromkeys(core.agent_ids, core.single_observation_space))
        self.action_space = spaces.Dict(dict.fromkeys(core.agent_ids, core.single_action_space))
        self.single_observation_space = self.observation_space
        self.single_action_space = self.action_space
        self.unwrapped = self
        self.close = core.close
        self.envs = [SimpleNamespace(core=core, episode_measures={}) for _ in range(core.num_envs)]
        for sub_env in self.envs:
            sub_env.unwrapped = sub_env

    def record_episodes(self, result: StepResult) -> None:
        """Store the metrics of finished episodes."""
        for index, env_index in enumerate(np.flatnonzero(result.done)):
            self.envs[env_index].episode_measures = result.episodes[index]
            if result.gave_way is not None:
                self.envs[env_index].gave_way = result.gave_way[index]


class ArrayEnvRunner(ReportingEnvRunner):
    """Env runner that samples `ArrayEpisodes` from a vector environment.

    It comes from the environment class's ``vectorized(config, num_envs, seed)``, or else consists of
    instances of a ``MultiAgentEnv``. Modules, weights, state, callbacks and metrics work as in RLlib's
    standard runner, with these exceptions:

    - No connectors are called.
    - Each agent keeps the same policy in every episode.
    - The only episode callback is `on_episode_end`. Its ``episode`` argument is a dict of episode metrics.
    """

    env: ArrayEnv
    _observations: np.ndarray  # (B, N, ...) input of the next policy step

    def make_env(self) -> None:
        """Create the environment and notify the callbacks."""
        keep_freed_memory()
        if self.env is not None:
            self.env.close()
        self.num_envs = self.config.num_envs_per_env_runner
        settings = self.config.env_config
        runners = self.config.num_env_runners
        if not hasattr(self.config, "algorithm"):
            raise ConfigurationError(
                "trainable: the algorithm class does not match your configuration class (such as PPOArrays). "
                f"RLlib converted the configuration to {type(self.config).__name__}, which lacks settings "
                "that ArrayEnvRunner needs. Pass config.algo_class as the trainable, as in "
                "Tuner(config.algo_class, param_space=config)"
            )
        # RLlib gives each runner a different seed. If no seed is set, each runner draws a random one.
        entropy = None if settings.get("seed") is None else [settings["seed"], self.worker_index or 0]
        own_seed = runner_seed(self)
        seed = np.random.SeedSequence(entropy if own_seed is None else own_seed).generate_state(1)[0]
        with in_worker(self.worker_index or 0, runners):
            core = self._make_core(dict(settings), int(seed))
        self.env = ArrayEnv(core)
        self._credit = RewardCredit.of(core, self.config.gamma)
        set_needs_reset(self, True)
        self._modules = get_agent_modules(self.config, self._own_ids(core))  # (N,)
        context = EnvContext(settings, worker_index=self.worker_index, num_workers=runners)
        self._run_callbacks("on_environment_created", env_context=context)

    def _make_core(self, settings: dict[str, Any], seed: int) -> VectorMultiAgentEnvironment:
        if is_vectorized(self.config.env):
            return self.config.env.vectorized(settings, self.num_envs, seed)
        return factory_of(self.config)(self.num_envs, seed)

    def _own_ids(self, core: Any) -> Sequence[Hashable]:
        """Return the agents' ids as ``policy_mapping_fn`` expects them; they need not be strings."""
        return core.agent_ids if is_vectorized(self.config.env) else core.spaces.names

    def get_spaces(self) -> dict[str, Any]:
        """Return the spaces of the environment and of every module."""
        if self.env is None:
            return self.spaces
        env_spaces = self.env.observation_space, self.env.action_space
        module_spaces = self.env.core.single_observation_space, self.env.core.single_action_space
        return {
            INPUT_ENV_SPACES: env_spaces,
            INPUT_ENV_SINGLE_SPACES: env_spaces,
            **dict.fromkeys(self._modules, module_spaces),
        }

    def make_module(self) -> None:
        """Create the networks.

        Recurrent networks are rejected, because their hidden state is stored in RLlib's episode objects,
        which this runner does not use.
        """
        super().make_module()
        if self.module is not None and self.module.is_stateful():
            raise CapabilityError(RECURRENT_UNSUPPORTED)
        masked = self.env is not None and getattr(getattr(self.env.core, "spaces", None), "masked", False)
        for network in self.module.values() if self.module is not None else ():
            if masked and not is_vectorized(self.config.env) and type(network) not in MODULES.values():
                raise CapabilityError(
                    f"rl_module_spec: {type(network).__name__} would not see the action masks in the "
                    "observations. Build the policy with network_spec"
                )
            network.eval()  # otherwise RLlib toggles every layer's mode at every step

    def _sample(
        self,
        *,
        num_timesteps: int | None = None,
        num_episodes: int | None = None,
        explore: bool,
        random_actions: bool = False,
        force_reset: bool = False,
    ) -> list[ArrayEpisodes]:
        assert not random_actions, (
            "random_actions is not supported by the array env runner. Only off-policy algorithms use this "
            "option, and they need RLlib's standard env runner"
        )
        core = self.env.core
        by_episode = num_episodes is not None
        if force_reset or by_episode or needs_reset(self):
            self._reset_all()
        set_needs_reset(self, by_episode)
        target = int(num_episodes or num_timesteps or 0)
        by_agent = self.config.count_steps_by == "agent_steps"
        columns: list[dict[str, np.ndarray]] = []
        observation_steps = [self._observations]
        done = []
        finals = [self._observations[:0]]
        count = 0
        while count < target:
            masks = getattr(core, "action_masks", None)  # (B, N, A)
            outputs = self._compute_actions(observation_steps[-1], masks, explore)
            result = core.step(self._to_env_actions(outputs[Columns.ACTIONS]))
            rewards = result.rewards.astype(np.float32)
            outcomes = {
                Columns.REWARDS: rewards,
                Columns.TERMINATEDS: result.terminated,
                ACTIVE: result.active,
            }
            columns.append(outputs | outcomes)
            observation_steps.append(result.observations.copy())
            done.append(result.done)
            if result.final_observations is not None:
                finals.append(result.final_observations)
            self._track_episodes(result)
            steps = int(result.active.sum()) if by_agent else self.num_envs
            count += int(result.done.sum()) if by_episode else steps
        self._observations = observation_steps[-1]
        if not done:
            return []
        stacked = {name: np.stack([step[name] for step in columns]) for name in columns[0]}
        stacked[Columns.OBS] = np.stack(observation_steps)
        if self._credit is not None:
            decisions = {name: column for name, column in stacked.items() if name not in outcomes}
            rewards, terminated, active = (stacked[name] for name in outcomes)
            self._credit.assign(decisions, rewards, terminated, active, np.stack(done), core.present)
        episodes = ArrayEpisodes(stacked, np.stack(done), np.concatenate(finals), self._modules)
        self._log_step_counts(len(episodes), [len(rows) for rows in episodes.agent_episodes.values()])
        return [episodes]

    def _to_env_actions(self, actions: np.ndarray) -> np.ndarray:
        """Convert the policy's actions (B, N, ...) to the range that the environment accepts.

        Continuous actions are rescaled from [-1, 1] if RLlib's ``normalize_actions`` is set. Otherwise,
        actions are clipped if ``clip_actions`` is set.
        """
        space = self.env.core.single_action_space
        if self.config.normalize_actions and isinstance(space, spaces.Box):
            # In float64, since RLlib's formula overflows for wide bounds.
            return unsquash_action(actions.astype(np.float64), space).astype(actions.dtype)
        return clip_action(actions, space) if self.config.clip_actions else actions

    def _reset_all(self) -> None:
        """Reset all environments and the episode statistics."""
        self._observations = self.env.core.reset().copy()  # (B, N, ...)
        if self._credit is not None:
            self._credit.reset()
        batch_shape = self._observations.shape[:2]
        self._episode_returns = np.zeros(batch_shape)  # (B, N) in the running episodes
        self._active_steps = np.zeros(batch_shape, int)  # (B, N)
        self._episode_lengths = np.zeros(self.num_envs, int)
        self._episode_starts = np.full(self.num_envs, time.perf_counter())

    @torch.no_grad()
    def _compute_actions(
        self, observations: np.ndarray, masks: np.ndarray | None, explore: bool
    ) -> dict[str, np.ndarray]:
        """Return the actions (B, N, ...) and the other policy outputs that the learners need."""
        columns: dict[str, np.ndarray] = {} if masks is None else {MASK: masks}
        device = runner_device(self)
        for name, agents in agents_by_module(self._modules):
            batch = {Columns.OBS: torch.from_numpy(observations[:, agents]).flatten(0, 1).to(device)}
            if masks is not None:
                batch[MASK] = torch.from_numpy(masks[:, agents]).flatten(0, 1).to(device)
            module = self.module[name]
            outputs = (module.forward_exploration if explore else module.forward_inference)(batch)
            distribution_class = (
                module.get_exploration_action_dist_cls()
                if explore
                else module.get_inference_action_dist_cls()
            )
            distribution = distribution_class.from_logits(outputs[Columns.ACTION_DIST_INPUTS])
            actions = (distribution if explore else distribution.to_deterministic()).sample()
            outputs |= {Columns.ACTIONS: actions, Columns.ACTION_LOGP: distribution.logp(actions)}
            for column, values in outputs.items():
                part = values.cpu().unflatten(0, (self.num_envs, -1)).numpy()
                if column not in columns:
                    columns[column] = np.empty((*observations.shape[:2], *part.shape[2:]), part.dtype)
                columns[column][:, agents] = part
        return columns

    # Metrics and callbacks

    def _track_episodes(self, result: StepResult) -> None:
        """Accumulate per-agent returns and log finished episodes."""
        self._episode_returns += result.rewards
        self._active_steps += result.active
        self._episode_lengths += 1
        ended = np.flatnonzero(result.done)
        if not len(ended):
            return
        self.env.record_episodes(result)
        self._log_returns(ended)
        for index, episode_metrics in zip(ended.tolist(), result.episodes, strict=True):
            self._run_callbacks(
                "on_episode_end", episode=episode_metrics, env_index=index, rl_module=self.module
            )
        for sums in (self._episode_returns, self._active_steps, self._episode_lengths):
            sums[ended] = 0
        self._episode_starts[ended] = time.perf_counter()
        self.metrics.log_value(NUM_EPISODES, len(ended), reduce="sum")
        self.metrics.log_value(NUM_EPISODES_LIFETIME, len(ended), reduce="lifetime_sum")

    def _log_returns(self, ended: np.ndarray) -> None:
        agents = self.env.core.agent_ids
        now = time.perf_counter()
        for index in ended.tolist():
            returns = self._episode_returns[index].tolist()
            by_module = dict.fromkeys(self._modules, 0.0)
            for module, amount in zip(self._modules, returns, strict=True):
                by_module[module] += amount
            by_agent = dict(zip(agents, returns, strict=True))
            active_steps = dict(zip(agents, self._active_steps[index].tolist(), strict=True))
            seconds = now - self._episode_starts[index]
            length = int(self._episode_lengths[index])
            log_episode(self, length, seconds, by_agent, by_module, active_steps)

    def _log_step_counts(self, env_steps: int, agent_steps: list[int]) -> None:
        counts: dict[tuple[str, str, tuple[str, ...]], int]
        counts = {(NUM_ENV_STEPS_SAMPLED, NUM_ENV_STEPS_SAMPLED_LIFETIME, ()): env_steps}
        for agent, module, steps in zip(self.env.core.agent_ids, self._modules, agent_steps, strict=True):
            counts[NUM_AGENT_STEPS_SAMPLED, NUM_AGENT_STEPS_SAMPLED_LIFETIME, (agent,)] = steps
            key = (NUM_MODULE_STEPS_SAMPLED, NUM_MODULE_STEPS_SAMPLED_LIFETIME, (module,))
            counts[key] = counts.get(key, 0) + steps
        for (metric, lifetime, key_suffix), count in counts.items():
            self.metrics.log_value((metric, *key_suffix), count, reduce="sum")
            self.metrics.log_value(
                (lifetime, *key_suffix), count, reduce="lifetime_sum", with_throughput=not key_suffix
            )

    def _run_callbacks(self, name: str, **arguments: Any) -> None:
        functions = getattr(self.config, f"callbacks_{name}")
        arguments |= {"env_runner": self, "metrics_logger": self.metrics, "env": self.env}
        make_callback(
            name, callbacks_objects=runner_callbacks(self), callbacks_functions=functions, kwargs=arguments
        )
