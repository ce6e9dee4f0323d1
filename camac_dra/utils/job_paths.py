"""The meaning of a relative path in a Ray job (``ray job submit``, RayJob).

A job with a working directory runs in a temporary copy of the uploaded folder. Its outputs therefore go below
the home folder, where later jobs find them. So do those of a command that ``ray submit`` runs in the head's
copy of the user's folder. In any other process, paths are left as they are.
"""

import json
import logging
import os
import re
from pathlib import Path
from typing import Any

JOB_CONFIG_VARIABLE = "RAY_JOB_CONFIG_JSON_ENV_VAR"  # set for the entry point of a Ray job
_JOB_COPIES = "working_dir_files"  # Ray unpacks a job's working directory into a folder of this name
_SCRIPT_VARIABLE = "CAMAC_DRA_SUBMITTED_SCRIPT"  # set by `mark_as_submitted`, for child processes too

logger = logging.getLogger(__name__)


def job_environment() -> dict[str, Any] | None:
    """Return the runtime environment of the current Ray job, or None outside a job."""
    text = os.environ.get(JOB_CONFIG_VARIABLE)
    return None if text is None else json.loads(text).get("runtime_env") or {}


def mark_as_submitted(script: Path) -> None:
    """Record that ``script`` has left the home folder for the user's, so outputs must go back there."""
    os.environ[_SCRIPT_VARIABLE] = str(script)


def submitted_script() -> str | None:
    """Return the script of `mark_as_submitted`, through which later commands must run too, or None."""
    return os.environ.get(_SCRIPT_VARIABLE)


def _is_job_with_folder() -> bool:
    return "working_dir" in (job_environment() or {})


def is_temporary(path: str | os.PathLike[str]) -> bool:
    """Return whether ``path`` is relative to a job's temporary folder. A URL is not."""
    is_relative = not os.path.isabs(path) and "://" not in os.fspath(path)
    return is_relative and (_is_job_with_folder() or submitted_script() is not None)


def persistent_output_path(path: str) -> str:
    """Return where to write ``path``, so that it outlives a job."""
    return str(Path.home() / path) if is_temporary(path) else path


def job_folder() -> Path | None:
    """Return the working directory of this process's Ray job, if the current folder is in it."""
    here = Path.cwd()
    copies = (folder for folder in (here, *here.parents) if folder.parent.name == _JOB_COPIES)
    return next(copies, None) if _is_job_with_folder() else None


def relocated_job_path(path: str) -> str:
    """Return where a path in an earlier job's temporary folder is now: in this job's, or the current one."""
    match = re.fullmatch(rf"/.*/{_JOB_COPIES}/[^/]+/(.+)", path)
    if match is None:
        return path
    moved = os.path.join(job_folder() or Path.cwd(), match[1])
    return moved if os.path.isdir(os.path.dirname(moved)) else path


def runs_folder() -> Path:
    """Return the folder for outputs whose location the user has not chosen."""
    return Path(persistent_output_path("runs"))


def find_earlier_output(path: str) -> str:
    """Return where to read a run or checkpoint, which an earlier job wrote or this job uploaded.

    If both exist, the earlier job's is used, with a warning: the uploaded one is usually an old download.
    """
    persistent = persistent_output_path(path)
    if not os.path.exists(path):
        return persistent
    if not os.path.exists(persistent) or os.path.samefile(path, persistent):
        return path
    logger.warning("Using %s, not the uploaded %s. To use the uploaded one, rename it", persistent, path)
    return persistent
