"""A timeout that ends a run if all its workers stay unresponsive for too long."""

import time

from camac_dra.config.schema import TrainingConfig
from camac_dra.utils.errors import ClusterError

MIN_WAIT_SECONDS = 120.0


class OutageTimer:
    """Tracks how long all workers have been unresponsive."""

    def __init__(self, training: TrainingConfig) -> None:
        self._training = training
        self._since: float | None = None

    def reset(self) -> None:
        """Record that a worker has responded."""
        self._since = None

    def check(self, cause: str = "See Ray's logs for the cause") -> None:
        """Record that no worker is responding, and fail if this has been the case for too long.

        The time limit is set by the ``--wait`` option, but is always at least two minutes. The error's
        message ends with the sentence ``cause``.

        Raises:
            ClusterError: no worker has responded within the time limit.
        """
        if self._since is None:
            self._since = time.monotonic()
        waited = time.monotonic() - self._since
        if waited <= MIN_WAIT_SECONDS:  # do not query Ray yet: that blocks if the head node is down too
            return
        from camac_dra.cluster.nodes import WAIT_SECONDS, can_autoscale  # loads Ray

        # An autoscaler needs minutes to replace machines.
        limit = max(MIN_WAIT_SECONDS, self._training.wait_limit or WAIT_SECONDS * can_autoscale())
        if waited > limit:
            raise ClusterError(
                f"none of the {self._training.num_workers} workers responded within {limit:g} s. {cause}"
            )
