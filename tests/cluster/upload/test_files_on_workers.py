"""A worker reads the driver's files, or fails."""

import glob
import time
from pathlib import Path

import pytest

from camac_dra.config.code_settings import stored_config
from camac_dra.config.config_loader import build_config, import_callable
from camac_dra.environment.dynamics_api import dynamics_class
from camac_dra.environment.third_party.factory import ThirdPartyFactory
from camac_dra.models.factory import make_actor
from camac_dra.training.environments import check_training_setup
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.upload import manifest
from camac_dra.utils.upload.local_files import Severity, differences, local_copy, with_local_paths


def read(path):
    return Path(path).expanduser().read_text()


@pytest.mark.parametrize(
    "form", ["{}/data/fee.txt", "data/fee.txt", "../project/data/fee.txt", "~/data/fee.txt"]
)
def test_named_file_in_the_folder_is_read_from_the_upload(project, monkeypatch, form):
    monkeypatch.setenv("HOME", str(project.folder))
    project.write({"data/fee.txt": "new"})
    path = form.format(project.folder)
    project.upload({"file": path})
    project.become_worker(own_files={"data/fee.txt": "stale"})
    assert read(local_copy(path)) == "new"
    assert differences() == []


@pytest.mark.parametrize("shared", [False, True])
def test_data_file_is_found_after_a_change_of_folder(project, monkeypatch, tmp_path, shared):
    project.write({"demand.csv": "new"})
    project.upload(files=["demand.csv"])
    project.become_worker(shared=shared, own_files={"demand.csv": "stale"})
    assert differences() == []
    monkeypatch.chdir(tmp_path)  # as Ray Tune does for each trial
    assert read(local_copy("demand.csv")) == "new"


def test_folders_patterns_and_nested_options_are_read_from_the_upload(project):
    project.write({"data/fee.txt": "new"})
    data = project.folder / "data"
    options = {
        "folder": f"{data}/",
        "days": ({"a": [data / "fee.txt"]},),
        "all": f"{data}/*.txt",
        "n": "data",
    }
    project.upload(options)
    project.become_worker(own_files={"data/fee.txt": "stale"})
    local = with_local_paths(options)
    assert read(local["folder"] + "fee.txt") == "new"
    assert local["days"][0]["a"][0].read_text() == "new"
    assert list(map(read, glob.glob(local["all"]))) == ["new"]
    assert local["n"] == "data"


def test_factories_and_scenarios_get_the_local_paths(project):
    code = """
from pathlib import Path
from camac_dra.environment.dynamics_api import Dynamics

def Depot(file):
    return Path(file).read_text()

class Yard(Dynamics):
    class Settings(Dynamics.Settings):
        file: str
"""
    project.write({"depot.py": code, "fee.txt": "new"})
    options = {"file": str(project.folder / "fee.txt")}
    problem = build_config().environment.with_value("dynamics.kind", "depot.Yard")
    problem = problem.with_value("dynamics.options", options)
    project.upload(options)
    scenario = dynamics_class(problem)
    project.become_worker(own_files={"fee.txt": "stale"})
    assert ThirdPartyFactory("depot.Depot", options).make() == "new"
    assert read(scenario.options_of(problem).file) == "new"


@pytest.mark.slow
@pytest.mark.parametrize("name", ["../outside/fee.txt", "ignored.txt", ".hidden/fee.txt", "runs/fee.txt"])
@pytest.mark.parametrize("is_absolute", [False, True])
@pytest.mark.parametrize(("own", "problem"), [("new", None), ("stale", "differs from"), (None, "is missing")])
def test_named_file_outside_the_upload_is_compared(project, name, is_absolute, own, problem):
    project.write({name: "new", ".gitignore": "ignored.txt"})
    absolute = str((project.folder / name).resolve())
    path = absolute if is_absolute else name
    assert project.upload({"files": [path]}) == {"depot.py"}
    assert f"compared with each node's own copy: {absolute!r}" in project.summary
    project.become_worker(own_files=own and {name: own})
    if problem is None:
        assert (differences(), read(local_copy(path))) == ([], "new")
    else:
        assert [each.severity for each in differences()] == [Severity.ERROR if own else Severity.ERROR_ON_USE]
        with pytest.raises(ConfigurationError, match=f"On .*: {absolute} {problem}"):
            local_copy(path)


