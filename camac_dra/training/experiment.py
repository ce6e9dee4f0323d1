"""The life cycle of a training run: set-up, training, resuming and the final evaluation."""

import logging
import math
import time
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from camac_dra.cluster.ray_session import ray_session
from camac_dra.config.code_settings import find_code_settings, iter_strings, trust_arguments
from camac_dra.config.data_files import data_digests
from camac_dra.config.schema import CHANGEABLE_ON_RESUME, Config
from camac_dra.config.schema.algorithms import spec_for
from camac_dra.environment.dynamics_api import fit_run_to_data
from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.environment.settings import describe_trace_costs
from camac_dra.environment.third_party.processes import spare_processes
from camac_dra.models.checkpoints import (
    FOLDER,
    Checkpoint,
    checkpoint_name,
    checkpoints_in,
    find_checkpoint,
    read_checkpoint,
    reporting_corruption,
)
from camac_dra.models.policy_loading import Trust, changed_overrides, load_policy, saved_config
from camac_dra.models.team import PolicyMapping
from camac_dra.reporting.page import PageSection
from camac_dra.reporting.progress import Display, EventWriter, render_as_text
from camac_dra.tables.file_handler import FileHandler
from camac_dra.training.algorithm import TrainingAlgorithm, count_extra_processes, make_algorithm
from camac_dra.training.algorithms.learner import total_env_steps
from camac_dra.training.environments import check_training_setup
from camac_dra.training.evaluation.comparison import evaluate_against_baselines, is_still_improving
from camac_dra.training.evaluation.episodes import selection_seed
from camac_dra.training.evaluation.overview import write_references, write_verdicts
from camac_dra.training.evaluation.progress import begin_stage, comparison_progress
from camac_dra.training.evaluation.result import ComparisonResult
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.tasks.baselines import select_heuristics
from camac_dra.training.evaluation.third_party.competition import comparable_score
from camac_dra.training.evaluation.third_party.reuse import reused_instances
from camac_dra.training.evaluation.workers.spreading import is_spread
from camac_dra.training.global_generators import preserved_global_generators, seed_global_generators
from camac_dra.training.initial_agents import InitialAgents, initial_provenance, load_initial_agents
from camac_dra.training.persistence.inputs import OutputWatch, changed_inputs, changed_inputs_error
from camac_dra.training.persistence.lineage import EarlierTraining, earlier_trainings
from camac_dra.training.persistence.run_directory import (
    COMPARISON,
    COMPARISON_TEXT,
    CONFIG,
    LOCK,
    REPORT,
    SESSION_SETTINGS,
    RunDirectory,
    find_run_directory,
    has_only_startup_files,
    read_metrics,
    recorded_data,
)
from camac_dra.training.persistence.stores import check_no_credentials, is_url
from camac_dra.training.rescoring import validate_again
from camac_dra.training.resume_command import with_setting
from camac_dra.training.training_loop import Status, TrainingLoop, spread_over
from camac_dra.training.worker_check import check_workers
from camac_dra.utils import shell
from camac_dra.utils.errors import CheckpointError, ConfigurationError, counted
from camac_dra.utils.files import StrPath, atomic_write_text
from camac_dra.utils.imports import with_code_paths
from camac_dra.utils.job_paths import persistent_output_path
from camac_dra.utils.machine import available_cores, provenance
from camac_dra.utils.run_scope import run_scope

# The settings that select the evaluation episodes, and the matching options of the ``evaluate`` command.
_EVALUATE_OPTIONS = {"training.evaluation_episodes": "--episodes", "training.evaluation_seed": "--seed"}
# The statuses of a finished run, and the setting that lets it train further.
_LIMITS = {
    Status.COMPLETE: "training.num_episodes",
    Status.OUT_OF_TIME: "training.time_limit",
    Status.STOPPED_EARLY: "training.early_stopping_patience",
}
# The settings that leave the result of a finished run valid.
_NEUTRAL_SETTINGS = {
    *_LIMITS.values(),
    *(f"training.{name}" for name in (*SESSION_SETTINGS, "check_memory", "check_workers")),
    *("training.checkpoint_interval", "training.checkpoint_replay", "training.keep_checkpoints"),
    *("environment.own_process", "environment.process_timeout"),
}

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class SessionOptions:
    """Options that apply only to the current process, and are not saved with the training run."""

    display: Display = field(default_factory=Display)
    address: str | None = None  # of a Ray cluster to sample on
    trust: Trust = False  # which code a checkpoint may import, see `saved_config`


