"""A custom scenario needs only one file and a configuration to be trained and evaluated."""

import json
from pathlib import Path

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.run import main
from camac_dra.utils.errors import ConfigurationError

WORKSHOP = str(Path(__file__).with_name("workshop.yaml"))


@pytest.mark.slow
def test_custom_scenario_is_trained_and_compared_with_heuristics(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    options = ["--training.output_dir", str(tmp_path), "--training.name", "run", "--quiet"]
    assert main(["--config", WORKSHOP, "--training.num_episodes", "100", *options]) == 0
    comparison = json.loads((tmp_path / "run" / "comparison.json").read_text())
    rows = {row["name"]: row["measures"] for row in comparison["rows"]}
    assert {"trained", "greedy", "last_minute"} < set(rows)
    assert "myopic" not in rows  # it needs a queueing scenario
    assert comparison["optimum"] is None
    assert rows["greedy"]["served"] == pytest.approx(rows["greedy"]["demanded"])


def test_marginal_credit_works_with_a_custom_scenario() -> None:
    env = VectorEnvironment(build_config(WORKSHOP), 2, seed=1)
    env.reset()
    result = env.step(np.ones((2, 5), int))
    granted = result.info["grants"][..., 0] > 0.0  # (B, N)
    assert granted.sum(axis=1).tolist() == [2, 2]
    # Each agent that got a machine displaced another, and nothing is overdue yet.
    np.testing.assert_allclose(result.rewards, 0.0, atol=1e-12)


def test_scenario_settings_are_validated() -> None:
    for options, message in (
        ({"long": 3}, r"dynamics\.options\.long: is not a setting\. Did you mean"),
        ({"longest": 0}, r"dynamics\.options\.longest: must be a whole number of at least 1, got 0"),
    ):
        with pytest.raises(ConfigurationError, match=message):
            VectorEnvironment(build_config(WORKSHOP, {"environment.dynamics.options": options}))


@pytest.mark.slow
def test_agents_learn_from_per_action_features(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    docks = str(Path(__file__).with_name("docks.yaml"))
    options = ["--training.output_dir", str(tmp_path), "--training.name", "run", "--quiet"]
    assert main(["--config", docks, "--training.report", "false", *options]) == 0
    comparison = json.loads((tmp_path / "run" / "comparison.json").read_text())
    rows = {row["name"]: row["measures"] for row in comparison["rows"]}
    # The largest open dock is worth 0.8 + 0.2 (0.8 / 2 + 0.2 * 0.8 / 5) = 0.886 in each of 20 steps.
    assert rows["trained"]["unloaded"] == pytest.approx(20 * 0.886, rel=0.05)
