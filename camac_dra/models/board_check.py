"""The check that a `BoardModel` decides alike in one process and in many."""

import traceback

import numpy as np

from camac_dra.environment.observations.board_rows import AT_STAKE, BOARD, NUM_MARKERS, VALID
from camac_dra.models.boards import BoardDecider, BoardModel
from camac_dra.models.deciding import Heard, decide_together
from camac_dra.models.evaluation_mode import warn_about_layers
from camac_dra.utils.errors import ModelError

_METHODS = ("notes", "sum_notes", "scores")
_ROUNDING = 1e-6  # a network may amplify that of float64, and a score may be near 0
_SHAPE = (2, 3, 2)  # steps, agents and rows of the sample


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
    observations = np.random.default_rng(0).random((*_SHAPE, num_features + NUM_MARKERS), np.float32)
    observations[..., BOARD] = np.arange(_SHAPE[-1])
    observations[..., AT_STAKE] = np.arange(_SHAPE[-1]) == 0
    observations[..., VALID] = 1.0
    return observations


def _decide_apart(decider: BoardDecider, agents: np.ndarray) -> list[np.ndarray]:
    prepared = [decider.prepare(own[None, None]) for own in agents]
    heard = Heard(np.concatenate([np.asarray(each.message) for each in prepared], axis=1))
    return [decider.act(each, heard)[0, 0] for each in prepared]
