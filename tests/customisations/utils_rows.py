"""Customisations of the classes in `camac_dra.utils`."""

import logging
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd

from camac_dra.environment import Topology
from camac_dra.utils import (
    ConfigLoader,
    DataLoader,
    EnvironmentValidator,
    FileHandler,
    Logger,
    MetricsExporter,
    Visualizer,
)
from tests.customisations.table import Subject

THREE = {"environment": {"num_agents": 3}}
FOUR = {"environment": {"num_agents": 4}}
METRICS = {"loss": [1.0, 2.0]}
OTHER_METRICS = {"loss": [2.0, 0.5, 1.0]}


def written(_: Any, call: Any) -> dict[str, bytes]:
    """Make a call, and return the files in the working folder."""
    call()
    return {str(path): path.read_bytes() for path in Path().rglob("*.*")}


def with_files(_: Any, call: Any) -> Any:
    """Make a call in a folder that has a file ``a`` and a file ``b`` of each format."""
    for name, number in (("a", 3), ("b", 4)):
        FileHandler.save({"environment": {"num_agents": number}}, f"{name}.json")
        FileHandler.save({"x": np.full(1, number), "y": np.zeros(1)}, f"{name}.hdf5")
        Path(f"{name}.csv").write_text(f"x,y\n{number},0\n")
    result = call()
    return result.to_dict() if isinstance(result, pd.DataFrame) else result


config = Subject(ConfigLoader)
config.called_by_users("load_config")
config.override("validate_config merge_configs get_default_config", warns="load_config does not call Custom")
config.call("load_config", {"path": "a.json"}, with_files, path="b.json")
config.call("merge_configs", {"base": THREE, "override": {}}, base=FOUR, override=FOUR)
config.row(
    "validate_config(config)",
    lambda custom: ConfigLoader.validate_config({"environment": {"num_agents": -1 if custom else 1}}),
    refused="num_agents",
)

validator = Subject(EnvironmentValidator, lambda one: one.validate(), lambda: {"config": THREE})
validator.called_by_users("validate")
validator.constructor(config=FOUR)
validator.assign("config", FOUR)

files = Subject(FileHandler)
files.called_by_users("load save")
files.call("load", {"path": "a.hdf5", "dataset": "x"}, with_files, path="b.hdf5", dataset="y")
files.call("save", {"data": THREE, "path": "a.json"}, written, data=FOUR, path="b.json")
files.row(
    "load(dataset)",
    lambda custom: with_files(None, lambda: FileHandler.load("a.json", "x" if custom else None)),
    warns="dataset 'x' has no effect",
)

data = Subject(
    DataLoader, lambda one: written(one, lambda: one.save_json(THREE, "a.json")), lambda: {"data_path": "."}
)
data.called_by_users("load_csv load_json load_hdf5 save_csv save_json")
data.constructor(data_path="elsewhere")
data.assign("data_path", "elsewhere")
data.call("load_csv", {"filename": "a.csv"}, with_files, filename="b.csv")
data.call("load_json", {"filename": "a.json"}, with_files, filename="b.json")
data.call("load_hdf5", {"filename": "a.hdf5", "dataset": "x"}, with_files, filename="b.hdf5", dataset="y")
data.call("save_json", {"data": THREE, "filename": "a.json"}, written, data=FOUR, filename="b.json")
TABLE = pd.DataFrame(METRICS)
data.call("save_csv", {"data": TABLE, "filename": "a.csv"}, written, data=2 * TABLE, filename="b.csv")


def logged(logger: Logger, call: Any) -> dict[str, list[str]]:
    """Make a call, and return the lines of the log files without their timestamps."""
    logger.configure_file_handler("a.log")
    call()
    for name in ("custom_a", "custom_b"):
        while handlers := logging.getLogger(name).handlers:
            handlers.pop().close()
    return {path.name: [line[24:] for line in path.read_text().splitlines()] for path in Path().iterdir()}


log = Subject(
    Logger, lambda one: logged(one, lambda: one.info("a")), lambda: {"name": "custom_a", "level": "DEBUG"}
)
log.called_by_users("debug info warning error configure_file_handler")
log.constructor(name="custom_b", level="ERROR")
for level in ("debug", "info", "warning", "error"):
    log.call(level, {"message": "a"}, logged, message="b")
log.call("configure_file_handler", {"log_file": "a.log"}, logged, log_file="b.log")


def exported(exporter: MetricsExporter) -> dict[str, bytes]:
    return written(exporter, lambda: exporter.export(METRICS, "metrics.out"))


def exported_as_html(exporter: MetricsExporter) -> dict[str, bytes]:
    exporter.output_format = "html"
    return exported(exporter)


exporter = Subject(MetricsExporter, exported)
exporter.called_by_users("export")
exporter.constructor(output_format="csv")
exporter.assign("output_format", "csv")
exporter.assign("output_format", "xml", refused="output_format must be one of")
exporter.override("export_html_report generate_summary_statistics", exported_as_html)
for method in ("export", "export_html_report"):
    exporter.call(method, {"metrics": METRICS, "path": "a.out"}, written, metrics=OTHER_METRICS, path="b.out")
exporter.call("generate_summary_statistics", {"metrics": METRICS}, metrics=OTHER_METRICS)

plots = Subject(Visualizer)
for method, content, path, usual, other in (
    ("plot_training_curves", "metrics", "output_path", METRICS, OTHER_METRICS),
    ("plot_agent_trajectories", "trajectories", "output_path", METRICS, OTHER_METRICS),
    ("plot_resource_utilization", "utilization", "output_path", METRICS, OTHER_METRICS),
    ("create_network_graph", "topology", "save_path", Topology("ab"), Topology("ab", [("a", "b")])),
):
    plots.called_by_users(method)
    plots.call(method, {content: usual, path: "a.png"}, written, **{content: other, path: "b.png"})

SUBJECTS = [config, validator, files, data, log, exporter, plots]
