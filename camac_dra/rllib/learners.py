"""Learners that stay synchronised even if their batches differ in size or are empty."""

import math
import os
import warnings
from collections.abc import Iterator
from contextlib import nullcontext
from functools import cache
from typing import Any

import ray
import torch
from ray.rllib.algorithms.sac.sac_learner import SACLearner
from ray.rllib.core import COMPONENT_OPTIMIZER
from ray.rllib.core.columns import Columns
from ray.rllib.core.learner.torch.torch_learner import TorchLearner
from ray.rllib.core.learner.training_data import TrainingData
from ray.rllib.evaluation.postprocessing import Postprocessing
from ray.rllib.policy.sample_batch import MultiAgentBatch

from camac_dra.rllib.failures import OtherLearnerError
from camac_dra.rllib.internals import make_train_batch
from camac_dra.rllib.minibatches import BatchSize, epoch_minibatches, minibatches
from camac_dra.training.distributed.connections import INTERFACE_VARIABLE, interface_of
from camac_dra.utils.machine import keep_freed_memory

LOG_TEMPERATURES = "log_temperatures"  # key in the state of a `Resumable`


class OnRayAddress(TorchLearner):
    """Learner whose gradient ports open on its Ray address's interface, unless the user has named one."""

    def __init__(self, **kwargs: Any) -> None:
        super().__init__(**kwargs)
        # RLlib forms torch's process group after it has constructed the remote learners.
        if self.config.num_learners and (interface := interface_of(ray.util.get_node_ip_address())):
            os.environ.setdefault(INTERFACE_VARIABLE, interface)


class MaskedLoss(OnRayAddress):
    """Learner that returns zero loss if all rows of a minibatch are masked out.

    RLlib's own learners would divide 0 by 0 in that case.
    """

    def compute_loss_for_module(
        self, *, module_id: str, config: Any, batch: dict[str, Any], fwd_out: dict[str, Any]
    ) -> torch.Tensor:
        """Return the algorithm's loss, or zero if the loss mask excludes every row of the batch.

        In the second case, the actor's and critic's outputs are multiplied by 0. Backpropagation then gives
        both networks zero gradients, whereas a constant loss would give them none.
        """
        if Columns.LOSS_MASK not in batch or batch[Columns.LOSS_MASK].any():
            # RLlib's explained variance of one row is NaN, which the run's metrics leave out.
            is_one_row = len(batch) == 1
            with (
                warnings.catch_warnings(action="ignore", category=UserWarning)
                if is_one_row
                else nullcontext()
            ):
                return super().compute_loss_for_module(
                    module_id=module_id, config=config, batch=batch, fwd_out=fwd_out
                )
        module = self.module[module_id].unwrapped()
        embeddings = fwd_out.get(Columns.EMBEDDINGS)
        values = module.compute_values(batch, embeddings=embeddings)
        return 0.0 * (values.sum() + fwd_out[Columns.ACTION_DIST_INPUTS].sum())


class Resumable(TorchLearner):
    """Learner that continues from a saved state under its own configuration."""

    def get_state(self, *args: Any, **kwargs: Any) -> dict[str, Any]:
        """Return RLlib's state, and SAC's learned temperatures, which RLlib leaves out."""
        state = super().get_state(*args, **kwargs)
        if isinstance(self, SACLearner) and COMPONENT_OPTIMIZER in state:
            state[LOG_TEMPERATURES] = {name: value.item() for name, value in self.curr_log_alpha.items()}
        return state

    def set_state(self, state: dict[str, Any]) -> None:
        """Restore a state, except its learning rates. RLlib would use those until after the next update."""
        optimizers = [each for name in self.module.keys() for _, each in self.get_optimizers_for_module(name)]  # noqa: SIM118
        rates = [[group["lr"] for group in optimizer.param_groups] for optimizer in optimizers]
        super().set_state(state)
        for optimizer, own_rates in zip(optimizers, rates, strict=True):
            for group, rate in zip(optimizer.param_groups, own_rates, strict=True):
                group["lr"] = rate
        for name, value in state.get(LOG_TEMPERATURES, {}).items():
            self.curr_log_alpha[name].data.fill_(value)


