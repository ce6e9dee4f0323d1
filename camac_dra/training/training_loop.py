"""The training loop: iterate, evaluate, checkpoint and log until training ends or diverges."""

import math
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import asdict, replace
from enum import Enum
from functools import cached_property
from typing import Any

from camac_dra.cluster.work_time import WAITING_SHARE
from camac_dra.config.code_settings import trust_arguments
from camac_dra.config.config_loader import as_yaml
from camac_dra.config.data_files import input_digests
from camac_dra.config.schema import Config
from camac_dra.config.schema.model import MOST_LIKELY
from camac_dra.environment.third_party.conflicts import GAVE_WAY
from camac_dra.environment.third_party.training_view import MASKED
from camac_dra.models.acting import JointPolicy, training_action_mode
from camac_dra.models.checkpoints import Checkpoint
from camac_dra.models.policy_loading import load_policy
from camac_dra.reporting.progress import Display, EventWriter, StopRequest
from camac_dra.training.algorithm import TrainingAlgorithm, count_workers
from camac_dra.training.algorithms.learner import learner_class_for, total_env_steps
from camac_dra.training.evaluation.comparison import validate
from camac_dra.training.evaluation.curve_selection import TRAINING_REWARD
from camac_dra.training.evaluation.episodes import validation_episodes
from camac_dra.training.evaluation.overview import plan_preview, preview_due
from camac_dra.training.evaluation.progress import validation_progress
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.third_party.competition import Champion
from camac_dra.training.evaluation.third_party.reuse import close_kept_instances
from camac_dra.training.evaluation.workers.spreading import Planned, leaves_workers_idle, spreading
from camac_dra.training.global_generators import (
    global_generators,
    preserved_global_generators,
    set_global_generators,
)
from camac_dra.training.metrics import (
    Row,
    TrainingHistory,
    agent_breakdown,
    breakdown_scalars,
    conflict_scalars,
    iteration_row,
    policy_breakdown,
    pop_by_agent,
)
from camac_dra.training.persistence.lineage import EarlierTraining, as_stored
from camac_dra.training.persistence.run_directory import RunDirectory
from camac_dra.training.rescoring import rescore_checkpoints
from camac_dra.training.resume_command import resume_command, without_cluster
from camac_dra.utils.errors import (
    ClusterError,
    ConfigurationError,
    ModelError,
    OutOfTimeError,
    OutputError,
    TrainingDivergedError,
    WorkerStartError,
    counted,
)
from camac_dra.utils.exits import reporting_exits
from camac_dra.utils.logger import warn_once
from camac_dra.utils.time_limit import TimeLimit, duration, time_limit

IDLE_SECONDS = 1.0  # between attempts while every env runner is down
GRACE_SECONDS = 5.0  # time allowed to finish an iteration after the time limit or a signal
TRAINING_PER_VALIDATION = 10  # the lowest ratio of their steps, with ``evaluation_interval: auto``
TRAINING_PER_SNAPSHOT = 50  # the least time between two snapshots, in multiples of the time to take one


class Status(Enum):
    """The state of a training run: still in progress, or the reason it ended."""

    TRAINING = "training"
    COMPLETE = "complete"
    STOPPED_EARLY = "stopped early"
    OUT_OF_TIME = "out of time"
    INTERRUPTED = "interrupted"
    DIVERGED = "diverged"
    FAILED = "failed"


