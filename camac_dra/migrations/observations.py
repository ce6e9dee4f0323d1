"""Map the observations of version 1 checkpoints to their current positions and units.

Axes: N agents, R resources, K capacity groups, F observation features.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch

from camac_dra.migrations.models import InexactError

_PER_RESOURCE = ("new", "waiting", "last request", "last grant", "load", "overload", "price", "capacity")
_NEIGHBOUR_FEATURES = ("demand above", "demand alike", "demand below")  # by weight
_Column = tuple[str, int, int | None]  # (feature, resource, agent); agent None is the observer


@dataclass(frozen=True)
class Problem:
    """Plain data about an allocation problem, from which its observation layout and units are derived."""

    settings: Mapping[str, Any]  # the section ``environment`` as saved in version 1
    rows: int  # rows of a graph observation, including the agent's own
    objectives: int  # number of objective weights in the observation
    days: bool  # whether the replayed trace has times of day
    neighbours: np.ndarray  # (N,) number of neighbours
    membership: np.ndarray  # (K, N) 0/1, group membership
    sizes: np.ndarray  # (K, R) how many members may use a resource
    capacity: np.ndarray  # (K, R) infinite where a group does not bind
    agent_limit: np.ndarray  # (N, R)
    mean_weight: float  # mean agent weight

    def __post_init__(self) -> None:
        dynamics = self.settings["dynamics"]
        if dynamics["kind"] == "sessions":
            raise InexactError(
                "the policy was trained on charging-session times measured in slots (time steps), but "
                "observations now give these times in minutes. In training, each arrival time was rounded "
                "to a slot (the whole slot since which a session is there)"
            )
        if dynamics["kind"] == "synthetic" and dynamics["synthetic"]["yield_low"] < 1.0:
            raise InexactError(
                "yield_low is below 1, so agents receive only part of the resources allocated to them. "
                "Agents can now request extra resources to cover what is lost on the way. The policy was "
                "trained before such requests were possible"
            )

    @property
    def observation_type(self) -> str:
        """The value of ``environment.observation_type``: partial, full or graph."""
        return str(self.settings["observation_type"])

    @property
    def shape(self) -> tuple[int, ...]:
        """The shape of an observation in the current format."""
        size = len(self._feature_labels(current=True, by_row=True))
        return (self.rows, size + 1) if self.observation_type == "graph" else (size,)

    def group_by_units(self, agents: Sequence[int]) -> list[list[int]]:
        """Split ``agents`` into groups whose observations convert to the current units by the same factors.

        The factors are built into a policy when it is converted, so each group needs its own copy of it.
        """
        if self.observation_type == "graph":  # a row may describe any agent
            return [[*agents]]
        units = np.stack([*self._unit_factors().values()], axis=1)[[*agents]]  # (n, ...)
        kind = np.unique(np.round(units, 9), axis=0, return_inverse=True)[1].ravel()  # (n,)
        return [
            [agent for agent, own in zip(agents, kind, strict=True) if own == each]
            for each in dict.fromkeys(kind)
        ]

    def layout(self, agents: Sequence[int], *, by_row: bool) -> FeatureMap:
        """Return the `FeatureMap` from the version 1 observations of ``agents`` to the current format.

        ``agents`` must be one of the groups that `group_by_units` returns. A graph observation has one row
        per observed agent. If ``by_row`` is set, the map covers a single row instead of all rows.

        Raises:
            InexactError: the rows of a graph observation would need different unit conversion factors.
        """
        old_labels, new_labels = (
            self._feature_labels(current=current, by_row=by_row) for current in (False, True)
        )
        units = self._unit_factors()
        factors = []
        for feature, resource, owner in new_labels:
            scale = units.get((feature, resource), np.ones(len(self.neighbours)))
            if self.observation_type == "graph" and np.ptp(scale) > 1e-9:
                raise InexactError(
                    f"the observation feature {feature!r} cannot be converted to its current unit. The "
                    "conversion factor differs between agents, but graph observations need a single factor"
                )
            agent = owner if owner is not None and self.observation_type == "full" else agents[0]
            factors.append(float(scale[agent]))
        old_indices = {column: index for index, column in enumerate(old_labels)}
        source = [old_indices.get(column, len(old_labels)) for column in new_labels]
        return FeatureMap(len(old_labels), source, factors)

    def _feature_labels(self, *, current: bool, by_row: bool) -> list[_Column]:
        """Return a label for each feature of an observation."""
        resources = range(self.capacity.shape[1])
        own = [(feature, resource) for feature in _PER_RESOURCE for resource in resources]
        from_neighbours = [
            (feature, resource)
            for feature in _NEIGHBOUR_FEATURES
            for resource in resources
            if self.observation_type == "partial"
        ]
        day = [("day", 0), ("day", 1)]
        rest = [("over", 0), ("weight", 0), ("present", 0)]
        objectives = [("objective", number) for number in range(self.objectives)]
        if current:
            own += [*from_neighbours, *day, *rest, *objectives]
        elif self.days:  # the trace appended the time of day, and its usual columns were empty
            own += [("nothing", 0), ("nothing", 1), *rest, *day, *objectives, *from_neighbours]
        else:
            own += [*day, *rest, *objectives, *from_neighbours]
        columns: list[_Column] = [(*column, None) for column in own]
        if self.observation_type == "graph" and not by_row:
            return [(*column, row) for row in range(self.rows) for column in [*own, ("mask", 0)]]
        if self.observation_type == "full":
            columns += [(*column, agent) for agent in range(len(self.neighbours)) for column in own]
        min_size = 0 if self.observation_type == "graph" else self.settings["observation_size"]
        return columns + [("padding", number, None) for number in range(min_size - len(columns))]

    def _unit_factors(self) -> dict[tuple[str, int], np.ndarray]:
        """Return the factors that convert observation features from version 1 units to current units.

        The result maps (feature name, resource index) to an array (N,) with one factor per agent. It covers
        only the features whose unit may have changed.
        """
        sizes = np.broadcast_to(np.maximum(self.sizes, 1.0), self.capacity.shape)  # (K, R)
        inside = self.membership[:, :, None] > 0
        shares = np.where(inside, (self.capacity / sizes)[:, None], np.inf)  # (K, N, R)
        share = shares.min(axis=0)  # (N, R)
        # Version 1 used the smallest of several equally tight groups, or the agent's limit if none binds.
        members = np.where(shares <= share * (1.0 + 1e-9), sizes[:, None], np.inf).min(axis=0)
        bound = np.isfinite(share)
        members = np.where(bound, members, 1.0)
        share = np.where(bound, share, self.agent_limit)
        largest = np.where(share.max(axis=0) > 0.0, share.max(axis=0), 1.0)  # (R,)
        old_unit = np.where(share > 0.0, share, 1.0)
        new_unit = np.where(share > 0.0, share, largest)
        scale = {("weight", 0): np.full(len(share), self._old_mean_weight() / self.mean_weight)}
        scale |= {("capacity", resource): part for resource, part in enumerate((new_unit / largest).T)}
        if self.observation_type == "partial":
            # Neighbours' demand was a share of the whole capacity, and is now in fair shares per neighbour.
            demand = old_unit * members / (new_unit * np.maximum(self.neighbours, 1)[:, None])
            scale |= {
                (feature, resource): part
                for feature in _NEIGHBOUR_FEATURES
                for resource, part in enumerate(demand.T)
            }
        return scale

    def _old_mean_weight(self) -> float:
        if (fixed := self.settings["weights"]) is not None:
            return sum(fixed) / len(fixed)
        drawn = zip(self.settings["weight_values"], self.settings["weight_probabilities"], strict=True)
        return sum(value * probability for value, probability in drawn)


@dataclass(frozen=True)
class FeatureMap:
    """A mapping that converts a version 1 observation to the current format.

    For each current feature, it stores the feature's index in the old observation, and the factor that
    converts the feature to its current unit.
    """

    size: int  # number of old features
    source: list[int]  # (F,) old index; ``size`` for a new feature
    factors: list[float]  # (F,)

    def convert(self, values: torch.Tensor, power: float = 0.0) -> torch.Tensor:
        """Reorder ``values`` from the old feature layout (..., size) to the current layout (..., F).

        Each feature is also multiplied by its unit conversion factor raised to ``power``.
        """
        moved = torch.nn.functional.pad(values, (0, 1))[..., self.source]
        return moved * torch.tensor(self.factors, dtype=values.dtype) ** power

    @property
    def keeps_positions(self) -> bool:
        """Whether every feature has the same index in the old and the current observation."""
        return self.source == list(range(self.size))

    @property
    def places(self) -> torch.Tensor:
        """The position of each old feature in the current observation, as a tensor (size,).

        An old feature that no longer exists is mapped to the position of a newly added feature instead. This
        is safe because both features are always 0.
        """
        new = [place for place, source in enumerate(self.source) if source == self.size]
        return torch.tensor(
            [self.source.index(old) if old in self.source else new.pop() for old in range(self.size)]
        )
