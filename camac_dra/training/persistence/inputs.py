"""Detects changes to the code and the files that a stored run depends on."""

import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from camac_dra.config.data_files import input_digests, option_digests
from camac_dra.config.schema import Config
from camac_dra.models.checkpoints import FOLDER, checkpoints_in, read_checkpoint
from camac_dra.training.persistence.run_directory import RunDirectory, read_sessions
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.machine import provenance


class OutputWatch:
    """Finds the paths in the options that the run itself writes, such as a simulator's log."""

    def __init__(self, config: Config) -> None:
        """Begin to watch. Call this before any environment is built."""
        self._config = config
        self._before = option_digests(config)
        self._filled = set(filter(_has_content, self._before))

    def written(self) -> set[str]:
        """Return the files and folders that have been created or modified since then."""
        return {path for path, _ in option_digests(self._config).items() - self._before.items()}

    def record(self, run: RunDirectory, *, after_training: bool = False) -> None:
        """Add them to the provenance of ``run``, so that later sessions do not take them for inputs.

        During training, the user may edit the data. So only new or empty paths, and those in a folder of
        outputs, count ``after_training``.
        """
        known = _recorded_outputs(run.path)
        data = {path for path in self._filled if after_training and os.path.dirname(path) not in known}
        if outputs := self.written() - known - data:
            run.add_provenance({**provenance(), "outputs": sorted(outputs)})


def _has_content(path: str) -> bool:
    with suppress(OSError):  # a temporary file
        return os.path.isdir(path) or os.path.getsize(path) > 0
    return False


def _recorded_outputs(run_dir: Path) -> set[str]:
    return {path for session in read_sessions(run_dir) for path in session.get("outputs", ())}


def changed_inputs(run_dir: Path, before: Mapping[str, str], config: Config) -> set[str]:
    """Return the code and the files of ``config`` whose digests differ from the run's, ``before``."""
    changed = {path for path, digest in input_digests(config).items() if before.get(path, digest) != digest}
    return changed - _recorded_outputs(run_dir)


def check_same_inputs(run_dir: Path, config: Config) -> None:
    """Raise `ConfigurationError` if the run in ``run_dir``, if any, was trained with other code or files."""
    for latest in checkpoints_in(run_dir / FOLDER)[-1:]:
        if changed := changed_inputs(run_dir, read_checkpoint(latest).state.get("data", {}), config):
            raise changed_inputs_error(run_dir, changed)


def changed_inputs_error(run_dir: Path, changed: Iterable[str]) -> ConfigurationError:
    """Return the error for a run whose results do not hold for the ``changed`` inputs."""
    return ConfigurationError(
        f"{min(changed)}: has changed since {run_dir} was trained, so its results do not apply. Undo the "
        "change, or start a new run with another --training.name (in tune and benchmark, --output)"
    )