class Experiment(AbstractContextManager["Experiment"]):
    """A training run with its directory, algorithm and training loop.

    Create an experiment with `start` or `resume`, and call `close` when done. If sampling needs Ray, the
    experiment starts Ray or connects to a cluster, and stays connected until `close` is called.

    Attributes:
        config: the full configuration.
        run: the run directory.
        algorithm: the training algorithm.
        loop: the training loop.
        was_finished: whether the run had already finished when it was resumed, and has nothing left to train.
    """

    def __init__(
        self,
        config: Config,
        run: RunDirectory,
        options: SessionOptions,
        outputs: OutputWatch,
        team: PolicyMapping | None = None,
        initial: InitialAgents | None = None,
        earlier: Sequence[EarlierTraining] = (),
    ) -> None:
        """Build the algorithm and the training loop.

        ``team`` maps agents to policies. When a run is resumed, it is the mapping stored in the checkpoint.
        A new run starts from the weights of the ``initial`` agents, if there are any. ``earlier`` holds
        their trainings, which every checkpoint records.
        """
        self.config = config
        self.run = run
        self.was_finished = False
        training = config.training
        run.checkpoints.keeps_replay = (
            training.checkpoint_replay or not spec_for(config.model.type).replay_buffer
        )
        run.checkpoints.keep = training.keep_checkpoints
        started = time.monotonic()
        with ExitStack() as stack:
            stack.enter_context(run_scope())
            stack.callback(outputs.record, run, after_training=True)  # when all environments are closed
            stack.enter_context(spare_processes())
            stack.enter_context(task_for(config, probe=False).prepared_checks(earlier))
            processes = count_extra_processes(config)
            stack.enter_context(
                ray_session(
                    processes,
                    options.address,
                    check_memory=training.check_memory,
                    configs=[config],
                    say=options.display.say,
                )
            )
            if options.address is not None:
                from camac_dra.cluster.nodes import wait_for_training_resources  # these two load Ray
                from camac_dra.training.remote_algorithm import RemoteAlgorithm

                wait_for_training_resources(training)
            count, kind = training.num_samplers, training.sampler_kind
            if count:
                options.display.say(f"Starting {counted(count, kind)} on Ray")
            if options.address is None and count > (cores := available_cores()):
                option = "--training.num_learners" if training.learners_sample else "--num_workers"
                excess = f"There are more {kind}s ({count}) than cores ({cores}), which slows training down"
                logger.warning("%s. Use %s %d or fewer", excess, option, cores)
            seed_global_generators(training.seed)
            self.algorithm: TrainingAlgorithm
            if options.address is not None and training.num_gpus and not training.num_learners:
                self.algorithm = RemoteAlgorithm(config, team, initial)
                options.display.say(f"Training on a GPU on {self.algorithm.host}")
            else:
                self.algorithm = make_algorithm(config, team, initial)
            stack.callback(self.algorithm.stop)
            check_workers(config, self.algorithm.workers())
            startup_seconds = time.monotonic() - started
            with spread_over(self.algorithm, config):  # recognising a competitive game takes episodes
                self.loop = TrainingLoop(config, self.algorithm, run, options.display, options.address)
            self.loop.startup_seconds = startup_seconds
            self.loop.earlier_trainings = earlier
            stack.enter_context(reused_instances())
            outputs.record(run)
            self._session = stack.pop_all()

    @classmethod
    @run_scope()
    def start(cls, config: Config, options: SessionOptions | None = None) -> Experiment:
        """Start a new run in a new folder, which is removed again if set-up fails.

        Raises:
            ConfigurationError: the problem or the network is misconfigured.
            CheckpointError: ``training.initial_checkpoint`` is missing, or does not fit.
            TraceError, TopologyError: one of the problem's data files is invalid.
            OutputError: the folder cannot be written, or the disk is full.
        """
        options = options or SessionOptions()
        for setting, value in find_code_settings(config).items():
            for url in filter(is_url, iter_strings(value)):
                check_no_credentials(url, setting, "Let your code read them from an environment variable")
        outputs = OutputWatch(config)
        config = fit_run_to_data(config)
        probes_later = is_spread(config.training.num_samplers)  # with the workers' help
        if metric := config.environment.score_metric:
            options.display.say(f"Playing the environment, to check that {metric} can rank policies")
        with spare_processes():
            team = check_training_setup(config, gpu_elsewhere=options.address is not None)
            if not probes_later:
                task_for(config).check_episodes()
        if (initial := load_initial_agents(config, team)) is not None:
            options.display.say(f"Starting from the agents in {config.training.initial_checkpoint}")
        run = RunDirectory.create(config)
        with ExitStack() as undo:
            undo.callback(run.discard)
            run.write_config(config)
            run.add_provenance(_provenance(config) | initial_provenance(config))
            if (message := describe_trace_costs(config.environment)) is not None:
                options.display.say(message)
            experiment = cls(
                config, run, options, outputs, initial=initial, earlier=earlier_trainings(config)
            )
            undo.callback(experiment._session.close)
            if probes_later:
                experiment.loop.task.check_episodes()
            undo.pop_all()
        return experiment

    @classmethod
    @run_scope()
    def resume(
        cls,
        path: StrPath,
        overrides: Mapping[str, Any] | None = None,
        options: SessionOptions | None = None,
        *,
        same_command: bool = False,
    ) -> Experiment:
        """Resume training from ``path``, which is a checkpoint or a run directory.

        Given a run directory, training resumes from its latest checkpoint. Given an earlier checkpoint, the
        run's newer checkpoints are moved to a separate folder. Training continues in the same run directory.
        If the checkpoint is not inside a run directory, a new run directory is created.

        ``overrides`` maps dotted setting paths to new values. Only the settings in ``CHANGEABLE_ON_RESUME``
        may be changed. A finished run is left unchanged, with a warning, unless they extend its training.

        If the user's code, the reward or a file in the options has changed, the stored checkpoints are
        validated again. Such a change is refused for a finished run, and with ``same_command``, which asks
        for the result of a training command, for any run that has not failed.

        Raises:
            CheckpointError: the checkpoint is missing or damaged, it refers to untrusted code, or another
                process is using the run.
            ConfigurationError: a setting is invalid or cannot be changed, or an input has changed.
            OutputError: the folder cannot be written.
        """
        options = options or SessionOptions()
        overrides = with_code_paths(overrides or {})
        _check_evaluation_unchanged(path, overrides, options.trust)
        run_dir = find_run_directory(path)
        if run_dir is not None:
            _check_folder_unchanged(overrides)
        with ExitStack() as undo:  # lock the folder first, so that no other process changes it meanwhile
            run = None if run_dir is None else RunDirectory.open(run_dir)
            if run is not None:
                undo.callback(run.close)
            source = find_checkpoint(path, prefer_best=False)
            checkpoint = read_checkpoint(source)
            config = _resumed_config(source, checkpoint, overrides, options.trust)
            options.display.say(f"Resuming from {source}")
            config = task_for(config, probe=False).resumed_with(checkpoint.team)
            outputs = OutputWatch(config)
            team = _resumed_team(source, checkpoint.team, config, gpu_elsewhere=options.address is not None)
            if run is None:
                run = RunDirectory.create(config)
                undo.callback(run.discard)
            changes = changed_overrides(checkpoint.config, CONFIG, overrides)
            if changed := changed_inputs(run.path, checkpoint.state.get("data", {}), config):
                task_for(config).check_episodes()  # shows the outputs that the run has not recorded
                changed -= outputs.written()
            changed |= changes.keys() & {"environment.reward_fn"}
            if changed and same_command and read_metrics(run.path).get("status") != Status.FAILED.value:
                raise changed_inputs_error(run.path, changed)
            earlier = earlier_trainings(config, str(source))
            experiment = cls(config, run, options, outputs, team, earlier=earlier)
            undo.callback(experiment.close)
            with reporting_corruption(source):
                experiment.loop.restore(checkpoint.without_replay() if changed else checkpoint)
            invalidating = changed | (changes.keys() - _NEUTRAL_SETTINGS) if same_command else changed
            experiment._check_finished(checkpoint, changes, invalidating)
            if not experiment.was_finished:
                experiment._begin_session(source, checkpoint, changed, options.display)
            undo.pop_all()
        return experiment

    def _check_finished(
        self, checkpoint: Checkpoint, changes: Mapping[str, Any], invalidating: set[str]
    ) -> None:
        """Warn if nothing is left to train after ``checkpoint``, and set ``was_finished``.

        ``changes`` are the changed settings. ``invalidating`` changes make a finished result invalid.
        """
        later = self.run.checkpoints.later_than(checkpoint.iteration)
        recorded = None if later else read_metrics(self.run.path).get("status")
        seconds = self.loop.history.seconds
        if recorded == Status.OUT_OF_TIME.value and "training.time_limit" not in changes:
            seconds = math.inf  # the limit may have passed after the last iteration
        complete = checkpoint.env_steps >= total_env_steps(self.config)
        status = Status.COMPLETE if complete else self.loop.stop_reason(seconds)
        if status is None:
            return
        self.was_finished = recorded in [final.value for final in _LIMITS]
        if self.was_finished and invalidating:
            raise changed_inputs_error(self.run.path, invalidating)
        logger.warning(
            "%s: nothing is left to train (%s after %d episodes). To train further, raise --%s",
            self.run.path,
            status.value,
            checkpoint.env_steps // self.config.environment.max_episode_length,
            _LIMITS[status],
        )
        if self.was_finished:
            self.loop.status = Status(recorded)
            if unused := [f"--{name}" for name in changes]:
                logger.warning("%s: not saved, because a finished run keeps its settings", ", ".join(unused))

    def _begin_session(
        self, source: Path, checkpoint: Checkpoint, changed: set[str], display: Display
    ) -> None:
        """Record in the run directory that training continues from the checkpoint in ``source``."""
        if (lost := checkpoint.lost or self.algorithm.lost_on_resume()) is not None:
            display.say(lost)
        if moved := self.run.checkpoints.set_aside_after(checkpoint.iteration):
            display.say(f"Moved {counted(len(moved), 'later checkpoint')} to {moved[0].parent}")
        has_same_sides = all(map(self.loop.task.has_same_sides, self.loop.history.evaluations))
        if changed or not has_same_sides:
            subject = min(changed, default="The division into sides")
            display.say(f"{subject} has changed, so the stored checkpoints are validated again")
            with preserved_global_generators(), spread_over(self.algorithm, self.config):
                self.loop.history.evaluations = validate_again(self.run.checkpoints.folder, self.config)
        self.run.write_config(self.config)
        self.run.add_provenance(_provenance(self.config) | {"resumed_from": str(source)})

    @classmethod
    def begin_or_resume(
        cls, config: Config, options: SessionOptions | None = None, overrides: Mapping[str, Any] | None = None
    ) -> Experiment:
        """Resume the run named in the configuration if it has a checkpoint, and otherwise start the run.

        The latest checkpoint is used. A run that stopped before its first checkpoint restarts from scratch.
        ``overrides`` maps dotted setting paths to new values, and applies only when resuming.

        Raises:
            CheckpointError: another process is using the run.
            ConfigurationError: the run was trained with other code or data.
        """
        options = options or SessionOptions()
        run_dir = Path(persistent_output_path(config.training.output_dir)) / str(config.training.name)
        if checkpoints_in(run_dir / FOLDER):
            return cls.resume(run_dir, overrides, replace(options, trust=config), same_command=True)
        files = (path.relative_to(run_dir) for path in run_dir.rglob("*") if path.is_file())
        names = [str(file) for file in files if not any(part.startswith(".") for part in file.parts)]
        if (
            run_dir.is_dir()
            and ((run_dir / LOCK).exists() or not any(run_dir.iterdir()))
            and has_only_startup_files(names)
        ):
            RunDirectory.open(run_dir).discard()
        return cls.start(config, options)

    def train(self) -> Status:
        """Train until the run ends, and return its final status; see `TrainingLoop.run`."""
        return self.loop.status if self.was_finished else self.loop.run()

    def advice_to_continue(self) -> str | None:
        """Return advice with a command, if this session's training reached a limit while still improving."""
        loop = self.loop
        if loop.halfway is None or loop.status not in (Status.COMPLETE, Status.OUT_OF_TIME):
            return None
        final, validation = self.algorithm.joint_policy(), loop.history.evaluations[-1]
        with spread_over(self.algorithm, self.config):
            if not is_still_improving(self.config, loop.halfway, final, validation):
                return None
        limit = _LIMITS[loop.status]
        command = with_setting(loop.resume_command, limit, 2 * self.config.value_at(limit))
        return f"The agents were still improving when training ended. To train twice as long:\n  {command}"

    def is_evaluated(self) -> bool:
        """Return whether `evaluate_against_baselines` has run since training last wrote its metrics."""
        return "checkpoint" in read_metrics(self.run.path).get("evaluation", {})

    def compare(self, display: Display, **options: Any) -> ComparisonResult:
        """Call `evaluate_against_baselines` with the default heuristics, and show its progress."""
        names = select_heuristics(self.config)
        with comparison_progress(display, self.loop.task.describe_comparison(names)):
            return self.evaluate_against_baselines(names, **options)

    def evaluate_against_baselines(
        self,
        heuristics: Sequence[str],
        *,
        learning: RequestPolicy | None = None,
        appendix: Sequence[PageSection] = (),
    ) -> ComparisonResult:
        """Compare the best checkpoint with the baselines, and write the results to the run directory.

        On the allocation problem, the baselines are the heuristics and the optimum. In a third-party
        environment, the baselines are random actions and ``environment.baselines``. The episodes are
        generated from ``evaluation_seed``, which is not used for training or for checkpoint selection.

        Args:
            heuristics: the names of the heuristics to run.
            learning: the policy to evaluate with online learning. By default, it is built from the
                checkpoint.
            appendix: further sections of the report.
        """
        best = self.best_checkpoint()
        policy = load_policy(best, trust=self.config)
        with spread_over(self.algorithm, self.config):
            comparison = evaluate_against_baselines(
                policy, self.config, heuristics, self.run.path, learning=learning
            )
        begin_stage("report")
        FileHandler.save({"checkpoint": best.name, **comparison.to_dict()}, self.run.path / COMPARISON)
        atomic_write_text(self.run.path / COMPARISON_TEXT, render_as_text(comparison.table()))
        if self.config.training.report:
            self.write_report(policy, comparison, appendix)
            with closing(EventWriter(self.run.path)) as events:
                events.add_text("report", render_as_text(comparison.table()))
        self.loop.write_final({**comparison.evaluation(), "checkpoint": best.name})
        if verdicts := comparison.verdicts:
            write_verdicts(verdicts, self.run.path)
            steps = [0, self.algorithm.counters.env_steps]
            rivals = [verdict.baseline for verdict in verdicts]
            write_references(self.loop.task, rivals, self.run.path, steps)
        return comparison

    def write_report(
        self, policy: RequestPolicy, comparison: ComparisonResult, appendix: Sequence[PageSection] = ()
    ) -> Path:
        """Write the HTML report of the run's ``comparison`` of ``policy``, and return its path."""
        from camac_dra.training.evaluation.report import build_comparison_page

        scores = [(row["episodes"], comparable_score(row)) for row in self.loop.history.evaluations]
        arguments = ["--config", str(self.run.path / CONFIG), "--training.name", "null"]  # a new run
        again = f"python -m camac_dra.run {shell.join(arguments)}"
        page = build_comparison_page(
            self.config, policy, comparison, self.run.path.name, scores, [again], appendix=appendix
        )
        return page.write(self.run.path / REPORT)

    def best_checkpoint(self) -> Path:
        """Return the checkpoint folder with the best validation score, or the latest if none has a score."""
        return find_checkpoint(self.run.path, prefer_best=True)

    def close(self) -> None:
        """Stop the algorithm, disconnect from Ray, and unlock the run directory."""
        self._session.close()
        self.run.close()

    def __exit__(self, *error: object) -> None:
        self.close()


