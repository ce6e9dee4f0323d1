"""Learners that stay synchronised even if their batches differ in size or are empty."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from functools import cache
from typing import Any

import torch
from ray.rllib.algorithms.sac.sac_learner import SACLearner
from ray.rllib.core import COMPONENT_OPTIMIZER
from ray.rllib.core.columns import Columns
from ray.rllib.core.learner.torch.torch_learner import TorchLearner
from ray.rllib.core.learner.training_data import TrainingData
from ray.rllib.evaluation.postprocessing import Postprocessing
from ray.rllib.policy.sample_batch import MultiAgentBatch, SampleBatch

from camac_dra.rllib.episodes import LOWER_BIDS
from camac_dra.rllib.internals import make_train_batch
from camac_dra.utils.errors import TrainingDivergedError
from camac_dra.utils.machine import keep_freed_memory

LOG_TEMPERATURES = "log_temperatures"  # key in the state of a `Resumable`


class MaskedLoss(TorchLearner):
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
        if _valid_rows(batch):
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


class InStep(MaskedLoss):
    """Learner mixin that makes all learners update the same modules the same number of times.

    Every module update averages gradients across learners, so an update blocks until all learners reach it.
    Without this mixin, one learner would block the others forever in any of these cases:

    - The learner has no rows for a module, because the module's agents were inactive.
    - The learner has fewer minibatches than the others.
    - The learner raises an error.
    """

    def build(self) -> None:
        """Build the learner, and switch its Adam optimisers to the fused implementation.

        An optimiser is left unchanged if its ``fused`` or ``foreach`` option is already set.
        """
        super().build()
        keep_freed_memory()
        for name in self.module.keys():  # noqa: SIM118 (not a dict)
            for _, optimizer in self.get_optimizers_for_module(name):
                for group in optimizer.param_groups if type(optimizer) is torch.optim.Adam else ():
                    if group["fused"] is None and group["foreach"] is None:
                        group["fused"] = True

    def _create_iterator_if_necessary(
        self,
        *,
        training_data: TrainingData,
        num_total_minibatches: int = 0,
        num_epochs: int = 1,
        minibatch_size: int | None = None,
        **kwargs: Any,
    ) -> Any:
        names = sorted(self.module.keys())
        modules = {}
        failure = None
        try:
            batch = make_train_batch(self, training_data)
            modules = {
                n: rows for n, rows in batch.policy_batches.items() if self.should_module_be_updated(n, batch)
            }
            size = minibatch_size or batch.count
        except Exception as error:  # noqa: BLE001 (raised below, after notifying the other learners)
            failure = error
        # Count the minibatches needed to cover each module's rows; 0 if it has no valid rows.
        rows = [_valid_rows(modules.get(name, {})) for name in names]
        needed = [(num_epochs * amount + size - 1) // size if amount else 0 for amount in rows]
        maxima = torch.tensor([failure is not None, *needed], dtype=torch.long, device=self.device)
        if self.config.num_learners > 1:
            torch.distributed.all_reduce(maxima, torch.distributed.ReduceOp.MAX)
        stop, *needed = maxima.tolist()
        if stop:
            raise failure or TrainingDivergedError(
                "another learner failed to build its train batch. See that learner's error for the cause"
            )
        if any(needed):  # RLlib needs at least one module
            modules = {name: modules[name] for name, amount in zip(names, needed, strict=True) if amount}
        batch = MultiAgentBatch(modules, batch.env_steps())
        count = num_total_minibatches or max(1, *needed)
        independent = modules and all(Postprocessing.ADVANTAGES in rows for rows in modules.values())
        if minibatch_size and independent:  # V-trace needs steps in order
            return minibatches(batch, minibatch_size, count, kwargs.get("shuffle_batch_per_epoch", False))
        return super()._create_iterator_if_necessary(
            training_data=TrainingData(batch=batch),
            num_total_minibatches=count,
            num_epochs=num_epochs,
            minibatch_size=minibatch_size,
            **kwargs,
        )


class RepeatedBatches(TorchLearner):
    """APPO learner that trains on each batch as often as the circular buffer would, within one update.

    That buffer polls 10,000 times a second. It also produces a result for every repetition, of which the
    algorithm collects one per batch, so the metrics fall ever further behind.
    """

    def _create_iterator_if_necessary(self, **kwargs: Any) -> Iterator[MultiAgentBatch]:
        for _ in range(self.config.circular_buffer_iterations_per_batch):
            yield from super()._create_iterator_if_necessary(**kwargs)


def minibatches(batch: MultiAgentBatch, size: int, count: int, reshuffle: bool) -> Iterator[MultiAgentBatch]:
    """Yield ``count`` shuffled minibatches, each with ``size`` rows per module, repeating epochs as needed.

    This function replaces RLlib's minibatch iterator, which does not shuffle the first epoch and copies every
    row twice in each later epoch. The rows of an auction's conflict stay together.
    """
    row_indices = {
        name: _shuffled_rows(rows, size, count, reshuffle) for name, rows in batch.policy_batches.items()
    }
    for index in range(count):
        parts = {
            name: SampleBatch({key: rows[key].index_select(0, row_indices[name][index]) for key in rows})
            for name, rows in batch.policy_batches.items()
        }
        yield MultiAgentBatch(parts, batch.env_steps())


def _shuffled_rows(rows: SampleBatch, size: int, count: int, reshuffle: bool) -> Sequence[torch.Tensor]:
    """Return the row indices of ``count`` minibatches."""
    device = rows[Columns.ACTIONS].device

    def draw(population: int, per_minibatch: int) -> torch.Tensor:
        epochs = math.ceil(count * per_minibatch / population)
        orders = [torch.randperm(population, device=device) for _ in range(epochs if reshuffle else 1)]
        return torch.cat(orders if reshuffle else orders * epochs)[: count * per_minibatch].view(count, -1)

    if LOWER_BIDS not in rows:
        return draw(len(rows), size).unbind()
    ends = (rows[LOWER_BIDS] == 0).nonzero()[:, 0] + 1
    lengths = ends.diff(prepend=ends.new_zeros(1))
    indices = []
    for conflicts in draw(len(ends), math.ceil(size * len(ends) / len(rows))):
        offsets = (ends[conflicts] - lengths[conflicts].cumsum(0)).repeat_interleave(lengths[conflicts])
        indices.append(offsets + torch.arange(len(offsets), device=device))
    return indices


def _valid_rows(batch: Any) -> int:
    """Return the number of rows in a module's batch, or 0 if the loss mask excludes all of them.

    If the mask excludes only some rows, those rows are still counted.
    """
    if Columns.LOSS_MASK in batch and not batch[Columns.LOSS_MASK].any():
        return 0
    return len(batch[Columns.OBS]) if Columns.OBS in batch else 0


@cache
def with_synchronization(learner: type[TorchLearner]) -> type[TorchLearner]:
    """Return the learner class with `InStep` mixed in."""
    if issubclass(learner, InStep):
        return learner
    return type(f"{learner.__name__}InStep", (InStep, learner), {})
