"""Observers, which build each agent's observation from its own features and those of other agents.

Axes, always in this order: B environments, N agents, M neighbours, R resources, K groups, F features.

An agent's own row of features starts with the following, each given for every resource:

- The new demand, backlog, last request and last grant, as multiples of the agent's nominal fair share.
  If agents bid, the last step's premium replaces the last request. The premium is the amount by which the
  market price exceeds the base price, per served unit.
- The highest load and the highest overload among the agent's capacity groups in the last step, capped at 100.
- The price of serving one unit. If half of each grant is wasted, this is twice the price of a granted unit.
- The agent's share of the capacity, relative to the largest nominal share of any agent.
- With ``observation_type: partial`` only: the total pending demand of the neighbours with a higher, an equal
  and a lower weight. Each total is divided by the agent's fair share and by its number of neighbours.

The row continues with:

- The sine and cosine of the time of day.
- The fraction of the episode that has elapsed. If ``horizon`` is set, this feature instead rises from 0 to 1
  over the last ``horizon`` steps.
- The agent's weight relative to the mean weight, and whether the agent is present.
- The scenario's extra features.
- If ``objective_weights`` are sampled: the objective weights, in the order of `OBJECTIVES`.
- If work has deadlines: the pending work for each resource that can wait at most 0, 1, 2, ... more steps.
  The function `slacks` chooses these thresholds.
"""

from pkgutil import resolve_name
from typing import Any, Protocol

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.schema.observations import observer_spec
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.deadlines import due_within, slacks
from camac_dra.environment.allocation.market import capacity_per_served_unit
from camac_dra.environment.dynamics_api import Dynamics
from camac_dra.environment.observations.neighbourhood import NeighbourDemand, TopologyMailbox
from camac_dra.environment.state import EnvironmentState
from camac_dra.environment.topology import Topology
from camac_dra.utils.errors import ConfigurationError, TopologyError

# Indices of the per-resource features. The last three, the neighbours' demand, exist only with `partial`.
(
    NEW,
    WAITING,
    LAST_REQUEST,
    LAST_GRANT,
    LOAD,
    OVERLOAD,
    PRICE,
    CAPACITY,
    HIGHER_WEIGHT,
    EQUAL_WEIGHT,
    LOWER_WEIGHT,
) = range(11)
_PER_RESOURCE = HIGHER_WEIGHT
PARTIAL_PER_RESOURCE = LOWER_WEIGHT + 1
# Indices of the scalar features that follow.
SINE, COSINE, ELAPSED, WEIGHT, PRESENT = range(5)
_SCALARS = PRESENT + 1
# A group with zero capacity has a practically infinite load, which a network cannot handle.
_MAX_LOAD = 100.0
# Smaller built-in features are rounding errors of float64, which scaling would blow up in a column of zeros.
_MIN_FEATURE = 1e-12


def with_premium(observations: np.ndarray, paid: np.ndarray) -> np.ndarray:
    """Return a copy of the observations (n, F) with the premium feature set to ``paid`` (n or 1, R).

    The premium is the amount by which the market price exceeds the base price, per served unit. The
    environment normally fills in this feature. It cannot do so when the bidders find the market price
    themselves by exchanging messages, so this function is used instead.
    """
    shown = observations.copy()
    resources = paid.shape[-1]
    shown[:, LAST_REQUEST * resources : (LAST_REQUEST + 1) * resources] = paid
    return shown


class Observer(Protocol):
    """The interface of observers. Each observer builds the observations for one ``observation_type``."""

    shape: tuple[int, ...]  # of one agent's observation

    def begin(self, weights: np.ndarray, preferences: np.ndarray | None) -> None:
        """Start new episodes.

        Args:
            weights: (B, N) the value of serving one unit of each agent's demand.
            preferences: (B, O) the relative importance of the O objectives, or None if the agents do not
                observe it.
        """
        ...

    def observe(self, state: EnvironmentState, rng: np.random.Generator) -> np.ndarray:
        """Return observations (B, N, *shape) float32; called once per step, in order."""
        ...


