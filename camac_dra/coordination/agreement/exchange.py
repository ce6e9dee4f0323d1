"""How processes of agents tell each other what their agents want.

Each keeps a table of the newest demand of all. It tells what it knows of this decision, takes in the tables
of those whom its protocol has it hear, and tells more, until it knows everybody's. Of whom it has not heard
by then, it asks directly; for whoever is silent stands what it wanted last.

Axes: P parties (processes, or agents by themselves), K capacity groups, C classes of agents that draw on the
same groups (see `market.Clearing`), L prices, R resources.
"""

from __future__ import annotations

import math
import time
import zlib
from collections.abc import Callable, Collection, Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias, TypeVar

import numpy as np

from camac_dra.coordination.agreement.protocols import OBJECTIVES, Partners
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.groups import FloatArray
from camac_dra.environment.allocation.market import PRICES, Clearing
from camac_dra.environment.topology import Topology
from camac_dra.utils.errors import ActionError
from camac_dra.utils.schema import CoordinationConfig
from camac_dra.utils.schema.base import NonNegative, Probability, Section, Seed

TOPIC = "demand"
"""Of the tables on the newest-value channel."""

VersionedMessage: TypeAlias = tuple[int, Mapping[str, Any]]  # version, message
Result = TypeVar("Result")
Play: TypeAlias = Generator[None, None, Result]
"""One party's part in a decision; it pauses whenever it has told something that others may wait for."""

_WAIT_FRACTION = 0.2  # share of a decision's time in which somebody silent is waited for
_RETRY_SECONDS = (
    0.005  # seconds in which an answer that is there arrives, and after which a lost one is asked for
)


class MessageFaults(Section):
    """How much goes wrong, drawn from ``seed``."""

    drop: Probability = 0.0  # share of the messages that are lost
    delay: NonNegative = 0.0  # mean seconds by which they come late, exponential
    seed: Seed = 0


class Channel:
    """One party's voice and ear on a topic, on which all parties speak in every decision.

    A process is one party, however many agents it hosts. Who is silent is waited for in one decision, and not
    again before there is news of it.

    Attributes:
        names: of the P parties: their mailboxes on the bus.
        party: number of this one among them.
        party_of: (N,) of each agent.
        steps: (P,) the newest decision in which each was heard of. Who hears of somebody through others notes
            it here.
        awaited: (P,) bool, for whom it is worth while to wait in this decision.
        clock: tells the time, in seconds.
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
    ) -> None:
        """Speak for the agents with these numbers.

        Args:
            agents: of this process.
            homes: of every agent, in their order, the mailbox of its process; this one's is registered.
            topic: that it is about.
            bus: carries what is said.
            faults: faults on purpose; None: none.
            clock, sleep: the time, in seconds.
        """
        names, self.party_of = np.unique(list(homes.values()), return_inverse=True)
        self.names: list[str] = names.tolist()
        self.party = int(self.party_of[agents[0]])
        self.clock = clock
        self.steps = np.full(len(names), -1)
        self.awaited = np.ones(len(names), bool)
        self._step = -1  # the most recent decision
        self._previous_steps = self.steps.copy()  # ``steps`` at the start of that decision
        self._answered = np.zeros(len(names), bool)  # whether each said in time what was asked of it
        self._in_partition = np.zeros(len(names), bool)
        self._topic = topic
        self._bus = bus
        self._sleep = sleep
        self._faults = faults or MessageFaults()
        self._rng = np.random.default_rng(
            [self._faults.seed, zlib.crc32(f"{topic}/{self.names[self.party]}".encode())]
        )

    def members(self, party: int) -> np.ndarray:
        """Return the numbers of a party's agents."""
        return np.flatnonzero(self.party_of == party)

    def begin(self, step: int, deadline: float, cut: Collection[str] = ()) -> float:
        """Begin a decision that ends by ``deadline``; return until when to wait for others.

        Nothing passes between the parties in ``cut`` and the others.
        """
        self.awaited = self._answered | (self.steps >= self._step) | (self.steps > self._previous_steps)
        self._step = step
        self._previous_steps = self.steps.copy()
        self._answered = np.zeros_like(self._answered)
        self._in_partition = np.array([name in cut for name in self.names])
        now = self.clock()
        return now + _WAIT_FRACTION * (deadline - now)

    def tell(self, version: int, message: dict[str, Any]) -> None:
        """Say something, in the place of what was said before."""
        self._bus.publish(self.names[self.party], self._topic, message, version=version)

    def hear(self, parties: Collection[int], version: int, until: float) -> dict[int, VersionedMessage]:
        """Return what each of these parties said last, where there is anything.

        They have ``until`` to say something of at least this ``version``.
        """
        received = self._read(parties, version, until)
        self._answered[
            [party for party, (seen_version, _) in received.items() if seen_version >= version]
        ] = True
        return received

    def look(self, parties: Collection[int]) -> dict[int, VersionedMessage]:
        """Return what each of these parties said last, without waiting for more."""
        return self._read(parties, 0, self.clock() + _RETRY_SECONDS)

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
            self._sleep(slowest)
            missing = [party for party in missing if party not in received or received[party][0] < version]
            if not missing or self.clock() + _RETRY_SECONDS > until:
                break
            self._sleep(_RETRY_SECONDS)
        return received

    def _draw_delay(self) -> float:
        """Draw the seconds by which a message comes late on purpose; infinite where it is lost."""
        if self._faults.drop and self._rng.random() < self._faults.drop:
            return math.inf
        return float(self._rng.exponential(self._faults.delay)) if self._faults.delay else 0.0


