"""``Trainer``: runs `TrainingLoop` on the user's own model object, without a run folder."""

from __future__ import annotations

import math
import weakref
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

import numpy as np
import torch

from camac_dra.coordination.agreement import make_agreement
from camac_dra.environment.adapters.dicts import Environment
from camac_dra.environment.adapters.sequential import SequentialEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.base import BaseModel, class_path
from camac_dra.models.checkpoints import Checkpoint, fitting, read_checkpoint, write_checkpoint
from camac_dra.models.devices import device_of, move_to
from camac_dra.models.dqn_agent import DQNAgent
from camac_dra.models.policy_network import PolicyNetwork
from camac_dra.models.team import SHARED, Team
from camac_dra.training.algorithm import ArrayAlgorithm, build_algorithm
from camac_dra.training.algorithms.learner import learner_class
from camac_dra.training.custom.environment import SequentialAlgorithm, evaluate_sequentially, held_out_data
from camac_dra.training.custom.model import wrap_model, sync_config, upgrade_checkpoint, build_trainer_config
from camac_dra.training.custom.overrides import (
    check_environment,
    check_model,
    find_environment_change,
    overridden_methods,
    warn_of_unused_changes,
)
from camac_dra.training.environments import vector_factory
from camac_dra.training.evaluation.comparison import held_out_measures, selection_seed, validation_episodes
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.metrics import LEARNER_METRICS, RECENT_EPISODES, MetricsTracker, Row, team_reward
from camac_dra.training.training_loop import Status, TrainingLoop
from camac_dra.utils.cluster.ray_session import quiet_ray, ray_session
from camac_dra.utils.config.config_loader import as_yaml
from camac_dra.utils.config.requirements import refuse_excess, sampled, to_play, to_train
from camac_dra.utils.config.validation import say_once
from camac_dra.utils.errors import CheckpointError, ConfigurationError, ModelError, check_whole
from camac_dra.utils.file_handler import StrPath
from camac_dra.utils.reporting.progress import Display
from camac_dra.utils.schema import Config
from camac_dra.utils.schema.model import MOST_LIKELY

Series = dict[str, list[float]]  # a number per episode, by name


