"""Tests that the fast categorical distribution matches RLlib's."""

import pytest
import torch
from ray.rllib.core.distribution.torch.torch_distribution import TorchCategorical

from camac_dra.models.distributions import IMPOSSIBLE
from camac_dra.rllib.distributions import Categorical


@pytest.mark.parametrize("shape", [(4,), (7, 4), (7, 3, 4)])
def test_values_and_gradients_match_rllib(shape):
    torch.manual_seed(0)
    logits = torch.randn(shape)
    other = torch.randn(shape)
    actions = torch.randint(3, shape[:-1])
    logits[..., -1] = other[..., -1] = IMPOSSIBLE
    logits.requires_grad_()

    def figures(kind):
        made = kind.from_logits(logits)
        found = made.logp(actions), made.entropy(), kind.from_logits(other).kl(made)
        gradients = torch.autograd.grad(sum(found).sum(), logits)
        shapes = made.sample().shape, made.sample(sample_shape=(2,)).shape
        return found, gradients, shapes, made.to_deterministic().sample()

    torch.testing.assert_close(figures(Categorical), figures(TorchCategorical))


def test_samples_follow_the_probabilities_and_exclude_masked_actions():
    torch.manual_seed(0)
    wanted = torch.tensor([0.0, 0.7, 0.0, 0.2, 0.1, 0.0])
    drawn = Categorical(wanted.log().clamp(min=IMPOSSIBLE).expand(100_000, -1)).sample()
    shares = drawn.bincount(minlength=6) / len(drawn)
    torch.testing.assert_close(shares, wanted, atol=0.005, rtol=0)
    assert not shares[wanted == 0].any()


def test_gradients_flow_through_one_hot_samples():
    logits = torch.zeros(5, 3, requires_grad=True)
    drawn = Categorical(logits).rsample()
    assert drawn.round().sum(-1).tolist() == [1.0] * 5
    assert torch.autograd.grad(drawn[:, 0].sum(), logits)[0].all()
