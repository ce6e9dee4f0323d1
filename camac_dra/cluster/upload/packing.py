"""Temporary copies of a run's files, which Ray's runtime environment uploads."""

import glob
import os
import pickle
import shutil
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from camac_dra.cluster.upload.layout import Layout
from camac_dra.cluster.upload.named_paths import data_target, find_paths, is_input, locate_paths
from camac_dra.cluster.upload.selection import Selection, is_private, select_files, size_text
from camac_dra.config.code_settings import find_code_settings, iter_strings
from camac_dra.config.config_loader import import_callable
from camac_dra.config.data_files import data_files
from camac_dra.config.schema import Config
from camac_dra.utils.errors import CamacError, counted, format_some_names
from camac_dra.utils.files import output_errors
from camac_dra.utils.imports import CODE_SETTINGS
from camac_dra.utils.job_paths import job_environment
from camac_dra.utils.upload.manifest import FILE, PACKAGE, Manifest, Original
from camac_dra.utils.upload.texts import possible_paths
from camac_dra.utils.upload.user_code import OWN_PACKAGE, find_user_code, source_digest, top_level_module

_SECTIONS = {"environment", "model", "coordination"}  # whose paths a worker may read
# Ray reuses a directory with equal contents, in which an earlier run has left its outputs.
_STAMP = ".upload_time"


@dataclass(frozen=True)
class Packed:
    """An upload.

    Attributes:
        runtime_env: the fields for `ray.init`. They include and replace those of the current Ray job.
        summary: what is sent and what is not, for the user.
    """

    runtime_env: dict[str, Any]
    summary: str


@contextmanager
def packed(
    configs: Sequence[Config] = (), files: Iterable[str] = (), names: Sequence[str] = ()
) -> Iterator[Packed]:
    """Prepare the upload for running ``configs``, with further data ``files``. It lasts until the block ends.

    The current folder becomes the workers' working directory. It is uploaded whole if it holds the user's
    code and not the home folder. Otherwise only that code and the files that the settings name are. ``names``
    are dotted paths of further code.

    Raises:
        ConfigurationError: the files are too large, or the settings name the whole home folder.
        OutputError: the copies cannot be written.
    """
    created_ns = time.time_ns()
    for config in configs:
        _import_named_code(config)
    code = find_user_code([*names, *iter_strings([find_code_settings(config) for config in configs])])
    layout = Layout.of(code)
    data = find_paths([*files, *(file for config in configs for file in data_files(config))])
    settings = [config.model_dump(include=_SECTIONS) for config in configs]
    paths = find_paths(possible_paths(settings)) | data
    wanted = layout.whole | {path for text, path in paths.items() if is_input(text)}
    selection = select_files([] if layout.is_jobs else layout.targets, code.paths, wanted, {*data.values()})
    manifest = Manifest(
        created_ns,
        locate_paths(paths, layout, selection),
        _originals(layout, selection),
        {str(root): str(layout.targets_of(root)[0]) for root in code.import_roots},
        {module: source_digest(module) for module in code.installed},
        selection.describe_omitted(),
    )
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        with output_errors(folder):
            _copy(selection, layout, folder)
            (folder / PACKAGE / FILE).write_bytes(pickle.dumps(manifest))
            (folder / "work" / _STAMP).write_text(str(created_ns))
        yield Packed(_runtime_env(folder, layout, manifest), _summary(layout, selection, manifest))


def _import_named_code(config: Config) -> None:
    """Import the trusted code that ``config`` names: only imported modules leave an ignored folder."""
    for setting in CODE_SETTINGS:
        for path in filter(top_level_module, iter_strings(config.value_at(setting))):
            with suppress(CamacError):  # it is reported where the code is needed
                import_callable(path, setting)


def _originals(layout: Layout, selection: Selection) -> list[Original]:
    """Return the folders and links that a node must share with the driver to do without the upload."""
    if layout.is_jobs:
        return []
    inner = [*selection.folders - layout.targets.keys(), *filter(Path.is_symlink, selection.files)]
    return [*map(Original.marked, layout.targets), *map(Original.of, inner)]


def _copy(selection: Selection, layout: Layout, destination: Path) -> None:
    """Copy the selection into the subfolders ``work`` and `PACKAGE` of ``destination``."""
    work = destination / "work"
    copies = [(file, work / target) for file in selection.files for target in layout.targets_of(file)]
    copies += [(file, destination / data_target(file)) for file in selection.data]
    folders = [work / target for folder in selection.folders for target in layout.targets_of(folder)]
    for folder in (work, destination / PACKAGE, *folders, *(copy.parent for _, copy in copies)):
        folder.mkdir(parents=True, exist_ok=True)
    for file, copy in copies:
        shutil.copy(file, copy)


def _runtime_env(folder: Path, layout: Layout, manifest: Manifest) -> dict[str, Any]:
    job = job_environment() or {}
    runtime_env: dict[str, Any] = {
        "py_modules": [*job.get("py_modules", ()), str(OWN_PACKAGE), str(folder / PACKAGE)],
        "excludes": ["*.pyc", *_private_in_package()],  # not __pycache__, so that nodes reuse Numba's cache
    }
    if not layout.is_jobs:
        runtime_env["working_dir"] = str(folder / "work")
    # For the user's own tasks, which may not import this package. Python starts in the working directory.
    if import_path := [entry for entry in manifest.import_roots.values() if entry != "."]:
        jobs_path = job.get("env_vars", {}).get("PYTHONPATH")
        runtime_env["env_vars"] = {"PYTHONPATH": os.pathsep.join(filter(None, [*import_path, jobs_path]))}
    return runtime_env


def _private_in_package() -> list[str]:
    """Return patterns for the credentials that a user keeps in this package, which Ray uploads in place."""
    paths = (
        path for path in OWN_PACKAGE.rglob("*") if path.suffix != ".py" and "__pycache__" not in path.parts
    )
    return [f"/{glob.escape(path.relative_to(OWN_PACKAGE).as_posix())}" for path in paths if is_private(path)]


def _summary(layout: Layout, selection: Selection, manifest: Manifest) -> str:
    parts = ["camac-dra", *["the job's folder"] * layout.is_jobs]
    for folder in layout.targets:
        if sizes := {file: size for file, size in selection.files.items() if file.is_relative_to(folder)}:
            names = format_some_names(str(file.relative_to(folder)) for file in sizes)
            count = counted(len(sizes), "file")
            parts.append(f"{count} of {folder} ({size_text(sum(sizes.values()))}: {names})")
    parts += [f"{file} ({size_text(size)})" for file, size in selection.data.items()]
    compared = {named.compared or "" for named in manifest.paths.values()}
    absolute = sorted(path for path in compared if os.path.isabs(os.path.expanduser(path)))
    lines = [f"Uploaded {', '.join(parts)}", *manifest.omitted]
    if names := format_some_names([*absolute, *sorted(manifest.installed)]):
        lines.append(f"Not uploaded, but compared with each node's own copy: {names}")
    return "\n".join(lines)
