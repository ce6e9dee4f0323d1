"""Shared setup for commands: preparing the process, and finding the Ray cluster and the checkpoint."""

from __future__ import annotations

import argparse
import os
import shutil
import sys
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any

from camac_dra import __version__
from camac_dra.cluster.ray_settings import job_address
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema.base import BUILTIN
from camac_dra.training.persistence.stores import check_no_credentials, is_url, working_copy
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.files import atomic_directory
from camac_dra.utils.job_paths import find_earlier_output, is_temporary, persistent_output_path, runs_folder
from camac_dra.utils.machine import permanent_objects
from camac_dra.utils.process_state import preserve_torch

if TYPE_CHECKING:
    from camac_dra.config.schema import Config
    from camac_dra.reporting.progress import Display


def prepare_session(*, quiet: bool) -> Display:
    """Prepare this process to run a command, which imports torch, and return a progress display."""
    os.environ.setdefault("RAY_ENABLE_AUTO_CONNECT", "0")  # Ray must only start explicitly
    os.environ.setdefault("OMP_WAIT_POLICY", "PASSIVE")  # idle threads sleep instead of spinning
    if not quiet:
        sys.stderr.write(f"camac-dra {__version__}: loading torch\n")
    with permanent_objects() if "torch" not in sys.modules else nullcontext():
        from camac_dra.cluster.ray_session import quiet_ray
        from camac_dra.reporting.progress import make_display

    preserve_torch()
    quiet_ray()
    return make_display(quiet=quiet)


def cluster_address(args: argparse.Namespace) -> str | None:
    """Return ``--address``, or else the cluster of the Ray job that this process runs in, if any."""
    return args.address or job_address()


def local_path(path: str) -> str:
    """Return the local path of a run or checkpoint, downloading it first if ``path`` is a URL."""
    if not is_url(path):
        return path if path.startswith(BUILTIN) else find_earlier_output(path)
    from camac_dra.training.persistence.mirror import fetch

    check_no_credentials(path, "--checkpoint")
    folder = working_copy(path, str(runs_folder() / "fetched"))
    fetch(path, folder)
    return str(folder)


def resumable_path(path: str) -> str:
    """Return the `local_path` of a run or checkpoint. A Ray job first copies an uploaded run to its home."""
    from camac_dra.models.run_status import find_run_directory

    path = local_path(path)
    if not is_temporary(path) or (run := find_run_directory(path)) is None:
        return path
    copy = Path(persistent_output_path(os.path.relpath(run)))
    if copy.resolve() != run.resolve():  # the job may have changed to the home folder
        with atomic_directory(copy) as staging:
            shutil.copytree(run, staging, dirs_exist_ok=True)
    return persistent_output_path(path)


def resolve_checkpoint_and_config(
    args: argparse.Namespace, overrides: dict[str, Any]
) -> tuple[Path | None, Config]:
    """Return the checkpoint folder, if any, and the configuration that the options select.

    A checkpoint's saved configuration applies unless ``--config`` or ``--size`` is given.

    Raises:
        ConfigurationError: neither ``--checkpoint`` nor ``--policy`` is given, or the options conflict.
    """
    from camac_dra.models.checkpoint_config import checkpoint_and_config

    if args.action_mode is not None and args.policy is not None:
        raise ConfigurationError(
            f"--action_mode: applies only to trained agents, so it cannot be used with --policy {args.policy}"
        )
    if args.checkpoint is None:
        if args.policy is None and getattr(args, "agent", None) is None:
            raise ConfigurationError(
                "--checkpoint: is required unless --policy is given. Pass --checkpoint to use trained "
                "agents, or --policy to use a heuristic"
            )
        return None, build_config(args.config, overrides, args.size)
    return checkpoint_and_config(
        local_path(args.checkpoint), args.config, overrides, args.size, trust=args.trust
    )
