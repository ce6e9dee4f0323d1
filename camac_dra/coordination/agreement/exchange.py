"""The exchange of demand data between the processes that host agents.

A *party* is a participant in the exchange: either a process or a standalone agent. A *decision* is one time
step, in which the agents choose their resource requests. Each party keeps a table with one entry per party,
which holds that party's latest demand. For each decision, a party updates its table as follows:

1. The party publishes the entries that are up to date for this decision. It then reads the tables of some
   peers, which the agreement protocol selects, and merges them into its own. These two actions make up one
   *round*. Rounds repeat until every entry is up to date.
2. If another party's entry is still out of date after the rounds, it is read directly from that party.
3. If that party has published nothing for this decision, its last known demand is used.

Axes: P parties, K capacity groups, C classes of agents, L prices, R resources. Agents are in the same class
if they use the same capacity groups (see `market.Clearing`).
"""

import math
import time
import zlib
from collections.abc import Callable, Collection, Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from camac_dra.config.schema import CoordinationConfig
from camac_dra.config.schema.base import NonNegative, Probability, Section, Seed
from camac_dra.coordination.agreement.protocols import OBJECTIVES, Partners
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.groups import FloatArray
from camac_dra.environment.allocation.market import PRICES, Clearing
from camac_dra.environment.topology import Topology
from camac_dra.utils.errors import ActionError

TOPIC = "demand"
"""The bus topic on which the demand tables are published."""

type VersionedMessage = tuple[int, Mapping[str, Any]]  # version, message
type Play[Result] = Generator[None, None, Result]
"""A coroutine for one party's side of a decision. It yields after each publication, to let its peers run."""

_WAIT_FRACTION = 0.2  # fraction of a decision's time spent waiting for a silent party
_RETRY_SECONDS = 0.005  # enough for an available value to arrive; a lost one is then requested again


class MessageFaults(Section):
    """Settings for simulating an unreliable network, in which messages are lost or delayed at random.

    ``seed`` seeds the random draws.
    """

    drop: Probability = 0.0  # fraction of the messages that are lost
    delay: NonNegative = 0.0  # mean of the exponentially distributed delay, in seconds
    seed: Seed = 0


