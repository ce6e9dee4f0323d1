"""Agents that post learned notes on boards, and read the boards before they bid.

A board is the plain sum of its notes. A process can therefore add up its own agents' notes, and send one
array however many agents it holds. Observations have the layout of `board_rows`. A *step* is one environment
at one decision.

Axes: S steps, n agents, L rows per agent, X columns, F features, P rows without padding, M boards per step,
K boards with notes, C numbers per note, Q bidders, R rows of bidders.
"""

import threading
import traceback
from abc import abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from itertools import chain
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import nn
from torch.func import functional_call

from camac_dra.environment.observations.board_rows import AT_STAKE, BOARD, NUM_MARKERS, VALID, PackedRows
from camac_dra.models.base import BaseModel
from camac_dra.models.deciding import Audience, Decider, Heard, Prepared, decide_together
from camac_dra.models.devices import device_of
from camac_dra.models.evaluation_mode import warn_about_layers
from camac_dra.utils.errors import ModelError

_SWAP_LOCK = threading.Lock()  # `functional_call` swaps the weights of a model, which threads may share
_METHODS = ("notes", "sum_notes", "scores")
_ROUNDING = 1e-6  # a network may amplify that of float64, and a score may be near 0
_SAMPLE_SHAPE = (2, 3, 2)  # steps, agents and rows of `check_board_model`'s sample


class Reading(NamedTuple):
    """The inputs of Q bidders: the K boards of their steps, and their own R rows. Nothing is padded.

    A step is one shop at one decision. A row has F features, and a note has C numbers.

    Attributes:
        boards: (K, C) the sum of the notes on each board that has any.
        counts: (K,) the number of those notes.
        step: (K,) each board's step, in ascending order. A step without notes leaves a gap.
        features: (R, F) those of the bidders' own rows.
        board: (R,) each row's index into ``boards``.
        bidder: (R,) each row's bidder.
        at_stake: (Q,) the index of the row that each bidder bids for.
        heard: (Q,) the share of the other agents whose notes have reached each bidder.
    """

    boards: torch.Tensor
    counts: torch.Tensor
    step: torch.Tensor
    features: torch.Tensor
    board: torch.Tensor
    bidder: torch.Tensor
    at_stake: torch.Tensor
    heard: torch.Tensor


class BoardModel(BaseModel):
    """The base class of networks whose agents talk through boards. Implement `notes` and `scores`.

    ``AuctionPPO`` trains both, since the gradient flows from the bids through the boards into the notes.
    ``input_size`` is F, the number of a row's features, and ``output_size`` is 1. P counts rows, C the
    numbers in a note, and Q bidders. Training computes in float32. Trained agents decide in float64, so that
    the order in which processes add their notes changes no bid.
    """

    def notes(self, features: torch.Tensor) -> torch.Tensor:
        """Map the features (P, F) of rows to their notes (P, C). A note must depend on its row alone."""
        raise ModelError(f"{type(self).__name__} must implement notes, or else sum_notes")

    def sum_notes(
        self, features: torch.Tensor, at_stake: torch.Tensor, board: torch.Tensor, num_boards: int
    ) -> torch.Tensor:
        """Return the sum (num_boards, C) of the `notes` on each ``board`` (P,).

        Implement this instead of `notes` if they are mostly zeros, or depend on ``at_stake`` (P,), which is 1
        in the rows that are bid for.
        """
        notes = self.notes(features)
        if notes.ndim != 2 or len(notes) != len(features):
            raise _shape_error(self, "notes", f"({len(features)}, size)", notes)
        return sum_by(notes, board, num_boards)

    @abstractmethod
    def scores(self, reading: Reading) -> torch.Tensor:
        """Return the scores (Q,). Each must depend only on its bidder's inputs and its step's boards."""

    def forward(self, state: torch.Tensor) -> torch.Tensor:
        """Return the scores (n, 1) for the observations (n, L, X) of one step; 0 without a bid."""
        outputs = decide_together(BoardDecider(self), state.detach().cpu().numpy()[None])
        return torch.from_numpy(outputs[0]).to(state)

    def make_decider(self, actor: Any) -> Decider:
        """Return the decider with which the agents address everyone."""
        return BoardDecider(self)