def _provenance(config: Config) -> dict[str, Any]:
    training = config.training
    seeds = {
        "training": training.seed,
        "evaluation": training.evaluation_seed,
        "selection": selection_seed(config),
    }
    return {**provenance(), "seeds": seeds, "data": data_digests(config)}


# Resuming a run


def _resumed_config(
    source: Path, checkpoint: Checkpoint, overrides: Mapping[str, Any], trust: Trust
) -> Config:
    """Return the configuration of a resumed run."""
    name = f"{source}/{CONFIG}"
    if not checkpoint.state:
        agents = shell.quote(checkpoint_name(source))
        raise CheckpointError(
            f"{agents}: cannot be resumed, because it holds agents without their training state. Pass it as "
            "--checkpoint to evaluate, deploy or export. To train the agents further, start a new "
            f"run with --training.initial_checkpoint {agents}"
        )
    if "trainer" in checkpoint.state:
        raise CheckpointError(
            f"{source}: was saved by a Trainer on {checkpoint.custom_environment or 'an Environment'}. "
            "Resume it with Trainer.load_checkpoint"
        )
    if "online" in checkpoint.state:
        saved = saved_config(checkpoint.config, name, {"training.check_memory": False}, trust=trust)
        command = shell.join(["deploy", "--learn", "--checkpoint", str(source), *trust_arguments(saved)])
        raise CheckpointError(
            f"{source}: cannot be resumed as a training run, because this checkpoint was saved by online "
            f"learning in a deployment. To continue learning, run: {command}"
        )
    for setting in changed_overrides(checkpoint.config, name, overrides):
        if setting not in CHANGEABLE_ON_RESUME:
            raise ConfigurationError(
                f"--{setting}: cannot be changed when a run is resumed, since the saved state depends on "
                "the old value. Start a new run instead. Only these settings can be changed: "
                f"{', '.join(sorted(CHANGEABLE_ON_RESUME))}"
            )
    config = saved_config(checkpoint.config, name, overrides, trust=trust)
    _check_data_unchanged(source, checkpoint, config)
    return config


