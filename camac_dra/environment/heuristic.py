"""What evaluation asks of every policy, trained or not: requests for all copies and agents at once."""

from __future__ import annotations

from abc import abstractmethod
from typing import Any, Protocol

import numpy as np

from camac_dra.environment.agreement import Agreement
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.schema.environment import EnvironmentConfig


class RequestPolicy(Protocol):
    """Decides what all agents of all copies ask for.

    It may look at ``env.state`` and ``env.observations``, never at what is still to come.
    """

    name: str
    agreement: Agreement | None  # what happens between its requests and contention; None: nothing

    def begin(self, env: VectorEnvironment) -> None:
        """Forget earlier episodes; called after every reset, before the first decision."""
        ...

    @abstractmethod
    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R) in the resources' units; what is not pending or allowed is cut off."""
        ...


class Heuristic(RequestPolicy):
    """A policy made by hand. It remembers nothing between episodes and may be used for any environment.

    Attributes:
        name: what a configuration and tables call it.
        description: what it does, in one line.
        central: one planner decides for all, with everybody's demand before it; else
            each agent decides alone.
        told: what it is told beyond everybody's queues, which agents are not; None: nothing.
        agreement: None, or what agents need to settle on together before they ask.
    """

    description: str
    central: bool = False
    told: str | None = None
    agreement: Agreement | None = None

    @classmethod
    def lacks(cls, problem: EnvironmentConfig) -> str | None:
        """Say what it needs that ``problem`` does not have; None: it can decide."""
        return None

    def tune(self, training: EnvironmentConfig) -> None:
        """Fit settings or forecasts to the ``training`` problem; most heuristics have none."""

    def field(self, env: VectorEnvironment) -> Any:
        """Return the environment's dynamics, for a heuristic that knows them.

        Raises:
            ConfigurationError: it is none of theirs, or lacks something.
        """
        own = env.dynamics.heuristics
        kind = env.config.dynamics.kind
        if type(self) not in own:
            raise ConfigurationError(f"{self.name}: knows nothing of environment.dynamics.kind {kind!r}")
        if (lack := self.lacks(env.config)) is not None:
            raise ConfigurationError(f"{self.name}: {lack}")
        return env.dynamics

    def begin(self, env: VectorEnvironment) -> None:
        """Forget earlier episodes, and draw the same lots again; called after every reset."""
        self._rng = np.random.default_rng(0)
