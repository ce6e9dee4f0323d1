"""Agent ids and pictures, from the environment to the loaded policy."""

from contextlib import closing
from functools import partial

import numpy as np
import pytest
import torch
from gymnasium import spaces
from PIL import Image

from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.config.requirements import estimate_training
from camac_dra.environment.third_party import ThirdPartyVectorEnvironment
from camac_dra.environment.third_party.pictures import Picture
from camac_dra.models import load_policy
from camac_dra.models.convolution import PictureEncoder
from camac_dra.models.policy_loading import saved_config
from camac_dra.models.team import PolicyMapping
from camac_dra.run import main
from camac_dra.training.algorithm import build_algorithm, make_algorithm
from camac_dra.training.environments import check_training_setup, vector_factory
from camac_dra.utils.errors import ConfigurationError, ModelError
from tests.environment.other_apis import HERE, Lamps
from tests.training.small_runs import train
from tests.training.test_third_party_training import CONVOLUTIONAL, third_party

LAMPS = f"{HERE}.Lamps"
SETTINGS = ("agent_ids", "convolution")

# Agent ids


@pytest.mark.parametrize(
    ("game", "settings", "num_ids"),
    [
        ("Favour", {}, 2),
        ("Favour", {"training__agent_ids": False}, 0),
        ("Favour", {"training__policies": "per_agent"}, 0),
        ("Nim", {"training__policies": "by_group"}, 0),
        ("Lamps", {}, 2),
        ("Lamps", {"model__type": CONVOLUTIONAL}, 0),
    ],
)
def test_ids_are_added_if_agents_share_a_network_that_can_take_them(tmp_path, game, settings, num_ids):
    assert check_training_setup(third_party(tmp_path, f"{HERE}.{game}", **settings)).num_ids == num_ids


@pytest.mark.parametrize("shape", [(2, 20, 24, 3), (1, 3, 20, 24, 3), (1, 2, 20, 24), (2,)])
def test_batch_of_another_shape_is_rejected(tmp_path, shape):
    policy = make_algorithm(third_party(tmp_path, LAMPS)).joint_policy()
    with pytest.raises(ModelError, match=r"shape \(B, 2, 20, 24, 3\)"):
        policy.actions(np.zeros(shape, np.uint8))


def test_ids_that_a_network_cannot_take_are_refused(tmp_path):
    with pytest.raises(ConfigurationError, match=r"training\.agent_ids"):
        check_training_setup(
            third_party(tmp_path, LAMPS, model__type=CONVOLUTIONAL, training__agent_ids=True)
        )


def test_configuration_saved_without_these_settings_keeps_plain_inputs(tmp_path):
    text = as_yaml(third_party(tmp_path, LAMPS))
    older = "".join(line for line in text.splitlines(True) if line.split(":")[0].strip() not in SETTINGS)
    new, old = (check_training_setup(saved_config(saved, "run", trust=True)) for saved in (text, older))
    assert (new.num_ids, new.picture.height) == (2, 20)
    assert (old.num_ids, old.picture, old.observation_shape) == (0, None, (20, 24, 3))


@pytest.mark.slow
def test_default_settings_solve_the_penalty_game(tmp_path):
    _, run = train(build_config("penalty_game", {"training.output_dir": str(tmp_path)}))
    policy = load_policy(run)
    assert {policy.act([0.0], agent) for agent in ("agent_0", "agent_1")} == {0, 2}
    with pytest.raises(ModelError, match=r"training\.agent_ids"):
        policy.act([0.0])


# Pictures


@pytest.mark.slow
def test_pictures_stay_bytes_in_fragments_and_in_the_replay_buffer(tmp_path):
    algorithm = make_algorithm(third_party(tmp_path, LAMPS, model__type="dqn"))
    algorithm.train()
    assert algorithm.env_runner.sample().observations.dtype == np.uint8
    assert algorithm.learner.buffers["shared"].draw(1).next_states.dtype == np.uint8


def test_flat_network_gets_floats_from_an_environment_of_bytes(tmp_path):
    config = third_party(tmp_path, LAMPS, training__normalize_observations=False)
    algorithm = build_algorithm(config, partial(ThirdPartyVectorEnvironment, Lamps))
    assert np.isfinite(algorithm.train()["learners"]["shared"]["loss"])


@pytest.mark.parametrize("height", [20, 200])
def test_encoder_reads_both_channel_orders_and_dtypes_alike(height):
    pictures = torch.randint(256, (3, height, 90, 3), dtype=torch.uint8, generator=torch.Generator())
    outputs = []
    for first, rows in ((False, pictures), (True, pictures.permute(0, 3, 1, 2)), (False, pictures.float())):
        picture = Picture(height, 90, 3, first, 255.0)
        small = torch.from_numpy(picture.scale_down(rows.numpy()[None])[0])
        assert small.dtype == rows.dtype
        outputs.append(PictureEncoder(picture, picture.size, torch.Generator())(small))
    torch.testing.assert_close(outputs[0], outputs[1], atol=1e-4, rtol=0)
    torch.testing.assert_close(outputs[0], outputs[2], atol=0.03, rtol=0)  # bytes are rounded when scaled


