"""A user's network acts after loading as it did in training, or is refused by the attribute's name."""

import numpy as np
import pytest
import torch
from torch import nn

from camac_dra.config.config_loader import build_config
from camac_dra.environment import Environment
from camac_dra.models import BaseModel, load_model
from camac_dra.models.policy_loading import joint_policy
from camac_dra.training import Trainer
from camac_dra.training.algorithms.ppo import PPO
from camac_dra.training.environments import check_training_setup, new_team
from camac_dra.utils.errors import ModelError

LOST = ["tensor", "array", "list", "dict", "unsaved_buffer", "lazy", "counter", "warm_up"]
KEPT = ["buffer", "module_list", "constant", "cache", "noise"]


class Network(BaseModel):
    """Keeps a part of its computation in the attribute ``part``, in the way that ``kind`` names."""

    def __init__(self, input_size, output_size, kind):
        super().__init__(input_size, output_size, kind=kind)
        self.kind = kind
        self.last = nn.Linear(input_size, output_size)
        nn.init.zeros_(self.last.weight)
        if kind.endswith("buffer"):
            self.register_buffer("part", torch.randn(input_size), persistent=kind == "buffer")
            return
        layer = nn.Linear(input_size, input_size)
        self.part = {
            "tensor": torch.randn(input_size),
            "array": np.random.default_rng().random(input_size, np.float32),
            "list": [layer],
            "dict": {0: layer},
            "module_list": nn.ModuleList([layer]),
            "constant": torch.arange(input_size) / input_size,
            "counter": 0,
            "warm_up": 0,
        }.get(kind)

    def forward(self, x):
        match self.kind:
            case "list" | "dict" | "module_list":
                return self.last(self.part[0](x))
            case "lazy" if self.part is None:
                self.part = torch.randn(x.shape[-1])
            case "counter":
                self.part += 1
            case "warm_up" if torch.is_grad_enabled():
                self.part += 0.005
            case "cache":
                self.part = x.sin()
            case "noise":
                return self.last(x + torch.randn_like(x))
        return self.last(x * torch.as_tensor(self.part))


def config_of(kind, **settings):
    return build_config(
        "test", {"model.type": f"{__name__}.Network", "model.options": {"kind": kind}, **settings}
    )


@pytest.mark.parametrize("kind", LOST)
def test_state_outside_the_state_dict_is_refused_by_name(kind, tmp_path):
    with pytest.raises(ModelError, match=r"model\.type: .* would not store Network\.part\. "):
        check_training_setup(config_of(kind))
    with pytest.raises(ModelError, match=r"would not store Network\.part\. "):
        Network(3, 2, kind).save(tmp_path / "model.pt")
    assert not list(tmp_path.iterdir())


def test_a_trainer_refuses_such_a_model_before_it_trains():
    config = build_config("test")
    with pytest.raises(ModelError, match=r"would not store Network\.part\. "):
        Trainer(Environment(config), Network(64, 4, "tensor"), config)


@pytest.mark.parametrize("kind", KEPT)
def test_stored_or_harmless_state_passes_and_the_check_changes_nothing(kind, tmp_path):
    check_training_setup(config_of(kind))
    model = Network(3, 2, kind)
    generator = torch.get_rng_state()
    model.save(tmp_path / "model.pt")
    assert torch.equal(torch.get_rng_state(), generator)
    assert not load_model(tmp_path / "model.pt").last.weight.any()


def test_a_stored_run_gets_the_random_tensors_of_its_training():
    config = config_of("tensor")
    team = new_team(config)
    (trained,) = PPO(config, team).policies.values()
    (loaded,) = joint_policy(config, team, {"shared": trained.inference_weights()}).actors
    assert torch.equal(loaded.torso.model.part, trained.torso.model.part)