def sum_by(values: torch.Tensor, index: torch.Tensor, count: int) -> torch.Tensor:
    """Add up the rows of ``values`` (P, C) that share an ``index`` (P,), into (count, C)."""
    return values.new_zeros(count, values.shape[1]).index_add_(0, index, values)


def board_model_of(actor: Any) -> BoardModel | None:
    """Return an `Actor`'s network if its agents talk through boards."""
    model = getattr(getattr(actor, "torso", None), "model", None)
    return model if isinstance(model, BoardModel) else None


def post_notes(model: BoardModel, rows: torch.Tensor, step: torch.Tensor, num_steps: int) -> torch.Tensor:
    """Return the boards (S, M, C + 1) with the notes of ``rows`` (P, X). The last column counts the notes.

    M reaches to the last board that has a note.
    """
    if model.training:
        model.eval()  # see `EvaluationMode`
    board = rows[:, BOARD].long()
    num_boards = int(board.max()) + 1 if len(board) else 1
    index = step * num_boards + board
    sums = model.sum_notes(rows[:, :-NUM_MARKERS], rows[:, AT_STAKE], index, num_steps * num_boards)
    if sums.ndim != 2 or len(sums) != num_steps * num_boards:
        raise _shape_error(model, "sum_notes", f"({num_steps * num_boards}, size)", sums)
    counts = torch.bincount(index, minlength=len(sums))
    return torch.cat([sums, counts[:, None].to(sums)], dim=1).unflatten(0, (num_steps, num_boards))


def read_boards(
    model: BoardModel,
    boards: torch.Tensor,
    rows: torch.Tensor,
    step: torch.Tensor,
    bidder: torch.Tensor,
    heard: torch.Tensor,
) -> torch.Tensor:
    """Return the scores (Q,), given the bidders' ``rows`` (R, X) with their ``step`` and ``bidder`` (R,)."""
    num_boards = boards.shape[1]
    flat = boards.flatten(0, 1)
    has_notes = flat[:, -1] > 0.0
    used = has_notes.nonzero()[:, 0]
    index_among_used = has_notes.cumsum(0) - 1
    reading = Reading(
        boards=flat[:, :-1].index_select(0, used),
        counts=flat[used, -1].detach(),
        step=used // num_boards,
        features=rows[:, :-NUM_MARKERS],
        board=index_among_used[step * num_boards + rows[:, BOARD].long()],
        bidder=bidder,
        at_stake=rows[:, AT_STAKE].nonzero()[:, 0],
        heard=heard,
    )
    scores = model.scores(reading)
    if scores.shape != reading.at_stake.shape:
        raise _shape_error(model, "scores", f"({len(reading.at_stake)},)", scores)
    return scores


def _shape_error(model: BoardModel, method: str, expected: str, actual: torch.Tensor) -> ModelError:
    name = type(model).__name__
    return ModelError(f"{name}.{method} must return the shape {expected}, got {tuple(actual.shape)}")


