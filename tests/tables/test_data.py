"""Data files in the specification's layouts, their plots and reports, and errors for bad files."""

import re
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from matplotlib import style
from matplotlib.collections import LineCollection
from matplotlib.figure import Figure
from matplotlib.image import imread

from camac_dra.environment import Topology
from camac_dra.reporting.drawing import draw_network
from camac_dra.utils import DataLoader, FileHandler, MetricsExporter, Visualizer
from camac_dra.utils.errors import ConfigurationError, OutputError, TraceError

METRICS = {
    "training": {
        "episode_rewards": [100, 150.0, 200],
        "episode_losses": [None, 0.5, 0.25],
        "success_rate": 0.95,
    },
    "evaluation": {"avg_reward": 250.5, "std_reward": 15.3, "success_rate": 0.98},
}
RESOURCES = pd.DataFrame(
    {
        "timestamp": [0, 0],
        "agent_id": ["agent_0", "agent_1"],
        "resource_type": ["cpu", "memory"],
        "amount": [100, 250],
        "utilization": [0.8, 0.5],
    }
)


def test_every_file_format_round_trips(tmp_path: Path) -> None:
    loader = DataLoader(str(tmp_path / "data"))
    loader.save_csv(RESOURCES, "resources.csv")
    pd.testing.assert_frame_equal(loader.load_csv("resources.csv"), RESOURCES)
    loader.save_json(METRICS, "metrics.json")
    assert loader.load_json("metrics.json") == METRICS
    states = np.arange(6, dtype=np.float32).reshape(3, 2)
    arrays = {"/trajectories/agent_0": states, "/actions/agent_0": np.array([1, 0, 2], np.int32)}
    FileHandler.save(arrays, tmp_path / "data" / "trajectories.hdf5")
    loaded = loader.load_hdf5("trajectories.hdf5", "/trajectories/agent_0")
    assert loaded.dtype == np.float32
    np.testing.assert_array_equal(loaded, states)
    assert set(FileHandler.load(tmp_path / "data" / "trajectories.hdf5")) == set(arrays)


@pytest.mark.parametrize(
    ("name", "content", "match"),
    [
        ("a.json", b"{'a': 1}", "cannot be read as a .json file: Expecting property name .* line 1"),
        ("a.json", b'{"a": NaN}', "file: NaN is not valid JSON. Use null instead"),
        ("a.json", b"\xff", "cannot be read as a .json file: 'utf-8' codec"),
        ("a.json", b"[1]", "must contain a JSON object, got list"),
        ("a.json", b'{"a": ' + b"9" * 5000 + b"}", "cannot be read as a .json file"),
        ("a.json", b"[" * 100_000, "cannot be read as a .json file"),
        ("a.csv", b"", "cannot be read as a .csv file: No columns"),
        ("a.csv", b"a\n1,2\n1,2,3\n", "cannot be read as a .csv file: Error tokenizing"),
        ("a.hdf5", b"a,b", "cannot be read as a .hdf5 file"),
        ("a.json", None, "a.json: cannot be read as a .json file: No such file"),
    ],
)
def test_bad_files_are_rejected_with_a_reason(
    tmp_path: Path, name: str, content: bytes | None, match: str
) -> None:
    if content is not None:
        (tmp_path / name).write_bytes(content)
    loader = DataLoader(tmp_path)
    load = {"json": loader.load_json, "csv": loader.load_csv, "hdf5": lambda f: loader.load_hdf5(f, "/a")}
    with pytest.raises(TraceError, match=match):
        load[name.partition(".")[2]](name)


def test_error_for_a_missing_dataset_suggests_the_closest_name(tmp_path: Path) -> None:
    FileHandler.save({"/actions/agent_0": np.zeros(2)}, tmp_path / "a.hdf5")
    for name in ("/actions/agent_1", "/actions"):
        with pytest.raises(TraceError, match=rf"no dataset named '{name}'.* Did you mean '/actions/agent_0'"):
            DataLoader(tmp_path).load_hdf5("a.hdf5", name)


