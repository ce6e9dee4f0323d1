"""The ``Trainer`` class, which trains a user-supplied model in place without creating a run folder."""

import math
import weakref
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

import numpy as np
import torch

from camac_dra.cluster.ray_session import quiet_ray, ray_session
from camac_dra.config.config_loader import as_yaml, describe_unsaved_code, unimportable_functions
from camac_dra.config.requirements import check_requirements, estimate_episode, estimate_training, sampled
from camac_dra.config.schema import Config
from camac_dra.config.schema.model import MOST_LIKELY
from camac_dra.config.validation import plain
from camac_dra.coordination.agreement import make_agreement
from camac_dra.environment.adapters.dicts import Environment
from camac_dra.environment.adapters.sequential import SequentialEnvironment
from camac_dra.models.acting import JointPolicy, training_action_mode
from camac_dra.models.base import BaseModel, class_path, matches_saved_model
from camac_dra.models.checkpoints import Checkpoint, read_checkpoint, reporting_corruption, write_checkpoint
from camac_dra.models.devices import device_of, move_to
from camac_dra.models.dqn_agent import DQNAgent
from camac_dra.models.policy_network import PolicyNetwork
from camac_dra.models.team import SHARED, PolicyMapping
from camac_dra.reporting.progress import Display
from camac_dra.training.algorithm import ArrayAlgorithm
from camac_dra.training.algorithms.learner import learner_class
from camac_dra.training.custom.environment import SequentialAlgorithm, evaluate_sequentially, held_out_data
from camac_dra.training.custom.model import (
    build_trainer_config,
    check_late_settings,
    sync_config,
    upgrade_checkpoint,
    warn_of_unused_hyperparameters,
    wrap_model,
)
from camac_dra.training.custom.overrides import (
    check_environment,
    check_model,
    check_unused_changes,
    find_environment_change,
)
from camac_dra.training.environments import vector_factory
from camac_dra.training.evaluation.comparison import held_out_measures
from camac_dra.training.evaluation.episodes import evaluate, selection_seed, validation_episodes
from camac_dra.training.global_generators import seed_global_generators
from camac_dra.training.metrics import LEARNER_METRICS, RECENT_EPISODES, MetricsTracker, Row, team_reward
from camac_dra.training.training_loop import Status, TrainingLoop
from camac_dra.training.worker_check import check_workers
from camac_dra.utils.calls import python_call
from camac_dra.utils.customisation import overridden_methods, same_objects
from camac_dra.utils.errors import CheckpointError, ConfigurationError, ModelError, check_integer
from camac_dra.utils.files import StrPath
from camac_dra.utils.logger import warn_once

Series = dict[str, list[float]]  # one number per episode, by metric name


