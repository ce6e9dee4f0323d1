"""Radio channels: battery-powered nodes share the channels of IEEE 802.15.4.

Every 15 minutes, each node chooses a channel and requests up to a quarter or half of its airtime. Packets
collide if a channel is oversubscribed. Every link also loses a channel-dependent share of its packets, and
retransmitting them costs airtime and charge. Packets that overflow a node's buffer are lost. Solar cells
charge the batteries during the day.

Links are either generated to resemble those of a 50-node testbed in Grenoble (docs/scenarios.md) or read
from a trace of delivery ratios.

Axes, always in this order: B parallel environments, N agents (nodes), L choices, R resources (channels).
"""

from abc import abstractmethod
from collections.abc import Sequence

import numpy as np
from pydantic import Field
from scipy import sparse

from camac_dra.config.schema.base import Place, Positive, Section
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
from camac_dra.utils.time_limit import StepBudget

CHANNELS = np.arange(11, 27)
AIRTIME_SHARES = (0.25, 0.5)  # shares of a channel's airtime that a node may request
WIFI = (2412.0, 2437.0, 2462.0)  # MHz, channels 1, 6 and 11, which most access points use
STEPS_PER_DAY = 96  # steps of 15 minutes
TRAFFIC_CORRELATION = 0.8  # autocorrelation of a node's log traffic
TRAFFIC_STD = 0.5  # standard deviation of a node's log traffic
MIN_DELIVERY_RATIO = 0.5  # routing ignores links with a lower mean delivery ratio


class _ChannelRule(Heuristic):
    """Base class for baselines in which each node independently picks a radio channel.

    A node requests at most a quarter of its channel's airtime. It could request half, but that would make all
    nodes worse off.
    """

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R)."""
        self.field(env)
        return look_up_menu(env.state.offer, self.choices(env.state))

    @abstractmethod
    def choices(self, state: EnvironmentState) -> np.ndarray:
        """Return the actions (B, N): 0 stays silent, and c + 1 requests a quarter of channel c's airtime."""


class RoundRobin(_ChannelRule):
    """A baseline in which each node hops to the next radio channel in every step.

    The nodes' starting channels are spread evenly. This resembles time-slotted channel hopping (TSCH).
    """

    name = "round_robin"
    description = "nodes are spread evenly over the channels and hop to the next one in every step"

    def choices(self, state: EnvironmentState) -> np.ndarray:
        """Return each node's channel in this step of the hopping sequence."""
        batch_size, nodes, channels = state.pending.shape
        return np.tile((state.time + np.arange(nodes)) % channels + 1, (batch_size, 1))


class BestChannel(_ChannelRule):
    """Picks the channel with the highest delivery ratio, regardless of its load."""

    name = "best_channel"
    description = "each node uses the channel on which its packet loss is lowest"

    def choices(self, state: EnvironmentState) -> np.ndarray:
        """Return each node's best channel, which is the same in every step."""
        return state.draw["delivery"].argmax(axis=2) + 1  # type: ignore[no-any-return]


class SlottedAloha(_ChannelRule):
    """Sends on a random channel, with a transmission probability tuned on training episodes."""

    name = "slotted_aloha"
    description = "each node sends on a random channel, with a tuned transmission probability"
    RATE = 1.0

    def choices(self, state: EnvironmentState) -> np.ndarray:
        """Return a random channel for each node that transmits in this step, and 0 for the other nodes."""
        batch_size, nodes, channels = state.pending.shape
        sends = self._rng.random((batch_size, nodes)) < self.RATE
        return self._rng.integers(1, channels + 1, (batch_size, nodes)) * sends


