"""The interface through which trained policies and heuristics are evaluated."""

from abc import abstractmethod
from typing import Any, Protocol

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.agreement import Agreement
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ConfigurationError


class RequestPolicy(Protocol):
    """A policy that chooses the requests of all agents in all environments at once.

    It may read ``env.state`` and ``env.observations``, but never future events.
    """

    name: str
    agreement: Agreement | None  # applied to the requests before contention, if any

    def begin(self, env: VectorEnvironment) -> None:
        """Reset the policy's state; called after every environment reset, before the first decision."""
        ...

    @abstractmethod
    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R) in resource units; the environment clips them to the allowed maximum."""
        ...


class Heuristic(RequestPolicy):
    """A rule-based policy. It keeps no state between episodes and may be reused across environments.

    Attributes:
        name: its name in configurations and result tables.
        description: a one-line description of the rule.
        central: whether one planner sees all demand and decides for all agents. If False, each agent decides
            alone.
        told: a description of the heuristic's privileged information, which agents cannot observe. It is None
            if the heuristic uses no such information.
        agreement: the protocol by which agents coordinate their requests before submitting them, or None.
        has_even_steps: whether its steps cost about the same, so that slow first ones may end an evaluation.
        has_validation_line: whether it also plays the validation episodes as a rival, for TensorBoard.
    """

    description: str
    central: bool = False
    told: str | None = None
    agreement: Agreement | None = None
    has_even_steps: bool = True
    has_validation_line: bool = True

    @property
    def reads_observations(self) -> bool:
        """Whether the heuristic may read ``env.observations``. Those of this package read only the state."""
        return not type(self).__module__.startswith("camac_dra.")

    @classmethod
    def lacks(cls, problem: EnvironmentConfig) -> str | None:
        """Check whether this heuristic can be used on ``problem``.

        Return None if it can. If it cannot, return a message that names the unmet requirement.
        """
        return None

    def tune(self, training: EnvironmentConfig) -> None:
        """Fit the heuristic's parameters or forecasts to the environment that ``training`` configures.

        The default implementation does nothing.
        """

    def field(self, env: VectorEnvironment) -> Any:
        """Check that this heuristic applies to ``env``, and return the scenario's dynamics object.

        Raises:
            ConfigurationError: the scenario does not support this heuristic, or the problem does not meet
                the heuristic's requirements.
        """
        supported = env.dynamics.heuristics
        kind = env.config.dynamics.kind
        if type(self) not in supported:
            raise ConfigurationError(f"{self.name}: does not support environment.dynamics.kind {kind!r}")
        if (missing := self.lacks(env.config)) is not None:
            raise ConfigurationError(f"{self.name}: {missing}")
        return env.dynamics

    def begin(self, env: VectorEnvironment) -> None:
        """Reset the heuristic's state and random generator; called after every environment reset."""
        self._rng = np.random.default_rng(0)
