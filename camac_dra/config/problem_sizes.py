"""The number of agents in a problem, and the sizes of their observations and actions."""

from contextlib import suppress
from dataclasses import dataclass

from camac_dra.config.schema import EnvironmentConfig
from camac_dra.config.schema.observations import observer_spec
from camac_dra.config.schema.topology import num_slots
from camac_dra.utils.entry_points import load_entry_point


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


def sizes_of(problem: EnvironmentConfig) -> ProblemSizes:
    """Return the number of agents in a problem, and the sizes of their observations and actions.

    The factory, or the scenario if a deadline is a duration, is built once per run, so it must be trusted
    code. If that fails, `allocation_sizes` is returned, and the error surfaces when the caller builds the
    environment.
    """
    with suppress(Exception):  # third-party code can raise anything
        if problem.factory is not None:
            return load_entry_point("third_party_sizes")(problem)
        if problem.patience is not None:
            return load_entry_point("deadline_sizes")(problem)
    return allocation_sizes(problem)


def allocation_sizes(problem: EnvironmentConfig) -> ProblemSizes:
    """Return the sizes of the allocation problem that these settings describe, without its deadlines."""
    own = 8 * problem.num_resources + 5
    groups = max(1, problem.constraints.num_groups)
    return ProblemSizes(
        problem.num_agents, groups, observation_size(problem, own), own, own, problem.action_size
    )


def observation_size(problem: EnvironmentConfig, own: int) -> int:
    """Return the length of an allocation problem's observation, if an agent has ``own`` features."""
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
