"""Scaling keeps every feature readable, and all routes to an action scale alike."""

import json
from contextlib import closing
from dataclasses import asdict

import gymnasium
import numpy as np
import onnxruntime
import pytest
import torch
from gymnasium import spaces

import camac_dra
from camac_dra.config.config_loader import build_config
from camac_dra.environment.third_party.pictures import Picture
from camac_dra.models import load_policy
from camac_dra.models.convolution import PictureEncoder
from camac_dra.models.export.files import export_policy
from camac_dra.models.kind_scaling import MIN_STD, KindColumns
from camac_dra.models.observation_moments import ObservationMoments
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.models.scaling import EntityScaler, ObservationScaler, stack_scalers
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.environments import new_team
from camac_dra.utils.errors import CheckpointError, ModelError
from tests.training.gauges import STEPS, UNIX_TIME, Gauges
from tests.training.small_runs import resume

UNITS = {"tank_0": [0.0, 1.0], "meter_0": [0.0, 50_000.0]}
CLOCK = {**UNITS, "clock_0": [UNIX_TIME, 10.0]}
SHARES = np.linspace(0.05, 0.95, 10)


def settings_of(ranges, options=None, **others):
    return {
        "environment.factory": f"{Gauges.__module__}.Gauges",
        "environment.factory_options": {"ranges": ranges, **(options or {})},
        "environment.max_episode_length": STEPS,
        "environment.competitive": False,
        "model.hidden_sizes": [16],
        "model.learning_rate": 0.02,
        "model.gamma": 0.1,
        "training.num_episodes": 160,
        "training.total_envs": 16,
        "training.fragment_length": STEPS,
        "training.batch_size": 40,
        "training.evaluation_episodes": 8,
        "training.report": False,
    } | {name.replace("__", "."): value for name, value in others.items()}


def trained(settings):
    with closing_algorithm(build_config(None, settings)) as algorithm:
        for _ in range(10):
            algorithm.train()
        return algorithm.joint_policy()


def closing_algorithm(config):
    algorithm = make_algorithm(config)
    algorithm.close = algorithm.stop
    return closing(algorithm)


def accuracies(policy, ranges):
    """Return the share of right answers of each agent."""
    simulator = Gauges(ranges)
    right = dict.fromkeys(ranges, 0.0)
    for share in SHARES:
        readings = {agent: simulator.reading(agent, share) for agent in ranges}
        for agent, reading in readings.items():
            action = policy.act(reading, agent, action_mode="most_likely", neighbours=readings)
            right[agent] += (action == (share > 0.5)) / len(SHARES)
    return right


def fitted(kinds, scaler=None):
    """Return a scaler that is fitted to each kind's values, and its inputs by kind."""
    scaler = scaler or ObservationScaler(2)
    scaler.separate_kinds(KindColumns(len(kinds), None))
    inputs = [torch.stack([values, torch.full_like(values, kind)], 1) for kind, values in enumerate(kinds)]
    rows = torch.cat(inputs)
    if isinstance(scaler, EntityScaler):
        rows = torch.nn.functional.pad(rows, (0, 1), value=1.0)[:, None]
    ObservationMoments.empty(scaler).add(scaler, rows).fit(scaler)
    return scaler, inputs


RAMP = torch.linspace(0.0, 1.0, 1000)


@pytest.mark.parametrize(
    "kinds",
    [
        (RAMP, 5e4 * RAMP),
        (RAMP, 1e4 + RAMP),
        (RAMP.repeat(50), 5e4 * RAMP[::20]),
        (0 * RAMP, 1e-6 * RAMP[::99]),
    ],
    ids=["units", "levels", "a rare kind", "beside a constant"],
)
def test_each_kind_keeps_a_readable_spread_without_being_clipped(kinds):
    scaler, inputs = fitted(kinds)
    for rows in inputs:
        scaled = scaler(rows)
        assert scaled.abs().max() < scaler.clip
        assert scaled[:, 0].std() > 0.99 * MIN_STD or not rows[:, 0].any()


def test_similar_kinds_are_scaled_alike_so_that_their_values_stay_comparable():
    scaler, _ = fitted((10 * RAMP, 2 + 14 * RAMP))
    first, second = scaler(torch.tensor([[7.0, 0.0], [7.0, 1.0]]))
    torch.testing.assert_close(first, second)  # so the kind's index is no input either