class WholeEpochs(MaskedLoss):
    """Learner mixin that gives each module ``num_epochs`` passes over its rows, however few they are.

    RLlib fills a module's minibatch by repeating its rows, and counts each repetition as an epoch.

    All learners update the same modules the same number of times. Every update averages gradients across
    learners, so one learner would otherwise block the others forever in any of these cases:

    - The learner has no rows for a module, because the module's agents were inactive.
    - The learner has fewer minibatches than the others.
    - The learner raises an error.
    """

    def _create_iterator_if_necessary(
        self,
        *,
        training_data: TrainingData,
        num_total_minibatches: int = 0,
        num_epochs: int = 1,
        minibatch_size: int | None = None,
        shuffle_batch_per_epoch: bool = False,
        **kwargs: Any,
    ) -> Any:
        batch, sizes = self._common_batch(training_data)
        if not sizes:  # RLlib needs a minibatch with a module
            return [batch]
        name, (rows, _) = next(iter(sizes.items()))
        size = minibatch_size or batch.count
        if len(self.module) > 1 or rows < size or Columns.SEQ_LENS in batch[name]:
            per_epoch = {name: each.minibatches(minibatch_size) for name, each in sizes.items()}
            return epoch_minibatches(batch, per_epoch, num_epochs, shuffle_batch_per_epoch)
        # A single feedforward module that fills a minibatch is cut as in RLlib, across epochs.
        count = max(num_epochs, num_total_minibatches or math.ceil(num_epochs * rows / size))
        if minibatch_size and Postprocessing.ADVANTAGES in batch[name]:  # V-trace needs steps in order
            return minibatches(batch, minibatch_size, count, shuffle_batch_per_epoch)
        return super()._create_iterator_if_necessary(
            training_data=TrainingData(batch=batch),
            num_total_minibatches=count,
            num_epochs=num_epochs,
            minibatch_size=minibatch_size,
            shuffle_batch_per_epoch=shuffle_batch_per_epoch,
            **kwargs,
        )

    def _common_batch(self, training_data: TrainingData) -> tuple[MultiAgentBatch, dict[str, BatchSize]]:
        """Return the batch of the modules that all learners update, and each one's largest size among them.

        If there is nothing to learn from, the batch keeps its masked rows, and the second result is empty.
        """
        names = sorted(self.module.keys())
        modules = {}
        failure = None
        try:
            batch = make_train_batch(self, training_data)
            modules = {
                n: rows for n, rows in batch.policy_batches.items() if self.should_module_be_updated(n, batch)
            }
        except Exception as error:  # noqa: BLE001 (raised below, after notifying the other learners)
            failure = error
        own = [[*BatchSize.of(modules.get(n)), n not in modules, failure is not None] for n in names]
        maxima = torch.tensor(own, dtype=torch.long, device=self.device)  # (modules, 4)
        if self.config.num_learners > 1:
            torch.distributed.all_reduce(maxima, torch.distributed.ReduceOp.MAX)
        if maxima[:, -1].any():
            raise failure or OtherLearnerError(
                "another learner failed to build its train batch. See that learner's error for the cause"
            )
        merged = zip(names, maxima.tolist(), strict=True)
        common = {name: BatchSize(*size) for name, (*size, is_missing, _) in merged if not is_missing}
        sizes = {name: size for name, size in common.items() if size.rows}
        return MultiAgentBatch({name: modules[name] for name in sizes or common}, batch.env_steps()), sizes


class InStep(WholeEpochs):
    """The learner mixin of the configurations with arrays."""

    def build(self) -> None:
        """Build the learner, and fuse its Adam optimisers unless ``fused`` or ``foreach`` is already set."""
        super().build()
        keep_freed_memory()
        for name in self.module.keys():  # noqa: SIM118 (not a dict)
            for _, optimizer in self.get_optimizers_for_module(name):
                for group in optimizer.param_groups if type(optimizer) is torch.optim.Adam else ():
                    if group["fused"] is None and group["foreach"] is None:
                        group["fused"] = True


class RepeatedBatches(TorchLearner):
    """APPO learner that trains on each batch as often as the circular buffer would, within one update.

    That buffer polls 10,000 times a second. It also produces a result for every repetition, of which the
    algorithm collects one per batch, so the metrics fall ever further behind.
    """

    def _create_iterator_if_necessary(self, **kwargs: Any) -> Iterator[MultiAgentBatch]:
        for _ in range(self.config.circular_buffer_iterations_per_batch):
            yield from super()._create_iterator_if_necessary(**kwargs)


@cache
def with_synchronization(learner: type[TorchLearner]) -> type[TorchLearner]:
    """Return the learner class with `InStep` mixed in."""
    if issubclass(learner, InStep):
        return learner
    return type(f"{learner.__name__}InStep", (InStep, learner), {})
