"""The fast tanh matches torch's in values, derivatives, vmap, export and TorchScript."""

import pytest
import torch
from torch import nn
from torch.autograd import forward_ad
from torch.func import vmap

from camac_dra.models import tanh
from camac_dra.models.layers import make_activation

X = 4 * torch.randn(2, 300, 128, generator=torch.Generator().manual_seed(0))
X[0, 0, :2] = torch.tensor([-1e30, 1e-30])


def gradient(f):
    x = X.clone().requires_grad_()
    return torch.autograd.grad(f(x), x, X.sign())[0]


def forward_mode(f):
    with forward_ad.dual_level():
        return forward_ad.unpack_dual(f(forward_ad.make_dual(X, X.sign()))).tangent


def second_derivative(f):
    x = X.clone().requires_grad_()
    (first,) = torch.autograd.grad(f(x).sum(), x, create_graph=True)
    return torch.autograd.grad(first.sum(), x)[0]


USES = {
    "values": lambda f: f(X),
    "transposed": lambda f: f(X.transpose(0, 2)),
    "half precision": lambda f: f(X.bfloat16()),
    "gradient": gradient,
    "second derivative": second_derivative,
    "forward mode": forward_mode,
    "vmap": lambda f: vmap(f, in_dims=2)(X.permute(1, 2, 0)),
    "export": lambda f: torch.export.export(f, (torch.zeros_like(X),)).module()(X),
}
if hasattr(torch.jit, "script"):  # the supported versions of torch that still have TorchScript
    USES["trace"] = lambda f: torch.jit.trace(f, torch.zeros_like(X))(X)
    USES["script"] = lambda f: torch.jit.script(f)(X)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*torch.jit.* is not supported in Python 3.14")
@pytest.mark.parametrize("use", USES)
def test_fast_tanh_matches_torch(use, monkeypatch):
    monkeypatch.setattr(tanh, "_MKL_IS_FAST", False)
    torch.testing.assert_close(USES[use](make_activation("tanh")), USES[use](nn.Tanh()))
