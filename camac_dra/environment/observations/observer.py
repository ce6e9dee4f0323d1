"""What agents see: their own row, their neighbours', or everybody's.

Axes, always in this order: B parallel copies, N agents, M neighbours, R resources, K groups, F features.

An agent's own row has, for every resource: new demand, backlog, last request and last grant in nominal fair
shares; the highest last load and last overload of its groups (up to 100); what it costs to serve a unit, with
what gets lost on the way; its part of the capacity in units of value, 1 for whoever has the largest. Where
agents bid, what serving a unit would have cost over its tariff at the last price stands for the last request.
With ``partial`` the neighbours' pending demand follows, in the agent's fair shares over the number of
neighbours, and summed by what it is worth to them: all resources of the neighbours above the agent's own
weight, then of those at it, then of those below. Then sine and cosine of the time of day, the share of the
episode that is over (or of its last ``horizon`` steps), its own weight over the mean one, whether it is
present, whatever the dynamics add, and, where ``objective_weights`` are sampled, how much each objective
counts, in the order of `OBJECTIVES`. Where patience ends, all of these are followed by how much of the queue
has at most 0, 1, 2, ... steps to spare (see `slacks`), resource by resource.
"""

from __future__ import annotations

import logging
from typing import Protocol

import numpy as np

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.deadlines import due_within, slacks
from camac_dra.environment.allocation.market import per_served
from camac_dra.environment.dynamics_api import Dynamics
from camac_dra.environment.observations.neighbourhood import Mailbox, NeighbourDemand
from camac_dra.environment.observations.slack import SlackObserver
from camac_dra.environment.state import EnvironmentState
from camac_dra.environment.topology import Topology
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.schema.environment import EnvironmentConfig

logger = logging.getLogger(__name__)

# What belongs to each resource, in order; with `partial` the neighbours' demand follows.
NEW, WAITING, LAST_REQUEST, LAST_GRANT, LOAD, OVERLOAD, PRICE, CAPACITY, ABOVE, ALIKE, BELOW = range(11)
_PER_RESOURCE = ABOVE
PARTIAL_PER_RESOURCE = BELOW + 1
# What follows, in order.
SINE, COSINE, OVER, WEIGHT, PRESENT = range(5)
_SCALARS = PRESENT + 1
# The load of a group without capacity is as good as infinite: no number for a network.
_MOST_LOAD = 100.0
# Smaller built-in features are rounding errors of float64, which scaling would blow up in a column of zeros.
_MIN_FEATURE = 1e-12


def show_paid(observations: np.ndarray, paid: np.ndarray) -> np.ndarray:
    """Return observations (n, F) of agents that bid, with what serving a unit would have cost each over its
    tariff (n or 1, R): who finds prices by messages knows them, and the environment does not.
    """
    shown = observations.copy()
    resources = paid.shape[-1]
    shown[:, LAST_REQUEST * resources : (LAST_REQUEST + 1) * resources] = paid
    return shown


class Observer(Protocol):
    """Makes observations of one kind."""

    shape: tuple[int, ...]  # of one agent's observation

    def begin(self, weights: np.ndarray, preferences: np.ndarray | None) -> None:
        """Prepare for new episodes of agents with these weights (B, N), who are shown how much each objective
        counts (B, O); None: they are not.
        """
        ...

    def observe(self, state: EnvironmentState, rng: np.random.Generator) -> np.ndarray:
        """Return observations (B, N, *shape) float32; called once per step, in order."""
        ...


