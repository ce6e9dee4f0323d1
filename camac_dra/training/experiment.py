"""One training run from configuration to files: set up, train, resume."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import TracebackType
from typing import Any

from camac_dra.environment.heuristic import RequestPolicy
from camac_dra.environment.settings import stakes
from camac_dra.models.checkpoints import (
    FOLDER,
    Checkpoint,
    checkpoints_in,
    find_checkpoint,
    fitting,
    read_checkpoint,
)
from camac_dra.models.policy_loading import Trust, changed, load_policy, saved_config
from camac_dra.models.team import Team
from camac_dra.training.environments import prove
from camac_dra.training.evaluation.comparison import Comparison, best_rule, judge, selection_seed
from camac_dra.training.evaluation.overview import write_reference
from camac_dra.training.evaluation.result import ComparisonResult
from camac_dra.training.evaluation.rivals import Rivals
from camac_dra.training.runs.run_directory import (
    COMPARISON,
    COMPARISON_TEXT,
    CONFIG,
    LOCK,
    REPORT,
    RunDirectory,
    barely_begun,
    run_of,
)
from camac_dra.training.trainers import TrainingAlgorithm, make_algorithm, other_processes
from camac_dra.training.training_loop import Status, TrainingLoop, seed_global_generators
from camac_dra.utils import shell
from camac_dra.utils.cluster.ray_session import ray_session
from camac_dra.utils.errors import CheckpointError, ConfigurationError
from camac_dra.utils.file_handler import FileHandler, StrPath, atomic_write_text
from camac_dra.utils.machine import provenance
from camac_dra.utils.reporting.progress import Display, EventWriter, as_text
from camac_dra.utils.schema import CHANGEABLE, Config
from camac_dra.utils.shipping import data_digests, data_files

# Which held-out episodes scores are of, and the options of ``evaluate`` for them.
JUDGING = {"training.evaluation_episodes": "--episodes", "training.evaluation_seed": "--seed"}


@dataclass(frozen=True)
class SessionOptions:
    """Options of one session, not saved with the run."""

    display: Display = field(default_factory=Display)
    address: str | None = None  # of a Ray cluster to sample on
    trust: Trust = False  # whose code a checkpoint may name, see `saved_config`


Options = SessionOptions  # as released


class Experiment:
    """A run: its folder, its algorithm, its training loop. Make one with `start` or `resume`; close it.

    Ray is started, or connected to, where sampling needs it (see `ray_session`), and left at the end.

    Attributes:
        config: the whole configuration.
        run: the folder.
        algorithm: what trains.
        loop: the training.
    """

    def __init__(
        self, config: Config, run: RunDirectory, options: SessionOptions, team: Team | None = None
    ) -> None:
        """Build what trains for the run in this folder; ``team`` is that of a checkpoint to go on from."""
        self.config = config
        self.run = run
        training = config.training
        with ExitStack() as stack:
            stack.enter_context(ray_session(other_processes(config), options.address, data_files(config)))
            if options.address is not None:
                from camac_dra.training.remote_algorithm import RemoteAlgorithm
                from camac_dra.utils.cluster.nodes import room_to_train  # these two load Ray

                room_to_train(training)
            if training.num_workers:
                options.display.say(f"Starting {training.num_workers} sampling processes on Ray")
            seed_global_generators(training.seed)
            self.algorithm: TrainingAlgorithm
            if options.address is not None and training.num_gpus and not training.num_learners:
                self.algorithm = RemoteAlgorithm(config, team)
                options.display.say(f"Learning on a GPU of {self.algorithm.host}")
            else:
                self.algorithm = make_algorithm(config, team)
            stack.callback(self.algorithm.stop)
            self.loop = TrainingLoop(config, self.algorithm, run, options.display)
            self._session = stack.pop_all()

    @classmethod
    def start(cls, config: Config, options: SessionOptions | None = None) -> Experiment:
        """Begin a new run in a folder of its own; no folder is left where that fails.

        Raises:
            ConfigurationError: something about the problem or the network is wrong.
            TraceError: so is a file that the problem is made of; or ``TopologyError``.
            OutputError: the folder cannot be written, or the disk is full.
        """
        options = options or SessionOptions()
        _prove(config, options)
        run = RunDirectory.create(config)
        try:
            run.write_config(config)
            run.add_provenance(_provenance(config))
            if (said := stakes(config.environment)) is not None:
                options.display.say(said)
            return cls(config, run, options)
        except BaseException:
            run.discard()
            raise

    @classmethod
    def resume(
        cls, path: StrPath, overrides: Mapping[str, Any] | None = None, options: SessionOptions | None = None
    ) -> Experiment:
        """Go on from a checkpoint, or from the latest of a run; later checkpoints of the run are set aside.

        The run's folder is used again; for a checkpoint that lies elsewhere a new one is made. ``overrides``
        are values by dotted path; those of ``CHANGEABLE`` can be made.

        Raises:
            CheckpointError: there is none, it is damaged or names code that is not trusted, or another
                process works on the run.
            ConfigurationError: a setting cannot be changed, or is wrong.
            OutputError: the folder cannot be written.
        """
        options = options or SessionOptions()
        overrides = overrides or {}
        _refuse_other_episodes(path, overrides)
        home = run_of(path)
        if home is not None and (given := {"training.name", "training.output_dir"} & overrides.keys()):
            raise ConfigurationError(
                f"--{min(given)}: cannot be changed when a run is resumed, as it stays in its folder; copy "
                "a checkpoint elsewhere, and resume that"
            )
        with ExitStack() as undo:  # the folder is locked first, so that nobody else changes what is read
            run = None if home is None else RunDirectory.open(home)
            if run is not None:
                undo.callback(run.close)
            source = find_checkpoint(path, prefer_best=False)
            checkpoint = read_checkpoint(source)
            config, team = _taken_up(source, checkpoint, overrides, options)
            if run is None:
                run = RunDirectory.create(config)
                undo.callback(run.discard)
            run.checkpoints.keep = config.training.keep_checkpoints
            experiment = cls(config, run, options, team)
            undo.callback(experiment.close)
            with fitting(source):
                experiment.loop.restore(checkpoint)
            if (lost := checkpoint.lost or experiment.algorithm.lost_on_resume()) is not None:
                options.display.say(lost)
            if moved := run.checkpoints.set_aside_after(checkpoint.iteration):
                options.display.say(f"Set aside {len(moved)} later checkpoints in {moved[0].parent}")
            run.write_config(config)
            run.add_provenance(_provenance(config) | {"resumed_from": str(source)})
            undo.pop_all()
        return experiment

    @classmethod
    def begin_or_resume(
        cls, config: Config, options: SessionOptions | None = None, overrides: Mapping[str, Any] | None = None
    ) -> Experiment:
        """Return the run that a configuration names, from its latest checkpoint where it has one.

        A run that was stopped before its first checkpoint starts again. ``overrides`` are as in `resume`.

        Raises:
            CheckpointError: another process is working on it.
        """
        options = options or SessionOptions()
        home = Path(config.training.output_dir) / str(config.training.name)
        if found := checkpoints_in(home / FOLDER):
            options.display.say(f"Resuming from {found[-1]}")
            return cls.resume(home, overrides, replace(options, trust=config))
        files = (path.relative_to(home) for path in home.rglob("*") if path.is_file())
        names = [str(file) for file in files if not any(part.startswith(".") for part in file.parts)]
        if home.is_dir() and ((home / LOCK).exists() or not any(home.iterdir())) and barely_begun(names):
            RunDirectory.open(home).discard()
        return cls.start(config, options)

    def train(self) -> Status:
        """Train to the end; see `TrainingLoop.run`."""
        return self.loop.run()

    def judge(
        self,
        heuristics: Sequence[str],
        *,
        learning: RequestPolicy | None = None,
        rivals: Rivals | None = None,
    ) -> ComparisonResult:
        """Compare the best policy with heuristics and the optimum, or in somebody else's environment with
        random actions and the baselines, and write the result into the run's folder.

        The episodes are those of ``evaluation_seed``, which neither training nor the choice of the best saw.
        ``learning`` and ``rivals`` are as in `comparison.judge`.
        """
        best = self.best_checkpoint()
        policy = load_policy(best, trust=self.config)
        verdict = judge(policy, self.config, heuristics, self.run.path, learning=learning, rivals=rivals)
        FileHandler.save({"checkpoint": best.name, **verdict.to_dict()}, self.run.path / COMPARISON)
        atomic_write_text(self.run.path / COMPARISON_TEXT, as_text(verdict.table()))
        if self.config.training.report:
            from camac_dra.training.evaluation.report import page_of

            scores = [(row["episodes"], row["score"]) for row in self.loop.history.evaluations]
            own = ["--config", str(self.run.path / CONFIG), "--training.name", "null"]  # another run
            again = f"python -m camac_dra.run {shell.join(own)}"
            page = page_of(self.config, policy, verdict, self.run.path.name, scores, [again])
            page.write(self.run.path / REPORT)
            with closing(EventWriter(self.run.path)) as events:
                events.add_text("report", as_text(verdict.table()))
        self.loop.write_final({**verdict.evaluation(), "checkpoint": best.name})
        if isinstance(verdict, Comparison) and (rule := best_rule(verdict).name) != policy.name:
            write_reference(self.config, rule, self.run.path, [0, self.algorithm.counters.env_steps])
        return verdict

    def best_checkpoint(self) -> Path:
        """Return the folder of the best checkpoint, or of the latest where none was evaluated."""
        return find_checkpoint(self.run.path, prefer_best=True)

    def close(self) -> None:
        """Stop the algorithm, leave Ray, and let go of the folder."""
        self._session.close()
        self.run.close()

    def __enter__(self) -> Experiment:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def _prove(config: Config, options: SessionOptions, team: Team | None = None) -> Team:
    """Do what `prove` does; on a cluster the GPU may be on another machine."""
    return prove(config, team, gpu_elsewhere=options.address is not None)


def _provenance(config: Config) -> dict[str, Any]:
    training = config.training
    seeds = {
        "training": training.seed,
        "evaluation": training.evaluation_seed,
        "selection": selection_seed(config),
    }
    return {**provenance(), "seeds": seeds, "data": data_digests(config)}


# Taking up a run


def _taken_up(
    source: Path, checkpoint: Checkpoint, overrides: Mapping[str, Any], options: SessionOptions
) -> tuple[Config, Team]:
    """Return the configuration and the team with which a training resumes."""
    if "online" in checkpoint.state:
        raise CheckpointError(
            f"{source}: holds agents that learned in a deployment, and no training to resume. "
            f"They go on learning with: deploy --learn --checkpoint {source}"
        )
    name = f"{source}/{CONFIG}"
    for setting in changed(checkpoint.config, name, overrides):
        if setting not in CHANGEABLE:
            raise ConfigurationError(
                f"--{setting}: cannot be changed when a run is resumed, since its state belongs to the old "
                f"value; start a new run, or change one of {', '.join(sorted(CHANGEABLE))}"
            )
    config = saved_config(checkpoint.config, name, overrides, trust=options.trust)
    now = _prove(config, options, checkpoint.team)
    if differing := checkpoint.team.differences(now):
        raise CheckpointError(f"{source}: belongs to another environment: {'; '.join(differing.values())}")
    return config, replace(checkpoint.team, own_spaces=now.own_spaces)  # older checkpoints have none


def _refuse_other_episodes(path: StrPath, overrides: Mapping[str, Any]) -> None:
    """Refuse to judge the rest of a run on other episodes, and say how to judge all of it on them."""
    given = {name: option for name, option in JUDGING.items() if name in overrides}
    if given:
        words = ("evaluate", "--checkpoint", path)
        options = [word for name, option in given.items() for word in (option, overrides[name])]
        raise ConfigurationError(
            f"--{', --'.join(given)}: cannot be changed when a run is resumed: the best checkpoint and early "
            "stopping compare the scores of all evaluations, which must be of the same episodes; to judge "
            f"the run on others: python -m camac_dra.run {shell.join(map(str, [*words, *options]))}"
        )
