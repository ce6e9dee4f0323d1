"""Train on this machine's Ray cluster if there is one, and locally otherwise.

This is ``python -m camac_dra.run`` as a single file that can be submitted to a cluster::

    python experiments/train.py --config rllib_configs/default.yaml --environment.num_agents 20
    python experiments/train.py --address 10.0.0.1:6379 --num_workers 8
    ray rsync-up cluster/local.yaml
    ray submit cluster/local.yaml experiments/train.py -- --config talking_shop --training.num_learners 2

Without ``--address``, it searches for a running cluster on this machine. ``ray submit`` sends only this file,
and starts it in the head's home folder. So the files of ``--config`` and ``--data`` are also looked up in the
head's copy of the project, and a run with the user's own code works in the folder that holds that code.

``cluster/README.md`` explains how to sync one's files first, and how to quote URLs and lists.
"""

import os
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

import camac_dra
from camac_dra.cluster.ray_internals import saved_address
from camac_dra.config.code_settings import iter_strings
from camac_dra.config.config_file import SHIPPED, read_config_file
from camac_dra.run import COMMANDS, MAIN_JOB, main
from camac_dra.training.evaluation.workers.spreading import is_spread
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.job_paths import mark_as_submitted
from camac_dra.utils.time_limit import duration
from camac_dra.utils.upload.user_code import top_level_module

PROJECT = Path(camac_dra.__file__).resolve().parents[1]
CONFIG_OPTIONS = ("--config", "--scenario")
INPUT_OPTIONS = (*CONFIG_OPTIONS, "--data")


def with_resolved_config(arguments: list[str]) -> list[str]:
    """Return the arguments, with input files resolved against the project's folder if they are only there."""
    return _with_inputs(arguments, _resolve_in_project)


def _resolve_in_project(path: str) -> str:
    in_project = PROJECT / path
    return str(in_project) if not Path(path).exists() and in_project.exists() else path


def _with_inputs(arguments: list[str], change: Callable[[str], str]) -> list[str]:
    """Return the arguments, with ``change`` applied to the value of each of the `INPUT_OPTIONS`."""
    changed = []
    for previous, argument in pairwise(["", *arguments]):
        name, equals, value = argument.partition("=")
        if equals and name in INPUT_OPTIONS:
            changed.append(f"{name}={change(value)}")
        else:
            changed.append(change(argument) if previous in INPUT_OPTIONS else argument)
    return changed


def _words(arguments: list[str]) -> list[str]:
    return [word for argument in arguments for word in argument.split("=", 1)]


def config_file(arguments: list[str]) -> Path | None:
    """Return the configuration file that the arguments name, if it exists."""
    names = [name for option, name in pairwise(_words(arguments)) if option in CONFIG_OPTIONS]
    files = [SHIPPED.get(name, Path(name).expanduser().absolute()) for name in names]
    return next(filter(os.path.isfile, files), None)


def code_folder(arguments: list[str]) -> Path | None:
    """Return the folder with a module that the arguments, their configuration or a trusted run name.

    The configuration's folder comes first, then those around it, the folder in which the run was trained, the
    current one and the project.
    """
    words = _words(arguments)
    config = config_file(arguments)
    runs = _stored_runs(words) if "--trust" in words else {}
    for file in filter(None, [config, *runs]):
        with suppress(ConfigurationError):  # the command reports it
            words += iter_strings(read_config_file(file)[0])
    modules = {top_level_module(word) for word in words} - {None, "camac_dra"}
    around = [folder for folder in (config.parents if config else ()) if folder.is_relative_to(Path.cwd())]
    earlier = [folder for folders in runs.values() for folder in folders]
    for folder in (*around, *reversed(earlier), Path.cwd(), PROJECT):
        if any((folder / f"{name}.py").is_file() or any(folder.glob(f"{name}/*.py")) for name in modules):
            return folder
    return None


def _stored_runs(words: list[str]) -> dict[Path, list[Path]]:
    """Return the folders in which each run among ``words`` was trained, by its configuration file."""
    # This loads torch, which a new run does only after starting its baselines.
    from camac_dra.training.persistence.run_directory import CONFIG, find_run_directory, read_sessions

    runs = filter(None, map(find_run_directory, filter(os.path.isdir, words)))
    return {
        run / CONFIG: [Path(session["folder"]) for session in read_sessions(run) if "folder" in session]
        for run in runs
    }


def prepare_submitted(arguments: list[str]) -> list[str]:
    """Enter the folder of the user's code, say which files are read, and return the arguments for there."""
    host = socket.gethostname()
    if (config := config_file(arguments)) is not None:
        age = duration(max(time.time() - config.stat().st_mtime, 0.0))
        print(f"Configuration: {host}:{config}, last edited {age} ago. To update it, sync first", flush=True)
    folder = code_folder(arguments)
    if folder is None or folder == Path.cwd():
        return arguments
    print(f"Working in {host}:{folder}", flush=True)
    arguments = _with_inputs(arguments, lambda path: os.path.abspath(path) if os.path.exists(path) else path)
    mark_as_submitted(Path(__file__).absolute())
    os.chdir(folder)
    sys.path[0] = str(folder)
    return arguments


def is_submitted() -> bool:
    """Return whether this file runs where ``ray submit`` puts it."""
    return Path(__file__).resolve().parent == Path.cwd() == Path.home().resolve()


def with_cluster(arguments: list[str]) -> list[str]:
    """Return the arguments, adding the running cluster's address if the command takes one and has none."""
    has_address = any(argument.partition("=")[0] == "--address" for argument in arguments)
    address = running_cluster() if _takes_address(arguments) and not has_address else None
    return arguments if address is None else [*arguments, "--address", address]


def _takes_address(arguments: list[str]) -> bool:
    name = arguments[0] if arguments and arguments[0] in COMMANDS else "train"
    if name != "evaluate":
        return "--address" in COMMANDS[name].arguments
    counts = [count for option, count in pairwise(_words(arguments)) if option == "--num_workers"]
    return any(count.isdecimal() and is_spread(int(count)) for count in counts)


def running_cluster() -> str | None:
    """Return the address of this machine's Ray cluster, or None if no cluster responds."""
    address = os.environ.get("RAY_ADDRESS") or saved_address()
    if not address:
        return None
    host, _, port = address.rpartition(":")
    try:
        socket.create_connection((host, int(port)), timeout=5.0).close()
    except OSError, ValueError:
        return None
    return address


if __name__ == "__main__":
    resolved = with_resolved_config(sys.argv[1:] or list(MAIN_JOB))
    sys.argv[1:] = prepare_submitted(resolved) if is_submitted() else resolved  # resuming repeats these
    sys.exit(main(with_cluster(sys.argv[1:])))
