"""A user's project, and stand-ins for the nodes that receive its upload."""

import os
import shutil
import sys
import time
from pathlib import Path

import pytest

from camac_dra.cluster.upload.packing import packed
from camac_dra.config.config_loader import build_config
from camac_dra.utils.upload import local_files, manifest, user_code


class Project:
    """The current folder, with the module ``depot`` in it."""

    def __init__(self, folder, monkeypatch):
        self.folder = folder
        self.work = folder.parent / "node" / "work"
        self._monkeypatch = monkeypatch
        self.write({"depot.py": ""})

    def write(self, files):
        for name, text in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)
        self._monkeypatch.setattr(manifest, "STARTED_NS", time.time_ns())

    def upload(self, options=None, *, factory="depot.Depot", files=()):
        """Unpack the upload as a node does, and return the names of the files in the working directory."""
        problem = {"factory": factory, "factory_options": options or {}, "max_episode_length": 5}
        config = build_config().model_copy(deep=True)
        for name, value in problem.items() if factory else ():
            config = config.with_value(f"environment.{name}", value)
        shutil.rmtree(self.work.parent, ignore_errors=True)
        with packed([config], files) as upload:
            self.runtime_env, self.summary = upload.runtime_env, upload.summary
            shutil.copytree(upload.runtime_env.get("working_dir", self.folder), self.work)
            package = Path(upload.runtime_env["py_modules"][-1])
            self._package = shutil.copytree(package, self.work.with_name(package.name))
        return {file.relative_to(self.work).as_posix() for file in self.work.rglob("[!.]*") if file.is_file()}

    def become_worker(self, *, shared=False, own_files=None):
        """Act as a worker, on a node that shares the driver's disk or has only ``own_files`` on its own."""
        if not shared:
            for name in ("project", "outside"):
                if (folder := self.folder.with_name(name)).exists():
                    folder.rename(folder.with_name(f"drivers_{name}"))
            self.folder.mkdir()
            self.write(own_files or {})
        self._monkeypatch.chdir(self.work)
        self._monkeypatch.setenv("PWD", str(self.work))
        self._monkeypatch.syspath_prepend(self._package.parent)
        local_files.received_upload.cache_clear()


@pytest.fixture
def project(root, tmp_path, monkeypatch):
    # The suite's modules count as installed. Otherwise each upload would examine a thousand files.
    is_installed, repository = user_code._is_installed, f"{root}{os.sep}"
    monkeypatch.setattr(
        user_code, "_is_installed", lambda file: file.startswith(repository) or is_installed(file)
    )
    folder = tmp_path.resolve() / "project"
    folder.mkdir()
    monkeypatch.chdir(folder)
    monkeypatch.syspath_prepend(folder)
    before = set(sys.modules)
    yield Project(folder, monkeypatch)
    local_files.received_upload.cache_clear()
    for name in sys.modules.keys() - before:
        if str(tmp_path) in repr(sys.modules[name]):
            del sys.modules[name]