class OwnRow:
    """Builds each agent's feature vector (its "row"), which describes the agent and its capacity groups.

    All features are first written to one array and then scaled with a single multiplication. Scaling each
    feature separately would take most of the time of a step in a small problem.
    """

    def __init__(
        self, config: EnvironmentConfig, constraints: Constraints, dynamics: Dynamics, num_preferences: int
    ) -> None:
        """Precompute the factors that scale the features.

        Args:
            config: the problem. The module's docstring says how its settings change the row.
            constraints: the capacity groups and the agents' fair shares.
            dynamics: the scenario, which supplies the time of day, the deadlines and any extra features.
            num_preferences: the number of objective weights to include in the row. They are not scaled.
        """
        self._horizon = config.horizon
        self._bids = config.action_type == "bids"
        self._constraints = constraints
        self._dynamics = dynamics
        self._episode_length = config.max_episode_length
        self._inverse_share = 1.0 / constraints.fair_share  # (N, R)
        self._nominal_part = constraints.fair_share / constraints.unit  # (N, R)
        self._inverse_weight = 1.0 / config.mean_weight
        self._resources = constraints.fair_share.shape[1]
        self._num_features = dynamics.num_features
        self._patience = getattr(dynamics, "patience", None)  # (N,)
        self._slacks = slacks(self._patience)  # (C,)
        self.size = _PER_RESOURCE * self._resources + _SCALARS + self._num_features + num_preferences
        self.size += len(self._slacks) * self._resources
        self._raw: np.ndarray  # (B, N, F) the features before scaling
        self._factor: np.ndarray  # (1, N, F)
        # Views of `_raw`: the per-resource features (B, N, R), the scalars (B, N), and the rest.
        self._columns: list[np.ndarray]
        self._scalars: list[np.ndarray]
        self._features: np.ndarray  # (B, N, X)
        self._extra: np.ndarray  # (B, N, Y)
        self._due: np.ndarray  # (B, N, C * R)
        self._floor: np.ndarray  # (width,) smaller values become 0
        self._reduced: bool  # whether the capacity shown differs from the nominal one

    def begin(
        self,
        weights: np.ndarray,
        width: int,
        extra: np.ndarray | None = None,
        preferences: np.ndarray | None = None,
    ) -> None:
        """Allocate each agent's row of features for new episodes.

        Args:
            weights: (B, N) the agents' weights.
            width: the length of a row, including any padding.
            extra: (N, Y) scale factors for Y additional features, such as the neighbours' demand. The caller
                passes the values of these features to `rows` in every step.
            preferences: (B, O) the weights of the O objectives, which are included without scaling.
        """
        r = self._resources
        size = self.size
        own = _PER_RESOURCE * r
        first = own + (0 if extra is None else extra.shape[1])  # index of the first scalar
        size += first - own
        self._raw = raw = np.zeros((*weights.shape, width), np.float32)
        self._columns = [raw[:, :, index * r : (index + 1) * r] for index in range(_PER_RESOURCE)]
        self._scalars = [raw[:, :, first + index] for index in range(_SCALARS)]
        end = first + _SCALARS + self._num_features
        self._features = raw[:, :, first + _SCALARS : end]
        self._floor = np.full(width, _MIN_FEATURE, np.float32)
        self._floor[first + _SCALARS : end] = 0.0  # a scenario's own features may have any unit
        first_due = size - len(self._slacks) * r
        if preferences is not None:
            raw[:, :, end:first_due] = preferences[:, None]
        self._due = raw[:, :, first_due:size]
        self._scalars[WEIGHT][...] = weights * self._inverse_weight
        self._scalars[PRESENT].fill(1.0)
        self._columns[CAPACITY].fill(1.0)
        self._reduced = False
        self._factor = np.ones((1, weights.shape[1], width), np.float32)
        self._factor[:, :, first_due:size] = np.tile(self._inverse_share, (1, len(self._slacks)))
        self._factor[:, :, : LOAD * r] = np.tile(self._inverse_share, (1, LOAD))
        self._factor[:, :, CAPACITY * r : own] = self._nominal_part
        if self._bids:
            self._factor[:, :, 2 * r : 3 * r] = 1.0
        if extra is not None:
            self._extra = raw[:, :, own:first]
            self.scale_extra(extra)

    def scale_extra(self, extra: np.ndarray) -> None:
        """Set the factors (N, Y) by which the `rows` method multiplies the Y features in its ``extra``."""
        own = _PER_RESOURCE * self._resources
        self._factor[:, :, own : own + extra.shape[1]] = extra

    def rows(self, state: EnvironmentState, extra: np.ndarray | None = None) -> np.ndarray:
        """Return all agents' feature rows as a new float32 array (B, N, width), padded with zeros.

        ``extra`` (B, N, Y) holds the values of any extra columns.
        """
        offer = state.offer
        groups = self._constraints.groups
        arrivals, backlog, request, grant, load, overload, price, capacity = self._columns
        np.subtract(state.pending, state.backlog, out=arrivals, casting="same_kind")
        backlog[...] = state.backlog
        needed = (
            1.0 if offer.most is state.pending else capacity_per_served_unit(offer.most, state.pending)
        )  # or (B, N, R)
        request[...] = state.last_paid * needed if self._bids else state.last_request
        grant[...] = state.last_grant
        np.minimum(groups.highest(state.last_load), _MAX_LOAD, out=load)
        np.minimum(groups.highest(state.last_overload), _MAX_LOAD, out=overload)
        price[...] = state.price * needed
        if offer.capacity is not None:
            share = groups.equal_share(offer.capacity) * self._inverse_share  # (B, N, R)
            capacity[...] = np.where(np.isfinite(share), share, 1.0)
            self._reduced = True
        elif self._reduced:
            capacity.fill(1.0)
            self._reduced = False
        sine, cosine, over, _, present = self._scalars
        for column, part in zip((sine, cosine), self._dynamics.clock(state.time), strict=True):
            # If several batches see identical episodes, the clock covers only one batch.
            column[...] = part if np.size(part) in (1, len(column)) else np.resize(part, (len(column), 1))
        if self._horizon is None:
            over.fill(state.time / self._episode_length)
        else:
            over.fill(max(0.0, 1.0 - (self._episode_length - state.time) / self._horizon))
        if offer.present is not None:
            present[...] = offer.present
        if (features := self._dynamics.features(state)) is not None:
            self._features[...] = features
        if extra is not None:
            self._extra[...] = extra
        if self._patience is not None and offer.recent is not None:
            due = due_within(state.pending, offer.recent, self._patience, self._slacks)  # (B, N, C, R)
            self._due[...] = due.reshape(self._due.shape)
        rows = self._raw * self._factor
        rows *= np.abs(rows) >= self._floor
        return rows


