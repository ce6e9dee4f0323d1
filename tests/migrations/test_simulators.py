"""Stored runs open although the library of their simulator has renumbered it."""

from pathlib import Path

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.environment.third_party.factory import ThirdPartyFactory
from camac_dra.migrations.simulators import RENUMBERED
from camac_dra.utils.errors import ConfigurationError

RELEASED = Path(__file__).parents[1] / "released" / "configurations-05a069e" / "simple_spread.yaml"


def test_a_released_configuration_creates_its_simulator():
    factory = ThirdPartyFactory.of(build_config(RELEASED).environment)
    assert factory.path == "mpe2.simple_spread_v3.parallel_env"
    assert factory.make().possible_agents == ["agent_0", "agent_1", "agent_2"]


@pytest.mark.parametrize(("old", "new"), RENUMBERED.items())
def test_an_old_number_creates_the_new_simulator(old, new):
    assert f"mpe2.{ThirdPartyFactory(f'{old}.parallel_env').make().metadata['name']}" == new


def test_an_option_that_behaves_differently_now_is_refused():
    factory = ThirdPartyFactory("mpe2.simple_spread_v3.parallel_env", {"terminate_on_success": True})
    with pytest.raises(ConfigurationError, match="simple_spread_v3"):
        factory.make()