class OwnRow:
    """Writes the part of an observation that concerns the agent itself and its groups.

    Everything is written into one array first, in its own unit, and all of it is scaled by one product: many
    small products would cost most of a step of a small problem.
    """

    def __init__(
        self,
        constraints: Constraints,
        dynamics: Dynamics,
        episode_length: int,
        mean_weight: float,
        num_preferences: int = 0,
        bids: bool = False,
        horizon: int | None = None,
    ) -> None:
        """Prepare the scales; weights are shown relative to ``mean_weight``, and so many objectives' as they
        are. Who ``bids`` sees the price that was paid last in the place of the last request. The episode's
        end is seen ``horizon`` steps ahead.
        """
        self._horizon = horizon
        self._bids = bids
        self._constraints = constraints
        self._dynamics = dynamics
        self._episode_length = episode_length
        self._inverse_share = 1.0 / constraints.fair_share  # (N, R)
        self._nominal_part = constraints.fair_share / constraints.unit  # (N, R)
        self._inverse_weight = 1.0 / mean_weight
        self._resources = constraints.fair_share.shape[1]
        self._num_features = dynamics.num_features
        self._patience = getattr(dynamics, "patience", None)  # (N,)
        self._slacks = slacks(self._patience)  # (C,)
        self.size = _PER_RESOURCE * self._resources + _SCALARS + self._num_features + num_preferences
        self.size += len(self._slacks) * self._resources
        self._raw: np.ndarray  # (B, N, F) what is shown, before it is scaled
        self._factor: np.ndarray  # (1, N, F)
        # Views of `_raw`: what belongs to each resource (B, N, R), the scalars (B, N), and the rest.
        self._columns: list[np.ndarray]
        self._scalars: list[np.ndarray]
        self._features: np.ndarray  # (B, N, X)
        self._more: np.ndarray  # (B, N, Y)
        self._due: np.ndarray  # (B, N, C * R)
        self._floor: np.ndarray  # (width,) smaller values become 0
        self._reduced: bool  # whether the capacity shown is another than the nominal one

    def begin(
        self,
        weights: np.ndarray,
        width: int,
        more: np.ndarray | None = None,
        preferences: np.ndarray | None = None,
    ) -> None:
        """Prepare rows of ``width`` columns for agents with these weights (B, N).

        ``more`` (N, Y) scales columns after the own row that `rows` will be given; ``preferences`` (B, O) are
        shown as they are.
        """
        r = self._resources
        size = self.size
        own = _PER_RESOURCE * r
        first = own + (0 if more is None else more.shape[1])  # of the scalars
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
        if more is not None:
            self._more = raw[:, :, own:first]
            self.scale_more(more)

    def scale_more(self, more: np.ndarray) -> None:
        """Scale the columns after the own row by ``more`` (N, Y) from now on."""
        own = _PER_RESOURCE * self._resources
        self._factor[:, :, own : own + more.shape[1]] = more

    def rows(self, state: EnvironmentState, more: np.ndarray | None = None) -> np.ndarray:
        """Return a new array (B, N, width) float32: everybody's row, then ``more`` (B, N, Y), then zeros."""
        offer = state.offer
        groups = self._constraints.groups
        arrivals, backlog, request, grant, load, overload, price, capacity = self._columns
        np.subtract(state.pending, state.backlog, out=arrivals, casting="same_kind")
        backlog[...] = state.backlog
        needed = 1.0 if offer.most is state.pending else per_served(offer.most, state.pending)  # or (B, N, R)
        request[...] = state.last_paid * needed if self._bids else state.last_request
        grant[...] = state.last_grant
        np.minimum(groups.highest(state.last_load), _MOST_LOAD, out=load)
        np.minimum(groups.highest(state.last_overload), _MOST_LOAD, out=overload)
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
            # Where batches of copies meet the same episodes, the clock is that of one batch.
            column[...] = part if np.size(part) in (1, len(column)) else np.resize(part, (len(column), 1))
        if self._horizon is None:
            over.fill(state.time / self._episode_length)
        else:
            over.fill(max(0.0, 1.0 - (self._episode_length - state.time) / self._horizon))
        if offer.present is not None:
            present[...] = offer.present
        if (features := self._dynamics.features(state)) is not None:
            self._features[...] = features
        if more is not None:
            self._more[...] = more
        if self._patience is not None and offer.recent is not None:
            due = due_within(state.pending, offer.recent, self._patience, self._slacks)  # (B, N, C, R)
            self._due[...] = due.reshape(self._due.shape)
        rows = self._raw * self._factor
        rows *= np.abs(rows) >= self._floor
        return rows


