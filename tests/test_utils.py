"""The public API of `camac_dra.utils`; detailed tests are in ``tests/utils``."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from camac_dra.utils import (
    ConfigLoader,
    ConfigurationError,
    DataLoader,
    EnvironmentValidator,
    Logger,
    MetricsExporter,
    Visualizer,
)


def test_config_file_is_merged_with_the_defaults(tmp_path: Path) -> None:
    (tmp_path / "own.yaml").write_text("environment: {num_agents: 3}\n")
    config = ConfigLoader.load_config(tmp_path / "own.yaml")
    default = ConfigLoader.get_default_config()
    assert config == ConfigLoader.merge_configs(default, {"environment": {"num_agents": 3}})
    assert config["num_agents"] == 3
    assert ConfigLoader.validate_config(config)


def test_error_for_an_invalid_setting_states_the_requirement_and_the_line_number(tmp_path: Path) -> None:
    (tmp_path / "own.yaml").write_text("environment:\n  num_agents: -3\n")
    with pytest.raises(ConfigurationError, match=r"num_agents: must be a whole number .* got -3 \(line 2\)"):
        ConfigLoader.load_config(tmp_path / "own.yaml")
    with pytest.raises(ConfigurationError, match=r"num_agents: must be a whole number"):
        EnvironmentValidator({"environment": {"num_agents": -3}}).validate()


def test_csv_and_json_round_trip(tmp_path: Path) -> None:
    loader = DataLoader(tmp_path)
    table = pd.DataFrame({"agent_id": ["agent_0"], "amount": [1.5]})
    loader.save_csv(table, "resources.csv")
    loader.save_json({"rewards": [1, 2]}, "metrics.json")
    pd.testing.assert_frame_equal(loader.load_csv("resources.csv"), table)
    assert loader.load_json("metrics.json") == {"rewards": [1, 2]}


def test_logger_writes_to_its_file(tmp_path: Path) -> None:
    logger = Logger("a_test_of_logs", level="INFO")
    logger.configure_file_handler(tmp_path / "debug.log")
    logger.debug("too small")
    logger.warning("take care")
    text = (tmp_path / "debug.log").read_text()
    assert "take care" in text
    assert "too small" not in text


@pytest.mark.slow
def test_metrics_export_as_json_html_and_png(tmp_path: Path) -> None:
    metrics = {"episode_rewards": list(np.arange(5.0))}
    exporter = MetricsExporter()
    exporter.export(metrics, tmp_path / "metrics.json")
    exporter.export_html_report(metrics, tmp_path / "report.html")
    Visualizer.plot_training_curves(metrics, tmp_path / "curves.png")
    assert all(path.stat().st_size for path in tmp_path.iterdir())
    assert "episode_rewards" in str(exporter.generate_summary_statistics(metrics))