@dataclass(frozen=True, slots=True)
class Toll:
    """What some agents told each other in a decision: to agree, and what they learned to say."""

    rounds: int = 0
    messages: int = 0  # heard
    message_bytes: int = 0
    residual: float = 0.0  # share of the others whose demand of this decision is not known; 0 where all agree
    learned_messages: int = 0  # sent, one to each agent that listens
    learned_bytes: int = 0
    missed_messages: int = 0  # learned ones that were not there in time: the last one heard took their place

    def __add__(self, other: Toll) -> Toll:
        """Return what two parts of a decision took: rounds at the same time, messages in all."""
        return Toll(
            max(self.rounds, other.rounds),
            self.messages + other.messages,
            self.message_bytes + other.message_bytes,
            max(self.residual, other.residual),
            self.learned_messages + other.learned_messages,
            self.learned_bytes + other.learned_bytes,
            self.missed_messages + other.missed_messages,
        )


class Exchange:
    """One party's part. Used from one thread."""

    def __init__(self, channel: Channel, partners: Partners, usual: FloatArray) -> None:
        """Exchange over a channel of the topic ``TOPIC``.

        Args:
            channel: of this party.
            partners: who hears whom.
            usual: (P, C, L, R) what stands for a party until it is heard for the first time.
        """
        self._channel = channel
        self._partners = partners
        self._demand = np.array(usual, np.float64)  # (P, C, L, R), of the decisions ``channel.steps``
        self._versions = len(self._demand) + 1  # of a decision: one for each round that there may be

    def play(
        self,
        step: int,
        own: FloatArray,
        deadline: float,
        *,
        gone: frozenset[str] = frozenset(),
        cut: frozenset[str] = frozenset(),
    ) -> Play[tuple[FloatArray, Toll]]:
        """Return what all want together (C, L, R) in decision ``step``, of which this party wants ``own``.

        Parties in ``gone`` are known to be dead and want nothing. Nothing passes between those in ``cut`` and
        the others. A fifth of the time until ``deadline`` is left for somebody silent, and only once.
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
        single_round = self._partners.is_single_round  # then nobody has to wait for more than the first word
        while (
            (channel.steps[responsive] < step).any() and rounds < len(responsive) and channel.clock() < until
        ):
            self._publish(last if single_round else first + rounds)
            yield
            partners = self._partners.heard_by(me, rounds, responsive)
            self._merge(channel.hear(partners, first + rounds, until))
            rounds += 1
        if not single_round or not rounds:
            self._publish(last)  # nobody has to wait for more
            yield
        self._merge(channel.look(np.flatnonzero(alive & (channel.steps < step)).tolist()))
        missing = float((channel.steps[alive] < step).mean())
        return self._demand[alive].sum(axis=0), Toll(rounds, self._messages, self._bytes, missing)

    def _publish(self, version: int) -> None:
        """Tell what is known of this decision."""
        step = self._step
        known = self._channel.steps >= step  # (P,)
        message = {"step": step, "parties": np.flatnonzero(known), "demand": self._demand[known]}
        self._channel.tell(version, message)

    def _merge(self, received: Mapping[int, VersionedMessage]) -> None:
        """Keep what is newer than what is known; ignore what makes no sense."""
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
                or not (np.isin(parties, np.arange(len(known))).all() and np.isfinite(demand).all())
            ):
                continue
            self._messages += 1
            self._bytes += demand.nbytes
            step = min(step, self._step + 1)  # others may be ahead, by one decision
            newer = known[parties] < step
            self._demand[parties[newer]] = demand[newer]
            known[parties[newer]] = step


class Negotiator:
    """Agrees with other processes on what its agents ask for.

    Attributes:
        level: (n or 1, R) the price that these agents found last, see `market.price_at`.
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
        """Speak for the agents of the channel's party (n,).

        Args:
            channel: of the topic ``TOPIC``.
            coordination: says how; its protocol is `distributed_consensus` or `gossip`.
            topology: who hears whom.
            constraints: who shares what.
            bids: whether agents say by themselves what they would take at each of ``market.PRICES``.

        Raises:
            ConfigurationError: the topology does not suit the protocol.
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
    ) -> Play[tuple[FloatArray, Toll]]:
        """Return what these agents ask for (n, R), never above their demand, and what it took to agree.

        Args:
            step: number of the decision, the same for all processes.
            demand: (n, L, R) what they would take at each price, see `PriceAgreement.demand`.
            capacity: (K, R) of this step.
            deadline: time of the monotonic clock by which the others' demand must be known.
            gone, cut: see `Exchange.play`.

        Raises:
            ActionError: a demand is negative or not finite.
        """
        if not (np.isfinite(demand) & (demand >= 0.0)).all():
            raise ActionError(f"demand must be finite numbers from 0 up, got {demand}")
        own = self._clearing.total(demand[None])[0]  # (C, L, R)
        total, cost = yield from self._exchange.play(step, own, deadline, gone=gone, cut=cut)
        taken, level = self._clearing.taken(demand[None], total[None], capacity[None], self._prices)
        self.level = level[0]
        return taken[0], cost


def play_together(plays: Iterable[Play[Result]]) -> list[Result]:
    """Play the parts of several parties in one thread, by turns; return what each comes to."""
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
