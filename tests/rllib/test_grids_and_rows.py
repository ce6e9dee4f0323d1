"""Under RLlib's own configurations, a module tells a user's grid from rows of entities by its space alone."""

import pickle

import numpy as np
import pytest
import torch
from gymnasium import spaces
from ray.rllib.algorithms.ppo.torch.default_ppo_torch_rl_module import DefaultPPOTorchRLModule
from ray.rllib.core.rl_module.rl_module import RLModule

from camac_dra.models import BaseModel
from camac_dra.rllib import RLlibEnvironment, network_spec
from camac_dra.rllib.module_parts import READS_ROWS

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::DeprecationWarning")]  # RLlib's own
GRID = spaces.Box(0.0, 1.0, (3, 2))


class Spy(BaseModel):
    """Accepts any observation, and keeps the latest."""

    def __init__(self, input_size, output_size):
        super().__init__(input_size, output_size)
        self.layer = torch.nn.Linear(1, output_size)

    def forward(self, state):
        self.seen = state
        return self.layer(state.flatten(1)[:, :1])


class RowReader(BaseModel):
    """Written for rows with a mask, as an environment with ``shows_rows`` has them."""

    def __init__(self, input_size, output_size):
        super().__init__(input_size, output_size)
        self.layer = torch.nn.Linear(input_size, output_size)

    def forward(self, state):
        return (self.layer(state[:, :, :-1]) * state[:, :, -1:]).sum(1)


def module_for(space, network=Spy, released=False):
    spec = network_spec(type=network)
    if released:  # as in the RLlib checkpoints of earlier releases
        del spec.model_config[READS_ROWS]
    spec.module_class = DefaultPPOTorchRLModule
    spec.observation_space, spec.action_space = pickle.loads(pickle.dumps(space)), spaces.Discrete(2)
    return spec.build()


def test_users_network_sees_its_grid_unchanged(tmp_path):
    observations = torch.from_numpy(np.float32([[[1.0, 0.1], [0.5, 0.0], [0.2, 0.9]]]))
    module_for(GRID).save_to_path(tmp_path)
    for module in (module_for(GRID), RLModule.from_checkpoint(tmp_path)):
        module.forward_inference({"obs": observations})
        torch.testing.assert_close(module.actor.torso.model.seen, observations)


def test_rows_are_still_read_as_rows():
    graph = RLlibEnvironment({"num_agents": 3, "observation_type": "graph"})
    space = graph.get_observation_space(graph.agents[0])
    assert module_for(space).actor.input_shape == space.shape
    assert module_for(GRID, RowReader).actor.input_shape == (3, 2)
    assert module_for(GRID, released=True).actor.input_shape == (3, 2)
