"""Train, evaluate and deploy from a script or a notebook. `camac_dra` itself exports these names."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pandas as pd

from camac_dra.cluster.ray_session import own_address, quiet_ray
from camac_dra.config.code_settings import with_script_code
from camac_dra.config.command_line import module_command
from camac_dra.config.config_loader import Source, build_config
from camac_dra.config.schema import HAS_AGENTS, Config
from camac_dra.config.schema.third_party import GYMNASIUM_ID
from camac_dra.coordination.agent import Agent
from camac_dra.deployment.learning.store import ONLINE_LEARNING_CAVEAT, has_learned_online
from camac_dra.models.acting import JointPolicy
from camac_dra.models.checkpoint_config import checkpoint_and_config
from camac_dra.models.policy_loading import load_policy, load_policy_for
from camac_dra.models.run_status import find_run_directory
from camac_dra.reporting.progress import ResultTable, make_display, show
from camac_dra.training.data_sizes import with_data_sizes
from camac_dra.training.evaluation.comparison import run_evaluation
from camac_dra.training.evaluation.result import ComparisonResult
from camac_dra.training.evaluation.tasks.baselines import select_heuristics, start_baselines
from camac_dra.training.experiment import Experiment, SessionOptions
from camac_dra.training.persistence.output_folders import timestamped_folder
from camac_dra.training.persistence.run_directory import REPORT
from camac_dra.training.training_loop import Status
from camac_dra.utils.advice import for_python
from camac_dra.utils.calls import python_call
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.files import StrPath
from camac_dra.utils.imports import check_not_importing
from camac_dra.utils.logger import warn_once
from camac_dra.utils.run_scope import run_scope

if TYPE_CHECKING:
    from camac_dra.deployment.runtime.report import Deployed

__all__ = ["Run", "open_run", "train"]

_FACTORY = "environment.factory"
_NEXT = "Next:        run.evaluate() tests the agents, run.deploy() runs them as Ray actors"


@dataclass(frozen=True)
class Run:
    """Trained agents and their problem, as `train` and `open_run` return them.

    Attributes:
        folder: the run folder, or the checkpoint if it lies in none.
        checkpoint: the folder of the agents, by default the run's best.
        config: the settings, with the objects that they name.
        quiet: whether to print nothing but warnings.
    """

    folder: Path
    checkpoint: Path
    config: Config = field(repr=False)
    quiet: bool = field(default=False, repr=False)

    @cached_property
    @python_call()
    @run_scope()
    def policy(self) -> JointPolicy:
        """The trained policy, whose ``act(observation, agent)`` returns an agent's action."""
        return load_policy(self.checkpoint, trust=self.config)

    @python_call()
    @run_scope()
    def evaluate(self, overrides: Mapping[str, Any] | None = None) -> pd.DataFrame:
        """Compare the agents with their baselines, print the table, and return its figures by policy.

        The columns are the keys of the rows in ``comparison.json``, joined by dots; in a competitive game,
        those of its rows ``against_random``, and under ``match.`` the trained agents' results against each
        policy, which decide the verdict. ``overrides`` change the test, as
        ``{"training.evaluation_episodes": 100}`` does.
        """
        _, config = _agents_and_config(self.checkpoint, self.config, overrides, trust=True)
        policy = load_policy_for(self.checkpoint, config.environment.held_out(), trust=config)
        policy.action_mode = self._chosen_mode() or policy.action_mode
        display = make_display(quiet=self.quiet)
        result = run_evaluation(policy, config, select_heuristics(config), self.folder, display)
        if not self.quiet:
            _show(result)
        for caveat in policy.caveats:
            warn_once(caveat)
        if has_learned_online(self.checkpoint):
            warn_once(ONLINE_LEARNING_CAVEAT)
        return _as_frame(result.to_dict())

    @python_call()
    @run_scope()
    def deploy(
        self,
        agent: str | Callable[..., Agent] | None = None,
        *,
        overrides: Mapping[str, Any] | None = None,
        log_dir: StrPath | None = None,
        **options: Any,
    ) -> Deployed:
        """Run the agents as Ray actors, in your subclass of `Agent` if given, and print the summary.

        ``options`` and errors are those of `deploy_agent`, such as ``steps``, ``seed`` and ``address``. By
        default, the log goes to a new folder in the run's.
        """
        from camac_dra.deployment.agents import deploy_agent  # loads Ray

        with HAS_AGENTS.set(agent is not None):
            _, config = _agents_and_config(self.checkpoint, self.config, overrides, trust=True)
        folder = timestamped_folder(self.checkpoint, "deployed") if log_dir is None else nullcontext(log_dir)
        make_display(quiet=self.quiet).say("Starting the agents as Ray actors")
        options.setdefault("action_mode", self._chosen_mode())
        with folder as log:
            deployed = deploy_agent(agent, self.checkpoint, config=config, log_dir=log, **options)
        if not self.quiet:
            print(f"{deployed.text()}\nLog:         {log}")
        return deployed

    def _chosen_mode(self) -> str | None:
        """Return the action mode of `policy`, which the caller may have set, if it has been loaded."""
        return self.policy.action_mode if "policy" in vars(self) else None


