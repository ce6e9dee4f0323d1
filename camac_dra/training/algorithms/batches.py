"""Joins on-policy training batches, and splits them into minibatches.

A batch holds either rows (rows, ...) or, for a recurrent network, S sequences of T steps (S, T, ...). A
batch of sequences also has the columns ``memory`` (S, M) and ``active`` (S, T).
"""

from collections.abc import Iterator, Sequence

import torch

from camac_dra.training.algorithms.learner import Batch

PADDING_WEIGHTS = "padding_weights"


def concatenate(parts: Sequence[Batch]) -> Batch:
    """Return one batch of all parts. Sequences that a time limit cut short are padded with inactive steps."""
    if len(parts) == 1:
        return dict(parts[0])
    if "memory" in parts[0]:
        steps = max(part["active"].shape[1] for part in parts)
        parts = [_pad_sequences(part, steps) for part in parts]
    return {name: torch.cat([part[name] for part in parts]) for name in parts[0]}


def _pad_sequences(batch: Batch, steps: int) -> Batch:
    padded = dict(batch)
    for name, column in batch.items():
        if name != "memory" and column.shape[1] < steps:
            padding = column.new_zeros(len(column), steps - column.shape[1], *column.shape[2:])
            padded[name] = torch.cat([column, padding], dim=1)
    return padded


def stack_batches(batches: Sequence[Batch]) -> Batch:
    """Return the rows of P batches as equal blocks, for a stack of policies.

    Shorter batches repeat their first row. The column `PADDING_WEIGHTS` is then added: its mean in each block
    is 1, and it is 0 for the padding.
    """
    lengths = [len(batch["actions"]) for batch in batches]
    joined = concatenate(batches)
    if min(lengths) == max(lengths):
        return joined
    counts = torch.tensor(lengths, device=joined["actions"].device)[:, None]  # (P, 1)
    offsets = torch.arange(max(lengths), device=counts.device)  # (rows,)
    is_real = offsets < counts  # (P, rows)
    rows = (counts.cumsum(0) - counts + offsets * is_real).flatten()
    padded = {name: column.index_select(0, rows) for name, column in joined.items()}
    return {**padded, PADDING_WEIGHTS: (is_real * (len(offsets) / counts)).flatten()}


def split_batch(batch: Batch, counts: Sequence[int]) -> list[Batch]:
    """Return consecutive parts of a batch, which have ``counts`` rows."""
    columns = [column.split(list(counts)) for column in batch.values()]
    return [dict(zip(batch, part, strict=True)) for part in zip(*columns, strict=True)]


def masked_column(batch: Batch, name: str) -> torch.Tensor:
    """Return the tensor ``name`` of a batch, with one row per sample.

    If the batch holds sequences, they are flattened, and steps in which the agent is inactive are dropped.
    """
    return batch[name][batch["active"]] if "memory" in batch else batch[name]


def minibatches(
    batches: dict[str, Batch], num_epochs: int, per_epoch: int, generator: torch.Generator
) -> Iterator[dict[str, Batch]]:
    """Yield ``per_epoch`` per-policy minibatches in each of ``num_epochs`` epochs.

    Every row is used once per epoch, in an order drawn from ``generator``. A policy's minibatches are of
    nearly equal size. A policy with very few rows is missing from the last minibatches of each epoch.
    """
    for _ in range(num_epochs):
        splits = {}
        for name, batch in batches.items():
            length = len(batch["actions"])
            count = min(per_epoch, max(1, length // 2))  # at least two rows each, to compute a variance
            splits[name] = torch.randperm(length, generator=generator).tensor_split(count)
        for k in range(per_epoch):
            yield {
                name: {key: c.index_select(0, parts[k].to(c.device)) for key, c in batches[name].items()}
                for name, parts in splits.items()
                if k < len(parts)
            }