class Trainer:
    """Trains one model that decides for all agents of an environment.

    A `DQNAgent` learns by Q-learning with replay, a `PolicyNetwork` by PPO with its own value network as the
    critic, any other `BaseModel` that scores actions by PPO with a critic of the same class, upon
    observations as they are. Training plays many copies of the environment at once, made from its
    configuration and with its current edges and mechanism; ``env`` itself is left alone, but its agents agree
    from now on as they do in training. The model is trained in place: afterwards it holds the trained
    weights, on the device that it was on before.

    If copies would lack something of ``env``, such as the ``step`` of a subclass or a wrapper, training and
    evaluation play ``env`` itself. That is slower, uses no workers, and ends its running episode. If that
    ``step`` changes rewards, agents learn from what it returns.

    The configuration says how to learn. What it says of networks, of scaling observations and of several
    policies is replaced by what the model is. With ``early_stopping``, the model is evaluated every
    ``evaluation_interval`` iterations, and training stops when it has not become better for
    ``early_stopping_patience`` episodes; ``time_limit`` holds for each call of `train`.

    Attributes:
        env: as given.
        model: as given.
        config: the whole configuration, checked.
        metrics_tracker: rewards, losses and measures of all episodes played so far, and of the last
            evaluation.
        episodes, env_steps: how many were played in training so far.
    """

    def __init__(self, env: Environment, model: BaseModel, config: Mapping[str, Any] | Config) -> None:
        """Prepare a training; nothing is played yet.

        Args:
            env: what is to be learned.
            model: a `DQNAgent`, a `PolicyNetwork` or another model of the environment's sizes.
            config: a whole configuration; its ``environment`` section, where there is one, must be that of
                ``env``.

        Raises:
            ConfigurationError: a setting is wrong or contradicts the environment, or ``env`` is none.
            ModelError: the model's sizes are not the environment's, it is of another kind, or it is a
                `DQNAgent` whose ``forward`` computes other Q-values than its layers.
        """
        check_environment(env)
        check_model(model)
        self.config = build_trainer_config(env, model, config)
        refuse_excess(self.config, to_train)
        self.env = env
        self.model = model
        if isinstance(config, Config) or "coordination" in config:
            env.coordination = self.config.coordination
        if env.core.agreement is None:
            env.core.agreement = make_agreement(self.config)
        self.metrics_tracker = MetricsTracker()
        self.episodes = self.env_steps = self._calls = 0
        team = Team.of(SequentialEnvironment(env, 1, 1))  # with the spaces of a subclass
        device = device_of(model)
        networks = wrap_model(model, team, self.config.training.seed)
        self._policy = JointPolicy([networks], team)
        self._learner = learner_class(self.config.model.type)(self.config, team, {SHARED: networks})
        self._move_to(device)
        self._algorithm: ArrayAlgorithm | None = None  # while episodes are played one by one
        self._stop: Any = lambda: None
        self._core = env.core  # which the configuration describes
        self._sequential = False  # whether ``env`` itself is played, and not copies
        self._sync_environment()

    def _sync_environment(self) -> None:
        """Adopt changes to ``env``, which may happen between any two calls."""
        warn_of_unused_changes(self.env)
        config = sync_config(self.config, self.env)
        change = find_environment_change(self.env) if self.env.core is self._core else "core"
        if change is not None:
            say_once(
                f"{type(self.env).__name__} has its own {change}, so the Trainer plays it directly, "
                "one episode at a time and without workers, which is slower than playing copies"
            )
        sequential = change is not None
        if config != self.config or sequential != self._sequential:
            self._close()
        self.config = config
        self._sequential = sequential

    @contextmanager
    def _on_learner_device(self) -> Iterator[None]:
        """Borrow the model for the block, so that the user's code always finds it where it was."""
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

    def train(self, num_episodes: int, num_steps: int | None = None) -> Series:
        """Train on ``num_episodes`` episodes; return a number per episode of this call, by name.

        Episodes are played side by side, at most ``training.num_envs`` (per sampling process), evenly: where
        they do not divide into equal rounds, the last round adds a few. Schedules run from the beginning to
        the end of the call. It begins with fresh episodes; what a `DQNAgent` remembers, and the optimiser, go
        on from the last call.

        Args:
            num_episodes: how many.
            num_steps: episodes are cut off after so many steps; None: as long as the environment has them,
                which is never exceeded.

        Returns:
            ``episode_rewards`` (what the team earned, as the ``avg_reward`` of `evaluate`),
            ``credited_rewards`` (sums of what was credited to agents, from which they learn),
            ``episode_losses`` (mean of the iteration in which each ended), the episodes' measures
            (``success_rate``, ``jain``, ...) and what the algorithm adds (``learning_rate``, ``epsilon``,
            ``entropy``, ...).

        Raises:
            ConfigurationError: a number is below 1.
            TrainingDivergedError: a loss or weight is not finite; the model has the last finite ones.
        """
        check_whole("num_episodes", num_episodes, 1, ConfigurationError)
        length = self.config.environment.max_episode_length
        if num_steps is not None:
            length = min(length, check_whole("num_steps", num_steps, 1, ConfigurationError))
        self._warn_of_skipped_methods()
        self._sync_environment()
        self._close()
        try:
            with self._on_learner_device():
                return self._train(num_episodes, length, self._episodes_per_round(num_episodes, length), num_episodes, 0)
        finally:
            self._close()

    def _episodes_per_round(self, num_episodes: int, length: int) -> int:
        """Return the episodes in a round, so that ``num_episodes`` divide evenly into rounds."""
        most = sampled(self.config)[0] * max(1, self.config.training.num_workers)
        if self._sequential:  # a round is then one iteration, with about the steps that copies would make
            config = self.config.with_value("environment.max_episode_length", length)
            steps = self._learner.sampled(config.with_value("training.num_episodes", num_episodes))[1]
            most = max(1, min(most, num_episodes) * min(steps, length) // length)
        return math.ceil(num_episodes / math.ceil(num_episodes / most))

    def _warn_of_skipped_methods(self) -> None:
        """Warn a subclass that expects `train` to call methods which it does not."""
        name = type(self).__name__
        own = overridden_methods(self, Trainer, ["train_episode", "evaluate", "score"])
        if "train_episode" in own:
            say_once(f"train does not call {name}.train_episode: to use it, call it in a loop of your own")
        if "evaluate" in own and "score" not in own and self.config.training.early_stopping:
            say_once(f"training.early_stopping goes by score, and not by {name}.evaluate: override score too")

    def train_episode(self) -> dict[str, float]:
        """Train on one episode; return its reward, loss and measures by name.

        Schedules run over ``training.num_episodes`` episodes, of which those played so far lie behind. What
        plays and learns is kept for the next call, until `train`, a checkpoint, or the end of the trainer.
        """
        total = self.config.training.num_episodes
        length = self.config.environment.max_episode_length
        self._sync_environment()
        with self._on_learner_device():
            played = self._train(1, length, 1, total, min(self.env_steps, total * length))
        return {name: values[-1] for name, values in played.items()}

    def _train(self, num_episodes: int, length: int, copies: int, total: int, env_steps: int) -> Series:
        """Play episodes of ``length`` steps, starting ``env_steps`` into a schedule of ``total`` episodes."""
        algorithm = self._algorithm or self._make_algorithm(length, copies, total)
        algorithm.counters.env_steps = env_steps
        self._learner.set_schedules(env_steps)
        algorithm.send_weights()  # with the exploration rate of that point
        config = self.config
        goal = self.episodes + num_episodes
        if not config.training.early_stopping or num_episodes == 1:  # scores would decide nothing
            config = config.with_value("training.evaluation_interval", None)
        played: Series = {}
        loop = TrainingLoop(config, algorithm, None, Display())
        loop.measure = lambda: {"score": self.score()}
        loop.on_iteration = partial(self._record, algorithm, self.env_steps - env_steps, played)
        try:
            loop.iterate()  # at least once, however short the time limit
            loop.train(lambda: Status.COMPLETE if self.episodes >= goal else None)
        except BaseException:
            self._close()
            raise
        return played

    def _make_algorithm(self, length: int, copies: int, total: int) -> ArrayAlgorithm:
        """Return an algorithm that plays rounds of ``copies`` episodes, kept until `_close`."""
        self._check_scalers_unchanged()
        training = self.config.training
        seed = np.random.SeedSequence([training.seed, self._calls]).generate_state(1)
        self._calls += 1
        config = self.config
        for path, value in {
            "environment.max_episode_length": length,
            "training.seed": int(seed[0]),
            "training.num_episodes": total,
        }.items():
            config = config.with_value(path, value)
        make = self._sequential_algorithm if self._sequential else self._vector_algorithm
        self._algorithm = make(config, copies)
        return self._algorithm

    def _sequential_algorithm(self, config: Config, num_episodes: int) -> ArrayAlgorithm:
        """Return an algorithm that plays so many episodes of ``env`` itself in each iteration."""
        steps = num_episodes * config.environment.max_episode_length
        for name, value in {"num_envs": 1, "num_workers": 0, "fragment_length": steps}.items():
            config = config.with_value(f"training.{name}", value)
        self._learner.config = config
        return SequentialAlgorithm(config, self.env, self._learner)

    def _vector_algorithm(self, config: Config, num_envs: int) -> ArrayAlgorithm:
        """Return an algorithm that plays so many copies, shared among the workers."""
        training = config.training
        config = config.with_value("training.num_envs", math.ceil(num_envs / max(1, training.num_workers)))
        steps = min(self._learner.sampled(config)[1], config.environment.max_episode_length)
        config = config.with_value("training.fragment_length", steps)
        self._learner.config = config
        quiet_ray()
        with ExitStack() as session:
            session.enter_context(ray_session(training.num_workers))
            factory = vector_factory(config)
            algorithm = build_algorithm(config, factory, learner=self._learner)
            session.callback(algorithm.stop)
            # Nobody has to close a trainer. At the end of the process Ray ends by itself, and before us.
            self._stop = stop = weakref.finalize(self, session.pop_all().close)
            stop.atexit = False
        return algorithm

    def _close(self) -> None:
        """Stop what plays: the next episodes begin anew."""
        self._stop()
        self._algorithm = None

    def _record(self, algorithm: ArrayAlgorithm, earlier: int, played: Series, row: Row) -> None:
        """Record an iteration and the episodes that ended in it; ``earlier`` steps precede the counters."""
        self.env_steps = earlier + algorithm.counters.env_steps
        self.episodes += len(algorithm.episodes)
        metrics = {name: row[name] for name in LEARNER_METRICS if name in row and name != "loss"}
        for episode in algorithm.episodes:
            rest = {name: value for name, value in episode.items() if name not in ("reward", "earned")}
            rest |= {"credited_rewards": episode["reward"], **metrics}
            own = {"episode_rewards": team_reward(episode), "episode_losses": row.get("loss", np.nan)}
            for section, numbers in (("training/", own), ("curves/", rest)):
                for name, value in numbers.items():
                    played.setdefault(name, []).append(value)
                    self.metrics_tracker.record(section + name, value)
        if recent := self.metrics_tracker.series("curves/success_rate")[-RECENT_EPISODES:]:
            self.metrics_tracker.set_value("training/success_rate", float(np.mean(recent)))

    # Evaluation

    def evaluate(self, num_episodes: int, *, action_mode: str = MOST_LIKELY) -> dict[str, float]:
        """Play held-out episodes; return the means of their measures.

        They are the first ``num_episodes`` of ``training.evaluation_seed``, the same every time and for every
        model, and of the days or traces that are kept apart for evaluation. Agents take their most likely
        actions, as an `Agent` with the model does, unless ``action_mode`` is ``sampled``.

        Returns:
            ``avg_reward`` and ``std_reward`` of the episodes' rewards before credit is assigned, summed over
            agents and steps; ``success_rate``, ``efficiency``, ``jain``, ``utilisation``, ``conflict_rate``,
            ``lost_share`` and the other measures.

        Raises:
            ConfigurationError: the number is below 1, or more than there is memory for; or the model has
                no such mode.
        """
        check_whole("num_episodes", num_episodes, 1, ConfigurationError)
        self._check_scalers_unchanged()
        to_play(self.config, num_episodes).refuse_excess(f"num_episodes {num_episodes}")
        seed = self.config.training.evaluation_seed
        policy = self._policy_for(action_mode)
        self._sync_environment()
        with self._on_learner_device():
            if self._sequential:
                with held_out_data(self.env.core):
                    found = evaluate_sequentially(policy, self.env, num_episodes, seed).means()
            else:
                found = evaluate(policy, self.config.held_out(), num_episodes, seed).means()
        for name, value in found.items():
            self.metrics_tracker.set_value(f"evaluation/{name}", value)
        return found

    def score(self) -> float:
        """Return the validation score that ``early_stopping`` goes by: that of the better action mode."""
        self._check_scalers_unchanged()
        self._sync_environment()
        modes = self._policy_for(MOST_LIKELY).action_modes
        with self._on_learner_device():
            return max(self._score_of(self._policy_for(mode)) for mode in modes)

    def _score_of(self, policy: JointPolicy) -> float:
        if not self._sequential:
            return float(held_out_measures(self.config, policy)["score"])
        episodes = validation_episodes(self.config)
        return evaluate_sequentially(policy, self.env, episodes, selection_seed(self.config)).means()[
            "avg_reward"
        ]

    def _policy_for(self, action_mode: str) -> JointPolicy:
        return JointPolicy(self._policy.actors, self._policy.team, self.config, action_mode)

    def _check_scalers_unchanged(self) -> None:
        """Raise `ModelError` where the model scales otherwise since it was given, by what it loaded."""
        model = self.model
        networks = self._policy.actors[0]
        scalers: tuple[Any, ...] = (networks.observation_scaler, getattr(networks, "return_scaler", None))
        own = scalers
        if isinstance(model, DQNAgent):
            own = (model.observation_scaler, None)
        elif isinstance(model, PolicyNetwork):
            own = (model.actor.observation_scaler, model.return_scaler)
        if any(one is not other for one, other in zip(own, scalers, strict=True)):
            raise ModelError(
                "model must scale as when it was given to this Trainer: load weights before you make one"
            )

    # Checkpoints

    def save_checkpoint(self, path: StrPath) -> None:
        """Write the training as the folder ``path``: weights, optimiser, configuration, metrics.

        A checkpoint that is there is replaced; afterwards it is there whole, or all is as it was. It holds
        plain tensors and values. What a `DQNAgent` remembers is not part of it, but all the rest is: a
        `PolicyNetwork` goes on from it to the last bit.

        Raises:
            OutputError: it cannot be written there, or the disk is full.
        """
        self._close()  # as whoever goes on from the checkpoint begins
        learner = self._learner.get_state()
        counts = {"episodes": self.episodes, "env_steps": self.env_steps, "calls": self._calls}
        checkpoint = Checkpoint(
            weights=learner.pop("weights"),
            optimizers=learner.pop("optimizers"),
            state={"trainer": counts, "model": self._model_description(), "learner": learner},
            config=as_yaml(self.config),
            metrics=self.metrics_tracker.to_dict(),
            team=self._learner.team,
            iteration=self._calls,
            env_steps=self.env_steps,
        )
        write_checkpoint(path, checkpoint, replace=True)
        if self._sequential:
            say_once(
                f"A checkpoint holds the settings of {type(self.env).__name__}, but not its code: the "
                "commands evaluate and deploy would play the plain problem. Use Trainer.evaluate instead"
            )

    def load_checkpoint(self, path: StrPath) -> None:
        """Go on from a checkpoint that `save_checkpoint` of an equal trainer wrote.

        The configuration stays this trainer's own. Nothing in the checkpoint is run.

        Raises:
            CheckpointError: there is none, it is damaged, or of another model or environment; then nothing
                has changed.
        """
        checkpoint = read_checkpoint(path)
        if differing := checkpoint.team.differences(self._learner.team):
            raise CheckpointError(f"{path}: belongs to another environment: {'; '.join(differing.values())}")
        state = checkpoint.state
        own = self._model_description()
        if state.get("model") != own:
            raise CheckpointError(
                f"{path}: belongs to another model: {state.get('model')}, this one is {own}"
            )
        self._close()
        with fitting(path), self._on_learner_device():  # where the optimiser's state belongs
            checkpoint = upgrade_checkpoint(checkpoint, self.model, self._learner)
            parts = {"weights": checkpoint.weights, "optimizers": checkpoint.optimizers}
            self._learner.set_state({**state["learner"], **parts}, state["trainer"]["env_steps"])
            self._learner.set_memory(None)
            self.metrics_tracker.load_dict(checkpoint.metrics)
            self.episodes = state["trainer"]["episodes"]
            self.env_steps = state["trainer"]["env_steps"]
            self._calls = state["trainer"]["calls"]

    def _model_description(self) -> dict[str, Any]:
        return {"class": class_path(type(self.model)), "config": self.model.get_config()}