class PartialObserver:
    """Builds observations of an agent's own features and its neighbours' pending demand.

    The demand is summed separately over neighbours of higher, equal and lower weight. Observations are padded
    with zeros.
    """

    def __init__(
        self, own: OwnRow, demand: NeighbourDemand, fair_share: np.ndarray, topology: Topology, min_size: int
    ) -> None:
        """Set up observations that include the demand of each agent's neighbours in ``topology``.

        Each sum of neighbours' demand is divided by the observing agent's number of neighbours and by its
        ``fair_share`` (N, R). Observations are padded to at least ``min_size`` features.
        """
        self._own = own
        self._demand = demand
        self._fair_share = fair_share
        self._topology = topology
        self._version = topology.version
        self._inverse = self._neighbour_scale()  # (N, 3 R)
        self.used = own.size + self._inverse.shape[1]
        self.shape: tuple[int, ...] = (max(self.used, min_size),)

    def begin(self, weights: np.ndarray, preferences: np.ndarray | None) -> None:
        """Prepare for new episodes by resetting each agent's features and its view of neighbours' demand."""
        self._own.begin(weights, self.shape[0], self._inverse, preferences)
        self._demand.begin(weights)

    def observe(self, state: EnvironmentState, rng: np.random.Generator) -> np.ndarray:
        """Return observations (B, N, F) float32."""
        if self._topology.version != self._version:
            self._version = self._topology.version
            self._inverse = self._neighbour_scale()
            self._own.scale_extra(self._inverse)
            self._demand.connect()
        return self._own.rows(state, self._demand.sums(state.pending, rng))

    def _neighbour_scale(self) -> np.ndarray:
        """Return the factors (N, 3 R) that turn the neighbours' demand into fair shares per neighbour."""
        neighbours = np.maximum(self._topology.degrees, 1)[:, None]
        return np.tile(1.0 / (self._fair_share * neighbours), (1, 3))


