"""Configurations of commit 05a069e mean what they meant.

They are those that came with it and, in ``written``, the same with every setting, as its runs wrote them.
"""

import json
from pathlib import Path

import numpy as np
import pytest

from camac_dra.config.config_file import parse_yaml
from camac_dra.config.config_loader import ConfigLoader, as_dict, as_yaml, build_config
from camac_dra.config.schema import Config
from camac_dra.environment import Environment
from camac_dra.utils.logger import warn_once

HERE = Path(__file__).parent / "configurations-05a069e"
FILES = sorted(HERE.rglob("*.yaml"))
SAID = {"pareto": "environment.objective_scales.fairness: 300.0 has no effect any more"}


@pytest.mark.parametrize("path", FILES, ids=lambda path: str(path.relative_to(HERE)))
def test_files_are_taken_as_they_are(path: Path, caplog: pytest.LogCaptureFixture) -> None:
    warn_once.cache_clear()
    config = build_config(path)
    assert [message.partition(" (line")[0] for message in caplog.messages] == (
        [SAID[path.stem]] if path.stem in SAID else []
    )
    data = parse_yaml(path.read_text(), path.name)
    assert build_config(data) == build_config(json.loads(json.dumps(data))) == config
    assert ConfigLoader.validate_config(data)
    assert build_config(parse_yaml(as_yaml(config), "")) == config, "what today's runs write is the same"


CHOSEN_TODAY = {  # by the problem's size, and by whether agents learn
    "training.num_envs": 32,
    "training.fragment_length": 50,
    "environment.credit": "marginal",
}


def test_all_defaults_are_todays_defaults() -> None:
    assert as_dict(build_config(HERE / "default.yaml")) == as_dict(build_config(None, CHOSEN_TODAY))


@pytest.mark.parametrize("path", sorted(HERE.glob("*.yaml")), ids=lambda path: path.stem)
def test_all_settings_written_out_mean_the_same_as_those_that_differ(path: Path) -> None:
    said = {"test": ("training.",), "simple_spread": ("",), "smart_grid": ("",)}.get(path.stem, ("none",))
    left_out = {name: value for name, value in CHOSEN_TODAY.items() if not name.startswith(said)}
    short = build_config(path, left_out)
    assert build_config(HERE / "written" / path.name) == short


def test_agents_that_agree_ask_and_learn_as_they_did() -> None:
    config = build_config(HERE / "written" / "dqn_centralized.yaml")
    assert config.environment.max_multiple == pytest.approx(3.0)
    assert config.environment.action_type == "discrete"
    assert config.training.factored_credit is False
    assert config.training.deferral_price is not None
    assert config.training.deferral_price > max(config.environment.drawn_weights[0]), "waiting earns nothing"
    # 32 copies finished 32 episodes in 200 steps, each of which lowered epsilon by a hundredth.
    assert config.training.epsilon_decay is not None
    assert config.training.epsilon_decay**200 == pytest.approx(0.99**32)


def test_environments_take_the_old_section() -> None:
    section = parse_yaml((HERE / "default.yaml").read_text(), "")["environment"]
    old, new = Environment(section), Environment(Config())
    for agent, observation in old.reset(seed=3).items():
        np.testing.assert_array_equal(observation, new.reset(seed=3)[agent])