class Channel:
    """One party's connection to the bus topic on which all parties exchange data.

    A *party* is one process, however many agents it hosts. For each decision (time step), the parties
    exchange data in one or more rounds. In a round, each party publishes once, then reads from its peers.

    If a party stops responding, the other parties wait for it during one decision only. In later decisions
    they skip the silent party, until it publishes again.

    Attributes:
        names: the mailbox names of the P parties on the bus.
        party: the index of this party.
        party_of: (N,) the party index of each agent.
        steps: (P,) for each party, the number of the latest decision for which its data has been received.
            The channel does not update this array. The caller must do so whenever it receives a party's
            data, including data that another party passed on.
        awaited: (P,) bool, the parties to wait for in the current decision.
        clock: returns the time in seconds.
        rng: draws this party's injected faults.
    """

    def __init__(
        self,
        agents: Sequence[int],
        homes: Mapping[str, str],
        topic: str,
        bus: MessageBus,
        faults: MessageFaults | None = None,
        *,
        clock: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
        retries: bool = True,
    ) -> None:
        """Connect this process to a bus topic, on behalf of the agents that the process hosts.

        Args:
            agents: the indices of the agents in this process.
            homes: maps each agent's ID to the mailbox name of the agent's process. It must list all
                agents, in index order. The mailbox of this process must already be registered on the bus.
            topic: the bus topic to use.
            bus: the message bus.
            faults: the message loss and delay to inject, if any.
            clock: returns monotonic time in seconds.
            sleep: waits for a number of seconds.
            retries: whether a message that ``faults`` drops is requested again until the wait ends.
        """
        names, self.party_of = np.unique(list(homes.values()), return_inverse=True)
        self.names: list[str] = names.tolist()
        self.party = int(self.party_of[agents[0]])
        self.clock = clock
        self.steps = np.full(len(names), -1)
        self.awaited = np.ones(len(names), bool)
        self._step = -1  # the most recent decision
        self._previous_steps = self.steps.copy()  # ``steps`` at the start of that decision
        self._answered = np.zeros(len(names), bool)  # whether each party published in time
        self._in_partition = np.zeros(len(names), bool)
        self._topic = topic
        self._bus = bus
        self._sleep = sleep
        self._retries = retries
        self._faults = faults or MessageFaults()
        self.rng = np.random.default_rng(
            [self._faults.seed, zlib.crc32(f"{topic}/{self.names[self.party]}".encode())]
        )

    def members(self, party: int) -> np.ndarray:
        """Return the indices of the agents hosted by the given party (process)."""
        return np.flatnonzero(self.party_of == party)

    def begin(self, step: int, deadline: float, cut: Collection[str] = ()) -> float:
        """Prepare the channel for the data exchange of a new decision (time step).

        Args:
            step: the number of the decision.
            deadline: the `clock` time by which the decision must be complete.
            cut: the names of the parties (processes) to cut off in a simulated network partition. They
                can reach each other, but not the remaining parties.

        Returns:
            The `clock` time at which to stop waiting for other parties' data. It is one fifth of the way
                from now to ``deadline``.
        """
        self.awaited = self._answered | (self.steps >= self._step) | (self.steps > self._previous_steps)
        self._step = step
        self._previous_steps = self.steps.copy()
        self._answered = np.zeros_like(self._answered)
        self._in_partition = np.array([name in cut for name in self.names])
        now = self.clock()
        return now + _WAIT_FRACTION * (deadline - now)

    def tell(self, version: int, message: dict[str, Any]) -> None:
        """Publish ``message`` for the other processes to read, replacing this process's previous message.

        ``version`` is a number that lets readers tell newer messages from older ones.
        """
        self._bus.publish(self.names[self.party], self._topic, message, version=version)

    def hear(self, parties: Collection[int], version: int, until: float) -> dict[int, VersionedMessage]:
        """Wait for the given parties (processes) to publish, and return their latest messages.

        Every message carries a version number. The wait ends when each party has published a message
        whose number is at least ``version``, or when `clock` reaches ``until``.

        Returns:
            A dict that maps each party to its latest (version, message). If the wait timed out, a returned
                version may be older than ``version``. Parties with no available message are omitted.
        """
        received = self._read(parties, version, until)
        timely = [party for party, (seen_version, _) in received.items() if seen_version >= version]
        self._answered[timely] = True
        return self._without_losses(received)

    def skip(self, parties: np.ndarray) -> None:
        """Skip the ``parties`` (P,) in this decision, without marking them as silent."""
        self._answered |= parties & self.awaited

    def look(self, parties: Collection[int]) -> dict[int, VersionedMessage]:
        """Return the latest message of each given party (process), without waiting for a newer one.

        The result maps each party's index to a (version, message) pair.
        """
        return self._without_losses(self._read(parties, 0, self.clock() + _RETRY_SECONDS))

    def _without_losses(self, received: dict[int, VersionedMessage]) -> dict[int, VersionedMessage]:
        """Drop messages for good, unless there are retries. Their senders are still awaited."""
        if self._retries:
            return received
        return {party: received[party] for party in sorted(received) if not self._is_dropped()}

    def _read(self, parties: Collection[int], version: int, until: float) -> dict[int, VersionedMessage]:
        received: dict[int, VersionedMessage] = {}
        missing = [party for party in parties if self._in_partition[party] == self._in_partition[self.party]]
        while missing:
            keys = [(self.names[party], self._topic) for party in missing]
            seconds = max(0.0, until - self.clock())
            values = self._bus.latest_many(keys, at_least=version, timeout=seconds)
            remaining = max(0.0, until - self.clock())
            slowest = 0.0
            for party, value in zip(missing, values, strict=True):
                injected_delay = self._draw_delay()
                if value is not None and injected_delay <= remaining:
                    received[party] = value
                    slowest = max(slowest, injected_delay)
            if slowest:
                self._sleep(slowest)
            missing = [party for party in missing if party not in received or received[party][0] < version]
            if not missing or self.clock() + _RETRY_SECONDS > until:
                break
            self._sleep(_RETRY_SECONDS)
        return received

    def _draw_delay(self) -> float:
        """Sample the delay to inject into a message, in seconds. A dropped message has infinite delay."""
        if self._retries and self._is_dropped():
            return math.inf
        return float(self.rng.exponential(self._faults.delay)) if self._faults.delay else 0.0

    def _is_dropped(self) -> bool:
        return bool(self._faults.drop) and self.rng.random() < self._faults.drop


