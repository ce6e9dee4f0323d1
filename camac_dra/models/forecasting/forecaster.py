"""A forecast of the next 24 hours of a series: the mean of a ridge regression and a small network.

Axes: n stacked forecasters, M windows, L lead times, F features, X predictors.
"""

from collections.abc import Iterable
from itertools import pairwise
from pathlib import Path
from types import ModuleType
from typing import Any

import numpy as np
import torch
from torch import nn

from camac_dra.environment.observations.timeline import HOURS
from camac_dra.models.forecasting.features import NUM_FEATURES, NUM_PREDICTORS
from camac_dra.models.stacking import stackable

STARTING_WEIGHTS = Path(__file__).with_name("weights.npz")  # from experiments/data/pretrain_forecaster.py

_LAYER_SIZES = (NUM_FEATURES, 48, 48, NUM_PREDICTORS + 2)
_GATE_GAIN = 0.2
_FORGETTING = 0.98  # per day of examples
_RIDGE_PENALTY = 100.0


@stackable
class RidgeRegression(nn.Module):
    """A linear model for each lead time, which shrinks towards ``prior`` and gradually forgets old data."""

    prior: torch.Tensor  # (n, L, X)
    coefficients: torch.Tensor  # (n, L, X)
    gram: torch.Tensor  # (n, L, X, X)
    moment: torch.Tensor  # (n, L, X)

    def __init__(self, prior: torch.Tensor, penalty: float = _RIDGE_PENALTY) -> None:
        super().__init__()
        self._penalty = penalty
        self.register_buffer("prior", prior.clone())
        self.register_buffer("coefficients", prior.clone())
        self.register_buffer("gram", torch.zeros(*prior.shape, prior.shape[-1]))
        self.register_buffer("moment", torch.zeros_like(prior))

    def update(self, predictors: torch.Tensor, targets: torch.Tensor) -> None:
        """Refit with one more day of examples; those whose target (n, M, L) is NaN are left out."""
        rows = (predictors * targets.isfinite()[..., None]).transpose(1, 2)  # (n, L, M, X)
        self.gram = _FORGETTING * self.gram + rows.mT @ rows
        self.moment = _FORGETTING * self.moment + (rows * targets.nan_to_num().mT[..., None]).sum(2)
        penalty = self._penalty * torch.eye(rows.shape[-1])
        self.coefficients = torch.linalg.solve(self.gram + penalty, self.moment + self._penalty * self.prior)


@stackable
class Forecaster(nn.Module):
    """Forecasts a series from its `Features`, in spreads from its level.

    The network weights the regression's predictors according to the situation, and estimates its own error.
    Every tensor has a leading axis of size n, so that many agents' forecasters run in one matrix product.
    """

    def __init__(self) -> None:
        """Create one forecaster whose weights are all zero."""
        super().__init__()
        self.weights = nn.ParameterList(torch.zeros(1, *sizes) for sizes in pairwise(_LAYER_SIZES))
        self.biases = nn.ParameterList(torch.zeros(1, 1, size) for size in _LAYER_SIZES[1:])
        self.regression = RidgeRegression(torch.zeros(1, HOURS, NUM_PREDICTORS))

    @classmethod
    def pretrained(cls) -> Forecaster:
        """Return a forecaster with the starting weights, which have seen only generated series."""
        forecaster = cls()
        with np.load(STARTING_WEIGHTS) as arrays:
            forecaster.load_state_dict({name: torch.from_numpy(array) for name, array in arrays.items()})
        return forecaster

    @np.errstate(invalid="ignore")  # NaN features give NaN, as in torch
    def forward(self, features: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the forecast and its expected absolute error, (n, M, L) each, for features (1, M, L, F)."""
        mean, error = _network(np, features, _as_arrays(self.weights), _as_arrays(self.biases))
        linear = np.vecdot(features[..., :NUM_PREDICTORS], self.regression.coefficients.numpy()[:, None])
        return 0.5 * (mean + linear), error

    def loss(self, features: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        """Return each network's Huber loss (n,), to which NaN targets (n, M, L) contribute nothing."""
        mean, error = _network(torch, features, self.weights, self.biases)
        outcomes = targets.nan_to_num().expand_as(mean)
        of_mean = nn.functional.huber_loss(mean, outcomes, reduction="none")
        of_error = nn.functional.huber_loss(error, (mean.detach() - outcomes).abs(), reduction="none")
        return ((of_mean + 0.2 * of_error) * targets.isfinite()).mean((1, 2))

    def descend(
        self, features: torch.Tensor, targets: torch.Tensor, learning_rate: float
    ) -> tuple[np.ndarray, np.ndarray]:
        """Take a gradient step, and keep it in each network whose loss it lowers.

        The step's root mean square is ``learning_rate``, much as with Adam, but there is no optimiser state.
        Returns the losses (n,) before the step, and the mask (n,) of the networks that kept it.
        """
        parameters = list(self.parameters())
        with torch.enable_grad():
            loss = self.loss(features, targets)
            gradients = torch.autograd.grad(loss.sum(), parameters)
        with torch.no_grad():
            size = torch.cat([gradient.flatten(1) for gradient in gradients], 1).square().mean(1).sqrt()
            previous = [parameter.clone() for parameter in parameters]
            for parameter, gradient in zip(parameters, gradients, strict=True):
                parameter.sub_(learning_rate * gradient / size[:, None, None])
            accepted = self.loss(features, targets) < loss
            for parameter, value in zip(parameters, previous, strict=True):
                parameter[~accepted] = value[~accepted]
        return loss.detach().numpy(), accepted.numpy()


def _as_arrays(parameters: nn.ParameterList) -> list[np.ndarray]:
    """Return views of the parameters. Iterating over the list itself would take longer than a layer."""
    return [tensor.numpy(force=True) for tensor in parameters._parameters.values() if tensor is not None]


def _network(xp: ModuleType, features: Any, weights: Iterable[Any], biases: Iterable[Any]) -> tuple[Any, Any]:
    """Return the network's forecast and expected error (n, M, L), in the array library ``xp``.

    Gradients need torch. A decision uses NumPy, whose calls cost far less on arrays of this size.
    """
    # NumPy's arcsinh is vectorised, and torch's is not.
    outputs = xp.asarray(np.arcsinh(np.asarray(features))).reshape(len(features), -1, NUM_FEATURES)
    for layer, (weight, bias) in enumerate(zip(weights, biases, strict=True)):
        outputs = (outputs.clip(min=0.0) if layer else outputs) @ weight + bias
    outputs = outputs.reshape(len(outputs), -1, HOURS, NUM_PREDICTORS + 2)
    gates, offset, error = outputs[..., :NUM_PREDICTORS], outputs[..., -2], outputs[..., -1]
    mean = offset + _GATE_GAIN * xp.linalg.vecdot(gates, features[..., :NUM_PREDICTORS])
    return mean, xp.logaddexp(error, xp.zeros_like(error))
