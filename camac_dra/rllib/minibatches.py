"""The division of a learner's train batch into minibatches.

A minibatch consists of whole blocks. A block is a row, a recurrent network's sequence, the bids of one
conflict, those that share a view if agents talk, or the consecutive steps that V-trace reads together.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import torch
from ray.rllib.core.columns import Columns
from ray.rllib.evaluation.postprocessing import Postprocessing
from ray.rllib.policy.sample_batch import MultiAgentBatch, SampleBatch

from camac_dra.rllib.board_steps import STEP_ROWS, VIEW_START, StepRows, concatenated_ranges
from camac_dra.rllib.episodes import LOWER_BIDS


class BatchSize(NamedTuple):
    """The numbers of rows and of blocks in a module's batch."""

    rows: int
    blocks: int

    @classmethod
    def of(cls, batch: SampleBatch | None) -> BatchSize:
        """Return a batch's size, including masked rows; zero if the loss mask excludes all of them."""
        if batch is None or (Columns.LOSS_MASK in batch and not batch[Columns.LOSS_MASK].any()):
            return cls(0, 0)
        ends = _block_ends(batch)
        return cls(len(batch), len(batch[Columns.ACTIONS] if ends is None else ends))

    def minibatches(self, size: int | None) -> int:
        """Return the number of minibatches of about ``size`` rows per epoch; 1 if ``size`` is None."""
        return 1 if size is None else min(math.ceil(self.rows / size), self.blocks)


def epoch_minibatches(
    batch: MultiAgentBatch, per_epoch: Mapping[str, int], num_epochs: int, reshuffle: bool
) -> Iterator[MultiAgentBatch]:
    """Yield ``num_epochs`` passes, in each of which a module's rows form ``per_epoch`` minibatches.

    No minibatch holds a row twice. A module with fewer minibatches than another skips the first of each
    epoch, because RLlib reports the losses of the last.
    """
    longest = max(per_epoch.values())
    parts: dict[str, list[SampleBatch]] = {}
    for _ in range(num_epochs):
        if reshuffle or not parts:
            parts = {name: _split(rows, per_epoch[name]) for name, rows in batch.policy_batches.items()}
        for index in range(-longest, 0):
            present = {name: own[index] for name, own in parts.items() if -index <= len(own)}
            yield MultiAgentBatch(present, batch.env_steps())


def minibatches(batch: MultiAgentBatch, size: int, count: int, reshuffle: bool) -> Iterator[MultiAgentBatch]:
    """Yield ``count`` minibatches of ``size`` rows per module, or of all its rows if it has fewer.

    As in RLlib's iterator, a minibatch may span two epochs. Unlike that one, this function also shuffles the
    first epoch, and does not copy every row twice in each later one.
    """
    indices = {
        name: _across_epochs(rows, min(size, len(rows)), count, reshuffle)
        for name, rows in batch.policy_batches.items()
    }
    for index in range(count):
        parts = {name: _select(rows, indices[name][index]) for name, rows in batch.policy_batches.items()}
        yield MultiAgentBatch(parts, batch.env_steps())


def _split(rows: SampleBatch, count: int) -> list[SampleBatch]:
    """Deal the blocks at random to ``count`` minibatches. If another learner has more, some are reused."""
    if count == 1:
        return [rows]
    ends = _block_ends(rows)
    population = len(rows[Columns.ACTIONS]) if ends is None else len(ends)
    order = torch.randperm(population, device=rows[Columns.ACTIONS].device)
    order = order.repeat(math.ceil(count / population))[: max(count, population)]
    return [_select(rows, _rows_of(blocks, ends)) for blocks in order.tensor_split(count)]


def _across_epochs(rows: SampleBatch, size: int, count: int, reshuffle: bool) -> Sequence[torch.Tensor]:
    """Return the row indices of ``count`` minibatches, cut from a series of shuffled epochs."""
    device = rows[Columns.ACTIONS].device
    ends = _block_ends(rows)
    population = len(rows) if ends is None else len(ends)
    per_minibatch = math.ceil(size * population / len(rows))
    epochs = math.ceil(count * per_minibatch / population)
    orders = [torch.randperm(population, device=device) for _ in range(epochs if reshuffle else 1)]
    series = torch.cat(orders if reshuffle else orders * epochs)[: count * per_minibatch]
    return [_rows_of(blocks, ends) for blocks in series.view(count, -1)]


def _block_ends(rows: SampleBatch) -> torch.Tensor | None:
    """Return the index after each block's last row, or None if each entry of the first axis is a block."""
    if STEP_ROWS in rows:
        views = rows[Columns.OBS][:, VIEW_START]
        is_last = (views.diff(append=views.new_tensor([-1])) != 0) & (rows[LOWER_BIDS] == 0)
    elif LOWER_BIDS in rows:
        is_last = rows[LOWER_BIDS] == 0
    elif Postprocessing.ADVANTAGES in rows or Columns.SEQ_LENS in rows or Columns.LOSS_MASK not in rows:
        return None
    else:  # V-trace: a masked row holds the final observation of the steps before it
        is_last = ~rows[Columns.LOSS_MASK].bool()
    return is_last.nonzero()[:, 0] + 1


def _rows_of(blocks: torch.Tensor, ends: torch.Tensor | None) -> torch.Tensor:
    if ends is None:
        return blocks
    sizes = ends.diff(prepend=ends.new_zeros(1))
    return concatenated_ranges((ends - sizes)[blocks], sizes[blocks])[0]


def _select(rows: SampleBatch, indices: torch.Tensor) -> SampleBatch:
    def select(column: Any) -> Any:
        if isinstance(column, dict):  # such as a hidden state
            return {key: select(part) for key, part in column.items()}
        return column if isinstance(column, StepRows) else column.index_select(0, indices)

    selected = SampleBatch(select(rows))
    selected.zero_padded = rows.zero_padded
    return selected
