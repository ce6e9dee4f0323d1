"""Edge computing: users in a city offload their tasks to one of the servers in range.

Servers are located at radio sites. In every slot, each user chooses a server for its work. An overloaded
server loses time to context switching, and work not finished within the slot is lost. Upload time grows with
distance. Users move, and their demand fluctuates.

The city is either read from the files of the EUA data set or generated to resemble it. That data set covers
125 sites and 816 users in central Melbourne (Lai et al., "Optimal edge user allocation in edge computing with
variable sized vector bin packing", ICSOC 2018).

Axes, always in this order: B parallel environments, N agents (users), L choices, R resources (servers).
"""

from abc import abstractmethod
from collections.abc import Iterator, Sequence

import numpy as np
from pydantic import Field
from scipy import sparse
from scipy.spatial import KDTree

from camac_dra.config.schema.base import NonNegative, Place, Positive, Section
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import Dynamics, Offer, Outcome, Plan, World
from camac_dra.environment.dynamics_api import Records
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.linear_programme import Solver
from camac_dra.environment.request_reader import look_up_menu
from camac_dra.environment.scenarios.best_response import congestion_toll, damped_choice
from camac_dra.environment.state import EnvironmentState
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.tables.strict_csv import Trace
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.time_limit import StepBudget

AREA_PER_SERVER = 14_000.0  # square metres for each server, in a city twice as wide as it is deep
VELOCITY_CORRELATION = 0.95  # autocorrelation of a user's velocity between slots (Gauss-Markov mobility)
DEMAND_CORRELATION = 0.95  # autocorrelation of a user's log demand
DEMAND_STD = 0.5  # standard deviation of a user's log demand
CAPACITY_SPREAD = 0.5  # a server's capacity differs from the nominal one by up to this fraction
CITY_SPACING = 1e7  # metres between the cities of parallel environments; larger than any city
EARTH_RADIUS = 6_371_000.0  # metres


class _ServerRule(Heuristic):
    """Base class for baselines in which each user independently picks the server with the lowest score."""

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R)."""
        self.field(env)
        score = np.where(env.state.draw["possible"], self.score(env.state), np.inf)
        return look_up_menu(env.state.offer, score.argmin(axis=2))

    @abstractmethod
    def score(self, state: EnvironmentState) -> np.ndarray:
        """Return scores (B, N, L). Scores of servers out of range are ignored."""


class Nearest(_ServerRule):
    """Picks the nearest server, regardless of its load."""

    name = "nearest"
    description = "the nearest server"

    def score(self, state: EnvironmentState) -> np.ndarray:
        """Return the distance from the user to each server as that server's score."""
        return state.draw["distance"]  # type: ignore[no-any-return]


class LeastLoaded(_ServerRule):
    """Picks the server that had the lowest load, relative to its capacity, in the previous slot.

    If all users switched in every slot, they would keep crowding onto the same server. A user therefore stays
    on its server unless that server is overloaded. A user on an overloaded server moves with probability
    `MOVE_PROBABILITY`, which was tuned on training episodes.
    """

    name = "least_loaded"
    description = "with probability 0.15, a user moves from an overloaded server to the least loaded in range"
    MOVE_PROBABILITY = 0.15

    def score(self, state: EnvironmentState) -> np.ndarray:
        """Return the servers' loads as scores; each user chooses the server with the lowest score.

        A user stays on its current server if that server is not overloaded, or if the user randomly decides
        not to move. That server then gets the score -1, which is below any load.
        """
        load = last_load(state)
        on_server = is_last_server(state)
        stays = on_server & (
            (load <= 1.0) | (self._rng.random((*on_server.shape[:2], 1)) > self.MOVE_PROBABILITY)
        )
        return np.where(stays, -1.0, self.candidate_loads(load, state.draw["possible"]))

    def candidate_loads(self, load: np.ndarray, possible: np.ndarray) -> np.ndarray:
        """Return the loads (B, N, L) that a user compares when it moves to another server.

        This default returns ``load`` unchanged. A subclass can exclude a server by returning infinity for it.
        """
        return load


class PowerOfTwo(LeastLoaded):
    """Picks the less loaded of two random servers in range (Mitzenmacher 2001)."""

    name = "power_of_two"
    description = "like least_loaded, but users choose between two random servers"

    def candidate_loads(self, load: np.ndarray, possible: np.ndarray) -> np.ndarray:
        """Return the loads of two randomly chosen servers within each user's range.

        All other servers get an infinite load, so the user never picks them.
        """
        ticket = np.where(possible, self._rng.random(load.shape), 1.0)
        return np.where(ticket <= np.sort(ticket, axis=2)[..., 1:2], load, np.inf)


