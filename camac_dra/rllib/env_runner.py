"""An RLlib env runner that steps all environments and agents at once.

Axes: T steps, B environments, N agents.
"""

import logging
from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast

import numpy as np
import torch
from gymnasium import spaces
from ray.rllib.callbacks.callbacks import RLlibCallback
from ray.rllib.callbacks.utils import make_callback
from ray.rllib.core.columns import Columns
from ray.rllib.env import INPUT_ENV_SINGLE_SPACES, INPUT_ENV_SPACES
from ray.rllib.env.env_context import EnvContext
from ray.rllib.env.env_runner import NUM_ENV_STEP_FAILURES_LIFETIME
from ray.rllib.utils.metrics import (
    NUM_AGENT_STEPS_SAMPLED,
    NUM_AGENT_STEPS_SAMPLED_LIFETIME,
    NUM_ENV_STEPS_SAMPLED,
    NUM_ENV_STEPS_SAMPLED_LIFETIME,
    NUM_EPISODES,
    NUM_EPISODES_LIFETIME,
    NUM_MODULE_STEPS_SAMPLED,
    NUM_MODULE_STEPS_SAMPLED_LIFETIME,
    WEIGHTS_SEQ_NO,
)
from ray.rllib.utils.spaces.space_utils import clip_action, unsquash_action

from camac_dra.environment.third_party.action_parts import MixedSpace
from camac_dra.environment.third_party.base import ThirdPartyEnvironment
from camac_dra.environment.third_party.env_context import in_worker
from camac_dra.environment.third_party.gymnasium_envs import GymnasiumEnvironment
from camac_dra.environment.third_party.mask_sources import check_observed_masks
from camac_dra.environment.vector_api import StepResult, VectorMultiAgentEnvironment
from camac_dra.environment.vector_environment import VectorEnvironment, shuffle_instances
from camac_dra.rllib.critics import has_centralized_critic
from camac_dra.rllib.episodes import ACTIVE, DISCOUNTS, MASK, TEAM, TRUNCATED, ArrayEpisodes
from camac_dra.rllib.failures import ReportingEnvRunner
from camac_dra.rllib.internals import (
    log_episode,
    needs_reset,
    runner_callbacks,
    runner_device,
    runner_seed,
    set_needs_reset,
)
from camac_dra.rllib.refusals import check_actions, check_module
from camac_dra.rllib.running import EpisodeSummary, RunningEpisodes
from camac_dra.rllib.sampling_learners import learners_sample
from camac_dra.rllib.third_party import is_vectorized, vector_environment
from camac_dra.training.algorithms.learner import moved_steps
from camac_dra.training.rollout.credit import Outcomes, RewardCredit, team_column
from camac_dra.utils.errors import CapabilityError, ConfigurationError
from camac_dra.utils.logger import warn_once
from camac_dra.utils.machine import keep_freed_memory

logger = logging.getLogger(__name__)


