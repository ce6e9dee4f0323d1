"""The exchanges that a learner needs when several workers learn together.

`Peers` implements them for a learner that is alone. ``training/distributed/sharing.py`` has the other cases.

Axes: W workers, K replicas. Replicas are the workers that train copies of the same policy.
"""

from collections.abc import Sequence

import numpy as np
import torch
from numpy.typing import ArrayLike

from camac_dra.utils.time_limit import seconds_left

Columns = dict[str, torch.Tensor]


class Peers:
    """The other workers, as seen by one learner. This base class stands for a learner without any.

    All workers must call the exchanging methods in the same order, whatever data they have sampled.

    Attributes:
        workers: the number of workers W, including this one.
        replicas: the number of replicas K, including this one.
    """

    workers = 1
    replicas = 1

    def owns(self, policy: str) -> bool:
        """Return whether this worker trains ``policy``."""
        return True

    def gather(self, values: ArrayLike) -> np.ndarray:
        """Return the ``values`` of all workers as float64 (W, ...). Their shapes must be equal."""
        return np.asarray(values, np.float64)[None]

    def gather_replicas(self, values: ArrayLike) -> np.ndarray:
        """Return the ``values`` of all replicas as float64 (K, ...). Their shapes must be equal."""
        return self.gather(values) if self.replicas > 1 else np.asarray(values, np.float64)[None]

    def average(self, mean: torch.Tensor, rows: int) -> torch.Tensor:
        """Return the mean over all replicas' rows, given the ``mean`` over this worker's ``rows`` rows."""
        if self.replicas == 1:
            return mean
        total = mean.double().numpy().ravel() * rows if rows else np.zeros(mean.numel())
        *sums, count = self.gather_replicas([*total, rows]).sum(0)
        return (torch.tensor(sums, dtype=torch.float64) / max(count, 1.0)).reshape(mean.shape).to(mean.dtype)

    def pool_statistics(self, by_policy: dict[str, Columns]) -> dict[str, list[Columns]]:
        """Return every worker's statistics, for each policy that this worker trains."""
        return {name: [columns] for name, columns in by_policy.items()}

    def route_rows(self, by_policy: dict[str, Columns]) -> dict[str, list[Columns]]:
        """Send each policy's rows to its owner, and return the rows that this worker trains on.

        Replicas keep their own rows.
        """
        return {name: [columns] for name, columns in by_policy.items()}

    def average_gradients(self, parameters: Sequence[torch.Tensor], rows: int) -> bool:
        """Replace gradients by their mean over all replicas' rows, and return whether there were any rows."""
        return rows > 0

    def out_of_time(self) -> bool:
        """Return whether to skip the remaining minibatches. All replicas get the same answer."""
        return seconds_left() <= 0.0
