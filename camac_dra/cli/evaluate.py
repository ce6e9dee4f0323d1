"""The ``evaluate`` command."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from camac_dra.cli.data import DATA, SCHEDULE, print_data_notes, with_test_files
from camac_dra.cli.options import CLUSTER, CONFIG, JSON_OUTPUT, POLICY, TRUST
from camac_dra.cli.output import current_command, print_sentences, training_entry
from camac_dra.cli.session import cluster_address, prepare_session, resolve_checkpoint_and_config
from camac_dra.config.command_line import SETTINGS_HELP, Command, option, output_option
from camac_dra.tables.file_handler import FileHandler
from camac_dra.utils.errors import ConfigurationError, check_integer
from camac_dra.utils.files import atomic_write_bytes, json_bytes

if TYPE_CHECKING:
    from camac_dra.config.schema import Config
    from camac_dra.environment.heuristic import RequestPolicy
    from camac_dra.training.evaluation.result import ComparisonResult


OPTIONS = {
    "--episodes": option(
        "N",
        "Evaluate on N held-out episodes, or on at most N shops of a file.",
        type=int,
        dest="training.evaluation_episodes",
    ),
    "--seed": option(
        "S",
        "Generate the held-out episodes from this random seed.",
        type=int,
        dest="training.evaluation_seed",
    ),
    "--heuristics": option(
        "NAMES",
        "Compare with these comma-separated heuristics. You can also pass 'all' or 'none'. By default, the "
        "heuristics that suit the environment are used.",
    ),
    "--num_workers": option(
        "N",
        "Spread expensive episodes over N worker processes, with the same results. With fewer than 2, the "
        "main process plays them all.",
        type=int,
        dest="workers",
    ),
    "--record": output_option(
        "FILE.hdf5",
        "Also save the trained agents' observations and actions in all episodes to this HDF5 file.",
    ),
    "--video": output_option(
        "FILE.gif",
        "Also save one episode of an environment.factory that can render, as an animated GIF.",
    ),
}


def _check_outputs(args: argparse.Namespace) -> None:
    for name, path, suffix in (("--record", args.record, ".hdf5"), ("--video", args.video, ".gif")):
        if path is not None and Path(path).suffix != suffix:
            raise ConfigurationError(f"{name}: must end in {suffix}, got {path!r}")
        if path is not None and args.policy is not None:
            raise ConfigurationError(
                f"{name}: applies only to trained agents, so it cannot be used with --policy {args.policy}"
            )


def _worker_options(args: argparse.Namespace) -> tuple[int, str | None]:
    """Return the number of workers, and the address of their cluster."""
    from camac_dra.training.evaluation.workers.spreading import is_spread

    count = check_integer("--num_workers", args.workers or 0, 0, ConfigurationError)
    if args.address is not None and not is_spread(count):
        raise ConfigurationError(f"--address: needs --num_workers 2 or more, got {count}")
    return count, cluster_address(args) if is_spread(count) else None


def _save_schedules(result: ComparisonResult, path: str) -> None:
    from camac_dra.training.evaluation.allocation.schedule_result import ScheduleComparison
    from camac_dra.training.evaluation.allocation.schedules import write_schedules

    assert isinstance(result, ScheduleComparison)
    chart = write_schedules(path, result.schedules, result.chart())
    print(f"Schedule:    {path}\nGantt chart: {chart}")


def _write_report(
    config: Config,
    policy: RequestPolicy,
    result: ComparisonResult,
    checkpoint: Path | None,
    caveats: list[str],
) -> None:
    """Write the comparison's page into a new folder, and print its path."""
    from camac_dra.training.evaluation.report import build_comparison_page
    from camac_dra.training.persistence.output_folders import timestamped_folder
    from camac_dra.training.persistence.run_directory import REPORT

    with timestamped_folder(checkpoint, "evaluated") as output:
        page = build_comparison_page(
            config, policy, result, output.name, again=[current_command()], caveats=caveats
        )
        path = page.write(output / REPORT)
    print(f"Report:      {path}")


def _evaluate(args: argparse.Namespace, overrides: dict[str, Any]) -> int:
    prepare_session(quiet=True)  # bad input gets only its error
    from camac_dra.deployment.learning.store import ONLINE_LEARNING_CAVEAT, has_learned_online
    from camac_dra.models.checkpoints import checkpoint_name
    from camac_dra.models.heuristics import make_heuristic
    from camac_dra.models.policy_loading import RecordedPolicy, load_policy_for
    from camac_dra.reporting.progress import make_display, show
    from camac_dra.training.evaluation.comparison import run_evaluation
    from camac_dra.training.evaluation.tasks import task_for
    from camac_dra.training.evaluation.tasks.baselines import select_heuristics

    _check_outputs(args)
    workers, address = _worker_options(args)
    folder, config = resolve_checkpoint_and_config(args, overrides)
    config = with_test_files(config, args, overrides)
    names = select_heuristics(config, args.heuristics)
    problem = config.environment.held_out()
    policy: RequestPolicy
    training_caveats: Sequence[str] = ()
    has_learned = False
    if args.policy is not None or folder is None:
        policy = make_heuristic(args.policy, config)
    else:
        policy = load_policy_for(folder, problem, trust=args.trust or config)
        training_caveats = policy.caveats
        has_learned = has_learned_online(folder)  # now, since a run that goes on may delete the checkpoint
        policy.action_mode = args.action_mode or policy.action_mode
        if args.video is not None:  # first, so that an environment that cannot render fails quickly
            atomic_write_bytes(args.video, task_for(config, probe=False).record_video(policy))
            print(f"Video:       {args.video}")
        if args.record is not None:
            policy = RecordedPolicy(policy)
    names = [name for name in names if name != policy.name]
    print_data_notes(config, trains=False)
    display = make_display(quiet=args.quiet)
    result = run_evaluation(policy, config, names, args.checkpoint, display, workers, address)
    show(result.table())  # print this first, since writing the files may fail
    for caveat in training_caveats:
        print(f"Note:        {caveat}")
    metrics = {"checkpoint": checkpoint_name(folder), **result.to_dict(), **training_entry(training_caveats)}
    if args.schedule is not None:
        _save_schedules(result, args.schedule)
    if has_learned:
        print_sentences("Note:", [ONLINE_LEARNING_CAVEAT])
    if isinstance(policy, RecordedPolicy):
        FileHandler.save(policy.trajectories(), args.record)
    if args.json is not None:
        atomic_write_bytes(args.json, json_bytes(metrics))
    if config.training.report:
        _write_report(config, policy, result, folder, [ONLINE_LEARNING_CAVEAT] * has_learned)
    return 0


COMMAND = Command(
    _evaluate,
    "Compare a trained policy with heuristics and the optimum.",
    {**POLICY, **CONFIG, **DATA, **SCHEDULE, **OPTIONS, **JSON_OUTPUT, **CLUSTER, **TRUST},
    epilog=SETTINGS_HELP,
)
