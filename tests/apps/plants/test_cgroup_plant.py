"""Tests for `CgroupPlant`, on imitation cgroup files and, if available, on real control groups."""

import errno
import os
import shutil
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import numpy as np
import pytest

from camac_dra import run
from camac_dra.apps.plants import CgroupPlant, cgroups
from camac_dra.utils.errors import ConfigurationError, PlantError
from tests.apps.plants.cgroup_day import Groups, cgroup_root
from tests.apps.plants.plant_day import children_of
from tests.coordination.small_plants import problem
from tests.real_kubernetes import eventually

GIB = 2**30
EXISTING_LIMIT = "25000 50000"  # half a core
KILLED = """
import os, signal, sys
import numpy as np
from camac_dra.apps.plants import CgroupPlant
from tests.apps.plants.plant_day import children_of
from tests.coordination.small_plants import problem
plant = CgroupPlant(sys.argv[1], problem(cpu=2.0), 1.0)
plant.actuate(np.full((2, 1), 0.25))
(guard,) = children_of(os.getpid())
os.kill(guard, int(sys.argv[2]))
os.kill(os.getpid(), signal.SIGKILL)
"""


def write_files(group: Path, **files: object) -> None:
    for name, text in files.items():
        (group / name.replace("_", ".")).write_text(f"{text}\n")


def pressure(seconds: float) -> str:
    return f"some avg10=0.00 avg60=0.00 avg300=0.00 total={seconds * 1e6:.0f}\nfull avg10=0.00 total=0"


def limits(folder: Path, file: str = "cpu.max") -> list[str]:
    return [(folder / name / file).read_text().strip() for name in ("search", "ads")]


@pytest.fixture
def groups(tmp_path: Path) -> Path:
    """Return a folder with the files of two control groups, each of which holds 1 GiB."""
    for name in ("search", "ads"):
        (group := tmp_path / name).mkdir()
        write_files(
            group, cpu_max="max 100000", cpu_stat="usage_usec 0\nthrottled_usec 0", cpu_pressure=pressure(0)
        )
        write_files(group, memory_high="max", memory_current=GIB, memory_stat="inactive_file 0")
        write_files(group, memory_events="high 0", memory_pressure=pressure(0))
    return tmp_path


def kill_deploy(groups: Path, root: Path, signal_to_guard: int) -> None:
    command = [sys.executable, "-c", KILLED, str(groups), str(int(signal_to_guard))]
    killed = subprocess.run(command, cwd=root, capture_output=True, text=True, timeout=120)
    assert killed.returncode == -signal.SIGKILL, killed.stderr