class ArrayEnv:
    """Adapter that gives a vector environment the interface expected by RLlib and its callbacks.

    Attributes:
        core: the wrapped vector environment.
        envs: for callbacks, the instances of a user's ``MultiAgentEnv``, or else the ``stand_ins``.
        stand_ins: one per environment, with three attributes. ``core`` is the wrapped vector environment.
            ``episode_measures`` holds the metrics of the last finished episode. ``gave_way`` (N,) is the
            fraction of each agent's requests denied in that episode.
        agents: (N,) the ids as ``policy_mapping_fn`` expects them; they need not be strings.
        failed: whether the latest reset or step raised an exception.
    """

    def __init__(self, core: Any, vectorized: bool) -> None:
        self.core: VectorMultiAgentEnvironment = core
        self.num_envs = core.num_envs
        self.observation_space = spaces.Dict(dict.fromkeys(core.agent_ids, core.single_observation_space))
        self.action_space = spaces.Dict(dict.fromkeys(core.agent_ids, core.single_action_space))
        self.single_observation_space = self.observation_space
        self.single_action_space = self.action_space
        self.unwrapped = self
        self.close = core.close
        self.failed = False
        self.agents: Sequence[Hashable] = core.agent_ids if vectorized else core.spaces.names
        self.stand_ins = [SimpleNamespace(core=core, episode_measures={}) for _ in range(core.num_envs)]
        for stand_in in self.stand_ins:
            stand_in.unwrapped = stand_in
        envs = self.stand_ins if vectorized else core.envs
        self.envs = [env.env if isinstance(env, GymnasiumEnvironment) else env for env in envs]
        self._restart = None if vectorized else core.restart
        if not vectorized:
            core.defer_resets()

    @contextmanager
    def noting_failure(self) -> Iterator[None]:
        """Set ``failed`` if the block, which runs the environment's code, raises an exception."""
        self.failed = True
        yield
        self.failed = False

    def reset(self, seed: int | None) -> np.ndarray:
        """Start new episodes, and return their observations (B, N, ...)."""
        with self.noting_failure():
            return self.core.reset(seed)

    def step(self, actions: np.ndarray) -> StepResult:
        """Advance all environments, and store the metrics of finished episodes."""
        with self.noting_failure():
            result = self.core.step(actions)
        self.store_metrics(result)
        return result

    def store_metrics(self, result: StepResult) -> None:
        """Show callbacks the metrics of the episodes that ``result`` ended."""
        for index, env_index in enumerate(np.flatnonzero(result.done) if result.episodes else ()):
            self.stand_ins[env_index].episode_measures = result.episodes[index]
            if result.gave_way is not None and result.requested is not None:
                self.stand_ins[env_index].requested = result.requested[index]
                self.stand_ins[env_index].gave_way = result.gave_way[index]

    def restart(self, result: StepResult) -> None:
        """Reset a user's instances that ``result`` ended, which callbacks must see in their final state."""
        if self._restart is not None and result.done.any():
            with self.noting_failure():
                self._restart(result)