class BestResponse(Heuristic):
    """Moves to the channel that delivers most after a congestion toll, the sooner the more that gains.

    A node reads only its own features. It requests a quarter of the channel, or half if it stays and there is
    room. The constants were tuned on training episodes with 4 and with 16 channels.
    """

    name = "best_response"
    description = "a node moves to the channel that delivers most after a congestion toll"
    softness = 0.32
    switch_rate = 0.5  # probability of a move, per unit of gain; with 1, nodes herd on 16 channels
    tie_noise = 0.01
    max_load = 0.7  # up to which a node requests half of a channel
    urgency = 0.6  # the increase in `max_load` at a full buffer and battery

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R)."""
        features = self.field(env).features(env.state)
        silence, quarters, halves = np.split(features, [1, 1 + env.num_resources], axis=2)
        *_, queue, charge, switch_lot, _ = np.moveaxis(silence[:, :, 0], 2, 0)  # (B, N) each
        airtime, delivery, _, was_used, _, load, _, _, lot, _ = np.moveaxis(quarters, 3, 0)  # (B, N, R) each
        values = delivery - congestion_toll(load, airtime, self.softness) + self.tie_noise * lot
        channel = damped_choice(values, was_used > 0.0, switch_lot / self.switch_rate)

        half = np.take_along_axis(halves, channel[..., None, None], axis=2)[:, :, 0]
        _, _, _, stays, _, load_with_half, *_ = np.moveaxis(half, 2, 0)
        takes_half = (stays > 0.0) & (load_with_half <= self.max_load + self.urgency * queue * charge)
        return look_up_menu(env.state.offer, 1 + channel + env.num_resources * takes_half)


class MaxWeight(Heuristic):
    """A central scheduler that gives airtime first to nodes with long queues and reliable channels.

    Each (node, channel) pair is scored by the node's queue length times its delivery ratio on the channel.
    Pairs receive airtime in descending order of that score. This is greedy maximal scheduling, after
    Tassiulas and Ephremides 1992.
    """

    name = "max_weight"
    description = "a central scheduler gives airtime to the longest queues first, on their best channels"
    central = True

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, R) within the channels' capacities."""
        self.field(env)
        max_request = env.state.offer.most
        delivery = env.state.draw["delivery"]
        batch_size, _, channels = max_request.shape
        rows = np.arange(batch_size)
        backlog = max_request.max(axis=2)  # (B, N)
        remaining = np.broadcast_to(env.state.capacity[:, 0], (batch_size, channels)).copy()  # (B, R)
        requests = np.zeros_like(max_request)
        order = np.argsort(-(backlog[..., None] * delivery).reshape(batch_size, -1), axis=1, kind="stable")
        for pair in order.T:  # (B,)
            node = pair // channels
            channel = pair % channels
            time = np.minimum(backlog[rows, node], remaining[rows, channel])
            requests[rows, node, channel] = time
            backlog[rows, node] -= time
            remaining[rows, channel] -= time
        return requests


