"""Gives the caller its process back as it was: the random generators, torch's settings and log levels."""

import logging
import random
import sys
from collections.abc import Callable, Hashable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from contextvars import ContextVar
from functools import partial

import numpy as np

# Of the innermost `preserved_process`: what restores the state, and the keys of the parts that it holds.
_preserved: ContextVar[tuple[ExitStack, set[Hashable]] | None] = ContextVar("preserved", default=None)


@contextmanager
def preserved_process() -> Iterator[None]:
    """Restore the global generators at the end of the block, and all that `preserve` is given within it.

    It loads neither torch nor CUDA.
    """
    with ExitStack() as stack, _preserved.set((stack, set())):
        stack.callback(random.setstate, random.getstate())
        stack.callback(np.random.set_state, np.random.get_state(legacy=False))  # noqa: NPY002
        preserve_torch()
        yield


def preserve(key: Hashable, restoring: Callable[[], AbstractContextManager[None]]) -> None:
    """Stay in the context ``restoring()`` until the enclosing `preserved_process` ends, if there is one.

    Call this before changing a part of the process. Only the first call with a ``key`` counts.
    """
    if (current := _preserved.get()) is not None:
        stack, keys = current
        if key not in keys:
            keys.add(key)
            stack.enter_context(restoring())


def preserve_torch() -> None:
    """`preserve` torch's generators, threads and determinism. Call it again after torch has been loaded."""
    if "torch" in sys.modules:
        preserve("torch", _restoring_torch)


def set_log_level(name: str, level: int) -> None:
    """Set a logger's level until the enclosing `preserved_process` ends, or else for good."""
    logger = logging.getLogger(name)
    preserve(logger, partial(_restoring_level, logger))
    logger.setLevel(level)


@contextmanager
def _restoring_level(logger: logging.Logger) -> Iterator[None]:
    with ExitStack() as stack:
        stack.callback(logger.setLevel, logger.level)
        yield


@contextmanager
def _restoring_torch() -> Iterator[None]:
    import torch

    with ExitStack() as stack:
        stack.callback(torch.set_num_threads, torch.get_num_threads())
        cudnn = torch.backends.cudnn  # RLlib sets these flags when it seeds
        stack.callback(setattr, cudnn, "deterministic", cudnn.deterministic)
        stack.callback(setattr, cudnn, "benchmark", cudnn.benchmark)
        stack.callback(_set_deterministic, torch.are_deterministic_algorithms_enabled())
        stack.callback(torch.set_rng_state, torch.get_rng_state())
        if torch.cuda.is_initialized():
            stack.callback(torch.cuda.set_rng_state_all, torch.cuda.get_rng_state_all())
        else:  # nothing has been drawn on a GPU, so the seed is the whole state. Setting it starts no CUDA
            stack.callback(torch.cuda.manual_seed_all, torch.initial_seed())
        yield


def _set_deterministic(is_enabled: bool) -> None:
    import torch

    if torch.are_deterministic_algorithms_enabled() != is_enabled:  # setting it loads torch's compiler
        torch.use_deterministic_algorithms(is_enabled)
