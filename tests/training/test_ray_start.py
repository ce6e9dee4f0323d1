"""Whatever needs Ray starts it through `start_ray`, and never leaves that to Ray, Tune or RLlib."""

from pathlib import Path
from typing import Any

import pytest
import ray

from camac_dra.cluster import ray_settings
from camac_dra.cluster.ray_session import ray_session
from camac_dra.rllib import PPOArrays, RLlibEnvironment, policies
from camac_dra.run import main
from camac_dra.training.algorithm import build_algorithm
from camac_dra.training.environments import vector_factory
from camac_dra.training.studies import tuning
from camac_dra.utils.errors import ConfigurationError

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")


class Started(BaseException):
    """Raised in place of starting Ray, with the address that was asked for."""


@pytest.fixture(autouse=True)
def _no_ray(monkeypatch: pytest.MonkeyPatch) -> None:
    def init(address: str | None = None, **options: Any) -> None:
        raise Started(address)

    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr(ray_settings, "has_token", lambda: True)
    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    monkeypatch.setattr(ray, "init", init)


@pytest.mark.parametrize("command", ["tune --config test --space space.yaml", "benchmark --scenarios test"])
def test_studies_on_one_core(command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(tuning, "available_cores", lambda: 1)
    Path("space.yaml").write_text("model.gamma: {choice: [0.9]}")
    with pytest.raises(Started, match=r"^local$"):
        main(command.split())


def test_studies_have_room_for_a_trials_learners(small: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tuning, "available_cores", lambda: 2)
    config = small(training__trainer="rllib", training__num_workers=1, training__num_learners=2)
    assert tuning.num_extra_processes([config]) == 3


def test_workers_of_a_users_own_loop(small: Any) -> None:
    config = small(training__num_workers=1)
    with pytest.raises(Started, match=r"^local$"):
        build_algorithm(config, vector_factory(config))


def test_rllib_configuration_with_arrays() -> None:
    problem = {"num_agents": 2}
    config = PPOArrays().environment(RLlibEnvironment, env_config=problem)
    with pytest.raises(Started, match=r"^local$"):
        config.multi_agent(**policies(problem, "shared")).build_algo()


@pytest.mark.parametrize("address", ["local", ""])
def test_address_with_which_ray_would_start_itself_is_refused(address: str) -> None:
    with pytest.raises(ConfigurationError, match="must be HOST:PORT or auto"), ray_session(0, address):
        pass
