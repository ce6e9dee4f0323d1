"""Memory and time are estimated for the whole configuration, and errors name the responsible setting."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from gymnasium import spaces

from camac_dra.config import requirements as needs
from camac_dra.config.config_loader import build_config
from camac_dra.config.problem_sizes import sizes_of
from camac_dra.config.requirements import check_requirements, estimate_evaluation, estimate_training, sampled
from camac_dra.environment.adapters.dicts import Environment
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.training.environments import check_training_setup
from camac_dra.utils.errors import ConfigurationError
from tests.forecasting import forecast_problem

GIB = 2**30
ROOT = Path(__file__).resolve().parents[2]


def rejection_message(monkeypatch: pytest.MonkeyPatch, memory: int | None, **settings: Any) -> str:
    """Return the error for training with these settings and this much memory, or an empty string."""
    monkeypatch.setattr(needs, "memory_bytes", lambda: memory)
    try:
        check_training_setup(
            build_config(None, {name.replace("__", "."): value for name, value in settings.items()})
        )
    except ConfigurationError as error:
        return str(error)
    return ""


def test_the_default_problem_fits_a_small_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    assert rejection_message(monkeypatch, GIB // 2) == ""


@pytest.mark.parametrize("file", sorted((ROOT / "rllib_configs").glob("*.yaml")), ids=lambda file: file.stem)
def test_built_in_configurations_fit_in_4_gib(monkeypatch: pytest.MonkeyPatch, file: Path) -> None:
    monkeypatch.setattr(needs, "memory_bytes", lambda: 4 * GIB)
    check_requirements(build_config(file), estimate_training)


@pytest.mark.parametrize("agents", [100, 1000, 10_000, 100_000])
def test_many_agents_fit_in_32_gib(monkeypatch: pytest.MonkeyPatch, agents: int) -> None:
    monkeypatch.setattr(needs, "memory_bytes", lambda: 32 * GIB)
    check_requirements(build_config(None, {"environment.num_agents": agents}), estimate_training)


def test_memory_check_considers_the_combined_effect_of_settings(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    many = {"training__num_envs": 5000}
    long = {"training__fragment_length": 2000}
    assert rejection_message(monkeypatch, 4 * GIB, **many) == ""
    assert rejection_message(monkeypatch, 4 * GIB, **long) == ""
    both = rejection_message(monkeypatch, 4 * GIB, **many, **long)
    assert "would need about" in both
    assert "The memory limit is 80% of this machine's 4.0 GiB" in both


@pytest.mark.parametrize(
    ("settings", "blamed"),
    [
        ({"training__num_envs": 10**6, "model__hidden_sizes": [256]}, "training.num_envs 1000000"),
        ({"training__num_envs": 64, "model__hidden_sizes": [10**6, 10**6]}, "model.hidden_sizes [1000000, 1"),
    ],
)
def test_error_names_the_setting_that_exceeds_the_limit(
    monkeypatch: pytest.MonkeyPatch, settings: dict[str, Any], blamed: str
) -> None:
    assert rejection_message(monkeypatch, 8 * GIB, **settings).startswith(f"{blamed}")


def test_replay_memory_grows_with_training_length(monkeypatch: pytest.MonkeyPatch) -> None:
    chosen = {"model__type": "dqn", "training__policies": "per_agent", "training__replay_buffer_size": 10**6}
    assert rejection_message(monkeypatch, 2 * GIB, **chosen, training__num_episodes=10) == ""
    assert "replay_buffer_size" in rejection_message(
        monkeypatch, 2 * GIB, **chosen, training__num_episodes=10**5
    )


def test_memory_check_is_skipped_if_the_machines_memory_size_is_unknown(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert rejection_message(monkeypatch, None, training__num_envs=20_000) == ""
    assert "hours to produce" in rejection_message(monkeypatch, None, training__num_epochs=10**6)


def test_oversized_standalone_environment_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match=r"environment\.num_agents 1000000000: .* would need about"):
        Environment({"num_agents": 10**9})


@pytest.mark.parametrize(("agents", "copies", "steps"), [(10, 32, 50), (1000, 4, 50), (20_000, 1, 10)])
def test_default_rollout_size_shrinks_as_the_number_of_agents_grows(
    agents: int, copies: int, steps: int
) -> None:
    assert sampled(build_config(None, {"environment.num_agents": agents})) == (copies, steps)
    chosen = {"environment.num_agents": agents, "training.num_envs": 7, "training.fragment_length": 9}
    assert sampled(build_config(None, chosen)) == (7, 9)


# Third-party environments


class Pictures:
    """A stub with image observation spaces, of which the last agent's is the largest. It cannot run."""

    def reset(self) -> None:
        pytest.fail("reset")

    def step(self) -> None:
        pytest.fail("stepped")

    def __init__(self, agents: int = 4, side: int = 100, actions: int = 3, nested: bool = False) -> None:
        self.possible_agents = [f"camera_{index}" for index in range(agents)]
        self._side = side
        self._actions = actions
        self._nested = nested

    def observation_space(self, agent: str) -> spaces.Space[Any]:
        side = self._side if agent == self.possible_agents[-1] else 1
        picture = spaces.Box(0, 255, (side, side, 3), np.uint8)
        return spaces.Dict(picture=picture) if self._nested else picture

    def action_space(self, agent: str) -> spaces.Space[Any]:
        return spaces.Discrete(self._actions)