def test_a_stack_scales_each_agents_rows_as_its_own_policy_does():
    scalers = [fitted(kinds, EntityScaler(2))[0] for kinds in ((RAMP, 5e4 * RAMP), (900 * RAMP, RAMP))]
    x = torch.tensor([[0.3, 0.0, 1.0], [0.7, 1.0, 1.0]]).expand(4, 3, 2, 3)  # (B, N, E, F + 1)
    assignment = [1, 0, 1]
    expected = torch.stack([scalers[policy](x[:, agent]) for agent, policy in enumerate(assignment)], 1)
    torch.testing.assert_close(stack_scalers(scalers, assignment)(x), expected)


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        settings_of(CLOCK, {"bounded": False}),
        settings_of(CLOCK, {"dtype": "float64"}, training__agent_ids=False, training__critic="centralized"),
        settings_of(CLOCK, model__type="dqn", training__num_epochs=4),
        settings_of(
            CLOCK, model__type="attention", training__policies="by_group", training__critic="centralized"
        ),
    ],
    ids=["ids", "no ids", "dqn", "neighbours"],
)
def test_every_agent_learns_to_read_its_gauge(settings):
    assert min(accuracies(trained(settings), CLOCK).values()) > 0.75


@pytest.mark.parametrize(
    "trainer", [{"training__trainer": "rllib"}, {"training__num_workers": 2}], ids=["rllib", "workers"]
)
def test_every_agent_learns_to_read_its_gauge_on_ray(trainer, ray_cluster):
    assert min(accuracies(trained(settings_of(CLOCK, **trainer)), CLOCK).values()) > 0.75


def test_offsets_are_removed_only_where_float32_would_blur_a_feature():
    ranges = {**CLOCK, "gps_0": [52.52, 1e-5], "year_0": [UNIX_TIME, 3e7], "limit_0": [1e9, 0.0]}
    kinds = new_team(build_config(None, settings_of(ranges, {"bounded": False}))).kinds
    offsets = {agent: kinds.offsets[kind][0] for agent, kind in zip(ranges, kinds.indices, strict=True)}
    assert {agent for agent, offset in offsets.items() if offset} == {"clock_0", "gps_0"}
    assert UNIX_TIME < offsets["clock_0"] < UNIX_TIME + 10


class Slow(Gauges):
    """An endless one, whose readings stand still for ten steps."""

    def step(self, actions):
        observations, rewards, terminations, _, infos = super().step(actions)
        return observations, rewards, terminations, terminations, infos

    def reading(self, agent, share):
        return super().reading(agent, share if self.time > 10 else 0.0)


def test_features_that_change_late_in_an_episode_are_measured_too():
    ranges = {f"agent_{index}": each for index, each in enumerate(CLOCK.values())}
    slow = {"environment__factory": Slow, "environment__max_episode_length": 20}
    kinds = new_team(build_config(None, settings_of(ranges, {"bounded": False}, **slow))).kinds
    assert kinds.indices == (0, 1, 2)
    assert kinds.offsets[2][0] >= UNIX_TIME


def test_observations_stay_raw_without_normalisation():
    assert (
        new_team(build_config(None, settings_of(CLOCK, training__normalize_observations=False))).kinds is None
    )


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """A run whose policy has no ids, so that it transfers."""
    folder = str(tmp_path_factory.mktemp("gauges"))
    settings = settings_of(
        CLOCK, {"dtype": "float64"}, training__agent_ids=False, training__output_dir=folder
    )
    return camac_dra.train(None, settings, quiet=True)


@pytest.mark.slow
def test_the_comparison_and_a_loaded_policy_scale_as_training_did(run):
    rows = json.loads((run.folder / "comparison.json").read_text())["rows"]
    assert min(rows[0]["by_agent"].values()) > 0.75 * STEPS
    assert min(accuracies(run.policy, CLOCK).values()) > 0.75
    with pytest.raises(ModelError, match="agent_id must be one of"):
        run.policy.act(np.zeros(1))


@pytest.mark.slow
def test_an_exported_policy_scales_as_training_did(run, tmp_path):
    policy = load_policy(run.folder, trust=True)
    policy.action_mode = "most_likely"
    ((path, metadata),) = export_policy(policy, tmp_path / "policy.onnx").items()
    session = onnxruntime.InferenceSession(path)
    for index, agent in enumerate(metadata["agents"]):
        readings = np.array([Gauges(CLOCK).reading(agent, share) for share in SHARES])
        inputs = {
            "observation": readings,
            "agent": np.full(10, index),
            "action_mask": np.zeros((10, 2), bool),
        }
        assert (session.run(["action"], inputs)[0] == (SHARES > 0.5)).mean() > 0.75


