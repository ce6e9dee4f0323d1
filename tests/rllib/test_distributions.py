"""Tests that the fast categorical distribution matches RLlib's."""

import pytest
import torch
from ray.rllib.core.distribution.torch.torch_distribution import TorchCategorical

from camac_dra.models.distributions import MASKED_LOGIT
from camac_dra.rllib.distributions import Categorical


@pytest.mark.parametrize("shape", [(4,), (7, 4), (7, 3, 4)])
def test_values_and_gradients_match_rllib(shape):
    torch.manual_seed(0)
    logits = torch.randn(shape)
    other = torch.randn(shape)
    actions = torch.randint(3, shape[:-1])
    logits[..., -1] = other[..., -1] = MASKED_LOGIT
    logits.requires_grad_()

    def evaluate(distribution_class):
        policy = distribution_class.from_logits(logits)
        outputs = policy.logp(actions), policy.entropy(), distribution_class.from_logits(other).kl(policy)
        gradients = torch.autograd.grad(sum(outputs).sum(), logits)
        shapes = policy.sample().shape, policy.sample(sample_shape=(2,)).shape
        return outputs, gradients, shapes, policy.to_deterministic().sample()

    torch.testing.assert_close(evaluate(Categorical), evaluate(TorchCategorical))


def test_samples_follow_the_probabilities_and_exclude_masked_actions():
    torch.manual_seed(0)
    probabilities = torch.tensor([0.0, 0.7, 0.0, 0.2, 0.1, 0.0])
    samples = Categorical(probabilities.log().clamp(min=MASKED_LOGIT).expand(100_000, -1)).sample()
    shares = samples.bincount(minlength=6) / len(samples)
    torch.testing.assert_close(shares, probabilities, atol=0.005, rtol=0)
    assert not shares[probabilities == 0].any()


def test_gradients_flow_through_one_hot_samples():
    logits = torch.zeros(5, 3, requires_grad=True)
    samples = Categorical(logits).rsample()
    assert samples.round().sum(-1).tolist() == [1.0] * 5
    assert torch.autograd.grad(samples[:, 0].sum(), logits)[0].all()
