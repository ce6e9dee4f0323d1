"""The default folders for the results of ``evaluate`` and ``deploy``."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

from camac_dra.models.run_status import find_run_directory
from camac_dra.utils.files import claim_folder, missing_folders, output_errors, remove_empty
from camac_dra.utils.job_paths import is_temporary, runs_folder


def results_folder(checkpoint: Path | None) -> Path:
    """Return the run that saved ``checkpoint``, or ``runs`` if there is none that outlives this process."""
    run = None if checkpoint is None or is_temporary(checkpoint) else find_run_directory(checkpoint)
    return run or runs_folder()


@contextmanager
def timestamped_folder(checkpoint: Path | None, prefix: str) -> Iterator[Path]:
    """Yield a new folder in the `results_folder`, for this caller alone. It is removed if it stays empty."""
    parent = results_folder(checkpoint)
    created = missing_folders(parent)
    with output_errors(parent):
        folder = claim_folder(parent / f"{prefix}_{datetime.now():%Y%m%d_%H%M%S}")
    try:
        yield folder
    finally:
        remove_empty([folder, *created])