class TrainingLoop:
    """The training loop used by `Experiment` and `Trainer`.

    `train` runs iterations and evaluations. `run` does the same, and also writes the run's files.

    Attributes:
        task: the problem that is being trained on.
        history: the metrics recorded so far.
        status: the status in ``metrics.json``.
        signal_number: the signal that ended ``run``, if any.
        halfway: the agents after half of the run's steps or time, or at the start of a later session.
        startup_seconds: the time that it took to start Ray and the workers.
        earlier_trainings: those of the run's initial agents, which its checkpoints record.
        resume_command: the shell command that messages suggest for continuing the run.
        measure: an optional evaluation function that replaces `validate`. Its result must include ``score``.
        on_iteration: called with each iteration's metrics, after they have been recorded.
        on_evaluation: called with each evaluation's result, after it has been recorded.
    """

    def __init__(
        self,
        config: Config,
        algorithm: TrainingAlgorithm,
        run: RunDirectory | None,
        display: Display,
        address: str | None = None,
    ) -> None:
        """Prepare to train. ``address`` is that of the run's cluster, if it has one."""
        self.config = config
        self.task = task_for(config)
        self.algorithm = algorithm
        self.history = TrainingHistory()
        self.signal_number: int | None = None
        self.startup_seconds = 0.0
        self.earlier_trainings: Sequence[EarlierTraining] = ()
        self.resume_command = ""
        if run is not None:
            self.resume_command = resume_command(["resume", run.path, *trust_arguments(config)], address)
        self.measure: Callable[[], dict[str, Any]] | None = None
        self.on_iteration: Callable[[Row], None] = lambda row: None
        self.on_evaluation: Callable[[dict[str, Any]], None] = lambda evaluation: None
        self._folder = run
        self._display = display
        self._curves = self.task.curves()
        self._total = total_env_steps(config)
        self._events: EventWriter | None = None
        self._session_start = time.monotonic()
        self._seconds_before = 0.0
        self._limit: TimeLimit  # covers the whole run; unlimited until a signal arrives
        self._reward: float | None = None  # of the latest training episodes
        self._rate: float | None = None  # agent steps per second in the latest iteration
        self._previews: list[tuple[int, Planned[dict[str, Any]]]] = []  # unplayed, with their env steps
        self._latest_preview: dict[str, Any] | None = None
        self._masked_agents: set[str] = set()  # that have had an action mask, in any process
        self._has_warned_of_cut_off = False
        self._is_rescored = False  # whether the restored scores were on another scale
        self._unsaved: Checkpoint | None = None  # of a recent iteration, for a stop signal
        self._next_snapshot = 0.0  # on the monotonic clock
        self.halfway: JointPolicy | None = None
        self.status = Status.TRAINING

    @property
    def _run(self) -> RunDirectory:
        assert self._folder is not None, "this operation requires a run directory"
        return self._folder

    @cached_property
    def _config_text(self) -> str:
        return as_yaml(self.config)

    @cached_property
    def _data_digests(self) -> dict[str, str]:
        return input_digests(self.config)

    # State

    def restore(self, checkpoint: Checkpoint) -> None:
        """Continue from a checkpoint, as if the training had never stopped.

        Raises:
            CheckpointError: the checkpoint does not match this algorithm.
        """
        state = checkpoint.state["algorithm"]
        starts = state.get("begun")
        if starts and count_workers(starts[0]["env_runner"]) == self.config.training.num_workers:
            self._display.say(f"Playing the last {len(starts)} iterations again, to learn from them")
        parts = {"weights": checkpoint.weights, "optimizers": checkpoint.optimizers}
        self.algorithm.set_training_state({**state, "learner": {**state["learner"], **parts}})
        self.history = TrainingHistory.from_metrics(checkpoint.metrics)
        stored = self.history.evaluations
        self.history.evaluations = list(map(self.task.rescored, stored))
        self._is_rescored = self.history.evaluations != stored
        set_global_generators(checkpoint.state["global_generators"])

    def snapshot(self) -> Checkpoint:
        """Return a checkpoint of the current training state."""
        state = self.algorithm.get_training_state()
        team = self.algorithm.team
        score = self._current_score()
        return Checkpoint(
            weights=state["learner"].pop("weights"),
            optimizers=state["learner"].pop("optimizers"),
            state={"algorithm": state, "global_generators": global_generators(), "data": self._data_digests},
            config=self._config_text,
            metrics=self.history.to_metrics() | as_stored(self.earlier_trainings),
            team=replace(team, masked_agents=team.masked_agents | self._masked_agents),
            iteration=self.algorithm.counters.iterations,
            env_steps=self.algorithm.counters.env_steps,
            score=score,
            action_mode=self._unvalidated_mode() if score is None else self._action_mode(),
        )

    def _unvalidated_mode(self) -> str:
        return training_action_mode(learner_class_for(self.config).configure(self.config))

    def _action_mode(self) -> str:
        """Return the action mode, most likely or sampled, that scored best in the latest evaluation."""
        last = self.history.evaluations[-1] if self.history.evaluations else {}
        return str(last.get("action_mode", MOST_LIKELY))

    def _write_metrics(self, status: Status) -> None:
        self.status = status
        self._run.write_metrics({"status": status.value, **self.history.to_metrics()})

    def write_final(self, evaluation: dict[str, Any]) -> None:
        """Rewrite ``metrics.json`` with the results of the run's final evaluation, given in ``evaluation``.

        Until this call, the file's ``evaluation`` entry holds the latest validation result from training.
        """
        metrics = {"status": self.status.value, **self.history.to_metrics(), "evaluation": evaluation}
        self._run.write_metrics(metrics)

    def _current_score(self) -> float | None:
        """Return the score of the current weights, or None if they have not been evaluated."""
        last = self.history.evaluations[-1] if self.history.evaluations else {}
        return last["score"] if last.get("iteration") == self.algorithm.counters.iterations else None

    # Running

    def run(self) -> Status:
        """Train to the end, saving periodic checkpoints and a final one, and write ``metrics.json``.

        Raises:
            TrainingDivergedError: a loss or weight is not finite; the message names the last good checkpoint.
            ConfigurationError, ModelError: user code failed. For example, a custom model failed, or a reward
                function returned NaN. The message names the last good checkpoint.
            ClusterError: too many machines were lost. The message has a command that resumes without them.
            OutputError: a file cannot be written; the last good checkpoint is preserved.
        """
        self._session_start = time.monotonic()
        self._seconds_before = self.history.seconds
        counters = self.algorithm.counters
        self._events = EventWriter(
            self._run.path, purge_step=counters.env_steps + 1 if counters.iterations else None
        )
        settings = self.config.model_dump(exclude={"training": {"name", "output_dir"}})
        self._events.add_settings(settings, self._config_text)
        if self._is_rescored:
            rescore_checkpoints(self._run.checkpoints.folder, self.task.rescored)
        self._save()  # so that a checkpoint exists even if training fails
        self._write_metrics(Status.TRAINING)  # a resumed run may have been complete
        try:
            self._display.begin(self._title(), counters.env_steps, self._total)
            with (
                time_limit(math.inf) as self._limit,
                StopRequest(self._on_stop_signal) as stop,
                spread_over(self.algorithm, self.config),
                self._recording_failure(),
            ):
                if not counters.iterations:
                    self._preview(0)
                status = self.train(lambda: self._ended(stop))
                needs_evaluation = status is not Status.INTERRUPTED and self._current_score() is None
                if needs_evaluation and not self._try_evaluate():
                    status = Status.INTERRUPTED
                    needs_evaluation = False
                self.signal_number = stop.signal_number
                self._save()
                self._write_metrics(status)
                self._show_progress()
                if needs_evaluation:
                    self.on_evaluation(self.history.evaluations[-1])
        except TrainingDivergedError as error:
            raise self._divergence_error(error) from error
        except (ConfigurationError, ModelError) as error:
            if isinstance(error, WorkerStartError):  # what has been learned is sound
                self._save_if_possible()
            raise self._failure_error(error) from error
        except ClusterError as error:
            self._save_if_possible()
            raise self._cluster_error(error) from error
        finally:
            close_kept_instances()  # a deployment may need their indices
            self._display.end()
            self._events.close()
        if status is not Status.INTERRUPTED:
            self._warn_if_too_short_for_workers()
        return status

    @contextmanager
    def _recording_failure(self) -> Iterator[None]:
        """Record the run's status after any error in the block, including an exit in the user's code."""
        try:
            with reporting_exits():
                yield
        except Exception as error:
            has_diverged = isinstance(error, TrainingDivergedError)
            with suppress(OutputError):
                self._write_metrics(Status.DIVERGED if has_diverged else Status.FAILED)
            raise

    def _save(self) -> None:
        checkpoint = self.snapshot()
        self._unsaved = None  # a signal must not start a second write
        self._run.checkpoints.save(checkpoint)

    def _keep_snapshot(self) -> None:
        """Keep a checkpoint in memory, because none can be made while an iteration changes the state."""
        started = time.monotonic()
        if started >= self._next_snapshot:
            self._unsaved = self.snapshot()
            self._next_snapshot = started + TRAINING_PER_SNAPSHOT * (time.monotonic() - started)

    def _keep_halfway(self) -> None:
        limit = self.config.training.time_limit or math.inf
        progress = max(self.algorithm.counters.env_steps / self._total, self._seconds() / limit)
        if self.halfway is None and progress >= 0.5 and self._folder is not None:
            with preserved_global_generators():
                self.halfway = self.algorithm.joint_policy()

    def _save_if_possible(self) -> None:
        with suppress(ClusterError, WorkerStartError):  # the state may have been on a lost machine
            self._save()

    def _warn_if_too_short_for_workers(self) -> None:
        """Warn if a new run's workers took longer to start than perfect scaling would have saved."""
        workers, kind = self.config.training.num_samplers, self.config.training.sampler_kind
        saved = (time.monotonic() - self._session_start) * max(1, workers - 1)
        if workers and not self._seconds_before and self.startup_seconds > saved:
            self._display.say(
                f"This run was too short to gain from {kind}s: starting them took "
                f"{duration(self.startup_seconds)}, and even perfect scaling would have saved only "
                f"{duration(saved)}. It is faster with --training.num_{kind}s 0"
            )

    def train(self, ended: Callable[[], Status | None]) -> Status:
        """Run training iterations until a stop condition is met, and return the final status.

        Training stops when ``ended`` returns a status, the time limit expires, or the score stops improving.
        """
        while True:
            self._evaluate_and_save()  # first, in case the previous session stopped mid-evaluation
            if (status := ended() or self.stop_reason(self._seconds())) is not None:
                return status
            self._keep_halfway()
            self.iterate()

    def _evaluate_and_save(self) -> None:
        """Run whichever of these tasks are due: evaluating, saving a checkpoint and writing the metrics."""
        training = self.config.training
        iteration = self.algorithm.counters.iterations
        if iteration == 0 and not self._evaluation_due():
            return
        evaluated = self._evaluation_due() and self._try_evaluate()
        if self._folder is None:
            return
        due = iteration % training.checkpoint_interval == 0 or (evaluated and self._is_best())
        if due:
            self._save()
        if due or evaluated:
            self._write_metrics(Status.TRAINING)
        if evaluated:
            self.on_evaluation(self.history.evaluations[-1])

    def _evaluation_due(self) -> bool:
        """Return whether to validate now. Only counts decide, so a resumed run keeps its schedule."""
        training = self.config.training
        counters = self.algorithm.counters
        if not counters.iterations:  # trained initial agents compete for the best checkpoint
            return training.initial_checkpoint is not None and self._current_score() is None
        interval = training.min_evaluation_interval
        if interval is None or self._current_score() is not None:
            return False
        if training.evaluation_interval != "auto" or training.early_stopping:  # stopping needs regular scores
            return counters.iterations % interval == 0
        last = self.history.evaluations[-1] if self.history.evaluations else {"iteration": 0, "env_steps": 0}
        if counters.iterations - last["iteration"] < interval:
            return False
        steps_since = counters.env_steps - last["env_steps"]
        steps_left = self._total - counters.env_steps  # they must pay for the final validation
        return min(steps_since, steps_left) >= TRAINING_PER_VALIDATION * self._validation_steps

    @cached_property
    def _validation_steps(self) -> int:
        """The most environment steps that a validation plays."""
        matchups = len(self.algorithm.joint_policy().action_modes) * self.task.num_matchups()
        return matchups * validation_episodes(self.config) * self.config.environment.max_episode_length

    def _ended(self, stop: StopRequest) -> Status | None:
        if self.algorithm.counters.env_steps >= self._total:
            return Status.COMPLETE
        return Status.INTERRUPTED if stop else None

    def stop_reason(self, seconds: float) -> Status | None:
        """Return the reason to stop before the last episode, after ``seconds`` of training, or None."""
        training = self.config.training
        if training.time_limit is not None and seconds >= training.time_limit:
            return Status.OUT_OF_TIME
        if training.early_stopping and self._episodes_since_best() >= training.early_stopping_patience:
            return Status.STOPPED_EARLY
        return None

    def _episodes_since_best(self) -> int:
        """Return how many episodes were trained from the best-scoring evaluation to the latest one."""
        evaluations = self.history.evaluations
        if not evaluations:
            return 0
        best = max(evaluations, key=lambda e: e["score"])  # ties go to the earliest
        return int(evaluations[-1]["episodes"] - best["episodes"])

    def iterate(self) -> None:
        """Train for one iteration and record its metrics.

        If a worker is lost or all are down, no training takes place, and the method waits briefly.
        """
        before = asdict(self.algorithm.counters)
        started = time.perf_counter()  # on Windows, monotonic() may not advance during a short iteration
        limit = self.config.training.time_limit
        left = math.inf if limit is None else limit - self._seconds()
        with time_limit(left + GRACE_SECONDS):
            result = self.algorithm.train()
        counters = asdict(self.algorithm.counters)
        episodes = self.algorithm.episodes
        if counters["iterations"] == before["iterations"]:
            time.sleep(IDLE_SECONDS)
            return
        self._masked_agents.update(pop_by_agent(episodes, MASKED))
        if not before["episodes"]:
            with suppress(OutOfTimeError):
                self.task.check_payoff(episodes)
        self._rate = (counters["agent_steps"] - before["agent_steps"]) / (time.perf_counter() - started)
        row = iteration_row(result, counters, episodes)
        gave_way = pop_by_agent([row], f"{GAVE_WAY}/")
        self.history.add_iteration(row, episodes)
        self.history.seconds = self._seconds()
        self.on_iteration(row)
        self._warn_if_cut_off(episodes)
        if self._events is None:
            return
        scalars = {name: value for name, value in row.items() if name not in counters}
        score = self.task.training_score(row)
        waiting = result.get(WAITING_SHARE)
        self._events.add_scalars(
            self._curves.scalars("training", scalars)
            | {"timing/agent_steps_per_second": self._rate}
            | ({} if waiting is None else {f"timing/{WAITING_SHARE}": waiting})
            | ({} if score is None else {TRAINING_REWARD: score})
            | self.task.fixed_scalars
            | self._record_breakdown(result)
            | breakdown_scalars("agent", self.algorithm.team.agent_ids, {GAVE_WAY: gave_way})
            | conflict_scalars(result, self._curves.shows),
            counters["env_steps"],
        )
        self._keep_snapshot()
        self._preview(before["env_steps"])
        if score is not None:
            self._reward = score
        self._show_progress()

    def _warn_if_cut_off(self, episodes: Sequence[Mapping[str, float]]) -> None:
        """Warn of the first iteration in which ``max_episode_length`` has ended episodes too early."""
        if self._has_warned_of_cut_off or self.task.trains_on_excerpts:
            return
        with suppress(OutOfTimeError):
            if warning := self.task.describe_cut_off(episodes, "recent training episodes"):
                self._has_warned_of_cut_off = True
                warn_once(warning)

    def _show_progress(self) -> None:
        done = self.algorithm.counters.env_steps
        if done >= self._total and self._current_score() is None:
            return  # the last update waits for the final validation
        validation = self.history.evaluations[-1] if self.history.evaluations else self._latest_preview
        remark = self.task.describe_progress(self._reward, validation)
        if validation is not None and not self.history.evaluations:
            remark += " (estimate)"
        self._display.update(done, self._rate, self._seconds_left(), remark)

    @property
    def _shows_validations(self) -> bool:
        """Whether validations are points of the overview curves."""
        return self.measure is not None or self.task.curve_budget.shows_validations(self.config)

    def _preview(self, steps_before: int) -> None:
        """Run an extra evaluation for curves and progress, if it is due and there is no custom ``measure``.

        It affects neither the training history nor the global random generators. Previews that would leave
        workers idle wait for later ones, or for the next validation.
        """
        counters = self.algorithm.counters
        due = preview_due(self.config, counters.iterations, steps_before, counters.env_steps, self._total)
        if not due or self.measure is not None or (self._shows_validations and self._evaluation_due()):
            return
        with preserved_global_generators():
            policy = self.algorithm.joint_policy()
            policy.action_mode = self._action_mode()
            self._previews.append((counters.env_steps, plan_preview(self.config, policy, self._champion())))
            if not leaves_workers_idle():
                self._log_previews()

    def _log_previews(self) -> None:
        while self._previews and self._events is not None:
            env_steps, planned = self._previews.pop(0)
            if measures := planned():
                self._latest_preview = measures
                self._events.add_scalars(self._curves.overview(measures), env_steps)

    def _record_breakdown(self, result: dict[str, Any]) -> Row:
        """Record metrics by policy and by agent, if there are several; return them as TensorBoard scalars."""
        team = self.algorithm.team
        curves = Row()
        if len(team.policies) > 1:
            self.history.by_policy = policy_metrics = policy_breakdown(result)
            curves |= breakdown_scalars("policy", team.policies, policy_metrics)
        if len(team.agent_ids) > 1 and (
            agent_metrics := agent_breakdown(team.agent_ids, self.algorithm.returns)
        ):
            self.history.by_agent = agent_metrics
            if self._curves.shows("reward"):
                curves |= breakdown_scalars("agent", team.agent_ids, agent_metrics)
        return curves

    def _try_evaluate(self) -> bool:
        """Evaluate the policy on the validation episodes; return False if interrupted by a signal."""
        done = min(self.algorithm.counters.env_steps, self._total - 1)  # a final update is always printed
        try:
            custom = self.measure
            policy = self.algorithm.joint_policy
            with validation_progress(self._display, done, self._show_progress):
                measures = validate(self.config, policy(), self._champion()) if custom is None else custom()
        except OutOfTimeError:
            return False
        self._log_previews()
        counters = self.algorithm.counters
        progress = {"iteration": counters.iterations, "env_steps": counters.env_steps}
        self.history.add_evaluation({**progress, "episodes": counters.episodes, **measures})
        if self._events is not None:
            numbers = {name: value for name, value in measures.items() if isinstance(value, float)}
            scalars = self._curves.scalars("evaluation", numbers)
            if self._shows_validations:
                scalars |= self._curves.overview(measures)
            self._events.add_scalars(scalars, counters.env_steps)
        return True

    def _champion(self) -> Champion | None:
        """Return the run's best policy so far, if the task uses one and one has been evaluated."""
        best = self._run.checkpoints.best() if self.task.uses_champion else None
        if best is None:
            return None
        leads = {row["iteration"]: row.get("lead", 0.0) for row in self.history.evaluations}
        return Champion(load_policy(best.path, trust=self.config), leads.get(best.iteration, 0.0))

    def _is_best(self) -> bool:
        """Return whether the latest evaluation is at least as good as the best checkpoint."""
        best = self._run.checkpoints.best()
        return best is None or bool(self.history.evaluations[-1]["score"] >= best.score)

    # Timing and messages

    def _seconds(self) -> float:
        return self._seconds_before + time.monotonic() - self._session_start

    def _seconds_left(self) -> float:
        """Estimate the seconds left from the average speed so far, within ``training.time_limit``."""
        done = self.algorithm.counters.env_steps
        left = self._seconds() * (self._total - done) / max(done, 1)
        limit = self.config.training.time_limit
        return left if limit is None else min(left, limit - self._seconds())

    def _title(self) -> str:
        environment = self.config.environment
        training = self.config.training
        workers, kind = training.num_samplers, f"{training.sampler_kind}s"
        where = {0: "in this process", 1: "in one worker"}.get(workers, f"in each of {workers} {kind}")
        if environment.own_process:
            where = "in their own processes" + f" beside each of {workers} {kind}" * (workers > 1)
        if workers and (started := len(self.algorithm.workers())) < workers:
            where += f" ({started} started so far)"
        envs = self.algorithm.num_envs
        return (
            f"Training {len(self.algorithm.team.agent_ids)} agents {self.task.describe()}, "
            f"{counted(envs, 'environment')} {where}, {self.task.describe_episodes()}"
        )

    def _on_stop_signal(self) -> None:
        if self._unsaved is not None:  # first, because ``ray job stop`` kills the process after 3 s
            with suppress(OutputError):  # the final checkpoint reports it
                self._run.checkpoints.save(self._unsaved)
        self._limit.shorten(GRACE_SECONDS)
        self.algorithm.stopping = True
        self._display.say("Stopping in a few seconds, with a checkpoint. Press Ctrl-C again to stop at once.")

    def _divergence_error(self, error: TrainingDivergedError) -> TrainingDivergedError:
        return TrainingDivergedError(
            f"training diverged in iteration {self.history.iterations + 1}: {error}; "
            f"{self._describe_checkpoints()}. Try a lower model.learning_rate or training.grad_clip"
        )

    def _failure_error(self, error: ConfigurationError | ModelError) -> ConfigurationError | ModelError:
        cause = getattr(error, "cause", error)  # Ray wraps errors raised in other processes
        return type(cause)(
            f"{cause}. Training failed in iteration {self.history.iterations + 1}; "
            f"{self._describe_checkpoints()}. Fix the error, then resume: {self.resume_command}"
        )

    def _cluster_error(self, error: ClusterError) -> ClusterError:
        command = without_cluster(self.resume_command, self.config.training)
        return ClusterError(
            f"{error}. Training failed in iteration {self.history.iterations + 1}; "
            f"{self._describe_checkpoints()}. To resume on this machine alone: {command}"
        )

    def _describe_checkpoints(self) -> str:
        best = self._run.checkpoints.best()
        latest = self._run.checkpoints.latest()
        kept = f"the last good checkpoint is {latest}"
        return kept if best is None or best.path == latest else f"{kept}, and the best is {best.path}"


def spread_over(algorithm: TrainingAlgorithm, config: Config) -> AbstractContextManager[None]:
    """Return a block in which evaluations use the workers of ``algorithm``."""
    return spreading(config.training.num_samplers, algorithm.workers)
