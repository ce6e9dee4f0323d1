"""The RLModules' common parts: the keys of their ``model_config``, their actor, and the batch readers."""

from dataclasses import replace
from typing import Any

import torch
from ray.rllib.core.columns import Columns
from ray.rllib.core.rl_module.torch import TorchRLModule

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.config.schema.model import ENTITY_MODELS
from camac_dra.environment.observations.row_space import RowSpace
from camac_dra.environment.third_party.pictures import Picture
from camac_dra.models.actor import Actor
from camac_dra.models.factory import has_boards, has_network_class, make_actor
from camac_dra.models.team import SHARED, PolicyMapping
from camac_dra.rllib.action_inputs import network_action_space
from camac_dra.rllib.episodes import MASK, without_mask
from camac_dra.rllib.scaling import make_scaler
from camac_dra.utils.errors import ModelError
from camac_dra.utils.logger import warn_once

# Keys of ``model_config``
NETWORK = "network"  # the settings of the ``model`` section, except ``convolution``
CONVOLUTION = "convolution"  # ``model.convolution``
CRITIC = "critic"  # ``training.critic``
NUM_AGENTS = "num_agents"  # of the environment; only the configurations with arrays supply it
PICTURE = "picture"  # a run's `Picture` or None; its environment has scaled the pictures down already
KINDS = "kinds"  # a run's `KindColumns` or None
SCALES_CHANNELS = "scales_channels"  # by their own bounds; missing in earlier releases
READS_ROWS = "reads_rows"  # the result of `reads_rows`; None until then, and missing in earlier releases

FULLY_CONNECTED_TYPES = ("actor_critic", "policy_gradient")  # model types that use a fully connected network


def team_of(module: TorchRLModule, picture: Picture | None) -> PolicyMapping:
    """Return a `PolicyMapping` whose agents all have the module's observation and action spaces."""
    shape = tuple(without_mask(module.observation_space).shape)
    if picture is not None and len(shape) > 1:
        shape = (picture.size,)
    rows = reads_rows(module)
    agents = tuple(map(str, range(module.model_config.get(NUM_AGENTS, 1))))
    actions = network_action_space(module.action_space)
    return PolicyMapping(agents, (SHARED,), (0,) * len(agents), shape, actions, rows=rows, picture=picture)


def reads_rows(module: TorchRLModule) -> bool:
    """Return whether the module takes the last column of a two-dimensional observation for a mask of rows.

    The configurations with arrays ask the environment. RLlib's own give a module only its spaces, so there
    it reads rows if it gets a `RowSpace`, or if its network cannot read the observation as a whole.
    """
    settings = module.model_config
    if "shows_rows" in settings:
        return bool(settings["shows_rows"])
    if settings.get(READS_ROWS, True) is None:
        space = without_mask(module.observation_space)
        may_be_rows = isinstance(space, RowSpace) or len(space.shape) < 2  # a connector may flatten rows
        rows = may_be_rows or _fails_on_whole_observation(module, tuple(space.shape))
        module.model_config = settings | {READS_ROWS: rows}  # RLlib's checkpoints store it
    return bool(module.model_config.get(READS_ROWS, True))


def _fails_on_whole_observation(module: TorchRLModule, shape: tuple[int, ...]) -> bool:
    config = network_config(module.model_config[NETWORK])
    if len(shape) != 2 or not has_network_class(config.model):
        return False
    team = PolicyMapping(
        ("0",), (SHARED,), (0,), shape, network_action_space(module.action_space), rows=False
    )
    try:
        make_actor(config, team, torch.Generator())  # which leaves the seeded global generator alone
    except ModelError:
        return True
    return False


def network_config(model: dict[str, Any]) -> Config:
    """Return the `Config` used to build networks from these ``model`` settings."""
    return build_config({"model": model, "training": {"normalize_observations": False}}, refuse_unused="none")


def find_picture(module: TorchRLModule, config: Config) -> Picture | None:
    """Return the layout of the pictures that the module is to read with convolutions, if any."""
    settings = module.model_config
    if PICTURE in settings:
        return settings[PICTURE]
    wanted = settings.get(CONVOLUTION)
    if wanted is None:  # elsewhere, RLlib's checkpoints of earlier releases must still fit
        wanted = not settings.get("shows_rows", True)
    if not wanted or config.model.type not in FULLY_CONNECTED_TYPES:
        return None
    picture = Picture.of(without_mask(module.observation_space))
    if picture is None or settings.get(SCALES_CHANNELS):
        return picture
    return replace(picture, ranges=None)


def build_actor(module: TorchRLModule, config: Config, picture: Picture | None = None) -> Actor:
    """Return the module's actor, with `ObservationScaling`'s scaler unless it reads pictures or boards."""
    actor = make_actor(config, team_of(module, picture))
    kind = config.model.type
    if kind in ENTITY_MODELS and len(actor.input_shape) == 1:
        warn_once(
            f"model.type: {kind!r} expects one observation row per agent, but the environment returns a "
            "flat vector. Set observation_type to 'graph' in env_config to get a row for each neighbour. In "
            "your own environment, call topology(...) on a configuration with arrays, such as PPOArrays"
        )
    if picture is None and not has_boards(config.model):
        actor.observation_scaler = make_scaler(actor.input_shape, module.model_config.get(KINDS))
    return actor


def observations_in(batch: dict[str, Any]) -> torch.Tensor:
    """Return the batch's observations (rows, *shape) as float32, without their action masks."""
    return without_mask(batch[Columns.OBS]).float()


def masks_in(batch: dict[str, Any]) -> torch.Tensor | None:
    """Return the batch's boolean action masks (rows, A), or None if it has none."""
    observations = batch[Columns.OBS]
    return observations[MASK].bool() if isinstance(observations, dict) else batch.get(MASK)
