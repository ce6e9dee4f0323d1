"""`Optimizer`: agreement with torch, gradient clipping, and handling of non-finite values."""

import subprocess
import sys
from typing import Any

import pytest
import torch
from torch import nn

from camac_dra.models.files import tensors_to_arrays
from camac_dra.training.algorithms.optimization import Optimizer
from camac_dra.training.algorithms.update_rules import OPTIMIZERS
from camac_dra.utils.errors import ConfigurationError, TrainingDivergedError

TORCH_OPTIMIZERS: dict[str, Any] = {
    "adam": lambda p: torch.optim.Adam(p, lr=0.1, eps=1e-5),
    "adamw": lambda p: torch.optim.AdamW(p, lr=0.1, eps=1e-5),
    "sgd": lambda p: torch.optim.SGD(p, lr=0.1, momentum=0.9),
    "rmsprop": lambda p: torch.optim.RMSprop(p, lr=0.1, alpha=0.99, eps=1e-5),
}


def network() -> nn.Sequential:
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(3, 5), nn.Tanh(), nn.Linear(5, 1))


def loss_of(module: nn.Module) -> torch.Tensor:
    return (module(torch.linspace(-1, 1, 12).view(4, 3)) - 1.0).square().mean()


@pytest.mark.parametrize("kind", OPTIMIZERS)
def test_each_optimizer_matches_its_torch_counterpart(kind: str) -> None:
    actual = network()
    expected = network()
    optimizer = Optimizer(actual, kind, 0.1)
    stock = TORCH_OPTIMIZERS[kind](expected.parameters())
    for _ in range(5):
        optimizer.step(loss_of(actual))
        stock.zero_grad()
        loss_of(expected).backward()
        stock.step()
    for one, other in zip(actual.parameters(), expected.parameters(), strict=True):
        torch.testing.assert_close(one, other, rtol=1e-4, atol=1e-5)


@pytest.mark.parametrize("kind", OPTIMIZERS)
def test_each_optimizer_exchanges_its_state_with_its_torch_counterpart(kind: str) -> None:
    """Released checkpoints hold the states of torch's classes, and workers receive states as arrays."""
    actual = network()
    expected = network()
    optimizer = Optimizer(actual, kind, 0.5)
    stock = TORCH_OPTIMIZERS[kind](expected.parameters())
    for step in range(6):
        if step == 3:
            actual.load_state_dict(expected.state_dict())
            optimizer.load_state_dict(tensors_to_arrays(stock.state_dict()))
        if step == 5:
            stock.load_state_dict(optimizer.state_dict())
        optimizer.step(loss_of(actual))
        stock.zero_grad()
        loss_of(expected).backward()
        stock.step()
    torch.testing.assert_close(actual.state_dict(), expected.state_dict(), rtol=1e-4, atol=1e-5)


@pytest.mark.parametrize(
    ("module", "message"),
    [
        (nn.Linear(3, 5), "is for 4 parameters, not 2"),
        (nn.Sequential(nn.Linear(3, 6), nn.Linear(6, 1)), r"must have the shape \(6, 3\), got \(5, 3\)"),
    ],
)
def test_state_of_other_parameters_is_rejected(module: nn.Module, message: str) -> None:
    trained = network()
    optimizer = Optimizer(trained)
    optimizer.step(loss_of(trained))
    with pytest.raises(ValueError, match=message):
        Optimizer(module).load_state_dict(optimizer.state_dict())


@pytest.mark.slow
def test_training_does_not_import_the_compiler_of_torch() -> None:
    """That import takes seconds, in the main process and in every worker."""
    program = (
        "import sys\n"
        "from camac_dra.training.algorithm import make_algorithm\n"
        "from camac_dra.config.config_loader import build_config\n"
        "algorithm = make_algorithm(build_config('test'))\n"
        "algorithm.train()\n"
        "algorithm.learner.set_state(algorithm.learner.get_state(), 0)\n"
        "print('torch._dynamo' in sys.modules)"
    )
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=120)
    assert result.stdout.strip() == "False", result.stderr


def test_only_gradients_above_the_limit_are_clipped() -> None:
    free = network()
    norm = Optimizer(free, "sgd", 1.0).step(loss_of(free))
    for limit, length in ((norm / 4, norm / 4), (norm * 4, norm)):
        clipped = network()
        before = [p.detach().clone() for p in clipped.parameters()]
        assert Optimizer(clipped, "sgd", 1.0, limit).step(loss_of(clipped)) == pytest.approx(norm)
        moved = torch.cat([(a - b).flatten() for a, b in zip(clipped.parameters(), before, strict=True)])
        assert moved.norm().item() == pytest.approx(length, rel=1e-4)


def test_non_finite_loss_or_gradient_leaves_the_weights_unchanged() -> None:
    module = network()
    optimizer = Optimizer(module)
    before = [parameter.detach().clone() for parameter in module.parameters()]
    with pytest.raises(TrainingDivergedError, match="the loss must be finite, got inf"):
        optimizer.step(loss_of(module) * torch.inf)
    root = module[0].weight[0, 0].sub(module[0].weight[0, 0].item()).sqrt()  # 0, with an infinite slope
    with pytest.raises(TrainingDivergedError, match="the gradient norm must be finite"):
        optimizer.step(loss_of(module) + root)
    assert all(torch.equal(*pair) for pair in zip(module.parameters(), before, strict=True))


def test_restored_optimizer_matches_an_uninterrupted_optimizer() -> None:
    one = network()
    two = network()
    first = Optimizer(one, "adam", 0.1)
    for _ in range(3):
        first.step(loss_of(one))
    second = Optimizer(two, "adam", 0.5)
    two.load_state_dict(one.state_dict())
    second.load_state_dict(first.state_dict())
    assert second.learning_rate == 0.1
    for optimizer, module in ((first, one), (second, two)):
        optimizer.learning_rate = 0.01
        optimizer.step(loss_of(module))
    assert all(torch.equal(*pair) for pair in zip(one.parameters(), two.parameters(), strict=True))


def test_unknown_optimizer_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match=r"must be one of adam, .*, got 'adma'. Did you mean 'adam'"):
        Optimizer(network(), "adma")


def test_parameter_groups_are_clipped_separately() -> None:
    """A large gradient in one part must not shrink the update of another."""
    module = nn.ModuleDict({"steep": nn.Linear(2, 1), "flat": nn.Linear(2, 3)})
    optimizer = Optimizer(module, "sgd", 1.0, 1.0, parts=[module["steep"], module["flat"]])
    x = torch.ones(1, 2)
    before = module["flat"].bias.detach().clone()
    norm = optimizer.step(100.0 * module["steep"](x).sum() + 0.1 * module["flat"](x).sum())
    assert norm == pytest.approx((100.0**2 * 3 + 0.1**2 * 9) ** 0.5)
    torch.testing.assert_close(before - module["flat"].bias, torch.full((3,), 0.1))