class PartialObserver:
    """Own row, then the neighbours' pending demand by its worth; padded with zeros."""

    def __init__(
        self, own: OwnRow, demand: NeighbourDemand, fair_share: np.ndarray, topology: Topology, least: int
    ) -> None:
        """Show agents the mean demand of their neighbours in ``topology``, in nominal fair shares (N, R).

        Pad to at ``least`` so many features.
        """
        self._own = own
        self._demand = demand
        self._fair_share = fair_share
        self._topology = topology
        self._version = topology.version
        self._inverse = self._over_neighbours()  # (N, 3 R)
        self.used = own.size + self._inverse.shape[1]
        self.shape: tuple[int, ...] = (max(self.used, least),)

    def begin(self, weights: np.ndarray, preferences: np.ndarray | None) -> None:
        """Prepare the sums over the neighbours."""
        self._own.begin(weights, self.shape[0], self._inverse, preferences)
        self._demand.begin(weights)

    def observe(self, state: EnvironmentState, rng: np.random.Generator) -> np.ndarray:
        """Return observations (B, N, F) float32."""
        if self._topology.version != self._version:
            self._version, self._inverse = self._topology.version, self._over_neighbours()
            self._own.scale_more(self._inverse)
            self._demand.connect()
        return self._own.rows(state, self._demand.sums(state.pending, rng))

    def _over_neighbours(self) -> np.ndarray:
        """Return one over the fair shares and the number of neighbours, for each of the sums (N, 3 R)."""
        neighbours = np.maximum(self._topology.degrees, 1)[:, None]
        return np.tile(1.0 / (self._fair_share * neighbours), (1, 3))


class GraphObserver:
    """Own row and a row for each neighbour, padded; the last column says which rows are real.

    The shape is (1 + M, F + 1): row 0 is the agent's own, row m + 1 that of its m-th neighbour as last heard,
    which is real once anything was heard in this episode. The shape stays where agents get more neighbours:
    they see the M nearest ones.
    """

    def __init__(self, own: OwnRow, mailbox: Mailbox, topology: Topology) -> None:
        """Show the rows that arrive in ``mailbox`` from neighbours in ``topology``."""
        self._own = own
        self._mailbox = mailbox
        self._topology = topology
        self._version = topology.version
        self._degree = int(topology.degrees.max())
        self.shape: tuple[int, ...] = (1 + mailbox.index.shape[1], own.size + 1)

    def begin(self, weights: np.ndarray, preferences: np.ndarray | None) -> None:
        """Forget what was heard."""
        self._own.begin(weights, self._own.size, preferences=preferences)
        self._mailbox.begin()

    def observe(self, state: EnvironmentState, rng: np.random.Generator) -> np.ndarray:
        """Return observations (B, N, 1 + M, F + 1) float32."""
        if self._topology.version != self._version:
            self._version = self._topology.version
            self._mailbox.connect()
            self._mention_missing_rows()
        copies, agents = state.weights.shape
        rows = self._own.rows(state)  # (B, N, F)
        out = np.zeros((copies, agents, *self.shape), np.float32)
        out[:, :, 0, :-1] = rows
        out[:, :, 1:, :-1] = self._mailbox.exchange(rows, rng)
        out[:, :, 0, -1] = 1.0
        out[:, :, 1:, -1] = self._mailbox.heard
        return out

    def _mention_missing_rows(self) -> None:
        """Say once that an agent has more neighbours than it has rows for."""
        rows = self.shape[0] - 1
        before = self._degree
        degrees = self._topology.degrees
        self._degree = int(degrees.max())
        if before <= rows < self._degree:
            logger.warning(
                "%s has %d neighbours now, and sees the nearest %d: environment.max_neighbors makes room for "
                "more",
                self._topology.agents[int(degrees.argmax())],
                self._degree,
                rows,
            )