@python_call()
@run_scope()
def train(
    problem: Callable[..., Any] | Source = None,
    overrides: Mapping[str, Any] | None = None,
    *,
    size: str | None = None,
    address: str | None = None,
    quiet: bool = False,
) -> Run:
    """Train agents, print their comparison with the baselines, and write the run folder, as ``train`` does.

    Args:
        problem: a simulator's class, factory or Gymnasium id; or a configuration: a file, a built-in name, a
            dict or a `Config`. With None, it is the default problem.
        overrides: settings by dotted path. One that takes the path of code also takes the class or function.
        size: a preset in the configuration's ``sizes``.
        address: the Ray cluster to train on.
        quiet: whether to print nothing but warnings, in the run's methods too.

    Raises:
        ConfigurationError: a setting or the simulator is invalid. No folder is left.
        ExitError: your code has called ``sys.exit``.
        TrainingDivergedError: a loss, gradients or weights are not finite.
        KeyboardInterrupt: a signal has stopped the training, after a checkpoint.
    """
    check_not_importing()
    settings = dict(overrides or {})
    if callable(problem) or (
        isinstance(problem, str) and re.fullmatch(GYMNASIUM_ID, problem) and not Path(problem).exists()
    ):
        if settings.setdefault(_FACTORY, problem) is not problem:
            raise ConfigurationError(f"{_FACTORY}: is given twice, as the problem and among the overrides")
        problem = None
    elif hasattr(problem, "reset"):
        name = type(problem).__name__
        raise ConfigurationError(f"problem: must be a class or factory, got an instance of {name}")
    config = with_script_code(build_config(problem, settings, size))
    config = with_data_sizes(config, settings, trains=True)
    quiet_ray()
    options = SessionOptions(make_display(quiet=quiet), own_address(address))
    with start_baselines(config, options.address), Experiment.start(config, options) as experiment:
        folder = experiment.run.path.absolute()
        options.display.say(f"Writing to {folder}")
        if experiment.train() is Status.INTERRUPTED:
            raise KeyboardInterrupt(f"stopped with a checkpoint in {folder}")
        comparison = experiment.compare(options.display)
        if not quiet:
            _show(comparison)
            print()
            if (folder / REPORT).exists():
                print(f"Report:      {folder / REPORT}")
            print(f"Curves:      {module_command('tensorboard.main', '--logdir', folder)}\n{_NEXT}")
        return Run(folder, experiment.best_checkpoint().absolute(), experiment.config, quiet)


@python_call()
@run_scope()
def open_run(
    path: StrPath, overrides: Mapping[str, Any] | None = None, *, trust: bool = False, quiet: bool = False
) -> Run:
    """Open a run folder or a checkpoint. No code that it names is imported unless you vouch for it.

    Args:
        path: a run folder, for its best checkpoint; a checkpoint; or ``builtin:NAME``.
        overrides: settings by dotted path, as for `train`. The code that you give here is trusted.
        trust: whether to trust all code that the run names.
        quiet: whether the run's methods print nothing but warnings.

    Raises:
        CheckpointError: there is no checkpoint, or it names code that is not trusted.
        ConfigurationError: a setting is invalid, or code of a script or notebook is not given again.
    """
    check_not_importing()
    checkpoint, config = _agents_and_config(path, None, overrides, trust=trust)
    return Run(find_run_directory(checkpoint) or checkpoint, checkpoint, config, quiet)


def _show(comparison: ComparisonResult) -> None:
    """Print a comparison, without the command that deploys a baseline."""
    table = comparison.table()
    if isinstance(table, ResultTable):
        table.commands = ()
    if isinstance(table.caption, str):
        table.caption = for_python(table.caption)
    show(table)


def _as_frame(figures: Mapping[str, Any]) -> pd.DataFrame:
    if "matches" not in figures:
        return pd.json_normalize(figures["rows"]).set_index("name")
    matches = pd.json_normalize(figures["matches"]).set_index(["opponent", "side"]).add_prefix("match.")
    return pd.json_normalize(figures["against_random"]).join(matches, on=["name", "side"]).set_index("name")


def _agents_and_config(
    path: StrPath, source: Source, overrides: Mapping[str, Any] | None, *, trust: bool
) -> tuple[Path, Config]:
    settings = dict(overrides or {})
    checkpoint, config = checkpoint_and_config(path, source, settings, trust=trust)
    config = with_data_sizes(with_script_code(config), settings, trains=False, is_stored=True)
    return checkpoint.absolute(), config
