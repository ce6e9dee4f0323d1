"""The shell command that continues a run."""

import re
from collections.abc import Sequence

from camac_dra.cluster.ray_settings import job_address
from camac_dra.config.command_line import module_command
from camac_dra.config.schema import TrainingConfig

_CLUSTER_OPTION = re.compile(
    r" --(training\.)?(address|num_workers|min_workers|num_learners|num_gpus)[ =]\S+"
)


def resume_command(arguments: Sequence[object], address: str | None) -> str:
    """Return the command with these ``arguments``, on the cluster at ``address`` unless they name one.

    A Ray job's own cluster is ``auto``, which works on its head and in a later job on any cluster.
    """
    if address is not None and not any(str(word).partition("=")[0] == "--address" for word in arguments):
        arguments = [*arguments, "--address", "auto" if address == job_address() else address]
    return module_command("camac_dra.run", *arguments)


def with_setting(command: str, setting: str, value: object) -> str:
    """Return a `resume_command` in which a number replaces any earlier value of ``setting``."""
    return re.sub(rf" --{re.escape(setting)}[ =]\S+", "", command) + f" --{setting} {value}"


def without_cluster(command: str, training: TrainingConfig) -> str:
    """Return a `resume_command` that trains in the main process alone."""
    command = _CLUSTER_OPTION.sub("", command)
    command += " --num_workers 0" * bool(training.num_workers)
    command += " --training.min_workers null" * bool(training.min_workers)
    command += " --training.num_learners 0" * bool(training.num_learners)
    command += " --num_gpus 0" * bool(training.num_gpus)
    return command