@dataclass(frozen=True, slots=True)
class CommunicationCost:
    """The amount of communication that the agents needed to choose their requests for one time step.

    Two kinds of message are counted. The agreement protocol sends messages to fit the requests to the
    capacity. The agents' policies may also send *learned messages*, whose content the policies produce.
    """

    rounds: int = 0
    messages: int = 0  # messages received
    message_bytes: int = 0
    residual: float = 0.0  # fraction of the parties whose current demand is unknown; 0 at full agreement
    learned_messages: int = 0  # messages between processes, counted once per listener
    learned_bytes: int = 0
    missed_messages: int = 0  # learned messages that were late or lost

    def __add__(self, other: CommunicationCost) -> CommunicationCost:
        """Combine the costs of two exchanges that ran concurrently."""
        return CommunicationCost(
            max(self.rounds, other.rounds),
            self.messages + other.messages,
            self.message_bytes + other.message_bytes,
            max(self.residual, other.residual),
            self.learned_messages + other.learned_messages,
            self.learned_bytes + other.learned_bytes,
            self.missed_messages + other.missed_messages,
        )


class Exchange:
    """Shares this process's resource demand with the other processes, and collects their demand in return.

    This class is not thread-safe.
    """

    def __init__(self, channel: Channel, partners: Partners, usual: FloatArray) -> None:
        """Create the exchange.

        Args:
            channel: this party's channel on the topic ``TOPIC``.
            partners: the peers that each party reads in each round.
            usual: (P, C, L, R) the demand assumed for each party until its first message arrives.
        """
        self._channel = channel
        self._partners = partners
        self._demand = np.array(usual, np.float64)  # (P, C, L, R), as of ``channel.steps``
        self._versions = len(self._demand) + 1  # versions per decision: one per possible round

    def play(
        self,
        step: int,
        own: FloatArray,
        deadline: float,
        *,
        gone: frozenset[str] = frozenset(),
        cut: frozenset[str] = frozenset(),
    ) -> Play[tuple[FloatArray, CommunicationCost]]:
        """Exchange demand with the other parties (processes) for one decision (time step).

        This method is a generator; run it with `play_together`.

        If a party stops responding, this method waits for a fifth of the time remaining until ``deadline``,
        and then uses that party's last known demand. Later calls do not wait for the silent party, until it
        publishes again.

        Args:
            step: the number of the decision.
            own: (C, L, R) this party's demand.
            deadline: the time on the channel's clock by which the decision must be complete.
            gone: the names of parties known to be dead, whose demand counts as zero.
            cut: the names of the parties on one side of a simulated network partition.

        Returns:
            The total demand (C, L, R) of all live parties, and the communication cost.
        """
        channel = self._channel
        me = self._channel.party
        until = channel.begin(step, deadline, cut)
        self._demand[me] = own
        channel.steps[me] = step
        self._step = step
        self._messages = 0
        self._bytes = 0
        rounds = 0
        alive = np.array([name not in gone for name in channel.names])  # (P,)
        responsive = np.flatnonzero(alive & channel.awaited).tolist()
        first = step * self._versions
        last = (step + 1) * self._versions - 1
        single_round = self._partners.is_single_round  # if so, the first publication is also the final one
        while (
            (channel.steps[responsive] < step).any() and rounds < len(responsive) and channel.clock() < until
        ):
            self._publish(last if single_round else first + rounds)
            yield
            partners = self._partners.peers_to_read(me, rounds, responsive)
            self._merge(channel.hear(partners, first + rounds, until))
            rounds += 1
        if not single_round or not rounds:
            self._publish(last)  # the final version releases any peer waiting for a later round
            yield
        self._merge(channel.look(np.flatnonzero(alive & (channel.steps < step)).tolist()))
        missing = float((channel.steps[alive] < step).mean())
        cost = CommunicationCost(rounds, self._messages, self._bytes, missing)
        return self._demand[alive].sum(axis=0), cost

    def _publish(self, version: int) -> None:
        """Publish this step's demand: this process's own, and all that it has received from others."""
        step = self._step
        known = self._channel.steps >= step  # (P,)
        message = {"step": step, "parties": np.flatnonzero(known), "demand": self._demand[known]}
        self._channel.tell(version, message)

    def _merge(self, received: Mapping[int, VersionedMessage]) -> None:
        """Copy newer entries from other parties' demand tables into this one. Skip malformed messages."""
        known = self._channel.steps
        for _, message in received.values():
            step, parties, demand = (message.get(name) for name in ("step", "parties", "demand"))
            if (
                not isinstance(step, int)
                or not isinstance(parties, np.ndarray)
                or not isinstance(demand, np.ndarray)
                or parties.dtype.kind != "i"
                or demand.dtype.kind != "f"
                or demand.shape != (len(parties), *self._demand.shape[1:])
                or not (((parties >= 0) & (parties < len(known))).all() and np.isfinite(demand).all())
            ):
                continue
            self._messages += 1
            self._bytes += demand.nbytes
            step = min(step, self._step + 1)  # a peer may be at most one decision ahead
            newer = known[parties] < step
            self._demand[parties[newer]] = demand[newer]
            known[parties[newer]] = step