PICTURES = {"environment.factory": f"{__name__}.Pictures", "environment.max_episode_length": 100}
ONE_ROW = {"training.num_envs": 1, "training.fragment_length": 1, "training.evaluation_episodes": 1}
PICTURE = 100 * 100 * 3 * 4  # bytes


def pictures(settings: dict[str, Any], **options: Any) -> Any:
    return build_config(None, {**PICTURES, **settings, "environment.factory_options": options})


@pytest.mark.parametrize("nested", [False, True])
def test_oversized_image_observations_are_rejected_with_advice(
    monkeypatch: pytest.MonkeyPatch, nested: bool
) -> None:
    monkeypatch.setattr(needs, "memory_bytes", lambda: 8 * GIB)
    sizes = r"20 agents that observe 30,000 numbers each: .* would need about 1\d\.\d GiB"
    with pytest.raises(ConfigurationError, match=rf"{sizes}.*lower: training.num_envs, training.fragment_l"):
        check_training_setup(pictures({}, agents=20, nested=nested))
    check_requirements(pictures({"training.num_envs": 4}, agents=20), estimate_training)


def test_default_rollout_size_is_kept_when_image_observations_fit_in_memory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(needs, "memory_bytes", lambda: 8 * GIB)
    check_requirements(pictures({}), estimate_training)
    assert sampled(pictures({})) == (32, 50)


@pytest.mark.parametrize(
    ("settings", "least"),
    [
        ({"training.num_envs": 100, "training.fragment_length": 100}, 3 * 100 * 100 * 4 * PICTURE),
        ({"model.hidden_sizes": [4096]}, 2 * 4 * 4096 * PICTURE),  # weights, gradients, Adam's moments
        ({"model.hidden_sizes": [4096], "training.policies": "per_agent"}, 4 * 2 * 4 * 4096 * PICTURE),
        ({"model.type": "dqn"}, 200_000 * 2 * PICTURE),
    ],
)
def test_memory_estimate_includes_rollouts_model_weights_and_the_replay_buffer(
    settings: dict[str, Any], least: int
) -> None:
    assert (
        estimate_training(pictures(ONE_ROW)).memory
        < least
        < estimate_training(pictures(ONE_ROW | settings)).memory
    )
    assert estimate_training(pictures(ONE_ROW | settings)).memory < 5 * least


@pytest.mark.slow
def test_estimate_includes_the_action_space() -> None:
    assert estimate_training(pictures(ONE_ROW, side=1, actions=10**7)).memory > 4 * 4 * 128 * 10**7


def test_memory_estimate_includes_only_local_sampling_processes() -> None:
    config = pictures({"training.num_workers": 4})
    fragment = 50 * 32 * 4 * PICTURE
    local = estimate_training(config, sharing="experience")
    remote = estimate_training(config, sharing="experience", on_cluster=True)
    assert local.memory > remote.memory + 4 * 2 * fragment