class FullObserver:
    """Own row, then everybody's rows in order; padded with zeros."""

    def __init__(self, own: OwnRow, num_agents: int, least_size: int) -> None:
        """Pad to ``least_size`` features where fewer are needed."""
        self._own = own
        self.used = own.size * (1 + num_agents)
        self.shape: tuple[int, ...] = (max(self.used, least_size),)

    def begin(self, weights: np.ndarray, preferences: np.ndarray | None) -> None:
        """Prepare the rows; nothing is on its way."""
        self._own.begin(weights, self._own.size, preferences=preferences)

    def observe(self, state: EnvironmentState, rng: np.random.Generator) -> np.ndarray:
        """Return observations (B, N, F) float32."""
        copies, agents = state.weights.shape
        rows = self._own.rows(state)  # (B, N, F)
        out = np.zeros((copies, agents, *self.shape), np.float32)
        out[:, :, : self._own.size] = rows
        out[:, :, self._own.size : self.used] = rows.reshape(copies, 1, -1)
        return out


class FieldObserver:
    """What the field shows and nothing else: (X,), or a row for each action (L, X)."""

    def __init__(self, dynamics: Dynamics) -> None:
        """Raise `ConfigurationError` where the field shows nothing."""
        if not dynamics.num_features:
            raise ConfigurationError(
                "environment.observation_type: 'field' needs a field that shows something, and dynamics.kind "
                f"{dynamics.problem.dynamics.kind!r} shows nothing of its own: take partial"
            )
        choices = () if dynamics.num_choices is None else (dynamics.num_choices,)
        self.shape: tuple[int, ...] = (*choices, dynamics.num_features)
        self._dynamics = dynamics

    def begin(self, weights: np.ndarray, preferences: np.ndarray | None) -> None:
        """Nothing is kept."""

    def observe(self, state: EnvironmentState, rng: np.random.Generator) -> np.ndarray:
        """Return observations (B, N, *shape) float32."""
        shape = (*state.weights.shape, *self.shape)
        features = self._dynamics.features(state)
        assert features is not None
        return np.array(np.broadcast_to(features, shape), np.float32)


def make_observer(
    config: EnvironmentConfig,
    constraints: Constraints,
    topology: Topology,
    dynamics: Dynamics,
    num_envs: int,
    num_preferences: int = 0,
) -> Observer:
    """Return the observer that ``config.observation_type`` asks for.

    It shows the weights of ``num_preferences`` objectives.

    Raises:
        ConfigurationError: the field cannot be seen like that.
    """
    if config.observation_type == "slack":
        return SlackObserver(constraints, dynamics)
    if config.observation_type == "field":
        return FieldObserver(dynamics)
    if dynamics.num_choices is not None:
        raise ConfigurationError(
            f"environment.observation_type: must be 'field' with dynamics.kind {config.dynamics.kind!r}, "
            f"which shows a row for each action, got {config.observation_type!r}"
        )
    own = OwnRow(
        constraints,
        dynamics,
        config.max_episode_length,
        config.mean_weight,
        num_preferences,
        config.action_type == "bids",
        config.horizon,
    )
    if config.observation_type == "full":
        return FullObserver(own, config.num_agents, config.observation_size)
    delay = config.message_delay
    loss = config.message_loss
    length = config.max_episode_length
    if config.observation_type == "graph":
        most = config.max_neighbors or int(topology.degrees.max())
        return GraphObserver(own, Mailbox(topology, num_envs, own.size, delay, loss, most, length), topology)
    demand = NeighbourDemand(topology, num_envs, config.num_resources, delay, loss, length)
    return PartialObserver(own, demand, constraints.fair_share, topology, config.observation_size)