class BestResponse(Heuristic):
    """Moves to the server with the lowest cost of upload and congestion, the sooner the more that saves.

    A user reads only its own features. The constants were tuned on training episodes.
    """

    name = "best_response"
    description = "a user moves to the server with the lowest cost of upload and congestion"
    softness = 0.2
    typical_distance = 1 / 3  # as a fraction of the range
    tuned_net_value = 0.9  # of a typical task, under the settings that the constants were tuned for
    switch_rate = 0.5  # probability of a move, per unit of saving
    min_saving = 0.013  # as a fraction of a task's value

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R)."""
        edge = self.field(env)
        distance, _, was_used, _, own_load, load, lot, in_range = np.moveaxis(edge.features(env.state), 3, 0)
        task_value = env.config.mean_weight * (1.0 + env.config.loss_cost)
        upload_cost = edge.settings.upload_cost / task_value
        net_value = max(1.0 - upload_cost * self.typical_distance, 0.0)  # lost work pays for no upload
        toll = net_value / self.tuned_net_value * congestion_toll(load, own_load, self.softness)
        cost = np.where(in_range > 0.0, upload_cost * distance + toll, np.inf)
        min_gain = self.min_saving + lot[..., 0] / self.switch_rate
        return look_up_menu(env.state.offer, damped_choice(-cost, was_used > 0.0, min_gain))


class Edge(Dynamics):
    """N users and R servers. An action sends a user's whole demand to one of its L nearest servers.

    Attributes:
        sites, users: current positions in metres, (B, R, 2) and (B, N, 2).
    """

    class Settings(Section):
        """The options of the edge scenario, set under ``environment.dynamics.options``."""

        load: Positive = Field(
            0.8, description="Set the mean demand, as a fraction of total server capacity."
        )
        reach: Positive = Field(
            200.0, description="Set the radio range in metres. The nearest server is always in range."
        )
        upload_cost: NonNegative = Field(
            0.3, description="Set the cost of an upload at maximum range, as a fraction of the task's value."
        )
        speed: NonNegative = Field(
            2.0,
            description="Set the standard deviation of a user's velocity on each axis, in metres per slot.",
        )
        sites: Place | None = Field(
            None,
            description="Read the server positions from this CSV file, with the columns LATITUDE and "
            "LONGITUDE. If null, the positions are sampled for each episode.",
        )
        users: Place | None = Field(
            None,
            description="Read the users' starting positions from this CSV file, with the columns Latitude "
            "and Longitude. This requires sites. If null, the positions are sampled.",
        )

        def contradictions(self) -> Iterator[tuple[str, str]]:
            """Report an error if the ``users`` option is set but the ``sites`` option is not."""
            if self.users is not None and self.sites is None:
                yield "sites", "is required when users is set"

    heuristics = (Nearest, LeastLoaded, PowerOfTwo, BestResponse)
    num_features = 8
    num_choices = 6

    def __init__(self, problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> None:
        """Read the server and user positions from files, if any are configured."""
        super().__init__(problem, constraints, num_envs)
        self.num_choices = problem.action_size
        if self.num_choices > self.num_resources:
            raise ConfigurationError(
                f"environment.action_size: must be at most {self.num_resources}, got {self.num_choices}. "
                "A user cannot choose among more servers than exist (environment.num_resources)"
            )
        if np.ptp(constraints.unit) > 0.0:
            raise ConfigurationError(
                "environment.resource_limits: must be the same for all servers, because a task has the same "
                f"value on every server, got {problem.resource_limits}"
            )
        self._size = np.sqrt(self.num_resources * AREA_PER_SERVER / 2.0) * np.array([2.0, 1.0])  # metres
        # Place the cities side by side, so that one query finds the nearest servers in all environments.
        self._offsets = np.arange(num_envs)[:, None, None] * [CITY_SPACING, 0.0]  # (B, 1, 2)
        self._map: dict[str, np.ndarray] = {}  # positions (., 2) of sites and users, if given
        if self.settings.sites is not None:
            self._map = read_map(self.settings.sites, self.settings.users)
            self._size = np.max([positions.max(axis=0) for positions in self._map.values()], axis=0)
            for name, count in (("sites", self.num_resources), ("users", self.num_agents)):
                if len(self._map.get(name, range(count))) != count:
                    setting = "num_resources" if name == "sites" else "num_agents"
                    raise ConfigurationError(
                        f"environment.dynamics.options.{name}: the file has {len(self._map[name])} "
                        f"positions, but {count} {name} are configured (environment.{setting}). "
                        "The two numbers must be equal"
                    )

    def data_records(self) -> Records | None:
        """Return the sites of the file."""
        if (path := self.settings.sites) is None:
            return None
        return Records("sites", path, list(map(tuple, _read_coordinates(path, "LONGITUDE", "LATITUDE"))))

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        """Place the servers and users, and sample the servers' capacities."""
        batch_size, agents, resources = self.cells
        self.sites = self._initial_positions("sites", rng, resources)  # (B, R, 2)
        self._tree = KDTree((self.sites + self._offsets).reshape(-1, 2))
        self.users = self._initial_positions("users", rng, agents)  # (B, N, 2)
        self._velocity = rng.normal(size=self.users.shape) * self.settings.speed
        self._log_demand = rng.normal(size=(batch_size, agents))
        capacity_factors = rng.uniform(1.0 - CAPACITY_SPREAD, 1.0 + CAPACITY_SPREAD, (batch_size, resources))
        self._capacity = capacity_factors * self.constraints.capacity[0]  # (B, R)
        return {}

    def draw(self, rng: np.random.Generator, time: int) -> dict[str, np.ndarray]:
        """Return each user's demand, each user's nearest servers, and the servers' capacities."""
        if time:
            self._move(rng)
            noise = np.sqrt(1.0 - DEMAND_CORRELATION**2) * rng.normal(size=self._log_demand.shape)
            self._log_demand = DEMAND_CORRELATION * self._log_demand + noise
        positions = (self.users + self._offsets).reshape(-1, 2)
        metres, nearest = self._tree.query(positions, k=self.num_choices)
        # (B, N, L), nearest first
        distance = metres.reshape(*self._log_demand.shape, -1) / self.settings.reach
        mean = self.settings.load * self._capacity.sum(axis=1, keepdims=True) / self.num_agents
        return {
            "server": nearest.reshape(distance.shape) % self.num_resources,
            "distance": distance,
            "possible": distance <= np.maximum(distance[..., :1], 1.0),
            "demand": mean * np.exp(DEMAND_STD * self._log_demand - DEMAND_STD**2 / 2.0),  # (B, N)
            "capacity": self._capacity,
            "lot": rng.random(distance.shape),
        }

    def offer(self, world: World, draw: dict[str, np.ndarray]) -> Offer:
        """Return the step's request limits, server capacities and upload costs.

        From any server within its range, a user may request at most its whole demand.
        """
        server = draw["server"]
        needed = draw["demand"][..., None] * draw["possible"]
        return Offer(
            most=self._scatter_by_server(server, needed),
            capacity=draw["capacity"][:, None],
            price=self._scatter_by_server(server, self.settings.upload_cost * draw["distance"]),
            menu=server,
        )

    def features(self, state: EnvironmentState) -> np.ndarray:
        """Return the features of each user and candidate server (B, N, L, 8).

        The features are, in order:

        - the distance to the server;
        - the server's load in the previous slot;
        - whether the user was on that server;
        - the product of the two features above: the load if the user was on that server, and 0 if not;
        - the user's demand as a share of the server's capacity;
        - the server's load with this user included;
        - a random number that breaks symmetry between identical users;
        - whether the server is in range.
        """
        draw = state.draw
        load = last_load(state)
        on_server = is_last_server(state)
        part = draw["demand"][..., None] / _gather_by_server(draw["capacity"], draw["server"])
        after = np.where(on_server, load, load + part)
        rows = (
            draw["distance"],
            load,
            on_server,
            on_server * load,
            part,
            after,
            draw["lot"],
            draw["possible"],
        )
        return np.stack(rows, axis=3)

    def settle(self, world: World, draw: dict[str, np.ndarray], grants: np.ndarray) -> tuple[World, Outcome]:
        """Serve the granted work. Unfinished work counts as lost demand at the server that was requested."""
        demand = draw["demand"]  # (B, N)
        done = grants.sum(axis=2)  # (B, N)
        requested = done > 0.0
        part = np.divide(demand, done, out=np.zeros_like(done), where=requested)
        demanded = grants * part[..., None]
        demanded[..., 0] += demand * ~requested  # no server was requested, or all were busy
        served = grants
        if (done > demand).any():  # a user requested its whole demand from several servers
            served = np.minimum(grants, demanded)
        return world, Outcome(demanded, served, np.broadcast_to(0.0, grants.shape), demanded - served)

    def useful(self, draw: dict[str, np.ndarray], requests: np.ndarray) -> np.ndarray:
        """Return the requests unchanged, since every granted unit serves demand."""
        return requests

    def plan(self, weights: np.ndarray, draws: Sequence[dict[str, np.ndarray]]) -> Plan:
        """Return the optimal plan, assuming that tasks can be split among servers.

        One linear programme is solved per slot.
        """
        grants = np.zeros((len(draws), *self.cells))
        bound = np.zeros(len(weights))
        unit = self.constraints.unit[0] * self.num_resources
        loss = self.problem.loss_cost
        budget = StepBudget(len(draws))
        for step_grants, draw in zip(grants, draws, strict=True):
            with budget.step():
                for b, agent_weights in enumerate(weights):
                    city = {name: values[b] for name, values in draw.items()}
                    price = self.settings.upload_cost * city["distance"]
                    # (N, L) of a unit served instead of lost
                    gain = agent_weights[:, None] * (1.0 + loss) - price
                    step_grants[b], earned = best_split(city, gain)
                    bound[b] += (earned - loss * agent_weights @ city["demand"]) / unit
        return Plan(grants, bound)

    def _initial_positions(self, name: str, rng: np.random.Generator, count: int) -> np.ndarray:
        """Return the positions (B, count, 2) of the sites or users in metres, from a file or at random."""
        if name in self._map:
            return np.tile(self._map[name], (self.num_envs, 1, 1))
        return rng.random((self.num_envs, count, 2)) * self._size

    def _move(self, rng: np.random.Generator) -> None:
        """Move all users; a user that reaches the city boundary bounces back."""
        spread = np.sqrt(1.0 - VELOCITY_CORRELATION**2) * self.settings.speed
        noise = spread * rng.normal(size=self._velocity.shape)
        self._velocity = VELOCITY_CORRELATION * self._velocity + noise
        moved = self.users + self._velocity
        self.users = self._size - np.abs(self._size - np.abs(moved))
        self._velocity = np.where(moved == self.users, self._velocity, -self._velocity)

    def _scatter_by_server(self, server: np.ndarray, values: np.ndarray) -> np.ndarray:
        """Scatter ``values`` (B, N, L) to each user's L nearest ``server`` indices, in zeros (B, N, R)."""
        out = np.zeros((*server.shape[:2], self.num_resources))
        np.put_along_axis(out, server, values, axis=2)
        return out


