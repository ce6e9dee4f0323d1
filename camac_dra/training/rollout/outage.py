"""The deadline of a training whose sampling processes are all down."""

from __future__ import annotations

import time

from camac_dra.utils.errors import ClusterError
from camac_dra.utils.schema import TrainingConfig

MIN_WAIT_SECONDS = 120.0


class OutageTimer:
    """Measures for how long no sampling process has answered."""

    def __init__(self, training: TrainingConfig) -> None:
        self._training = training
        self._since: float | None = None

    def reset(self) -> None:
        """Note that a process has answered."""
        self._since = None

    def check(self) -> None:
        """Note that no process answers.

        Raises:
            ClusterError: none has answered for ``--wait`` seconds, and for at least two minutes.
        """
        if self._since is None:
            self._since = time.monotonic()
        waited = time.monotonic() - self._since
        if waited <= MIN_WAIT_SECONDS:  # without asking Ray, which blocks if its head is down too
            return
        from camac_dra.utils.cluster.nodes import WAIT_SECONDS, may_grow  # loads Ray

        # An autoscaler needs minutes to replace machines.
        limit = max(MIN_WAIT_SECONDS, self._training.wait_limit or WAIT_SECONDS * may_grow())
        if waited > limit:
            raise ClusterError(
                "sampling: some process must answer, got nothing from any of "
                f"{self._training.num_workers} in {limit:g} s; Ray's logs say what they died of"
            )