@pytest.mark.parametrize("name", ["../outside", "data"])
def test_named_folder_that_is_not_uploaded_whole_is_compared(project, name):
    project.write({f"{name}/a.csv": "new", f"{name}/b.txt": "", ".gitignore": "*.csv"})
    path = str((project.folder / name).resolve())
    project.upload({"folder": path})
    project.become_worker(own_files={f"{name}/a.csv": "stale", f"{name}/b.txt": ""})
    with pytest.raises(ConfigurationError, match=f"{path}/a.csv differs from the driver's file"):
        local_copy(path)


@pytest.mark.parametrize("own", [{"../outside/2.csv": ""}, {}])
def test_folder_without_a_file_in_common_is_refused(project, own):
    project.write({"../outside/1.csv": ""})
    path = str(project.folder.with_name("outside"))
    project.upload({"days": path})
    project.become_worker(own_files=own)
    with pytest.raises(ConfigurationError, match=r"only one of the two has '1\.csv'"):
        local_copy(path)


def test_empty_folder_and_the_folder_of_runs_count_as_outputs(project):
    project.write({"runs/1.log": ""})
    (logs := project.folder.with_name("outside")).mkdir()
    project.upload({"logs": [str(logs), "runs"]})
    project.become_worker(own_files={"../outside/2.log": ""})
    assert [each.severity for each in differences()] == [Severity.WARNING] * 2
    assert with_local_paths([str(logs), "runs"]) == [str(logs), "runs"]


def test_folder_with_too_many_files_gives_a_warning(project, monkeypatch):
    monkeypatch.setattr(manifest, "MAX_COMPARED_FILES", 0)
    project.write({"../outside/1.log": ""})
    path = str(project.folder.with_name("outside"))
    project.upload({"logs": path})
    project.become_worker(own_files={"../outside/2.log": ""})
    (difference,) = differences()
    assert "exceeds" in difference.text
    assert local_copy(path) == path


@pytest.mark.parametrize("text", ["days", "days/"])
@pytest.mark.parametrize(
    "left_out", [{".gitignore": "2.csv"}, {"days/env/pyvenv.cfg": ""}, {"days/a_key/a": ""}]
)
def test_worker_never_reads_a_part_of_a_named_folder(project, text, left_out):
    project.write({"days/1.csv": "", "days/2.csv": "", **left_out})
    project.upload({"folder": text})
    project.become_worker(own_files={"days/1.csv": ""})
    with pytest.raises(ConfigurationError, match="days differs from the driver's folder"):
        local_copy(text)


def test_file_that_the_driver_has_written_to_counts_as_an_output(project, monkeypatch):
    project.write({"../outside/events.log": "of the driver"})
    monkeypatch.setattr(manifest, "STARTED_NS", 0)
    path = str(project.folder.with_name("outside") / "events.log")
    project.upload({"log": path})
    project.become_worker(own_files={path: "of an earlier worker"})
    (difference,) = differences()
    assert "counts as an output" in difference.text
    assert local_copy(path) == path


def test_folder_on_a_cloned_disk_does_not_pass_for_the_drivers(tmp_path):
    clone = manifest.Original.of(tmp_path)
    modified_ns = tmp_path.stat().st_mtime_ns
    time.sleep(0.02)  # a tick of the kernel's clock
    assert manifest.Original.marked(tmp_path).changed_ns > clone.changed_ns
    assert tmp_path.stat().st_mtime_ns == modified_ns


def test_network_gets_the_local_paths(project):
    code = """
from pathlib import Path
from tests.rllib.small import Wide

class Network(Wide):
    def __init__(self, input_size, output_size, file):
        super().__init__(input_size, output_size)
        Path("read.txt").write_text(Path(file).read_text())
"""
    project.write({"depot.py": code, "fee.txt": "new"})
    options = {"file": str(project.folder / "fee.txt")}
    config = build_config(None, {"model.type": "depot.Network", "model.options": options})
    team = check_training_setup(config)
    project.upload(options)
    project.become_worker(own_files={"fee.txt": "stale"})
    make_actor(config, team)
    assert read("read.txt") == "new"


