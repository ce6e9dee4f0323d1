"""The metrics of several episodes together, in which a rate is a ratio of totals.

In a mean of each episode's rates, quiet episodes would hide the conflicts and shortages of busy ones.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

import numpy as np

from camac_dra.environment.rewards.metrics import jain_index
from camac_dra.environment.third_party.conflicts import (
    CLAIMED_RESOURCES,
    CLAIMS,
    FAIRNESS,
    GAVE_WAY,
    RATE,
    gave_way_by_agent,
)

Episode = Mapping[str, float]

_PER_DEMAND = ("served_share", "lost_share", "waiting_share", "waited")
_OF_AGENTS_WITH_DEMAND = ("success_rate", FAIRNESS)


def mean_episode_metrics(episodes: Iterable[Episode]) -> dict[str, float]:
    """Return the mean of each metric over the episodes that report it, with their `episode_weights`.

    Where actions claim resources, Jain's index is that of the agents' shares in all episodes together.
    """
    reporting: dict[str, list[Episode]] = defaultdict(list)
    for episode in episodes:
        for name in episode:
            reporting[name].append(episode)
    means = {
        name: float(np.mean([episode[name] for episode in group] * episode_weights(name, group)))
        for name, group in reporting.items()
        if name != CLAIMED_RESOURCES and not name.startswith(CLAIMS)
    }
    if shares := gave_way_by_agent(means):
        granted = 1.0 - np.array([list(shares.values())])
        means[FAIRNESS] = float(jain_index(granted, np.ones(granted.shape, bool))[0])
    return means


def episode_weights(name: str, episodes: Sequence[Episode]) -> np.ndarray:
    """Return the weights (E,) of E episodes in the mean of a metric. Their own mean is 1.

    A rate's weights are in proportion to its denominators, unless all of those are 0. Other metrics have
    equal weights.
    """
    denominators = np.array([_denominator(name, episode) for episode in episodes])
    if not np.ptp(denominators):
        return np.ones(len(episodes))
    return denominators / denominators.mean()


def _denominator(name: str, episode: Episode) -> float:
    if name in _PER_DEMAND:
        return episode.get("demanded", 1.0)
    if name in _OF_AGENTS_WITH_DEMAND:
        return float(episode.get("demanded", 1.0) > 0.0)
    if name == RATE:
        return episode.get(CLAIMED_RESOURCES, 1.0)
    if name == GAVE_WAY:
        return sum(count for key, count in episode.items() if key.startswith(CLAIMS))
    if name.startswith(f"{GAVE_WAY}/"):
        return episode.get(CLAIMS + name.removeprefix(f"{GAVE_WAY}/"), 1.0)
    return 1.0
