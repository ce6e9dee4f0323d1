"""An RLlib env runner that steps all environments and agents at once.

Axes: T steps, B environments, N agents, n agents of a module.
"""

from __future__ import annotations

import time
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

from camac_dra.environment.vector_api import StepResult, VectorMultiAgentEnvironment
from camac_dra.rllib.episodes import ACTIVE, MASK, ArrayEpisodes, agents_by_module, get_agent_modules
from camac_dra.rllib.failures import ReportingEnvRunner
from camac_dra.utils.errors import CapabilityError, ConfigurationError
from camac_dra.utils.machine import keep_freed_memory

RECURRENT_UNSUPPORTED = (
    "model.recurrent_size: must be null with arrays; RLlib's own configuration, such as PPOConfig, trains "
    "recurrent networks"
)


class ArrayEnv:
    """Adapter that gives a vector environment the interface expected by RLlib and its callbacks.

    Attributes:
        core: the wrapped vector environment.
        envs: one object per environment, holding ``core`` and the ``episode_measures`` and ``gave_way`` (N,)
            of its last episode.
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
        for copy in self.envs:
            copy.unwrapped = copy

    def keep(self, result: StepResult) -> None:
        """Store the metrics of finished episodes."""
        for place, copy in enumerate(np.flatnonzero(result.done)):
            self.envs[copy].episode_measures = result.episodes[place]
            if result.gave_way is not None:
                self.envs[copy].gave_way = result.gave_way[place]


class ArrayEnvRunner(ReportingEnvRunner):
    """Env runner that samples `ArrayEpisodes` from a vector environment.

    The environment class must provide ``vectorized(config, num_envs, seed)``. Modules, weights, state,
    callbacks and metrics work as in RLlib's runner, except that no connectors are called and each agent keeps
    the same policy in every episode. The only episode callback is `on_episode_end`, whose ``episode``
    argument is a dict of episode metrics.
    """

    env: ArrayEnv
    _observations: np.ndarray  # (B, N, ...) input of the next policy step

    def make_env(self) -> None:
        """Create the environment and notify the callbacks."""
        keep_freed_memory()
        if self.env is not None:
            self.env.close()
        self.num_envs = self.config.num_envs_per_env_runner
        given = self.config.env_config
        runners = self.config.num_env_runners
        if not hasattr(self.config, "algorithm"):
            raise ConfigurationError(
                "trainable: must be config.algo_class with arrays, as in Tuner(config.algo_class, "
                f"param_space=config), got an algorithm that made a {type(self.config).__name__} of it"
            )
        # RLlib gives each runner a different seed. If no seed is set, each runner draws a random one.
        own = None if given.get("seed") is None else [given["seed"], self.worker_index or 0]
        seed = np.random.SeedSequence(own if self._seed is None else self._seed).generate_state(1)[0]
        core = self.config.env.vectorized(dict(given), self.num_envs, int(seed))
        self.env = ArrayEnv(core)
        self._needs_initial_reset = True
        self._modules = get_agent_modules(self.config, core.agent_ids)  # (N,)
        context = EnvContext(given, worker_index=self.worker_index, num_workers=runners)
        self._call("on_environment_created", env_context=context)

    def get_spaces(self) -> dict[str, Any]:
        """Return the spaces of the environment and of every module."""
        if self.env is None:
            return self.spaces
        both = self.env.observation_space, self.env.action_space
        own = self.env.core.single_observation_space, self.env.core.single_action_space
        return {INPUT_ENV_SPACES: both, INPUT_ENV_SINGLE_SPACES: both, **dict.fromkeys(self._modules, own)}

    def make_module(self) -> None:
        """Create the networks. Recurrent ones are rejected: their hidden state needs RLlib's episodes."""
        super().make_module()
        if self.module is not None and self.module.is_stateful():
            raise CapabilityError(RECURRENT_UNSUPPORTED)
        for network in self.module.values() if self.module is not None else ():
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
            "random actions are for algorithms that replay, which need RLlib's episodes"
        )
        core = self.env.core
        whole = num_episodes is not None
        if force_reset or whole or self._needs_initial_reset:
            self._begin()
        self._needs_initial_reset = whole
        wanted = int(num_episodes or num_timesteps or 0)
        by_agent = self.config.count_steps_by == "agent_steps"
        columns: list[dict[str, np.ndarray]] = []
        seen = [self._observations]
        done = []
        finals = [self._observations[:0]]
        count = 0
        while count < wanted:
            masks = getattr(core, "action_masks", None)  # (B, N, A)
            decided = self._decide(seen[-1], masks, explore)
            result = core.step(self._for_env(decided[Columns.ACTIONS]))
            rewards = result.rewards.astype(np.float32)
            happened = {
                Columns.REWARDS: rewards,
                Columns.TERMINATEDS: result.terminated,
                ACTIVE: result.active,
            }
            columns.append(decided | happened)
            seen.append(result.observations.copy())
            done.append(result.done)
            if result.final_observations is not None:
                finals.append(result.final_observations)
            self._note(result)
            steps = int(result.active.sum()) if by_agent else self.num_envs
            count += int(result.done.sum()) if whole else steps
        self._observations = seen[-1]
        if not done:
            return []
        together = {name: np.stack([step[name] for step in columns]) for name in columns[0]}
        together[Columns.OBS] = np.stack(seen)
        episodes = ArrayEpisodes(together, np.stack(done), np.concatenate(finals), self._modules)
        self._count(episodes)
        return [episodes]

    def _for_env(self, actions: np.ndarray) -> np.ndarray:
        """Unsquash or clip actions (B, N, ...) for the environment, following RLlib's settings."""
        space = self.env.core.single_action_space
        if self.config.normalize_actions and isinstance(space, spaces.Box):
            # In float64, since RLlib's formula overflows for wide bounds.
            return unsquash_action(actions.astype(np.float64), space).astype(actions.dtype)
        return clip_action(actions, space) if self.config.clip_actions else actions

    def _begin(self) -> None:
        """Reset all environments and the episode statistics."""
        self._observations = self.env.core.reset().copy()  # (B, N, ...)
        cells = self._observations.shape[:2]
        self._earned, self._played = np.zeros(cells), np.zeros(cells, int)  # (B, N) in the running episodes
        self._length, self._since = np.zeros(self.num_envs, int), np.full(self.num_envs, time.perf_counter())

    @torch.no_grad()
    def _decide(
        self, observations: np.ndarray, masks: np.ndarray | None, explore: bool
    ) -> dict[str, np.ndarray]:
        """Return the actions (B, N, ...) and the other policy outputs that the learners need."""
        whole: dict[str, np.ndarray] = {} if masks is None else {MASK: masks}
        for name, agents in agents_by_module(self._modules):
            batch = {Columns.OBS: torch.from_numpy(observations[:, agents]).flatten(0, 1).to(self._device)}
            if masks is not None:
                batch[MASK] = torch.from_numpy(masks[:, agents]).flatten(0, 1).to(self._device)
            module = self.module[name]
            decided = (module.forward_exploration if explore else module.forward_inference)(batch)
            kind = (
                module.get_exploration_action_dist_cls()
                if explore
                else module.get_inference_action_dist_cls()
            )
            distribution = kind.from_logits(decided[Columns.ACTION_DIST_INPUTS])
            actions = (distribution if explore else distribution.to_deterministic()).sample()
            decided |= {Columns.ACTIONS: actions, Columns.ACTION_LOGP: distribution.logp(actions)}
            for column, values in decided.items():
                part = values.cpu().unflatten(0, (self.num_envs, -1)).numpy()
                if column not in whole:
                    whole[column] = np.empty((*observations.shape[:2], *part.shape[2:]), part.dtype)
                whole[column][:, agents] = part
        return whole

    # Metrics and callbacks

    def _note(self, result: StepResult) -> None:
        """Accumulate per-agent returns and log finished episodes."""
        self._earned += result.rewards
        self._played += result.active
        self._length += 1
        ended = np.flatnonzero(result.done)
        if not len(ended):
            return
        self.env.keep(result)
        agents = self.env.core.agent_ids
        now = time.perf_counter()
        for copy, measures in zip(ended.tolist(), result.episodes, strict=True):
            earned = self._earned[copy].tolist()
            by_module = dict.fromkeys(self._modules, 0.0)
            for module, amount in zip(self._modules, earned, strict=True):
                by_module[module] += amount
            by_agent = dict(zip(agents, earned, strict=True))
            played = dict(zip(agents, self._played[copy].tolist(), strict=True))
            seconds = now - self._since[copy]
            length = int(self._length[copy])
            self._log_episode_metrics(length, sum(earned), seconds, by_agent, by_module, played)
            self._call("on_episode_end", episode=measures, env_index=copy, rl_module=self.module)
        for sums in (self._earned, self._played, self._length):
            sums[ended] = 0
        self._since[ended] = now
        self.metrics.log_value(NUM_EPISODES, len(ended), reduce="sum")
        self.metrics.log_value(NUM_EPISODES_LIFETIME, len(ended), reduce="lifetime_sum")

    def _count(self, episodes: ArrayEpisodes) -> None:
        counts: dict[tuple[str, str, tuple[str, ...]], int]
        counts = {(NUM_ENV_STEPS_SAMPLED, NUM_ENV_STEPS_SAMPLED_LIFETIME, ()): len(episodes)}
        for agent, rows in zip(self.env.core.agent_ids, episodes.agent_episodes.values(), strict=True):
            counts[NUM_AGENT_STEPS_SAMPLED, NUM_AGENT_STEPS_SAMPLED_LIFETIME, (agent,)] = len(rows)
            key = (NUM_MODULE_STEPS_SAMPLED, NUM_MODULE_STEPS_SAMPLED_LIFETIME, (rows.module_id,))
            counts[key] = counts.get(key, 0) + len(rows)
        for (now, lifetime, agents), number in counts.items():
            self.metrics.log_value((now, *agents), number, reduce="sum")
            self.metrics.log_value((lifetime, *agents), number, reduce="lifetime_sum", with_throughput=not agents)

    def _call(self, name: str, **facts: Any) -> None:
        functions = getattr(self.config, f"callbacks_{name}")
        facts |= {"env_runner": self, "metrics_logger": self.metrics, "env": self.env}
        make_callback(name, callbacks_objects=self._callbacks, callbacks_functions=functions, kwargs=facts)