def _check_data_unchanged(source: Path, checkpoint: Checkpoint, config: Config) -> None:
    """Reject data files other than those that the checkpoint was trained on. They may have moved."""
    run_dir = find_run_directory(source)
    with reporting_corruption(source):  # older checkpoints have no digests, but their runs may
        before = {**({} if run_dir is None else recorded_data(run_dir)), **checkpoint.state.get("data", {})}
    changed = [
        path
        for path, digest in data_digests(config).items()
        if before and digest not in ([before[path]] if path in before else before.values())
    ]
    if changed:
        raise changed_inputs_error(run_dir or source, changed)


def _resumed_team(
    source: Path, stored: PolicyMapping, config: Config, *, gpu_elsewhere: bool
) -> PolicyMapping:
    """Return the team of the checkpoint ``source``, or raise `CheckpointError` if it does not fit."""
    current = check_training_setup(config, stored, gpu_elsewhere=gpu_elsewhere)
    if differing := "; ".join(stored.differences(current).values()):
        raise CheckpointError(f"{source}: belongs to another environment: {differing}")
    return replace(stored, own_spaces=current.own_spaces)  # older checkpoints have none


def _check_folder_unchanged(overrides: Mapping[str, Any]) -> None:
    """Reject overrides that would move a resumed run to another folder."""
    if fixed := {"training.name", "training.output_dir"} & overrides.keys():
        raise ConfigurationError(
            f"--{min(fixed)}: cannot be changed when a run is resumed, because the run stays in its "
            "folder. To continue in a new folder, copy a checkpoint out of the run's folder. Then "
            "resume from the copied checkpoint"
        )


def _check_evaluation_unchanged(path: StrPath, overrides: Mapping[str, Any], trust: Trust) -> None:
    """Reject overrides that would change a resumed run's evaluation episodes, and suggest ``evaluate``."""
    overridden = {name: option for name, option in _EVALUATE_OPTIONS.items() if name in overrides}
    if overridden:
        words = ("evaluate", "--checkpoint", path, *(["--trust"] if trust is True else []))
        options = [word for name, option in overridden.items() for word in (option, overrides[name])]
        raise ConfigurationError(
            f"--{', --'.join(overridden)}: cannot be changed when a run is resumed: the best checkpoint "
            "and early stopping both rely on evaluation scores. Scores are comparable only if every "
            "evaluation uses the same episodes. "
            "To evaluate the run on other episodes: "
            f"python -m camac_dra.run {shell.join(map(str, [*words, *options]))}"
        )
