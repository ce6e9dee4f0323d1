"""The running statistics from which an observation scaler is fitted."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, fields
from typing import Any

import numpy as np
import torch

from camac_dra.models.robust_moments import RobustMoments
from camac_dra.models.scaling import ObservationScaler


@dataclass(frozen=True)
class ObservationMoments:
    """Immutable moments of all observations of a policy, and of each kind's if its scaler has kinds.

    ``by_kind`` is empty until observations are added.
    """

    pooled: RobustMoments
    by_kind: tuple[RobustMoments, ...] = ()

    @classmethod
    def empty(cls, scaler: ObservationScaler) -> ObservationMoments:
        """Return moments without observations, in the sizes of ``scaler``."""
        return cls(RobustMoments.empty(len(scaler.mean)))

    @classmethod
    def continuing(cls, scaler: ObservationScaler) -> ObservationMoments:
        """Return moments that start from the pooled ones in ``scaler``."""
        return cls(RobustMoments.from_running_moments(scaler.moments()))

    @classmethod
    def from_arrays(cls, arrays: Mapping[str, Any]) -> ObservationMoments:
        """Rebuild moments from the output of `to_arrays`."""
        names = [field.name for field in fields(RobustMoments)]

        def read(suffix: str) -> RobustMoments:
            count, *others = (np.asarray(arrays[f"{name}{suffix}"]) for name in names)
            return RobustMoments(float(count), *others)

        num_kinds = len(arrays) // len(names) - 1
        return cls(read(""), tuple(read(f"/{kind}") for kind in range(num_kinds)))

    def to_arrays(self) -> dict[str, Any]:
        """Return the moments as numbers and arrays by name. A kind's names end in its index."""
        arrays = asdict(self.pooled)
        for kind, moments in enumerate(self.by_kind):
            arrays |= {f"{name}/{kind}": value for name, value in asdict(moments).items()}
        return arrays

    def add(self, scaler: ObservationScaler, observations: torch.Tensor) -> ObservationMoments:
        """Return these moments with ``observations`` (n, *shape) added, which are inputs of ``scaler``.

        Raises:
            TrainingDivergedError: a value is not finite.
        """
        rows = scaler.rows(observations)
        pooled = self.pooled.add(rows)
        if scaler.kinds is None:
            return ObservationMoments(pooled)
        parts = scaler.kinds.split(rows.to(scaler.mean.device))
        by_kind = self.by_kind or [RobustMoments.empty(scaler.kinds.size)] * len(parts)
        return ObservationMoments(pooled, tuple(map(RobustMoments.add, by_kind, parts, strict=True)))

    def merge(self, other: ObservationMoments) -> ObservationMoments:
        """Return the moments of the observations in ``self`` and ``other`` together."""
        by_kind = self.by_kind or other.by_kind
        if self.by_kind and other.by_kind:
            by_kind = tuple(map(RobustMoments.merge, self.by_kind, other.by_kind, strict=True))
        return ObservationMoments(self.pooled.merge(other.pooled), by_kind)

    def fit(self, scaler: ObservationScaler, *, only_clipped: bool = False) -> None:
        """Let ``scaler`` normalise by these moments without their outliers; see its `refit_clipped`.

        Raises:
            TrainingDivergedError: the moments are not finite.
        """
        update = scaler.refit_clipped if only_clipped else scaler.set_moments
        update(self.pooled.without_outliers(), [moments.without_outliers() for moments in self.by_kind])
