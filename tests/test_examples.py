"""Each example runs by the command in its docstring, and gives the announced result."""

import ast
import csv
import json
import re
import runpy
import shlex
import sys
from collections.abc import Iterator
from contextlib import chdir
from itertools import chain
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.run import main
from tests.test_readme import ROOT, commands
from tests.test_tutorial import matches

FOLDER = ROOT / "examples"
TABLE = dict(re.findall(r"^\| \[([\w.]+)\].*`(python .+)` \|$", (FOLDER / "README.md").read_text(), re.M))
SHORTEST_RUN = {
    "--training.num_envs": "2",
    "--training.num_episodes": "2",
    "--training.evaluation_episodes": "1",
}
uses_rllib = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own


def command_of(example: str) -> list[str]:
    """Return the words of the command in an example's docstring."""
    docstring = ast.get_docstring(ast.parse((FOLDER / example).read_text()))
    (line,) = re.findall(r"^ *(python -m .*)", docstring.replace("\\\n", ""), re.MULTILINE)
    return shlex.split(line)


def arguments_of(words: list[str]) -> list[str]:
    assert words[:3] == ["python", "-m", "camac_dra.run"]
    return words[3:]


def comparison() -> dict[str, Any]:
    (path,) = Path("runs").glob("*/comparison.json")
    return json.loads(path.read_text())


@pytest.fixture(autouse=True)
def folder_with_examples(tmp_path: Path) -> Iterator[None]:
    """Stand in for the project's folder, which the runs would litter."""
    (tmp_path / "examples").symlink_to(FOLDER)
    with chdir(tmp_path):
        yield


def test_table_lists_every_example_with_the_command_of_its_docstring() -> None:
    files = {path.name for path in FOLDER.iterdir() if path.suffix in (".py", ".csv", ".txt")}
    assert set(TABLE) == files - {"__init__.py"}
    programs = [name for name in TABLE if name.endswith(".py")]
    assert [name for name in programs if shlex.split(TABLE[name]) != command_of(name)] == []


