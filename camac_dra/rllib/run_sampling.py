"""The environment, callbacks and env runner with which RLlib samples for a run."""

import time
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from ray.rllib.callbacks.callbacks import RLlibCallback
from ray.rllib.core.columns import Columns
from ray.rllib.env.env_context import EnvContext

from camac_dra.cluster.work_time import WORK_CLOCK
from camac_dra.config.schema import Config
from camac_dra.coordination.agreement import make_agreement
from camac_dra.environment.adapters.rllib import RLlibEnvironment
from camac_dra.environment.vector_api import VectorMultiAgentEnvironment
from camac_dra.environment.vector_environment import skip_played_instances
from camac_dra.rllib.episodes import ACTIVE, ArrayEpisodes
from camac_dra.rllib.failures import ReportingEnvRunner
from camac_dra.training.environments import vector_factory
from camac_dra.training.rollout.monitors import ExperienceMonitor

STEPS_DONE = "steps_done"  # key of ``env_config``: the run's environment steps before RLlib was started
TEAM = "team"  # key of ``env_config``: the run's `PolicyMapping`


class RunEnvironment(RLlibEnvironment):
    """An `RLlibEnvironment` that is configured from the full `Config` of a training run.

    It uses the ``environment`` section, and also two settings from other sections: the protocol by which
    agents reach agreement, ``training.deferral_price`` and ``training.switch_cost``.
    """

    def __init__(self, config: EnvContext) -> None:
        """Create the environment from the `Config` in ``config["run"]``."""
        run: Config = config["run"]
        settings = run.model_dump(include={"environment": True, "training": {"check_memory"}})
        problem = EnvContext(settings, config.worker_index, num_workers=config.num_workers)
        super().__init__(problem, make_agreement(run))
        self.core.set_deferral_price(run.training.deferral_price)
        self.core.switch_cost = run.training.switch_cost
        skip_played_instances(self.core, config.get(STEPS_DONE, 0))

    @staticmethod
    def vectorized(  # type: ignore[override]  # a run always passes these arguments
        config: Mapping[str, Any], num_envs: int, seed: int, **options: Any
    ) -> VectorMultiAgentEnvironment:
        """Return the run's vector environment, which may be a third-party one."""
        env = vector_factory(config["run"], config.get(TEAM))(num_envs, seed, **options)
        skip_played_instances(env, config.get(STEPS_DONE, 0))
        return env


class _AgentNumber(int):
    """An agent's index, which RLlib's metrics show as its name."""

    name: str

    def __str__(self) -> str:
        return self.name


class NumberedEnvironment(RunEnvironment):
    """A `RunEnvironment` for RLlib's own env runner, whose agents' ids are numbers that print as names.

    That runner samples the agents in the order of a set, which for strings differs between processes.
    """

    def __init__(self, config: EnvContext) -> None:
        super().__init__(config)
        self._numbers = {name: _AgentNumber(index) for index, name in enumerate(self.core.agent_ids)}
        for name, number in self._numbers.items():
            number.name = name
        self.agents = list(self._numbers.values())
        self.possible_agents = list(self.agents)
        self.observation_spaces = self._numbered(self.observation_spaces)
        self.action_spaces = self._numbered(self.action_spaces)

    def reset(self, **options: Any) -> Any:  # type: ignore[override]
        """Start an episode; see `RLlibEnvironment.reset`."""
        return tuple(map(self._numbered, super().reset(**options)))

    def step(self, action_dict: dict[Any, Any]) -> Any:  # type: ignore[override]
        """Advance by one step; see `RLlibEnvironment.step`."""
        actions = {self.core.agent_ids[number]: action for number, action in action_dict.items()}
        return tuple(map(self._numbered, super().step(actions)))

    def _numbered(self, by_name: Any) -> dict[Any, Any]:
        return {self._numbers.get(name, name): value for name, value in by_name.items()}


class EpisodeMeasures(RLlibCallback):
    """Callback that reports the metrics of each episode."""

    def on_episode_end(self, *, env: Any, env_index: int, metrics_logger: Any, **kwargs: Any) -> None:
        """Add the episode's metrics to the training results."""
        measures = env.envs[env_index].unwrapped.episode_measures
        metrics_logger.log_value("measures", dict(measures), reduce="item_series")


class ExperienceChecks(RLlibCallback):
    """Callback that reports constant signals and clips outlying rewards, in samples stored as arrays."""

    def __init__(self) -> None:
        super().__init__()
        self._monitor: ExperienceMonitor | None = None
        self._fragments = 0

    def on_sample_end(
        self, *, env_runner: Any, metrics_logger: Any, samples: list[Any], **kwargs: Any
    ) -> None:
        """Add any warnings to the training results."""
        for episodes in (sample for sample in samples if isinstance(sample, ArrayEpisodes)):
            if self._monitor is None:
                run = env_runner.config.env_config["run"]
                self._monitor = ExperienceMonitor(run, env_runner.env.core.agent_ids, env_runner.worker_index)
            self._fragments += 1
            columns = episodes.columns
            observations, rewards, active = columns[Columns.OBS], columns[Columns.REWARDS], columns[ACTIVE]
            for warning in self._monitor.check(self._fragments, observations, rewards, active, episodes.done):
                metrics_logger.log_value("warnings", warning, reduce="item_series")


class RunThreads:
    """Mixin that gives the process of an env runner or a learner ``training.torch_threads``."""

    def __init__(self, *, config: Any, **kwargs: Any) -> None:
        torch.set_num_threads(config.env_config["run"].training.torch_threads)
        super().__init__(config=config, **kwargs)  # type: ignore[call-arg]


class TimedEnvRunner(RunThreads, ReportingEnvRunner):
    """Env runner that reports its `WorkTime` with each sample, if it is a worker.

    It reports the agents' returns as one array per episode, and their steps as one sum. RLlib's four
    statistics per agent would take a tenth of an iteration with 1,000 agents.
    """

    def sample(self, **kwargs: Any) -> list[Any]:
        """Return the samples, and add the period since the previous ones to the training results."""
        started = time.monotonic()
        samples = super().sample(**kwargs)
        if self.worker_index:
            WORK_CLOCK.add(time.monotonic() - started)
            self.metrics.log_value("work_time", WORK_CLOCK.take(), reduce="item_series")
        return samples

    def _log_episode_metrics(
        self, length: int, ret: float, sec: float, agents: Mapping[str, float], *others: Any, **named: Any
    ) -> None:
        super()._log_episode_metrics(length, ret, sec)
        returns = np.array([agents.get(agent, 0.0) for agent in self.config.env_config[TEAM].agent_ids])
        self.metrics.log_value("returns", returns, reduce="item_series")

    def _log_step_counts(self, env_steps: int, by_agent: dict[str, int], by_module: dict[str, int]) -> None:
        super()._log_step_counts(env_steps, {"all": sum(by_agent.values())}, by_module)
