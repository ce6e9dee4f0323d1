"""Tests of the per-agent decision log and the shortfall summary."""

import csv
import errno
import io
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from camac_dra.coordination.plant import Effect, PlantState
from camac_dra.deployment.runtime import ledger
from camac_dra.deployment.runtime.decision import AgentAnswer, merge_answers
from camac_dra.environment.allocation.groups import Groups
from camac_dra.utils.errors import OutputError

AGENTS = ["=cmd()", "b", "c"]
POOL = Groups.from_membership(np.ones((1, 3)))


def entry(asked, dead=(), capacity=6.0, step=0):
    """Return a decision for three single-agent processes, each with demand 4 and fair share 1."""
    ones = np.ones((3, 1))
    state = PlantState(step, ones, np.ones(3, bool), 4 * ones, ones, np.array([[capacity]]), np.ones(3))
    answers = {
        n: AgentAnswer(step, np.array([[x]]), prices=0.5) for n, x in enumerate(asked) if x is not None
    }
    merged = merge_answers(state, np.arange(3)[:, None], answers, dead, POOL, 0.5)
    return ledger.DecisionRecord(state, merged, merged.requests, 0.25)


def column(*amounts):
    return np.array(amounts, float)[:, None]


@pytest.mark.parametrize(
    ("decision", "agent", "share", "why"),
    [
        (entry([4.0, 2.0, 0.0]), "c", 0.0, "the capacity was exhausted"),
        (
            entry([4.0, 2.0, 0.0], capacity=7.0),
            "c",
            0.0,
            "it requested less, although capacity was available",
        ),
        (entry([3.0, None, 2.0]), "b", 0.25, "since its answer was late"),
        (entry([3.0, None, 2.0], dead=[1]), "b", 0.25, "since its process was dead"),
        (entry([3.0, None, None]), "=cmd()", 0.25, "since too few agents answered"),
        (
            replace(entry([1.0, 2.0, 3.0]), limits=column(1, 2, 0), used=column(1, 5, 0)),
            "c",
            0.0,
            "b held more than its own grant",
        ),
        (
            replace(entry([1.0, 2.0, 3.0]), limits=column(1, 2, 0), used=column(1, 2, 0)),
            "c",
            0.0,
            "because pods did not fit",
        ),
    ],
)
def test_worst_served_agent_is_reported_with_the_cause_of_its_shortfall(decision, agent, share, why):
    shortfalls = ledger.Shortfalls(AGENTS, ["gpu"], POOL)
    shortfalls.add(decision)
    worst = shortfalls.worst()[0]
    assert (worst.agent, worst.share) == (agent, share)
    assert worst.why.endswith(why)


def test_no_shortfall_is_reported_if_all_demand_is_met():
    shortfalls = ledger.Shortfalls(AGENTS, ["gpu"], POOL)
    shortfalls.add(entry([4.0] * 3, capacity=12.0))
    assert shortfalls.worst() == []


def rows(path):
    return list(csv.reader(path.read_text().splitlines()))


def log(folder, record):
    ledger.log_rows(folder / ledger.FILE, ledger.COLUMNS, record.rows(AGENTS, ["gpu"]))


def test_log_has_one_row_per_agent_and_escapes_formulas(tmp_path):
    log(tmp_path, entry([3.0, None, 2.0], step=7))
    assert [row[1:] for row in rows(tmp_path / ledger.FILE)] == [
        [
            "step",
            "agent",
            "resource",
            "wanted",
            "asked",
            "granted",
            "limit",
            "used",
            "decided_by",
            "price",
            "seconds",
        ],
        ["7", "'=cmd()", "gpu", "4", "3", "3", "", "", "agents", "0.5", "0.2500"],
        ["7", "b", "gpu", "4", "1", "1", "", "", "late", "", "0.2500"],
        ["7", "c", "gpu", "4", "2", "2", "", "", "agents", "0.5", "0.2500"],
    ]


def test_log_rotation_keeps_only_the_newest_files(tmp_path, monkeypatch):
    monkeypatch.setattr(ledger, "MAX_FILE_BYTES", 1)
    for step in range(20):
        log(tmp_path, entry([1.0] * 3, step=step))
    steps = {path.name: int(rows(path)[1][1]) for path in tmp_path.iterdir()}
    assert steps == {"decisions.csv": 19} | {f"decisions.{n}.csv": 19 - n for n in range(1, 8)}


def test_full_disk_leaves_no_partial_row(tmp_path, monkeypatch):
    class Full(io.FileIO):
        def write(self, data):
            super().write(data[:10])
            raise OSError(errno.ENOSPC, "No space left on device")

    log(tmp_path, entry([1.0] * 3))
    before = (tmp_path / ledger.FILE).read_bytes()
    with monkeypatch.context() as patch, pytest.raises(OutputError, match="the disk is full"):
        patch.setattr(Path, "open", lambda path, mode, buffering: Full(path, mode))
        log(tmp_path, entry([1.0] * 3))
    assert (tmp_path / ledger.FILE).read_bytes() == before


def with_deadlines(decision, on_time, late):
    grants = decision.grants
    effect = Effect(np.zeros(3), grants, grants, grants, np.zeros((1, 1)), on_time=on_time, late=late)
    return replace(decision, effect=effect)


@pytest.mark.parametrize(
    ("decision", "why"),
    [
        (entry([4.0, 2.0, 0.0]), ledger.CAPACITY_EXHAUSTED),
        (entry([4.0, 1.0, 0.0]), ledger.REQUESTED_LESS),
        (entry([3.0, None, 2.0], dead=[1]), "it fell back to its fair share, since its process was dead"),
        (replace(entry([4.0, 2.0, 0.0]), used=column(4, 0, 0)), ledger.GRANT_UNUSABLE),
    ],
)
def test_shortfall_counts_only_late_work_when_work_has_deadlines(decision, why):
    shortfalls = ledger.Shortfalls(AGENTS, ["gpu"], POOL)
    shortfalls.add(with_deadlines(entry([0.0, 0.25, 0.0]), column(0, 0.25, 0), column(0, 0, 1e-15)))
    assert shortfalls.worst() == []  # deferring work within its deadline is not a shortfall
    shortfalls.add(with_deadlines(decision, column(4, 0.125, 0), column(0, 0.125, 0)))
    shortfalls.add(entry([0.0, 0.0, 0.0]))  # the plant failed
    assert shortfalls.worst() == [ledger.Shortfall("b", "gpu", 0.75, why)]