@dataclass(frozen=True)
class BoardDecider:
    """The decision of some agents of a `BoardModel`. Their one message is the sum of their notes.

    It keeps the weights that the model has at its first use.
    """

    model: BoardModel
    audience: Audience = "everyone"
    sums_messages = True

    @torch.no_grad()
    def prepare(self, observations: np.ndarray | PackedRows) -> Prepared:
        """Return the boards (S, 1, M, C + 1) that the notes of observations (S, n, L, X) add up to."""
        packed = observations if isinstance(observations, PackedRows) else PackedRows.of(observations)
        num_steps, num_agents = packed.sizes.shape
        rows, agent = packed.rows, packed.owners()
        boards = self._in_float64(post_notes, rows.astype(np.float64), agent // num_agents, num_steps)
        is_bidder = np.zeros(num_steps * num_agents, bool)
        is_bidder[agent[rows[:, AT_STAKE] > 0.0]] = True
        own = is_bidder[agent]
        return Prepared((rows[own], agent[own], is_bidder.reshape(num_steps, num_agents)), boards[:, None])

    @torch.no_grad()
    def act(self, prepared: Prepared, heard: Heard) -> np.ndarray:
        """Return the scores (S, n, 1), given the boards of all senders that were heard; 0 without a bid."""
        rows, agent, is_bidder = prepared.inputs
        scores = np.zeros(is_bidder.shape)
        if len(rows):
            boards = heard.messages.sum(axis=1)
            step = agent // is_bidder.shape[1]
            bidder = is_bidder.cumsum()[agent] - 1
            shares = np.full(is_bidder.sum(), heard.share)
            inputs = boards, rows.astype(np.float64), step, bidder, shares
            scores[is_bidder] = self._in_float64(read_boards, *inputs)
        return scores[..., None]

    @cached_property
    def _weights(self) -> dict[str, torch.Tensor]:
        """The model's weights in float64, named as in a `_Call`. A tied one is listed for each layer."""
        with _SWAP_LOCK:
            layers = self.model.named_modules(prefix="model")
            own = (chain(m.named_parameters(path, False), m.named_buffers(path, False)) for path, m in layers)
            return {name: value.double() for name, value in chain(*own) if value.is_floating_point()}

    def _in_float64(self, function: Callable[..., torch.Tensor], *arguments: Any) -> np.ndarray:
        """Return ``function(model, *arguments)`` for arrays, with the model's weights in float64."""
        weights, device = self._weights, device_of(self.model)
        tensors = tuple(torch.as_tensor(each, device=device) for each in arguments)
        with _SWAP_LOCK:
            result = functional_call(_Call(self.model, function), weights, tensors, tie_weights=False)
        return result.cpu().numpy()


def decide_alone(decider: BoardDecider, packed: PackedRows) -> np.ndarray:
    """Return the scores (S, n, 1) of agents that hear nobody; 0 without a bid."""
    owners = packed.owners()
    bidders = owners[packed.rows[:, AT_STAKE] > 0.0]
    scores = np.zeros(packed.sizes.size)
    if len(bidders):  # each has a step of its own
        alone = PackedRows(packed.rows[np.isin(owners, bidders)], packed.sizes.take(bidders)[:, None])
        prepared = decider.prepare(alone)
        assert prepared.message is not None
        scores[bidders] = decider.act(prepared, Heard(prepared.message, share=0.0)).ravel()
    return scores.reshape(*packed.sizes.shape, 1)


class _Call(nn.Module):
    """A function of a model as a module, since `functional_call` runs only ``forward``."""

    def __init__(self, model: BoardModel, function: Callable[..., torch.Tensor]) -> None:
        super().__init__()
        self.model = model
        self._function = function

    def forward(self, *arguments: torch.Tensor) -> torch.Tensor:
        return self._function(self.model, *arguments)


def check_board_model(model: BoardModel, num_features: int) -> None:
    """Score random rows of several steps at once, and then for one agent at a time, as lone actors do.

    Raises:
        ModelError: the model fails, or the scores differ.
    """
    name = type(model).__name__
    observations = _random_observations(num_features)
    decider = BoardDecider(model)
    try:
        together = decide_together(decider, observations)
        apart = [_decide_apart(decider, step) for step in observations]
    except ModelError:
        raise
    except Exception as error:  # a user's network can raise anything
        frames = traceback.extract_tb(error.__traceback__)
        methods = [f"{each.name}, line {each.lineno}" for each in frames if each.name in _METHODS]
        raise ModelError(
            f"{name} raised {type(error).__name__} in {next(reversed(methods), 'a trial')}: {error}. It gets "
            f"{num_features} features, in float32 or float64, so register constant tensors as buffers"
        ) from error
    if not np.allclose(together, apart, rtol=_ROUNDING, atol=_ROUNDING, equal_nan=True):
        raise ModelError(
            f"{name} would bid differently in a deployment. A note must depend only on its row, and a score "
            "only on its bidder's rows and its step's boards. Remove noise and statistics over a batch"
        )
    warn_about_layers(model)


def _random_observations(num_features: int) -> np.ndarray:
    """Return agents that all bid, and all have a row for each board."""
    observations = np.random.default_rng(0).random((*_SAMPLE_SHAPE, num_features + NUM_MARKERS), np.float32)
    observations[..., BOARD] = np.arange(_SAMPLE_SHAPE[-1])
    observations[..., AT_STAKE] = np.arange(_SAMPLE_SHAPE[-1]) == 0
    observations[..., VALID] = 1.0
    return observations


def _decide_apart(decider: BoardDecider, agents: np.ndarray) -> list[np.ndarray]:
    prepared = [decider.prepare(own[None, None]) for own in agents]
    heard = Heard(np.concatenate([np.asarray(each.message) for each in prepared], axis=1))
    return [decider.act(each, heard)[0, 0] for each in prepared]