class GraphObserver:
    """Builds observations with one row of features for the agent itself and one row per neighbour.

    The shape is (1 + M, F + 1). Row 0 describes the agent. Row m + 1 is the latest message from the agent's
    m-th neighbour. The last column is 1 for valid rows. A neighbour's row is valid once a message from that
    neighbour has arrived in this episode.

    M stays fixed when the topology changes. An agent with more than M neighbours sees only the M nearest.
    """

    def __init__(self, own: OwnRow, mailbox: TopologyMailbox, topology: Topology, observes_all: bool) -> None:
        """Set up observations that include the neighbours' messages, which arrive in ``mailbox``."""
        self._own = own
        self._mailbox = mailbox
        self._topology = topology
        self._version = topology.version
        self._observes_all = observes_all
        self.shows_neighbours = True
        self.shape: tuple[int, ...] = (1 + mailbox.index.shape[1], own.size + 1)

    def begin(self, weights: np.ndarray, preferences: np.ndarray | None) -> None:
        """Prepare for new episodes by resetting the agents' features and discarding all stored messages."""
        self._own.begin(weights, self._own.size, preferences=preferences)
        self._mailbox.begin()

    def observe(self, state: EnvironmentState, rng: np.random.Generator) -> np.ndarray:
        """Return observations (B, N, 1 + M, F + 1) float32; M is 0 unless ``shows_neighbours`` is set."""
        if self._topology.version != self._version:
            self.check_topology()
            self._version = self._topology.version
            self._mailbox.connect()
        num_envs, agents = state.weights.shape
        rows = self._own.rows(state)  # (B, N, F)
        if not self.shows_neighbours:
            return np.pad(rows[:, :, None], [(0, 0), (0, 0), (0, 0), (0, 1)], constant_values=1.0)
        out = np.zeros((num_envs, agents, *self.shape), np.float32)
        out[:, :, 0, :-1] = rows
        out[:, :, 1:, :-1] = self._mailbox.exchange(rows, rng)
        out[:, :, 0, -1] = 1.0
        out[:, :, 1:, -1] = self._mailbox.heard
        return out

    def check_topology(self) -> None:
        """Raise `TopologyError` if agents are to observe all neighbours, but one lacks the rows."""
        degrees = self._topology.degrees
        if self._observes_all and degrees.max() >= self.shape[0]:
            raise TopologyError(
                f"{self._topology.agents[int(degrees.argmax())]} has {degrees.max()} neighbours, but its "
                f"observation has rows for {self.shape[0] - 1}. Create the environment with "
                "environment.max_neighbors, the number of nearest neighbours to observe"
            )