def last_load(state: EnvironmentState) -> np.ndarray:
    """Return the load (B, N, L) that each user's L nearest servers had in the previous time slot.

    A load of 1 means that the server was exactly full.
    """
    return _gather_by_server(state.last_load[:, 0], state.draw["server"])


def is_last_server(state: EnvironmentState) -> np.ndarray:
    """Return a mask (B, N, L) of the nearby servers that each user sent work to in the previous time slot."""
    return np.take_along_axis(state.last_request, state.draw["server"], axis=2) > 0.0


def _gather_by_server(values: np.ndarray, server: np.ndarray) -> np.ndarray:
    """Return the per-server ``values`` (B, R) at each user's nearest servers, ``server`` (B, N, L)."""
    return np.take_along_axis(values, server.reshape(len(server), -1), axis=1).reshape(server.shape)


def best_split(city: dict[str, np.ndarray], gain: np.ndarray) -> tuple[np.ndarray, float]:
    """Split the users' work among the servers so as to maximise the total gain in one time slot.

    ``gain`` (N, L) is the gain from running one unit of a user's work on each of its L nearest servers.
    Returns the amount of each user's work on each server (N, R), and the total gain.

    Raises:
        OracleError: the solver failed.
    """
    user, choice = np.nonzero(city["possible"])
    server = city["server"][user, choice]
    num_pairs = len(user)
    users = len(gain)
    rows = np.concatenate([user, users + server])
    limits = sparse.csr_array((np.ones(2 * num_pairs), (rows, np.tile(np.arange(num_pairs), 2))))
    upper = np.concatenate([city["demand"], city["capacity"]])[: limits.shape[0]]
    solved = Solver("primal", scale=False).maximise(gain[user, choice], limits, upper)
    grants = np.zeros((users, len(city["capacity"])))
    grants[user, server] = solved.x
    return grants, solved.value


def read_map(sites: str, users: str | None) -> dict[str, np.ndarray]:
    """Return the positions (., 2) of sites and users, in metres from the south-west corner of the map.

    Raises:
        TraceError: a file cannot be read, or a position is not a number.
    """
    degrees = {"sites": _read_coordinates(sites, "LONGITUDE", "LATITUDE")}
    if users is not None:
        degrees["users"] = _read_coordinates(users, "Longitude", "Latitude")
    corner = np.min([positions.min(axis=0) for positions in degrees.values()], axis=0)
    scale = EARTH_RADIUS * np.pi / 180.0 * np.array([np.cos(np.radians(corner[1])), 1.0])
    return {name: (positions - corner) * scale for name, positions in degrees.items()}


def _read_coordinates(path: str, *columns: str) -> np.ndarray:
    trace = Trace(path, columns)
    degrees = np.stack([trace.numbers(column, least=-np.inf) for column in columns], axis=1)
    for column, values, limit in zip(columns, degrees.T, (180, 90), strict=True):
        trace.refuse(np.abs(values) > limit, column, f"must be in degrees, from -{limit} to {limit}")
    return degrees