class Negotiator:
    """Negotiates resource requests with the other processes, on behalf of this process's n agents.

    Attributes:
        level: the clearing price of each of the R resources in the last negotiation. The clearing price is
            the price at which the total demand fits the capacity. It is stored as a position in the list of
            prices: for example, 1.5 lies between the prices at indices 1 and 2 (see `market.price_at`). The
            shape is (n, R), or (1, R) if all agents have the same clearing prices.
    """

    def __init__(
        self,
        channel: Channel,
        coordination: CoordinationConfig,
        topology: Topology,
        constraints: Constraints,
        *,
        bids: bool = False,
    ) -> None:
        """Create a negotiator for the n agents of the channel's party.

        Args:
            channel: this party's channel on the topic ``TOPIC``.
            coordination: the coordination settings. The protocol must be `distributed_consensus` or `gossip`.
            topology: the agents' communication graph.
            constraints: the capacity groups and fair shares.
            bids: whether the agents supply their own demand at each of ``market.PRICES``.

        Raises:
            ConfigurationError: the protocol is `distributed_consensus` and the topology is not connected.
        """
        share = np.where(np.isfinite(constraints.fair_share), constraints.fair_share, 0.0)  # (N, R)
        if bids:
            self._prices = PRICES
            demand = share[:, None] * np.exp(-PRICES)[:, None]  # (N, L, R)
        else:
            objective = OBJECTIVES[coordination.objective]
            self._prices = np.array(objective.prices)
            demand = objective.demand(share, np.ones(len(share)), np.ones(share.shape))
        clearing = Clearing.of(constraints.groups)
        classes = clearing.classes
        usual = np.zeros((len(channel.names), classes.num_groups, *demand.shape[1:]))  # (P, C, L, R)
        np.add.at(
            usual, (channel.party_of[classes.pair_agents], classes.pair_groups), demand[classes.pair_agents]
        )
        self._clearing = clearing.among(channel.members(channel.party))
        partners = Partners.of(coordination.protocol, topology, channel.party_of)
        self.level: FloatArray = np.zeros((1, share.shape[1]))
        self._exchange = Exchange(channel, partners, usual)

    def agree(
        self,
        step: int,
        demand: FloatArray,
        capacity: FloatArray,
        deadline: float,
        *,
        gone: frozenset[str] = frozenset(),
        cut: frozenset[str] = frozenset(),
    ) -> Play[tuple[FloatArray, CommunicationCost]]:
        """Agree on the requests for one decision. This is a generator; run it with `play_together`.

        Args:
            step: the number of the decision, which must be the same in all processes.
            demand: (n, L, R) each agent's demand at each price; see `PriceAgreement.demand`.
            capacity: (K, R) the capacities in this step.
            deadline: the monotonic time by which the other parties' demand must be known.
            gone: the names of parties known to be dead, whose demand counts as zero.
            cut: the names of the parties on one side of a simulated network partition.

        Returns:
            The agreed requests (n, R), which never exceed the demand, and the communication cost.

        Raises:
            ActionError: a demand is negative or not finite.
        """
        if not (np.isfinite(demand) & (demand >= 0.0)).all():
            raise ActionError(f"demand must be finite and non-negative, got {demand}")
        own = self._clearing.total(demand[None])[0]  # (C, L, R)
        total, cost = yield from self._exchange.play(step, own, deadline, gone=gone, cut=cut)
        taken, level = self._clearing.taken(demand[None], total[None], capacity[None], self._prices)
        self.level = level[0]
        return taken[0], cost


def play_together[Result](plays: Iterable[Play[Result]]) -> list[Result]:
    """Run the generators of several message exchanges in one thread, advancing each in turn until all finish.

    Each generator comes from a method such as `Negotiator.agree`. It yields after publishing a message, so
    that the other generators can publish theirs before it waits to read them.

    Returns each generator's result, in the order in which the generators were given.
    """
    results: dict[int, Result] = {}
    running = dict(enumerate(plays))
    while running:
        for index, play in list(running.items()):
            try:
                next(play)
            except StopIteration as end:
                results[index] = end.value
                del running[index]
    return [results[index] for index in sorted(results)]