def test_shared_disk_keeps_outputs_in_place_and_gives_what_stayed_behind(project):
    project.write({"events.log": "", "../outside/events.log": "", "big/a.csv": "1", ".gitignore": "big"})
    project.write({"../outside/b.csv": "1", "depot.py": "def Depot(): pass"})
    logs = [str(project.folder / "events.log"), str(project.folder.with_name("outside") / "events.log")]
    project.upload({"logs": logs})
    project.become_worker(shared=True)
    assert with_local_paths(logs) == logs
    assert read("big/a.csv") == read("../outside/b.csv") == "1"
    assert import_callable("depot.Depot", "environment.factory").__code__.co_filename.startswith(
        str(project.folder)
    )


def test_own_copy_of_what_stayed_behind_is_never_read(project):
    project.write({"big/a.csv": "new", ".gitignore": "big"})
    project.upload()
    project.become_worker(own_files={"big/a.csv": "stale"})
    assert differences() == []
    assert not Path("big").exists()


def test_shared_folder_with_a_link_to_a_nodes_own_disk_is_not_used(project):
    project.write({"../outside/a.csv": "new"})
    Path("data").symlink_to("../outside")
    project.upload()
    Path("../outside").rename("../drivers_outside")
    project.write({"../outside/a.csv": "stale"})
    project.become_worker(shared=True)
    assert differences() == []
    assert read("data/a.csv") == "new"


def test_workers_import_in_the_drivers_order(project, monkeypatch):
    project.write({"v2/yard.py": "def Yard(): return 2", "yard.py": "def Yard(): return 1"})
    monkeypatch.syspath_prepend(project.folder / "v2")
    project.upload(factory="yard.Yard")
    project.become_worker()
    monkeypatch.syspath_prepend(project.work)  # as Ray does
    assert import_callable("yard.Yard", "environment.factory")() == 2


def test_keys_local_urls_and_linked_subfolders_are_compared(project):
    project.write({"../outside/store/fee.txt": "new", "../outside/days/a": ""})
    outside = project.folder.with_name("outside")
    (outside / "days" / "current").symlink_to("../store")
    cases = [{f"{outside}/store/fee.txt": 1}, f"sqlite:///{outside}/store/fee.txt", f"{outside}/days"]
    project.upload({"cases": cases})
    project.become_worker(own_files={"../outside/store/fee.txt": "stale", "../outside/days/a": ""})
    (outside / "days" / "current").symlink_to("../store")
    for case in cases:
        with pytest.raises(ConfigurationError, match=r"fee\.txt differs from the driver's file"):
            with_local_paths(case)


def test_only_the_original_counts_as_shared(tmp_path):
    now = manifest.Original.of(tmp_path)
    before = manifest.Original(now.path, now.inode, now.changed_ns - 10)
    assert before.is_shared(since_ns=now.changed_ns - 5), "an output that this run has written to"
    assert not before.is_shared(since_ns=now.changed_ns + 5), "a cloned disk, edited before the run"
    assert not manifest.Original(now.path, now.inode + 1, now.changed_ns).is_shared(since_ns=0)


@pytest.mark.parametrize("own", ["FEE = 1", "FEE = 3"])
def test_installed_simulator_is_compared(project, monkeypatch, own):
    files = {"../outside/site-packages/yard/__init__.py": "Yard = dict"}
    project.write(files | {"../outside/site-packages/yard/fees.py": "FEE = 1"})
    monkeypatch.syspath_prepend(project.folder.with_name("outside") / "site-packages")
    assert project.upload(factory="yard.Yard") == set()
    project.become_worker(own_files=files | {"../outside/site-packages/yard/fees.py": own})
    if own == "FEE = 1":
        assert import_callable("yard.Yard", "environment.factory") is dict
    else:
        with pytest.raises(ConfigurationError, match="the installed yard differs from the driver's"):
            import_callable("yard.Yard", "environment.factory")


def test_path_that_a_ray_job_has_stored_leads_into_the_current_folder(project):
    earlier = "/tmp/ray/session_1/runtime_resources/working_dir_files/_ray_pkg_1"
    options = {"a": f"{earlier}/fee.txt", "b": f"{earlier}/absent/b", "c": "/data/c"}
    stored = {"environment": {"factory": "depot.Depot", "factory_options": options, "max_episode_length": 5}}
    config = stored_config(stored)
    assert config.environment.factory_options == options | {"a": str(project.folder / "fee.txt")}