@pytest.mark.slow
def test_limits_are_written_in_the_kernel_format(groups: Path) -> None:
    plant = CgroupPlant(str(groups), problem(cpu=2.0, memory=4.0), 0.01)
    plant.actuate(np.array([[1.5, 2.0], [0.0, 0.0]]))
    assert limits(groups) == ["150000 100000", "1000 100000"]
    assert limits(groups, "memory.high") == [str(2 * GIB), str(GIB // 32)]
    plant.close()
    assert (limits(groups), limits(groups, "memory.high")) == (["max 100000"] * 2, ["max"] * 2)
    with pytest.raises(PlantError, match="the plant is closed"):
        plant.actuate(np.ones((2, 2)))
    with pytest.raises(
        ConfigurationError, match=r"search/search/cpu\.max does not exist\. Create the control group"
    ):
        CgroupPlant(str(groups / "search"), problem(cpu=2.0), 1.0)


@pytest.mark.slow
def test_plant_respects_and_restores_a_preexisting_cgroup_limit(groups: Path, caplog) -> None:
    write_files(groups / "ads", cpu_max=EXISTING_LIMIT)
    plant = CgroupPlant(str(groups), problem(cpu=2.0), 0.01)
    assert "ads/cpu.max already limits cpu to 0.5" in caplog.text
    write_files(groups / "ads", cpu_stat=f"usage_usec 0\nthrottled_usec {10**12}")
    assert plant.measure().demand[1] == 0.5
    plant.actuate(np.ones((2, 1)))
    assert limits(groups) == ["100000 100000", EXISTING_LIMIT]
    plant.actuate(np.full((2, 1), 0.1))
    plant.close()
    assert limits(groups) == ["max 100000", EXISTING_LIMIT]
    assert os.listxattr(groups / "ads") == []


def test_shadow_mode_changes_nothing(groups: Path) -> None:
    before = {path: path.stat().st_ctime_ns for path in groups.rglob("*")}
    plant = CgroupPlant(str(groups), problem(cpu=2.0, memory=4.0), 0.01)
    plant.watch()
    plant.close()
    assert {path: path.stat().st_ctime_ns for path in groups.rglob("*")} == before


@pytest.mark.slow
def test_deleted_group_does_not_affect_the_others(groups: Path) -> None:
    plant = CgroupPlant(str(groups), problem(cpu=2.0, memory=4.0), 0.01)
    plant.actuate(np.ones((2, 2)))
    shutil.rmtree(groups / "search")
    assert plant.measure().demand[0].tolist() == [0.0, 0.0]
    plant.actuate(np.full((2, 2), 1.5))
    assert (groups / "ads" / "cpu.max").read_text() == "150000 100000"
    plant.close()
    assert (groups / "ads" / "cpu.max").read_text() == "max 100000"


def test_memory_demand_grows_only_when_the_group_is_stalled_by_its_own_limit(groups: Path) -> None:
    plant = CgroupPlant(str(groups), problem(memory=8.0), 0.01)
    write_files(
        groups / "search",
        memory_current=4 * GIB,
        memory_stat=f"inactive_file {3 * GIB}",
        memory_events="high 9",
    )
    write_files(
        groups / "ads", memory_pressure=pressure(1e6)
    )  # the machine is short of memory, not the group
    assert plant.measure().demand[:, 0] == pytest.approx([1.1, 1.1])
    write_files(groups / "ads", memory_pressure=pressure(2e6), memory_events="high 9")
    assert plant.measure().demand[:, 0] == pytest.approx([1.1, 2.1])


@pytest.mark.slow
def test_memory_is_reassigned_only_after_its_current_group_frees_it(groups: Path) -> None:
    write_files(groups / "search", memory_current=3 * GIB)
    plant = CgroupPlant(str(groups), problem(memory=4.0), 0.01)
    plant.actuate(np.array([[3.0], [1.0]]))
    plant.actuate(np.array([[2.0], [2.0]]))
    assert limits(groups, "memory.high") == [str(2 * GIB), str(GIB)]
    write_files(groups / "search", memory_current=2 * GIB)
    plant.actuate(np.array([[2.0], [2.0]]))
    assert limits(groups, "memory.high") == [str(2 * GIB)] * 2
    plant.close()


@pytest.mark.slow
def test_initial_limits_account_for_memory_already_in_use(groups: Path) -> None:
    write_files(groups / "search", memory_current=3 * GIB)
    plant = CgroupPlant(str(groups), problem(memory=4.0), 0.01)
    plant.actuate(np.array([[2.0], [2.0]]))
    assert limits(groups, "memory.high") == [str(2 * GIB), str(GIB)]
    plant.close()


def test_demand_is_estimated_without_pressure_information(
    groups: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    read = Path.read_text

    def kernel(path: Path) -> str:  # psi_show() in kernel/sched/psi.c
        if path.suffix == ".pressure":
            raise OSError(errno.EOPNOTSUPP, "Operation not supported")
        return read(path)

    monkeypatch.setattr(Path, "read_text", kernel)
    plant = CgroupPlant(str(groups), problem(cpu=2.0, memory=4.0), 0.01)
    write_files(groups / "ads", memory_events="high 9", cpu_stat="usage_usec 0\nthrottled_usec 900000000")
    demand = plant.measure().demand
    assert demand[:, 1] == pytest.approx([1.1, 1.35])
    assert demand[0, 0] == 0.01 < demand[1, 0]


@pytest.mark.slow
def test_guard_process_survives_sigterm_and_restores_the_limits(groups: Path, root: Path) -> None:
    write_files(groups / "ads", cpu_max=EXISTING_LIMIT)
    kill_deploy(groups, root, signal.SIGTERM)
    eventually(lambda: limits(groups) == ["max 100000", EXISTING_LIMIT])


@pytest.mark.slow
def test_guard_process_imports_nothing_from_the_working_directory(groups: Path, root: Path) -> None:
    (groups / "selectors.py").write_text("raise SystemExit")
    command = [sys.executable, "-P", "-c", KILLED, str(groups), "0"]
    variables = {**os.environ, "PYTHONPATH": str(root)}
    assert subprocess.run(command, cwd=groups, env=variables, timeout=120).returncode == -signal.SIGKILL
    eventually(lambda: limits(groups) == ["max 100000"] * 2)


@pytest.mark.slow
@pytest.mark.parametrize("then", ["clean", "deploy"])
def test_limits_are_restored_even_after_the_guard_is_killed(
    groups: Path, root: Path, then: str, capsys
) -> None:
    write_files(groups / "ads", cpu_max=EXISTING_LIMIT)
    kill_deploy(groups, root, signal.SIGKILL)
    assert limits(groups) == ["25000 100000"] * 2
    if then == "clean":
        assert run.main(["clean", "--plant", f"cgroups:{groups}"]) == 0
        assert f"{groups / 'ads'}, {groups / 'search'}" in capsys.readouterr().out
    else:
        plant = CgroupPlant(str(groups), problem(cpu=2.0), 0.01)
        plant.actuate(np.ones((2, 1)))
        assert limits(groups)[0] == "100000 100000"
        plant.close()
    assert limits(groups) == ["max 100000", EXISTING_LIMIT]
    assert run.main(["clean", "--plant", f"cgroups:{groups}"]) == 0
    assert capsys.readouterr().out == "Nothing to remove\n"


@pytest.mark.slow
def test_a_second_deployment_is_refused_until_the_first_has_stopped(groups: Path) -> None:
    first, second = (CgroupPlant(str(groups), problem(cpu=2.0), 0.01) for _ in range(2))
    first.actuate(np.full((2, 1), 0.5))
    with pytest.raises(PlantError, match="search: another `deploy` sets this control group's limits"):
        second.actuate(np.ones((2, 1)))
    first.actuate(np.full((2, 1), 0.25))
    assert limits(groups) == ["25000 100000"] * 2
    first.close()
    second.actuate(np.ones((2, 1)))
    assert limits(groups) == ["100000 100000"] * 2
    second.close()
    assert limits(groups) == ["max 100000"] * 2


@pytest.fixture
def home_without_xattrs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Refuse extended attributes, and return a home folder that does not exist yet."""

    def refuse(*_: object) -> None:
        raise OSError(errno.EOPNOTSUPP, "Operation not supported")

    monkeypatch.setattr(os, "setxattr", refuse)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    return tmp_path / "home"


@pytest.mark.slow
@pytest.mark.parametrize("then", ["close", "clean"])
def test_limits_are_restored_without_extended_attributes(
    groups: Path, home_without_xattrs, then: str
) -> None:
    write_files(groups / "ads", cpu_max=EXISTING_LIMIT)
    before = set(children_of(os.getpid()))
    with closing(CgroupPlant(str(groups), problem(cpu=2.0), 0.01)) as plant:
        plant.actuate(np.full((2, 1), 0.25))
        if then == "clean":
            assert run.main(["clean", "--plant", f"cgroups:{groups}"]) == 0
        else:
            plant.close()
        assert limits(groups) == ["max 100000", EXISTING_LIMIT]
    assert list(home_without_xattrs.rglob("*.json")) == []
    assert set(children_of(os.getpid())) <= before, "the guard has ended"


@pytest.mark.slow
def test_no_limit_is_set_if_the_original_ones_cannot_be_saved(groups: Path, home_without_xattrs) -> None:
    home_without_xattrs.touch()
    with closing(CgroupPlant(str(groups), problem(cpu=2.0), 0.01)) as plant:
        with pytest.raises(PlantError, match="its original limits cannot be saved"):
            plant.actuate(np.ones((2, 1)))
        assert limits(groups) == ["max 100000"] * 2


def test_no_limit_is_set_if_any_limit_file_is_read_only(groups: Path, monkeypatch) -> None:
    monkeypatch.setattr(os, "access", lambda path, _: path.parent.name != "ads")  # tests may run as root
    with pytest.raises(PlantError, match=r"ads/cpu\.max: is not writable"):
        CgroupPlant(str(groups), problem(cpu=2.0), 0.01).actuate(np.ones((2, 1)))
    assert limits(groups) == ["max 100000"] * 2


@pytest.mark.parametrize(
    ("plant", "message"),
    [
        ("cgroups:", "folder '' does not exist"),
        ("http://127.0.0.1", "must be cgroups:FOLDER or kubernetes:CONTEXT"),
    ],
)
def test_clean_command_rejects_an_invalid_plant(plant: str, message: str, capsys) -> None:
    assert run.main(["clean", "--plant", plant]) == 2
    assert message in capsys.readouterr().err


real = pytest.mark.skipif(
    cgroup_root() is None, reason="needs control groups (version 2) with cpu and memory"
)


@real
def test_real_processes_are_limited_to_their_grants() -> None:
    with Groups(["search", "ads"]) as real_groups:
        for name in real_groups.names:
            real_groups.start(name, "while :; do :; done")
        plant = CgroupPlant(str(real_groups.folder), problem(cpu=1.0), 1.0)
        grants = np.array([[0.3], [0.1]])
        plant.apply(grants)

        def would_use_more() -> bool:
            plant.apply(grants)
            assert (plant._measurement.used < grants + 0.15).all()
            return (plant._measurement.demand > plant._measurement.used + 0.1).all()

        eventually(would_use_more)
        plant.close()
        assert limits(real_groups.folder) == ["max 100000"] * 2


@real
def test_memory_demand_of_real_processes_excludes_the_page_cache(tmp_path: Path) -> None:
    with Groups(["search", "ads"]) as real_groups:
        plant = CgroupPlant(str(real_groups.folder), problem(memory=2.0), 1.0)
        plant.apply(plant.allocate(plant.observe().askable))
        real_groups.start("search", f"while :; do dd if=/dev/zero of={tmp_path}/file bs=1M count=400; done")
        real_groups.start("ads", "dd if=/dev/zero bs=200M count=1 | sleep 600")
        peak_demand = 0.0

        def has_its_memory() -> bool:
            nonlocal peak_demand
            plant.apply(plant.allocate(plant.observe().askable))
            peak_demand = max(peak_demand, plant.observe().askable[0, 0])
            return plant.observe().step > 15 and plant._measurement.used[1, 0] > 0.19

        eventually(has_its_memory, 200.0)
        plant.close()
        assert cgroups._read_stats(real_groups.folder / "search" / "memory.events")["high"] > 0, (
            "cache hit the limit"
        )
        assert peak_demand < 0.1


def test_headroom_beside_steady_usage_is_never_late(groups: Path) -> None:
    plant = CgroupPlant(str(groups), problem(memory=4.0).with_value("patience", 2), 0.01)
    effects = [plant.watch() for _ in range(4)]
    plant.close()
    assert all(effect.on_time.all() and not effect.late.any() for effect in effects)
