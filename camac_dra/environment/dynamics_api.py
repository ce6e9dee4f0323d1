"""The seam between the core and a field: the core decides who is granted what, a `Dynamics` what may be asked
and what becomes of a grant.

Axes, always in this order: B parallel copies, N agents, R resources, K capacity groups.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.state import EnvironmentState, Offer, Outcome, World
from camac_dra.utils.config.config_loader import import_callable
from camac_dra.utils.config.validation import checked, say_once
from camac_dra.utils.errors import ConfigurationError, case_twins
from camac_dra.utils.schema.base import Section
from camac_dra.utils.schema.environment import EnvironmentConfig
from camac_dra.utils.schema.traces import KINDS


@dataclass(frozen=True, slots=True)
class Plan:
    """The best that could be done in B episodes of T steps."""

    grants: np.ndarray  # (T, B, N, R) feasible
    bound: np.ndarray  # (B,) no grants earn more


class Dynamics(ABC):
    """A field: B copies of its episodes in lockstep.

    What `draw` returns never depends on what agents do, so that all policies meet the same episodes under the
    same seed. `offer` and `settle` are pure: they change nothing, and work on several batches in a row (see
    `repeated`) as well, which is how a step is tried again with other requests.

    Attributes:
        has_patience: whether it knows ``environment.patience``.
        Settings: what ``environment.dynamics.options`` may say, for a field that is given by its dotted path.
        heuristics: the field's own subclasses of `Heuristic`, compared along with the general ones.
        num_features: X of `Offer.features`.
        num_choices: L, where features have a row for each action; their last column says which are possible.
            Such a field is seen with ``observation_type: field``, by a network that compares actions
            (``model.type: choice``).
    """

    has_patience: ClassVar[bool] = False
    Settings: ClassVar[type[Section]] = Section
    heuristics: ClassVar[tuple[type[Any], ...]] = ()
    num_features: int = 0
    num_choices: int | None = None

    def __init__(self, problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> None:
        """Prepare ``num_envs`` copies of ``problem`` under its ``constraints``."""
        if problem.patience is not None and not self.has_patience:
            raise ConfigurationError(
                "environment.patience: must be null with environment.dynamics.kind "
                f"{problem.dynamics.kind!r}, which has no queues that it could end, got {problem.patience!r}"
            )
        for setting, names in (
            ("agent_names", problem.agent_names),
            ("resource_limits", problem.resource_ids),
        ):
            if twins := case_twins(names or ()):
                say_once(f"environment.{setting}: {twins[0]!r} and {twins[1]!r} differ only in case")
        self.problem = problem
        self.constraints = constraints
        self.num_envs = num_envs
        own = getattr(problem.dynamics, problem.dynamics.kind, None)  # of those that the schema knows
        options = problem.dynamics.training_options
        self.settings: Any = own or checked(self.Settings, options, "environment.dynamics.options")
        self.episode_length = problem.max_episode_length
        self.num_agents, self.num_resources = constraints.fair_share.shape
        self.cells = (num_envs, self.num_agents, self.num_resources)

    @abstractmethod
    def begin(self, rng: np.random.Generator, episode: int) -> World:
        """Start new episodes in all copies, the ``episode``-th ones since the seeding, from 0."""

    @abstractmethod
    def draw(self, rng: np.random.Generator, time: int) -> Any:
        """Return what happens in step ``time`` whatever agents do; called once per step, in order.

        It is an array, or a dict or dataclass of arrays (B or 1, ...). The last call, with
        ``episode_length``, is for a step that is only observed.
        """

    @abstractmethod
    def offer(self, world: World, draw: Any) -> Offer:
        """Return what may be asked; pure."""

    @abstractmethod
    def settle(self, world: World, draw: Any, grants: np.ndarray) -> tuple[World, Outcome]:
        """Return the world after the step, and what became of the grants (B, N, R); pure."""

    def plan(self, weights: np.ndarray, draws: Sequence[Any]) -> Plan | None:
        """Return the optimum for agents of these ``weights`` (B, N) who know all ``draws`` in advance.

        None, as here, says that nobody knows it.

        Raises:
            OracleError: it cannot be computed.
        """
        return None

    def features(self, state: EnvironmentState) -> np.ndarray | None:
        """Return what agents see besides: as here, what `offer` says, or what also depends on the requests
        before, such as how loaded a resource was.
        """
        return state.offer.features

    def figures(self, world: World) -> dict[str, np.ndarray]:
        """Return what this field judges an episode by when it is over, (B,) each: a makespan, a profit. They
        stand beside the measures that all fields have.
        """
        return {}

    def useful(self, draw: Any, requests: np.ndarray) -> np.ndarray | None:
        """Return what requests (B, N, R) serve where they are granted, if a share of a grant serves that
        share of it, and what is not served waits or is lost.

        Marginal credit then has a closed form. None, as here, says that it has not: the step is played again
        without each agent.
        """
        return None

    def clock(self, time: int) -> tuple[np.ndarray | float, np.ndarray | float]:
        """Return sine and cosine of the time of day in step ``time``, (B, 1) each; 0 where there is no
        day.
        """
        return 0.0, 0.0


def dynamics_class(problem: EnvironmentConfig) -> type[Dynamics]:
    """Return the class of the field that ``problem`` names.

    Raises:
        ConfigurationError: the path does not lead to a `Dynamics`.
    """
    kind = problem.dynamics.kind
    found = import_callable(KINDS.get(kind, kind), "environment.dynamics.kind")
    if not (isinstance(found, type) and issubclass(found, Dynamics)):
        raise ConfigurationError(
            f"environment.dynamics.kind: must be one of {', '.join(KINDS)}, or the path of a Dynamics, "
            f"got {kind!r}, which is {found!r}"
        )
    return found


def make_dynamics(problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> Dynamics:
    """Return ``num_envs`` copies of the field that ``problem`` names.

    Raises:
        TraceError: a trace file is missing or malformed.
        ConfigurationError: a setting of the field is wrong, or its data do not fit the rest of the problem.
    """
    return dynamics_class(problem)(problem, constraints, num_envs)