@pytest.mark.slow
def test_other_agents_take_the_scaling_of_their_kind(run):
    def loaded_for(ranges):
        options = {"ranges": ranges, "dtype": "float64"}
        problem = run.config.with_value("environment.factory_options", options).environment
        return load_policy_for(run.folder, problem, trust=True)

    others = {"clock_7": CLOCK["clock_0"], "well_0": UNITS["tank_0"]}
    assert min(accuracies(loaded_for(others), others).values()) > 0.75
    with pytest.raises(CheckpointError, match="the observation bounds of an agent of training"):
        loaded_for({"pump_0": [0.0, 7.0]})


@pytest.mark.slow
def test_a_run_from_initial_agents_keeps_their_scaling(run):
    others = {"meter_0": UNITS["meter_0"], "clock_3": CLOCK["clock_0"]}
    initial = {"training__agent_ids": False, "training__initial_checkpoint": str(run.folder)}
    with closing_algorithm(
        build_config(None, settings_of(others, {"dtype": "float64"}, **initial))
    ) as algorithm:
        assert min(accuracies(algorithm.joint_policy(), others).values()) > 0.75


@pytest.mark.slow
def test_a_resumed_run_equals_an_uninterrupted_one(tmp_path):
    def folder_of(episodes):
        constant = {"training__learning_rate_schedule": "constant", "training__entropy_coeff": 0.0}
        settings = settings_of(
            CLOCK, training__output_dir=str(tmp_path), training__name=f"r{episodes}", **constant
        )
        return camac_dra.train(None, settings | {"training.num_episodes": episodes}, quiet=True).folder

    _, resumed = resume(folder_of(16), training__num_episodes=32)
    found, expected = (
        load_policy(max((folder / "checkpoints").glob("iteration_*")), trust=True).actors[0].state_dict()
        for folder in (resumed, folder_of(32))
    )
    torch.testing.assert_close(found, expected, rtol=0.0, atol=0.0)


@pytest.mark.parametrize("channels_first", [False, True])
def test_each_channel_is_scaled_by_its_own_bounds(channels_first):
    def box(low, high):
        bounds = np.broadcast_to(np.float32([low, high])[:, None, None], (2, 16, 16, 3))
        return spaces.Box(*(bounds.transpose(0, 3, 1, 2) if channels_first else bounds))

    def encoded(space, shares):
        picture = Picture.from_description(json.loads(json.dumps(asdict(Picture.of(space)))))
        encoder = PictureEncoder(picture, picture.size, torch.Generator().manual_seed(0))
        return encoder(torch.from_numpy(space.low + shares * (space.high - space.low)).flatten()[None])

    unit = box([0, 0, 0], [1, 1, 1])
    shares = np.random.default_rng(0).random(unit.shape, np.float32)
    assert Picture.of(unit).ranges is None
    found = encoded(box([0, 2000, 0], [1, 3000, 1e-3]), shares)
    torch.testing.assert_close(found, encoded(unit, shares), atol=1e-4, rtol=0.0)


class Terrain(gymnasium.Env):
    """A map of flags, heights and nothing, with the same bounds for all three."""

    observation_space = spaces.Box(0, 255, (16, 16, 3), np.uint8)
    action_space = spaces.Discrete(2)

    def reset(self, *, seed=None, options=None):
        super().reset(seed=seed)
        return self.step(0)[0], {}

    def step(self, action):
        return self.np_random.integers(0, [2, 200, 1], (16, 16, 3), np.uint8), 0.0, False, False, {}


def test_layers_of_small_integers_stay_readable_if_all_layers_share_one_bound():
    config = build_config(None, {"environment.factory": Terrain, "environment.max_episode_length": 5})
    picture = new_team(config).picture
    encoder = PictureEncoder(picture, picture.size, None)
    ones, peaks = encoder._scaled(torch.tensor([1.0, 255.0]).reshape(2, 1, 1, 1).repeat(1, 3, 1, 1)).flatten(
        1
    )
    assert ones.tolist() == pytest.approx([0.88, 1 / 255, 0.88], rel=0.01)
    assert peaks.max() < 10.0


def test_agents_with_one_name_and_no_bounds_are_told_apart_by_their_units():
    ranges = {f"agent_{index}": each for index, each in enumerate([*CLOCK.values(), [0.2, 3.0]])}
    kinds = new_team(build_config(None, settings_of(ranges, {"bounded": False}))).kinds
    assert (kinds.indices, kinds.has_moments) == ((0, 1, 2, 0), True)
    assert [bool(offset) for (offset,) in kinds.offsets] == [False, False, True]
