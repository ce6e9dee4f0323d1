"""The learner of ``training.optimizer: muon``."""

from typing import Any

import torch
from ray.rllib.core.learner.learner import DEFAULT_OPTIMIZER
from ray.rllib.core.learner.torch.torch_learner import TorchLearner


class MuonLearner(TorchLearner):
    """Learner mixin that updates weight matrices by Muon (Jordan et al. 2024), and other weights by Adam.

    Muon's steps are scaled to the size of Adam's, so both follow one learning rate. It has torch's weight
    decay of 0.1. The gradients of the two are clipped separately.
    """

    def configure_optimizers_for_module(self, module_id: str, config: Any = None) -> None:
        """Register both optimisers. The metrics of the default one are the run's, so that is the first."""
        parameters = [each for each in self.get_parameters(self.module[module_id]) if each.requires_grad]
        matrices = [each for each in parameters if _is_matrix(each)]
        others = [each for each in parameters if not _is_matrix(each)]
        optimizers: list[torch.optim.Optimizer] = []
        if matrices:
            optimizers.append(torch.optim.Muon(matrices, adjust_lr_fn="match_rms_adamw"))
        if others:
            optimizers.append(torch.optim.Adam(others))
        for name, optimizer in zip((DEFAULT_OPTIMIZER, "adam"), optimizers, strict=False):
            self.register_optimizer(
                module_id=module_id,
                optimizer_name=name,
                optimizer=optimizer,
                params=optimizer.param_groups[0]["params"],
                lr_or_lr_schedule=config.lr,
            )


def _is_matrix(parameter: torch.Tensor) -> bool:
    return parameter.ndim == 2 and min(parameter.shape) > 1