class Iot(Dynamics):
    """A network of N nodes that share R radio channels.

    In each step, a node either stays silent or requests a quarter or half of one channel's airtime.

    Sending a packet takes one unit of airtime and one unit of battery charge. The state has two (B, N)
    arrays: ``queue``, the number of waiting packets, and ``charge``, the battery level.
    """

    class Settings(Section):
        """The options of the IoT scenario, set under ``environment.dynamics.options``."""

        load: Positive = Field(0.7, description="Set the mean demand, as a fraction of the total airtime.")
        buffer: Positive = Field(
            8.0, description="Set the size of a node's buffer, in multiples of its mean demand per step."
        )
        battery: Positive = Field(
            30.0,
            description="Set the capacity of a node's battery, as the number of steps for which a full "
            "battery lasts when the node transmits its mean demand.",
        )
        sun: Positive = Field(
            1.5,
            description="Set the daily solar charge, as a multiple of the charge needed to send a day's "
            "packets once.",
        )
        links: Place | None = Field(
            None,
            description="Read the links from this CSV file, such as a K7 trace, with the columns 'src', "
            "'dst', 'channel' (11 to 26) and 'pdr' (packet delivery ratio). If null, the links are sampled.",
        )

    heuristics = (RoundRobin, BestChannel, SlottedAloha, BestResponse, MaxWeight)
    num_features = 10
    num_choices = 1 + len(AIRTIME_SHARES) * len(CHANNELS)

    @classmethod
    def check_data(cls, problem: EnvironmentConfig) -> None:
        """Refuse a doubtful file of links."""
        if (links := cls.options_of(problem).links) is not None:
            read_links(links, is_new=True)

    def __init__(self, problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> None:
        """Read the links' delivery ratios from a trace file, if one is configured."""
        super().__init__(problem, constraints, num_envs)
        channels = self.num_resources
        self.num_choices = 1 + len(AIRTIME_SHARES) * channels
        reason = (
            f"(there are at most {len(CHANNELS)} channels, each with {len(AIRTIME_SHARES)} actions, plus one "
            "action to stay silent)"
        )
        problem.must_have(reason, action_size=self.num_choices, num_resources=min(channels, len(CHANNELS)))
        silent = np.zeros((1, channels))
        limit = constraints.capacity[0, 0]
        self._menu = np.concatenate(
            [silent, *(part * limit * np.eye(channels) for part in AIRTIME_SHARES)]
        )  # (L, R)
        self._mean = self.settings.load * constraints.capacity[0].sum() / self.num_agents  # packets of a node
        self._links = None if self.settings.links is None else read_links(self.settings.links)  # (J, 16)

    def data_records(self) -> Records | None:
        """Return the links of the file. Perfect ones say nothing about their origin, unless all are."""
        if self._links is None:
            return None
        lossy = self._links[(self._links < 1.0).any(axis=1)]
        links = lossy if len(lossy) else self._links
        return Records("links", self.settings.links, [link.tobytes() for link in links.round(9)])

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        """Start new episodes by sampling the link quality, the channels in use and each node's sunlight."""
        batch_size, nodes, channels = self.cells
        if self._links is None:
            ratios = draw_links(rng, batch_size * nodes)
        else:
            ratios = self._links[rng.integers(len(self._links), size=batch_size * nodes)]
        used = rng.permuted(np.tile(np.arange(len(CHANNELS)), (batch_size, 1)), axis=1)[:, None, :channels]
        ratios = ratios.reshape(batch_size, nodes, -1)
        self._delivery = np.take_along_axis(ratios, np.broadcast_to(used, self.cells), axis=2)  # (B, N, R)
        self._exposure = rng.uniform(0.5, 1.5, (batch_size, nodes))
        self._day_offset = rng.integers(STEPS_PER_DAY, size=(batch_size, 1))
        self._log_traffic = rng.normal(size=(batch_size, nodes))
        charge = np.full((batch_size, nodes), 0.5 * self.settings.battery * self._mean)
        return {"queue": np.zeros((batch_size, nodes)), "charge": charge}

    def draw(self, rng: np.random.Generator, time: int) -> dict[str, np.ndarray]:
        """Return the links' delivery ratios, the new packets and the solar charge."""
        if time:
            noise = np.sqrt(1.0 - TRAFFIC_CORRELATION**2) * rng.normal(size=self._log_traffic.shape)
            self._log_traffic = TRAFFIC_CORRELATION * self._log_traffic + noise
        # The height has the mean 1.
        height = np.maximum(np.sin(2.0 * np.pi * (time + self._day_offset) / STEPS_PER_DAY), 0.0) * np.pi
        return {
            "delivery": self._delivery,
            "new": self._mean * np.exp(TRAFFIC_STD * self._log_traffic - TRAFFIC_STD**2 / 2.0),  # (B, N)
            "sun": self.settings.sun * self._mean * self._exposure * height,  # (B, N)
            "lot": rng.random((*self.cells[:2], self.num_choices)),
        }

    def offer(self, world: World, draw: dict[str, np.ndarray]) -> Offer:
        """Return the limits on this step's airtime requests.

        A node may request airtime on any channel, but only for the packets that it has enough battery charge
        to send.
        """
        max_request = np.repeat(self._sendable(world, draw)[..., None], self.num_resources, axis=2)
        return Offer(
            max_request, menu=np.broadcast_to(self._menu, (*max_request.shape[:2], *self._menu.shape))
        )

    def features(self, state: EnvironmentState) -> np.ndarray:
        """Return the features of each node and action (B, N, L, 10).

        The features are, in order:

        - the requested airtime;
        - the delivery ratio on the channel;
        - the channel's load in the previous step;
        - whether the node used that channel;
        - the product of the two features above: the load if the node used that channel, and 0 if not;
        - the channel's load with this request included;
        - the queue length;
        - the battery charge;
        - a random number that breaks symmetry between identical nodes;
        - an action mask, which is always 1.
        """
        draw = state.draw
        world = state.world
        settings = self.settings
        limit = self.constraints.capacity[0, 0]
        out = np.zeros((*world["queue"].shape, self.num_choices, self.num_features))
        airtime = np.minimum(state.offer.most[..., :1], self._menu.sum(axis=1)) / limit  # (B, N, L)
        load = state.last_load  # (B, 1, R)
        was_used = state.last_request > 0.0  # (B, N, R)
        others = load - state.last_request / limit  # (B, N, R)
        for column, values in enumerate((draw["delivery"], load, was_used, was_used * load, others), 1):
            out[:, :, 1:, column] = np.tile(values, len(AIRTIME_SHARES))
        out[..., 0] = airtime
        out[..., 5] += airtime
        out[..., 6] = ((world["queue"] + draw["new"]) / (settings.buffer * self._mean))[..., None]
        out[..., 7] = (world["charge"] / (settings.battery * self._mean))[..., None]
        out[..., 8] = draw["lot"]
        out[..., 9] = 1.0
        return out

    def settle(self, world: World, draw: dict[str, np.ndarray], grants: np.ndarray) -> tuple[World, Outcome]:
        """Transmit in the granted airtime. Undelivered packets stay queued, up to the buffer size."""
        sent = grants.sum(axis=2)  # (B, N)
        sendable = self._sendable(world, draw)
        if (sent > sendable).any():  # a node requested its whole backlog on several channels
            grants = (
                grants * np.divide(sendable, sent, out=np.ones_like(sent), where=sent > sendable)[..., None]
            )
            sent = np.minimum(sent, sendable)
        served = grants * draw["delivery"]
        rest = np.maximum(world["queue"] + draw["new"] - served.sum(axis=2), 0.0)
        queue = np.minimum(rest, self.settings.buffer * self._mean)
        charge = np.minimum(world["charge"] - sent + draw["sun"], self.settings.battery * self._mean)
        channel = grants.argmax(axis=2)[..., None]  # unsent packets are attributed to this channel

        def on_channel(amounts: np.ndarray) -> np.ndarray:
            out = np.zeros_like(grants)
            np.put_along_axis(out, channel, amounts[..., None], axis=2)
            return out

        outcome = Outcome(on_channel(draw["new"]), served, on_channel(queue), on_channel(rest - queue))
        return {"queue": queue, "charge": charge}, outcome

    def useful(self, draw: dict[str, np.ndarray], requests: np.ndarray) -> np.ndarray:
        """Return the packets that would be delivered if all requested airtime were granted."""
        return requests * draw["delivery"]

    def _sendable(self, world: World, draw: dict[str, np.ndarray]) -> np.ndarray:
        """Return how many waiting packets (B, N) each node's battery and a channel's capacity let it send."""
        packets = np.minimum(world["queue"] + draw["new"], world["charge"])
        return np.minimum(packets, self.constraints.capacity[0, 0])

    def plan(self, weights: np.ndarray, draws: Sequence[dict[str, np.ndarray]]) -> Plan:
        """Return the optimal schedule given all future traffic and sunlight, by linear programming."""
        grants = np.zeros((len(draws), *self.cells))
        bound = np.zeros(len(weights))
        budget = StepBudget(len(weights))
        unit = self.constraints.unit[0] * self.num_resources
        for b, packet_values in enumerate(weights):
            with budget.step():
                env_draws = [{name: values[b] for name, values in draw.items()} for draw in draws]
                grants[:, b], earned = self.schedule(packet_values, env_draws)
                bound[b] = earned / unit
        return Plan(grants, bound)

    def schedule(
        self, packet_values: np.ndarray, draws: Sequence[dict[str, np.ndarray]]
    ) -> tuple[np.ndarray, float]:
        """Return the optimal grants (T, N, R) and their value, given ``packet_values`` (N,).

        Raises:
            OracleError: the solver failed.
        """
        delivery, new, sun = (np.stack([draw[name] for draw in draws]) for name in ("delivery", "new", "sun"))
        steps, nodes, channels = delivery.shape
        cells = new.size
        settings = self.settings
        mean = self._mean
        limit = self.constraints.capacity[0, 0]
        now, before, zero = (sparse.eye_array(cells, k=offset) for offset in (0, -nodes, cells))
        by_node = sparse.kron(now, np.ones((1, channels)))
        by_channel = sparse.kron(sparse.eye_array(steps), np.tile(np.eye(channels), nodes))
        arrived = by_node @ sparse.diags_array(delivery.ravel())
        first = np.zeros((steps, nodes))
        first[0] = 0.5 * settings.battery * mean
        # Variables: airtime (T, N, R), then queue, lost packets and charge, (T, N) each.
        blocks = (
            ([by_node, zero, zero, now - before], sun + first),  # charge
            ([by_node, None, None, -before], first),  # transmissions are limited by charge,
            ([by_node, -before, None, None], new),  # packets,
            ([by_node, None, None, None], np.full(cells, limit)),  # the radio's time
            ([by_channel, None, None, None], np.full(steps * channels, limit)),  # and the channel's
        )
        value = np.tile(packet_values, steps)
        gain = [
            (value[:, None] * delivery.reshape(cells, -1)).ravel(),
            -self.problem.holding_cost * value,
            -self.problem.loss_cost * value,
            np.zeros(cells),
        ]
        upper = [limit, settings.buffer * mean, np.inf, settings.battery * mean]
        solved = Solver("primal", scale=False).maximise(
            np.concatenate(gain),
            sparse.block_array([left for left, _ in blocks]),
            np.concatenate([right.ravel() for _, right in blocks]),
            np.repeat(upper, [len(part) for part in gain]),
            equalities=(sparse.block_array([[arrived, now - before, now, zero]]), new.ravel()),
        )
        return solved.x[: delivery.size].reshape(delivery.shape), solved.value


def draw_links(rng: np.random.Generator, count: int) -> np.ndarray:
    """Sample link delivery ratios (count, 16) that resemble the Grenoble measurements.

    Each link has a random signal strength, which varies across channels due to fading. Packets are lost if
    the signal is below -87 dBm, and are almost always delivered if it is stronger. In addition, some links
    lose a share of their packets to WiFi interference.
    """
    signal = np.clip(rng.normal(-72.0, 10.0, (count, 1)), -86.0, -30.0) + rng.normal(0.0, 3.2, (count, 16))
    wifi_distance = np.abs(2405.0 + 5.0 * (CHANNELS - 11)[:, None] - WIFI).min(axis=1)  # MHz
    interference_probability = rng.uniform(0.0, 2.0, (count, 1)) * np.interp(
        wifi_distance, [3.0, 13.0], [0.3, 0.0]
    )
    disturbed = rng.random((count, 16)) < interference_probability
    return (1.0 - disturbed * rng.uniform(0.1, 0.6, (count, 16))) / (1.0 + np.exp(-(signal + 86.9) / 0.7))


def read_links(path: str, *, is_new: bool = False) -> np.ndarray:
    """Read a trace, and return the mean delivery ratio of each usable link on each channel (J, 16).

    A link is usable if its mean over all channels exceeds `MIN_DELIVERY_RATIO`, since routing avoids worse
    links. If the file has no row for a link on some channel, that delivery ratio is zero.

    Raises:
        TraceError: the file cannot be read, or a value is out of range.
    """
    trace = Trace(path, ("src", "dst", "channel", "pdr"), is_new=is_new)
    channel = trace.numbers("channel")
    ratio = trace.numbers("pdr")
    trace.refuse(~np.isin(channel, CHANNELS), "channel", "must be from 11 to 26")
    trace.refuse((ratio < 0.0) | (ratio > 1.0), "pdr", "must be from 0 to 1")
    source = trace.identifiers("src")
    target = trace.identifiers("dst")
    links, link = np.unique(
        source.codes.astype(np.int64) * len(target.categories) + target.codes, return_inverse=True
    )
    total, count = np.zeros((2, len(links), len(CHANNELS)))
    cell = (link, channel.astype(int) - CHANNELS[0])
    np.add.at(total, cell, ratio)
    np.add.at(count, cell, 1.0)
    ratios = total / np.maximum(count, 1.0)
    return ratios[ratios.mean(axis=1) > MIN_DELIVERY_RATIO]
