"""Online learning inside a Ray actor.

Training updates run in a background thread. They pause while the actor chooses its agents' actions.
"""

import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager
from dataclasses import dataclass

import numpy as np

from camac_dra.models.deciding import Decider
from camac_dra.training.online.learner import AgentLearner, LearnerState, Update


@dataclass(frozen=True)
class LearningProgress:
    """An actor's report on its online learning. The driver keeps the state, in case the actor dies."""

    state: LearnerState | None = None  # None if the update failed
    update: Update | None = None
    error: str | None = None


class BackgroundLearner:
    """Runs the training updates of an `AgentLearner` in a background thread, so they never delay actions.

    In each step, a Ray actor chooses its agents' actions inside a `deciding` block. An update starts only
    after such a block, and pauses whenever the actor is inside a later one. At most one update runs at a
    time. All methods must be called from the actor's own thread.
    """

    def __init__(self, learner: AgentLearner) -> None:
        self._learner = learner
        self._executor = ThreadPoolExecutor(1, "camac-learning")
        self._running: Future[LearningProgress] | None = None
        self._idle = threading.Event()
        self._idle.set()
        self._next_step: int | None = None

    @property
    def decider(self) -> Decider:
        """The decider of the agents' current networks."""
        return self._learner.decider

    @property
    def updating(self) -> bool:
        """Whether an update has started and its result has not been collected yet."""
        return self._running is not None

    @contextmanager
    def deciding(self) -> Iterator[None]:
        """Pause training while the agents choose their actions in the block; then start any due update."""
        self._idle.clear()
        try:
            yield
            if self._learner.update_is_due and self._running is None:
                self._running = self._executor.submit(self._update)
        finally:
            self._idle.set()

    def observe(self, step: int, observations: np.ndarray) -> None:
        """Store the observations (n, F) of one step for training."""
        if step != self._next_step:
            self._learner.mark_gap()
        self._next_step = step + 1
        self._learner.observe(observations)

    def collect(self, seconds: float = 0.0) -> LearningProgress | None:
        """Return the result of the running update if it finishes within ``seconds``, and otherwise None."""
        if self._running is None or not wait([self._running], seconds).done:
            return None
        finished = self._running
        self._running = None
        return finished.result()

    def finish(self, seconds: float) -> LearningProgress | None:
        """Return the running update's result like `collect`, or else the learner's current state."""
        return self.collect(seconds) if self.updating else LearningProgress(self._learner.get_state())

    def _update(self) -> LearningProgress:
        self._idle.wait()
        try:
            update = self._learner.update(self._idle.wait)
            self._idle.wait()
            return LearningProgress(self._learner.get_state(), update)
        except Exception as error:  # noqa: BLE001 - the agents keep deciding, and the driver reports it
            return LearningProgress(error=f"an update failed: {type(error).__name__}: {error}")