@pytest.mark.slow
def test_some_of_the_orders_are_late_but_less_so_than_under_the_rule(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(arguments_of(shlex.split(TABLE["orders.csv"]))) == 0
    output = " ".join(capsys.readouterr().out.split())
    assert re.search(r"Result: [1-7] of 16 orders will be late.* % less than", output), output
    assert Path("plan.csv").read_text().count("2025-03-") == 2 * 55  # each operation's start and end


@pytest.mark.slow
def test_holding_the_logged_jobs_saves_carbon(capsys: pytest.CaptureFixture[str]) -> None:
    Path("camac_dra").symlink_to(ROOT / "camac_dra")
    assert main(arguments_of(shlex.split(TABLE["jobs.txt"]))) == 0
    assert "21.7 %" in " ".join(capsys.readouterr().out.split())


@pytest.mark.slow
@pytest.mark.parametrize("example", ["network.py", "resolver.py", "messages.py", "learner.py", "pipe.py"])
def test_own_code_trains(example: str, capsys: pytest.CaptureFixture[str]) -> None:
    words = arguments_of(command_of(example))
    given = dict(zip(words[::2], words[1::2], strict=True))
    options = {"--environment.max_episode_length": "20", **given, **SHORTEST_RUN}
    assert main([*chain(*options.items()), "--quiet"]) == 0
    assert "trained" in capsys.readouterr().out
    (config,) = Path("runs").glob("*/config.yaml")
    assert f"examples.{Path(example).stem}." in config.read_text()


@uses_rllib
def test_own_talking_network_trains_and_deploys(ray_cluster: Any, capsys: pytest.CaptureFixture[str]) -> None:
    *words, _ = arguments_of(command_of("talking.py"))  # without the number of episodes
    short_run = "16 --training.total_envs 8 --training.evaluation_episodes 1"
    options = f"{short_run} --training.evaluation_time_limit 0 --agents_per_actor 8 --quiet"
    assert main([*words, *options.split()]) == 0
    assert "Exchanged:   2.0 learned messages, 2.1 KiB per decision" in capsys.readouterr().out
    (shop,) = comparison()["instances"]
    (deployed,) = Path("runs").glob("*/deployed/schedule.csv")
    ends = [float(row["end"]) for row in csv.DictReader(deployed.read_text().splitlines())]
    assert max(ends) == shop["makespans"]["trained"] != shop["makespans"]["no_messages"]


@pytest.mark.slow
def test_own_agents_give_a_result_with_and_without_their_messages(
    ray_cluster: Any, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "argv", ["actors.py"])
    runpy.run_path(str(FOLDER / "actors.py"), run_name="__main__")
    output = capsys.readouterr().out
    talking, silent = re.findall(r"Messages: +([\d,]+) sent, [\d,]+ delivered, 0 dead", output)
    assert talking != silent == "0"
    assert len(set(re.findall(r"Reward: +(\S+)", output))) == 2
    assert len((FOLDER / "actors.py").read_text().splitlines()) <= 60


@uses_rllib
def test_workshop_learns_to_beat_its_rule(ray_cluster: Any) -> None:
    assert main([*arguments_of(command_of("workshop.py")), "--quiet"]) == 0
    result = comparison()
    rows = {row["name"]: row["measures"] for row in result["rows"]}
    assert {"trained", "random", "earliest_due_date"} < set(rows)
    assert "myopic" not in rows  # it needs a queueing scenario
    assert result["optimum"] is None
    rule = rows["earliest_due_date"]
    assert rule["served"] == pytest.approx(rule["demanded"])
    assert rows["trained"]["tardiness"] < 0.95 * min(rule["tardiness"], rows["untrained"]["tardiness"])


def run_simpy_shop(monkeypatch: pytest.MonkeyPatch) -> None:
    _, _, module, *arguments = command_of("simpy_shop.py")
    monkeypatch.setattr(sys, "argv", [module, *arguments, "--orders", "8"])
    monkeypatch.delitem(sys.modules, module, raising=False)  # other tests import it, and runpy would warn
    runpy.run_module(module, run_name="__main__")


def test_simpy_shop_finishes_its_orders(
    ray_cluster: Any, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    run_simpy_shop(monkeypatch)
    assert re.search(r"\d\d operations, 0 orders left, weighted tardiness \d+", capsys.readouterr().out)


def test_simpy_shop_says_how_to_install_simpy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "simpy", None)
    with pytest.raises(SystemExit, match="pip install simpy"):
        run_simpy_shop(monkeypatch)


@uses_rllib
def test_channel_trains_deploys_and_exports_as_its_page_says(
    ray_cluster: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("ORT_DISABLE_TELEMETRY", "1")
    page = (ROOT / "docs" / "environments.md").read_text(encoding="utf-8")
    train, deploy, export = [words for words in commands(page) if "channel" in " ".join(words)]
    assert train == [*arguments_of(command_of("channel.py")), "--training.name", "channel"]
    for arguments in (train, deploy, export):
        assert main(arguments) == 0
    output = capsys.readouterr().out
    rows = [  # the trained agents' numbers depend on the processor's rounding
        " policy                   delay [95 %]  return per agent [95 %]     team  steps",
        " random            11.02 [10.2, 11.83]  -45.92 [-51.32, -40.74]  -275.52   50.0",
        " take_turns       1.606 [1.455, 1.764]  -6.661 [-7.622, -5.759]   -39.97   50.0",
        " longest_queue   1.227 [0.9582, 1.527]   -5.853 [-7.62, -4.293]   -35.12   50.0",
        " untrained        3.972 [3.099, 4.899]   -18.18 [-23.1, -13.59]  -109.11   50.0",
    ]
    assert [row for row in rows if not any(matches(row, line) for line in output.splitlines())] == [], output

    import onnxruntime  # only after its telemetry is off

    inputs = {
        "observation": np.float32([[5, 0]]),  # five packets wait, and it is the neighbours' turn
        "neighbours": np.float32([[[0, 1], [0, 1]]]),  # but they have nothing to send
        "present": np.ones((1, 2), bool),
        "agent": np.array([0]),
        "action_mask": np.ones((1, 2), bool),
    }
    (action,) = onnxruntime.InferenceSession("policy.onnx").run(["action"], inputs)
    assert action.tolist() == [1]

    delay = dict(re.findall(r"^ (trained|take_turns) +([\d.]+)", output, re.MULTILINE))
    assert float(delay["trained"]) < 0.8 * float(delay["take_turns"])
    assert re.search("Comparison: a (tie with|win against) longest_queue", output)

    (log,) = tmp_path.rglob("decisions.csv")
    decisions = list(csv.DictReader(log.read_text().splitlines()))
    assert len(decisions) == 6 * 50
    assert {("agents", ""), ("dead", "take_turns")} <= {
        (row["decided_by"], row["fallback"]) for row in decisions
    }