class FullObserver:
    """Builds zero-padded observations of an agent's own features, followed by every agent's in order."""

    def __init__(self, own: OwnRow, num_agents: int, min_size: int) -> None:
        """Set up observations that are padded to at least ``min_size`` features."""
        self._own = own
        self.used = own.size * (1 + num_agents)
        self.shape: tuple[int, ...] = (max(self.used, min_size),)

    def begin(self, weights: np.ndarray, preferences: np.ndarray | None) -> None:
        """Reset the agents' features for new episodes."""
        self._own.begin(weights, self._own.size, preferences=preferences)

    def observe(self, state: EnvironmentState, rng: np.random.Generator) -> np.ndarray:
        """Return observations (B, N, F) float32."""
        num_envs, agents = state.weights.shape
        rows = self._own.rows(state)  # (B, N, F)
        out = np.zeros((num_envs, agents, *self.shape), np.float32)
        out[:, :, : self._own.size] = rows
        out[:, :, self._own.size : self.used] = rows.reshape(num_envs, 1, -1)
        return out


class ScenarioObserver:
    """Builds observations that contain only the features supplied by the scenario.

    An agent's observation is either a single row of features (X,) or one row per action (L, X).
    """

    def __init__(self, dynamics: Dynamics) -> None:
        """Set the observation shape; raise `ConfigurationError` if the scenario supplies no features."""
        if not dynamics.num_features:
            raise ConfigurationError(
                "environment.observation_type: 'field' works only with scenarios that define their own "
                f"observation features. The scenario {dynamics.problem.dynamics.kind!r} (dynamics.kind) "
                "defines no such features. Use 'partial' as the observation type"
            )
        choices = () if dynamics.num_choices is None else (dynamics.num_choices,)
        self.shape: tuple[int, ...] = (*choices, dynamics.num_features)
        self._dynamics = dynamics

    def begin(self, weights: np.ndarray, preferences: np.ndarray | None) -> None:
        """Do nothing, because this observer is stateless."""

    def observe(self, state: EnvironmentState, rng: np.random.Generator) -> np.ndarray:
        """Return observations (B, N, *shape) float32."""
        shape = (*state.weights.shape, *self.shape)
        features = self._dynamics.features(state)
        assert features is not None
        return np.full(shape, features, np.float32)


def deadline_observer(config: EnvironmentConfig) -> Any:
    """Return the observer class of a problem that `EnvironmentConfig.observes_slack`."""
    return resolve_name(str(observer_spec(config.observation_type).observer))


def make_observer(
    config: EnvironmentConfig,
    constraints: Constraints,
    topology: Topology,
    dynamics: Dynamics,
    num_envs: int,
    num_preferences: int = 0,
) -> Observer:
    """Create the observer for ``config.observation_type``.

    ``num_preferences`` is the number of objective weights to include in each observation.

    Raises:
        ConfigurationError: the scenario does not support this observation type.
    """
    if config.observes_slack:
        return deadline_observer(config)(constraints, dynamics)
    if config.observation_type == "field":
        return ScenarioObserver(dynamics)
    if dynamics.num_choices is not None:
        raise ConfigurationError(
            f"environment.observation_type: must be 'field' with dynamics.kind {config.dynamics.kind!r}, "
            f"got {config.observation_type!r}. This scenario describes each action with a row of features, "
            "and only 'field' observations include these rows"
        )
    own = OwnRow(config, constraints, dynamics, num_preferences)
    if config.observation_type == "full":
        return FullObserver(own, config.num_agents, config.observation_size)
    delay = config.message_delay
    loss = config.message_loss
    length = config.max_episode_length
    if config.observation_type == "graph":
        max_neighbors = config.max_neighbors or int(topology.degrees.max())
        mailbox = TopologyMailbox(topology, num_envs, own.size, delay, loss, max_neighbors, length)
        return GraphObserver(own, mailbox, topology, observes_all=config.max_neighbors is None)
    demand = NeighbourDemand(topology, num_envs, config.num_resources, delay, loss, length)
    return PartialObserver(own, demand, constraints.fair_share, topology, config.observation_size)