def test_unsuitable_data_and_wrong_file_extensions_are_rejected(tmp_path: Path) -> None:
    for data, name in (({"a": {1}}, "a.json"), ({"a": 1}, "a.csv"), ([1], "a.hdf5")):
        with pytest.raises(OutputError, match=f"{name}: the data cannot be saved as"):
            FileHandler.save(data, tmp_path / name)
    with pytest.raises(ConfigurationError, match=r"extension must be one of .json, .csv, .hdf5, got '.xml'"):
        FileHandler.load(tmp_path / "a.xml")
    with pytest.raises(ConfigurationError, match=r"filename must end in .csv, got 'a.json'"):
        DataLoader(tmp_path).load_csv("a.json")
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
def test_plots_are_saved_as_images(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Visualizer.plot_training_curves(METRICS, "plots/curves.png")
    Visualizer.plot_agent_trajectories({"agent_0": [[0, 1], [1, 2]], "agent_1": [1, 2, 3]})
    Visualizer.plot_resource_utilization({"cpu": [0.1, 0.5], "$memory": [0.2, 0.3]}, "use.svg")
    Visualizer.create_network_graph(Topology.generate("ring", ["a", "b", "c"]), "graph.png")
    images = ["plots/curves.png", "agent_trajectories.png", "graph.png"]
    assert all((tmp_path / name).read_bytes().startswith(b"\x89PNG") for name in images)
    assert "<svg" in (tmp_path / "use.svg").read_text()


def svg_texts(path: Path) -> list[str]:
    """Return the words in an SVG."""
    return [word.strip() for word in re.findall(r"<text[^>]*>([^<]*)</text>", path.read_text())]


@pytest.mark.slow
@pytest.mark.parametrize("agents", [3, 100, 1000])
def test_crowded_trajectory_plot_labels_only_the_agents_with_the_highest_values(
    tmp_path: Path, agents: int
) -> None:
    states = np.zeros((agents, 20, 3))  # dimension 1 is constant
    states[:, :, [0, 2]] = np.random.default_rng(0).random((agents, 20, 2))
    states[1, :, 0] += 1.0
    states[2, :, 2] += 1.0
    named = {f"agent_{number}": rows for number, rows in enumerate(states)}
    Visualizer.plot_agent_trajectories(named, tmp_path / "a.svg")
    words = svg_texts(tmp_path / "a.svg")
    assert [word for word in words if word.startswith("dimension")] == ["dimension 0", "dimension 2"]
    names = [word for word in words if word.startswith("agent")]
    assert names == (["agent_0", "agent_1", "agent_2"] if agents == 3 else ["agent_1", "agent_2"])


@pytest.mark.slow
def test_related_curves_share_a_plot_panel(tmp_path: Path) -> None:
    metrics = {"loss": [1.0, 0.5], **{f"reward/agent_{i}": [float(i), 2.0 * i] for i in range(70)}}
    Visualizer.plot_training_curves(metrics, tmp_path / "a.svg")
    assert {"loss", "reward/agent_*", "reward/agent_69", "median"} <= set(svg_texts(tmp_path / "a.svg"))


@pytest.mark.slow
def test_network_plot_shows_edge_weights(tmp_path: Path) -> None:
    topology = Topology(["a", "b", "c", "d"], [("a", "b", 2.5), ("b", "c", 0.25)])  # d is isolated
    Visualizer.create_network_graph(topology, tmp_path / "few.svg")
    assert {"a", "b", "c", "d", "2.5", "0.25", "weight"} <= set(svg_texts(tmp_path / "few.svg"))
    many = Topology.generate("fully_connected", [f"agent_{number}" for number in range(1000)])
    Visualizer.create_network_graph(many, tmp_path / "many.svg")
    assert svg_texts(tmp_path / "many.svg") == ["10,000 of 499,500 edges"]


def test_edges_with_larger_weights_are_drawn_longer() -> None:
    topology = Topology.generate("ring", [f"agent_{number}" for number in range(8)])
    for number, weight in enumerate((4.0, 2.0, 3.0)):
        topology.add_edge(f"agent_{2 * number}", f"agent_{2 * number + 1}", weight)
    axes = Figure().add_subplot()
    draw_network(axes, topology)
    (lines,) = (collection for collection in axes.collections if isinstance(collection, LineCollection))
    drawn = [np.linalg.norm(start - end) for start, end in lines.get_segments()]  # in ascending weight
    assert drawn[-3:] == sorted(drawn)[-3:]
    assert 1.4 < drawn[-1] / min(drawn) < 2.1


@pytest.mark.slow
def test_plots_have_a_white_background_in_any_matplotlib_style(tmp_path: Path) -> None:
    with style.context("dark_background"):
        Visualizer.plot_training_curves(METRICS, tmp_path / "a.png")
    assert imread(tmp_path / "a.png")[0, 0].tolist() == [1.0, 1.0, 1.0, 1.0]


@pytest.mark.parametrize(
    ("draw", "match"),
    [
        (lambda v: v.plot_training_curves({"a": 1}, "a.png"), "contains no series of numbers to plot"),
        (
            lambda v: v.plot_training_curves(METRICS, "a.xyz"),
            r"a.xyz: .* must be one of .*\.png.*, got 'xyz'",
        ),
        (
            lambda v: v.plot_agent_trajectories({"a": np.zeros((2, 2, 2))}),
            r"a must have shape .* got \(2, 2, 2\)",
        ),
        (lambda v: v.plot_agent_trajectories({"a": [[1], [1, 2]]}), "a must be a rectangular array"),
        (lambda v: v.plot_resource_utilization({"cpu": ["high"]}), "cpu must be a rectangular array"),
    ],
)
def test_invalid_plot_inputs_are_rejected(
    draw: Any, match: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ConfigurationError, match=match):
        draw(Visualizer)
    assert not list(tmp_path.iterdir())


def test_summary_covers_all_numeric_metrics() -> None:
    summary = MetricsExporter().generate_summary_statistics({**METRICS, "status": "complete"})
    assert summary["training/episode_rewards/mean"] == 150.0
    assert (summary["training/episode_losses/max"], summary["training/episode_losses/count"]) == (0.5, 3.0)
    assert summary["evaluation/avg_reward"] == 250.5
    assert "status" not in summary


def test_html_report_summarises_each_metric_in_its_own_row(tmp_path: Path) -> None:
    metrics = {
        "training": {"episode_rewards": [100.0, 300.0, 200.0]},
        "curves": {"iteration": [2, 4], "env_steps": [10, 20], "loss": [0.5, None]},
        "evaluations": [{"iteration": 2, "avg_reward": 12345.0, "checkpoint": "a"}, {"iteration": 4}],
        "timing": {"seconds": 1.5},
    }
    MetricsExporter().export_html_report(metrics, tmp_path / "a.html")
    rows = (tmp_path / "a.html").read_text().replace("<wbr>", "").split("<tr>")[2:]
    cells = {re.findall(r"<th[^>]*>(.*?)</th>", row)[0]: re.findall(r"<td>(.*?)</td>", row) for row in rows}
    assert len(cells) == 7
    assert cells["training/episode_rewards"] == ["200", "200", "100", "300"]
    assert cells["evaluations/avg_reward"] == ["–", "12,345", "12,345", "12,345"]
    assert cells["timing/seconds"] == ["1.5", "", "", ""]
    drawn = {name for name, row in zip(cells, rows, strict=True) if re.search(r'points="[^"]', row)}
    assert drawn == {"training/episode_rewards", "curves/loss", "evaluations/avg_reward"}


@pytest.mark.parametrize("kind", ["json", "csv", "html"])
def test_metrics_are_exported_in_each_format(tmp_path: Path, kind: str) -> None:
    path = tmp_path / f"metrics.{kind}"
    MetricsExporter(kind).export(METRICS, path)
    text = path.read_text()
    assert "250.5" in text
    if kind == "json":
        assert DataLoader(tmp_path).load_json(path.name) == METRICS
    if kind == "csv":
        assert "training/episode_rewards,1,150.0" in text.splitlines()


def test_metrics_are_exported_as_arrays(tmp_path: Path) -> None:
    MetricsExporter("hdf5").export(METRICS, tmp_path / "metrics.hdf5")
    rewards = DataLoader(tmp_path).load_hdf5("metrics.hdf5", "training/episode_rewards")
    assert rewards.tolist() == METRICS["training"]["episode_rewards"]


def test_reports_escape_metric_names(tmp_path: Path) -> None:
    name = "<script>alert(1)</script>"
    MetricsExporter().export_html_report({name: [1.0, 2.0], f"{name}&": 1.0}, tmp_path / "report.html")
    text = (tmp_path / "report.html").read_text()
    assert "<script" not in text
    assert "&lt;script&gt;" in text
    MetricsExporter().export_html_report({}, tmp_path / "empty.html")
    with pytest.raises(
        ConfigurationError, match="output_format must be one of json, csv, hdf5, html, got 'xml'"
    ):
        MetricsExporter("xml")