class Trainer:
    """Trains one model that acts for all agents of an environment.

    A `DQNAgent` is trained by Q-learning with replay. A `PolicyNetwork` is trained by PPO, with its own value
    network as the critic. Any other `BaseModel` that scores actions is trained by PPO on unscaled
    observations, with a critic of the same class. The model is trained in place: afterwards it holds the
    trained weights, on its original device. Workers only sample, so the model's hooks see every update.

    Normally, training runs many copies of ``env`` in parallel, and does not step ``env`` itself. The copies
    are built from the configuration of ``env``, with its current graph edges and allocation mechanism. The
    trainer also sets ``env`` to use the same agreement protocol as the copies.

    If ``env`` has custom behaviour that cannot be rebuilt from its configuration, such as an overridden or
    wrapped ``step`` or a changed attribute of ``env.core.dynamics``, training and evaluation run directly on
    ``env``. Running directly is slower, uses no workers, and ends the episode that ``env`` is in. If a custom
    ``step`` changes the rewards, agents learn from the changed rewards.

    The network architecture and the observation scaling come from the model, and all agents share one policy.
    All other training settings come from the configuration. With ``early_stopping``, the model is evaluated
    every ``evaluation_interval`` iterations, and training stops after ``early_stopping_patience`` episodes
    without improvement. ``time_limit`` applies separately to each call of `train`.

    During a call, the global random generators follow from the configuration's seeds. The caller's own states
    are restored afterwards.

    Attributes:
        env: the environment passed in. If another one is assigned, training runs directly on it.
        model: the model passed in. It cannot be replaced.
        config: the full, validated configuration. An assigned `Config` applies from the next call.
        metrics_tracker: rewards, losses and metrics of all training episodes, and of the last evaluation.
        episodes, env_steps: the number of training episodes and steps so far.
    """

    @python_call()
    def __init__(self, env: Environment, model: BaseModel, config: Mapping[str, Any] | Config) -> None:
        """Set up training, without running any episodes.

        Args:
            env: the environment to train on.
            model: a `DQNAgent`, a `PolicyNetwork`, or another model whose sizes match the environment.
            config: a full configuration. If it has an ``environment`` section, that must match ``env``.

        Raises:
            ConfigurationError: a setting is invalid or contradicts the environment, or ``env`` is not an
                `Environment`.
            ModelError: the model's sizes do not match the environment, its type is unsupported, or it is a
                `DQNAgent` whose ``forward`` does not return its layers' output unchanged.
        """
        check_environment(env)
        check_model(model)
        self.config = build_trainer_config(env, model, config)
        check_requirements(self.config, estimate_training)
        self.env = env
        self.model = model
        if isinstance(config, Config) or "coordination" in config:
            env.coordination = self.config.coordination
        self._share_agreement()
        self.metrics_tracker = MetricsTracker()
        self.episodes = self.env_steps = self._calls = 0
        team = PolicyMapping.of(SequentialEnvironment(env, 1, 1))  # with the spaces of a subclass
        device = device_of(model)
        networks = wrap_model(model, team, self.config.training.seed)
        self._policy = JointPolicy([networks], team)
        self._learner = learner_class(self.config.model.type)(self.config, team, {SHARED: networks})
        self._move_to(device)
        self._algorithm: ArrayAlgorithm | None = None  # kept between calls of train_episode
        self._stop: Any = lambda: None
        self._core = env.core  # the core that the configuration describes
        self._change: str | None = None  # the customised part of ``env``, which is then stepped itself
        self._action_mode: str | None = None  # the better one, if validated since the last training
        # The attributes' values at the last check, to detect assignments
        self._synced_model, self._synced_parameters = model, list(model.parameters())
        self._synced_config, self._synced_env = self.config, (env, env.core)
        self._synced_rate = getattr(model, "learning_rate", None)
        self._sync_environment()

    def _share_agreement(self) -> None:
        if self.env.core.agreement is None:
            self.env.core.agreement = make_agreement(self.config)

    def _sync_assignments(self) -> None:
        """Apply or refuse the user's assignments to the attributes of the trainer or of its model."""
        if self.model is not self._synced_model:
            raise ModelError("trainer.model was replaced, which is not supported. Create a new Trainer")
        if not isinstance(self.config, Config):
            raise ConfigurationError("trainer.config must be a Config. Use trainer.config.with_value")
        if not same_objects(self.model.parameters(), self._synced_parameters):
            warn_once("Layers that were replaced after the Trainer was created are not trained by it")
        if isinstance(self.model, DQNAgent) and self.model.learning_rate != self._synced_rate:
            self._synced_rate = self.model.learning_rate
            self.config = self.config.with_value("model.learning_rate", self._synced_rate)
        check_environment(self.env)
        stepped = self.env, self.env.core
        if self.config is not self._synced_config or not same_objects(stepped, self._synced_env):
            check_late_settings(self.config, self._synced_config)
            self._synced_config, self._synced_env = self.config, stepped
            self._share_agreement()
            self._close()
        warn_of_unused_hyperparameters(self.model, self.config)

    def _sync_environment(self) -> None:
        """Adopt the user's changes to ``env``, and stop the current algorithm if they affect it."""
        self._sync_assignments()
        check_unused_changes(self.env)
        config = sync_config(self.config, self.env)
        change = find_environment_change(self.env) if self.env.core is self._core else "core"
        if change is not None:
            warn_once(
                f"{type(self.env).__name__} has a custom {change}, so the Trainer runs this environment "
                "directly, one episode at a time and without workers. This is slower than running parallel "
                "environments"
            )
        if plain(config.model_dump()) != plain(self.config.model_dump()) or change != self._change:
            self._close()
        self.config = self._synced_config = config
        self._change = change

    @contextmanager
    def _on_learner_device(self) -> Iterator[None]:
        """Move the model to the learner's device for the duration of the block, then move it back."""
        device = device_of(self.model)
        self._move_to(self._learner.device)
        try:
            yield
        finally:
            self._move_to(device)

    def _move_to(self, device: torch.device | str) -> None:
        for network in (self.model, *self._policy.actors):
            move_to(network, device)

    # Training

    @python_call()
    def train(self, num_episodes: int, num_steps: int | None = None) -> Series:
        """Train for ``num_episodes`` episodes, and return this call's per-episode metrics by name.

        Episodes run in parallel, in batches of equal size. A batch has at most one episode per environment
        (``training.total_envs`` or ``training.num_envs``). If ``num_episodes`` is not a multiple of the batch
        size, a few extra episodes are run to fill the last batch.

        Each call starts new episodes, and runs the hyperparameter schedules from start to finish. The
        optimiser state and a `DQNAgent`'s replay buffer carry over between calls.

        Args:
            num_episodes: the number of episodes.
            num_steps: truncate episodes after this many steps. The environment's episode length is both the
                default and the maximum.

        Returns:
            ``episode_rewards`` (the team's return, like ``avg_reward`` in `evaluate`), ``credited_rewards``
            (the sum of the credit-assigned rewards that agents learn from), ``episode_losses`` (the mean loss
            of the iteration in which each episode ended), the episode metrics (``success_rate``, ``jain``,
            ...) and the algorithm's metrics (``learning_rate``, ``epsilon``, ``entropy``, ...).

        Raises:
            ConfigurationError: ``num_episodes`` or ``num_steps`` is below 1.
            TrainingDivergedError: a loss or weight is not finite. The model keeps its last finite weights.
        """
        check_integer("num_episodes", num_episodes, 1, ConfigurationError)
        self._sync_environment()
        length = self.config.environment.max_episode_length
        if num_steps is not None:
            if check_integer("num_steps", num_steps, 1, ConfigurationError) > length:
                warn_once(f"num_steps is {num_steps}, but episodes end after {length} steps")
            length = min(length, int(num_steps))
        self._check_overrides()
        self._close()
        try:
            with self._on_learner_device():
                return self._train(
                    num_episodes, length, self._episodes_per_round(num_episodes, length), num_episodes, 0
                )
        finally:
            self._close()

    def _episodes_per_round(self, num_episodes: int, length: int) -> int:
        """Return the size of the fewest equal batches: 10 episodes with a limit of 8 run as two of 5."""
        limit = sampled(self.config)[0] * max(1, self.config.training.num_workers)
        if self._change:  # a round is one iteration, with about as many steps as a vectorised one
            config = self.config.with_value("environment.max_episode_length", length)
            steps = self._learner.sampled(config.with_value("training.num_episodes", num_episodes))[1]
            limit = max(1, min(limit, num_episodes) * min(steps, length) // length)
        return math.ceil(num_episodes / math.ceil(num_episodes / limit))

    def _check_overrides(self) -> None:
        """Raise `ConfigurationError` if a subclass overrides methods that `train` does not call."""
        name = type(self).__name__
        overrides = overridden_methods(self, Trainer, ["train_episode", "evaluate", "score"])
        if "train_episode" in overrides:
            raise ConfigurationError(
                f"train() does not call {name}.train_episode. To use your override, call it in a custom loop"
            )
        if "evaluate" in overrides and "score" not in overrides and self.config.training.early_stopping:
            raise ConfigurationError(
                f"training.early_stopping uses score(), not {name}.evaluate(). Override score() too"
            )

    @python_call()
    def train_episode(self) -> dict[str, float]:
        """Train on one episode, and return its reward, loss and metrics by name.

        Hyperparameter schedules, such as learning-rate decay, span ``training.num_episodes`` episodes. They
        do not restart with each call: all earlier training by this trainer counts as progress.

        Consecutive calls reuse the same environments and workers. These are shut down when `train` is called,
        when a checkpoint is saved or loaded, or when the trainer is garbage-collected.
        """
        self._sync_environment()
        total = self.config.training.num_episodes
        length = self.config.environment.max_episode_length
        with self._on_learner_device():
            results = self._train(1, length, 1, total, min(self.env_steps, total * length))
        return {name: values[-1] for name, values in results.items()}

    def _train(self, num_episodes: int, length: int, round_size: int, total: int, env_steps: int) -> Series:
        """Train for ``num_episodes`` episodes, and return the per-episode metrics by name.

        Args:
            length: the maximum number of steps in an episode.
            round_size: the number of episodes in a batch.
            total: the length of the hyperparameter schedules, in episodes.
            env_steps: the position at which the schedules start, in environment steps.
        """
        progress = [self.config.training.seed, self.env_steps]  # so that every call draws other numbers
        seed_global_generators(int(np.random.SeedSequence(progress).generate_state(1)[0]))
        algorithm = self._algorithm or self._make_algorithm(length, round_size, total)
        algorithm.counters.env_steps = env_steps
        self._learner.set_schedules(env_steps)
        algorithm.send_weights()  # includes the exploration rate that was just set
        config = self.config
        goal = self.episodes + num_episodes
        if not config.training.early_stopping or num_episodes == 1:  # scores would have no effect
            config = config.with_value("training.evaluation_interval", None)
        results: Series = {}
        loop = TrainingLoop(config, algorithm, None, Display())
        loop.measure = lambda: {"score": self.score()}
        loop.on_iteration = partial(self._record, algorithm, self.env_steps - env_steps, results)
        try:
            loop.iterate()  # at least once, however short the time limit
            loop.train(lambda: Status.COMPLETE if self.episodes >= goal else None)
        except BaseException:
            self._close()
            raise
        finally:
            self._action_mode = None
        return results

    def _make_algorithm(self, length: int, round_size: int, total: int) -> ArrayAlgorithm:
        """Create the algorithm, with ``round_size`` episodes per batch. It is reused until `_close`."""
        self._check_scalers_unchanged()
        seed = np.random.SeedSequence([self.config.training.seed, self._calls]).generate_state(1)
        self._calls += 1
        config = self.config.with_value("environment.max_episode_length", length)
        config = config.with_value("training.seed", int(seed[0])).with_value("training.num_episodes", total)
        make = self._sequential_algorithm if self._change else self._vector_algorithm
        self._algorithm = make(config, round_size)
        return self._algorithm

    def _sequential_algorithm(self, config: Config, num_episodes: int) -> ArrayAlgorithm:
        """Return an algorithm that steps the user's ``env`` itself, for ``num_episodes`` per iteration."""
        steps = num_episodes * config.environment.max_episode_length
        for name, value in {"num_envs": 1, "num_workers": 0, "fragment_length": steps}.items():
            config = config.with_value(f"training.{name}", value)
        self._learner.config = config
        return SequentialAlgorithm(config, self.env, self._learner)

    def _vector_algorithm(self, config: Config, num_envs: int) -> ArrayAlgorithm:
        """Return an algorithm that runs ``num_envs`` environments, divided among the workers."""
        training = config.training
        config = config.with_value("training.num_envs", math.ceil(num_envs / max(1, training.num_workers)))
        steps = min(self._learner.sampled(config)[1], config.environment.max_episode_length)
        config = config.with_value("training.fragment_length", steps)
        self._learner.config = config
        quiet_ray()
        with ExitStack() as session:
            session.enter_context(ray_session(training.num_workers, check_memory=training.check_memory))
            factory = vector_factory(config)
            algorithm = ArrayAlgorithm(config, factory, self._learner, central=True)
            session.callback(algorithm.stop)
            check_workers(config, algorithm.workers())
            # A trainer needs no explicit close. At exit, Ray shuts down before this finalizer would run.
            self._stop = stop = weakref.finalize(self, session.pop_all().close)
            stop.atexit = False
        return algorithm

    def _close(self) -> None:
        """Stop the current algorithm, so that the next training call starts new episodes."""
        self._stop()
        self._algorithm = None

    def _record(self, algorithm: ArrayAlgorithm, step_offset: int, results: Series, row: Row) -> None:
        """Record the metrics of an iteration and of its finished episodes."""
        self.env_steps = step_offset + algorithm.counters.env_steps
        self.episodes += len(algorithm.episodes)
        metrics = {name: row[name] for name in LEARNER_METRICS if name in row and name != "loss"}
        for episode in algorithm.episodes:
            others = {name: value for name, value in episode.items() if name not in ("reward", "earned")}
            others |= {"credited_rewards": episode["reward"], **metrics}
            main = {"episode_rewards": team_reward(episode), "episode_losses": row.get("loss", np.nan)}
            for section, numbers in (("training/", main), ("curves/", others)):
                for name, value in numbers.items():
                    results.setdefault(name, []).append(value)
                    self.metrics_tracker.record(section + name, value)
        if recent := self.metrics_tracker.series("curves/success_rate")[-RECENT_EPISODES:]:
            self.metrics_tracker.set_value("training/success_rate", float(np.mean(recent)))

    # Evaluation

    @python_call()
    def evaluate(self, num_episodes: int, *, action_mode: str | None = None) -> dict[str, float]:
        """Run the model on held-out episodes, and return the mean of each metric over those episodes.

        The episodes are generated from the held-out data with ``training.evaluation_seed``, so they are the
        same for every call and every model. ``action_mode`` is ``most_likely``, which an `Agent` uses, or
        ``sampled``. By default, it is the one that does better in `score`, as in a checkpoint.

        Returns:
            The metrics by name. ``avg_reward`` and ``std_reward`` are the mean and standard deviation of the
            team's episode return, which is the sum of all agents' rewards before credit assignment. The other
            metrics include ``success_rate``, ``efficiency``, ``jain``, ``utilisation``, ``conflict_rate`` and
            ``lost_share``.

        Raises:
            ConfigurationError: ``num_episodes`` is below 1 or needs too much memory, the model does not
                support ``action_mode``, or a customised ``env.core`` cannot switch to the held-out data.
        """
        check_integer("num_episodes", num_episodes, 1, ConfigurationError)
        self._check_scalers_unchanged()
        self._sync_environment()
        estimate_episode(self.config, num_episodes).check_requirements(
            f"num_episodes {num_episodes}", check_memory=self.config.training.check_memory
        )
        seed = self.config.training.evaluation_seed
        policy = self._policy_for(action_mode or self._better_mode())
        seed_global_generators(seed)
        with self._on_learner_device():
            if self._change:
                with held_out_data(self.env.core):
                    metrics = evaluate_sequentially(policy, self.env, num_episodes, seed).means()
            else:
                metrics = evaluate(policy, self.config.held_out(), num_episodes, seed).means()
        for name, value in metrics.items():
            self.metrics_tracker.set_value(f"evaluation/{name}", value)
        return metrics

    @python_call()
    def score(self) -> float:
        """Return the validation score used for ``early_stopping``.

        The model is scored with its most likely actions and, if supported, with sampled actions. The higher
        score is returned.
        """
        self._check_scalers_unchanged()
        self._sync_environment()
        modes = self._policy_for(MOST_LIKELY).action_modes
        with self._on_learner_device():
            scores = {mode: self._score_of(self._policy_for(mode)) for mode in modes}
        self._action_mode = max(scores, key=scores.__getitem__)
        return scores[self._action_mode]

    def _better_mode(self) -> str:
        if self._action_mode is None and len(self._policy_for(MOST_LIKELY).action_modes) > 1:
            Trainer.score(self)  # an override may call `evaluate`
        return self._action_mode or MOST_LIKELY

    def _score_of(self, policy: JointPolicy) -> float:
        seed_global_generators(self.config.training.seed)
        if not self._change:
            return float(held_out_measures(self.config, policy)["score"])
        episodes = validation_episodes(self.config)
        result = evaluate_sequentially(policy, self.env, episodes, selection_seed(self.config))
        return result.means()["avg_reward"]

    def _policy_for(self, action_mode: str) -> JointPolicy:
        return JointPolicy(self._policy.actors, self._policy.team, self.config, action_mode)

    def _check_scalers_unchanged(self) -> None:
        """Raise `ModelError` if the model's observation scaler or return scaler has been replaced.

        The trainer keeps using the scalers that the model had when the trainer was created. Loading weights
        into the model afterwards can replace them.
        """
        model = self.model
        networks = self._policy.actors[0]
        scalers: tuple[Any, ...] = (networks.observation_scaler, getattr(networks, "return_scaler", None))
        current = scalers
        if isinstance(model, DQNAgent):
            current = (model.observation_scaler, None)
        elif isinstance(model, PolicyNetwork):
            current = (model.actor.observation_scaler, model.return_scaler)
        if any(one is not other for one, other in zip(current, scalers, strict=True)):
            raise ModelError(
                "model: the observation scaler or return scaler was replaced after this Trainer was "
                "created. This can happen when weights are loaded. Load weights before creating the Trainer"
            )

    # Checkpoints

    @python_call()
    def save_checkpoint(self, path: StrPath) -> None:
        """Save the weights, optimiser, configuration and metrics to the folder ``path``.

        An existing checkpoint is replaced atomically. The checkpoint holds plain tensors and values, and
        training resumes from it bit-exactly; see ``training.checkpoint_replay`` for large replay buffers.

        Raises:
            OutputError: the path is not writable, or the disk is full.
        """
        self._sync_environment()
        self._close()  # start new episodes, as a trainer that loads this checkpoint will
        learner = self._learner.get_state()
        counts = {"episodes": self.episodes, "env_steps": self.env_steps, "calls": self._calls}
        if self._change:  # validation would step a customised environment, which is the user's own object
            mode = self._action_mode or training_action_mode(self.config)
        else:
            mode = self._better_mode()
        checkpoint = Checkpoint(
            weights=learner.pop("weights"),
            optimizers=learner.pop("optimizers"),
            state={
                "trainer": counts,
                "model": self._model_description(),
                "learner": learner,
                "memory": self._learner.get_memory(),
            },
            config=as_yaml(self.config),
            metrics=self.metrics_tracker.to_dict(),
            team=self._learner.team,
            iteration=self._calls,
            env_steps=self.env_steps,
            action_mode=mode,
            custom_environment=self._change and f"{type(self.env).__name__} with a custom {self._change}",
        )
        write_checkpoint(path, checkpoint, replace=True)
        for setting in unimportable_functions(self.config):
            warn_once(f"{path}: {describe_unsaved_code(setting)}")

    @python_call()
    def load_checkpoint(self, path: StrPath) -> None:
        """Resume from a checkpoint that `save_checkpoint` wrote for the same kind of model and environment.

        This trainer keeps its own configuration, including its learning rate. No code from the checkpoint is
        executed.

        Raises:
            CheckpointError: the checkpoint is missing, damaged, or belongs to another model or environment.
                The trainer is left unchanged.
        """
        self._sync_assignments()
        checkpoint = read_checkpoint(path)
        if differing := checkpoint.team.differences(self._learner.team):
            raise CheckpointError(f"{path}: belongs to another environment: {'; '.join(differing.values())}")
        state = checkpoint.state
        if not matches_saved_model(state.get("model"), self.model):
            raise CheckpointError(
                f"{path}: the checkpoint belongs to another model. The saved model is {state.get('model')}, "
                f"but this Trainer's model is {self._model_description()}"
            )
        self._close()
        with reporting_corruption(path), self._on_learner_device():  # the optimiser's state belongs there
            checkpoint = upgrade_checkpoint(checkpoint, self.model, self._learner)
            parts = {"weights": checkpoint.weights, "optimizers": checkpoint.optimizers}
            self._restore_learner({**state["learner"], **parts}, state["trainer"]["env_steps"])
            try:
                self._learner.set_memory(state.get("memory"))
            except CheckpointError:  # this trainer's replay buffer has another size
                self._learner.set_memory(None)
            self.metrics_tracker.load_dict(checkpoint.metrics)
            self.episodes = state["trainer"]["episodes"]
            self.env_steps = state["trainer"]["env_steps"]
            self._calls = state["trainer"]["calls"]
            self._action_mode = checkpoint.action_mode

    def _restore_learner(self, state: dict[str, Any], env_steps: int) -> None:
        """Load a learner's state, or keep the current one if any part of it does not fit."""
        previous = self._learner.get_state(), self._learner.env_steps
        try:
            self._learner.set_state(state, env_steps)
        except Exception:
            self._learner.set_state(*previous)
            raise

    def _model_description(self) -> dict[str, Any]:
        return {"class": class_path(type(self.model)), "config": self.model.get_config()}