def test_memory_estimate_counts_only_the_part_of_the_replay_buffer_that_a_run_fills(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    config = pictures({**ONE_ROW, "model.type": "dqn", "training.num_episodes": 1})
    monkeypatch.setattr(needs, "physical_memory_bytes", lambda: 64 * GIB)
    assert estimate_training(config).memory < GIB
    monkeypatch.setattr(needs, "physical_memory_bytes", lambda: 16 * GIB)  # too little to reserve the buffer
    assert estimate_training(config).memory > 16 * GIB


def test_evaluation_memory_estimate_scales_with_the_number_of_concurrent_environments() -> None:
    one, many = (
        estimate_evaluation(pictures({"training.evaluation_episodes": count})).memory for count in (1, 3200)
    )
    assert many == 32 * one > 32 * 4 * PICTURE


def test_checking_a_configuration_does_not_call_its_factory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(f"{__name__}.Pictures", lambda: pytest.fail("the factory was called"))
    assert sampled(pictures({})) == (32, 50)


@pytest.mark.parametrize(
    ("training", "per_worker"),
    [
        ({}, 32),
        ({"num_workers": 2}, 16),
        ({"num_workers": 64}, 1),
        ({"num_workers": 4, "total_envs": 10}, 3),
        ({"num_workers": 4, "num_envs": 7}, 7),
        ({"num_workers": 2, "trainer": "rllib"}, 32),
        ({"num_workers": 2, "trainer": "rllib", "total_envs": 10}, 5),
    ],
)
def test_workers_divide_the_environments(training: dict[str, Any], per_worker: int) -> None:
    assert sampled(build_config({"training": training}))[0] == per_worker


@pytest.mark.parametrize("total_envs", [None, 32])
def test_workers_do_not_enlarge_the_iterations_of_many_agents(total_envs):
    def steps_per_iteration(workers):
        settings = {"training.num_workers": workers, "training.total_envs": total_envs}
        num_envs, length = sampled(build_config(None, {"environment.num_agents": 200, **settings}))
        return max(1, workers) * num_envs * length

    assert steps_per_iteration(2) == steps_per_iteration(0)


def test_total_envs_is_refused_beside_num_envs():
    with pytest.raises(ConfigurationError, match=r"total_envs: 64 has no effect with training\.num_envs 4"):
        build_config(None, {"training.total_envs": 64, "training.num_envs": 4})


# Deadlines


@pytest.mark.slow
@pytest.mark.parametrize("observation_type", ["slack", "forecast", "partial", "full"])
def test_sizes_match_the_observer_for_a_patience_given_as_a_duration(
    tmp_path: Path, observation_type: str
) -> None:
    problem = forecast_problem(tmp_path, patience="2d").environment
    problem = problem.with_value("observation_type", observation_type).with_value("observation_size", 1)
    sizes = sizes_of(problem)
    assert sizes.patience == 48
    assert (sizes.observation,) == VectorEnvironment(problem).single_observation_space.shape


LONG_PATIENCE = {
    "environment__patience": {f"agent_{index}": 2016 if index else 12 for index in range(10)},
    "environment__max_episode_length": 4608,
}


def test_a_week_of_patience_fits_in_2_gb_with_bids_by_slack(monkeypatch: pytest.MonkeyPatch) -> None:
    assert rejection_message(monkeypatch, 2 * 10**9, **LONG_PATIENCE, model__type="market") == ""


@pytest.mark.parametrize(
    "design",
    [{"model__type": "market", "model__bidding": "queue"}, {"environment__observation_type": "slack"}],
)
def test_designs_that_store_whole_queues_are_refused_with_long_patience(
    monkeypatch: pytest.MonkeyPatch, design: dict[str, str]
) -> None:
    message = rejection_message(monkeypatch, 2 * 10**9, **LONG_PATIENCE, **design)
    assert {"environment.patience", "training.num_envs"} <= set(message.partition("lower: ")[2].split(", "))
    assert message.startswith("environment.patience of 2016 steps")


@pytest.mark.slow
@pytest.mark.parametrize("zeros", [12, 19, 400])
def test_absurd_patience_is_refused(monkeypatch: pytest.MonkeyPatch, zeros: int) -> None:
    message = rejection_message(monkeypatch, 2 * 10**9, environment__patience="1" + "0" * zeros)
    assert message.startswith("environment.patience of ")


def test_refusal_advises_the_count_of_environments_that_the_user_set(monkeypatch: pytest.MonkeyPatch) -> None:
    advice = rejection_message(monkeypatch, 2 * 10**9, training__total_envs=10**7).partition("lower: ")[2]
    assert "training.total_envs" in advice
    assert "training.num_envs" not in advice
