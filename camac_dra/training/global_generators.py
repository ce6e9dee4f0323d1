"""The global random generators, which users' reward functions, models and callbacks may use."""

import random
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch


def seed_global_generators(seed: int) -> None:
    """Seed the global random generators of Python, NumPy and torch."""
    random.seed(seed)
    np.random.seed(seed)  # noqa: NPY002
    torch.default_generator.manual_seed(seed)
    torch.cuda.manual_seed_all(seed)  # torch.manual_seed would also seed devices that no run uses


def global_generators() -> dict[str, Any]:
    """Return the states of the global random generators as plain values and a tensor."""
    name, keys, *rest = np.random.get_state()  # noqa: NPY002
    numpy = (name, np.asarray(keys).tolist(), *rest)
    return {"python": random.getstate(), "numpy": numpy, "torch": torch.get_rng_state()}


def set_global_generators(state: dict[str, Any]) -> None:
    """Restore the states returned by `global_generators`."""
    random.setstate(state["python"])
    np.random.set_state(state["numpy"])  # noqa: NPY002
    torch.set_rng_state(state["torch"])


@contextmanager
def preserved_global_generators() -> Iterator[None]:
    """Restore the global random generators at the end of the block."""
    state = global_generators()
    try:
        yield
    finally:
        set_global_generators(state)
