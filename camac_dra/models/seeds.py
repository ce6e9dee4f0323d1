"""The seeds from which each policy of a run draws its starting weights."""

from collections.abc import Iterator
from contextlib import contextmanager

import numpy as np
import torch


def policy_generators(seed: int, count: int) -> list[torch.Generator]:
    """Return a generator for each of ``count`` policies in a run of the built-in trainer."""
    seeds = np.random.SeedSequence([seed, 2**31 + 1]).generate_state(count)
    return [torch.Generator().manual_seed(int(each)) for each in seeds]


def policy_seed(seed: int, index: int) -> int:
    """Return the seed of a policy's starting weights in a run of RLlib's trainer."""
    return int(np.random.SeedSequence([seed, index]).generate_state(1)[0]) if index else seed


@contextmanager
def seeded_torch(seed: int) -> Iterator[None]:
    """Seed torch's global generator, from which RLlib's modules draw their weights, and restore it after."""
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(seed)
        yield
