"""`MetricsTracker`: summaries, export and input validation."""

import json
import math
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.training.metrics import MetricsTracker
from camac_dra.utils.errors import CheckpointError, ConfigurationError


def filled_tracker() -> MetricsTracker:
    tracker = MetricsTracker()
    for value in (1, np.float32(2.0), math.nan, 6.0):
        tracker.record("training/episode_rewards", value)
    tracker.record("loss", np.array(0.5))
    tracker.set_value("training/success_rate", 0.3)
    tracker.set_value("training/success_rate", 0.9)
    return tracker


def test_summary_is_flat_and_ignores_non_finite_values() -> None:
    summary = filled_tracker().get_summary()
    name = "training/episode_rewards"
    assert summary[f"{name}/mean"] == 3.0
    assert summary[f"{name}/std"] == pytest.approx(math.sqrt(14 / 3))
    assert (summary[f"{name}/min"], summary[f"{name}/max"], summary[f"{name}/last"]) == (1.0, 6.0, 6.0)
    assert (summary[f"{name}/count"], summary["loss/mean"]) == (4.0, 0.5)
    assert summary["training/success_rate"] == 0.9
    assert all(type(value) is float for value in summary.values())


def test_reset_clears_all_metrics() -> None:
    tracker = filled_tracker()
    tracker.reset()
    assert (tracker.get_summary(), tracker.series("loss")) == ({}, [])
    tracker.record("training/success_rate", 1.0)  # may be a series now
    assert tracker.series("training/success_rate") == [1.0]


def test_json_export_has_sections_and_round_trips(tmp_path: Path) -> None:
    path = tmp_path / "results" / "metrics.json"
    filled_tracker().export(path)
    content = json.loads(path.read_text())
    assert content == {
        "training": {"episode_rewards": [1.0, 2.0, None, 6.0], "success_rate": 0.9},
        "loss": [0.5],
    }
    again = MetricsTracker()
    again.load_dict(content)
    assert again.get_summary() == filled_tracker().get_summary()


def test_csv_export_has_one_row_per_value(tmp_path: Path) -> None:
    filled_tracker().export(tmp_path / "metrics.csv")
    lines = (tmp_path / "metrics.csv").read_text().splitlines()
    assert lines[0] == "metric,index,value"
    assert lines[1:5] == [f"training/episode_rewards,{i},{v}" for i, v in enumerate([1.0, 2.0, "nan", 6.0])]
    assert "training/success_rate,,0.9" in lines


@pytest.mark.parametrize(
    ("call", "match"),
    [
        (lambda t: t.record("loss", "high"), "metric 'loss' must be a number, got 'high'"),
        (lambda t: t.record("loss", np.ones(2)), "metric 'loss' must be a number"),
        (lambda t: t.record("loss", True), "metric 'loss' must be a number, got True"),
        (lambda t: t.record("training/success_rate", 1.0), "both a series .* and a single value"),
        (lambda t: t.set_value("loss", 1.0), "'loss' cannot be used.* both a series .* and a single value"),
        (lambda t: t.record("a/b/c", 1.0), "must be NAME or SECTION/NAME"),
        (lambda t: t.export("metrics.xml"), "must end in .json or .csv, got 'metrics.xml'"),
    ],
)
def test_invalid_input_is_rejected_without_side_effects(call: Any, match: str) -> None:
    tracker = filled_tracker()
    with pytest.raises(ConfigurationError, match=match):
        call(tracker)
    assert tracker.get_summary() == filled_tracker().get_summary()


def test_load_dict_rejects_malformed_content_without_side_effects() -> None:
    tracker = filled_tracker()
    for content in ({"loss": "high"}, {"a": {"b": {"c": [1]}}}, [1]):
        with pytest.raises(CheckpointError, match="metrics must map names to numbers or lists of numbers"):
            tracker.load_dict(content)  # type: ignore[arg-type]
    assert tracker.get_summary() == filled_tracker().get_summary()


@pytest.mark.parametrize("names", [("loss/actor", "loss"), ("loss", "loss/actor")])
def test_metric_may_have_the_name_of_a_section(names: tuple[str, str], tmp_path: Path) -> None:
    tracker = MetricsTracker()
    for value, name in enumerate(names):
        tracker.record(name, value)
    summary = tracker.get_summary()
    assert [summary[f"{name}/last"] for name in names] == [0.0, 1.0]
    tracker.export(tmp_path / "metrics.json")
    loaded = MetricsTracker()
    loaded.load_dict(json.loads((tmp_path / "metrics.json").read_text()))
    assert [loaded.series(name) for name in names] == [[0.0], [1.0]]