def unseen_lines(picture):
    """Return the rows and the columns of a picture on which the encoder's features do not depend."""
    convolutions = PictureEncoder(picture, picture.size, torch.Generator()).convolutions
    for parameter in convolutions.parameters():
        torch.nn.init.ones_(parameter)
    pixels = torch.ones(1, picture.channels, *picture.resolution, requires_grad=True)
    convolutions(pixels).sum().backward()
    seen = pixels.grad[0, 0] > 0
    return [(~seen.any(axis)).nonzero().flatten().tolist() for axis in (1, 0)]


@pytest.mark.parametrize("shape", [*((side, 100 - side) for side in range(33, 45)), (64, 64), (280, 480)])
def test_every_pixel_counts(shape):
    assert unseen_lines(Picture.of(spaces.Box(0, 255, (*shape, 3), np.uint8))) == [[], []]


def test_stored_network_without_padding_keeps_its_filters(tmp_path):
    team = check_training_setup(
        third_party(tmp_path, LAMPS, environment__factory_options={"shape": [44, 64]})
    )
    description = team.to_description()
    assert PolicyMapping.from_description(description).picture == team.picture
    del description["picture"]["padded"]
    assert unseen_lines(PolicyMapping.from_description(description).picture) == [[], [60, 61, 62, 63]]


def test_shipped_pong_shows_the_ball():
    with closing(vector_factory(build_config("cooperative_pong"))(1, 0)) as env:
        before = env.reset(0).copy()
        assert (env.step(np.zeros((1, 2), int)).observations != before).any()


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"training__critic": "centralized"},
        {"model__recurrent_size": 16},
        {"model__type": "vdn", "environment__factory_options": {"shape": [120, 100]}},
        {
            "model__type": "sac",
            "environment__factory_options": {"continuous": True, "shape": [6, 6, 1]},
            "training__num_episodes": 128,
            "training__num_epochs": 4,
        },
    ],
    ids=["ppo", "centralized", "recurrent", "vdn", "sac"],
)
def test_agents_learn_from_pictures(tmp_path, settings):
    common = {
        "environment__factory_options": {"shape": [8, 10, 3]},
        "model__gamma": 0.0,
        "training__num_episodes": 64,
        "training__evaluation_interval": None,
        "training__checkpoint_interval": 100,
    }
    config = third_party(tmp_path, LAMPS, 4, **{**common, **settings})
    policy = load_policy(train(config)[1])
    game = Lamps(**config.environment.factory_options)
    game.reset()
    for game.lit in (0, 1):
        policy.reset()
        action = policy.act(game.observe(None), "agent_1", action_mode="most_likely")
        assert (np.sum(action) > 0) == game.lit


def test_default_sizes_fit_large_pictures_into_memory():
    problem = {"factory": LAMPS, "factory_options": {"shape": [280, 480, 3]}, "max_episode_length": 125}
    config = build_config({"environment": problem})
    assert check_training_setup(config).observation_shape == (64 * 109 * 3 + 2,)
    assert estimate_training(config).memory < 4e9


# Video


def evaluate(run, *options):
    return main(["evaluate", "--checkpoint", str(run), "--trust", "--training.report", "false", *options])


@pytest.mark.slow
def test_video_has_a_frame_per_step(tmp_path):
    _, run = train(third_party(tmp_path, LAMPS, training__num_episodes=8))
    assert evaluate(run, "--video", str(tmp_path / "episode.gif")) == 0
    with Image.open(tmp_path / "episode.gif") as video:
        assert (video.n_frames, video.size) == (5, (24, 20))
        assert np.asarray(video.convert("L")).max() == 255


@pytest.mark.slow
@pytest.mark.parametrize(("name", "message"), [("episode.gif", "cannot render"), ("episode.mp4", ".gif")])
def test_impossible_video_is_an_error_and_leaves_no_file(tmp_path, capsys, name, message):
    _, run = train(third_party(tmp_path, f"{HERE}.Favour", training__num_episodes=8))
    assert evaluate(run, "--video", str(tmp_path / name)) == 2
    assert message in capsys.readouterr().err
    assert not (tmp_path / name).exists()


# The libraries themselves


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        "foraging_ppo",
        "foraging_qmix",
        "rware",
        "speaker_listener",
        "vmas_navigation",
        "vmas_simple_spread",
        "cooperative_pong",
        "tictactoe",
    ],
)
def test_benchmark_configurations_train_and_evaluate(tmp_path, name):
    short = {"num_episodes": 4, "total_envs": 2, "fragment_length": 6, "evaluation_episodes": 2}
    options = [word for key, value in short.items() for word in (f"--training.{key}", str(value))]
    steps = "40" if name == "cooperative_pong" else "6"  # enough to lose the ball
    options += ["--environment.max_episode_length", steps, "--training.output_dir", str(tmp_path)]
    options += ["--training.num_epochs", "1", "--training.report", "false"]
    assert main(["--config", name, "--quiet", "--training.name", "run", *options]) == 0
    assert "trained" in (tmp_path / "run" / "comparison.txt").read_text()
    assert load_policy(tmp_path / "run").team.own_spaces is not None
