"""The observations of all agents in the steps of `PPOAuctions`, for a network that talks through boards.

A bid depends on every agent's rows, so a step's rows are stored once, without padding. In place of an
observation, a bid has a *span*: the start and the end of its step's rows, and those of its own.

Axes: B environments, N agents, L rows per agent, X columns, P stored rows, Q bids.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import torch

from camac_dra.environment.observations.board_rows import AT_STAKE, BOARD, NUM_MARKERS
from camac_dra.models.boards import BoardModel, post_notes, read_boards, without_padding
from camac_dra.utils.errors import ConfigurationError

STEP_ROWS = "step_rows"  # entry of a batch: its `StepRows`
STEP_START, STEP_END, OWN_START, OWN_END = range(4)


@dataclass(frozen=True)
class StepRows:
    """The rows (P, X) that a batch's spans refer to. It is no column, so minibatches share it uncut."""

    rows: torch.Tensor


def pack_step(observations: np.ndarray, env: np.ndarray, agent: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the rows (P, X) of observations (B, N, L, X), and the spans (Q, 4) of the given bidders.

    Raises:
        ConfigurationError: the observations do not have the layout of `board_rows`.
    """
    num_envs, num_agents = observations.shape[:2]
    rows, owner = without_padding(observations)
    bidders = env * num_agents + agent
    if not np.array_equal(owner[rows[:, AT_STAKE] != 0.0], bidders) or (rows[:, BOARD] < 0.0).any():
        raise ConfigurationError(
            "model.type: a network with boards needs observations whose rows name their board and mark each "
            "bidder's row at stake, such as those of --config talking_shop"
        )
    starts = np.searchsorted(owner, np.arange(num_envs * num_agents + 1))
    limits = [env * num_agents, (env + 1) * num_agents, bidders, bidders + 1]
    return rows, starts[np.stack(limits, axis=1)]


def join_steps(rows: Sequence[np.ndarray], spans: Sequence[np.ndarray]) -> tuple[np.ndarray, np.ndarray]:
    """Concatenate several arrays of rows, and the spans that refer to each."""
    offsets = np.cumsum([0, *map(len, rows[:-1])])
    shifted = [own + offset for own, offset in zip(spans, offsets, strict=True)]
    joined = rows[0] if len(rows) == 1 else np.concatenate(rows)  # they may take gigabytes
    return joined, np.concatenate(shifted)


def cut_steps(rows: np.ndarray, spans: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the stretch of ``rows`` that ``spans`` refer to, and the spans within it."""
    start, end = (spans.min(), spans.max()) if len(spans) else (0, 0)
    return rows[start:end], spans - start


def placeholder_step(num_columns: int) -> tuple[np.ndarray, np.ndarray]:
    """Return one row and the span of its lone bidder, for a batch without conflicts."""
    rows = np.zeros((1, num_columns), np.float32)
    rows[:, -NUM_MARKERS:] = 0.0, 1.0, 1.0
    return rows, np.array([[0, 1, 0, 1]])


def score_spans(model: BoardModel, rows: torch.Tensor, spans: torch.Tensor) -> torch.Tensor:
    """Return the scores (Q,) of the bids. Consecutive bids of one step share the work on its notes."""
    steps, step_of_bid = spans[:, STEP_START].unique_consecutive(return_inverse=True)
    ends = torch.zeros_like(steps).scatter_(0, step_of_bid, spans[:, STEP_END])
    written, step = concatenated_ranges(steps, ends)
    boards = post_notes(model, rows.index_select(0, written), step, len(steps))
    own, bidder = concatenated_ranges(spans[:, OWN_START], spans[:, OWN_END])
    return read_boards(model, boards, rows.index_select(0, own), step_of_bid[bidder], bidder)


def concatenated_ranges(starts: torch.Tensor, ends: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the concatenated ranges, and each element's range."""
    lengths = ends - starts
    owner = torch.repeat_interleave(lengths)
    offsets = ends - lengths.cumsum(0)
    return offsets[owner] + torch.arange(len(owner), device=owner.device), owner
