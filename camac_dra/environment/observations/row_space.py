"""The observation space that marks observations as rows of entities."""

from gymnasium import spaces


class RowSpace(spaces.Box):
    """The space of observations (E, F + 1) with a row per entity, whose last number is 0 for padding.

    RLlib builds a network from the spaces alone, so it cannot ask the environment for ``shows_rows``.
    """