class ArrayEnvRunner(ReportingEnvRunner):
    """Env runner that samples `ArrayEpisodes` from a vector environment.

    It comes from the environment class's ``vectorized(config, num_envs, seed)``, or else consists of
    instances of a ``MultiAgentEnv``. Modules, weights, state, callbacks and metrics work as in RLlib's
    standard runner, except that no connectors are called, and the only episode callback is `on_episode_end`.
    That and ``policy_mapping_fn`` get an `EpisodeSummary`.
    """

    env: ArrayEnv
    _observations: np.ndarray  # (B, N, ...) input of the next policy step
    _running: RunningEpisodes

    def make_env(self) -> None:
        """Create the environment and notify the callbacks."""
        keep_freed_memory()
        if self.env is not None:
            self.env.close()
        self.num_envs = self.config.num_envs_per_env_runner
        if learners_sample(self.config):  # this is the driver's runner, which only supplies the spaces
            self.num_envs = getattr(self.config, "rollouts_per_problem", 1)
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
        self._env_seed = int(seed)
        with in_worker(self.worker_index or 0, runners):
            core = self._make_core(dict(settings), self._env_seed)
        if self.worker_index and (runners > 1 or not self.config.in_evaluation):
            shuffle_instances(core)
        dynamics = core.config.dynamics if isinstance(core, VectorEnvironment) else None
        if self.config.in_evaluation and dynamics is not None and dynamics != dynamics.held_out():
            warn_once(
                "environment: the evaluation runners play the training data. For the held-out data, let your "
                "vectorized method call RLlibEnvironment.vectorized"
            )
        self.env = ArrayEnv(core, is_vectorized(self.config.env))
        self._credit = RewardCredit.of(core, self.config.gamma)
        set_needs_reset(self, True)
        context = EnvContext(settings, worker_index=self.worker_index, num_workers=runners)
        self._run_callbacks("on_environment_created", env_context=context)

    def _make_core(self, settings: dict[str, Any], seed: int) -> VectorMultiAgentEnvironment:
        if is_vectorized(self.config.env):
            return self.config.env.vectorized(settings, self.num_envs, seed)
        return vector_environment(self.config, self.num_envs, seed)

    def get_spaces(self) -> dict[str, Any]:
        """Return the spaces of the environment and of every module."""
        if self.env is None:
            return self.spaces
        env_spaces = self.env.observation_space, self.env.action_space
        module_spaces = self.env.core.single_observation_space, self.env.core.single_action_space
        return {
            INPUT_ENV_SPACES: env_spaces,
            INPUT_ENV_SINGLE_SPACES: env_spaces,
            **dict.fromkeys(self.config.policies, module_spaces),
        }

    def make_module(self) -> None:
        """Create the networks. The algorithm checks those of remote runners, whose errors RLlib hides."""
        super().make_module()
        if not self.worker_index:
            self.check()

    def check(self, added: Mapping[str, Any] | None = None) -> None:
        """Raise `CapabilityError` unless arrays can run the policies, or those that are to be ``added``."""
        if self.env is None or self.module is None:
            return
        check_actions(self.config, self.env.core)
        policies = {name: module for name, module in self.module.items() if name in self.config.policies}
        for name, module in (added or policies).items():
            check_module(name, module, self.module, self.config, self.env.core)

    def _sample(self, *, random_actions: bool = False, **options: Any) -> list[Any]:
        if random_actions:
            raise CapabilityError(
                "random_actions: is not supported with arrays. Use a standard RLlib configuration such as "
                "PPOConfig"
            )
        for module in self.module.values():
            if isinstance(module, torch.nn.Module) and module.training:
                module.eval()  # otherwise RLlib toggles every layer's mode at every step
        restarts = self.config.num_consecutive_env_runner_failures_tolerance
        for _ in range(restarts if self.config.restart_failed_sub_environments else 0):
            try:
                return self._collect(**options)
            except Exception:
                if not self.env.failed:
                    raise
                logger.exception("an environment failed, so this env runner creates new ones")
                self.metrics.log_value(NUM_ENV_STEP_FAILURES_LIFETIME, 1, reduce="lifetime_sum")
                self.make_env()
        return self._collect(**options)

    def _collect(
        self,
        *,
        explore: bool,
        num_timesteps: int | None = None,
        num_episodes: int | None = None,
        force_reset: bool = False,
    ) -> list[Any]:
        """Return one `ArrayEpisodes`, or none if no step is asked for."""
        core = self.env.core
        by_episode = num_episodes is not None
        if force_reset or by_episode or needs_reset(self):
            self._reset_all()
        set_needs_reset(self, by_episode)
        target = int(num_episodes or num_timesteps or 0)
        by_agent = self.config.count_steps_by == "agent_steps"
        outputs: list[dict[str, np.ndarray]] = []
        observations = [self._observations]
        results: list[StepResult] = []
        assignments = []
        count = 0
        while count < target:
            masks = getattr(core, "action_masks", None)  # (B, N, A)
            steps_done = len(results) * self.num_envs
            outputs.append(self._compute_actions(observations[-1], masks, explore, steps_done))
            result = self.env.step(self._to_env_actions(outputs[-1][Columns.ACTIONS]))
            assignments.append(self._running.assignment)
            self._track_episodes(result)
            self.env.restart(result)
            observations.append(result.observations.copy())
            results.append(replace(result, observations=observations[-1], info={}))
            steps = int(result.active.sum()) if by_agent else self.num_envs
            count += int(result.done.sum()) if by_episode else steps
        self._observations = observations[-1]
        if not results:
            return []
        decisions = _stack(outputs) | {Columns.OBS: np.stack(observations)}
        episodes = self._to_episodes(decisions, results, np.stack(assignments), whole=by_episode)
        by_module = {name: len(rows) for name, rows in episodes.agent_episodes.items()}
        acted = dict(zip(core.agent_ids, episodes.columns[ACTIVE].sum((0, 1)).tolist(), strict=True))
        self._log_step_counts(len(episodes), acted, by_module)
        return [episodes]

    def _to_episodes(
        self, columns: dict[str, np.ndarray], results: list[StepResult], assignment: np.ndarray, whole: bool
    ) -> ArrayEpisodes:
        """Join the ``columns`` of decisions with their outcomes, optionally only of ``whole`` episodes."""
        outcomes = Outcomes.of(results)
        columns[WEIGHTS_SEQ_NO] = np.full(outcomes.active.shape, self.metrics.peek(WEIGHTS_SEQ_NO), np.int32)
        if self._credit is not None:
            present = self.env.core.present
            centralized = any(map(has_centralized_critic, self.module.values()))
            team = team_column(columns[Columns.OBS], outcomes.active, present) if centralized else None
            columns |= {} if team is None else {TEAM: team}
            columns, outcomes = self._credit.assign(columns, outcomes, present)
            columns |= {} if team is None else {TEAM: columns[TEAM][moved_steps(outcomes.held_steps)]}
        if whole:
            outcomes.active &= np.logical_or.accumulate(outcomes.done[::-1])[::-1, :, None]
        by_name = {
            Columns.REWARDS: outcomes.rewards,
            Columns.TERMINATEDS: outcomes.terminated,
            ACTIVE: outcomes.active,
            DISCOUNTS: outcomes.discounts,
            TRUNCATED: outcomes.truncated,
        }
        columns |= {name: column for name, column in by_name.items() if column is not None}
        finals = [result.final_observations for result in results if result.final_observations is not None]
        return ArrayEpisodes(
            columns,
            outcomes.done,
            np.concatenate([self._observations[:0], *finals]),
            self._running.modules,
            np.pad(assignment, ((outcomes.held_steps, 0), (0, 0), (0, 0)), mode="edge"),
            outcomes.held_steps,
        )

    def _to_env_actions(self, actions: np.ndarray) -> np.ndarray:
        """Rescale or clip actions (B, N, ...), as ``normalize_actions`` and ``clip_actions`` demand."""
        space = self.env.core.single_action_space
        if isinstance(space, MixedSpace) or (isinstance(space, spaces.Box) and not space.is_bounded()):
            return actions.clip(space.low, space.high)
        if self.config.normalize_actions and isinstance(space, spaces.Box):
            # In float64, since RLlib's formula overflows for wide bounds.
            return unsquash_action(actions.astype(np.float64), space).astype(actions.dtype)
        return clip_action(actions, space) if self.config.clip_actions else actions

    def _reset_all(self) -> None:
        """Start new episodes in all environments. As in RLlib, seeded evaluations play the same ones."""
        repeats = self.config.in_evaluation and self.config.seed is not None and needs_reset(self)
        self._observations = self.env.reset(self._env_seed if repeats else None).copy()  # (B, N, ...)
        if not is_vectorized(self.config.env):  # a reset shows the masks in the infos
            core = cast(ThirdPartyEnvironment, self.env.core)
            check_observed_masks(core.spaces, core.masked_agents)
            self.check()
        if self._credit is not None:
            self._credit.reset()
        hooks = [callback.on_episode_end for callback in runner_callbacks(self)]
        built_in = ("camac_dra.", RLlibCallback.__module__)  # these read no rewards
        watched = any(not getattr(hook, "__module__", "").startswith(built_in) for hook in hooks)
        watched |= bool(self.config.callbacks_on_episode_end)
        self._running = RunningEpisodes(self.num_envs, self.env.agents, keeps_rewards=watched)
        self._begin_episodes(list(range(self.num_envs)))

    def _begin_episodes(self, envs: list[int]) -> None:
        self._running.begin(envs, self.config.policy_mapping_fn, self.module.keys())

    @torch.no_grad()
    def _compute_actions(
        self, observations: np.ndarray, masks: np.ndarray | None, explore: bool, steps: int
    ) -> dict[str, np.ndarray]:
        """Return the actions (B, N, ...) and the other policy outputs that the learners need.

        ``steps`` counts this sample's environment steps. An output is zero for modules that lack it.
        """
        inputs = {Columns.OBS: observations} | ({} if masks is None else {MASK: masks})
        flat = {key: column.reshape(-1, *column.shape[2:]) for key, column in inputs.items()}
        device = runner_device(self)
        batch = {
            name: {key: torch.from_numpy(column[rows]).to(device) for key, column in flat.items()}
            for name, rows in self._running.rows.items()
        }
        if explore:
            lifetime = self.num_env_steps_sampled_lifetime + steps * (self.config.num_env_runners or 1)
            outputs = self.module.forward_exploration(batch, t=lifetime)
        else:
            outputs = self.module.forward_inference(batch)
        space = self.env.core.single_action_space
        size = len(flat[Columns.OBS])
        dtype = np.float32 if isinstance(space, spaces.Box | MixedSpace) else np.int64
        columns: dict[str, np.ndarray] = {Columns.ACTIONS: np.zeros((size, *(space.shape or ())), dtype)}
        for name, rows in self._running.rows.items():
            for key, values in _with_actions(self.module[name], outputs[name], explore).items():
                part = values.cpu().numpy() if isinstance(values, torch.Tensor) else np.asarray(values)
                if key not in columns:
                    columns[key] = np.zeros((size, *part.shape[1:]), part.dtype)
                if part.dtype == object or part.shape[1:] != columns[key].shape[1:]:
                    raise CapabilityError(
                        f"rl_module_spec: the output {key!r} of policy {name!r} must be an array of one "
                        f"shape for all policies, got {part.dtype} {part.shape[1:]}. Use a standard RLlib "
                        "configuration such as PPOConfig"
                    )
                columns[key][rows] = part
        by_agent = {key: part.reshape(self.num_envs, -1, *part.shape[1:]) for key, part in columns.items()}
        return by_agent if masks is None else by_agent | {MASK: masks}

    # Metrics and callbacks

    def _track_episodes(self, result: StepResult) -> None:
        """Record a step. Log the episodes that it ended, and choose the policies of the next ones."""
        ended = self._running.add_step(result)
        if not ended:
            return
        self._log_returns(list(ended.values()))
        for index, episode in ended.items():
            self._run_callbacks(
                "on_episode_end",
                episode=episode,
                prev_episode_chunks=[],
                env_index=index,
                rl_module=self.module,
            )
        self._begin_episodes(list(ended))
        self.metrics.log_value(NUM_EPISODES, len(ended), reduce="sum")
        self.metrics.log_value(NUM_EPISODES_LIFETIME, len(ended), reduce="lifetime_sum")

    def _log_returns(self, episodes: list[EpisodeSummary]) -> None:
        names = dict(zip(self.env.agents, self.env.core.agent_ids, strict=True))
        for episode in episodes:
            by_module: dict[str, float] = defaultdict(float)
            for agent, amount in episode.returns.items():
                by_module[episode.module_for(agent)] += amount
            by_agent = {names[agent]: amount for agent, amount in episode.returns.items()}
            steps = {names[agent]: count for agent, count in episode.steps.items()}
            log_episode(self, len(episode), episode.get_duration_s(), by_agent, dict(by_module), steps)

    def _log_step_counts(self, env_steps: int, by_agent: dict[str, int], by_module: dict[str, int]) -> None:
        counts: dict[tuple[str, str, tuple[str, ...]], int]
        counts = {(NUM_ENV_STEPS_SAMPLED, NUM_ENV_STEPS_SAMPLED_LIFETIME, ()): env_steps}
        for agent, steps in by_agent.items():
            counts[NUM_AGENT_STEPS_SAMPLED, NUM_AGENT_STEPS_SAMPLED_LIFETIME, (agent,)] = steps
        for module, steps in by_module.items():
            counts[NUM_MODULE_STEPS_SAMPLED, NUM_MODULE_STEPS_SAMPLED_LIFETIME, (module,)] = steps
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


def _with_actions(module: Any, outputs: dict[str, Any], explore: bool) -> dict[str, Any]:
    """Return a module's outputs with actions and their log-probabilities, unless it chose actions itself."""
    if Columns.ACTIONS in outputs:
        return outputs
    kind = module.get_exploration_action_dist_cls() if explore else module.get_inference_action_dist_cls()
    distribution = kind.from_logits(outputs[Columns.ACTION_DIST_INPUTS])
    actions = (distribution if explore else distribution.to_deterministic()).sample()
    log_probs = distribution.logp(actions)
    if isinstance(actions, tuple):  # the two parts of a `MixedSpace`
        actions = torch.cat([part.float() for part in actions], 1)
    return {Columns.ACTIONS: actions, Columns.ACTION_LOGP: log_probs} | outputs


def _stack(steps: list[dict[str, np.ndarray]]) -> dict[str, np.ndarray]:
    """Return the columns (T, ...), with zeros for the steps in which no module had such an output."""
    examples = {name: column for step in steps for name, column in step.items()}
    return {
        name: np.stack([step[name] if name in step else np.zeros_like(example) for step in steps])
        for name, example in examples.items()
    }
