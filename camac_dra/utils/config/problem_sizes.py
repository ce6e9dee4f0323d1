"""The number of agents in a problem, and the sizes of their observations and actions."""

from collections.abc import Hashable
from contextlib import suppress
from dataclasses import dataclass, replace

from camac_dra.utils.schema import EnvironmentConfig
from camac_dra.utils.schema.observations import observer_spec
from camac_dra.utils.schema.topology import num_slots


@dataclass(frozen=True)
class ProblemSizes:
    """The dimensions that determine a problem's memory use.

    If agents have observations or actions of different sizes, the largest sizes are recorded.

    Attributes:
        agents: total number of agents, including any that take part in only some steps.
        groups: approximate number of policies if ``training.policies`` is ``by_group``.
        observation: length of a flattened observation.
        row: row length of a two-dimensional observation. A graph observation has one row per agent.
        own: number of features that describe one agent. A centralised critic reads this many for each agent.
        action: number of choices of a discrete action, or number of components of a continuous action.
        picture: length of a flattened picture after scaling it down; 0 if observations are not pictures.
        value_bytes: size of one value of an observation.
        patience: the longest deadline in steps; 0 without deadlines.
        process_bytes: the memory of an environment's own process; 0 if it has none.
    """

    agents: int
    groups: int
    observation: int
    row: int
    own: int
    action: int
    picture: int = 0
    value_bytes: int = 4
    patience: int = 0
    process_bytes: int = 0


_measured: dict[Hashable, ProblemSizes] = {}  # by `ForeignFactory.key`


def sizes_of(problem: EnvironmentConfig) -> ProblemSizes:
    """Return the number of agents in a problem, and the sizes of their observations and actions.

    The factory, or the scenario if a deadline is a duration, is built once per process, so it must be trusted
    code. If that fails, `allocation_sizes` is returned, and the error surfaces when the caller builds the
    environment.
    """
    with suppress(Exception):  # third-party code can raise anything
        if problem.factory is not None:
            return third_party_sizes(problem)
        if problem.patience is not None:
            return _with_deadlines(problem)
    return allocation_sizes(problem)


def allocation_sizes(problem: EnvironmentConfig) -> ProblemSizes:
    """Return the sizes of the allocation problem that these settings describe, without its deadlines."""
    own = 8 * problem.num_resources + 5
    groups = max(1, problem.constraints.num_groups)
    return ProblemSizes(
        problem.num_agents, groups, _observation_size(problem, own), own, own, problem.action_size
    )


def _with_deadlines(problem: EnvironmentConfig) -> ProblemSizes:
    # An upward import, exempted in the layers contract.
    from camac_dra.environment.observations.sizes import deadline_features, longest_patience, table_size

    sizes = allocation_sizes(problem)
    patience = longest_patience(problem)
    own = sizes.own + deadline_features(problem, patience)
    observation = table_size(problem, patience) if problem.observes_slack else _observation_size(problem, own)
    return replace(sizes, observation=observation, row=own, own=own, patience=patience)


def _observation_size(problem: EnvironmentConfig, own: int) -> int:
    if (bound := observer_spec(problem.observation_type).max_size_per_resource) is not None:
        return bound * problem.num_resources
    if problem.observation_type == "graph":
        return graph_size(problem, problem.num_agents, own)
    full = problem.observation_type == "full"
    needed = own * (1 + problem.num_agents) if full else own + 3 * problem.num_resources
    return max(needed, problem.observation_size)


def graph_size(problem: EnvironmentConfig, agents: int, own: int) -> int:
    """Estimate the length of a flattened ``graph`` observation, if an agent has ``own`` features."""
    if problem.has_moving_neighbours:
        return (1 + num_slots(agents, problem.max_neighbors)) * (own + 1)
    dense = problem.topology in ("fully_connected", "star", "random")
    neighbours = min(agents if dense else 8, problem.max_neighbors or agents)
    return (1 + neighbours) * (own + 1)


def third_party_sizes(problem: EnvironmentConfig) -> ProblemSizes:
    """Return the sizes of a third-party environment's common spaces, which cover the largest agent's."""
    from gymnasium.spaces import flatdim  # slow to load, and checking a configuration does not need it

    # An upward import, exempted in the layers contract.
    from camac_dra.environment.foreign import ForeignFactory, pictures

    factory = ForeignFactory.of(problem)
    if factory.key not in _measured:
        env = factory.make_for_check()
        process_bytes = env.process_bytes
        env.close()
        space = env.single_observation_space
        observation = int(flatdim(space))
        picture = pictures.Picture.of(space)
        _measured[factory.key] = ProblemSizes(
            agents=len(env.agent_ids),
            groups=len(set(env.agent_groups)),
            observation=observation,
            row=space.shape[1] if len(space.shape) == 2 else observation,
            own=observation,
            action=int(flatdim(env.single_action_space)),
            picture=0 if picture is None else picture.size,
            value_bytes=space.low.itemsize,
            process_bytes=process_bytes,
        )
    return _measured[factory.key]
