"""Tests that the trainer option alone is enough to train every scenario with RLlib."""

from pathlib import Path
from typing import Any

import pytest

from camac_dra.config.config_file import SHIPPED, read_config_file
from camac_dra.config.config_loader import build_config, scenarios
from camac_dra.run import main
from camac_dra.training.experiment import Experiment
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.logger import warn_once
from tests.test_scenarios import FIELDS, SHORT

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]
RLLIB = {"training.trainer": "rllib"}


@pytest.mark.parametrize("name", sorted(scenarios()))
def test_every_size_has_settings_for_rllib(name: str, caplog: pytest.LogCaptureFixture) -> None:
    warn_once.cache_clear()
    for size in (None, *read_config_file(SHIPPED[name])[0].get("sizes", ())):
        if (name, size) == ("cloud", "auction"):
            with pytest.raises(ConfigurationError, match=r"'auction' .* or set training\.trainer to own"):
                build_config(name, RLLIB, size)
        else:
            build_config(name, RLLIB | {"training.check_memory": False}, size)
    assert not caplog.text


@pytest.mark.parametrize("name", sorted(FIELDS))
def test_scenario_trains_and_is_evaluated_by_its_name(name: str, ray_cluster: Any, tmp_path: Path) -> None:
    tiny = {"training.num_episodes": 1, "training.total_envs": 8, "training.evaluation_episodes": 1}
    config = build_config(name, RLLIB | SHORT[name] | tiny | {"training.output_dir": tmp_path})
    with Experiment.start(config) as experiment:
        experiment.train()
        assert experiment.algorithm.counters.iterations
        best = experiment.best_checkpoint()
    if name == "cloud":  # RLlib's agents have other actions than the file gives them
        options = ["--scenario", name, "--episodes", "1", "--heuristics", "random", "--training.report=false"]
        assert main(["evaluate", "--checkpoint", str(best), *options]) == 0
