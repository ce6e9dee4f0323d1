"""The options ``--data`` and ``--schedule``: a scenario's own input, and a job shop's output."""

import argparse
import os
from collections.abc import Collection, Mapping
from itertools import chain
from typing import Any

from camac_dra.cli.order_flags import ORDER_FLAGS, order_flags, with_order_flags
from camac_dra.cli.output import print_sentences
from camac_dra.config.command_line import output_option, path_option
from camac_dra.config.schema import Config
from camac_dra.config.schema.scenarios import CURRENT_READING, OPTIONS, READING, TEST_OPTIONS
from camac_dra.utils.errors import ConfigurationError

DATA = {
    "--data": path_option(
        "FILE",
        "Read the scenario's own input from this CSV or Excel file: charging sessions for smart_grid, pods "
        "for cloud, or orders for a shop. Orders have at least the columns order, machine and time, or are "
        "an OR-Library, Taillard or .fjs text file.",
    ),
    **ORDER_FLAGS,
}
SCHEDULE = {
    "--schedule": output_option(
        "FILE.csv", "Write the job shop's schedules to this file, and a Gantt chart to FILE.svg."
    )
}


def with_data(
    config: Config,
    path: str | None,
    overrides: Mapping[str, Any],
    flags: Mapping[str, Any] | None = None,
    *,
    trains: bool,
    is_stored: bool = False,
) -> Config:
    """Return ``config`` with the file at ``path`` as its test data, and also as training data if it trains.

    ``flags`` say how to read a file of orders; see `order_flags`.
    The sizes then follow the data; see `with_data_sizes`.

    Raises:
        ConfigurationError: the scenario takes no file, or the data would undo one of the ``overrides``.
        TraceError: the file is malformed or too large.
    """
    from camac_dra.training.data_sizes import dotted_names, with_data_sizes

    settings = list(dotted_names(overrides))
    chosen = None
    if path is not None:
        chosen = _select_file(config, path, flags or {}, settings, trains=trains, guess=trains and is_stored)
    return with_data_sizes(config, overrides, chosen, trains=trains, is_stored=is_stored)


def _select_file(
    config: Config, path: str, flags: Mapping[str, Any], fixed: Collection[str], *, trains: bool, guess: bool
) -> Config:
    from camac_dra.environment.dynamics_api import dynamics_class

    stored = config.environment.dynamics.options
    if READING in stored and not any(name.endswith(READING) for name in fixed):  # it was the former file's
        current = {READING: CURRENT_READING}
        test = {"evaluation": stored.get("evaluation", {}) | current}
        config = config.with_value(OPTIONS, stored | test | (current if trains else {}))
    problem = with_order_flags(config.environment, path, flags, fixed, trains=trains)
    if trains and os.path.isfile(path):  # later commands may run in another folder
        path = os.path.abspath(path)
    if problem.dynamics.family == "sessions":  # its settings have their own section
        from camac_dra.environment.scenarios.smart_grid.own_site import with_sessions

        return with_sessions(config, path, fixed, trains=trains, guess=guess)
    if (selection := dynamics_class(problem).select_data(problem, path, trains=trains)) is None:
        raise ConfigurationError(
            f"--data: {problem.factory or problem.dynamics.kind!r} takes its input from the environment "
            "settings. Use --scenario smart_grid for sessions, cloud for pods, or job_shop for orders"
        )
    selected, num_episodes = selection
    shared = {name: value for name, value in selected.items() if name != "evaluation"}

    def select(options: Mapping[str, Any], chosen: Mapping[str, Any], prefix: str) -> dict[str, Any]:
        """Apply the selection, but keep a filter, such as instances, that the command line sets."""
        given = {name: options[name] for name in chosen if f"{prefix}.{name}" in fixed}
        return {**options, **chosen, **{name: value for name, value in given.items() if not chosen[name]}}

    options = select(problem.dynamics.options, shared, OPTIONS) if trains else dict(problem.dynamics.options)
    for_test = shared | selected.get("evaluation", {})
    options["evaluation"] = select(options.get("evaluation", {}), for_test, TEST_OPTIONS)
    episodes = "training.evaluation_episodes"
    config = config.with_value(OPTIONS, options)
    return config if episodes in fixed or not num_episodes else config.with_value(episodes, num_episodes)


def print_data_notes(config: Config, *, trains: bool) -> None:
    """Print how the user's orders were read: those of the test, and of the training if it ``trains``."""
    from camac_dra.environment.dynamics_api import dynamics_class

    problem = config.environment
    problems = (problem, problem.held_out()) if trains else (problem.held_out(),)
    files = dict.fromkeys(dynamics_class(each).data_notes(each) for each in problems)
    print_sentences("Orders:", chain.from_iterable(files))


def with_test_files(config: Config, args: argparse.Namespace, overrides: Mapping[str, Any]) -> Config:
    """Return ``config`` with ``--data`` as its test data, for ``evaluate`` or ``deploy``; see `with_data`.

    Raises:
        ConfigurationError, OutputError: ``--schedule`` cannot be written, or it or ``--json`` would replace a
            file in use.
    """
    from camac_dra.config.data_files import data_files
    from camac_dra.environment.dynamics_api import dynamics_class
    from camac_dra.models.checkpoint_config import keeps_stored_config
    from camac_dra.training.evaluation.allocation.schedules import check_schedule_path

    is_stored = args.checkpoint is not None and keeps_stored_config(args.config, args.size)
    config = with_data(config, args.data, overrides, order_flags(args), trains=False, is_stored=is_stored)
    in_use, schedule, json = data_files(config), args.schedule, args.json
    if schedule is not None:
        if not dynamics_class(config.environment).makes_schedules:
            raise ConfigurationError(
                "--schedule: this problem makes no schedules. It needs --config job_shop or order_book"
            )
        check_schedule_path(schedule, in_use)
        in_use.append(schedule)
    if json is not None and os.path.realpath(json) in map(os.path.realpath, in_use):
        raise ConfigurationError(f"--json: {json} is also an input file or the schedule. Choose another name")
    return config
