"""The observations of all agents in the steps of `PPOAuctions`, for a network that talks through boards.

A bid depends on the rows of every agent that it hears. These rows, its *view*, are stored without padding,
and once for all bidders of a step that hear everyone. In place of an observation, a bid has a *span*: five
integers that locate its view and, within that, its own rows, and give the share of the others that it heard.

Axes: B environments, N agents, X columns, P stored rows, Q bids.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import torch

from camac_dra.environment.observations.board_rows import AT_STAKE, BOARD, NUM_MARKERS, PackedRows
from camac_dra.models.boards import BoardModel, post_notes, read_boards
from camac_dra.utils.errors import ConfigurationError

STEP_ROWS = "step_rows"  # entry of a batch: its `StepRows`
VIEW_START, VIEW_SIZE, OWN_OFFSET, OWN_SIZE, PERCENT_HEARD = range(5)


@dataclass(frozen=True)
class StepRows:
    """The rows (P, X) that a batch's spans refer to. It is no column, so minibatches share it uncut."""

    rows: torch.Tensor


def check_rows(packed: PackedRows, env: np.ndarray, agent: np.ndarray) -> None:
    """Raise `ConfigurationError` unless the rows have the layout of `board_rows`, with these bidders (Q,)."""
    at_stake = packed.owners()[packed.rows[:, AT_STAKE] != 0.0]
    bidders = env * packed.sizes.shape[1] + agent
    if not np.array_equal(at_stake, bidders) or (packed.rows[:, BOARD] < 0.0).any():
        raise ConfigurationError(
            "model.type: a network with boards needs observations whose rows name their board and mark each "
            "bidder's row at stake, such as those of --config talking_shop"
        )


def draw_losses(dropout: float, num_problems: int, rng: np.random.Generator) -> np.ndarray:
    """Return each problem's chance that a bidder misses an agent's notes.

    A share ``dropout`` of the problems loses notes: half of them all, and the others a uniform share.
    """
    if not dropout:
        return np.zeros(num_problems)
    return (rng.random(num_problems) < dropout) * np.minimum(2.0 * rng.random(num_problems), 1.0)


def pack_step(
    packed: PackedRows, env: np.ndarray, agent: np.ndarray, losses: np.ndarray, rng: np.random.Generator
) -> tuple[np.ndarray, np.ndarray]:
    """Return the rows (P, X) of the views of the given bidders (Q,), and their spans (Q, 5).

    Each bidder misses each other agent with its environment's chance in ``losses`` (B,).
    """
    rows, sizes = packed
    starts = sizes.cumsum().reshape(sizes.shape) - sizes
    view_start = starts[env, 0]
    own = starts[env, agent] - view_start, sizes[env, agent]
    spans = np.stack([view_start, sizes.sum(axis=1)[env], *own, np.full(len(env), 100)], axis=1)

    lossy = np.flatnonzero(losses[env])
    if not len(lossy):
        return rows, spans
    env, agent, view = env[lossy], agent[lossy], np.arange(len(lossy))
    hears = rng.random((len(lossy), sizes.shape[1])) >= losses[env, None]
    hears[view, agent] = True
    heard_sizes = sizes[env] * hears
    heard_starts = heard_sizes.cumsum().reshape(hears.shape) - heard_sizes
    spans[lossy, VIEW_START] = len(rows) + heard_starts[:, 0]
    spans[lossy, VIEW_SIZE] = heard_sizes.sum(axis=1)
    spans[lossy, OWN_OFFSET] = heard_starts[view, agent] - heard_starts[:, 0]
    spans[lossy, PERCENT_HEARD] -= 100 * (~hears).sum(axis=1) // max(sizes.shape[1] - 1, 1)
    return np.concatenate([rows, _gather(rows, starts[env].ravel(), heard_sizes.ravel())]), spans


def join_steps(rows: Sequence[np.ndarray], spans: Sequence[np.ndarray]) -> tuple[np.ndarray, np.ndarray]:
    """Concatenate several arrays of rows, and the spans that refer to each."""
    joined = np.concatenate(spans)
    joined[:, VIEW_START] += np.cumsum([0, *map(len, rows[:-1])]).repeat(list(map(len, spans)))
    return rows[0] if len(rows) == 1 else np.concatenate(rows), joined  # they may take gigabytes


def cut_steps(rows: np.ndarray, spans: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return only the ``rows`` that ``spans`` refer to, and the spans within those."""
    starts, first, view = np.unique(spans[:, VIEW_START], return_index=True, return_inverse=True)
    sizes = spans[first, VIEW_SIZE]
    moved = spans.copy()
    moved[:, VIEW_START] = (sizes.cumsum() - sizes)[view]
    return _gather(rows, starts, sizes), moved


def placeholder_step(num_columns: int) -> tuple[np.ndarray, np.ndarray]:
    """Return one row and the span of its lone bidder, for a batch without conflicts."""
    rows = np.zeros((1, num_columns), np.float32)
    rows[:, -NUM_MARKERS:] = 0.0, 1.0, 1.0
    return rows, np.array([[0, 1, 0, 1, 100]])


def score_spans(model: BoardModel, rows: torch.Tensor, spans: torch.Tensor) -> torch.Tensor:
    """Return the scores (Q,) of the bids. Consecutive bids of one view share the work on its notes."""
    view_start, view_size, own_offset, own_size, percent_heard = spans.unbind(1)
    starts, view_of_bid = view_start.unique_consecutive(return_inverse=True)
    sizes = torch.zeros_like(starts).scatter_(0, view_of_bid, view_size)
    written, view = concatenated_ranges(starts, sizes)
    boards = post_notes(model, rows.index_select(0, written), view, len(starts))
    own, bidder = concatenated_ranges(view_start + own_offset, own_size)
    heard = percent_heard.to(rows.dtype) / 100.0
    return read_boards(model, boards, rows.index_select(0, own), view_of_bid[bidder], bidder, heard)


def concatenated_ranges(starts: torch.Tensor, sizes: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the concatenated ranges, and each element's range."""
    owner = torch.repeat_interleave(sizes)
    offsets = starts + sizes - sizes.cumsum(0)
    return offsets.index_select(0, owner) + torch.arange(len(owner), device=owner.device), owner


def _gather(rows: np.ndarray, starts: np.ndarray, sizes: np.ndarray) -> np.ndarray:
    indices, _ = concatenated_ranges(torch.from_numpy(starts), torch.from_numpy(sizes))
    return rows.take(indices.numpy(), axis=0)
