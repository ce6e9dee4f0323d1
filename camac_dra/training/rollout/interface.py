"""The interface through which an algorithm samples and learns, and its implementation in one process."""

from abc import ABC, abstractmethod
from typing import Any, ClassVar

from camac_dra.training.algorithms.learner import Fragment, Learner, UpdateMetrics
from camac_dra.training.metrics import Counters
from camac_dra.training.rollout.sampling import EnvRunner


class Rollout(ABC):
    """A learner's env runners, wherever they sample and wherever the learning takes place.

    An iteration calls `sample`, `learn` and, unless it is abandoned or the workers learn, `send_weights`.
    """

    resumable: ClassVar[bool] = True  # whether the env runners' state can be saved and restored
    workers_learn: ClassVar[bool] = False  # whether `learn` leaves the env runners with the new weights

    @abstractmethod
    def sample(self, counters: Counters, learner_state: dict[str, Any]) -> list[Any]:
        """Return one `Fragment`, or its `FragmentSummary`, from each responsive env runner.

        ``learner_state`` is the current result of `Learner.get_state`. An environment's exceptions are
        raised in this process.
        """

    @abstractmethod
    def learn(self, env_steps: int | None) -> dict[str, UpdateMetrics] | None:
        """Train on the latest fragments, and return the metrics by policy, or None if a worker was lost.

        ``env_steps`` is the run's progress, including these fragments. If it is None, they are only stored
        with `Learner.remember`. On success, this process's learner has the new state.
        """

    @abstractmethod
    def send_weights(self, counters: Counters) -> None:
        """Make the env runners sample with the learner's weights."""

    def workers(self) -> list[Any]:
        """Return the Ray actors of the workers that are up."""
        return []

    def get_sampling_state(self) -> dict[str, Any] | None:
        """Return the env runners' state, without weights, or None if the rollout is not ``resumable``."""
        return None

    def set_sampling_state(self, state: dict[str, Any]) -> None:
        """Restore a state from `get_sampling_state`, saved with the same number of workers."""
        raise NotImplementedError

    @abstractmethod
    def reset_episodes(self, env_steps: int) -> None:
        """Start new episodes in every env runner; see `EnvRunner.reset_episodes`."""

    @abstractmethod
    def stop(self) -> None:
        """Close the environments, and stop all workers."""


class CentralRollout(Rollout):
    """A rollout whose ``learner`` trains in this process."""

    def __init__(self, learner: Learner) -> None:
        self.learner = learner
        self._fragments: list[Fragment] = []  # between `sample` and `learn`

    @abstractmethod
    def _sample_fragments(self) -> list[Fragment]: ...

    def sample(
        self, counters: Counters | None = None, learner_state: dict[str, Any] | None = None
    ) -> list[Fragment]:
        """Return the next fragments. The env runners already have their weights, so no argument is needed."""
        self._fragments = self._sample_fragments()
        return self._fragments

    def learn(self, env_steps: int | None) -> dict[str, UpdateMetrics]:
        """Train on the latest fragments, and release them."""
        fragments, self._fragments = self._fragments, []
        if env_steps is None:
            self.learner.remember(*fragments)
            return {}
        metrics = self.learner.learn(fragments, env_steps)
        self.learner.check_weights_finite()
        return metrics


class LocalRollout(CentralRollout):
    """One env runner, ``env_runner``, in the learner's process."""

    def __init__(self, learner: Learner, env_runner: EnvRunner) -> None:
        super().__init__(learner)
        self.env_runner = env_runner

    def _sample_fragments(self) -> list[Fragment]:
        return [self.env_runner.sample()]

    def send_weights(self, counters: Counters) -> None:
        """Load the learner's weights into the env runner."""
        self.env_runner.set_weights(self.learner.inference_weights(), counters)

    def get_sampling_state(self) -> dict[str, Any]:
        """Return the env runner's state."""
        return self.env_runner.get_sampling_state()

    def set_sampling_state(self, state: dict[str, Any]) -> None:
        """Restore the env runner's state."""
        self.env_runner.set_sampling_state(state)

    def reset_episodes(self, env_steps: int) -> None:
        """Start new episodes."""
        self.env_runner.reset_episodes(env_steps)

    def stop(self) -> None:
        """Close the environment."""
        self.env_runner.stop()
