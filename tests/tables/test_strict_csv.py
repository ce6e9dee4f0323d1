"""Strict traces: errors cite their line, and only the converted arrays stay in memory."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from camac_dra.config.schema.traces import SessionsConfig
from camac_dra.environment.scenarios.cloud_workload import Workload
from camac_dra.environment.scenarios.edge import read_map
from camac_dra.environment.scenarios.iot import read_links
from camac_dra.environment.scenarios.smart_grid.session_table import read_sessions
from camac_dra.tables.strict_csv import Trace
from camac_dra.utils.errors import TraceError

SESSIONS = "station_id,arrival,departure,amount\na,2024-03-01T08:00Z,2024-03-01T09:00Z,7\n"
PODS = "cpu_milli,memory_mib,num_gpu,gpu_milli\n4000,2048,1,1000\n"
HOSTS = "cpu_milli,memory_mib,gpu,model\n64000,262144,8,T4\n"


def sessions(path: str) -> None:
    read_sessions(SessionsConfig(sessions=path), {"power": 20.0}, 288)


def pods(path: str) -> None:
    Workload.read("builtin:cloud/hosts.csv", path)


def hosts(path: str) -> None:
    Workload.read(path, "builtin:cloud/pods.csv")


def sites(path: str) -> None:
    read_map(path, None)


@pytest.mark.parametrize(
    ("load", "text", "message"),
    [
        (
            sessions,
            SESSIONS.replace("amount", "energy"),
            "line 1: the header must contain amount exactly once",
        ),
        (
            sessions,
            SESSIONS + "b,2024-03-01T08:00Z,2024-03-01T07:00Z,7\n",
            "line 3: departure must not be before",
        ),
        (
            sessions,
            SESSIONS + "b,2024-03-01T08:00Z,2024-03-01T09:00Z,7000\n",
            "line 3: amount must be in unit-hours",
        ),
        (
            sessions,
            SESSIONS + "b,2024-03-01T08:00-05:00,2024-03-01T14:00Z,7\n",
            "line 3: arrival .* offsets of a single time zone",
        ),
        (
            sessions,
            SESSIONS + "b,2024-03-01T08:00,2024-03-01T14:00Z,7\n",
            "line 3: arrival .* offset in all rows or in none",
        ),
        (pods, PODS + "4000,2048,1,100000\n", "line 3: gpu_milli must be at most 1000"),
        (hosts, HOSTS + "64,262144,8,T4\n", "line 3: cpu_milli must be at least 1000 .one core"),
        (hosts, HOSTS + "64000,256,8,T4\n", "line 3: memory_mib must be at least 1024 .*MiB"),
        (
            sites,
            "LONGITUDE,LATITUDE\n144.9,-37.8\n-37.8,144.9\n",
            "line 3: LATITUDE must be in degrees, from -90",
        ),
        (sessions, SESSIONS.replace("2024-03-01T09:00Z", "now"), "line 2: departure must be a date"),
        (read_links, "src,dst,channel,pdr\n1,2,11,0.9\n1,2,12,90\n", "line 3: pdr must be from 0 to 1"),
    ],
)
def test_invalid_columns_units_and_times_are_rejected_with_the_line_number(
    tmp_path: Path, load: Callable[[str], object], text: str, message: str
) -> None:
    (tmp_path / "trace.csv").write_text(text)
    with pytest.raises(TraceError, match=rf"trace\.csv, {message}"):
        load(str(tmp_path / "trace.csv"))


def test_chunked_reading_keeps_values_and_line_numbers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("camac_dra.tables.text.text._CHUNK", 30)
    rows = [
        "when,who,much",
        "2024-03-01T08:00+01:00,b,1",
        "",
        ",,",
        "2024-03-01T09:00+01:00,a,2",
        "nothing,b,3",
    ]
    (tmp_path / "trace.csv").write_text("\n".join(rows))
    trace = Trace(str(tmp_path / "trace.csv"), ["when", "who"])
    assert trace.numbers("much").tolist() == [1, 2, 3]
    assert (trace.text("who").tolist(), trace.places("who", ["a", "b"], "").tolist()) == (
        ["b", "a", "b"],
        [1, 0, 1],
    )
    with pytest.raises(TraceError, match=r"line 6: when must be a date and time .* got 'nothing'"):
        trace.times("when")
    with pytest.raises(TraceError, match=r"line 5: who must be b, got 'a'"):
        trace.refuse([False, True, False], "who", "must be b")
    rows[-1] = "2024-03-01T09:00+02:00,b,3,4"
    (tmp_path / "trace.csv").write_text("\n".join(rows))
    with pytest.raises(TraceError, match="line 6: has 4 cells, but the header in line 1 has only 3"):
        Trace(str(tmp_path / "trace.csv"), ["when"])


# A child's ru_maxrss starts at the size of its parent, which would hide any growth.
PEAK = """
def peak_bytes():
    return int(open("/proc/self/status").read().partition("VmHWM:")[2].split()[0]) * 1024
"""
GROWTH = """
import sys
from camac_dra.tables import strict_csv
from camac_dra.tables.text import text

def peak(path):
    text._CHUNK = 2**17
    trace = strict_csv.Trace(path, ["when"])
    arrays = [trace.times("when"), trace.text("who"), trace.numbers("much")]
    return peak_bytes()

small, large = map(peak, sys.argv[1:])
print(large - small)
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_csv_text_is_not_kept_in_memory(tmp_path: Path) -> None:
    row = f"2024-03-01T08:00:00+01:00,{'somebody with a long name' * 12},1.5\n"
    for name, number in (("small", 5_000), ("large", 100_000)):
        (tmp_path / name).write_text("when,who,much\n" + row * number)
    command = [sys.executable, "-c", PEAK + GROWTH, str(tmp_path / "small"), str(tmp_path / "large")]
    grown = int(subprocess.run(command, capture_output=True, text=True, timeout=120, check=True).stdout)
    assert grown < 100 * 100_000  # bytes; the text has 330 a row


REPLAY = """
import sys
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import make_dynamics
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.tables.text import text

def peak(path):
    text._CHUNK = 2**17
    problem = EnvironmentConfig(
        num_agents=500,
        num_resources=1,
        resource_limits={"cpu": 100.0},
        max_episode_length=10,
        dynamics={"kind": "replay", "replay": {"demand": path}},
    )
    make_dynamics(problem, Constraints.from_config(problem), 1)
    return peak_bytes()

small, large = map(peak, sys.argv[1:])
print(large - small)
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_replay_keeps_only_the_demand_in_memory(tmp_path: Path) -> None:
    for name, steps in (("small", 20), ("large", 600)):
        rows = (f"{step},agent_{agent},cpu,{step}\n" for step in range(steps) for agent in range(500))
        (tmp_path / name).write_text("timestamp,agent_id,resource_type,amount\n" + "".join(rows))
    command = [sys.executable, "-c", PEAK + REPLAY, str(tmp_path / "small"), str(tmp_path / "large")]
    grown = int(subprocess.run(command, capture_output=True, text=True, timeout=120, check=True).stdout)
    assert grown < 30 * 300_000  # bytes; each amount has 8
