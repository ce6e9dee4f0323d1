"""Reports of episodes that ``environment.max_episode_length`` has ended too early."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

CUT_OFF = "cut_off"  # an episode's metric: its share of unplayed data, or 1 in a third-party environment
MIN_CUT_OFF = 0.0005  # a smaller share of the data would be shown as 0.0 %
_SETTING = "environment.max_episode_length"
_PART_OF_TASK = "If the limit is part of the task, let the environment truncate its episodes there."


@dataclass(frozen=True)
class CutOff:
    """The episodes of a third-party environment that were still running at the limit."""

    num_cut_off: int
    num_episodes: int
    max_episode_length: int
    has_own_end: bool  # False if no episode is known to end by itself
    own_length: int | None = None  # of an episode of random play, if that ended after the limit

    def text(self, episodes: str = "episodes") -> str:
        """Return a warning with its remedy, or only a note if the environment seems endless."""
        count = f"{self.num_cut_off:,} of {self.num_episodes:,} {episodes}"
        limit = f"{_SETTING} ({self.max_episode_length:,} steps)"
        if not self.has_own_end:
            return f"{count} stop at {limit}; the environment has shown no end of its own."
        remedy = "Raise it to the length of the longest episode"
        if self.own_length is not None:
            remedy += f"; one of random play took {self.own_length:,} steps, and others may take longer"
        return f"Cut off: {limit} ends {count} before the environment's own end. {remedy}. {_PART_OF_TASK}"


def cut_off_shares(episodes: Sequence[Mapping[str, float]]) -> list[float]:
    """Return the `CUT_OFF` of those episodes that were cut off."""
    return [share for episode in episodes if (share := episode.get(CUT_OFF, 0.0)) >= MIN_CUT_OFF]


def describe_unplayed(episodes: Sequence[Mapping[str, float]], name: str = "episodes") -> str | None:
    """Return a warning if a scenario's ``episodes`` ended before their data did."""
    if not (shares := cut_off_shares(episodes)):
        return None
    return (
        f"Cut off: {len(shares):,} of {len(episodes):,} {name} end with up to {100 * max(shares):.1f} % of "
        f"their data unplayed. Raise {_SETTING}."
    )
